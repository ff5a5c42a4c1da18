"""One call for each command of the registry: message in, command to the node, reply out.

gRPC clients accept 4 MiB by default, so a larger reply is made to fit. A claim gives back the tasks
that do not fit, and a listing is asked again for a shorter page. In any other reply the longest
error texts are cut. Payloads, results and values are never cut, so a single one above the limit
needs a client with a higher limit.
"""

from __future__ import annotations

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
from cluster.gateway.grpc.statuses import CallContext, node_stops, served
from cluster.gateway.upstream.broker import TIMEOUT_SECS, Broker, Caller
from cluster.gateway.upstream.ids import with_ids
from cluster.gateway.upstream.memory import Reservation, answer_memory
from taskq.commands import ClaimTask
from taskq.errors import OutcomeUnknown
from taskq.limits import KIB, MIB
from taskq.messages.maps import GetKeys
from taskq.registry import Message, Sort
from taskq.results import BatchReply, Claimed
from taskq.telemetry.trace_context import carrying, context_of

# At least this long a request may take, however short the client's deadline is. Seconds.
TIMEOUT_SECS_MIN = 0.01
# The gateway gives up a little before the client does, by this share of the time and at most so
# many seconds. The client then learns whether its call was carried out.
EARLY_SHARE, EARLY_SECS_MAX = 0.1, 0.25
# A call with a larger message holds the connection's `reading` until it is answered.
LARGE_SIZE = 256 * KIB
# Workers whose claims are known to overflow a message.
CLAIM_SIZES_KEPT = 1000

MESSAGE_SIZE_MAX = 4 * MIB
# For the other fields of a reply with a list, such as its cursor.
_MARGIN = 16 * KIB
# The tag and the length of an item.
_ITEM_HEAD_SIZE = 6
CUT_MARK = "\n[... cut to fit a gRPC message ...]\n"
# No text is cut to fewer characters. Names and ids are shorter.
_TEXT_LENGTH_MIN = 512
# Fields with text for people.
_TEXT_FIELDS = frozenset({"error", "message", "reason"})


class Calls:
    """Serves every call except `Work`. `handlers` has them by name, for the server.

    A request must arrive, and a large reply be read, within `request_secs`.
    """

    def __init__(self, broker: Broker, callers: Callers, request_secs: float) -> None:
        self._broker = broker
        self._callers = callers
        self._request_secs = request_secs
        self._under_way: dict[asyncio.Timeout, Any] = {}  # with their commands
        self._is_stopping = False
        self._memory = answer_memory()
        self._claim_sizes: dict[tuple[str | None, bytes], int] = {}
        # The library reads the message of a unary call before the handler runs, but not that of a
        # stream. Clients see no difference.
        self.handlers = {
            row.name: grpc.stream_unary_rpc_method_handler(partial(self._handle, row))
            for row in rows()
        }

    def stop(self, secs: float) -> None:
        """Refuses new calls, ends those that wait, and gives the others `secs` to finish."""
        self._is_stopping = True
        now = asyncio.get_running_loop().time()
        for limit, command in self._under_way.items():
            limit.reschedule(now if getattr(command, "wait_ms", 0) else now + secs)

    async def _handle(self, row: Message, _requests: Any, context: CallContext) -> bytes:
        return await served(context, self._serve(row, context))

    async def _serve(self, row: Message, context: CallContext) -> bytes:
        caller, rights = await self._callers.admit(context)
        connection = self._callers.connection_of(context)
        room = self._memory.reservation(rights.queues, caller.key)
        answer = partial(self._until_stop, caller, row, context=context, room=room)
        data = None
        try:
            async with connection.reading:
                command, is_large = await self._read(row, context)
                if is_large and not getattr(command, "wait_ms", 0):
                    data = await answer(command)
            if data is None:
                data = await answer(command)
        finally:
            # The library makes a copy.
            room.count(2 * len(data or b""))
        if room.size:
            self._hold_until_sent(room, connection)
        return data

    def _hold_until_sent(self, room: Reservation, connection: RelayedConnection) -> None:
        """The library sends a reply in the task of its call. Only closing the connection makes it
        drop one that is not read."""
        task = asyncio.current_task()
        assert task is not None, "a handler runs in a task"
        timer = task.get_loop().call_later(self._request_secs, connection.close)

        def sent(_: object) -> None:
            timer.cancel()
            room.release()

        task.add_done_callback(sent)

    async def _read(self, row: Message, context: CallContext) -> tuple[Any, bool]:
        """The command of a call, and whether its message is large."""
        data = await first_message(context, self._request_secs)
        request, is_large = decode(class_of(name_of(row.shape)), data), len(data) > LARGE_SIZE
        del data
        traced = context_of(context.invocation_metadata() or ())
        return carrying(with_ids(command_of(row.shape, request)), traced), is_large

    async def _until_stop(
        self, caller: Caller, row: Message, command: Any, context: CallContext, room: Reservation
    ) -> bytes:
        if self._is_stopping:
            raise node_stops()
        try:
            async with asyncio.timeout(None) as limit:
                self._under_way[limit] = command
                try:
                    return await self._answer(caller, row, command, context, room)
                finally:
                    del self._under_way[limit]
        except TimeoutError:
            if row.sort is Sort.READ or row.shape is ClaimTask:  # its tasks are given back
                raise node_stops() from None
            text = f"{row.name}: the node is stopping; the call may have been carried out"
            raise OutcomeUnknown(text) from None

    async def _answer(
        self, caller: Caller, row: Message, command: Any, context: CallContext, room: Reservation
    ) -> bytes:
        if row.shape is ClaimTask:
            return await self._claim(caller, command, context, room)
        while True:
            reply = await self._broker.call(caller, command, _secs_for(command, context), room)
            if isinstance(reply, BatchReply):
                message = batch_message_of(row, reply_name(row), reply.answers)
            else:
                message = message_of(reply)
            data: bytes = message.SerializeToString()
            if len(data) <= MESSAGE_SIZE_MAX:
                return data
            shorter = _asking_for_less(row, command, reply, fitting_count(message))
            if shorter is None:
                return with_cut_texts(message)
            command = shorter
            del reply, message, data

    async def _claim(
        self, caller: Caller, command: ClaimTask, context: CallContext, room: Reservation
    ) -> bytes:
        """Gives back the tasks that do not fit, and asks for fewer while they stay so large."""
        sizes, worker = self._claim_sizes, (caller.key, command.worker_id)
        if worker in sizes:
            command = command._replace(max_tasks=min(command.max_tasks, sizes[worker]))
        reply: Claimed = await self._broker.call(caller, command, _secs_for(command, context), room)
        message = message_of(reply)
        data: bytes = message.SerializeToString()
        if len(data) <= MESSAGE_SIZE_MAX:
            if reply.tasks and len(data) < MESSAGE_SIZE_MAX // 2:
                sizes.pop(worker, None)
            return data
        count = sizes[worker] = fitting_count(message)
        if len(sizes) > CLAIM_SIZES_KEPT:
            del sizes[next(iter(sizes))]
        kept, rest = Claimed(reply.tasks[:count], count), Claimed(reply.tasks[count:], count)
        try:
            # Before the reply, so that the worker's next claim finds them in their places.
            await asyncio.shield(self._broker.release(caller, rest))
        except asyncio.CancelledError:
            self._broker.release(caller, kept)
            raise
        return bytes(message_of(kept).SerializeToString())


