"""Measures whether many idle readers slow down other reads: `python -m bench.readers`.

One program waits on many delayed tasks on three nodes, half for output and half for results.
Before, during and after that, it times reading the output and the result of a finished task.
"""

import asyncio
import os
import signal
import time
from statistics import median, quantiles
from typing import Any

import click

import taskq
from bench.harness.broker import Cluster
from bench.peers.system import NODE_COUNT
from bench.report.record import finish
from taskq.limits import MIB

PAUSE_SECS = 0.02

app = taskq.App(queue="readers")


@app.task(name="say")
def say() -> None:
    """No worker runs it."""


@click.command(context_settings={"show_default": True})
@click.option("--readers", default=10_000, type=click.IntRange(1), help="Readers that wait.")
@click.option("--secs", default=45, type=click.IntRange(1), help="How long they wait.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures in bench/results.")
def main(*, readers: int, secs: int, keep: bool) -> None:
    """Measure the time to read a stored answer, alone and beside readers that wait."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are ended
    with Cluster(NODE_COUNT, {}) as cluster, app:
        os.environ["TASKQ_APP_URL"] = cluster.url
        stored = say.submit()
        with taskq.Client(cluster.url) as client:
            worker = client.worker()
            (task,) = worker.claim(["readers"])
            worker.complete(task)
        idle = app.submit_many([say.options(delay=3600).spec() for _ in range(readers)])
        figures = asyncio.run(_measure(cluster, stored, idle, secs))
    finish("readers", {"readers": readers, **figures}, keep=keep)


async def _measure(
    cluster: Cluster, stored: taskq.Handle, idle: list[Any], secs: int
) -> dict[str, Any]:
    """Processor times are in per cent of one core."""
    leader = cluster.brokers[cluster.leader]
    alone = await _times(stored, secs / 4)
    memory, began = leader.rss_anon(), time.monotonic()
    waiting = [asyncio.create_task(_follow(handle)) for handle in idle[::2]]
    waiting += map(asyncio.ensure_future, idle[1::2])
    await asyncio.create_task(_follow(stored))  # it is sent after all of them
    start_secs = time.monotonic() - began
    own, leaders = time.process_time(), leader.cpu_secs()
    beside = await _times(stored, secs)
    figures = {
        "start_secs": round(start_secs, 1),
        "readers_cpu": round(100 * (time.process_time() - own) / secs),
        "leader_cpu": round(100 * (leader.cpu_secs() - leaders) / secs),
        "leader_mib": round((leader.rss_anon() - memory) / MIB),
    }
    if not all(reader.cancel() for reader in waiting):
        raise click.ClickException("a reader has ended before its task")
    await asyncio.wait(waiting)
    alone += await _times(stored, secs / 4)
    return {"alone": _summary(alone), "beside": _summary(beside), **figures}


async def _follow(handle: taskq.Handle) -> None:
    async for _ in handle.stream():
        pass


async def _times(stored: taskq.Handle, secs: float) -> list[float]:
    times: list[float] = []
    end = time.monotonic() + secs
    while (began := time.monotonic()) < end or len(times) < 2:
        await _follow(stored)
        await stored
        times.append(time.monotonic() - began)
        await asyncio.sleep(PAUSE_SECS)
    return times


def _summary(times: list[float]) -> dict[str, float]:
    return {
        "p50_ms": round(1000 * median(times), 2),
        "p99_ms": round(1000 * quantiles(times, n=100, method="inclusive")[98], 1),
        "max_ms": round(1000 * max(times), 1),
    }


if __name__ == "__main__":
    main()
