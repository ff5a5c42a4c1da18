"""Defines the loads that run identically on every system."""

import asyncio
import contextlib
import multiprocessing
import os
import signal
import time
from collections.abc import Awaitable, Callable, Iterator
from statistics import median, quantiles
from typing import Any, NamedTuple

import psutil
import uvloop

from bench.peers.system import START_SECS, Connect, Connection, System

PRODUCERS, WORKERS = range(2), range(2, 4)  # the numbers of the client processes
# A producer has so many batches unconfirmed.
BATCH_COUNT = 5
WARM_SECS = 0.5
_PAUSE_SECS = 0.01

Figures = dict[str, float]


class Flow(NamedTuple):
    """How tasks pass from producers to workers in `life_cycles`."""

    # The tasks of one submit.
    batch_size: int = 100
    # Workers pause while fewer tasks wait.
    backlog_count: int = 0
    # Producers pause while they are so many more tasks ahead. Else they take the processors from
    # the workers, and fill a queue instead of ending life cycles.
    ahead_count_max: int = 5_000


_USUAL_FLOW = Flow()


class Queue(NamedTuple):
    """A queue, and how to reach the node that leads it."""

    connect: Connect
    address: str
    name: str

    def use[Value](self, act: Callable[[Connection], Awaitable[Value]]) -> Value:
        """Runs `act` with a connection of its own."""

        async def run() -> Value:
            connection = await self.connect(self.address, self.name)
            try:
                return await act(connection)
            finally:
                await connection.close()

        return uvloop.run(run())


def new_queue(system: System) -> Queue:
    queue = Queue(system.connect, system.address, f"bench-{os.urandom(4).hex()}")
    return queue._replace(address=queue.use(lambda connection: connection.create()))


@contextlib.contextmanager
def passing_queue(system: System) -> Iterator[Queue]:
    """A new queue whose tasks are dropped afterwards."""
    queue = new_queue(system)
    yield queue
    queue.use(lambda connection: connection.discard())


def life_cycles(
    system: System, queue: Queue, size: int, secs: float, flow: Flow = _USUAL_FLOW
) -> Figures:
    """Two producers and two workers: completed tasks per second, and the processor time of each
    task in nodes and clients. `confirmed` counts all submits, also those of the warm-up."""
    context = multiprocessing.get_context("fork")
    counts = context.RawArray("q", len(PRODUCERS) + len(WORKERS))
    has_ended = context.RawValue("b", False)
    clients = [
        context.Process(
            target=_client, args=(queue, number, counts, has_ended, size, flow), daemon=True
        )
        for number in (*PRODUCERS, *WORKERS)
    ]

    def sample() -> list[float]:
        if not all(client.is_alive() for client in clients):
            raise RuntimeError(f"a client of {system.name} failed; its error is above")
        used = sum(sum(psutil.Process(client.pid).cpu_times()[:2]) for client in clients)
        return [time.monotonic(), sum(counts[n] for n in WORKERS), system.cpu_secs(), used]

    for client in clients:
        client.start()
    try:
        deadline = time.monotonic() + START_SECS
        # Until then the queue may still be filling, and submits would count without their tasks.
        while sample()[1] < flow.ahead_count_max and time.monotonic() < deadline:
            time.sleep(0.2)
        time.sleep(WARM_SECS)
        before = sample()
        time.sleep(secs)
        taken, count, nodes, own = (now - then for now, then in zip(sample(), before, strict=True))
    finally:
        has_ended.value = True
        for client in clients:
            client.terminate()
        for client in clients:
            client.join(2)
            client.kill()
    each_us = 1e6 / max(count, 1)
    return {
        "rate": count / taken,
        "nodes_us": nodes * each_us,
        "clients_us": own * each_us,
        "confirmed": sum(counts[number] for number in PRODUCERS),
    }


def _client(queue: Queue, number: int, counts: Any, has_ended: Any, size: int, flow: Flow) -> None:
    """A producer or worker, until SIGTERM. It counts its tasks in `counts[number]`."""
    payload = os.urandom(size)

    def surplus() -> int:
        """Returns how many tasks wait beyond the backlog."""
        submitted = sum(counts[producer] for producer in PRODUCERS)
        completed = sum(counts[worker] for worker in WORKERS)
        return int(submitted - completed - flow.backlog_count)

    def done(count: int) -> None:
        counts[number] += count
        # Blocking the event loop pauses the client of any system.
        while flow.backlog_count and surplus() < 0 and not has_ended.value:
            time.sleep(_PAUSE_SECS)

    async def produce(connection: Connection) -> None:
        while True:
            if surplus() > flow.ahead_count_max:
                await asyncio.sleep(_PAUSE_SECS)
            else:
                await connection.submit(payload, flow.batch_size)
                counts[number] += flow.batch_size

    async def run(connection: Connection) -> None:
        if number in WORKERS:
            running: asyncio.Future[Any] = asyncio.ensure_future(connection.work(done))
        else:
            running = asyncio.gather(*(produce(connection) for _ in range(BATCH_COUNT)))
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, running.cancel)
        with contextlib.suppress(asyncio.CancelledError):
            await running
        os._exit(0)  # the clients of the peers complain of each answer that comes after this

    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if number in WORKERS:
        done(0)  # waits until the backlog is filled
    queue.use(run)


def submits(queue: Queue, connection_count: int, secs: float) -> Figures:
    """On each connection one submit of 100 bytes, its answer, the next one."""
    payload = os.urandom(100)
    taken_ms: list[float] = []

    async def submit(connection: Connection, until: float) -> None:
        while (began := time.perf_counter()) < until:
            await connection.submit(payload, 1)
            taken_ms.append((time.perf_counter() - began) * 1000)
        await connection.close()

    async def run() -> None:
        opened = [await queue.connect(queue.address, queue.name) for _ in range(connection_count)]
        await asyncio.gather(*(connection.submit(payload, 1) for connection in opened))
        until = time.perf_counter() + secs
        await asyncio.gather(*(submit(connection, until) for connection in opened))

    uvloop.run(run())
    return {"rate": len(taken_ms) / secs, **percentiles(taken_ms)}


def percentiles(times_ms: list[float]) -> Figures:
    p99 = quantiles(times_ms, n=100, method="inclusive")[98] if len(times_ms) > 1 else times_ms[0]
    return {"p50_ms": median(times_ms), "p99_ms": p99}
