"""The task framework of the project: `django.tasks` of Django 6, or its backport `django_tasks`.

The backport is used before Django 6, and if `INSTALLED_APPS` names it. The backend relies on
some of their private attributes. If a new version lacks one, the import fails and says so.

On Django 6 a process may use both, for example because a library imports the backport. They read
the same `TASKS`, and a backend is not told which of them has made it. So the classes are those of
one framework, and signals and exceptions are also those of the other, once that is imported.
"""

from __future__ import annotations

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


def _unfit(missing: str) -> ImportError:
    installed = getattr(sys.modules.get("django_tasks"), "__version__", "") if _BACKPORT else ""
    if installed and _numbers(installed) < _numbers(_BACKPORT_VERSION_MIN):
        return ImportError(f"django-tasks {installed} is too old for taskq: {_INSTALL}")
    return ImportError(
        f"taskq.contrib.django needs {missing}, which the installed version lacks. Upgrade taskq, "
        "or install a version that it supports: Django 5.2 with django-tasks "
        f"{_BACKPORT_VERSION_MIN}, or Django 6"
    )


def _numbers(version: str) -> list[int]:
    return [int(part) for part in version.split(".") if part.isdecimal()]


def _find(module: str, *names: str) -> Any:
    """The first of these names that a module has. Raises ImportError."""
    try:
        found = importlib.import_module(module)
    except ModuleNotFoundError as error:
        if error.name == "django_tasks":
            raise ImportError(f"before Django 6, tasks need: {_INSTALL}") from error
        raise _unfit(module) from error
    for name in names:
        if hasattr(found, name):
            return getattr(found, name)
    raise _unfit(f"{module}.{names[0]}")


_BACKPORT = _uses_backport()
_PACKAGE, _OTHER = PACKAGES = (
    ("django_tasks", "django.tasks") if _BACKPORT else ("django.tasks", "django_tasks")
)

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
    Task, TaskContext, TaskError, TaskResult, TaskResultStatus = (
        _find(f"{_PACKAGE}.base", name)
        for name in ("Task", "TaskContext", "TaskError", "TaskResult", "TaskResultStatus")
    )
    InvalidTask = _find(f"{_PACKAGE}.exceptions", "InvalidTask", "InvalidTaskError")
    TaskResultDoesNotExist = _find(f"{_PACKAGE}.exceptions", "TaskResultDoesNotExist")
    normalize_json = _find(
        "django_tasks.utils" if _BACKPORT else "django.utils.json", "normalize_json"
    )


def _check() -> None:
    """Raises ImportError for the first attribute that the backend uses and that is not there."""
    result_fields = (
        "task id status enqueued_at started_at last_attempted_at finished_at args kwargs backend "
        "errors worker_ids _return_value"
    )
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
                raise _unfit(f"{title}.{name}")


_check()


def is_task(value: object) -> TypeGuard[Task[..., Any]]:
    """Whether `@task` of either framework has made it."""
    return isinstance(value, (Task, _of_other("base", "Task") or Task))


def signals_named(name: str) -> list[Any]:
    """The signals to send, so that each of the project's receivers is called once."""
    own = _receivers(_PACKAGE, name)
    others = _receivers(_OTHER, name)
    if others.keys() <= own.keys():
        return [getattr(signals, name)]
    other = _of_other("signals", name)
    if others.keys() & own.keys():
        other = copy(other)
        other.receivers = [entry for key, entry in others.items() if key not in own]
    return [getattr(signals, name), other]


def has_receivers(name: str) -> bool:
    """Whether the project listens to a signal."""
    return any(_receivers(package, name) for package in PACKAGES)


def _receivers(package: str, name: str) -> dict[Any, Any]:
    """The entries of a signal by their keys, except for the framework's own, which logs."""
    module = sys.modules.get(f"{package}.signals")
    logs = id(getattr(module, f"log_{name}", None))
    entries = getattr(getattr(module, name, None), "receivers", ())
    return {entry[0]: entry for entry in entries if entry[0][0] != logs}


@contextmanager
def errors_of_both() -> Iterator[None]:
    """Makes an exception of the framework an instance of the other's class, too."""
    try:
        yield
    except Exception as error:
        kind: type = type(error)
        name = kind.__name__.removesuffix("Error")
        other = _of_other("exceptions", name) or _of_other("exceptions", f"{name}Error")
        if other and kind.__module__ == f"{_PACKAGE}.exceptions" and not isinstance(error, other):
            error.__class__ = _joined(kind, other)
        raise


@cache
def _joined(own: type, other: type) -> Any:
    """It is named and pickled as the first class, which can be imported."""
    members = {"__module__": own.__module__, "__reduce__": lambda self: (own, self.args)}
    return type(own.__name__, (own, other), members)


def _of_other(module: str, name: str) -> Any:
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
