"""Signals: values that a program sends to one workflow, which waits for them."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from functools import partial
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload
from uuid import UUID, uuid4
from weakref import WeakSet
from zlib import crc32

from taskq import sealed
from taskq.app.apps import app_for, encryption_for, task_of
from taskq.app.handle import app_of_handle
from taskq.client.asynchronous import AsyncClient
from taskq.client.blocking import Client, awaited
from taskq.client.calls.moment import Duration
from taskq.client.core import Caller, finish, for_caller
from taskq.client.current_run import current_workflow
from taskq.client.handle import BaseHandle, Source, client_of, source_of
from taskq.client.network.channel import Channel
from taskq.client.submission import TaskSpec
from taskq.errors import ErrorCode, NotFound, RequestRefused, StaleToken
from taskq.functions.encryption import Encrypted
from taskq.messages.steps import (
    NAME_SIZE_MAX,
    SEPARATOR,
    VALUE_SIZE_MAX,
    FindReceiver,
    SendSignal,
    is_name,
)
from taskq.typed.codec import JSON
from taskq.typed.reading import Reading
from taskq.typed.shape import Mismatch
from taskq.workflows.blocking import blocking_run, wait
from taskq.workflows.children import ChildOfRun, H, named
from taskq.workflows.coroutines.conductor import conductor_of
from taskq.workflows.runs.history import SIGNAL, WAIT
from taskq.workflows.runs.run import Run, running_step
from taskq.workflows.runs.values import Schema, problem_of, schema_of_type
from taskq.workflows.runs.waits import Choice
from taskq.workflows.steps import step, step_async

if TYPE_CHECKING:
    import typing_extensions

    from taskq.app.application import App

    Value = typing_extensions.TypeVar("Value", default=Any)
else:
    Value = TypeVar("Value")

# The channels of clients whose keys may send signals, but not under a lease.
_denied: WeakSet[Channel] = WeakSet()

Timeout = Duration | datetime | None
Target = BaseHandle[Any] | TaskSpec[Any] | UUID | str


class Signal(Generic[Value]):
    """A kind of message to workflows: `approved = taskq.Signal("approved", str)`.

    Values are written as JSON and converted by `type`, as the arguments of a task are. A signal is
    kept until its workflow ends, so it may come before the wait.
    """

    __module__ = "taskq"
    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)

    @overload
    def __init__(self, name: str, type: type[Value]) -> None: ...
    @overload
    def __init__(self, name: str, type: object = ...) -> None: ...

    def __init__(self, name: str, type: Any = Any) -> None:
        _check_text(name, "name")
        if SEPARATOR in name:
            raise ValueError(f"name: must not contain {SEPARATOR!r}, as {name!r} does")
        self.name = name
        self._type = type
        self._made: Schema | None = None

    def __repr__(self) -> str:
        return f"<Signal {self.name}>"

    @property
    def _form(self) -> Schema:
        """Made at the first use: the type may name classes that are defined later."""
        if self._made is None:
            self._made = schema_of_type(JSON, self._type)
        return self._made

    # --- waiting ----------------------------------------------------------------------------------

    @overload
    def wait(self, *, timeout: Timeout = None, name: str | None = None) -> Value: ...
    @overload
    def wait(self, *handles: H, timeout: Timeout = None, name: str | None = None) -> Value | H: ...

    def wait(self, *handles: Any, timeout: Timeout = None, name: str | None = None) -> Any:
        """In a workflow: returns the value of the oldest signal of this kind that no wait has
        taken. If one of the children `handles` ends first, it returns that handle.

        The wait is a step, which is named after the signal; further waits need a `name`. Raises
        TimeoutError and CancelRequested.
        """
        run = blocking_run("wait")
        by_name = named(run, handles) if handles else {}
        kind, value = wait(run, self._choice(run, by_name, timeout, name))
        return value if kind == SIGNAL else by_name[value]

    @overload
    async def wait_async(self, *, timeout: Timeout = None, name: str | None = None) -> Value: ...
    @overload
    async def wait_async(
        self, *handles: H, timeout: Timeout = None, name: str | None = None
    ) -> Value | H: ...

    async def wait_async(
        self, *handles: Any, timeout: Timeout = None, name: str | None = None
    ) -> Any:
        """`wait` for coroutines."""
        conductor = conductor_of("wait_async")
        await conductor.check()
        by_name = named(conductor.run, handles)
        kind, value = await conductor.wait(self._choice(conductor.run, by_name, timeout, name))
        return value if kind == SIGNAL else by_name[value]

    def _choice(self, run: Run, children: Any, timeout: Timeout, name: str | None) -> Choice:
        own = self.name if name is None else name
        return Choice(run, own, WAIT, tuple(children), timeout, (self.name, self._form))

    # --- sending ----------------------------------------------------------------------------------

    def send(
        self,
        to: Target,
        value: Value = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        queue: str | None = None,
        app: App | None = None,
    ) -> bool:
        """Sends the signal; returns once the cluster has it on disk. Signals with the same `key`
        count once: for a repeat it returns False.

        `to` is a handle, a task's id, or the holder of a unique key: a spec such as
        `order.spec(17)`, or the key itself with its `queue`. `app` says which cluster, if there is
        no handle and the program's apps use several. In a workflow, the send is a step.

        Raises TypeError if the value does not fit, NotFound, and RequestRefused if the task has
        ended.
        """
        sending = self._sending(to, value, key, queue, app)
        if current_workflow.get(None) is not None:
            blocking_run("send")
            return step(self._step_name(to, key), sending.blocking)
        return sending.blocking()

    async def send_async(
        self,
        to: Target,
        value: Value = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        queue: str | None = None,
        app: App | None = None,
    ) -> bool:
        """`send` for asyncio code."""
        sending = self._sending(to, value, key, queue, app)
        if current_workflow.get(None) is not None:
            return await step_async(self._step_name(to, key), sending.awaited)
        return await sending.awaited()

    def spec(
        self,
        to: Target,
        value: Value = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        queue: str | None = None,
        app: App | None = None,
    ) -> SignalSpec:
        """The signal as [`outbox.add`](outbox.md) takes it. The arguments are those of `send`."""
        return self._sending(to, value, key, queue, app)

    def _sending(
        self, to: Target, value: Any, key: str | None, queue: str | None, app: App | None
    ) -> SignalSpec:
        reading = Reading(checks_time=current_workflow.get(None) is None)  # alike in every run
        try:
            packed = reading(partial(self._form.write, value, is_exact=False))
        except Mismatch as error:
            raise TypeError(f"signal {self.name}: the value{problem_of(error)}") from None
        if key is not None:
            _check_text(key, "key")
        client, address = _address(to, queue, app)
        encryption = encryption_for(app or _app_of(to))
        size = len(packed) + (0 if encryption is None else sealed.OVERHEAD)
        if size > VALUE_SIZE_MAX:
            sizes = f"{size:,} bytes, and may have {VALUE_SIZE_MAX:,}"
            raise ValueError(f"signal {self.name}: the value has {sizes}")
        return SignalSpec(client, address, source_of(to), self.name, packed, key, encryption)

    def _step_name(self, to: Target, key: str | None) -> str:
        if isinstance(child := source_of(to), ChildOfRun):
            whom: object = child.name
        else:
            whom = to.unique if isinstance(to, TaskSpec) else getattr(to, "id", to)
        name = f"send {self.name} to {whom}" + ("" if key is None else f" as {key}")
        if len(name) <= NAME_SIZE_MAX:
            return name
        return f"{name[: NAME_SIZE_MAX - 9]} {crc32(name.encode()):08x}"


def _check_text(text: object, argument: str) -> None:
    if not isinstance(text, str):
        raise TypeError(f"{argument}: must be a string, not {type(text).__name__}")
    if not is_name(text):
        problem = f"must be 1 to {NAME_SIZE_MAX} printable characters, not {text!r:.250}"
        raise ValueError(f"{argument}: {problem}")


# An id, or a queue and a unique key.
_Address = UUID | tuple[str, str]


def _address(to: Target, queue: str | None, app: App | None) -> tuple[Any, _Address]:
    """The client to send with, and where to."""
    if isinstance(to, BaseHandle):
        if isinstance(child := source_of(to), ChildOfRun) and child.run.is_direct:
            raise RuntimeError("a child of a direct call cannot get signals; submit the workflow")
        return client_of(to), to.id
    if isinstance(to, TaskSpec):
        if to.unique is None:
            raise ValueError(f"to: {to.name} has no unique key; pass a handle or an id")
        task = None if app is not None else task_of(None, to)
        return (app_for(app) if task is None else task._app).client, (to.queue, to.unique)
    if not isinstance(to, UUID | str):
        raise TypeError(f"to: must be a handle, an id, a spec or a key, not {type(to).__name__}")
    app = app_for(app)
    if isinstance(to, str) and queue is None:
        with suppress(ValueError):
            to = UUID(to)
    return app.client, to if isinstance(to, UUID) else (queue or app._queue, to)


def _app_of(to: Target) -> App | None:
    """The app that a handle or spec comes from."""
    task = task_of(None, to) if isinstance(to, TaskSpec) else None
    return app_of_handle(to) if task is None else task._app


class SignalSpec:
    """One signal on its way. `source` is that of the handle that it goes to, if any."""

    def __init__(
        self,
        client: Client | AsyncClient,
        to: _Address,
        source: Source | None,
        name: str,
        value: bytes,
        key: str | None,
        encryption: Encrypted | None,
    ) -> None:
        self.client, self.to, self.source = client, to, source
        self.name, self.key = name, key
        self._value, self._encryption = value, encryption
        self._is_step = current_workflow.get(None) is not None

    def sealed(self, receiver: bytes = b"") -> bytes:
        """The value as it is sent. Any workflow of the app takes it, unless `receiver` is an id."""
        if self._encryption is None:
            return self._value
        place = sealed.SIGNAL, self.name.encode(), receiver
        return self._encryption.first.seal(self._value, *place)

    def blocking(self) -> bool:
        if isinstance(self.client, AsyncClient):
            raise TypeError("to: the handle of an AsyncClient needs send_async")
        return finish(self._send(for_caller(self.client.core, Caller.THREAD)))

    async def awaited(self) -> bool:
        if isinstance(self.client, AsyncClient):
            return await self._send(self.client)
        return await self._send(awaited(self.client))

    async def _send(self, client: AsyncClient) -> bool:
        running, key = running_step(), self.key
        if key is None and self._is_step and running is not None:
            key = running.key  # the step may run twice
        run = None if running is None or running.run.is_direct else running.run
        key = uuid4().hex if key is None else key
        is_denied = False
        if run is not None and client.channel not in _denied:
            # Sent under the lease, it tells the cluster that begun work needs the receiver.
            try:
                return await self._send_by_lease(client, run, key)
            except RequestRefused as error:
                is_denied = error.code == ErrorCode.PERMISSION_DENIED
                if not (is_denied or isinstance(error, NotFound | StaleToken)):  # another cluster
                    raise
        try:
            to = self.to if isinstance(self.to, UUID) else await client.steps.holder(*self.to)
            is_new = await client.steps.signal(to, self.name, self.sealed(to.bytes), key=key)
            if is_denied:
                _denied.add(client.channel)
            return is_new
        except RequestRefused as error:
            if error.code != ErrorCode.PERMISSION_DENIED or run is None:
                raise
        return await self._send_by_lease(client, run, key)

    async def _send_by_lease(self, client: AsyncClient, run: Run, key: str) -> bool:
        """Needs a key that may run tasks."""
        lease, to = (run.state.task_id, run.context.token), self.to
        if isinstance(to, UUID):
            receiver = to.bytes
        else:
            receiver = (await client.call(FindReceiver(*lease, *to))).task_id
        value = self.sealed(receiver)
        sent = await client.call(SendSignal(*lease, receiver, self.name, key, value))
        return not sent.known
