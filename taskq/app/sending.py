"""Finds the task that a caller refers to, and delivers signals to it.

`signals.py` has the public API. Three kinds of key appear here:

- A *unique key* is held by one task of a queue at a time, so it can serve as an address.
- A *signal key* identifies one signal, so that the cluster can ignore a duplicate.
- An *API key* determines which requests a client may send.

An ordinary program sends a signal *as a producer*. A workflow can also send under its lease, which
proves that a worker is running the workflow. A workflow that is called *directly*, as a plain
function, runs without a cluster and has no lease.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast
from uuid import UUID
from weakref import WeakSet

from taskq.app.apps import app_for, encryption_for, task_of
from taskq.app.handle import app_of_handle
from taskq.app.oversize import oversize_as_value_error
from taskq.client.asynchronous import AsyncClient
from taskq.client.blocking import Client, awaited
from taskq.client.by_name import completed_request
from taskq.client.core import Caller, finish, for_caller
from taskq.client.features.talking import TimeLimit, wait_for_answer
from taskq.client.handle import BaseHandle, client_of, source_of
from taskq.client.identifier import new_signal_key
from taskq.client.network.channel import Channel
from taskq.client.runtime.current_run import current_workflow
from taskq.client.submission import TaskSpec, passed_of
from taskq.client.submitting.marks import marked
from taskq.client.submitting.terms import past_caps
from taskq.errors import ErrorCode, NotFound, OutcomeUnknown, RequestRefused, StaleToken, TaskqError
from taskq.messages import sealed
from taskq.messages.flow import NewTask
from taskq.messages.mailbox import Answer, Deliver, DeliverFromRun, ReadAnswer
from taskq.messages.steps import FindReceiver, SendSignal, Signalled, Timer
from taskq.telemetry.points import sending
from taskq.workflows.children import ChildOfRun
from taskq.workflows.runs.run import Run, running_step
from taskq.workflows.runs.steps.refused_sends import has_ask_timed_out, is_sent_again

if TYPE_CHECKING:
    from taskq.app.application import App

Target = BaseHandle[Any] | TaskSpec[Any] | UUID | str

# The channels of clients whose API key allows sending signals only as a producer.
_producer_only_channels: WeakSet[Channel] = WeakSet()
# The time limit of the request in `SignalSpec._keep_key`.
_KEEP_SECONDS = 1.0


class Addressee:
    """Identifies a task, together with the client and the encryption keys needed to reach it.

    - `to`: a handle, a task id, a spec with a unique key, or a unique key.
    - `queue`: the queue of a unique key that is passed as a string.
    - `app`: the app to use, or None to infer it.
    - `argument`: the name under which the user passed `to`, for error messages.

    Raises TypeError or ValueError if `to` cannot identify a task.
    """

    client: Client | AsyncClient
    # The task's id, or its queue and unique key.
    to: UUID | tuple[str, str]

    def __init__(self, to: object, queue: str | None, app: App | None, argument: str) -> None:
        # If `to` is a handle, the object that tracks whether its task has reached the cluster.
        self.source = source_of(to)
        self._argument = argument
        if isinstance(to, BaseHandle):
            if isinstance(self.source, ChildOfRun) and self.source.run.is_direct:
                raise RuntimeError(
                    "a child of a direct call cannot get signals; submit the workflow"
                )
            self.client = client_of(to)
            self.to = to.id
            app = app or app_of_handle(to)
        elif isinstance(to, TaskSpec):
            if to.unique is None:
                raise ValueError(f"{argument}: {to.name} has no unique key; pass a handle or an id")
            if app is None:
                task = task_of(None, to)
                if task is not None:
                    app = task._app
            self.client = app_for(app).client
            self.to = (to.queue, to.unique)
        elif isinstance(to, UUID | str):
            if isinstance(to, str) and queue is None:
                with suppress(ValueError):  # A string that is not an id is a unique key.
                    to = UUID(to)
            sending_app = app_for(app)
            self.client = sending_app.client
            if isinstance(to, UUID):
                self.to = to
            else:
                self.to = (queue or sending_app._queue, to)
        else:
            kinds = "a handle, an id, a spec or a key"
            raise TypeError(f"{argument}: must be {kinds}, not {type(to).__name__}")
        self.encryption = encryption_for(app)

    def blocking_core(self, instead: str) -> AsyncClient:
        """Returns an async client whose coroutines `finish` can run in the calling thread.

        Raises TypeError for the handle of an `AsyncClient`. `instead` names the async alternative
        that the error message recommends.
        """
        if isinstance(self.client, AsyncClient):
            raise TypeError(f"{self._argument}: the handle of an AsyncClient needs {instead}")
        return for_caller(self.client.core, Caller.THREAD)

    def async_core(self) -> AsyncClient:
        """Returns an async client for use on the caller's event loop."""
        return self.client if isinstance(self.client, AsyncClient) else awaited(self.client)

    async def task_id(self, client: AsyncClient, limit: TimeLimit) -> bytes:
        """Returns the task's id, after waiting for a pending submit to arrive. Raises NotFound."""
        if not isinstance(self.to, UUID):
            queue, unique = self.to
            holder_id = await client.steps.holder(queue, unique, timeout=limit.for_request(client))
            return holder_id.bytes
        if self.source is None:
            return self.to.bytes
        await self.source.arrive(client, limit.for_request(client))
        return self.source.task_id


