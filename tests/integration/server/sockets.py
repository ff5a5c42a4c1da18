"""A server with real sockets on 127.0.0.1 over a replica in memory, and a plain client."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from cluster.server.access.access import Access
from cluster.server.connections.tcp import BrokerServer
from cluster.server.requests.quota import Quota
from taskq.errors import Refusal
from taskq.protocol.codec import NO_REQUEST, Push
from taskq.protocol.connection import ClientConnection
from tests.unit.server.memory_replica import MemoryReplica


class Client:
    """A raw connection, which can send several requests before it reads their replies."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.connection = ClientConnection()
        self.answers: dict[int, Any] = {}
        self.order: list[int] = []
        self.pushes: list[Any] = []

    async def read(self) -> bool:
        """Reads and stores the next replies and pushes. Returns false at the end of the stream."""
        data = await self.reader.read(262_144)
        for event in self.connection.receive(data):
            if isinstance(event, Push):
                self.pushes.append(event.command)
            elif event.request_id != NO_REQUEST or isinstance(event.value, Refusal):
                self.answers[event.request_id] = event.value
                self.order.append(event.request_id)
        return bool(data)

    def send(self, *requests: Any, deadline_ms: int = 0) -> list[int]:
        """Sends several requests in one write, and returns their ids."""
        encoded = [self.connection.request(command, deadline_ms) for command in requests]
        self.writer.write(b"".join(frame for _, frame in encoded))
        return [request_id for request_id, _ in encoded]

    async def answer(self, request_id: int) -> Any:
        """Waits for the reply to a request, and returns it."""
        while request_id not in self.answers:
            is_open = await self.read()
            assert is_open, "the server closed the connection"
        return self.answers[request_id]

    async def ask(self, command: Any) -> Any:
        (request_id,) = self.send(command)
        return await self.answer(request_id)

    async def ended(self) -> None:
        """Waits until the server closes the connection."""
        try:
            while await self.read():
                pass
        except ConnectionError:
            pass

    def close(self) -> None:
        self.writer.transport.abort()


class Port:
    """A listening server."""

    def __init__(self, server: BrokerServer, replica: MemoryReplica, port: int) -> None:
        self.server = server
        self.replica = replica
        self.port = port
        self.clients: list[Client] = []

    async def connect(self, *, greet: bool = True, **options: Any) -> Client:
        client = Client(*await asyncio.open_connection("127.0.0.1", self.port, **options))
        self.clients.append(client)
        if greet:
            client.writer.write(client.connection.greet("test", None))
            await client.answer(1)
        return client


@asynccontextmanager
async def listening(**quota: Any) -> AsyncIterator[Port]:
    loop = asyncio.get_running_loop()
    replica = MemoryReplica(loop)
    server = BrokerServer(replica, Access(enabled=False), Quota(**quota))
    port = Port(server, replica, await server.start("127.0.0.1", 0))
    try:
        yield port
    finally:
        for client in port.clients:
            client.close()
        await server.stop(grace_secs=0.1)
