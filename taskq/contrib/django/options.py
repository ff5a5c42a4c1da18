"""What a project may set beyond Django's own options: in `TASKS`, and in `@task(...)`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from taskq.app.arguments import Arguments
from taskq.app.keys import Tags, check_names, fixed_tags, tags_of_call
from taskq.app.options import part_ms
from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.client.calls.moment import Duration, duration_ms
from taskq.client.submission import TaskSpec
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
from taskq.typed.signature import Types


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskWithOptions(Task):  # type: ignore[type-arg]  # only the backport's class is generic
    """What `@task` makes. None stands for the value in the backend's `OPTIONS`."""

    max_retries: int | None = None
    backoff: Duration | None = None
    backoff_max: Duration | None = None
    timeout: Duration | None = None
    soft_timeout: Duration | None = None
    ttl: Duration | None = None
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
    # The deadline of each request to the cluster, repeats included.
    request_timeout: Duration = TIMEOUT_SECONDS
    # Modules and packages with tasks that belong to no installed app.
    include: Sequence[str] = ()
    enqueue_on_commit: bool = True
    # The databases whose outboxes take the tasks: True for "default", an alias, or several.
    outbox: bool | str | Sequence[str] = False
    # Django's tasks are written for backends that do not retry.
    max_retries: int = 0
    backoff: Duration = TaskOptions.backoff
    backoff_max: Duration = TaskOptions.backoff_max
    timeout: Duration | None = None
    soft_timeout: Duration | None = None
    ttl: Duration | None = None
    keep_args: bool = False
    keep_logs: bool | str | int = False
    codec: Encrypted | None = None
    # As in `App`: whose schedules these are, and which code is newer.
    name: str | None = None
    version: str | int | None = None

    @property
    def databases(self) -> list[str]:
        """The aliases that `outbox` stands for."""
        if isinstance(self.outbox, bool):
            return ["default"] if self.outbox else []
        return [self.outbox] if isinstance(self.outbox, str) else list(self.outbox)

    def of(self, task: Task[..., Any] | None, name: str) -> Any:
        """The task's own value of an option, or else the backend's."""
        own = getattr(task, name, None)
        return getattr(self, name) if own is None else own

    def spec(self, task: Task[..., Any] | None) -> TaskSpec:
        """A task without its call: where it goes, and how it is retried and limited."""
        # These two are only checked: the worker applies them.
        kept_level(self.of(task, "keep_logs"))
        part_ms(self.of(task, "soft_timeout"), "soft_timeout", self.of(task, "timeout"))
        return TaskSpec(
            queue="default" if task is None else task.queue_name,
            name="" if task is None else task.module_path,
            max_retries=self.of(task, "max_retries"),
            backoff=self.of(task, "backoff"),
            backoff_max=self.of(task, "backoff_max"),
            run_timeout=self.of(task, "timeout"),
            ttl=self.of(task, "ttl"),
            keep_args=self.of(task, "keep_args"),
            tags=TaskTags(task).fixed if task and getattr(task, "tags", None) else None,
        )

    def spec_of_call(
        self, result: TaskResult[Any], headers: Mapping[str, str], nonce: bytes | None = None
    ) -> TaskSpec:
        """What is submitted for a new result. `nonce` replaces the random one of the encryption."""
        task, at = result.task, result.task.run_after
        if at is not None and timezone.is_naive(at):
            at = timezone.make_aware(at, timezone.get_default_timezone())
        has_tags = getattr(task, "tags", None)
        spec = replace(
            self.spec(task),
            payload=results.payload_of(result),
            headers=headers,
            priority=PRIORITY_DEFAULT + int(task.priority),
            run_at=at,
            task_id=result.id or None,
            tags=TaskTags(task).of_call(result.args, result.kwargs) if has_tags else None,
        )
        if self.codec is not None:
            seal_spec(spec, self.codec.first, nonce)
        return spec


@hides_variables
def read_options(alias: str, params: Mapping[str, Any]) -> BackendOptions:
    """The options in an entry of `TASKS`, in either case. Raises ImproperlyConfigured."""
    place = f"TASKS[{alias!r}]['OPTIONS']"
    given = {name.lower(): value for name, value in params.get("OPTIONS", {}).items()}
    if "ENQUEUE_ON_COMMIT" in params:  # where early versions of the backport had it
        given.setdefault("enqueue_on_commit", params["ENQUEUE_ON_COMMIT"])
    known = [one.name for one in fields(BackendOptions)]
    if unknown := sorted(given.keys() - known):
        raise ImproperlyConfigured(
            f"{place}: unknown option {unknown[0]!r}; the options are {', '.join(known)}"
        )
    options = BackendOptions(**given)
    try:
        if not isinstance(given.get("codec"), Encrypted | None):
            kind = type(options.codec).__name__
            raise TypeError(f"codec: must be taskq.Encrypted([key]), not {kind}")
        options.spec(None).command()
        duration_ms(options.request_timeout, "request_timeout")
        if not isinstance(options.outbox, bool | str | list | tuple):
            raise TypeError(f"outbox: must be True, False or aliases, not {options.outbox!r}")
        for database in options.databases:
            check_database(database, "outbox")
    except (TypeError, ValueError, InvalidRequest) as error:
        raise ImproperlyConfigured(f"{place}: {error}") from None
    if isinstance(options.include, str):
        return replace(options, include=[options.include])
    return options


class TaskTags:
    """`@task(tags=...)`, which means the same as in the decorator of an app. Raises TypeError or
    ValueError if the option is invalid."""

    def __init__(self, task: Task[..., Any]) -> None:
        self._name = task.module_path
        function = partial(task.func, None) if task.takes_context else task.func
        self._arguments = Arguments(self._name, Types(function), JSON)
        self._items = check_names(getattr(task, "tags", None), self._arguments)
        self.fixed = fixed_tags(self._items, self._arguments, hidden=False)

    def of_call(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
        """All tags of a call. Raises TypeError if the function does not take such arguments."""
        call = _Call(self._name, self._arguments, args, kwargs)
        return tags_of_call(self._items, self._arguments, call)


class _Call:
    """Django has made plain data of the arguments, whatever their annotations are."""

    def __init__(
        self, name: str, arguments: Arguments, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        self.name = name
        self._arguments, self._args, self._kwargs = arguments, args, kwargs

    def call(self, function: Callable[..., Any]) -> Any:
        return self._arguments.call(function, self._args, self._kwargs)

    def argument(self, option: str, name: str) -> Any:
        value = self.call(lambda **values: values.get(name))
        try:
            return json_data(value, option)
        except TypeError:  # a default that no call could give
            return None
