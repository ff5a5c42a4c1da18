"""Runs the tasks of Django's task framework on taskq.

Add the app and the backend to the project's settings:

    INSTALLED_APPS = [..., "taskq.contrib.django"]
    TASKS = {"default": {"BACKEND": "taskq.contrib.django.Backend"}}

Then start a worker with `manage.py taskq_worker`. See `docs/guides/howto/django.md`.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskq.contrib.django.backend import Backend
    from taskq.contrib.django.schedules import periodic

__all__ = ["Backend", "periodic"]


def __getattr__(name: str) -> Any:
    """Imports `Backend` or `periodic` on first use.

    The import must wait until Django's settings are loaded. They determine whether the project uses
    `django.tasks` or its backport.
    """
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from taskq.contrib.django import backend, schedules

    return backend.Backend if name == "Backend" else schedules.periodic
