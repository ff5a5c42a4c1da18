"""Finds a Django task by its name, which is the import path of its function.

The name comes from the cluster. So it leads only to a function that `@task` has marked, and only
modules of the project's own packages are imported for it.
"""

from __future__ import annotations

import importlib
from collections.abc import Sequence
from typing import Any

from django.apps import apps
from django.conf import settings
from django.utils.module_loading import autodiscover_modules

from taskq.contrib.django.framework import Task, is_task

_defined: dict[str, Task[..., Any]] = {}


def note(task: Task[..., Any]) -> None:
    """Remembers a task as it was defined. The copies that `using` makes do not replace it."""
    known = _defined.get(task.module_path)
    if known is None or known.func is not task.func:
        _defined[task.module_path] = task


def load_tasks(include: Sequence[str]) -> list[Task[..., Any]]:
    """Imports each app's module `tasks`, and `include`. Returns all tasks that are defined then."""
    autodiscover_modules("tasks")
    for module in include:
        importlib.import_module(module)
    return list(_defined.values())


def find_task(name: str, include: Sequence[str]) -> Task[..., Any] | None:
    """The task of this name, or None. Raises what its module raises when it is imported."""
    module, _, last = name.rpartition(".")
    if name in _defined or not _may_import(module, include):
        return _defined.get(name)
    try:
        found = getattr(importlib.import_module(module), last, None)
    except ModuleNotFoundError as error:
        if not _is_within(module, error.name or ""):
            raise
        found = None
    # A task of another backend was not noted. `using(backend=...)` sends it here.
    return found if is_task(found) else _defined.get(name)


def _may_import(module: str, include: Sequence[str]) -> bool:
    if not all(part.isidentifier() and part != "__main__" for part in module.split(".")):
        return False
    project = (settings.SETTINGS_MODULE or "").partition(".")[0]
    packages = ["tasks", project, *include, *(app.name for app in apps.get_app_configs())]
    return any(_is_within(module, package) for package in packages)


def _is_within(module: str, package: str) -> bool:
    return f"{module}.".startswith(f"{package}.")
