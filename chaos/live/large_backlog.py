"""Checks that three nodes with default settings cope with a backlog of many GiB.

The cluster is filled, and a wiped follower rejoins. A backup is taken from that follower, and is
restored as a new cluster of one node, where every task is drained. Each payload has thus passed
through the log, the snapshot and the backup when its checksum is compared.

Run it with `python -m chaos.live.large_backlog`.
"""

import asyncio
import math
import os
import shutil
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click

from chaos.history import History
from chaos.live.bulk_load import BulkLoad
from chaos.live.cluster import LiveCluster
from chaos.live.commands import taskq
from chaos.live.counters import wrong_counters
from chaos.live.ending import finish
from chaos.live.gaps import longest_gap
from chaos.live.gauges import MemoryWatch
from chaos.live.probe import QUEUE as PROBE_QUEUE
from chaos.live.probe import TIMEOUT_SECS, Probe
from chaos.live.recorder import Recorder
from chaos.stamp import stamp
from taskq import AsyncClient
from taskq.limits import KIB, MIB

# Each payload size has a queue, with this percentage of the bytes.
PERCENT_BY_SIZE = {2 * KIB: 1, 16 * KIB: 9, 128 * KIB: 50, MIB: 40}
QUEUES = {size: f"import-{size}" for size in PERCENT_BY_SIZE}
# What the chart requests for a node.
MEMORY_MIB_MAX = 512
PROBE_INTERVAL_SECS = 0.1
POLL_SECS = 0.5
CATCH_UP_SECS = 1_800.0


@dataclass
class Run:
    """The size of the backlog, and the figures of each phase by its name."""

    home: Path
    backlog_bytes: int
    load: BulkLoad = field(default_factory=BulkLoad)
    phases: dict[str, dict[str, float]] = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)


async def run_large_backlog(run: Run) -> None:
    """Carries out the experiment. Raises NotWhole, NodeDied, or the error of a request."""
    backup = run.home / "state.backup"
    with LiveCluster(run.home / "original") as cluster:
        cluster.start()
        await cluster.whole()
        await _fill(run, cluster)
        leader = await cluster.leader()
        follower = min(set(cluster.nodes) - {leader})
        await _rejoin(run, cluster, follower)
        await _back_up(run, cluster, follower, backup)
        await _recount(run, cluster, leader)
    for node in cluster.nodes.values():
        shutil.rmtree(node.folder)

    with LiveCluster(run.home / "restored", count=1) as cluster:
        await _restore(run, cluster, backup)
        backup.unlink()
        async with _measured(run, cluster, "drain"), _client(cluster) as client:
            run.violations += await run.load.drain(client, [*QUEUES.values(), PROBE_QUEUE])
        await _recount(run, cluster, await cluster.leader())


async def _fill(run: Run, cluster: LiveCluster) -> None:
    async with (
        _probed(run, cluster, "fill") as probe,
        _measured(run, cluster, "fill"),
        _client(cluster) as client,
    ):
        for size, percent in PERCENT_BY_SIZE.items():
            count = math.ceil(run.backlog_bytes * percent / 100 / size)
            if error := await run.load.fill(client, QUEUES[size], size, count):
                raise error
        await cluster.whole(timeout_secs=CATCH_UP_SECS)
    run.load.add_probes(probe.calls)


async def _rejoin(run: Run, cluster: LiveCluster, follower: str) -> None:
    cluster.kill(follower)
    cluster.wipe(follower)
    async with _probed(run, cluster, "rejoin") as probe, _measured(run, cluster, "rejoin"):
        cluster.start([follower])
        await cluster.whole(timeout_secs=CATCH_UP_SECS, look_secs=POLL_SECS)
    run.load.add_probes(probe.calls)


async def _back_up(run: Run, cluster: LiveCluster, follower: str, backup: Path) -> None:
    """The backup lacks the probes of this phase, so the drain does not expect them."""
    async with _probed(run, cluster, "backup"), _measured(run, cluster, "backup") as figures:
        _, figures["command_mib"], _ = await taskq(
            "backup", "create", str(backup), "--node", follower, "--url", cluster.url
        )


async def _restore(run: Run, cluster: LiveCluster, backup: Path) -> None:
    ((name, node),) = cluster.nodes.items()
    async with _measured(run, cluster, "restore") as figures:
        _, figures["command_mib"], _ = await taskq(
            "backup", "restore", str(backup), "--data-dir", str(node.folder), "--node-id", name
        )
        cluster.start()
        await cluster.leader()


async def _recount(run: Run, cluster: LiveCluster, name: str) -> None:
    await asyncio.to_thread(cluster.nodes[name].terminate)
    run.violations += wrong_counters(cluster, name)


def _client(cluster: LiveCluster) -> AsyncClient:
    return AsyncClient(cluster.url, timeout=TIMEOUT_SECS)


@asynccontextmanager
async def _measured(run: Run, cluster: LiveCluster, phase: str) -> AsyncIterator[dict[str, float]]:
    """Records a phase's duration and memory. The block may add `command_mib` to the figures."""
    figures = run.phases.setdefault(phase, {})
    began = time.monotonic()
    async with MemoryWatch(cluster.nodes) as memory:
        yield figures
    figures["secs"] = time.monotonic() - began
    figures["node_mib"] = max(memory.most.values()) / MIB
    most_mib = max(figures["node_mib"], figures.get("command_mib", 0))
    if most_mib > MEMORY_MIB_MAX:
        run.violations.append(f"{phase}: a process has used {most_mib:.0f} MiB")
    print(phase, figures, file=sys.stderr)


@asynccontextmanager
async def _probed(run: Run, cluster: LiveCluster, phase: str) -> AsyncIterator[Probe]:
    """Submits to another queue during a phase, and records the longest gap in service."""
    probe = Probe(cluster.url, Recorder(History()), interval_secs=PROBE_INTERVAL_SECS)
    probe.start()
    await probe.served_after(0.0, TIMEOUT_SECS)
    began = time.monotonic()
    yield probe
    ended = time.monotonic()
    await probe.served_after(ended, TIMEOUT_SECS)
    await probe.stop()
    run.phases[phase]["gap_secs"] = longest_gap(probe.acks, began, ended)
    if failed := probe.failed():
        run.violations.append(f"{phase}: {len(failed)} probes failed: {failed[0].error}")


def summary(run: Run) -> dict[str, Any]:
    """Returns the run as a row of `results/large_backlog.jsonl`."""
    return {
        **stamp(),
        "backlog_bytes": run.backlog_bytes,
        "tasks": run.load.acknowledged_count,
        "phases": {
            phase: {name: round(value, 2) for name, value in figures.items()}
            for phase, figures in run.phases.items()
        },
        "load_average": [round(average, 1) for average in os.getloadavg()],
        "violations": len(run.violations),
        "first_violations": run.violations[:5],
    }


@click.command()
@click.option(
    "--gib",
    type=click.FloatRange(0.1, 16),
    default=10.0,
    show_default=True,
    help="The size of the backlog. The temporary folder needs five times as much.",
)
@click.option("--keep/--no-keep", default=True, help="Append to chaos/results/large_backlog.jsonl.")
def main(gib: float, keep: bool) -> None:
    """Fill, rejoin, back up, restore and drain a large backlog. Exit code 1: a check failed."""
    run = Run(Path(tempfile.mkdtemp(prefix="taskq-backlog-")), round(gib * KIB * MIB))
    asyncio.run(run_large_backlog(run))
    finish("large_backlog", summary(run), run.violations, run.home, keep=keep)


if __name__ == "__main__":
    main()
