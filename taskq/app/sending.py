"""The task that a program means by a handle, id, spec or key, and the way of a signal to it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any
from uuid import UUID
from weakref import WeakSet

from taskq.app.apps import app_for, encryption_for, task_of
from taskq.app.handle import app_of_handle
from taskq.app.oversize import oversize_as_value_error
from taskq.client.asynchronous import AsyncClient
from taskq.client.blocking import Client, awaited
from taskq.client.core import Caller, finish, for_caller
from taskq.client.features.talking import TimeLimit, wait_for_answer
from taskq.client.handle import BaseHandle, client_of, source_of
from taskq.client.identifier import new_signal_key
from taskq.client.network.channel import Channel
from taskq.client.runtime.current_run import current_workflow
from taskq.client.submission import TaskSpec
from taskq.client.submitting.terms import past_caps
from taskq.errors import ErrorCode, NotFound, OutcomeUnknown, RequestRefused, StaleToken, TaskqError
from taskq.messages import sealed
from taskq.messages.flow import NewTask
from taskq.messages.mailbox import Answer, Deliver, DeliverFromRun, ReadAnswer
from taskq.messages.steps import FindReceiver, SendSignal, Signalled, Timer
from taskq.telemetry.points import sending
from taskq.workflows.children import ChildOfRun
from taskq.workflows.runs.refused_sends import is_given_up, is_sent_again
from taskq.workflows.runs.run import Run, running_step

if TYPE_CHECKING:
    from taskq.app.application import App

Target = BaseHandle[Any] | TaskSpec[Any] | UUID | str

# The channels of clients whose keys may send signals, but not under a lease.
_denied: WeakSet[Channel] = WeakSet()
# How long an ask that has no answer may take to have its key kept.
_KEEP_SECONDS = 1.0


class Addressee:
    """A task, with the client and the keys to talk to it. `to` is its id, or its queue and unique
    key. `source` is that of its handle, if any. Raises TypeError or ValueError, naming `argument`.
    """

    client: Client | AsyncClient
    to: UUID | tuple[str, str]

    def __init__(self, to: object, queue: str | None, app: App | None, argument: str) -> None:
        self.source, self._argument = source_of(to), argument
        if isinstance(to, BaseHandle):
            if isinstance(self.source, ChildOfRun) and self.source.run.is_direct:
                raise RuntimeError(
                    "a child of a direct call cannot get signals; submit the workflow"
                )
            self.client, self.to, app = client_of(to), to.id, app or app_of_handle(to)
        elif isinstance(to, TaskSpec):
            if to.unique is None:
                raise ValueError(f"{argument}: {to.name} has no unique key; pass a handle or an id")
            if app is None and (task := task_of(None, to)) is not None:
                app = task._app
            self.client, self.to = app_for(app).client, (to.queue, to.unique)
        elif isinstance(to, UUID | str):
            if isinstance(to, str) and queue is None:
                with suppress(ValueError):
                    to = UUID(to)
            own = app_for(app)
            self.client = own.client
            self.to = to if isinstance(to, UUID) else (queue or own._queue, to)
        else:
            kinds = "a handle, an id, a spec or a key"
            raise TypeError(f"{argument}: must be {kinds}, not {type(to).__name__}")
        self.encryption = encryption_for(app)

    def blocking_core(self, instead: str) -> AsyncClient:
        """The client's core for `finish`."""
        if isinstance(self.client, AsyncClient):
            raise TypeError(f"{self._argument}: the handle of an AsyncClient needs {instead}")
        return for_caller(self.client.core, Caller.THREAD)

    def async_core(self) -> AsyncClient:
        """The client's core for the caller's event loop."""
        return self.client if isinstance(self.client, AsyncClient) else awaited(self.client)

    async def task_id(self, client: AsyncClient, limit: TimeLimit) -> bytes:
        """The id of the task, once the cluster has it. Raises NotFound."""
        if not isinstance(self.to, UUID):
            return (await client.steps.holder(*self.to, timeout=limit.for_request(client))).bytes
        if self.source is None:
            return self.to.bytes
        await self.source.arrive(client, limit.for_request(client))
        return self.source.task_id


