"""Measures schedules on three real nodes: `python -m bench.schedules kills|burst`.

- `kills`: 1,000 schedules are due every second. The leader is killed and restarted every second, or
  as soon as there is a new one. The goal is exactly one task for each due time.
- `burst`: 10,000 schedules are due at once. The goal is that a client sees all tasks within 1 s.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path
from statistics import median
from typing import Any

from bench.report.alone import BURST_GOAL_SECS
from bench.report.record import finish
from chaos.live.cluster import LiveCluster
from taskq import AsyncClient, TaskSpec
from taskq.messages.schedules import DUE_HEADER, SCHEDULE_HEADER

BURST_COUNT = 3
# Puts under way at once.
WINDOW = 500
TIMEOUT_SECS = 60
# Each leader lives at least this long: one that has fired nothing shows nothing.
WORK_SECS = 0.3


async def put_all(client: AsyncClient, queue: str, count: int, **options: Any) -> None:
    """Makes schedules that are named after their queue."""
    spec = TaskSpec(queue=queue, name="tick", payload=bytes(100))
    for first in range(0, count, WINDOW):
        names = [f"{queue}-{number}" for number in range(first, min(first + WINDOW, count))]
        await asyncio.gather(*(client.schedules.put(name, spec, **options) for name in names))


async def kills(cluster: LiveCluster, count: int, kill_count: int) -> dict[str, Any]:
    """Counts the tasks of all whole seconds from before the first kill until after the last."""
    async with AsyncClient(cluster.url, timeout=TIMEOUT_SECS) as client:
        await put_all(client, "kills", count, cron="* * * * * *", catch_up="all")
        began = time.time()
        for number in range(1, kill_count + 1):
            await client.stats()  # a leader serves
            await asyncio.sleep(max(began + number - time.time(), WORK_SECS))
            leader = await cluster.leader(timeout_secs=TIMEOUT_SECS)
            cluster.kill(leader)
            cluster.start([leader])
        ended = time.time()
        seconds = range(int(began) + 1, int(ended) + 2)
        await cluster.whole()
        repeats = await _pause_after(client, seconds[-1])
        made: Counter[tuple[str, float]] = Counter()
        late = []
        async for task in client.tasks(queue="kills"):
            due = datetime.fromisoformat(task.headers[DUE_HEADER])
            made[task.headers[SCHEDULE_HEADER], due.timestamp()] += 1
            assert task.submitted_at is not None
            late.append((task.submitted_at - due).total_seconds())
    wanted = [(f"kills-{number}", second) for number in range(count) for second in seconds]
    return {
        "kills": kill_count,
        "secs_between_kills": round((ended - began) / kill_count, 2),
        "due_times": len(wanted),
        "missed": sum(one not in made for one in wanted),
        "doubled": made.total() - len(made) + repeats,
        "early": sum(secs < 0 for secs in late),
        "late_secs_median": round(median(late), 3),
        "late_secs_max": max(late),
    }


async def _pause_after(client: AsyncClient, second: int) -> int:
    """Pauses the schedules once they are past a due time. Returns how many due times came up a
    second time: their ids would hide that."""
    async with asyncio.timeout(TIMEOUT_SECS):
        while True:
            found = await client.schedules.list(queue="kills")
            if all(one.next[0].timestamp() > second for one in found):
                break
            await asyncio.sleep(0.2)
    await asyncio.gather(*(client.schedules[one.name].pause() for one in found))
    return sum(one.skipped for one in found)


async def burst(cluster: LiveCluster, count: int) -> dict[str, Any]:
    """Seconds from a due time until the leader tells a client that all tasks are there."""
    spent = []
    async with AsyncClient(cluster.url, timeout=TIMEOUT_SECS) as client:
        start = datetime.now(UTC) + timedelta(seconds=2 + count / 1000)
        await put_all(
            client, "burst", count, cron="*/5 * * * * *", timezone="Europe/Berlin", start=start
        )
        if datetime.now(UTC) > start:
            raise SystemExit("The machine is too busy: schedules were due before all were made.")
        for number, due in enumerate(await client.schedules["burst-0"].next(BURST_COUNT), 1):
            await asyncio.sleep(due.timestamp() - time.time())
            async with asyncio.timeout(TIMEOUT_SECS):
                while (await client.stats()).states["ready"] < number * count:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            spent.append(round(time.time() - due.timestamp(), 3))
    return {"all_submitted_secs": spent}


async def measure(what: str, count: int, kill_count: int) -> dict[str, Any]:
    """One experiment, on a cluster of its own."""
    settings = {"broker.queue_depth_threshold": 10_000_000}
    with tempfile.TemporaryDirectory() as home, LiveCluster(Path(home), 3, settings) as cluster:
        cluster.start()
        await cluster.whole()
        return await (
            kills(cluster, count, kill_count) if what == "kills" else burst(cluster, count)
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=["kills", "burst"])
    parser.add_argument("--schedules", type=int)
    parser.add_argument("--kills", type=int, default=30)
    parser.add_argument("--no-keep", action="store_true", help="do not add it to the results")
    given = parser.parse_args()
    count = given.schedules or (1_000 if given.what == "kills" else 10_000)
    found = asyncio.run(measure(given.what, count, given.kills))
    row = {"experiment": given.what, "schedules": count, **found}
    finish("schedules", row, keep=not given.no_keep)
    if given.what == "burst":
        sys.exit(max(found["all_submitted_secs"]) > BURST_GOAL_SECS)
    sys.exit(any(found[fault] for fault in ("missed", "doubled", "early")))


if __name__ == "__main__":
    main()
