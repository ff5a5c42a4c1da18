"""Provides `periodic`, which runs a Django task on a schedule.

`manage.py taskq_worker` registers the schedules with the cluster when it starts.
"""

import functools
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Unpack, overload

from django.conf import settings

from taskq.app.periodic import Periodic
from taskq.client.features.schedule_options import ScheduleOptions
from taskq.client.submission import TaskSpec
from taskq.contrib.django import results
from taskq.contrib.django.backend import Backend
from taskq.contrib.django.framework import Task, is_task, task_backends
from taskq.contrib.django.options import BackendOptions
from taskq.functions.encryption import FIXED_NONCE
from taskq.typed.declarations import declared_signature


class _Options(ScheduleOptions, total=False):
    name: str | None
    args: Sequence[Any]
    kwargs: Mapping[str, Any]


@overload
def periodic[T](task: T, /, **options: Unpack[_Options]) -> T: ...
@overload
def periodic[T](**options: Unpack[_Options]) -> Callable[[T], T]: ...


def periodic(task: Any = None, /, **options: Any) -> Any:
    """Runs a Django task on a schedule.

    Use it as a decorator above `@task`, or call it with a task:

        @periodic(cron="0 7 * * *")
        @task
        def report(days=1): ...

        periodic(report, args=[7], every="1h", name="hourly")

    - `task`: the task to schedule. Omit it to get a decorator.
    - `name`: the schedule's name. The default is derived from the task, such as "shop.report".
    - `args`: the positional arguments of each call.
    - `kwargs`: the keyword arguments of each call.

    The other options are the same as for `App.periodic`, except that `timezone` defaults to the
    setting `TIME_ZONE`.

    Returns the task, or the decorator. Raises `TypeError` or `ValueError` for invalid options or
    arguments.
    """
    name = options.pop("name", None)
    args = options.pop("args", ())
    kwargs = options.pop("kwargs", {})
    timing: Any = options  # the remaining options are those of the schedule itself
    if options.get("cron") and settings.TIME_ZONE:
        timing.setdefault("timezone", settings.TIME_ZONE)

    def add(task: Any, depth: int = 1) -> Any:
        if not is_task(task):
            raise TypeError(
                "periodic: write @periodic(cron=...) or @periodic(every=...) above Django's @task"
            )
        spec = _spec(task, args, kwargs)
        schedule_name = _name_of(task) if name is None else name
        # The user's code that defines the schedule is `depth` frames up the stack.
        caller = sys._getframe(depth)
        register = schedules_of(task.backend).decorator(schedule_name, timing, caller)
        register(spec)
        return task

    if task is None:
        return add
    return add(task, depth=2)  # `periodic` is an extra frame between the user's code and `add`


def _name_of(task: Task[..., Any]) -> str:
    """Returns the default schedule name, such as "shop.report" for `shop.tasks.report`.

    The name includes the app, so that tasks of different apps get different names. The module is
    omitted, so that the name stays the same if `tasks.py` becomes a package.
    """
    app, is_in_tasks, _ = task.module_path.partition(".tasks.")
    return f"{app}.{task.name}" if is_in_tasks else task.module_path


def _spec(task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskSpec:
    """Returns the `TaskSpec` that the schedule submits.

    It has no timestamp and no random nonce, so every worker registers exactly the same bytes.
    """
    try:
        if not isinstance(args, list | tuple):
            raise TypeError(f"args must be a list, not {args!r}")
        context = [None] if task.takes_context else []
        # Check the outermost signature, because a decorator may supply some arguments itself.
        declared_signature(task.func, follow=False).bind(*context, *args, **kwargs)
        call = results.new_result(task, task_id="", args=args, kwargs=kwargs)
    except TypeError as error:
        raise TypeError(f"periodic: {task.module_path}: {error}; check args and kwargs") from None
    configured = _options_of(task.backend)
    return configured.spec_of_call(call, results.timeless_headers_of(task), FIXED_NONCE)


def _options_of(alias: str) -> BackendOptions:
    """Returns a backend's options, or the defaults if it is not a taskq backend.

    Test settings often use another backend, and `@periodic` must not fail there.
    """
    backend = task_backends[alias]
    return backend.configured if isinstance(backend, Backend) else BackendOptions()


@functools.cache
def schedules_of(alias: str) -> Periodic:
    """Returns the registry of a backend's schedules.

    The cluster stores a project's schedules under one name, which is the backend's option `name`.
    The default combines the project and the backend's alias, such as "mysite.default".
    """
    project = (settings.SETTINGS_MODULE or "").partition(".")[0]
    configured = _options_of(alias)
    name = configured.name or f"{project or 'django'}.{alias}"
    return Periodic(name, configured.version, project or __name__)
