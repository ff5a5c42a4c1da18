"""The services that need no API key, health and reflection, and the bounds on their calls.

Their messages are small. The library has one limit for all calls, so the bytes that a connection
sends are counted while such a call waits for its message.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any

import grpc
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection, reflection_pb2

from cluster.gateway.grpc.caller import Callers
from cluster.gateway.grpc.health import HEALTH, SERVICES, Health
from cluster.gateway.grpc.messages import POOL
from cluster.gateway.grpc.relay import Connection
from cluster.gateway.grpc.requests import decode, next_message
from cluster.gateway.grpc.statuses import Context, served
from taskq.errors import ErrorCode, RequestRefused
from taskq.limits import KIB

# Open calls of connections that are not trusted. A further one ends the oldest, so that a probe is
# always answered.
CALL_COUNT_MAX = 256
MESSAGE_SIZE_MAX = 4 * KIB
# What such a connection may send, for all of its calls, while one of these waits for a message.
AHEAD_SIZE_MAX = 128 * KIB
# Both versions of reflection have the same messages.
REFLECTIONS = (reflection.SERVICE_NAME, "grpc.reflection.v1.ServerReflection")

_TOO_LARGE = f"a message to this service must not be larger than {MESSAGE_SIZE_MAX} bytes"

# A method: from the messages of a call to its replies.
Method = Callable[[AsyncIterator[Any]], Any]


class _Call:
    """An open call. `end` interrupts it, and `why` then says what the client is told."""

    def __init__(self, context: Context, connection: Connection, limit: asyncio.Timeout) -> None:
        self.connection = connection
        self.why = ""
        self._context = context
        self._limit = limit
        self._room = AHEAD_SIZE_MAX

    def end(self, why: str) -> None:
        if not self.why:
            self.why = why
            self._limit.reschedule(0)

    def _meter(self, size: int) -> None:
        self._room -= size
        if self._room < 0 and not self.connection.is_trusted:
            self.end(_TOO_LARGE)

    async def messages(self, kind: Any) -> AsyncIterator[Any]:
        while True:
            self._room = AHEAD_SIZE_MAX
            self.connection.meters.add(self._meter)
            try:
                data = await next_message(self._context)
            finally:
                self.connection.meters.discard(self._meter)
            if data is None:
                return
            if len(data) > MESSAGE_SIZE_MAX:
                if not self.connection.is_trusted:
                    self.connection.close()  # it may have many more, each small until inflated
                raise RequestRefused(ErrorCode.PAYLOAD_TOO_LARGE, _TOO_LARGE)
            yield decode(kind, data)


class Keyless:
    """See the module. `handlers` is for the server."""

    def __init__(self, callers: Callers, health: Health) -> None:
        self._callers = callers
        self._calls: dict[_Call, None] = {}  # the oldest first
        for file in (health_pb2.DESCRIPTOR, reflection_pb2.DESCRIPTOR):
            POOL.AddSerializedFile(file.serialized_pb)
        listed = (*filter(None, SERVICES), HEALTH, reflection.SERVICE_NAME)
        servicer = reflection.aio.ReflectionServicer(listed, POOL)  # type: ignore[attr-defined]
        info = self._handler(
            reflection_pb2.ServerReflectionRequest,
            lambda requests: servicer.ServerReflectionInfo(requests, None),
        )
        methods = {name: self._handler(*one) for name, one in health.methods().items()}
        services = {HEALTH: methods} | {one: {"ServerReflectionInfo": info} for one in REFLECTIONS}
        self.handlers = [grpc.method_handlers_generic_handler(*one) for one in services.items()]

    def _handler(self, kind: Any, method: Method) -> Any:
        """On the wire every call is a stream in both directions, so one handler fits all."""

        async def handle(_requests: Any, context: Context) -> None:
            await served(context, self._serve(context, kind, method))

        return grpc.stream_stream_rpc_method_handler(handle)

    async def _serve(self, context: Context, kind: Any, method: Method) -> None:
        limit = asyncio.timeout(None)
        call = _Call(context, self._callers.connection_of(context), limit)
        try:
            async with limit, aclosing(method(call.messages(kind))) as replies:
                if not call.connection.is_trusted:
                    self._count(call)
                async for reply in replies:
                    await context.write(reply.SerializeToString())
        except TimeoutError:
            raise RequestRefused(ErrorCode.TOO_MANY_REQUESTS, call.why) from None
        finally:
            self._calls.pop(call, None)

    def _count(self, call: _Call) -> None:
        self._calls[call] = None
        if len(self._calls) > CALL_COUNT_MAX:
            oldest = next(iter(self._calls))
            del self._calls[oldest]
            if not oldest.connection.is_trusted:
                oldest.end(f"more than {CALL_COUNT_MAX} calls without an API key are open")
