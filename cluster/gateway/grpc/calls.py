"""Serves one unary gRPC method for each command in `taskq.registry`.

Each call converts its message to a command, sends the command to the node, and converts the reply.
gRPC clients accept at most 4 MiB by default, so larger replies are reduced:

- A claim, which is a worker's request for tasks, releases the tasks that do not fit.
- A listing is requested again with a shorter page.
- In any other reply, the longest error texts are truncated.

Payloads, results and values are never truncated. To receive one that exceeds 4 MiB by itself, the
client must raise its limit.

A `row` is the registry's description of a command, and `row.shape` is the command's class. A
`reservation` is one call's share of the gateway's memory budget for replies.
"""

import asyncio
from collections.abc import Iterator
from functools import partial
from typing import Any

import grpc
from google.protobuf.message import Message as ProtoMessage

from cluster.gateway.grpc.caller import Callers
from cluster.gateway.grpc.messages import batch_message_of, class_of, command_of, message_of
from cluster.gateway.grpc.relay import RelayedConnection
from cluster.gateway.grpc.requests import decode, first_message
from cluster.gateway.grpc.schema import name_of, reply_name, rows
from cluster.gateway.grpc.statuses import CallContext, node_stopping_error, served
from cluster.gateway.upstream.broker import TIMEOUT_SECS, Broker, Caller
from cluster.gateway.upstream.by_name import call_completed
from cluster.gateway.upstream.ids import with_ids
from cluster.gateway.upstream.memory import Reservation, answer_memory
from taskq.commands import ClaimTask, SubmitTasks
from taskq.errors import OutcomeUnknown, Refusal, as_exception
from taskq.limits import KIB, MIB
from taskq.messages.flow import Enqueue
from taskq.messages.maps import GetKeys
from taskq.messages.schedules import BackfillSchedule
from taskq.registry import Message, Sort
from taskq.results import BatchReply, Claimed
from taskq.telemetry.trace_context import carrying, context_of

# The batches that submit tasks.
_SUBMITS = (SubmitTasks, Enqueue, BackfillSchedule)
# The minimum timeout of a request, however short the client's deadline is.
TIMEOUT_SECS_MIN = 0.01
# The gateway times out slightly before the client does, so that it can still tell the client
# whether the call was carried out. The margin is `EARLY_SHARE` of the client's remaining time, but
# at most `EARLY_SECS_MAX`.
EARLY_SHARE = 0.1
EARLY_SECS_MAX = 0.25
# A request above this size counts as large. To bound memory, a connection can have only a few large
# requests in progress (see `Calls._serve`).
LARGE_SIZE = 256 * KIB
# The number of workers for which the gateway remembers how many tasks fit into a reply.
CLAIM_SIZES_KEPT = 1000

MESSAGE_SIZE_MAX = 4 * MIB
# The bytes to leave for the other fields of a reply with a list, such as its cursor.
_MARGIN = 16 * KIB
# The bytes that protobuf needs for the tag and the length of a list item.
_ITEM_HEAD_SIZE = 6
CUT_MARK = "\n[... cut to fit a gRPC message ...]\n"
# No text is truncated to fewer characters than this.
_TEXT_LENGTH_MIN = 512
# The fields with human-readable text, which may be truncated.
_TEXT_FIELDS = frozenset({"error", "message", "reason"})


