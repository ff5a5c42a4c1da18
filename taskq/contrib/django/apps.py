"""The entry in `INSTALLED_APPS`, by which Django finds `manage.py taskq_worker`."""

from __future__ import annotations

from django.apps import AppConfig


class TaskqConfig(AppConfig):
    """Has no models. Without a label of its own, the app would be called "django"."""

    name = "taskq.contrib.django"
    label = "taskq"
