"""Measures how soon task output reaches its readers on three nodes: `python -m bench.output`.

One worker runs coroutines that each write 20 timestamps per second, and one program follows all
their streams. Every second round adds a stalled reader. That reader requests all these streams and
50 MiB of another stream, but reads nothing.
"""

import asyncio
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from statistics import median, quantiles
from typing import Any

import click
import psutil

import taskq
from bench.harness.broker import Cluster
from bench.peers.system import NODE_COUNT, kill
from bench.report.alone import OUTPUT_GOAL_MS
from bench.report.record import finish
from taskq.messages.output import OUTPUT_SIZE_MAX, ReadOutput

RATE = 20
# Runs and readers have so long to get ready.
LEAD_SECS = 1.5
HANGING_READ_COUNT = 50

app = taskq.App(queue="output")


@app.task(name="talk", max_retries=0)
async def talk(start: float, count: int) -> None:
    """All processes of a machine have the same monotonic clock."""
    task = taskq.current_task()
    for number in range(count):
        await asyncio.sleep(start + number / RATE - time.monotonic())
        task.write(f"{time.monotonic():.6f}")


@app.task(name="fill")
async def fill() -> None:
    await taskq.current_task().write_async("x" * OUTPUT_SIZE_MAX)


@click.command(context_settings={"show_default": True})
@click.option("--runs", default=200, type=click.IntRange(1), help="Runs that write at a time.")
@click.option("--secs", default=10, type=click.IntRange(1), help="How long each writes.")
@click.option("--rounds", default=3, type=click.IntRange(1), help="Rounds of each kind.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures in bench/results.")
def main(*, runs: int, secs: int, rounds: int, keep: bool) -> None:
    """Measure the time from `write` to a reader, alone and beside a reader that hangs."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are ended
    row: dict[str, Any] = {"runs": runs, "rate": RATE, "secs": secs, "alone": [], "beside": []}
    with Cluster(NODE_COUNT, {}) as cluster, _worker(cluster.url, runs) as worker, app:
        os.environ["TASKQ_APP_URL"] = cluster.url
        full = fill.submit()
        full.result(timeout=60)
        _round(cluster, worker, runs, 1, None)  # warms up
        for _ in range(rounds):
            for kind, large in ("alone", None), ("beside", full):
                row[kind].append(figures := _round(cluster, worker, runs, secs, large))
                print(kind, *(f"{name} {value:g}" for name, value in figures.items()), sep="  ")
    finish("output", row, keep=keep)
    sys.exit(any(one["p99_ms"] > OUTPUT_GOAL_MS for one in row["alone"] + row["beside"]))


@contextmanager
def _worker(url: str, runs: int) -> Iterator[psutil.Process]:
    command = [sys.executable, "-m", "taskq.cli", "worker", "bench.output:app"]
    command += [f"--concurrency={runs}", "--log-level=warning"]
    with subprocess.Popen(command, env={**os.environ, "TASKQ_APP_URL": url}) as process:
        try:
            yield psutil.Process(process.pid)
        finally:
            kill(process)


def _round(
    cluster: Cluster, worker: psutil.Process, runs: int, secs: int, large: taskq.Handle | None
) -> dict[str, float]:
    """With the task `large`, a reader hangs. Processor times are in per cent of one core."""

    def cpu_secs() -> tuple[float, float, float]:
        return cluster.cpu_secs(), sum(worker.cpu_times()[:2]), time.process_time()

    start, count = time.monotonic() + LEAD_SECS, secs * RATE
    specs = [talk.spec(start + random.random() / RATE, count) for _ in range(runs)]
    handles: list[Any] = app.submit_many(specs)
    with ExitStack() as stack:
        if large is not None:
            wanted = [handle.id.bytes for handle in handles + [large] * HANGING_READ_COUNT]
            stack.enter_context(_hanging_reader(cluster.url, wanted, start + secs / 5))
        before = cpu_secs()
        delays = asyncio.run(_follow(handles))
        used = [
            round(100 * (now - then) / secs) for now, then in zip(cpu_secs(), before, strict=True)
        ]
    if len(delays) != runs * count:
        raise click.ClickException(f"{len(delays):,} of {runs * count:,} pieces have arrived")
    return {
        "p50_ms": round(1000 * median(delays), 1),
        "p99_ms": round(1000 * quantiles(delays, n=100)[98], 1),
        "max_ms": round(1000 * max(delays), 1),
        **dict(zip(("nodes_cpu", "worker_cpu", "readers_cpu"), used, strict=True)),
    }


async def _follow(handles: Sequence[taskq.Handle]) -> list[float]:
    """For each piece, the seconds from its `write` to its reader."""
    delays: list[float] = []

    async def read(handle: taskq.Handle) -> None:
        async for piece in handle.stream():
            assert isinstance(piece, str), piece
            delays.append(time.monotonic() - float(piece))

    await asyncio.gather(*map(read, handles))
    return delays


@contextmanager
def _hanging_reader(url: str, task_ids: Sequence[bytes], hangs_at: float) -> Iterator[None]:
    """A client that asks for the output of these tasks, and whose event loop then stands still."""
    client, asked = taskq.AsyncClient(url), []

    async def ask() -> None:
        await client.stats()
        await asyncio.sleep(hangs_at - time.monotonic())
        for task_id in task_ids:
            asked.append(client.send(ReadOutput(task_id, wait_ms=20_000), 600))
        await asyncio.sleep(0)

    async def wake() -> None:
        async with client:
            await asyncio.gather(*asked)

    with closing(asyncio.new_event_loop()) as loop, ThreadPoolExecutor(1) as thread:
        asking = thread.submit(loop.run_until_complete, ask())
        yield
        asking.result()
        loop.run_until_complete(wake())


if __name__ == "__main__":
    main()
