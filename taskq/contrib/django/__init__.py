"""Django's own tasks on taskq: a backend, and `manage.py taskq_worker`. See docs/howto/django.md.

INSTALLED_APPS = [..., "taskq.contrib.django"]
TASKS = {"default": {"BACKEND": "taskq.contrib.django.Backend"}}
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskq.contrib.django.backend import Backend
    from taskq.contrib.django.schedules import periodic

__all__ = ["Backend", "periodic"]


def __getattr__(name: str) -> Any:
    """Loads a name at its first use: by then the settings say which task framework is used."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from taskq.contrib.django import backend, schedules

    return backend.Backend if name == "Backend" else schedules.periodic
