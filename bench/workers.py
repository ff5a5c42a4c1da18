"""Measures the no-op tasks per second of a worker with two slots: `python -m bench.workers`.

`taskq worker` uses three nodes that sync to disk. It also runs plain tasks of an app with lanes,
tasks in 20 lanes, and tasks under a limit that is never reached. `--before` adds the worker and
nodes of an earlier commit.

`--theirs` adds other task queues, which use one Redis without persistence. It names an environment
with `celery[redis]`, `rq` and `dramatiq[redis]`, and needs `redis-server` on PATH.

All tasks are queued before the worker starts. The rate excludes the first tenth of the tasks, so
that start-up does not count. The systems run alternately, so that noise affects them equally. CPU
time per task is reported for the worker with its children, and for the brokers.
"""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median
from typing import Any

import click
import psutil
from rich.console import Console
from rich.table import Table

from bench.harness.earlier import ROOT, cluster_of, export
from bench.report.record import finish
from chaos.ports import free_port

TIMEOUT_SECS = 180.0
LOOK_SECS = 0.02
# Slower systems get this many times fewer tasks, so that all runs take about as long.
FEWER = {"celery": 10, "rq": 20, "dramatiq": 3}

OURS = """
import taskq
app = taskq.App(queue="noop")

@app.task(keep_result=False)
def noop(): pass

def fill(count):
    with app:
        for start in range(0, count, 1000):
            app.submit_many(noop.spec() for _ in range(min(1000, count - start)))
"""
IN_LANES = (
    OURS.replace("keep_result=False", 'keep_result=False, lane="tenant"')
    .replace("noop():", "noop(tenant):")
    .replace("spec() for _", "spec(n % 20) for n")
)
UNDER_LIMIT = OURS.replace("keep_result=False", 'keep_result=False, limits=["api"]').replace(
    "with app:", 'with app:\n        app.limits.put("api", rate="1000000/s", concurrency=10_000)'
)
BESIDE_LANES = OURS + '\n@app.task(lane="tenant")\ndef other(tenant): pass\n'
VARIANTS = {"taskq_beside": BESIDE_LANES, "taskq_lanes": IN_LANES, "taskq_limit": UNDER_LIMIT}
CELERY = """
import os, celery
app = celery.Celery(broker=os.environ["REDIS"])
app.conf.task_ignore_result = True

@app.task(name="noop")
def noop(): pass

def fill(count):
    for _ in range(count): noop.delay()
"""
RQ = """
import os, redis, rq

def noop(): pass

def fill(count):
    queue = rq.Queue("noop", connection=redis.from_url(os.environ["REDIS"]))
    for start in range(0, count, 1000):
        queue.enqueue_many([rq.Queue.prepare_data(noop, result_ttl=0)
                            for _ in range(min(1000, count - start))])
"""
DRAMATIQ = """
import os, dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import default_middleware
dramatiq.set_broker(RedisBroker(url=os.environ["REDIS"], middleware=[
    one() for one in default_middleware if one.__name__ != "Prometheus"]))

@dramatiq.actor
def noop(): pass

def fill(count):
    for _ in range(count): noop.send()
"""
# How many tasks are not done yet: waiting, or taken and not acknowledged.
LEFT = {
    "celery": "return redis.call('LLEN','celery') + redis.call('HLEN','unacked')",
    "rq": "return redis.call('LLEN','rq:queue:noop') + redis.call('ZCARD','rq:wip:noop')"
    " + redis.call('LLEN', 'rq:queue:intermediate:noop')",
    "dramatiq": "local n = redis.call('LLEN','dramatiq:default') "
    "for _, k in ipairs(redis.call('KEYS','dramatiq:__acks__.*')) do "
    "n = n + redis.call('SCARD', k) end return n",
}


@dataclass(frozen=True)
class System:
    """One to be measured: the module with its task, and its worker's command (after the
    interpreter)."""

    name: str
    source: str
    python: Path
    worker: list[str]
    # Of ours: the folder with the sources, and its commit if that is an earlier one.
    tree: Path | None = None
    commit: str = ""


@dataclass(frozen=True)
class Measured:
    """One run: tasks per second, and microseconds of processor for each task."""

    rate: float
    worker_us: float
    broker_us: float