def _secs_for(command: Any, context: CallContext) -> float:
    """The time-out for the broker, which adds the time that the command itself may wait."""
    remaining: float | None = context.time_remaining()
    if remaining is None:
        return TIMEOUT_SECS
    secs = remaining - getattr(command, "wait_ms", 0) / 1000
    return float(max(secs - min(secs * EARLY_SHARE, EARLY_SECS_MAX), TIMEOUT_SECS_MIN))


def _asking_for_less(row: Message, command: Any, reply: Any, count: int) -> Any:
    """The question for the first `count` items of a reply; None if there is no shorter one."""
    if isinstance(command, GetKeys) and count < len(reply.pairs):
        # A key may be named more than once, so find the place of each pair in turn.
        place = 0
        for pair in reply.pairs[:count]:
            place = command.keys.index(pair.key, place) + 1
        return command._replace(keys=command.keys[:place])
    if row.sort is Sort.READ and getattr(command, "limit", 1) > 1:
        return command._replace(limit=min(count, command.limit - 1))
    return None


def fitting_count(message: ProtoMessage) -> int:
    """How many items of the longest list in a reply fit into a message; at least one."""
    lists = [value for _, value in message.ListFields() if _is_list(value)]
    room, count = MESSAGE_SIZE_MAX - _MARGIN, 0
    for item in max(lists, key=len, default=()):
        room -= item.ByteSize() + _ITEM_HEAD_SIZE
        if room < 0:
            break
        count += 1
    return max(count, 1)


def with_cut_texts(message: ProtoMessage) -> bytes:
    """The encoded message, with its error texts cut as far as it takes to fit. They stay whole if
    cutting would not be enough."""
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
                # The end of a traceback names the error.
                setattr(owner, name, text[: length // 2] + CUT_MARK + text[-length // 2 :])
        data = message.SerializeToString()
    return data


def _texts_in(message: ProtoMessage) -> Iterator[tuple[ProtoMessage, str]]:
    for field, value in message.ListFields():
        if isinstance(value, str) and field.name in _TEXT_FIELDS:
            yield message, field.name
        elif isinstance(value, ProtoMessage):
            yield from _texts_in(value)
        elif _is_list(value):
            for item in value:
                yield from _texts_in(item)


def _is_list(value: Any) -> bool:
    """Whether a field's value is a list of messages: only those have `add`."""
    return not isinstance(value, ProtoMessage) and hasattr(value, "add")
