"""Django's own tasks on taskq: a backend, and `manage.py taskq_worker`. See docs/howto/django.md.

INSTALLED_APPS = [..., "taskq.contrib.django"]
TASKS = {"default": {"BACKEND": "taskq.contrib.django.Backend"}}
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskq.contrib.django.backend import Backend

__all__ = ["Backend"]


def __getattr__(name: str) -> Any:
    """Loads the backend at its first use: by then the settings say which task framework is used."""
    if name != "Backend":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from taskq.contrib.django.backend import Backend

    return Backend
