"""Runs the producers and the workers of the overload benchmark, each in a process of its own.

The processes share their counts with the benchmark through a `Board`.
"""

import asyncio
import gc
import multiprocessing
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from taskq import AsyncClient, OutcomeUnknown, QueueFull, Unavailable
from taskq.client.identifier import new_task_id
from taskq.client.worker_session import completed
from taskq.commands import SubmitTask, SubmitTasks

QUEUE = "overload"
# No worker takes the tasks of this queue.
OTHER_QUEUE = "other"
# A task in this queue runs for the whole benchmark, so only heartbeats keep its lease.
LONG_QUEUE = "long"
LEASE_SECS = 5.0
HEARTBEAT_SECS = 0.5
WORKER_COUNT = 32
CLAIM_COUNT = 10
PACED_CLAIM_COUNT = 32
CONNECTION_COUNT = 16
# The tasks that each producer's connection may have unanswered. Beyond that, the producer waits.
UNANSWERED_COUNT_MAX = 1_000
TICK_SECS = 0.01
TIMEOUT_SECS = 60.0

_context = multiprocessing.get_context("spawn")


class Shape(NamedTuple):
    """The producers' requests."""

    batch_count: int
    payload_size: int


class Board:
    """The orders for the client processes, and their counts. Each value has one writer."""

    def __init__(self) -> None:
        self.rate = _context.RawValue("d", 0.0)  # the tasks that producers offer per second
        self.is_other_queue = _context.RawValue("b", 0)  # whether they submit to `OTHER_QUEUE`
        # If this is not 0, tasks take so long that the workers complete so many per second.
        self.paced_rate = _context.RawValue("d", 0.0)
        # If this is not 0, the workers' process submits what is needed to keep so many waiting.
        self.waiting_goal = _context.RawValue("q", 0)
        self.produced = _context.RawValue("q", 0)  # accepted from producers
        self.replaced = _context.RawValue("q", 0)  # accepted from the workers' process
        self.completed = _context.RawValue("q", 0)
        self.heartbeat_secs_max = _context.RawValue("d", 0.0)  # the benchmark also resets this

    @property
    def waiting(self) -> int:
        """The number of tasks that are accepted, but not completed."""
        count: int = self.accepted - self.completed.value
        return count

    @property
    def accepted(self) -> int:
        """The number of tasks that the cluster has accepted."""
        count: int = self.produced.value + self.replaced.value
        return count


@contextmanager
def running(url: str, shape: Shape) -> Iterator[Board]:
    """Starts the client processes. Raises RuntimeError at the end if one of them has failed."""
    board = Board()
    processes = [
        _context.Process(target=_run, args=(role, url, board, shape)) for role in (_produce, _work)
    ]
    for process in processes:
        process.start()
    try:
        yield board
        if not all(process.is_alive() for process in processes):
            raise RuntimeError("a client process has failed; its error is above")
    finally:
        for process in processes:
            process.kill()
            process.join()


def _run(
    role: Callable[[str, Board, Shape], Awaitable[None]], url: str, board: Board, shape: Shape
) -> None:
    async def play() -> None:
        await role(url, board, shape)

    gc.set_threshold(50_000)  # collections would take processor time from the nodes
    asyncio.run(play())


class _Producer:
    """One connection that submits tasks without waiting for each answer."""

    def __init__(self, client: AsyncClient, accepted: Any, shape: Shape) -> None:
        self._client = client
        self._accepted = accepted  # the board's count
        self._count = shape.batch_count
        self._payload = b"p" * shape.payload_size
        self.unanswered_count = 0

    def submit(self, queue: str = QUEUE) -> None:
        """Sends one request."""
        tasks = [SubmitTask(new_task_id(), queue, "f", self._payload) for _ in range(self._count)]
        self.unanswered_count += self._count
        command = tasks[0] if self._count == 1 else SubmitTasks(tasks)
        self._client.send(command).add_done_callback(self._answered)

    def _answered(self, future: asyncio.Future[Any]) -> None:
        self.unanswered_count -= self._count
        if isinstance(future.exception(), QueueFull | Unavailable | OutcomeUnknown):
            return
        reply = future.result()
        self._accepted.value += 1 if self._count == 1 else sum(ok for ok, _ in reply.answers)


async def _produce(url: str, board: Board, shape: Shape) -> None:
    """Offers tasks at the board's rate. Those for which no connection has room are left out."""
    clients = [AsyncClient(url, timeout=TIMEOUT_SECS) for _ in range(CONNECTION_COUNT)]
    producers = [_Producer(client, board.produced, shape) for client in clients]
    due_count = 0.0
    ticked_at = time.monotonic()
    while True:
        await asyncio.sleep(TICK_SECS)
        now = time.monotonic()
        due_count += board.rate.value * (now - ticked_at)
        ticked_at = now
        while due_count >= shape.batch_count:
            producer = min(producers, key=lambda candidate: candidate.unanswered_count)
            if producer.unanswered_count >= UNANSWERED_COUNT_MAX:
                due_count = 0.0
                break
            producer.submit(OTHER_QUEUE if board.is_other_queue.value else QUEUE)
            due_count -= shape.batch_count


async def _work(url: str, board: Board, shape: Shape) -> None:
    client = AsyncClient(url, timeout=TIMEOUT_SECS)
    workers = [_complete_tasks(client, board, number) for number in range(WORKER_COUNT)]
    producer = _Producer(client, board.replaced, shape)
    replacing = _replace_tasks(producer, board, shape.batch_count)
    await asyncio.gather(_hold_long_task(client, board), replacing, *workers)


async def _replace_tasks(producer: _Producer, board: Board, batch_count: int) -> None:
    """Keeps the board's goal of tasks waiting.

    It uses the workers' connection, whose submits the cluster does not hold back.
    """
    while True:
        await asyncio.sleep(TICK_SECS)
        missing_count = min(board.waiting_goal.value - board.waiting, UNANSWERED_COUNT_MAX)
        for _ in range((missing_count - producer.unanswered_count) // batch_count):
            producer.submit()


async def _complete_tasks(client: AsyncClient, board: Board, number: int) -> None:
    session = client.worker()
    while True:
        rate = board.paced_rate.value
        count = PACED_CLAIM_COUNT if rate else CLAIM_COUNT
        # Paced workers end their tasks in turn, at even intervals.
        interval_secs = count / rate if rate else 0.0
        cycle_secs = WORKER_COUNT * interval_secs
        tasks = await session.claim([QUEUE], count, wait=1, lease=LEASE_SECS + cycle_secs)
        if rate:
            await asyncio.sleep((number * interval_secs - time.monotonic()) % cycle_secs)
        if tasks:
            await session.complete_many([completed(task) for task in tasks])
            board.completed.value += len(tasks)


async def _hold_long_task(client: AsyncClient, board: Board) -> None:
    await client.submit(LONG_QUEUE)
    session = client.worker()
    (task,) = await session.claim([LONG_QUEUE], lease=LEASE_SECS)
    while True:
        await asyncio.sleep(HEARTBEAT_SECS)
        sent_at = time.monotonic()
        await session.heartbeat([task.token], timeout=TIMEOUT_SECS)
        secs = time.monotonic() - sent_at
        board.heartbeat_secs_max.value = max(board.heartbeat_secs_max.value, secs)
