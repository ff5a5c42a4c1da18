"""The relay between the gRPC port and the library, and the bounds on calls without a key."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from cluster.gateway.grpc import keyless
from cluster.gateway.grpc.caller import Callers
from cluster.gateway.grpc.interface import UNREAD_SIZE_MAX
from cluster.gateway.grpc.keyless import HealthService
from cluster.gateway.grpc.relay import Relay

CHECK = health_pb2.HealthCheckRequest()
# As in a node. With the defaults, the library may read megabytes before a call is served.
WINDOW = [("grpc.http2.lookahead_bytes", UNREAD_SIZE_MAX), ("grpc.http2.bdp_probe", 0)]
OWN_CONNECTION = [("grpc.use_local_subchannel_pool", 1)]


class Node:
    async def call(self, *_: Any) -> Any:
        return SimpleNamespace(leader="n1")


@asynccontextmanager
async def served(count_max: int = 10) -> AsyncIterator[tuple[Relay, int]]:
    """Health and reflection behind a relay, and its port."""
    relay, server = Relay(lambda: count_max, auth_enabled=True), grpc.aio.server(options=WINDOW)
    services = keyless.Keyless(Callers(relay, None), HealthService(Node(), asyncio.Event()))
    server.add_generic_rpc_handlers(services.handlers)
    server.add_insecure_port(relay.target)
    await server.start()
    listener = socket.create_server(("127.0.0.1", 0))
    await relay.start([listener])
    try:
        yield relay, listener.getsockname()[1]
    finally:
        relay.close()
        await server.stop(0)
        await relay.drain(5)


def channel_to(port: int) -> grpc.aio.Channel:
    return grpc.aio.insecure_channel(f"127.0.0.1:{port}", OWN_CONNECTION)


async def test_a_call_that_bypasses_the_port_is_refused() -> None:
    async with served() as (relay, _), grpc.aio.insecure_channel(relay.target) as channel:
        code = await health_pb2_grpc.HealthStub(channel).Check(CHECK).code()
    assert code is grpc.StatusCode.PERMISSION_DENIED


async def test_a_new_connection_replaces_the_oldest_without_a_key() -> None:
    async with served(count_max=1) as (_, port), channel_to(port) as channel:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        await reader.read(1)  # the server's greeting
        assert await health_pb2_grpc.HealthStub(channel).Check(CHECK).code() is grpc.StatusCode.OK
        await reader.read()
        writer.close()


async def test_a_probe_ends_the_oldest_call_without_a_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyless, "CALL_COUNT_MAX", 1)
    async with served() as (_, port), channel_to(port) as channel:
        health = health_pb2_grpc.HealthStub(channel)
        watch = health.Watch(CHECK)
        await watch.read()
        assert await health.Check(CHECK).code() is grpc.StatusCode.OK
        assert await watch.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


async def test_a_large_message_without_a_key_is_not_read() -> None:
    async with served() as (_, port), channel_to(port) as channel:
        large = health_pb2.HealthCheckRequest(service="x" * (1 << 21))
        call = health_pb2_grpc.HealthStub(channel).Check(large)
        assert await call.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "4096 bytes" in await call.details()
