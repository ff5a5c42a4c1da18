"""Runs a real node in this process, on free ports and with the settings of one test.

Tests can reach it through a client, a raw connection or its monitoring port.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from cluster.config import load_config
from cluster.node import Addresses, serve
from cluster.watched_files import WatchedFiles
from taskq import AsyncClient
from taskq.client.worker_session import AsyncWorkerSession
from taskq.protocol.codec import NO_REQUEST, Push, Reply
from taskq.protocol.connection import ClientConnection
from taskq.results import HelloReply
from tests.integration.probes import asked

LOCAL = {"broker.host": "127.0.0.1", "broker.port": 0, "monitoring.prometheus_port": 0}
# A test fails if its node does not answer within this time, which is far longer than needed.
PATIENCE_SECS = 20.0


def _is_answer(event: Reply | Push) -> bool:
    """Returns False for a push, and for an announcement of the leader."""
    if isinstance(event, Push):
        return False
    return event.request_id != NO_REQUEST or not isinstance(event.value, HelloReply)


class Node:
    """A running node, with its `addresses` and a `client`. Setting the event `stop` ends it."""

    def __init__(self, addresses: Addresses, client: AsyncClient, stop: asyncio.Event) -> None:
        self.addresses = addresses
        self.client = client
        self.stop = stop

    def worker(self) -> AsyncWorkerSession:
        """Returns a worker session that has not registered with the node yet."""
        return self.client.worker(name="test")

    async def metrics(self) -> str:
        """Returns the text of the page /metrics."""
        _, text = await asked(self.addresses.monitoring, "/metrics", PATIENCE_SECS)
        return text


@asynccontextmanager
async def running(folder: Path, given: Mapping[str, Any] | None = None) -> AsyncIterator[Node]:
    """Runs a node during the block, with its data in `folder` and the settings in `given`."""
    settings = {**LOCAL, "persistence.data_dir": folder / "data", **(given or {})}
    config = load_config(None, {}, settings)
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    ready: asyncio.Future[Addresses] = loop.create_future()
    node = asyncio.create_task(serve(config, ready.set_result, stop, WatchedFiles(loop)))
    await asyncio.wait([node, ready], return_when=asyncio.FIRST_COMPLETED, timeout=PATIENCE_SECS)
    if node.done():
        node.result()  # This raises CannotStart.
    addresses = ready.result()
    try:
        async with AsyncClient(f"taskq://{addresses.broker}", timeout=5) as client:
            yield Node(addresses, client, stop)
    finally:
        stop.set()
        exit_code = await node
        assert exit_code == 0


class Link:
    """A raw connection to a node, which returns replies in the order of their arrival."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._connection = ClientConnection()
        self._replies: list[Reply] = []

    @classmethod
    async def open(cls, node: Node) -> Link:
        """Connects to a node, without sending anything."""
        host, _, port = node.addresses.broker.rpartition(":")
        return cls(*await asyncio.open_connection(host, int(port)))

    async def greet(self, key: str | None = None) -> Any:
        """Sends a `Hello`, and returns the reply or the refusal."""
        self._writer.write(self._connection.greet("test", key))
        return (await self.reply()).value

    def send(self, command: Any) -> int:
        """Sends a request, and returns its id."""
        request_id, frame = self._connection.request(command)
        self._writer.write(frame)
        return request_id

    async def reply(self) -> Reply:
        """Returns the next reply. Raises EOFError if the node has closed the connection."""
        while not self._replies:
            data = await asyncio.wait_for(self._reader.read(65536), PATIENCE_SECS)
            if not data:
                raise EOFError("closed by the node")
            events = self._connection.receive(data)
            self._replies += filter(_is_answer, events)
        return self._replies.pop(0)

    async def first_answered(self, *commands: Any) -> int:
        """Sends all commands at once, and returns the index of the first to be answered."""
        ids = [self.send(command) for command in commands]
        return ids.index((await self.reply()).request_id)

    def close(self) -> None:
        """Closes the connection."""
        self._writer.close()


async def hello(node: Node) -> HelloReply:
    """Returns the node's reply to a `Hello`."""
    link = await Link.open(node)
    reply = await link.greet()
    link.close()
    assert isinstance(reply, HelloReply), reply
    return reply
