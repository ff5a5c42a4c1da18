"""Finds a Django task by its name, which is the import path of its function.

The name comes from the cluster, so it is not trusted. Only functions that are decorated with
`@task` can be found, and only modules of the project's own packages are imported.
"""

import importlib
from collections.abc import Sequence
from typing import Any

from django.apps import apps
from django.conf import settings
from django.utils.module_loading import autodiscover_modules

from taskq.contrib.django.framework import Task, is_task

# The tasks that have been defined for taskq backends so far, by name.
_defined: dict[str, Task[..., Any]] = {}


def note(task: Task[..., Any]) -> None:
    """Registers a task under its name.

    The modified copies that `Task.using` creates do not replace the original.
    """
    known = _defined.get(task.module_path)
    if known is None or known.func is not task.func:
        _defined[task.module_path] = task


def load_tasks(include: Sequence[str]) -> list[Task[..., Any]]:
    """Imports each app's `tasks` module and the modules in `include`. Returns all known tasks."""
    autodiscover_modules("tasks")
    for module in include:
        importlib.import_module(module)
    return list(_defined.values())


def find_task(name: str, include: Sequence[str]) -> Task[..., Any] | None:
    """Returns the task with this name, or None.

    The task's module is imported if needed, and errors from that import are propagated. `include`
    lists additional packages that may be imported.
    """
    module, _, attribute = name.rpartition(".")
    if name in _defined or not _may_import(module, include):
        return _defined.get(name)
    try:
        found = getattr(importlib.import_module(module), attribute, None)
    except ModuleNotFoundError as error:
        if not _is_within(module, error.name or ""):
            raise  # the module exists, but one of its own imports is missing
        found = None
    # A task that was defined for another backend can reach taskq through `using(backend=...)`.
    # Such a task is missing from `_defined`, so prefer the module's attribute.
    return found if is_task(found) else _defined.get(name)


def _may_import(module: str, include: Sequence[str]) -> bool:
    """Returns whether a module name is valid and belongs to the project."""
    # Importing a `__main__` module could run a program.
    if not all(part.isidentifier() and part != "__main__" for part in module.split(".")):
        return False
    project = (settings.SETTINGS_MODULE or "").partition(".")[0]
    packages = ["tasks", project, *include, *(app.name for app in apps.get_app_configs())]
    return any(_is_within(module, package) for package in packages)


def _is_within(module: str, package: str) -> bool:
    return f"{module}.".startswith(f"{package}.")