@click.command()
@click.option("--tasks", default=20_000, show_default=True, help="Tasks of each run of ours.")
@click.option("--runs", default=3, show_default=True)
@click.option("--concurrency", default=2, show_default=True)
@click.option("--executor", default="process", show_default=True, help="Of ours.")
@click.option("--theirs", type=click.Path(path_type=Path), help="Environment with the others.")
@click.option("--before", metavar="COMMIT", help="Also measure taskq as it was at this commit.")
@click.option("--only", default="", help="Only systems whose name contains one of these: a,b.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures in bench/results.")
def main(
    tasks: int,
    runs: int,
    concurrency: int,
    executor: str,
    theirs: Path | None,
    before: str | None,
    only: str,
    keep: bool,
) -> None:
    """Measure workers with no-op tasks, side by side."""
    if theirs is not None and not (theirs / "bin/python").exists():
        raise click.UsageError(f"--theirs: {theirs} is not a virtual environment")
    home = Path(tempfile.mkdtemp(prefix="taskq-bench-workers-"))
    try:
        systems = _systems(concurrency, executor, theirs)
        if before is not None:
            tree = export(before, home / "before")
            systems.insert(1, replace(systems[0], name="taskq_before", tree=tree, commit=before))
        systems = [one for one in systems if any(part in one.name for part in only.split(","))]
        found: dict[str, list[Measured]] = {system.name: [] for system in systems}
        for _ in range(runs):
            for system in systems:
                count = tasks // FEWER.get(system.name, 1)
                serving = _redis(home) if system.tree is None else _cluster(system.tree)
                with serving as (environment, brokers, left_of):
                    run = _measure(home, system, count, environment, brokers, left_of)
                found[system.name].append(run)
                print(f"{system.name}: {run.rate:,.0f}/s", file=sys.stderr)
    finally:
        shutil.rmtree(home, ignore_errors=True)
    rows = _show(found, {system.name: _version(system) for system in systems})
    session = {
        "executor": executor,
        "workers": [row for row in rows if not row["worker"].startswith("taskq_")],
        "lanes": [row for row in rows if row["worker"] in VARIANTS],
        "before": next((row for row in rows if row["worker"] == "taskq_before"), None),
    }
    finish("workers", session, keep=keep)


def _version(system: System) -> str:
    if system.commit:
        return system.commit
    package = "taskq-cluster" if system.tree else system.name
    code = f"from importlib.metadata import version; print(version({package!r}))"
    done = subprocess.run([system.python, "-c", code], capture_output=True, text=True, check=True)
    return done.stdout.strip()


def _systems(concurrency: int, executor: str, theirs: Path | None) -> list[System]:
    slots = str(concurrency)
    ours = ["-m", "taskq.cli", "worker", "work_taskq:app", f"--concurrency={slots}"]
    ours += [f"--executor={executor}", "--log-level=warning"]
    systems = [System("taskq", OURS, Path(sys.executable), ours, ROOT)]
    for name, source in VARIANTS.items():
        words = [word.replace("work_taskq", f"work_{name}") for word in ours]
        systems.append(System(name, source, Path(sys.executable), words, ROOT))
    if theirs is not None:
        python = theirs / "bin" / "python"
        celery = ["-m", "celery", "-A", "work_celery", "worker", "-c", slots, "-l", "ERROR"]
        # Without a fork for each task, which is its default and slower.
        rq = ["-m", "rq.cli", "worker-pool", "noop", "-n", slots, "-b", "-q"]
        rq += ["-w", "rq.worker.SimpleWorker"]
        dramatiq = ["-m", "dramatiq", "work_dramatiq", "-p", slots, "-t", "8"]
        systems += [
            System("celery", CELERY, python, celery),
            System("rq", RQ, python, rq),
            System("dramatiq", DRAMATIQ, python, dramatiq),
        ]
    return systems


Left = Callable[[str], int]
Serving = tuple[dict[str, str], list[int], Left]


@contextmanager
def _cluster(tree: Path) -> Iterator[Serving]:
    from taskq import Client

    with cluster_of(tree) as cluster, Client(cluster.url) as client:
        pids = [broker.pid for broker in cluster.brokers.values()]

        def left(_: str) -> int:
            totals = client.stats().totals
            return totals["submitted"] - totals["completed"]

        yield {"TASKQ_URL": cluster.url, "PYTHONPATH": str(tree)}, pids, left


