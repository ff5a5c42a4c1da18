"""Loads that run only on taskq: the delay until a task starts, and throughput in special cases."""

import asyncio
import os
from contextlib import ExitStack
from functools import partial
from typing import Any

from bench.harness.direct import DirectConnection
from bench.peers import ours
from bench.peers.comparison import medians_of
from bench.peers.loads import Figures, Queue, life_cycles, new_queue, passing_queue
from bench.peers.start_delay import start_delay
from bench.peers.system import Connection, System
from cluster.process import allow_open_files
from taskq import Client
from taskq.commands import ClaimTask, RegisterWorker
from taskq.limits import BATCH_COUNT_MAX, MIB, WAIT_MS_MAX

_SIZE = 100
# A sixteenth of the default, which would take minutes to reach.
_RETENTION_SIZE = 64 * MIB


def measure(rounds: int, secs: float, waiting: int, idle: int) -> dict[str, Any]:
    with ExitStack() as stack:
        system = ours.start(
            stack,
            {
                "broker.max_connections": idle + 100,
                "broker.connection_timeout_secs": WAIT_MS_MAX // 1000,
            },
        )
        with passing_queue(system) as queue:
            delay = start_delay(queue, rounds * secs)
        large = ours.start(stack, {"broker.max_batch_claim": ours.LargeClaims.claim_count})
        long = ours.start(stack, {"broker.queue_depth_threshold": waiting + 1_000_000})
        backlog = _backlog(long, waiting)
        full = ours.start(stack, {"persistence.retention_max_bytes": _RETENTION_SIZE})
        _fill_retention(full, secs)
        loads = {
            "plain": partial(_plain, system, secs),
            "large": partial(_plain, large._replace(connect=ours.LargeClaims.connect), secs),
            "idle": partial(_beside_idle_workers, system, idle, secs),
            "waiting": partial(life_cycles, long, backlog, _SIZE, secs),
            "retention": partial(_plain, full, secs),
        }
        figures = medians_of(loads, rounds)
    figures["idle"]["count"], figures["waiting"]["count"] = idle, waiting
    return {"build": system.version, "start_delay": delay, **figures}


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


def _fill_retention(system: System, secs: float) -> None:
    """Until each task that ends makes the nodes remove an older one."""
    while True:
        _plain(system, secs)
        with Client(system.address) as client:
            if client.stats().totals["removed"]:
                return


def _backlog(system: System, count: int) -> Queue:
    """A long queue. Workers take its oldest tasks from the disk, while producers add as many."""
    starts = iter(range(0, count, BATCH_COUNT_MAX))

    async def fill(connection: Connection) -> None:
        for start in starts:
            await connection.submit(os.urandom(_SIZE), min(BATCH_COUNT_MAX, count - start))

    queue = new_queue(system)
    queue.use(lambda connection: asyncio.gather(fill(connection), fill(connection)))
    return queue
