"""Loads for taskq alone: the start of a run, many idle workers, a long backlog."""

from __future__ import annotations

import asyncio
import os
from contextlib import ExitStack
from typing import Any

from bench.direct import DirectConnection
from bench.peers import ours
from bench.peers.loads import Figures, life_cycles, new_queue, passing_queue
from bench.peers.start_delay import start_delay
from bench.peers.system import Connection, System
from cluster.process import allow_open_files
from taskq.commands import ClaimTask, RegisterWorker
from taskq.limits import BATCH_COUNT_MAX, WAIT_MS_MAX

_SIZE = 100


def measure(secs: float, waiting: int, idle: int) -> dict[str, Any]:
    settings = {
        "broker.queue_depth_threshold": waiting + 100_000,
        "broker.max_connections": idle + 100,
        "broker.connection_timeout_secs": WAIT_MS_MAX // 1000,
    }
    with ExitStack() as stack:
        system = ours.start(stack, settings)
        return {
            "build": system.version,
            "start_delay": start_delay(new_queue(system), secs),
            "plain": _plain(system, secs),
            "idle": {"count": idle, **_beside_idle_workers(system, idle, secs)},
            "waiting": {"count": waiting, **_with_backlog(system, waiting, secs)},
        }


def _plain(system: System, secs: float) -> Figures:
    with passing_queue(system) as queue:
        return life_cycles(system, queue, _SIZE, secs)


def _beside_idle_workers(system: System, count: int, secs: float) -> Figures:
    """Each idle worker has a connection, and a claim that waits for a task of another queue."""
    allow_open_files(2 * count)
    with ExitStack() as stack:
        for _ in range(count):
            node = stack.enter_context(DirectConnection(system.address.removeprefix("taskq://")))
            worker_id = os.urandom(16)
            node.ask(RegisterWorker(worker_id))
            node.send(ClaimTask(worker_id, 1, 1, ["idle"], 1, WAIT_MS_MAX))
        return _plain(system, secs)


def _with_backlog(system: System, count: int, secs: float) -> Figures:
    """Workers take the oldest tasks from the disk, while producers keep the backlog as long."""
    starts = iter(range(0, count, BATCH_COUNT_MAX))

    async def fill(connection: Connection) -> None:
        for start in starts:
            await connection.submit(os.urandom(_SIZE), min(BATCH_COUNT_MAX, count - start))

    queue = new_queue(system)
    queue.use(lambda connection: asyncio.gather(fill(connection), fill(connection)))
    return life_cycles(system, queue, _SIZE, secs)
