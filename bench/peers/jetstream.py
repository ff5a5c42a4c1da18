"""Runs NATS JetStream with a file-backed work queue on three nodes, and the client nats-py.

By default it confirms a task before the task is synced to disk.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import nats

from bench.peers import installed
from bench.peers.system import HELD_COUNT, HOST, NODE_COUNT, START_SECS, System, start_server
from chaos.ports import free_port

_CONSUMER = "workers"
# Fetches that a worker has under way, so that it works while it waits.
_FETCH_COUNT = 2


def start(stack: ExitStack, home: Path, programs: Path, *, is_synced: bool) -> System:
    """Three nodes. The name of each is its port for clients."""
    program = str(programs / installed.NATS)
    routes = [f"nats://{HOST}:{free_port()}" for _ in range(NODE_COUNT)]
    ports = [free_port() for _ in routes]
    pids = []
    for route, port in zip(routes, ports, strict=True):
        settings = home / f"nats{port}.conf"
        sync = "sync_interval: always" if is_synced else ""
        settings.write_text(f'jetstream {{\nstore_dir: "{home}/nats{port}"\n{sync}\n}}\n')
        command = [
            program,
            f"--config={settings}",
            f"--addr={HOST}",
            f"--port={port}",
            f"--name={port}",
            "--cluster_name=bench",
            f"--cluster={route}",
            f"--routes={','.join(routes)}",
        ]
        pids.append(start_server(stack, command, port, home / f"nats{port}.log", {}))
    name = "NATS, synced" if is_synced else "NATS, not synced"
    return System(name, installed.version_of(program), str(ports[0]), connect, pids)


async def connect(port: str, queue: str) -> Stream:
    return Stream(await nats.connect(f"nats://{HOST}:{port}"), queue)


class Stream:
    """A `Connection`."""

    def __init__(self, client: Any, queue: str) -> None:
        self._client = client
        self._stream = client.jetstream()
        self._queue = queue
        self._idle_subscriptions: list[Any] = []  # each serves one `take` at a time

    async def create(self) -> str:
        deadline = time.monotonic() + START_SECS
        while True:
            try:
                made = await self._stream.add_stream(
                    name=self._queue, retention="workqueue", storage="file", num_replicas=NODE_COUNT
                )
                await self._stream.add_consumer(
                    self._queue, durable_name=_CONSUMER, max_ack_pending=-1
                )
                return str(made.cluster.leader)
            except nats.errors.Error:  # new nodes elect first
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(0.5)

    async def submit(self, payload: bytes, count: int) -> None:
        await self.submit_each([payload] * count)

    async def submit_each(self, payloads: Sequence[bytes]) -> None:
        """Returns when a task for each payload is confirmed."""
        sent = [await self._stream.publish_async(self._queue, payload) for payload in payloads]
        for confirmed in sent:
            await confirmed

    async def work(self, done: Callable[[int], None]) -> None:
        await asyncio.gather(*(self._fetch(done) for _ in range(_FETCH_COUNT)))

    async def _fetch(self, done: Callable[[int], None]) -> None:
        pulling = await self._stream.pull_subscribe_bind(_CONSUMER, self._queue)
        while True:
            with contextlib.suppress(TimeoutError):
                messages = await pulling.fetch(HELD_COUNT // _FETCH_COUNT)
                for message in messages:
                    await message.ack()
                done(len(messages))

    async def take(self, count: int) -> None:
        """Fetches `count` tasks, and sends their acknowledgements."""
        if self._idle_subscriptions:
            subscription = self._idle_subscriptions.pop()
        else:
            subscription = await self._stream.pull_subscribe_bind(_CONSUMER, self._queue)
        while count:
            with contextlib.suppress(TimeoutError):
                for message in await subscription.fetch(count):
                    await message.ack()
                    count -= 1
        self._idle_subscriptions.append(subscription)

    async def count_waiting(self) -> int:
        """Returns how many tasks the stream holds."""
        return int((await self._stream.stream_info(self._queue)).state.messages)

    async def discard(self) -> None:
        await self._stream.delete_stream(self._queue)

    async def close(self) -> None:
        await self._client.close()