class SignalSpec:
    """A signal that is ready to be sent.

    `value` is the serialized value, and `key` is the signal key. `start` is the spec of a workflow
    to start if the receiver does not exist, or None.
    """

    def __init__(
        self,
        addressee: Addressee,
        name: str,
        value: bytes,
        key: str | None,
        start: TaskSpec[Any] | None,
    ) -> None:
        self.addressee = addressee
        self.client = addressee.client
        self.to = addressee.to
        self.source = addressee.source
        self.name = name
        self.value = value
        self.key = key
        self.start = start
        # When a workflow's own code sends a signal, the send is recorded as a step.
        self._is_step = current_workflow.get(None) is not None

    def sealed(self, receiver: bytes = b"") -> bytes:
        """Returns the value to send, encrypted if the app uses encryption.

        If `receiver` is a task id, only that task accepts the encrypted value. Otherwise any
        workflow of the app accepts it.
        """
        encryption = self.addressee.encryption
        if encryption is None:
            return self.value
        return encryption.first.seal(self.value, sealed.SIGNAL, self.name.encode(), receiver)

    def blocking(self, ask: Timer | None = None) -> bool:
        """Sends the signal. Returns False if the cluster already had it.

        A workflow that expects an answer passes a timer as `ask`. The timer ends at the timeout or
        when the answer arrives. The cluster stores the answer as the timer's result.
        """
        with oversize_as_value_error():
            return finish(self._send(self.addressee.blocking_core("send_async"), ask))

    async def awaited(self, ask: Timer | None = None) -> bool:
        """The async version of `blocking`."""
        with oversize_as_value_error():
            return await self._send(self.addressee.async_core(), ask)

    async def ask(self, client: AsyncClient, limit: TimeLimit) -> Answer:
        """Sends the signal from outside a workflow, and waits for the answer."""
        key = self.key or new_signal_key()
        receiver_id = None
        if isinstance(self.to, UUID):
            receiver_id = await self.addressee.task_id(client, limit)
        command = Deliver(self.name, key, self.sealed(receiver_id or b""), receiver_id, ask=True)
        with oversize_as_value_error():
            sent = await self._deliver(client, command, limit.for_request(client))
        try:
            return await wait_for_answer(client, ReadAnswer(sent.task_id, self.name, key), limit)
        except (TimeoutError, OutcomeUnknown) as error:
            # OutcomeUnknown means that the receiver has failed, or that the cluster is unreachable.
            # Only the second case has a `__cause__`, and a further request is then pointless.
            is_cluster_lost = isinstance(error, OutcomeUnknown) and error.__cause__ is not None
            if self.key is None and not is_cluster_lost:
                await self._keep_key(client, command, error)
            raise

    async def _keep_key(self, client: AsyncClient, command: Deliver, error: Exception) -> None:
        """Makes the cluster remember the generated signal key of an unanswered ask.

        The message of `error` advises the user to ask again with the same key, so the cluster must
        still know that key. It may soon forget a generated key that it has received only once. This
        method therefore sends the signal a second time.
        """
        try:
            await self._deliver(client, command, _KEEP_SECONDS)
        except TaskqError:
            error.add_note(
                "The cluster has not confirmed that it keeps this key. After a restart of the "
                "workflow, the key may count only for the repeat window."
            )

    async def _send(self, client: AsyncClient, ask: Timer | None) -> bool:
        """Sends under the workflow's lease if possible, and otherwise as a producer."""
        step = running_step()
        if self.key is not None:
            key = self.key
        elif self._is_step and step is not None:
            key = step.key  # This key stays the same if the step runs twice.
        else:
            key = new_signal_key()
        # A workflow that is called directly, as a plain function, has no lease.
        run = None
        if step is not None and not step.run.is_direct:
            run = step.run
        if step is not None and ask is not None and has_ask_timed_out(step.run, step.name, ask):
            return False  # The ask has timed out before the cluster accepted it.
        # A workflow's ask always needs the lease, because it adds a timer to that workflow.
        if run is not None and ask is not None:
            return await self._send_by_lease(client, run, key, ask)
        is_lease_denied = False
        if run is not None and client.channel not in _producer_only_channels:
            # Prefer the lease, because it tells the cluster that a running workflow depends on the
            # receiver.
            try:
                return await self._send_by_lease(client, run, key)
            except RequestRefused as error:
                is_lease_denied = error.code == ErrorCode.PERMISSION_DENIED
                # A cluster other than the workflow's own does not know the lease.
                may_be_other_cluster = isinstance(error, NotFound | StaleToken)
                if not (is_lease_denied or may_be_other_cluster):
                    raise
        try:
            is_new = await self._send_as_producer(client, key)
            if is_lease_denied:
                # This API key may send only as a producer, so do not try the lease next time.
                _producer_only_channels.add(client.channel)
            return is_new
        except RequestRefused as error:
            if error.code != ErrorCode.PERMISSION_DENIED or run is None:
                raise
        # The API key does not allow sending as a producer, so the lease is the only way left.
        return await self._send_by_lease(client, run, key)

    async def _send_as_producer(self, client: AsyncClient, key: str) -> bool:
        if self.start is not None:
            reply = await self._deliver(client, Deliver(self.name, key, self.sealed()))
            return not reply.known  # `known` means that the signal was a duplicate.
        if isinstance(self.to, UUID):
            receiver_id = self.to
        else:
            receiver_id = await client.steps.holder(*self.to)
        return await client.steps.signal(
            receiver_id, self.name, self.sealed(receiver_id.bytes), key=key
        )

    async def _send_by_lease(
        self, client: AsyncClient, run: Run, key: str, ask: Timer | None = None
    ) -> bool:
        """Sends under the lease of `run`. This requires an API key that may run tasks."""
        lease = (run.state.task_id, run.context.token)
        # A plain signal neither starts a workflow nor awaits an answer.
        is_plain = self.start is None and ask is None
        receiver_id = b""  # It stays empty if `_deliver` addresses the receiver by its unique key.
        if isinstance(self.to, UUID):
            receiver_id = self.to.bytes
        elif is_plain:
            receiver = await client.call(FindReceiver(*lease, *self.to))
            receiver_id = receiver.task_id
        value = self.sealed(receiver_id)
        if is_plain:
            reply = await client.call(SendSignal(*lease, receiver_id, self.name, key, value))
        else:
            command = DeliverFromRun(*lease, self.name, key, value, receiver_id or None, ask=ask)
            reply = await self._deliver(client, command)
        return not reply.known

    async def _deliver(
        self, client: AsyncClient, command: Deliver | DeliverFromRun, seconds: float | None = None
    ) -> Signalled:
        """Sends `command`, after filling in either the unique key or the `start` workflow."""
        if self.start is None:
            if not isinstance(self.to, UUID):
                queue, unique = self.to
                command = command._replace(queue=queue, unique=unique)
            return cast("Signalled", await client.call(command, seconds))
        # `sending` traces the submit. `sent.commands` has the command with trace headers added.
        task = marked(self.start.command(), passed_of(self.start))
        with sending([await completed_request(client, task, seconds)], client.channel.name) as sent:
            start = NewTask(*sent.commands[0])
            step = running_step()
            if step is not None and is_sent_again(step.name):
                # An earlier attempt was refused, perhaps because the receiver's queue is full. If
                # the sender holds a concurrency slot that the queued tasks need, waiting would be a
                # deadlock. So request an exemption from the queue's size limit. The cluster grants
                # the exemption only if the sender or one of its ancestors holds a slot.
                start = past_caps(start)
            reply: Signalled = await client.call(command._replace(start=start), seconds)
        return reply