class Calls:
    """Serves every method except the workers' stream, `Work`.

    `handlers` maps the names of the methods to their gRPC handlers. A client has `request_secs` to
    send its request, and the same time to read a large reply.
    """

    def __init__(self, broker: Broker, callers: Callers, request_secs: float) -> None:
        self._broker = broker
        self._callers = callers
        self._request_secs = request_secs
        # The command of each call in progress, keyed by the timeout that can interrupt the call.
        self._in_progress: dict[asyncio.Timeout, Any] = {}
        self._is_stopping = False
        self._memory = answer_memory()
        # (API key, worker id) -> how many tasks fitted into that worker's last oversized reply.
        self._claim_sizes: dict[tuple[str | None, bytes], int] = {}
        # Register the methods as client streams. For a unary method, grpcio would read the message
        # before the handler can check the API key. Clients see no difference.
        self.handlers = {
            row.name: grpc.stream_unary_rpc_method_handler(partial(self._handle, row))
            for row in rows()
        }

    def stop(self, secs: float) -> None:
        """Refuses new calls, ends long polls at once, and gives other calls `secs` to finish."""
        self._is_stopping = True
        now = asyncio.get_running_loop().time()
        for timeout, command in self._in_progress.items():
            is_long_poll = getattr(command, "wait_ms", 0)
            timeout.reschedule(now if is_long_poll else now + secs)

    async def _handle(self, row: Message, _requests: object, context: CallContext) -> bytes:
        return await served(context, self._serve(row, context))

    async def _serve(self, row: Message, context: CallContext) -> bytes:
        """Authenticates a call, reads its request, and returns the encoded reply."""
        caller, rights = await self._callers.admit(context)
        connection = self._callers.connection_of(context)
        reservation = self._memory.reservation(rights.queues, caller.key)
        answer = partial(
            self._answer_unless_stopped, caller, row, context=context, reservation=reservation
        )
        data = None
        try:
            # This semaphore limits how many calls of a connection read their requests at once.
            async with connection.reading:
                command, is_large = await self._read(row, context)
                # Keep the semaphore while a large command is in memory, except for a long poll.
                if is_large and not getattr(command, "wait_ms", 0):
                    data = await answer(command)
            if data is None:  # all other commands are answered without the semaphore
                data = await answer(command)
        finally:
            # Reserve twice the reply's size, because grpcio makes a copy.
            reservation.count(2 * len(data or b""))
        if reservation.size:  # 0 for a small reply, which needs no reservation
            self._hold_until_sent(reservation, connection)
        return data

    def _hold_until_sent(self, reservation: Reservation, connection: RelayedConnection) -> None:
        """Keeps a reply's memory reserved until grpcio has sent the reply.

        grpcio sends the reply in the current asyncio task, after the handler returns. If the client
        does not read the reply in time, the only way to free the memory is to close the connection.
        """
        task = asyncio.current_task()
        assert task is not None, "a handler runs in a task"
        timer = task.get_loop().call_later(self._request_secs, connection.close)

        def sent(_: object) -> None:
            timer.cancel()
            reservation.release()

        task.add_done_callback(sent)

    async def _read(self, row: Message, context: CallContext) -> tuple[Any, bool]:
        """Returns the command of a call, and whether its message exceeds `LARGE_SIZE`."""
        data = await first_message(context, self._request_secs)
        request = decode(class_of(name_of(row.shape)), data)
        is_large = len(data) > LARGE_SIZE
        del data  # free the raw bytes before the request is converted
        trace_context = context_of(context.invocation_metadata() or ())
        command = with_ids(command_of(row.shape, request))
        return carrying(command, trace_context), is_large

    async def _answer_unless_stopped(
        self,
        caller: Caller,
        row: Message,
        command: Any,
        context: CallContext,
        reservation: Reservation,
    ) -> bytes:
        """Runs `_answer` in a way that `stop` can interrupt."""
        if self._is_stopping:
            raise node_stopping_error()
        try:
            async with asyncio.timeout(None) as timeout:
                self._in_progress[timeout] = command
                try:
                    return await self._answer(caller, row, command, context, reservation)
                finally:
                    del self._in_progress[timeout]
        except TimeoutError:
            # `stop` has interrupted the call. The client can safely repeat a query, which has no
            # effect, or a claim, whose tasks are released. Any other command may have been applied.
            if row.sort is Sort.READ or row.shape is ClaimTask:
                raise node_stopping_error() from None
            text = f"{row.name}: the node is stopping; the call may have been carried out"
            raise OutcomeUnknown(text) from None

    async def _answer(
        self,
        caller: Caller,
        row: Message,
        command: Any,
        context: CallContext,
        reservation: Reservation,
    ) -> bytes:
        """Sends a command to the node, and returns the encoded reply, reduced if too large."""
        if row.shape is ClaimTask:
            return await self._claim(caller, command, context, reservation)
        # Repeat with ever shorter queries, until the reply fits or the query cannot be shortened.
        while True:
            reply = await call_completed(
                self._broker, caller, command, _secs_for(command, context), reservation
            )
            if isinstance(reply, BatchReply):
                if row.shape in _SUBMITS:
                    _raise_if_all_refused(reply)
                message = batch_message_of(row, reply_name(row), reply.answers)
            else:
                message = message_of(reply)
            data: bytes = message.SerializeToString()
            if len(data) <= MESSAGE_SIZE_MAX:
                return data
            shorter = _shorter_query(row, command, reply, fitting_count(message))
            if shorter is None:
                return with_cut_texts(message)
            command = shorter
            del reply, message, data  # free the memory before the next query

    async def _claim(
        self, caller: Caller, command: ClaimTask, context: CallContext, reservation: Reservation
    ) -> bytes:
        """Sends a claim, and releases the tasks that do not fit into the reply.

        The worker's next claims then request fewer tasks, until its replies are small again.
        """
        sizes = self._claim_sizes
        worker = (caller.key, command.worker_id)
        if worker in sizes:
            command = command._replace(max_tasks=min(command.max_tasks, sizes[worker]))
        reply: Claimed = await self._broker.call(
            caller, command, _secs_for(command, context), reservation
        )
        message = message_of(reply)
        data: bytes = message.SerializeToString()
        if len(data) <= MESSAGE_SIZE_MAX:
            if reply.tasks and len(data) < MESSAGE_SIZE_MAX // 2:
                sizes.pop(worker, None)  # the replies are small again, so lift the worker's limit
            return data
        count = fitting_count(message)
        sizes[worker] = count
        if len(sizes) > CLAIM_SIZES_KEPT:
            del sizes[next(iter(sizes))]  # the oldest entry
        kept = Claimed(reply.tasks[:count], max_tasks=count)
        rest = Claimed(reply.tasks[count:], max_tasks=count)
        try:
            # Release before replying, so that the worker's next claim can get these tasks. A
            # repeat of this claim cannot deliver them, because they would not fit either.
            await asyncio.shield(self._broker.release(caller, rest, is_repeatable=False))
        except asyncio.CancelledError:
            # The worker will get no reply, so release the kept tasks too.
            self._broker.release(caller, kept, is_repeatable=True)
            raise
        return bytes(message_of(kept).SerializeToString())


