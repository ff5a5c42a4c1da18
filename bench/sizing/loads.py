"""Runs each sizing load on three new nodes with default settings, and measures the processes.

Memory is `RssAnon`. Disk space is the size of a follower's state after a clean stop. It is measured
before and after a full compaction, which leaves one copy of each record.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import psutil

from bench.harness.broker import Cluster, rss_anon
from bench.peers.system import NODE_COUNT, START_SECS, cpu_secs, kill, with_children
from bench.sizing.app import STEP_COUNT, echo, sleeper, steps, text_of
from cluster.storage.state.state_store import StateStore
from taskq import Client, TaskSpec
from taskq.limits import MIB
from taskq.results import Stats

# Tasks or steps a second of the loads that submit one by one.
RATE = 200
# The other loads submit so many at once, and pause while twenty such batches have not ended.
BATCH_COUNT, AHEAD_COUNT = 100, 2_000
ATTEMPT_COUNT = 3
IDLE_SECS = 10
LOOK_SECS = 0.05
# Without any progress for this long, a load has failed.
STALL_SECS = 60
_PROCESSES = ("--executor=process", "--concurrency=4")
_THREADS = ("--executor=thread", "--concurrency=16")

Figures = dict[str, float]


class Load(NamedTuple):
    """`submits` of what `spec` makes, each of which is `units` tasks or steps."""

    spec: Callable[[], TaskSpec]
    submits: int
    # The options of its worker; none if the tasks stay waiting.
    worker: Sequence[str] = ()
    # Submits a second, one by one; 0 for batches at full speed.
    rate: float = 0
    units: int = 1


def loads_of(size: int) -> dict[str, Load]:
    """`size`: bytes of a task's argument and of its result, or of a step's result."""

    def task() -> TaskSpec:
        return echo.spec(text_of(size))

    def workflow() -> TaskSpec:
        return steps.spec(size)

    return {
        "waiting": Load(task, 90_000),
        "single": Load(task, 1_500, _PROCESSES, RATE),
        "batches": Load(task, 30_000, _PROCESSES),
        "single steps": Load(workflow, 150, _THREADS, RATE / STEP_COUNT, STEP_COUNT),
        "steps": Load(workflow, 1_000, _THREADS, units=STEP_COUNT),
        "sleeping": Load(lambda: sleeper.spec(text_of(size)), 5_000, _THREADS),
    }


def measure(load: Load) -> Figures:
    """Costs for each task or step, and the most memory of each role in MiB."""
    for _ in range(ATTEMPT_COUNT):
        if figures := _attempt(load):
            return figures
    raise RuntimeError("the leader has changed in every attempt. Measure on a quieter machine")


def _attempt(load: Load) -> Figures | None:
    """None if there was an election, which may have mixed the roles."""
    with Cluster(NODE_COUNT, {}) as cluster:
        with Client(cluster.url) as client, _worker(cluster.url, load.worker) as worker:
            leader, follower = cluster.brokers[cluster.leader], cluster.followers[0]
            roles = {
                "leader": [leader.pid],
                "follower": [one.pid for one in cluster.followers],
                "worker": worker,
            }
            warm_count = max(load.submits // 20, 1)
            _run(client, load._replace(submits=warm_count), roles)
            term, before = client.stats().term, _cpu_secs(roles)
            began = time.perf_counter()
            figures = _run(client, load, roles)
            units = load.submits * load.units
            figures["rate"] = units / (time.perf_counter() - began)
            for role, secs in _cpu_secs(roles).items():
                figures[f"{role}_us"] = (secs - before[role]) / units * 1e6
            stats = client.stats()
        if (stats.node_id, stats.term) != (cluster.leader, term):
            return None
        follower.stop()
        cluster.kill()
        figures["count"] = kept = (load.submits + warm_count) * load.units
        figures["counted_size"] = (
            stats.waiting_size + stats.finished_size + stats.step_size
        ) / kept
        figures["left_size"] = _size_of(follower.folder / "state") / kept
        figures["compacted_size"] = _compacted_size(follower.folder / "state") / kept
    return {name: round(value, 1) for name, value in figures.items()}


def idle(secs: float) -> dict[str, Figures]:
    """Memory in MiB and the share of a core of each kind of process, without any task."""
    apis = {"api.enable_rest": "true", "api.enable_grpc": "true", "api.grpc_port": 0}
    with Cluster(NODE_COUNT, apis) as cluster, _worker(cluster.url, _PROCESSES) as worker:
        time.sleep(secs / 2)  # until the gateways have started
        leader = psutil.Process(cluster.brokers[cluster.leader].pid)
        kinds = {
            "leader": [leader],
            "follower": [psutil.Process(cluster.followers[0].pid)],
            "gateway": leader.children(),
            "worker": with_children(worker),
        }

        def used() -> dict[str, float]:
            return {kind: sum(sum(p.cpu_times()[:2]) for p in some) for kind, some in kinds.items()}

        before = used()
        time.sleep(secs)
        return {
            kind: {
                "mib": round(sum(rss_anon(one.pid) for one in kinds[kind]) / MIB, 1),
                "cores": round((now - before[kind]) / secs, 4),
            }
            for kind, now in used().items()
        }


@contextmanager
def _worker(url: str, options: Sequence[str]) -> Iterator[list[int]]:
    """The id of the worker's process once it has registered. None is started without options."""
    if not options:
        yield []
        return
    command = [sys.executable, "-m", "taskq.cli", "worker", "bench.sizing.app:app"]
    command += [*options, "--log-level=warning"]
    with subprocess.Popen(command, env={**os.environ, "TASKQ_APP_URL": url}) as process:
        try:
            deadline = time.monotonic() + START_SECS
            with Client(url) as client:
                while not client.stats().workers:
                    if process.poll() is not None or time.monotonic() > deadline:
                        raise RuntimeError("the worker did not start; its log is above")
                    time.sleep(LOOK_SECS)
            yield [process.pid]
        finally:
            kill(process)


