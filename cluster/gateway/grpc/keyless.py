"""Serves the gRPC health and reflection services, which need no API key.

Anybody can call these services, so their calls are strictly limited in number and size. grpcio has
only one message size limit for all services, and cannot enforce a lower limit for these two. This
module therefore counts the bytes that a connection sends while such a call waits for a message.

Most limits apply only to untrusted connections. A connection becomes trusted with its first call
that has a valid API key. If authentication is off, all connections are trusted.
"""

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

# The maximum number of open calls on untrusted connections. A new call beyond this limit ends the
# oldest call, so that health probes are always answered.
CALL_COUNT_MAX = 256
MESSAGE_SIZE_MAX = 4 * KIB
# How many bytes an untrusted connection may send while the gateway awaits a call's next message.
AHEAD_SIZE_MAX = 128 * KIB
# Both versions of reflection have the same messages.
REFLECTIONS = (reflection.SERVICE_NAME, "grpc.reflection.v1.ServerReflection")

HEALTH = "grpc.health.v1.Health"
# The names whose health can be checked. The empty name stands for the whole server.
SERVICES = ("", f"{PACKAGE}.{SERVICE}")
HEALTH_TIMEOUT_SECS = 2.0
# How often a `Watch` call checks for a change of health.
POLL_SECS = 2.0
# How long the node's health is cached, so that anonymous callers cannot flood the node.
SHARED_SECS = 0.2
_Response = health_pb2.HealthCheckResponse

_TOO_LARGE = f"a message to this service must not be larger than {MESSAGE_SIZE_MAX} bytes"

# A method takes the request messages of a call, and yields the replies.
Method = Callable[[AsyncIterator[Any]], Any]


class _OpenCall:
    """A call in progress, which can be interrupted with `end`."""

    def __init__(
        self, context: CallContext, connection: RelayedConnection, timeout: asyncio.Timeout
    ) -> None:
        self.connection = connection
        self.why = ""  # the error message for the client, once the call has been interrupted
        self._context = context
        self._timeout = timeout
        self._size_left = AHEAD_SIZE_MAX

    def end(self, why: str) -> None:
        """Interrupts the call by making its timeout expire now."""
        if not self.why:
            self.why = why
            self._timeout.reschedule(0)

    def _meter(self, size: int) -> None:
        """Counts `size` bytes from the connection, and ends the call if it has sent too many."""
        self._size_left -= size
        if self._size_left < 0 and not self.connection.is_trusted:
            self.end(_TOO_LARGE)

    async def messages(self, message_class: Any) -> AsyncIterator[Any]:
        """Yields the request messages of the call, decoded as `message_class`."""
        while True:
            self._size_left = AHEAD_SIZE_MAX
            self.connection.meters.add(self._meter)
            try:
                data = await next_message(self._context)
            finally:
                self.connection.meters.discard(self._meter)
            if data is None:
                return
            if len(data) > MESSAGE_SIZE_MAX:
                if not self.connection.is_trusted:
                    # Ending only this call is not enough. The client may already have sent many
                    # more messages that are small on the wire, but large once decompressed.
                    self.connection.close()
                raise RequestRefused(ErrorCode.PAYLOAD_TOO_LARGE, _TOO_LARGE)
            yield decode(message_class, data)


