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
import logging
from collections.abc import Callable, Coroutine, Mapping, Sequence
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar, cast, overload

from taskq.app.arguments import Arguments, HasPlaceholders, OpenSpec
from taskq.app.given_options import UNCHANGED, GivenOptions
from taskq.app.handle import AsyncHandle, Decode, Handle
from taskq.app.keys import CallKeys, tags_of_call
from taskq.app.options import CallOptions
from taskq.app.registration import Registration
from taskq.client.runtime.current_run import current_workflow
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.client.runtime.watch import StallTimeout
from taskq.client.submission import Result, TaskSpec, maker_of, set_call, set_maker
from taskq.client.submitting.habits import TASK_HABITS, advises
from taskq.client.submitting.keywords import takes
from taskq.functions.encryption import FIXED_NONCE, seal_spec
from taskq.functions.function import is_raw
from taskq.functions.hooks.around import around, around_async
from taskq.functions.hooks.hooks import client_loop
from taskq.functions.rules import Rules
from taskq.typed.codec import Codec
from taskq.warning import warn_once

if TYPE_CHECKING:
    from taskq.app.application import App
    from taskq.workflows.runs.run import Run

_log = logging.getLogger("taskq.worker")

P = ParamSpec("P")
R = TypeVar("R")
Awaited = TypeVar("Awaited")


