"""Measures the cost of lanes and limits on three nodes: `python -m bench.flow [--held 100000]`.

Four queues are measured alternately:

- The first has plain tasks.
- In the second, each task has one of 20 lanes, and a limit that is never reached.
- The third is like the second, but also has earlier tasks that a closed limit holds back.
- The fourth replaces the limit with a `lane_rate` that is never reached.

Each turn submits single tasks, with 200 requests in flight. It then claims the tasks in batches of
ten, and completes them.
"""

import argparse
import asyncio
import time
from collections.abc import Iterator
from statistics import median
from typing import Any

from bench.harness.broker import Cluster
from bench.report.record import finish
from taskq import AsyncClient, TaskSpec

PAYLOAD = bytes(100)
LANE_COUNT = 20
QUEUES = ("plain", "lanes", "behind", "rated")


def _terms(queue: str, number: int) -> dict[str, Any]:
    if queue == "plain":
        return {}
    if queue == "rated":
        return {"lane": number % LANE_COUNT, "lane_rate": "1000000/s"}
    return {"lane": number % LANE_COUNT, "lane_concurrency": 1_000, "limits": ["open"]}


async def _submit(client: AsyncClient, queue: str, numbers: Iterator[int]) -> None:
    for number in numbers:
        await client.submit(queue, PAYLOAD, **_terms(queue, number))


async def _work(client: AsyncClient, queue: str) -> int:
    worker, count = client.worker(), 0
    while tasks := await worker.claim([queue], max_tasks=10, wait=0):
        await asyncio.gather(*map(worker.complete, tasks))
        count += len(tasks)
    await worker.deregister()
    return count


async def _turn(client: AsyncClient, queue: str, count: int) -> tuple[float, float]:
    """Seconds for the submits, and for the claims and completions."""
    numbers, began = iter(range(count)), time.perf_counter()
    await asyncio.gather(*(_submit(client, queue, numbers) for _ in range(200)))
    filled = time.perf_counter()
    assert sum(await asyncio.gather(*(_work(client, queue) for _ in range(16)))) == count
    return filled - began, time.perf_counter() - filled


async def measure(url: str, held: int, count: int, round_count: int) -> dict[str, Any]:
    async with AsyncClient(url) as client:
        await client.limits.put("open", rate="1000000/s", concurrency=10_000)
        await client.limits.put("closed")
        await client.limits.close("closed", 3_600)
        specs = [TaskSpec(queue="behind", lane=n, limits=["closed"]) for n in range(1_000)]
        for _ in range(held // len(specs)):
            await client.submit_atomic(specs)
        rounds = [
            {queue: await _turn(client, queue, count) for queue in QUEUES}
            for _ in range(round_count)
        ]
    return {
        "held": held,
        "plain_rate": round(median(count / sum(one["plain"]) for one in rounds)),
        "lanes_ratio": round(median(sum(one["plain"]) / sum(one["lanes"]) for one in rounds), 2),
        "rated_ratio": round(median(sum(one["plain"]) / sum(one["rated"]) for one in rounds), 2),
        "held_cost": round(median(one["behind"][1] / one["lanes"][1] for one in rounds), 2),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--held", type=int, default=100_000)
    parser.add_argument("--tasks", type=int, default=8_000, help="in each turn")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--no-keep", action="store_true", help="do not add it to the results")
    given = parser.parse_args()
    with Cluster(3, {"broker.queue_depth_threshold": given.held + given.tasks}) as cluster:
        row = asyncio.run(measure(cluster.url, given.held, given.tasks, given.rounds))
    finish("flow", row, keep=not given.no_keep)


if __name__ == "__main__":
    main()
