"""Selects the project's task framework, and exports its classes to the rest of this package.

There are two frameworks: `django.tasks` in Django 6, and its backport `django_tasks`. Before
Django 6, the backport is always selected. On Django 6, the backport is selected only if
`INSTALLED_APPS` lists it.

taskq relies on some private attributes of the framework. Importing this module fails with a clear
error if such an attribute is missing.

On Django 6, a process may use both frameworks, for example because a library imports the backport.
Both read the setting `TASKS`, so either may create taskq's backend. The backend always uses the
selected framework's classes. If the other framework has been imported, the backend also sends that
framework's signals, and raises exceptions that inherit from the classes of both frameworks.
"""

import dataclasses
import importlib
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from functools import cache
from typing import TYPE_CHECKING, Any, TypeGuard

import django
from asgiref.sync import SyncToAsync
from django.conf import settings
from django.db import transaction

_BACKPORT_VERSION_MIN = "0.12"
_INSTALL = f"pip install 'django-tasks>={_BACKPORT_VERSION_MIN}'"


def _uses_backport() -> bool:
    installed = settings.INSTALLED_APPS if settings.configured else ()
    return django.VERSION < (6,) or "django_tasks" in {name.split(".")[0] for name in installed}


def _incompatibility_error(missing: str) -> ImportError:
    """Returns the error for an installed version that lacks the name `missing`."""
    installed = ""
    if _BACKPORT:
        installed = getattr(sys.modules.get("django_tasks"), "__version__", "")
    if installed and _parse_version(installed) < _parse_version(_BACKPORT_VERSION_MIN):
        return ImportError(f"django-tasks {installed} is too old for taskq: {_INSTALL}")
    return ImportError(
        f"taskq.contrib.django needs {missing}, which the installed version lacks. Upgrade taskq, "
        "or install a version that it supports: Django 5.2 with django-tasks "
        f"{_BACKPORT_VERSION_MIN}, or Django 6"
    )


def _parse_version(version: str) -> list[int]:
    return [int(part) for part in version.split(".") if part.isdecimal()]


def _find(module: str, *names: str) -> Any:
    """Imports a module, and returns the first of the named attributes that it has.

    Raises `ImportError` if the module or all the attributes are missing.
    """
    try:
        imported = importlib.import_module(module)
    except ModuleNotFoundError as error:
        if error.name == "django_tasks":
            raise ImportError(f"before Django 6, tasks need: {_INSTALL}") from error
        raise _incompatibility_error(module) from error
    for name in names:
        if hasattr(imported, name):
            return getattr(imported, name)
    raise _incompatibility_error(f"{module}.{names[0]}")


_BACKPORT = _uses_backport()
# `_PACKAGE` is the selected framework, and `_OTHER` is the one that was not selected.
if _BACKPORT:
    _PACKAGE = "django_tasks"
    _OTHER = "django.tasks"
else:
    _PACKAGE = "django.tasks"
    _OTHER = "django_tasks"
PACKAGES = (_PACKAGE, _OTHER)

if TYPE_CHECKING:
    from django_tasks import signals, task_backends
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django_tasks.exceptions import InvalidTaskError as InvalidTask
    from django_tasks.exceptions import TaskResultDoesNotExist
    from django_tasks.utils import normalize_json
else:
    task_backends = _find(_PACKAGE, "task_backends")
    signals = importlib.import_module(f"{_PACKAGE}.signals")
    BaseTaskBackend = _find(f"{_PACKAGE}.backends.base", "BaseTaskBackend")
    Task = _find(f"{_PACKAGE}.base", "Task")
    TaskContext = _find(f"{_PACKAGE}.base", "TaskContext")
    TaskError = _find(f"{_PACKAGE}.base", "TaskError")
    TaskResult = _find(f"{_PACKAGE}.base", "TaskResult")
    TaskResultStatus = _find(f"{_PACKAGE}.base", "TaskResultStatus")
    InvalidTask = _find(f"{_PACKAGE}.exceptions", "InvalidTask", "InvalidTaskError")
    TaskResultDoesNotExist = _find(f"{_PACKAGE}.exceptions", "TaskResultDoesNotExist")
    normalize_json = _find(
        "django_tasks.utils" if _BACKPORT else "django.utils.json", "normalize_json"
    )


