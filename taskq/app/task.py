"""A function that an app has made a task: called, it runs here; submitted, a worker runs it.

    resize(path)                                         runs here and now
    resize.submit(path)                                  a worker runs it
    resize.options(priority="high", delay=60).submit(path)

`submit` takes the function's own arguments and nothing else, so that a function may have an
argument named `delay`; `options` takes the rest.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import fields
from datetime import datetime
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar, overload

from taskq.app.arguments import Arguments
from taskq.app.handle import AsyncHandle, Handle, Result
from taskq.app.keys import Keys, Lane, Unique
from taskq.app.options import UNSET, SubmitOptions, Unset
from taskq.client.blocking_methods import run_for
from taskq.client.calls.moment import Duration
from taskq.client.identifier import TaskIdLike
from taskq.client.submission import TaskSpec
from taskq.functions.codec import Codec
from taskq.functions.function import is_raw
from taskq.functions.hooks.around import around, around_async
from taskq.functions.hooks.hooks import client_loop
from taskq.functions.rules import Rules

if TYPE_CHECKING:
    from taskq.app.application import App

P = ParamSpec("P")
R = TypeVar("R")
Awaited = TypeVar("Awaited")

# Methods of other task queues -> ours.
_HABITS = {
    **dict.fromkeys(("delay", "send", "enqueue"), "submit(...)"),
    "apply_async": "options(delay=..., at=..., queue=...).submit(...)",
}


class Submission(Generic[P, Result]):
    """A task with the options of one submit, or of several. Made by `Task.options`."""

    if not TYPE_CHECKING:  # the type of the result may be left out
        __class_getitem__ = classmethod(GenericAlias)

    def __init__(self, app: App, name: str, arguments: Arguments, settings: SubmitOptions) -> None:
        self._app = app
        self._name = name
        self._arguments = arguments
        self._settings = settings

    def __repr__(self) -> str:
        return f"<Submission of {self._name}>"

    def options(
        self,
        *,
        queue: str | Unset = UNSET,
        priority: str | int | Unset = UNSET,
        delay: Duration | Unset | None = UNSET,
        at: datetime | Unset | None = UNSET,
        ttl: Duration | Unset | None = UNSET,
        timeout: Duration | Unset | None = UNSET,
        soft_timeout: Duration | Unset | None = UNSET,
        max_retries: int | Unset = UNSET,
        backoff: Duration | Unset = UNSET,
        backoff_max: Duration | Unset = UNSET,
        headers: Mapping[str, str] | Unset | None = UNSET,
        keep_result: bool | Unset = UNSET,
        task_id: TaskIdLike | Unset | None = UNSET,
        hide_args: bool | Unset = UNSET,
        unique: Unique | Unset | None = UNSET,
        unique_for: Duration | Unset | None = UNSET,
        on_conflict: str | Unset | None = UNSET,
        debounce: Duration | Unset | None = UNSET,
        debounce_max: Duration | Unset | None = UNSET,
        lane: Lane | Unset | None = UNSET,
        lane_concurrency: int | Unset | None = UNSET,
        limits: Sequence[str] | Unset | None = UNSET,
        notify: str | Unset | None = UNSET,
    ) -> Submission[P, Result]:
        """The same with other options; what is left out stays as it was.

        `delay` (cluster time) or `at` (a date with a time zone) say when it may start. `ttl` counts
        while it is not running, `timeout` limits one run. A retry waits `backoff` seconds,
        doubling up to `backoff_max`. The same `task_id` again makes no second task. With
        `hide_args` nobody but workers is given the arguments: `taskq status` does not show them.
        After `soft_timeout`, SoftTimeout is raised in the run.

        `unique` is a key that only one task of the queue has at a time: text, True (all arguments),
        a list of names of arguments, or a function of the arguments. Except for text, the app's
        carried variables are part of it. `on_conflict` is "join" (the default), "refuse" or
        "replace". A completed task keeps its key until `unique_for` after its submit. With
        `debounce` the task starts so long after the last submit of its key, with the last
        arguments, but at most `debounce_max` after the first.

        `lane` is a tenant, or a function of the arguments that returns one. At most
        `lane_concurrency` tasks of a lane run at a time. `limits` are names from `app.limits`.
        `notify` is a URL that is told when the task ends.

        Raises TypeError or ValueError, naming the option.
        """
        given = locals()
        names = (field.name for field in fields(SubmitOptions))
        changes = {name: given[name] for name in names if given[name] is not UNSET}
        settings = self._settings.changed(changes)
        settings.check(self._name, self._arguments)
        return Submission(self._app, self._name, self._arguments, settings)

    @overload
    def submit(
        self: Submission[P, Coroutine[Any, Any, Awaited]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Handle[Awaited]: ...

    @overload
    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[Result]: ...

    def submit(self, /, *args: Any, **kwargs: Any) -> Handle:
        """Submits the task; returns once the cluster has it on disk.

        Raises TypeError, naming the argument, for what the function does not take or the codec
        cannot carry, and what `Client.submit` raises.
        """
        pending = PendingSubmit(self, args, kwargs)
        handle: Handle = around(self._app.hooks.around_submit, pending, self._send, self._hook_loop)
        return handle

    @overload
    async def submit_async(
        self: Submission[P, Coroutine[Any, Any, Awaited]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncHandle[Awaited]: ...

    @overload
    async def submit_async(self, /, *args: P.args, **kwargs: P.kwargs) -> AsyncHandle[Result]: ...

    async def submit_async(self, /, *args: Any, **kwargs: Any) -> AsyncHandle:
        """`submit` for asyncio code."""
        hooks, pending = self._app.hooks.around_submit, PendingSubmit(self, args, kwargs)
        handle: AsyncHandle = await around_async(hooks, pending, self._send_async)
        return handle

    def spec(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskSpec:
        """The task as `App.submit_many` takes it. Raises TypeError as `submit` does."""
        pending = PendingSubmit(self, args, kwargs)
        spec: TaskSpec = around(self._app.hooks.around_submit, pending, self._spec, client_loop)
        return spec

    def s(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskSpec:
        """The task with these arguments, for a schedule. No hook sees it, and it carries no context
        variables. Raises TypeError as `submit` does."""
        return self.bare_spec(args, kwargs)

    def bare_spec(
        self,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        carried: Mapping[str, str] | None = None,
    ) -> TaskSpec:
        """`spec` without hooks. `carried` are the headers of the context variables."""
        payload = self._arguments.pack(args, kwargs)
        spec = self._settings.spec(self._name, payload, self._arguments.headers)
        if carried:
            spec.headers = {**carried, **(spec.headers or {})}
        if self._settings.has_keys:
            values = self._app.hooks.carry.in_keys(spec.headers or {})
            self._settings.add_keys(spec, Keys(self._name, self._arguments, args, kwargs, values))
        return spec

    def spec_of_data(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskSpec:
        """`spec` for arguments in their JSON form. A function in `unique` or `lane` gets the same
        values as the task's function, such as a date for its text."""
        if callable(self._settings.unique) or callable(self._settings.lane):
            args, kwargs = self._arguments.received(args, kwargs)
        spec: Callable[..., TaskSpec] = self.spec
        return spec(*args, **kwargs)

    def _spec(self, pending: PendingSubmit) -> TaskSpec:
        carry = self._app.hooks.carry
        carried = carry.headers() if carry.by_header else None
        return pending._submission.bare_spec(pending.args, pending.kwargs, carried)

    def _hook_loop(self) -> asyncio.AbstractEventLoop:
        """The loop for async hooks. Raises ConnectionFailed if it has stalled."""
        run_for(self._app.client.core, asyncio.sleep(0))
        return client_loop()

    def _send(self, pending: PendingSubmit) -> Handle:
        return self._app.submit_spec(self._spec(pending), self._arguments)

    async def _send_async(self, pending: PendingSubmit) -> AsyncHandle:
        return await self._app.submit_spec_async(self._spec(pending), self._arguments)