@contextmanager
def _redis(home: Path) -> Iterator[Serving]:
    port = free_port()
    command = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    server = subprocess.Popen(command, cwd=home, stdout=subprocess.DEVNULL)

    def left(name: str) -> int:
        # Not by redis-cli: fifty new processes a second would slow the worker down.
        try:
            with socket.create_connection(("127.0.0.1", port)) as line:
                line.sendall(f'EVAL "{LEFT[name]}" 0\r\n'.encode())
                return int(line.recv(100).removeprefix(b":"))
        except ConnectionRefusedError:
            return -1

    try:
        _until(server, lambda: left("celery") == 0)
        url = f"redis://127.0.0.1:{port}/0"
        yield {"REDIS": url, "RQ_REDIS_URL": url}, [server.pid], left
    finally:
        server.terminate()
        server.wait()


def _measure(
    home: Path,
    system: System,
    count: int,
    environment: dict[str, str],
    brokers: list[int],
    left_of: Left,
) -> Measured:
    module = f"work_{system.name.removesuffix('_before')}"
    (home / f"{module}.py").write_text(system.source)
    given = {**os.environ, **environment}
    fill = f"import sys; sys.path.append('.'); import {module}; {module}.fill({count})"
    subprocess.run([system.python, "-c", fill], cwd=home, env=given, check=True)
    if left_of(system.name) != count:
        raise RuntimeError(f"{system.name}: {left_of(system.name)} of {count} tasks in the queue")
    with (home / "worker.log").open("w") as log:
        worker = subprocess.Popen(
            [system.python, *system.worker], cwd=home, env=given, stdout=log, stderr=log
        )
        try:
            _until(worker, lambda: left_of(system.name) <= count * 0.9)
            begun, left = time.perf_counter(), left_of(system.name)
            before, brokers_before = _cpu_secs([worker.pid]), _cpu_secs(brokers)
            _until(worker, lambda: left_of(system.name) == 0)
            secs = time.perf_counter() - begun
            used = _cpu_secs([worker.pid]) - before
            brokers_used = _cpu_secs(brokers) - brokers_before
        except TimeoutError:
            raise RuntimeError((home / "worker.log").read_text()[-3000:]) from None
        finally:
            worker.terminate()
            worker.wait()
    return Measured(left / secs, used / left * 1e6, brokers_used / left * 1e6)


def _until(worker: subprocess.Popen[bytes], done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECS
    while not done():
        if worker.poll() is not None or time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(LOOK_SECS)


def _cpu_secs(pids: list[int]) -> float:
    """Of processes and all that they started."""
    total = 0.0
    for pid in pids:
        process = psutil.Process(pid)
        for one in (process, *process.children(recursive=True)):
            times = one.cpu_times()
            total += times.user + times.system
    return total


def _show(found: dict[str, list[Measured]], versions: dict[str, str]) -> list[dict[str, Any]]:
    table = Table(title="No-op tasks, median of the runs")
    columns = ("worker", "tasks/s", "least", "most", "worker CPU", "broker CPU", "of taskq")
    for name in columns:
        table.add_column(name, justify="left" if name == "worker" else "right")
    rates = {name: median(run.rate for run in runs) for name, runs in found.items()}
    rows, plain = [], rates.get("taskq")
    for name, runs in found.items():
        row = {
            "worker": name,
            "version": versions[name],
            "rate": rates[name],
            "rate_min": min(run.rate for run in runs),
            "rate_max": max(run.rate for run in runs),
            "worker_us": median(run.worker_us for run in runs),
            "broker_us": median(run.broker_us for run in runs),
        }
        rows.append(row)
        cells = [f"{row[key]:,.0f}" for key in ("rate", "rate_min", "rate_max")]
        cells += [f"{row[key]:,.0f} us" for key in ("worker_us", "broker_us")]
        table.add_row(name, *cells, f"{rates[name] / plain:.2f} x" if plain else "")
    Console(stderr=True).print(table)
    return rows


if __name__ == "__main__":
    main()
