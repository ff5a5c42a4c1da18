"""Runs RabbitMQ with a quorum queue on three nodes, publisher confirms, and the client pika."""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pika
from pika.adapters.asyncio_connection import AsyncioConnection

from bench.peers import installed
from bench.peers.system import HELD_COUNT, HOST, NODE_COUNT, System, start_server
from chaos.ports import free_port

NAME = "RabbitMQ"
# What `take` lets the server send ahead: as many tasks as six claims of taskq hold.
_PREFETCH_COUNT = 60
_PERSISTENT = pika.BasicProperties(delivery_mode=2)
# Also for the short-lived Erlang nodes of the start script.
_ON_LOOPBACK = "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"


def start(stack: ExitStack, home: Path, programs: Path) -> System:
    """Three nodes, with an Erlang port mapper of their own."""
    program = programs / installed.RABBITMQ
    mapper_port = free_port()
    shared = {
        "PATH": f"{programs / 'bin'}:{os.environ['PATH']}",
        "HOME": str(home),
        "LANG": "C.UTF-8",
        "ERL_EPMD_ADDRESS": HOST,
        "ERL_EPMD_PORT": str(mapper_port),
        "ERL_FLAGS": _ON_LOOPBACK,
    }
    start_server(stack, ["epmd"], mapper_port, home / "epmd.log", shared)
    ports = [free_port() for _ in range(NODE_COUNT)]
    pids = []
    for number, port in enumerate(ports):
        folder = home / f"rabbitmq{number}"
        variables = shared | _configure(folder, number, port)
        pids.append(start_server(stack, [str(program)], port, folder / "output.log", variables))
    version = next(program.parents[1].glob("plugins/rabbit-*")).name.rpartition("-")[2]
    return System(NAME, version, str(ports[0]), connect, pids)


def _configure(folder: Path, number: int, port: int) -> dict[str, str]:
    """Writes the files of a node that joins the first one. Returns its variables."""
    folder.mkdir()
    (folder / "plugins").write_text("[].\n")
    (folder / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = {HOST}:{port}\n"
        f"distribution.listener.interface = {HOST}\n"
        "cluster_formation.peer_discovery_backend = classic_config\n"
        "cluster_formation.classic_config.nodes.1 = bench0@localhost\n"
    )
    return {
        "RABBITMQ_NODENAME": f"bench{number}@localhost",
        "RABBITMQ_DIST_PORT": str(free_port()),
        "RABBITMQ_CONF_ENV_FILE": str(folder / "none"),
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(folder / "none.config"),
        "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq.conf"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
        "RABBITMQ_MNESIA_BASE": str(folder / "data"),
        "RABBITMQ_LOG_BASE": str(folder / "log"),
    }


async def connect(port: str, queue: str) -> Channel:
    opened: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    AsyncioConnection(
        pika.ConnectionParameters(HOST, int(port)),
        on_open_callback=lambda made: made.channel(on_open_callback=opened.set_result),
        on_open_error_callback=lambda _, error: opened.set_exception(ConnectionError(error)),
    )
    made = await opened
    channel = Channel(made, port, queue)
    await _answer(made.confirm_delivery, channel.confirmed)
    return channel


async def _answer(method: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
    answered: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    method(*arguments, **named, callback=answered.set_result)
    return await answered


class Channel:
    """A `Connection`. One acknowledgement covers all tasks that arrived together."""

    def __init__(self, channel: Any, port: str, queue: str) -> None:
        self._channel = channel
        self._port = port
        self._queue = queue
        self._sent = 0
        # The number of the last message of each submit that is not confirmed.
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()
        # The delivery tags of the tasks that have arrived for `take`.
        self._delivered: asyncio.Queue[int] = asyncio.Queue()
        self._taking = asyncio.Lock()  # tags are acknowledged in order

    async def create(self) -> str:
        kind = {"x-queue-type": "quorum", "x-quorum-initial-group-size": NODE_COUNT}
        await _answer(self._channel.queue_declare, self._queue, durable=True, arguments=kind)
        return self._port  # the node that makes a queue leads it

    async def submit(self, payload: bytes, count: int) -> None:
        await self.submit_each([payload] * count)

    async def submit_each(self, payloads: Sequence[bytes]) -> None:
        """Returns when a task for each payload is confirmed."""
        for payload in payloads:
            self._channel.basic_publish("", self._queue, payload, _PERSISTENT)
        self._sent += len(payloads)
        confirmed = asyncio.get_running_loop().create_future()
        self._waiting.append((self._sent, confirmed))
        await confirmed

    def confirmed(self, frame: Any) -> None:
        assert isinstance(frame.method, pika.spec.Basic.Ack), frame
        while self._waiting and self._waiting[0][0] <= frame.method.delivery_tag:
            _, confirmed = self._waiting.popleft()
            if not confirmed.done():
                confirmed.set_result(None)

    async def work(self, done: Callable[[int], None]) -> None:
        tags: list[int] = []
        arrived = asyncio.Event()

        def take(_channel: Any, method: Any, _properties: Any, _body: bytes) -> None:
            tags.append(method.delivery_tag)
            arrived.set()

        await _answer(self._channel.basic_qos, prefetch_count=HELD_COUNT)
        self._channel.basic_consume(self._queue, take)
        while await arrived.wait():
            self._channel.basic_ack(tags[-1], multiple=True)
            done(len(tags))
            tags.clear()
            arrived.clear()

    async def take(self, count: int) -> None:
        """Waits for `count` tasks, and sends one acknowledgement for them."""
        async with self._taking:
            if not self._channel.consumer_tags:
                await _answer(self._channel.basic_qos, prefetch_count=_PREFETCH_COUNT)
                self._channel.basic_consume(self._queue, self._deliver)
            tags = [await self._delivered.get() for _ in range(count)]
            self._channel.basic_ack(tags[-1], multiple=True)

    def _deliver(self, _channel: Any, method: Any, _properties: Any, _body: bytes) -> None:
        self._delivered.put_nowait(method.delivery_tag)

    async def count_waiting(self) -> int:
        """Returns how many tasks are ready in the queue."""
        frame = await _answer(self._channel.queue_declare, self._queue, passive=True)
        return int(frame.method.message_count)

    async def discard(self) -> None:
        await _answer(self._channel.queue_delete, self._queue)

    async def close(self) -> None:
        closed = asyncio.Event()
        self._channel.connection.add_on_close_callback(lambda *_: closed.set())
        self._channel.connection.close()
        await closed.wait()
