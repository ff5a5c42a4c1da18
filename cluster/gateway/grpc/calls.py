"""One call for each command of the registry: message in, command to the node, reply out."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import grpc

from cluster.gateway.broker import TIMEOUT_SECS, Broker, Caller
from cluster.gateway.grpc.caller import Context, caller_of
from cluster.gateway.grpc.messages import (
    BadField,
    batch_message_of,
    class_of,
    command_of,
    message_of,
)
from cluster.gateway.grpc.schema import name_of, reply_name, rows
from cluster.gateway.grpc.statuses import abort
from cluster.gateway.ids import with_ids
from taskq.commands import ClaimTask
from taskq.errors import InvalidRequest, TaskqError
from taskq.registry import Message
from taskq.results import BatchReply
from taskq.telemetry.trace_context import carrying, context_of

# At least this long a request may take, however short the client's deadline is. Seconds.
TIMEOUT_SECS_MIN = 0.01


class Calls:
    """See the module. `handlers` has them by name, for the server."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.handlers = {
            row.name: grpc.unary_unary_rpc_method_handler(
                self._handler_of(row),
                request_deserializer=class_of(name_of(row.shape)).FromString,
                response_serializer=class_of(reply_name(row)).SerializeToString,
            )
            for row in rows()
        }

    def _handler_of(self, row: Message) -> Callable[[Any, Any], Awaitable[Any]]:
        async def handle(request: Any, context: Context) -> Any:
            caller = caller_of(context)
            try:
                reply = await self._carry_out(caller, row, request, context)
            except BadField as error:
                await abort(context, InvalidRequest("INVALID_REQUEST", str(error)))
            except TaskqError as error:
                await abort(context, error)
            if isinstance(reply, BatchReply):
                return batch_message_of(row, reply_name(row), reply.answers)
            return message_of(reply)

        return handle

    async def _carry_out(self, caller: Caller, row: Message, request: Any, context: Context) -> Any:
        traced = context_of(context.invocation_metadata() or ())
        command = carrying(with_ids(command_of(row.shape, request)), traced)
        secs = TIMEOUT_SECS
        if (remaining := context.time_remaining()) is not None:
            # The broker adds the time that the command itself may wait.
            secs = remaining - getattr(command, "wait_ms", 0) / 1000
        late = self._broker.releaser(caller) if row.shape is ClaimTask else None
        return await self._broker.call(caller, command, max(secs, TIMEOUT_SECS_MIN), late)