class SignalSpec:
    """One signal on its way. With `start`, that task is submitted if none has its unique key."""

    def __init__(
        self,
        addressee: Addressee,
        name: str,
        value: bytes,
        key: str | None,
        start: TaskSpec[Any] | None,
    ) -> None:
        self.client, self.to, self.source = addressee.client, addressee.to, addressee.source
        self.addressee, self.name, self.key, self.start = addressee, name, key, start
        self.value = value
        self._is_step = current_workflow.get(None) is not None

    def sealed(self, receiver: bytes = b"") -> bytes:
        """The value as it is sent. Any workflow of the app takes it, unless `receiver` is an id."""
        if (encryption := self.addressee.encryption) is None:
            return self.value
        return encryption.first.seal(self.value, sealed.SIGNAL, self.name.encode(), receiver)

    def blocking(self, ask: Timer | None = None) -> bool:
        """Sends it, and returns whether it was new. In a step, `ask` gets the answer."""
        with oversize_as_value_error():
            return finish(self._send(self.addressee.blocking_core("send_async"), ask))

    async def awaited(self, ask: Timer | None = None) -> bool:
        """`blocking` for coroutines."""
        with oversize_as_value_error():
            return await self._send(self.addressee.async_core(), ask)

    async def ask(self, client: AsyncClient, limit: TimeLimit) -> Answer:
        """Sends it, and waits for the answer in the caller's thread or asyncio task."""
        key = self.key or new_signal_key()
        to = await self.addressee.task_id(client, limit) if isinstance(self.to, UUID) else None
        command = Deliver(self.name, key, self.sealed(to or b""), to, ask=True)
        with oversize_as_value_error():
            sent = await self._deliver(client, command, limit.for_request(client))
        try:
            return await wait_for_answer(client, ReadAnswer(sent.task_id, self.name, key), limit)
        except (TimeoutError, OutcomeUnknown) as error:
            is_cluster_lost = isinstance(error, OutcomeUnknown) and error.__cause__ is not None
            if self.key is None and not is_cluster_lost:
                await self._keep_key(client, command, error)
            raise

    async def _keep_key(self, client: AsyncClient, command: Deliver, error: Exception) -> None:
        """The error names the generated key for a later repeat. An immediate repeat makes the
        cluster keep that key."""
        try:
            await self._deliver(client, command, _KEEP_SECONDS)
        except TaskqError:
            error.add_note(
                "The cluster has not confirmed that it keeps this key. After a restart of the "
                "workflow, the key may count only for the repeat window."
            )

    async def _send(self, client: AsyncClient, ask: Timer | None) -> bool:
        running, key = running_step(), self.key
        if key is None and self._is_step and running is not None:
            key = running.key  # the step may run twice
        run = None if running is None or running.run.is_direct else running.run
        key = new_signal_key() if key is None else key
        if running is not None and ask is not None and is_given_up(running.run, running.name, ask):
            return False
        if run is not None and ask is not None:
            return await self._send_by_lease(client, run, key, ask)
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
            is_new = await self._send_as_producer(client, key)
            if is_denied:
                _denied.add(client.channel)
            return is_new
        except RequestRefused as error:
            if error.code != ErrorCode.PERMISSION_DENIED or run is None:
                raise
        return await self._send_by_lease(client, run, key)

    async def _send_as_producer(self, client: AsyncClient, key: str) -> bool:
        if self.start is not None:
            return not (await self._deliver(client, Deliver(self.name, key, self.sealed()))).known
        to = self.to if isinstance(self.to, UUID) else await client.steps.holder(*self.to)
        return await client.steps.signal(to, self.name, self.sealed(to.bytes), key=key)

    async def _send_by_lease(
        self, client: AsyncClient, run: Run, key: str, ask: Timer | None = None
    ) -> bool:
        """Needs a key that may run tasks."""
        lease, to = (run.state.task_id, run.context.token), b""
        if isinstance(self.to, UUID):
            to = self.to.bytes
        elif self.start is None and ask is None:
            to = (await client.call(FindReceiver(*lease, *self.to))).task_id
        value = self.sealed(to)
        if self.start is None and ask is None:  # feature level 3 is enough for this
            return not (await client.call(SendSignal(*lease, to, self.name, key, value))).known
        command = DeliverFromRun(*lease, self.name, key, value, to or None, ask=ask)
        return not (await self._deliver(client, command)).known

    async def _deliver(
        self, client: AsyncClient, command: Deliver | DeliverFromRun, seconds: float | None = None
    ) -> Signalled:
        reply: Signalled
        if self.start is None:
            if not isinstance(self.to, UUID):
                command = command._replace(queue=self.to[0], unique=self.to[1])
            reply = await client.call(command, seconds)
            return reply
        with sending([self.start.command()], client.channel.name) as sent:
            start = NewTask(*sent.commands[0])
            if (running := running_step()) is not None and is_sent_again(running.name):
                start = past_caps(start)  # It counts only if the workflow keeps a slot.
            reply = await client.call(command._replace(start=start), seconds)
        return reply
