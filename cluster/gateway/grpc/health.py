"""The standard health service: whether this node knows a leader, so that it can serve."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from grpc_health.v1 import health_pb2

from cluster.gateway.broker import GATEWAY, Broker
from cluster.gateway.grpc.schema import PACKAGE, SERVICE
from taskq.commands import GetCluster
from taskq.errors import ErrorCode, NotFound, TaskqError

HEALTH = "grpc.health.v1.Health"
# "" is the server as a whole.
SERVICES = ("", f"{PACKAGE}.{SERVICE}")
ANSWER_SECS = 2.0
# How soon watchers hear of a change. Seconds.
LOOK_SECS = 2.0
# Callers need no key, so they share each answer of the node for so long. Seconds.
SHARED_SECS = 0.2

_Response = health_pb2.HealthCheckResponse


class Health:
    """See the module. Each method takes the messages of a call, and yields its replies."""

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
            status = await self._broker.call(GATEWAY, GetCluster(stale=True), ANSWER_SECS)
        except TaskqError:
            return False
        return bool(status.leader)
