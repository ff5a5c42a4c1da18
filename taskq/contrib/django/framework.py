"""The task framework of the project: `django.tasks` of Django 6, or its backport `django_tasks`.

The backport is used before Django 6, and if `INSTALLED_APPS` names it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import django
from django.conf import settings


def _uses_backport() -> bool:
    installed = settings.INSTALLED_APPS if settings.configured else ()
    return django.VERSION < (6,) or "django_tasks" in {name.split(".")[0] for name in installed}


if TYPE_CHECKING or _uses_backport():
    try:
        from django_tasks import signals, task_backends
    except ImportError as error:
        raise ImportError("before Django 6, tasks need: pip install django-tasks") from error
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django_tasks.exceptions import InvalidTaskError as InvalidTask
    from django_tasks.exceptions import TaskResultDoesNotExist
    from django_tasks.utils import normalize_json
else:
    from django.tasks import signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
    from django.utils.json import normalize_json

__all__ = [
    "BaseTaskBackend",
    "InvalidTask",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "normalize_json",
    "signals",
    "task_backends",
]