class PendingSubmit:
    """A submit on its way through the `around_submit` hooks, with its `args` and `kwargs`."""

    __slots__ = ("_submission", "args", "kwargs")

    def __init__(
        self, submission: Submission[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        self._submission = submission
        self.args = args
        self.kwargs = kwargs

    def __repr__(self) -> str:
        return f"<PendingSubmit of {self.name}>"

    @property
    def name(self) -> str:
        """The name of the task."""
        return self._submission._name

    @property
    def queue(self) -> str:
        """Where it goes."""
        return self._submission._settings.queue

    @property
    def headers(self) -> Mapping[str, str]:
        """The headers that the caller and earlier hooks have given."""
        return dict(self._submission._settings.headers or {})

    def options(self, **options: Any) -> PendingSubmit:
        """As `Submission.options`, but `headers` are added to those that are there."""
        if options.get("headers") is not None:
            options["headers"] = {**self.headers, **options["headers"]}
        return PendingSubmit(self._submission.options(**options), self.args, self.kwargs)


class Task(Submission[P, R]):
    """A task of an app. Made by `App.task`."""

    def __init__(
        self,
        app: App,
        name: str,
        function: Callable[P, R],
        codec: Codec,
        settings: SubmitOptions,
        rules: Rules,
    ) -> None:
        arguments = Arguments(name, rules.types, codec, raw=is_raw(function))
        settings = settings.of_function(arguments)
        settings.check(name, arguments)
        super().__init__(app, name, arguments, settings)
        self.function = function
        self.rules = rules
        functools.update_wrapper(self, function)

    @property
    def name(self) -> str:
        """What workers find it by."""
        return self._name

    @property
    def queue(self) -> str:
        """Where it goes unless `options` says otherwise."""
        return self._settings.queue

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the function here."""
        return self.function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<Task {self._name}>"

    if not TYPE_CHECKING:  # type checkers would allow every name

        def __getattr__(self, name):
            hint = f"; write .{_HABITS[name]}" if name in _HABITS else ""
            raise AttributeError(f"'Task' object has no attribute {name!r}{hint}")
