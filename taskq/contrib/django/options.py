"""Defines the options that taskq adds to Django's task framework.

A project sets defaults under `OPTIONS` in the setting `TASKS`, and overrides them for a single task
in `@task(...)`. This module validates the options, and combines them into the `TaskSpec` that is
submitted to the cluster.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from taskq.app.arguments import Arguments
from taskq.app.keys import Tags, check_names, fixed_tags, refuse_templates, tags_of_call
from taskq.app.options import part_ms
from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.client.calls.moment import Duration, duration_ms
from taskq.client.submission import TaskSpec, set_passed
from taskq.client.submitting.options import TaskOptions
from taskq.contrib.django import results
from taskq.contrib.django.framework import Task, TaskResult, errors_of_both
from taskq.errors import InvalidRequest
from taskq.functions.encryption import Encrypted, seal_spec
from taskq.functions.output import kept_level
from taskq.limits import PRIORITY_DEFAULT
from taskq.outbox.in_django import check_database
from taskq.primitives.tracebacks import hides_variables
from taskq.typed.codec import JSON, json_data
from taskq.typed.lazy_text import items_evaluated
from taskq.typed.signature import Types


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskWithOptions(Task):  # type: ignore[type-arg]  # only the backport's class is generic
    """A Django task with taskq's additional options, as created by `@task`.

    An option that is None takes its value from `BackendOptions`, where the options are explained.
    """

    max_retries: int | None = None
    at_most_once: bool | None = None
    backoff: Duration | None = None
    backoff_max: Duration | None = None
    timeout: Duration | None = None
    soft_timeout: Duration | None = None
    ttl: Duration | None = None
    total_timeout: Duration | None = None
    enqueue_on_commit: bool | None = None
    keep_args: bool | None = None
    keep_logs: bool | str | int | None = None
    tags: Tags | None = field(default=None, hash=False)

    def get_result(self, result_id: str) -> TaskResult[Any]:
        with errors_of_both():
            return Task.get_result(self, result_id)

    async def aget_result(self, result_id: str) -> TaskResult[Any]:
        with errors_of_both():
            return await Task.aget_result(self, result_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class BackendOptions:
    """The `OPTIONS` of a backend."""

    url: str | None = field(default=None, repr=False)  # it may have an API key
    # The timeout of each request to the cluster, including retries.
    request_timeout: Duration = TIMEOUT_SECONDS
    # Modules and packages that define tasks outside the installed apps.
    include: Sequence[str] = ()
    # Whether a task that is enqueued inside a transaction waits for the commit.
    enqueue_on_commit: bool = True
    # The databases in which tasks are written to an outbox table, as part of the transaction.
    # The value is an alias, a list of aliases, or True for "default".
    outbox: bool | str | Sequence[str] = False
    # The default is 0, because Django tasks are written for backends that do not retry.
    max_retries: int = 0
    # Whether a crash or a lost worker makes a task fail, instead of running it again.
    at_most_once: bool = False
    # The initial and the maximum delay before a retry.
    backoff: Duration = TaskOptions.backoff
    backoff_max: Duration = TaskOptions.backoff_max
    # The time limits of one attempt. The soft limit raises an exception inside the task.
    timeout: Duration | None = None
    soft_timeout: Duration | None = None
    # How long a task may wait before it expires.
    ttl: Duration | None = None
    # How long after it was first due a task is cancelled.
    total_timeout: Duration | None = None
    # Whether the cluster keeps the arguments of a completed task.
    keep_args: bool = False
    # Which of a task's log records the cluster stores: all (True), none (False), or those at or
    # above a level such as "WARNING".
    keep_logs: bool | str | int = False
    # The keys for encrypting arguments and results.
    codec: Encrypted | None = None
    # The app name under which the project's schedules are registered.
    name: str | None = None
    # The version of the project's code. During a deployment, the cluster compares versions to
    # decide which workers have the newer schedules.
    version: str | int | None = None

    @property
    def databases(self) -> list[str]:
        """The option `outbox` as a list of database aliases."""
        if isinstance(self.outbox, bool):
            return ["default"] if self.outbox else []
        return [self.outbox] if isinstance(self.outbox, str) else list(self.outbox)

    def of(self, task: Task[..., Any] | None, name: str) -> Any:
        """Returns a task's value for the option `name`, which defaults to the backend's value."""
        task_value = getattr(task, name, None)
        if name == "max_retries" and getattr(task, "at_most_once", None):
            return task_value or 0  # the backend's retries are not meant for such a task
        return getattr(self, name) if task_value is None else task_value

    def spec(self, task: Task[..., Any] | None, **call: Any) -> TaskSpec:
        """Returns a `TaskSpec` with a task's queue, retry options and limits.

        If `task` is None, the spec has the backend's defaults. `call` has further fields.
        """
        # These two calls only validate `keep_logs` and `soft_timeout`. The worker applies those
        # options, so they are not part of the spec.
        kept_level(self.of(task, "keep_logs"))
        part_ms(self.of(task, "soft_timeout"), "soft_timeout", self.of(task, "timeout"))
        if "tags" not in call:
            call["tags"] = TaskTags(task).fixed if task and getattr(task, "tags", None) else None
        return TaskSpec(
            queue="default" if task is None else task.queue_name,
            name="" if task is None else task.module_path,
            max_retries=self.of(task, "max_retries"),
            at_most_once=self.of(task, "at_most_once"),
            backoff=self.of(task, "backoff"),
            backoff_max=self.of(task, "backoff_max"),
            run_timeout=self.of(task, "timeout"),
            ttl=self.of(task, "ttl"),
            total_timeout=self.of(task, "total_timeout"),
            keep_args=self.of(task, "keep_args"),
            **call,
        )

    def spec_of_call(
        self, result: TaskResult[Any], headers: Mapping[str, str], nonce: bytes | None = None
    ) -> TaskSpec:
        """Returns the complete `TaskSpec` for the call that `result` describes.

        `nonce` is used for encrypting the arguments. The default is a random nonce.
        """
        task = result.task
        run_at = task.run_after
        if run_at is not None and timezone.is_naive(run_at):
            run_at = timezone.make_aware(run_at, timezone.get_default_timezone())
        tags_option = getattr(task, "tags", None)
        spec = self.spec(
            task,
            payload=results.payload_of(result),
            headers=headers,
            # Django's priorities are centred on 0, and taskq's on `PRIORITY_DEFAULT`.
            priority=PRIORITY_DEFAULT + int(task.priority),
            run_at=run_at,
            task_id=result.id or None,
            tags=TaskTags(task).of_call(result.args, result.kwargs) if tags_option else None,
        )
        set_passed(spec, None)  # Django's tasks are not published, and the spec has all options.
        if self.codec is not None:
            seal_spec(spec, self.codec.first, nonce)  # encrypts the payload with the first key
        return spec


@hides_variables
def read_options(alias: str, params: Mapping[str, Any]) -> BackendOptions:
    """Parses the options in an entry of `TASKS`. Their names are case-insensitive.

    Raises `ImproperlyConfigured` for an unknown or invalid option.
    """
    setting = f"TASKS[{alias!r}]['OPTIONS']"
    values = {name.lower(): value for name, value in params.get("OPTIONS", {}).items()}
    if "ENQUEUE_ON_COMMIT" in params:  # early versions of django-tasks had it outside `OPTIONS`
        values.setdefault("enqueue_on_commit", params["ENQUEUE_ON_COMMIT"])
    known = [option.name for option in fields(BackendOptions)]
    if unknown := sorted(values.keys() - known):
        raise ImproperlyConfigured(
            f"{setting}: unknown option {unknown[0]!r}; the options are {', '.join(known)}"
        )
    options = BackendOptions(**values)
    try:
        if not isinstance(values.get("codec"), Encrypted | None):
            type_name = type(options.codec).__name__
            raise TypeError(f"codec: must be taskq.Encrypted([key]), not {type_name}")
        options.spec(task=None).command()  # building the command validates the options
        duration_ms(options.request_timeout, "request_timeout")
        if not isinstance(options.outbox, bool | str | list | tuple):
            raise TypeError(f"outbox: must be True, False or aliases, not {options.outbox!r}")
        for database in options.databases:
            check_database(database, "outbox")
    except (TypeError, ValueError, InvalidRequest) as error:
        raise ImproperlyConfigured(f"{setting}: {error}") from None
    if isinstance(options.include, str):
        return replace(options, include=[options.include])
    return options


class TaskTags:
    """Computes a task's tags from `@task(tags=...)`, which works as in `App.task`.

    The attribute `fixed` holds the tags that do not depend on the arguments. Raises `TypeError` or
    `ValueError` if the option is invalid.
    """

    def __init__(self, task: Task[..., Any]) -> None:
        self._name = task.module_path
        # Hide the context parameter, because callers do not pass it.
        function = partial(task.func, None) if task.takes_context else task.func
        self._arguments = Arguments(self._name, Types(function), JSON)
        self._items = check_names(items_evaluated(getattr(task, "tags", None)), self._arguments)
        refuse_templates("tags", self._items, self._arguments)
        self.fixed = fixed_tags(self._items, self._arguments, hidden=False)

    def of_call(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
        """Returns all tags of a call. Raises `TypeError` if the arguments do not fit the task."""
        call = _Call(self._name, self._arguments, args, kwargs)
        return tags_of_call(self._items, self._arguments, call)


class _Call:
    """Gives `tags_of_call` access to the arguments of one call.

    Django has already converted the arguments to JSON data, so the function's type annotations are
    not needed to convert them.
    """

    def __init__(
        self, name: str, arguments: Arguments, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        self.name = name
        self._arguments = arguments
        self._args = args
        self._kwargs = kwargs

    def call(self, function: Callable[..., Any]) -> Any:
        """Calls a function that computes tags from the task's arguments."""
        return self._arguments.call(function, self._args, self._kwargs)

    def argument(self, option: str, name: str) -> Any:
        """Returns the argument `name` as JSON data. `option` is used in error messages."""
        # `call` passes all arguments by name, including the defaults of omitted ones.
        value = self.call(lambda **values: values.get(name))
        try:
            return json_data(value, option)
        except TypeError:  # the parameter's default value is not JSON data
            return None
