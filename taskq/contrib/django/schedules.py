"""Schedules in code for Django's tasks. `manage.py taskq_worker` declares them when it starts."""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar, Unpack, overload

from django.conf import settings

from taskq.app.periodic import Periodic
from taskq.client.features.schedule_options import ScheduleOptions
from taskq.client.submission import TaskSpec
from taskq.contrib.django import results
from taskq.contrib.django.backend import Backend
from taskq.contrib.django.framework import Task, is_task, task_backends
from taskq.contrib.django.options import BackendOptions
from taskq.functions.encryption import FIXED_NONCE

T = TypeVar("T")


class _Options(ScheduleOptions, total=False):
    name: str | None
    args: Sequence[Any]
    kwargs: Mapping[str, Any]


@overload
def periodic(task: T, /, **options: Unpack[_Options]) -> T: ...
@overload
def periodic(**options: Unpack[_Options]) -> Callable[[T], T]: ...


def periodic(task: Any = None, /, **options: Any) -> Any:
    """Gives a task a schedule: `@periodic(cron="0 7 * * *")` above `@task`, or
    `periodic(report, args=[7], every="1h", name="hourly")`.

    The other options are those of `App.periodic`, but `timezone` defaults to the setting
    `TIME_ZONE`. Raises TypeError or ValueError for invalid options or arguments.
    """
    name = options.pop("name", None)
    args, kwargs = options.pop("args", ()), options.pop("kwargs", {})
    timing: Any = options
    if options.get("cron") and settings.TIME_ZONE:
        timing.setdefault("timezone", settings.TIME_ZONE)

    def add(task: Any, depth: int = 1) -> Any:
        if not is_task(task):
            raise TypeError(
                "periodic: write @periodic(cron=...) or @periodic(every=...) above Django's @task"
            )
        spec = _spec(task, args, kwargs)
        title = _name_of(task) if name is None else name
        schedules_of(task.backend).decorator(title, timing, sys._getframe(depth))(spec)
        return task

    return add if task is None else add(task, 2)


def _name_of(task: Task[..., Any]) -> str:
    """Such as "shop.report": it differs between apps, and stays if `tasks.py` becomes a package."""
    app, is_in_tasks, _ = task.module_path.partition(".tasks.")
    return f"{app}.{task.name}" if is_in_tasks else app


def _spec(task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskSpec:
    """What `enqueue` would submit, but with the same bytes at every start of a worker."""
    try:
        if not isinstance(args, list | tuple):
            raise TypeError(f"args must be a list, not {args!r}")
        context = [None] if task.takes_context else []
        # A decorator may supply arguments of the function below it.
        inspect.signature(task.func, follow_wrapped=False).bind(*context, *args, **kwargs)
        call = results.new_result(task, "", args, kwargs)
    except TypeError as error:
        raise TypeError(f"periodic: {task.module_path}: {error}; check args and kwargs") from None
    configured = _options_of(task.backend)
    return configured.spec_of_call(call, results.timeless_headers_of(task), FIXED_NONCE)


def _options_of(alias: str) -> BackendOptions:
    # The settings of tests may name another backend. The module must be importable there, too.
    backend = task_backends[alias]
    return backend.configured if isinstance(backend, Backend) else BackendOptions()


@functools.cache
def schedules_of(alias: str) -> Periodic:
    """The schedules of a backend. In the cluster they belong to an app such as "mysite.default"."""
    project = (settings.SETTINGS_MODULE or "").partition(".")[0]
    configured = _options_of(alias)
    name = configured.name or f"{project or 'django'}.{alias}"
    return Periodic(name, configured.version, project or __name__)