class HealthService:
    """The standard health service.

    A node counts as serving if it knows the cluster's leader. Each method takes the request
    messages of a call, and yields the replies.
    """

    def __init__(self, broker: Broker, stopping: asyncio.Event) -> None:
        self._broker = broker
        self._stopping = stopping
        self._query: asyncio.Task[bool] | None = None
        self._queried_at = 0.0

    def methods(self) -> dict[str, tuple[Any, Any]]:
        """Returns the request class and the implementation of each method, by name."""
        request = health_pb2.HealthCheckRequest
        methods: dict[str, tuple[Any, Any]]
        methods = {"Check": (request, self._check), "Watch": (request, self._watch)}
        if hasattr(health_pb2, "HealthListRequest"):  # older versions of the package lack it
            methods["List"] = (health_pb2.HealthListRequest, self._list)
        return methods

    async def _check(self, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        request = await anext(requests, None)
        if request is None:
            return
        if request.service not in SERVICES:
            raise NotFound(ErrorCode.NOT_FOUND, f"there is no service {request.service!r}")
        yield await self._state()

    async def _list(self, _requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        yield health_pb2.HealthListResponse(statuses=dict.fromkeys(SERVICES, await self._state()))

    async def _watch(self, requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        """Yields the current health and then each change, until the node stops."""
        request = await anext(requests, None)
        if request is None:
            return
        last_sent = None
        unknown = _Response(status=_Response.SERVICE_UNKNOWN)
        while True:
            is_stopping = self._stopping.is_set()
            state = await self._state() if request.service in SERVICES else unknown
            if state != last_sent:
                last_sent = state
                yield state
            if is_stopping:
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_SECS):
                    await self._stopping.wait()

    async def _state(self) -> Any:
        """Returns the node's health, and shares one query between concurrent callers."""
        if self._stopping.is_set():
            return _Response(status=_Response.NOT_SERVING)
        now = asyncio.get_running_loop().time()
        is_outdated = now > self._queried_at + SHARED_SECS
        if self._query is None or (self._query.done() and is_outdated):
            self._query = asyncio.create_task(self._knows_leader())
            self._queried_at = now
        is_serving = await asyncio.shield(self._query)
        return _Response(status=_Response.SERVING if is_serving else _Response.NOT_SERVING)

    async def _knows_leader(self) -> bool:
        try:
            status = await self._broker.call(GATEWAY, GetCluster(stale=True), HEALTH_TIMEOUT_SECS)
        except TaskqError:
            return False
        return bool(status.leader)


class Keyless:
    """Serves health and reflection, and limits their calls.

    Add `handlers` to the gRPC server.
    """

    def __init__(self, callers: Callers, health: HealthService) -> None:
        self._callers = callers
        self._calls: dict[_OpenCall, None] = {}  # an ordered set of untrusted calls, oldest first
        for file in (health_pb2.DESCRIPTOR, reflection_pb2.DESCRIPTOR):
            POOL.AddSerializedFile(file.serialized_pb)
        named_services = filter(None, SERVICES)
        service_names = (*named_services, HEALTH, reflection.SERVICE_NAME)
        servicer = reflection.aio.ReflectionServicer(service_names, POOL)  # type: ignore[attr-defined]
        reflection_handler = self._handler(
            reflection_pb2.ServerReflectionRequest,
            lambda requests: servicer.ServerReflectionInfo(requests, None),
        )
        health_handlers = {
            name: self._handler(message_class, method)
            for name, (message_class, method) in health.methods().items()
        }
        services = {HEALTH: health_handlers}
        for name in REFLECTIONS:
            services[name] = {"ServerReflectionInfo": reflection_handler}
        self.handlers = [
            grpc.method_handlers_generic_handler(name, handlers)
            for name, handlers in services.items()
        ]

    def _handler(self, message_class: Any, method: Method) -> Any:
        """Wraps a method in a gRPC handler.

        On the wire every call is a bidirectional stream, so one kind of handler fits all methods.
        """

        async def handle(_requests: object, context: CallContext) -> None:
            await served(context, self._serve(context, message_class, method))

        return grpc.stream_stream_rpc_method_handler(handle)

    async def _serve(self, context: CallContext, message_class: Any, method: Method) -> None:
        timeout = asyncio.timeout(None)  # expires only when `call.end` is called
        call = _OpenCall(context, self._callers.connection_of(context), timeout)
        try:
            async with timeout, aclosing(method(call.messages(message_class))) as replies:
                if not call.connection.is_trusted:
                    self._register_untrusted(call)
                async for reply in replies:
                    await context.write(reply.SerializeToString())
        except TimeoutError:
            raise RequestRefused(ErrorCode.TOO_MANY_REQUESTS, call.why) from None
        finally:
            self._calls.pop(call, None)

    def _register_untrusted(self, call: _OpenCall) -> None:
        """Registers an untrusted call, and ends the oldest call if there are too many."""
        self._calls[call] = None
        if len(self._calls) > CALL_COUNT_MAX:
            oldest = next(iter(self._calls))
            del self._calls[oldest]
            # The connection may have become trusted since the call was registered.
            if not oldest.connection.is_trusted:
                oldest.end(f"more than {CALL_COUNT_MAX} calls without an API key are open")
