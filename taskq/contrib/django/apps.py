"""The entry in `INSTALLED_APPS`, by which Django finds the commands and the outbox's table."""

from __future__ import annotations

from django.apps import AppConfig


class TaskqConfig(AppConfig):
    """Without a label of its own, the app would be called "django"."""

    name = "taskq.contrib.django"
    label = "taskq"