def _run(client: Client, load: Load, roles: dict[str, list[int]]) -> Figures:
    """Until the worker has done all that it can. Returns the most memory of each role."""
    most: Figures = {}

    def look() -> None:
        for role, pids in roles.items():
            sizes = [sum(rss_anon(one.pid) for one in with_children([pid])) for pid in pids]
            most[f"{role}_mib"] = max(most.get(f"{role}_mib", 0), max(sizes, default=0) / MIB)

    if load.rate:
        began = time.monotonic()
        for number in range(load.submits):
            time.sleep(max(began + number / load.rate - time.monotonic(), 0))
            client.submit_many([load.spec()])
    else:
        for done in range(0, load.submits, BATCH_COUNT):
            client.submit_many([load.spec() for _ in range(min(BATCH_COUNT, load.submits - done))])
            if done % (AHEAD_COUNT // 2) == 0 and load.worker:
                _wait(client, AHEAD_COUNT // 2)
            if done % AHEAD_COUNT == 0:
                look()
    if load.worker:
        _wait(client, 0)
    look()
    return most


def _wait(client: Client, open_count: int) -> None:
    """Until at most so many tasks have neither completed nor gone to sleep."""
    deadline = time.monotonic() + STALL_SECS
    while _open_count(stats := client.stats()) > open_count:
        if time.monotonic() > deadline:
            raise RuntimeError(f"the worker does not end its tasks: {stats.states}")
        time.sleep(LOOK_SECS)


def _open_count(stats: Stats) -> int:
    return stats.totals["submitted"] - stats.totals["completed"] - stats.suspended


def _cpu_secs(roles: dict[str, list[int]]) -> Figures:
    """The mean over the processes of each role, with their children."""
    return {role: cpu_secs(pids) / max(len(pids), 1) for role, pids in roles.items()}


def _size_of(folder: Path) -> int:
    suffixes = (".ldb", ".log", ".volume")
    return sum(file.stat().st_size for file in folder.iterdir() if file.suffix in suffixes)


def _compacted_size(folder: Path) -> int:
    store = StateStore.open(folder)
    try:
        store.compact()
    finally:
        store.close()
    return _size_of(folder)