def _secs_for(command: object, context: CallContext) -> float:
    """Returns the timeout for `Broker.call`, based on the client's deadline.

    The result excludes the command's own `wait_ms`, which the broker adds.
    """
    remaining: float | None = context.time_remaining()
    if remaining is None:
        return TIMEOUT_SECS
    secs = remaining - getattr(command, "wait_ms", 0) / 1000
    margin_secs = min(secs * EARLY_SHARE, EARLY_SECS_MAX)
    return float(max(secs - margin_secs, TIMEOUT_SECS_MIN))


def _raise_if_all_refused(reply: BatchReply) -> None:
    """Raises a refusal if a batch has submitted no task, so that its caller cannot overlook that.

    A gRPC error has no reply. A batch with an accepted task must therefore succeed, to return ids.
    """
    if any(is_accepted for is_accepted, _ in reply.answers):
        return
    refusals = [Refusal(*fields) for _, fields in reply.answers]
    if refusals:
        # Report the first unknown outcome, if there is one, and otherwise the first refusal.
        raise as_exception(max(refusals, key=lambda refusal: refusal.unknown))


def _shorter_query(row: Message, command: Any, reply: Any, count: int) -> Any:
    """Returns a query for only the first `count` items of `reply`.

    Returns None if `command` cannot be shortened.
    """
    if isinstance(command, GetKeys) and count < len(reply.pairs):
        # Cut the requested keys after the key of the last pair that fits. A key may be requested
        # more than once, so search for each key after the previous match.
        end = 0
        for pair in reply.pairs[:count]:
            end = command.keys.index(pair.key, end) + 1
        return command._replace(keys=command.keys[:end])
    can_lower_limit = row.sort is Sort.READ and getattr(command, "limit", 1) > 1
    if can_lower_limit:
        # Lower the limit by at least 1, so that the caller's loop ends.
        return command._replace(limit=min(count, command.limit - 1))
    return None


def fitting_count(message: ProtoMessage) -> int:
    """Returns how many items of a reply's longest list fit into a message, but at least 1."""
    lists = [value for _, value in message.ListFields() if _is_list(value)]
    size_left = MESSAGE_SIZE_MAX - _MARGIN
    count = 0
    for item in max(lists, key=len, default=()):
        size_left -= item.ByteSize() + _ITEM_HEAD_SIZE
        if size_left < 0:
            break
        count += 1
    return max(count, 1)


def with_cut_texts(message: ProtoMessage) -> bytes:
    """Encodes a message, and truncates its error texts as far as needed to make it fit.

    If truncating would not be enough, the texts are left complete.
    """
    whole = message.SerializeToString()
    texts = [(owner, name, getattr(owner, name)) for owner, name in _texts_in(message)]
    length = max((len(text) for *_, text in texts), default=0)
    data = whole
    while len(data) > MESSAGE_SIZE_MAX:
        if length <= _TEXT_LENGTH_MIN:
            return whole
        length = max(length // 2, _TEXT_LENGTH_MIN)
        for owner, name, text in texts:
            if len(text) > length + len(CUT_MARK):
                # Keep the end as well, because a traceback names its error there.
                setattr(owner, name, text[: length // 2] + CUT_MARK + text[-length // 2 :])
        data = message.SerializeToString()
    return data


def _texts_in(message: ProtoMessage) -> Iterator[tuple[ProtoMessage, str]]:
    """Yields the containing message and the field name of each text that may be truncated."""
    for field, value in message.ListFields():
        if isinstance(value, str) and field.name in _TEXT_FIELDS:
            yield message, field.name
        elif isinstance(value, ProtoMessage):
            yield from _texts_in(value)
        elif _is_list(value):
            for item in value:
                yield from _texts_in(item)


def _is_list(value: object) -> bool:
    """Returns whether a field's value is a list of messages.

    Protobuf gives the method `add` only to such lists.
    """
    return not isinstance(value, ProtoMessage) and hasattr(value, "add")
