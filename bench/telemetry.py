"""Measures the cost of OpenTelemetry: `python -m bench.telemetry [--tasks 10000] [--runs 5]`.

Three programs alternately submit and run no-op tasks. The first does not use the library, the
second only imports it, and the third records every span. On a busy machine, CPU time is more
reliable than the rate. The last column is the time per task that taskq spends checking whether to
record.
"""

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import time
import timeit
from pathlib import Path
from statistics import median
from typing import Any

from bench.harness.broker import Broker
from bench.report.record import finish

KINDS = ("absent", "installed", "recording")
CLIENT_COUNT = 100


def prepare(kind: str) -> None:
    """Makes this process a program of a kind."""
    if kind == "absent":
        sys.modules["opentelemetry"] = None  # type: ignore[assignment]  # any import of it fails
        return
    from opentelemetry import trace

    if kind == "recording":
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
        from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

        provider = TracerProvider()
        provider.add_span_processor(BatchSpanProcessor(InMemorySpanExporter(max_spans=1_000)))
        trace.set_tracer_provider(provider)


async def submits(url: str, count: int) -> tuple[float, float]:
    """Seconds and processor seconds of so many single submits."""
    from taskq import AsyncClient

    async with AsyncClient(url) as client:
        await client.ping()
        began, spent = time.perf_counter(), time.process_time()

        async def submit() -> None:
            for _ in range(count // CLIENT_COUNT):
                await client.submit("noop", keep_result=False)

        await asyncio.gather(*(submit() for _ in range(CLIENT_COUNT)))
        return time.perf_counter() - began, time.process_time() - spent


async def runs(url: str, count: int) -> tuple[float, float]:
    """The same of a worker that runs them."""
    from taskq import Worker

    worker = Worker(url, noop, "noop", executor="thread", concurrency=2)
    began, spent = time.perf_counter(), time.process_time()
    serving = asyncio.create_task(worker.serve())
    while worker.counts["completed"] < count:  # noqa: ASYNC110 - it has no event for it
        await asyncio.sleep(0.005)
    found = time.perf_counter() - began, time.process_time() - spent
    worker.stop()
    await serving
    return found


def noop() -> None:
    """The task."""


def points_secs() -> float:
    """Seconds that one task spends at the points of `taskq/telemetry/points.py`; most of those of a
    worker are passed once for many tasks."""
    from taskq.client.submission import TaskSpec
    from taskq.functions.context import TaskContext
    from taskq.telemetry.points import running, sending

    command = TaskSpec(queue="noop").command()
    context = TaskContext(bytes(16), 1, "noop", "", 1, {})

    def task() -> None:
        with sending([command], "bench") as sent:
            assert sent.commands
        with running(context) as told:
            told(None)

    count = 5_000
    return min(timeit.repeat(task, timer=time.process_time, number=count, repeat=50)) / count


def measure(kind: str, url: str, count: int) -> dict[str, float]:
    """Rates, and microseconds of processor time for each task."""
    prepare(kind)
    submitted = asyncio.run(submits(url, count))
    ran = asyncio.run(runs(url, count))
    return {
        "submits": count / submitted[0],
        "submit_us": submitted[1] / count * 1e6,
        "runs": count / ran[0],
        "run_us": ran[1] / count * 1e6,
        "points_us": 0.0 if kind == "recording" else points_secs() * 1e6,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--one", nargs=2, metavar=("KIND", "URL"), help="measure here, once")
    parser.add_argument("--no-keep", action="store_true", help="do not add it to the results")
    given = parser.parse_args()
    if given.one:
        print(json.dumps(measure(given.one[0], given.one[1], given.tasks)))
        return
    found: dict[str, list[dict[str, Any]]] = {kind: [] for kind in KINDS}
    with tempfile.TemporaryDirectory() as directory:
        broker = Broker(Path(directory), {})
        try:
            broker.wait()
            for number in range(given.runs):
                for place in range(len(KINDS)):
                    kind = KINDS[(number + place) % len(KINDS)]
                    command = [sys.executable, "-m", "bench.telemetry", f"--tasks={given.tasks}"]
                    one = ["--one", kind, f"taskq://{broker.address}"]
                    said = subprocess.run([*command, *one], capture_output=True, check=True)
                    found[kind].append(json.loads(said.stdout))
        finally:
            broker.stop()
    names = list(found["absent"][0])
    print("".join(f"{name:>12}" for name in ["", *names]))
    programs = []
    for kind, rows in found.items():
        middle = {name: median(row[name] for row in rows) for name in names}
        print(f"{kind:>12}" + "".join(f"{value:>12,.1f}" for value in middle.values()))
        programs.append({"kind": kind, **middle, "runs": rows})
    finish("telemetry", {"tasks": given.tasks, "programs": programs}, keep=not given.no_keep)


if __name__ == "__main__":
    main()