@advises(TASK_HABITS)
class Submission(Generic[P, Result]):
    """A task with the options of one submit, or of several. Made by `Task.options`."""

    if not TYPE_CHECKING:  # the type of the result may be left out
        __class_getitem__ = classmethod(GenericAlias)

    def __init__(
        self,
        app: App,
        name: str,
        arguments: Arguments,
        settings: GivenOptions,
        step: str | None = None,
    ) -> None:
        self._app = app
        self._name = name
        self._arguments = arguments
        self._settings = settings
        self._step = step

    def __repr__(self) -> str:
        return f"<Submission of {self._name}>"

    @takes(CallOptions, default=UNCHANGED)
    def options(self, **options: Any) -> Submission[P, Result]:
        step, settings = options.pop("step", UNCHANGED), self._settings
        if step is UNCHANGED:
            step = self._step
        elif not (step is None or isinstance(step, str)):
            raise TypeError(f"{self._name}: step: must be a string, not {type(step).__name__}")
        if options:  # a workflow names its children again in each run, so that must be quick
            settings = settings.changed(options, self._name)
            settings.check(self._name, self._arguments)
        return Submission(self._app, self._name, self._arguments, settings, step)

    @overload
    def submit(
        self: Submission[P, Coroutine[Any, Any, Awaited]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Handle[Awaited]: ...

    @overload
    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> Handle[Result]: ...

    def submit(self, /, *args: Any, **kwargs: Any) -> Handle:
        """Submits the task; returns once the cluster has it on disk. In the code of a
        [workflow](workflows.md) it makes a child.

        Raises TypeError, naming the argument, for what the function does not take or the codec
        cannot carry, and what `Client.submit` raises.
        """
        pending = PendingSubmit(self, args, kwargs)
        if current_workflow.get(None) is not None:
            from taskq.app.child_submit import submit_child

            return submit_child(pending)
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
        pending = PendingSubmit(self, args, kwargs)
        if current_workflow.get(None) is not None:
            from taskq.app.child_submit import submit_child_async

            return await submit_child_async(pending)
        hooks = self._app.hooks.around_submit
        handle: AsyncHandle = await around_async(hooks, pending, self._send_async)
        return handle

    @overload
    def spec(
        self: Submission[P, Coroutine[Any, Any, Awaited]], /, *args: P.args, **kwargs: P.kwargs
    ) -> TaskSpec[Awaited]: ...

    @overload
    def spec(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskSpec[Result]: ...

    def spec(self, /, *args: Any, **kwargs: Any) -> TaskSpec:
        """The task as `App.submit_many`, `gather` and graphs take it. Raises TypeError as `submit`
        does."""
        pending = PendingSubmit(self, args, kwargs)
        spec: TaskSpec = around(self._app.hooks.around_submit, pending, self._spec, client_loop)
        if current_workflow.get(None) is not None:
            set_call(spec, self._arguments.normalized(args, kwargs))
        return spec

    def s(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskSpec:
        """The task with these arguments, for a schedule. No hook sees it, and it carries no context
        variables. Raises TypeError as `submit` does."""
        return self.bare_spec(args, kwargs, nonce=FIXED_NONCE)

    def bare_spec(
        self,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        carried: Mapping[str, str] | None = None,
        nonce: bytes | None = None,
    ) -> TaskSpec:
        """`spec` without hooks. `carried` are the headers of the context variables, and `nonce`
        replaces the random one of an encrypted task."""
        try:
            payload = self._arguments.pack(args, kwargs)
            spec = self._settings.spec(self._name, payload, self._arguments.headers)
        except HasPlaceholders as unpacked:
            spec = self._open_spec(unpacked.body)
        set_maker(spec, self)
        if carried:
            spec.headers = {**carried, **(spec.headers or {})}
        if isinstance(spec, OpenSpec):
            if spec.keys is not None:
                return spec
        elif self._arguments.encryption is not None:
            seal_spec(spec, self._arguments.encryption.first, nonce)
        if self._settings.has_keys:
            values = self._app.hooks.carry.in_keys(spec.headers or {})
            self._settings.add_keys(
                spec, CallKeys(self._name, self._arguments, args, kwargs, values)
            )
            if values and spec.unique and not isinstance(self._settings.unique, str):
                self._app.hooks.carry.warn_of_keys(self._name, values)
        if self._settings.tags:
            keys = CallKeys(self._name, self._arguments, args, kwargs, {})
            spec.tags = tags_of_call(self._settings.tags, self._arguments, keys)
        return spec

    def _open_spec(self, body: Any) -> OpenSpec:
        settings, keys = self._settings, None
        if settings.reads(self._arguments):
            task = self._app._tasks.get(self._name)
            keys = settings.key_changes(None if task is None else task._settings, self._name)
        return OpenSpec.of(settings.spec(self._name, b"", self._arguments.headers), body, keys)

    def spec_of_data(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskSpec:
        """`spec` for arguments in their JSON form. A function in `unique`, `lane` or `tags` gets
        the same values as the task's function, such as a date for its text."""
        if any(map(callable, (self._settings.unique, self._settings.lane, *self._settings.tags))):
            args, kwargs = self._arguments.received(args, kwargs)
        spec: Callable[..., TaskSpec] = self.spec
        return spec(*args, **kwargs)

    def _spec(self, pending: PendingSubmit) -> TaskSpec:
        carry = self._app.hooks.carry
        carried = carry.headers() if carry.by_header else None
        return pending._submission.bare_spec(pending.args, pending.kwargs, carried)

    def _hook_loop(self) -> asyncio.AbstractEventLoop:
        """The loop for async hooks. Raises ConnectionFailed if it has stalled."""
        loop_thread().run(real_sleep_async(0), StallTimeout(self._app.client.core.channel.timeout))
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
        """The queue of the task."""
        return self._submission._settings.queue

    @property
    def headers(self) -> Mapping[str, str]:
        """The headers that the caller and earlier hooks have given."""
        return dict(self._submission._settings.headers)

    def options(self, **options: Any) -> PendingSubmit:
        """As `Submission.options`, but `headers` are added to those that are there."""
        if options.get("headers") is not None:
            options["headers"] = {**self.headers, **options["headers"]}
        return PendingSubmit(self._submission.options(**options), self.args, self.kwargs)


class Task(Submission[P, R]):
    """A task of an app. Made by `App.task`."""

    _registration: Registration

    def __init__(
        self,
        app: App,
        name: str,
        function: Callable[P, R],
        codec: Codec,
        settings: GivenOptions,
        rules: Rules,
    ) -> None:
        arguments = Arguments(
            name, rules.types, codec, raw=is_raw(function), encryption=rules.encryption
        )
        settings = settings.of_function(name, arguments)
        settings.check(name, arguments)
        super().__init__(app, name, arguments, settings)
        self.function = function
        self.rules = rules._replace(safeguards=settings.safeguards())
        functools.update_wrapper(self, function)

    @property
    def name(self) -> str:
        """The name by which workers find the function."""
        return self._name

    @property
    def queue(self) -> str:
        """Its queue, unless `options` overrides it."""
        return self._settings.queue

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the function here."""
        if (run := cast("Run | None", current_workflow.get(None))) is not None:
            text = (
                f"The workflow {run.context.name} calls the task {self._name} directly, so that "
                "runs again at every wake. Submit it, or call it by taskq.step."
            )
            warn_once(_log, text)
        return self.function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<Task {self._name}>"


def origin_of(spec: TaskSpec[Any]) -> tuple[App, Decode] | None:
    """The app whose task has made a spec, and what reads its result."""
    task: Submission[..., Any] | None = maker_of(spec)
    return None if task is None else (task._app, task._arguments.result)
