"""Measures memory and elections under large values: `python -m bench.large_values`.

Many clients, each with a connection of its own, load three nodes in three phases. They all submit
the largest payload, then claim those tasks and complete them with the largest result, and then read
such a result. The clients run in another process, so they delay neither the links nor the samples.

The exit code is 1 if there was an election, or if a node exceeded the Helm chart's memory limit.
"""

import argparse
import asyncio
import os
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from multiprocessing import get_context
from typing import Any

from bench.harness.broker import Cluster
from bench.harness.hardship import throttled
from bench.report.record import finish
from cluster.config.numbers import parse_size
from taskq import AsyncClient, Client, TaskqError
from taskq.commands import GetCluster
from taskq.limits import CONTENT_SIZE_DEFAULT, KIB, MIB

PHASES = ["submit", "work", "read"]
QUEUE = "large"
READ_QUEUE = "read"
SAMPLE_SECS = 0.02
# The last client waits for all others.
TIMEOUT_SECS = 900
# The chart's limit for a pod, less what the gateway beside the node takes.
MEMORY_MAX = (1024 - 64) * MIB
# A task's other fields must fit the frame, too.
HEAD_SIZE = KIB

# Sends or fetches large values, and returns how many.
Operation = Callable[[AsyncClient], Awaitable[int]]


async def _operation(phase: str, client: AsyncClient, size: int) -> Operation:
    value = os.urandom(size)

    async def submit(client: AsyncClient) -> int:
        await client.submit(QUEUE, value)
        return 1

    async def work(client: AsyncClient) -> int:
        worker = client.worker(heartbeat_interval=TIMEOUT_SECS)
        await worker.register()
        tasks = await worker.claim([QUEUE], max_tasks=10)
        for task in tasks:
            await worker.complete(task, value)
        return len(tasks)

    if phase != "read":
        return submit if phase == "submit" else work
    completed = await client.submit(READ_QUEUE, b"")
    worker = client.worker()
    for task in await worker.claim([READ_QUEUE]):
        await worker.complete(task, value)

    async def read(client: AsyncClient) -> int:
        return int(await client.result(completed.id) == value)

    return read


async def _load(phase: str, url: str, given: argparse.Namespace) -> dict[str, int]:
    """Returns how many values were done, and how often each error was raised."""
    outcomes: Counter[str] = Counter()

    async def repeat(client: AsyncClient, operation: Operation) -> None:
        for _ in range(given.rounds):
            try:
                count = await operation(client)
                outcomes["done"] += count
            except TaskqError as error:
                outcomes[getattr(error, "code", type(error).__name__)] += 1

    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(AsyncClient(url, timeout=TIMEOUT_SECS))
            for _ in range(given.clients)
        ]
        operation = await _operation(phase, clients[0], given.size - HEAD_SIZE)
        await asyncio.gather(*[repeat(client, operation) for client in clients])
    return dict(outcomes)


def _run_phase(phase: str, url: str, given: argparse.Namespace) -> dict[str, int]:
    return asyncio.run(_load(phase, url, given))


def _term(cluster: Cluster) -> int:
    with Client(cluster.url, timeout=120) as client:
        client.stats()  # the leader answers this
        return int(client.call(GetCluster()).term)


def measure(cluster: Cluster, given: argparse.Namespace) -> dict[str, Any]:
    """Runs the phases. Memory is the highest `RssAnon` of any sample, in MiB."""
    entrance = cluster.followers[0] if given.follower else cluster.brokers[cluster.leader]
    url = f"taskq://{entrance.address}"
    first_term = _term(cluster)
    phases = {}
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        for phase in given.phases:
            peaks = dict.fromkeys(cluster.brokers, 0)
            began = time.monotonic()
            outcomes = pool.submit(_run_phase, phase, url, given)
            while not outcomes.done():
                for name, broker in cluster.brokers.items():
                    peaks[name] = max(peaks[name], broker.rss_anon() // MIB)
                time.sleep(SAMPLE_SECS)
            leader_mib = peaks.pop(cluster.leader)
            follower_mib = max(peaks.values())
            phases[phase] = {"leader_mib": leader_mib, "follower_mib": follower_mib}
            phases[phase] |= outcomes.result() | {"secs": round(time.monotonic() - began)}
            print(phase, phases[phase], file=sys.stderr)
    peak_mib = max(max(row["leader_mib"], row["follower_mib"]) for row in phases.values())
    return {**phases, "peak_mib": peak_mib, "elections": _term(cluster) - first_term}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--size", type=parse_size, default=CONTENT_SIZE_DEFAULT, help="both size settings")
    add("--clients", type=int, default=100)
    add("--rounds", type=int, default=1, help="requests of each client in each phase")
    add("--phases", nargs="+", choices=PHASES, default=PHASES, help="`work` needs `submit`")
    add("--mbit", type=float, default=0, help="the speed of each link between nodes, in Mbit/s")
    add("--cpu", type=float, default=1, help="the share of the time in which nodes may run")
    add("--follower", action="store_true", help="give the clients only a follower's address")
    given = parser.parse_args()
    settings = {
        "broker.payload_size_max": given.size,
        "broker.result_size_max": given.size,
        "broker.queue_bytes_threshold": "64GiB",
        "broker.worker_lease_timeout_secs": TIMEOUT_SECS,
    }
    with Cluster(3, settings, link_bits_per_sec=given.mbit * 1e6, has_own_sessions=True) as cluster:
        pids = [broker.pid for broker in cluster.brokers.values()]
        with throttled(pids, given.cpu):
            found = measure(cluster, given)
    finish("large_values", vars(given) | found, keep=False)
    sys.exit(1 if found["elections"] or found["peak_mib"] * MIB > MEMORY_MAX else 0)


if __name__ == "__main__":
    main()
