"""Presents a Django project's tasks as a taskq `App`, which a worker can load.

The object `backends` has one app for each alias in the setting `TASKS`. The worker and its pool
processes import an app by its path:

    taskq worker taskq.contrib.django.worker:backends.default
"""

import functools
import logging
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.db import connections
from django.utils.log import AdminEmailHandler

from taskq.app.application import App
from taskq.app.publishing import publication
from taskq.contrib.django import discovery
from taskq.contrib.django.backend import Backend
from taskq.contrib.django.framework import PACKAGES, Task, task_backends
from taskq.contrib.django.run import report_crash, runner, wait_for_signals
from taskq.contrib.django.schedules import schedules_of
from taskq.functions.failure import describe_import
from taskq.functions.target import WorkerError
from taskq.messages.catalogue import PublishFunctions
from taskq.messages.schedules import DeclareRelease
from taskq.primitives.lazy_imports import eager_imports
from taskq.worker.executors.runtime import signals as process_signals

_log = logging.getLogger("taskq.worker")


class ProjectApp(App):
    """An app that contains the Django tasks of one backend.

    `runner` wraps each task in the function that the worker calls. Raises `WorkerError` if a module
    with tasks cannot be imported.
    """

    def __init__(self, backend: Backend, runner: Callable[..., Any] = runner) -> None:
        super().__init__(backend.configured.url, codec=backend.configured.codec or "json")
        self._backend = backend
        self._runner = runner
        self._periodic = schedules_of(backend.alias)
        try:
            with eager_imports():
                tasks = discovery.load_tasks(backend.configured.include)
        except Exception as error:
            reason = describe_import(error)
            raise WorkerError(f"Cannot load the project's tasks:\n{reason}") from error
        for task in tasks:
            if task.backend == backend.alias:
                self._add_django_task(task.module_path, task)
        self.on_failure(functools.partial(report_crash, backend))
        self.on_process_stop(wait_for_signals)

    def _add_django_task(self, name: str, task: Task[..., Any]) -> None:
        configured = self._backend.configured
        function = self._runner(self._backend, task)
        # taskq tells code versions apart by hashing the tasks' source files. The wrapper must
        # therefore appear to belong to the user's module.
        function.__module__ = task.func.__module__
        # The worker applies `at_most_once` to any task, and lowers the retries of a marked one.
        register = self.task(
            name=name,
            queue=task.queue_name,
            keep_logs=configured.of(task, "keep_logs"),
            soft_timeout=configured.of(task, "soft_timeout"),
            at_most_once=bool(configured.of(task, "at_most_once")),
            max_retries=configured.of(task, "max_retries"),
        )
        register(function)

    def worker_catalogue(self, release: DeclareRelease) -> PublishFunctions:
        """Returns an empty catalogue.

        The catalogue lists the functions that other clients can call by name, for example over
        REST. Django tasks are left out, because such a call would bypass the Django backend, which
        applies the task's options.
        """
        return publication([], release)

    def worker_queues(self) -> list[str]:
        """Returns the backend's `QUEUES` in order. If there are none, returns the tasks' queues."""
        return self._backend.queue_order or super().worker_queues() or ["default"]

    def worker_discover(self, name: str) -> bool:
        """Loads a task whose module was not imported at startup. Returns whether it exists."""
        try:
            with process_signals.kept():  # the import must not replace the worker's signal handlers
                task = discovery.find_task(name, self._backend.configured.include)
        except Exception, SystemExit:  # noqa: BLE001 - a broken module must not stop other tasks
            _log.exception("The module of the task %s cannot be imported.", name)
            return False
        if task is not None and name not in self.tasks:
            self._add_django_task(name, task)
        return task is not None


def _log_once() -> None:
    """Adjusts Django's default logging, so that the worker's log has no duplicate lines."""
    for logger in map(logging.getLogger, PACKAGES):
        if logger.level == logging.NOTSET:
            logger.setLevel(logging.WARNING)  # the worker already logs each success
    if settings.DEBUG and not settings.LOGGING:
        logging.getLogger("django").propagate = False  # Django's own handler prints these records


def _mail_admins_for_backport() -> None:
    """Makes the backport report failed tasks to `ADMINS`, as `django.tasks` does.

    Django's mail handler is attached to the logger `django`, which is not a parent of the
    backport's logger. Nothing changes if the project has already arranged for these mails, or has
    turned off the propagation of the backport's logger.
    """
    backport_logger = logging.getLogger("django_tasks")
    if backport_logger.propagate and not _mail_handlers(backport_logger):
        for handler in _mail_handlers(logging.getLogger("django.tasks")):
            backport_logger.addHandler(handler)


def _mail_handlers(logger: logging.Logger) -> list[logging.Handler]:
    """Returns the handlers that mail a logger's records to `ADMINS`, including inherited ones."""
    own_handlers = [
        handler for handler in logger.handlers if isinstance(handler, AdminEmailHandler)
    ]
    if logger.propagate and logger.parent is not None:
        return [*own_handlers, *_mail_handlers(logger.parent)]
    return [*own_handlers]


def backend_of(alias: str) -> Backend:
    """Returns the backend for an alias. Raises `WorkerError` unless it is a taskq backend."""
    if alias not in task_backends:
        raise WorkerError(f"TASKS has no backend {alias!r}; it has {', '.join(task_backends)}.")
    backend = task_backends[alias]
    if not isinstance(backend, Backend):
        raise WorkerError(
            f"TASKS[{alias!r}]['BACKEND'] is {type(backend).__name__}; a worker needs "
            "'taskq.contrib.django.Backend'."
        )
    return backend


class _Backends:
    """Exposes each backend's app as an attribute named after its alias, created on first use."""

    def __getattr__(self, alias: str) -> ProjectApp:
        if alias.startswith("_"):
            raise AttributeError(alias)
        app = ProjectApp(backend_of(alias))
        connections.close_all()  # importing the tasks may have opened database connections
        _log_once()
        _mail_admins_for_backport()
        setattr(self, alias, app)
        return app


backends = _Backends()
