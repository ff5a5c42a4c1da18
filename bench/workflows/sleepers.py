"""Compares the memory and restart time of many sleeping workflows with those of waiting tasks.

The benchmark sends the same commands as a worker does for a workflow that begins with `sleep`.
Memory is the highest `RssAnon` of any node. A restart lasts from starting the killed processes
until a new task has been submitted and completed. Only one of the two clusters runs at a time.
"""

import asyncio
import sys
import time
from contextlib import ExitStack
from functools import partial
from typing import Any

from bench.backlog import CLAIM_COUNT, SETTINGS, TIMEOUT_SECS, Load, Watch
from bench.harness.broker import Cluster
from bench.harness.earlier import ROOT, cluster_of
from bench.peers.loads import Figures
from bench.peers.ours import build_of
from bench.peers.system import NODE_COUNT
from taskq import AsyncClient
from taskq.messages.steps import Timer, Wait

PAYLOAD_SIZE = 100
# Sleepers are submitted in pieces of this size, below the default limit of waiting tasks.
PIECE_COUNT = 20_000
CLAIMS_UNDER_WAY = 8
# A start depends on what the write-ahead files hold, so some work precedes each kill.
WORK_COUNT = 5_000
QUEUE, PROBE = "sleepers", "probe"
_TIMER = Timer("pause", 30 * 86_400_000)
_NOTE = 'the end of the sleep "pause"'


def measure(count: int, rounds: int) -> dict[str, Any]:
    with ExitStack() as stack:
        clusters, figures = {}, {}
        for name, fill in ("sleeping", _put_to_sleep), ("waiting", _let_wait):
            clusters[name] = cluster = stack.enter_context(cluster_of(ROOT, NODE_COUNT, SETTINGS))
            figures[name] = {
                "memory_mib": asyncio.run(_filled(cluster, partial(fill, count=count)))
            }
            cluster.kill()
        runs: dict[str, list[Figures]] = {name: [] for name in clusters}
        for _ in range(rounds):
            for name, cluster in clusters.items():
                runs[name].append(asyncio.run(_start(cluster)))
                print(f"{name}: a start in {runs[name][-1]['secs']} s", file=sys.stderr)
    return {
        "count": count,
        "versions": {"taskq": build_of(ROOT)},
        "figures": {name: {**figures[name], "runs": runs[name]} for name in clusters},
    }


async def _filled(cluster: Cluster, fill: Any) -> float:
    """The most memory of a node meanwhile, in MiB."""
    async with Watch(cluster) as watch, AsyncClient(cluster.url, timeout=TIMEOUT_SECS) as client:
        await fill(client)
        await _work(client, WORK_COUNT)
        return watch.most()


async def _let_wait(client: AsyncClient, count: int) -> None:
    await Load(client, [QUEUE], PAYLOAD_SIZE).fill([QUEUE], count, lambda _: None)


async def _put_to_sleep(client: AsyncClient, count: int) -> None:
    session = client.worker(concurrency=CLAIM_COUNT * CLAIMS_UNDER_WAY)

    async def suspend() -> None:
        while tasks := await session.claim([QUEUE], CLAIM_COUNT):
            waits = (
                Wait(one.task_id, one.token, 0, 1, note=_NOTE, timers=[_TIMER], until=_TIMER.name)
                for one in tasks
            )
            await asyncio.gather(*map(client.send, waits))

    for done in range(0, count, PIECE_COUNT):
        await _let_wait(client, min(PIECE_COUNT, count - done))
        await asyncio.gather(*(suspend() for _ in range(CLAIMS_UNDER_WAY)))
        if done // PIECE_COUNT % 5 == 4:
            print(f"{done + PIECE_COUNT:,} workflows sleep", file=sys.stderr)
    await session.deregister()
    if (suspended := (await client.stats()).suspended) != count:
        raise RuntimeError(f"{suspended:,} workflows sleep, not {count:,}")


async def _work(client: AsyncClient, count: int) -> None:
    load = Load(client, [PROBE], PAYLOAD_SIZE)
    await load.fill([PROBE], count, lambda _: None)
    await load.drain([PROBE], count)


async def _start(cluster: Cluster) -> Figures:
    began = time.perf_counter()
    cluster.restart()
    async with Watch(cluster) as watch, AsyncClient(cluster.url, timeout=TIMEOUT_SECS) as client:
        await _work(client, 1)
        secs = time.perf_counter() - began
        await _work(client, WORK_COUNT)
        figures = {"secs": round(secs, 2), "memory_mib": watch.most()}
    cluster.kill()
    return figures
