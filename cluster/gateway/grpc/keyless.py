"""The services that need no API key, health and reflection, and the bounds on their calls.

Their messages are small. The library has one limit for all calls, so the bytes that a connection
sends are counted while such a call waits for its message.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress
from typing import Any

import grpc
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection, reflection_pb2

from cluster.gateway.grpc.caller import Callers
from cluster.gateway.grpc.messages import POOL
from cluster.gateway.grpc.relay import RelayedConnection
from cluster.gateway.grpc.requests import decode, next_message
from cluster.gateway.grpc.schema import PACKAGE, SERVICE
from cluster.gateway.grpc.statuses import CallContext, served
from cluster.gateway.upstream.broker import GATEWAY, Broker
from taskq.commands import GetCluster
from taskq.errors import ErrorCode, NotFound, RequestRefused, TaskqError
from taskq.limits import KIB

# Open calls of connections that are not trusted. A further one ends the oldest, so that a probe is
# always answered.
CALL_COUNT_MAX = 256
MESSAGE_SIZE_MAX = 4 * KIB
# What such a connection may send, for all of its calls, while one of these waits for a message.
AHEAD_SIZE_MAX = 128 * KIB
# Both versions of reflection have the same messages.
REFLECTIONS = (reflection.SERVICE_NAME, "grpc.reflection.v1.ServerReflection")

HEALTH = "grpc.health.v1.Health"
# "" is the server as a whole.
SERVICES = ("", f"{PACKAGE}.{SERVICE}")
HEALTH_TIMEOUT_SECS = 2.0
# How soon watchers hear of a change. Seconds.
LOOK_SECS = 2.0
# Callers need no key, so they share each answer of the node for so long. Seconds.
SHARED_SECS = 0.2
_Response = health_pb2.HealthCheckResponse

_TOO_LARGE = f"a message to this service must not be larger than {MESSAGE_SIZE_MAX} bytes"

# A method: from the messages of a call to its replies.
Method = Callable[[AsyncIterator[Any]], Any]


class _OpenCall:
    """An open call. `end` interrupts it, and `why` is then the error for the client."""

    def __init__(
        self, context: CallContext, connection: RelayedConnection, limit: asyncio.Timeout
    ) -> None:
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


class HealthService:
    """The standard health service: a node is serving if it knows a leader.

    Each method takes the messages of a call, and yields its replies.
    """

    def __init__(self, broker: Broker, stopping: asyncio.Event) -> None:
        self._broker = broker
        self._stopping = stopping
        self._asking: asyncio.Task[bool] | None = None
        self._asked_at = 0.0

    def methods(self) -> dict[str, tuple[Any, Any]]:
        """Name -> the class of the request, and the method."""
        request = health_pb2.HealthCheckRequest
        methods: dict[str, tuple[Any, Any]]
        methods = {"Check": (request, self._check), "Watch": (request, self._watch)}
        if hasattr(health_pb2, "HealthListRequest"):  # older versions of the package lack it
            methods["List"] = (health_pb2.HealthListRequest, self._list)
        return methods

    async def _check(self, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        if (request := await anext(requests, None)) is None:
            return
        if request.service not in SERVICES:
            raise NotFound(ErrorCode.NOT_FOUND, f"there is no service {request.service!r}")
        yield await self._state()

    async def _list(self, _requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        yield health_pb2.HealthListResponse(statuses=dict.fromkeys(SERVICES, await self._state()))

    async def _watch(self, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        """The state now, and each change, until the node stops."""
        if (request := await anext(requests, None)) is None:
            return
        said, unknown = None, _Response(status=_Response.SERVICE_UNKNOWN)
        while True:
            is_last = self._stopping.is_set()
            state = await self._state() if request.service in SERVICES else unknown
            if state != said:
                said = state
                yield state
            if is_last:
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_SECS):
                    await self._stopping.wait()

    async def _state(self) -> Any:
        if self._stopping.is_set():
            return _Response(status=_Response.NOT_SERVING)
        now = asyncio.get_running_loop().time()
        if self._asking is None or (self._asking.done() and now > self._asked_at + SHARED_SECS):
            self._asking, self._asked_at = asyncio.create_task(self._knows_leader()), now
        is_serving = await asyncio.shield(self._asking)
        return _Response(status=_Response.SERVING if is_serving else _Response.NOT_SERVING)

    async def _knows_leader(self) -> bool:
        try:
            status = await self._broker.call(GATEWAY, GetCluster(stale=True), HEALTH_TIMEOUT_SECS)
        except TaskqError:
            return False
        return bool(status.leader)


class Keyless:
    """Serves health and reflection within these bounds. `handlers` is for the server."""

    def __init__(self, callers: Callers, health: HealthService) -> None:
        self._callers = callers
        self._calls: dict[_OpenCall, None] = {}  # the oldest first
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

        async def handle(_requests: Any, context: CallContext) -> None:
            await served(context, self._serve(context, kind, method))

        return grpc.stream_stream_rpc_method_handler(handle)

    async def _serve(self, context: CallContext, kind: Any, method: Method) -> None:
        limit = asyncio.timeout(None)
        call = _OpenCall(context, self._callers.connection_of(context), limit)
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

    def _count(self, call: _OpenCall) -> None:
        self._calls[call] = None
        if len(self._calls) > CALL_COUNT_MAX:
            oldest = next(iter(self._calls))
            del self._calls[oldest]
            if not oldest.connection.is_trusted:
                oldest.end(f"more than {CALL_COUNT_MAX} calls without an API key are open")
