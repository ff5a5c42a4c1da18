"""Defines the Django app that provides taskq's management commands and its outbox table."""

from django.apps import AppConfig


class TaskqConfig(AppConfig):
    """Sets the app's label to "taskq". The default label would be "django"."""

    name = "taskq.contrib.django"
    label = "taskq"