def _check() -> None:
    """Raises `ImportError` if an attribute that the backend uses is missing."""
    result_fields = (
        "task id status enqueued_at started_at last_attempted_at finished_at args kwargs backend "
        "errors worker_ids _return_value"
    )
    # Each entry has a name for the error message, an object, and the attributes that it must have.
    needed: list[tuple[str, Any, str]] = [
        ("TaskResult", TaskResult, result_fields),
        ("Task", Task, "func priority backend queue_name run_after takes_context module_path"),
        ("TaskError", TaskError, "exception_class_path traceback"),
        ("TaskResultStatus", TaskResultStatus, "READY RUNNING SUCCESSFUL FAILED"),
        ("BaseTaskBackend", BaseTaskBackend, "task_class validate_task"),
        (signals.__name__, signals, "task_enqueued task_started task_finished"),
        ("Signal", getattr(signals, "task_finished", None), "receivers"),
        ("django.db.transaction.Atomic", transaction.atomic(), "_from_testcase"),
        (
            "asgiref.sync.SyncToAsync",
            SyncToAsync,
            "thread_sensitive_context context_to_thread_executor",
        ),
    ]
    for title, owner, names in needed:
        fields = dataclasses.fields(owner) if dataclasses.is_dataclass(owner) else ()
        for name in names.split():
            if not hasattr(owner, name) and name not in {field.name for field in fields}:
                raise _incompatibility_error(f"{title}.{name}")


_check()


def is_task(value: object) -> TypeGuard[Task[..., Any]]:
    """Returns whether `value` was created by the `@task` decorator of either framework."""
    if isinstance(value, Task):
        return True
    other_class = _from_other_framework("base", "Task")
    return other_class is not None and isinstance(value, other_class)


def signals_named(name: str) -> list[Any]:
    """Returns the signals to send for the event `name`, such as "task_finished".

    Each framework has its own signal. Sending all the returned signals calls each of the project's
    receivers once, even a receiver that is connected in both frameworks.
    """
    selected_receivers = _receivers(_PACKAGE, name)
    other_receivers = _receivers(_OTHER, name)
    if other_receivers.keys() <= selected_receivers.keys():
        # The selected framework's signal already reaches every receiver.
        return [getattr(signals, name)]
    other_signal = _from_other_framework("signals", name)
    if other_receivers.keys() & selected_receivers.keys():
        # Use a copy without the receivers that the selected framework's signal already calls.
        other_signal = copy(other_signal)
        other_signal.receivers = [
            entry for key, entry in other_receivers.items() if key not in selected_receivers
        ]
    return [getattr(signals, name), other_signal]


def has_receivers(name: str) -> bool:
    """Returns whether the project has connected a receiver to the signal `name`."""
    return any(_receivers(package, name) for package in PACKAGES)


def _receivers(package: str, name: str) -> dict[Any, Any]:
    """Returns the entries of a signal's receiver list, by lookup key.

    The framework's built-in receiver, which only logs, is left out.
    """
    module = sys.modules.get(f"{package}.signals")
    signal = getattr(module, name, None)
    logging_receiver_id = id(getattr(module, f"log_{name}", None))
    entries = {}
    for entry in getattr(signal, "receivers", ()):
        # In Django, each entry begins with the pair (id of the receiver, id of the sender).
        lookup_key = entry[0]
        receiver_id = lookup_key[0]
        if receiver_id != logging_receiver_id:
            entries[lookup_key] = entry
    return entries


@contextmanager
def errors_of_both() -> Iterator[None]:
    """Lets callers catch the block's exceptions with the exception classes of either framework."""
    try:
        yield
    except Exception as error:
        error_class: type = type(error)
        name = error_class.__name__.removesuffix("Error")
        # The frameworks' class names may differ by the suffix "Error".
        other_class = _from_other_framework("exceptions", name)
        if not other_class:
            other_class = _from_other_framework("exceptions", f"{name}Error")
        is_framework_error = error_class.__module__ == f"{_PACKAGE}.exceptions"
        if other_class and is_framework_error and not isinstance(error, other_class):
            error.__class__ = _combined_class(error_class, other_class)
        raise


@cache
def _combined_class(selected_class: type, other_class: type) -> Any:
    """Returns a subclass of both exception classes.

    The subclass cannot be imported, so it takes the name of `selected_class`, and its instances are
    pickled as that class.
    """
    members = {
        "__module__": selected_class.__module__,
        "__reduce__": lambda self: (selected_class, self.args),
    }
    return type(selected_class.__name__, (selected_class, other_class), members)


def _from_other_framework(module: str, name: str) -> Any:
    """Returns an attribute of the other framework, or None if its module is not imported."""
    return getattr(sys.modules.get(f"{_OTHER}.{module}"), name, None)


__all__ = [
    "PACKAGES",
    "BaseTaskBackend",
    "InvalidTask",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "errors_of_both",
    "has_receivers",
    "is_task",
    "normalize_json",
    "signals",
    "signals_named",
    "task_backends",
]
