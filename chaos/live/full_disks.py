"""Checks that three nodes on really full disks of unequal size lose nothing.

With default settings, a broken function and then several imports fill their shares, which the
smallest disk cannot hold. Other work must be served meanwhile (P12). Another program then takes
all space on every disk, and the nodes crash. Once that program's files are gone, every acknowledged
task must drain. The smallest member then starts with an empty folder, and all must become equal.

Run it as root with `python -m chaos.live.full_disks`.
"""

import asyncio
import errno
import os
import shutil
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click

from chaos.history import History
from chaos.live.alike import on_disk
from chaos.live.bulk_load import BulkLoad
from chaos.live.cluster import LiveCluster
from chaos.live.counters import wrong_counters
from chaos.live.ending import finish
from chaos.live.gaps import longest_gap
from chaos.live.mounts import ext4, fill_up, write_on
from chaos.live.node import LiveNode, NodeDied
from chaos.live.probe import QUEUE as PROBE_QUEUE
from chaos.live.probe import TIMEOUT_SECS, Probe
from chaos.live.recorder import Recorder
from chaos.stamp import stamp
from taskq import AsyncClient, QueueFull, TaskSpec
from taskq.errors import TaskqError
from taskq.limits import KIB, MIB

DISK_SIZES = (600 * MIB, 2048 * MIB, 3072 * MIB)
PAYLOAD_SIZE = 200 * KIB
SITE_QUEUE = "site"
IMPORT_QUEUES = ("import-1", "import-2", "import-3")
SCHEDULED_QUEUE = "scheduled"
FAILURES_AT_ONCE = 50
PROBE_INTERVAL_SECS = 0.05
POLL_SECS = 0.2
RECOVERY_SECS = 180.0


@dataclass
class Run:
    """What was observed. `gap_secs` is the longest gap in service while the shares were filled."""

    home: Path
    load: BulkLoad = field(default_factory=BulkLoad)
    dead_count: int = 0
    gap_secs: float = 0.0
    resumed_secs: float = 0.0
    violations: list[str] = field(default_factory=list)


async def run_full_disks(run: Run) -> None:
    """Carries out the experiment. Raises NotWhole, NodeDied, or the error of a request."""
    with ExitStack() as stack:
        cluster = LiveCluster(run.home)
        for node, size in zip(cluster.nodes.values(), DISK_SIZES, strict=True):
            stack.enter_context(ext4(node.folder, size))
        smallest, *_ = cluster.nodes.values()
        stack.enter_context(cluster)
        cluster.start()
        await cluster.whole()
        async with AsyncClient(cluster.url, timeout=TIMEOUT_SECS) as client:
            probe = Probe(cluster.url, Recorder(History()), interval_secs=PROBE_INTERVAL_SECS)
            probe.start()
            await _fill_shares(run, client, probe)
            if not _has_run_out(smallest):
                run.violations.append("shares: the smallest disk has not run out of space")
            await _fill_disks(run, cluster, client, probe)
            await probe.stop()
            run.load.add_probes(probe.calls)

            await client.resume_queue(SCHEDULED_QUEUE)
            await client.actions.redrive(queue=SITE_QUEUE)
            queues = [SITE_QUEUE, *IMPORT_QUEUES, SCHEDULED_QUEUE, PROBE_QUEUE]
            run.violations += await run.load.drain(client, queues)
        _start_empty(smallest)
        await cluster.whole(timeout_secs=RECOVERY_SECS)
        run.violations += await on_disk(cluster)
        run.violations += wrong_counters(cluster, *cluster.nodes)


async def _fill_shares(run: Run, client: AsyncClient, probe: Probe) -> None:
    """Adds dead letters and imports until they are refused, and checks that the rest is served."""
    await probe.served_after(0.0, TIMEOUT_SECS)
    began = time.monotonic()
    refusal = None
    while refusal is None:
        refusal = await run.load.fill(client, SITE_QUEUE, PAYLOAD_SIZE, FAILURES_AT_ONCE)
        await run.load.fail_all(client, SITE_QUEUE)
    run.dead_count = (await client.stats()).states["dead"]
    refusals: dict[str, TaskqError | None] = {SITE_QUEUE: refusal}
    for queue in IMPORT_QUEUES:
        refusals[queue] = await run.load.fill(client, queue, PAYLOAD_SIZE, sys.maxsize)
    for queue, error in refusals.items():
        if not isinstance(error, QueueFull) or f"queue {queue} " not in str(error):
            run.violations.append(f"shares: {queue} was stopped by {error!r}")

    await run.load.submit(client, SITE_QUEUE, PAYLOAD_SIZE, name="healthy")
    await _run_schedule(client)
    ended = time.monotonic()
    await probe.served_after(ended, TIMEOUT_SECS)
    run.gap_secs = longest_gap(probe.acks, began, ended)
    if failed := probe.failed():
        run.violations.append(f"shares: {len(failed)} probes failed: {failed[0].error}")


async def _run_schedule(client: AsyncClient) -> None:
    """Waits until a new schedule has submitted a task. Raises TimeoutError."""
    await client.schedules.put("tick", TaskSpec(queue=SCHEDULED_QUEUE), every=1)
    async with asyncio.timeout(TIMEOUT_SECS):
        while not [task async for task in client.tasks(queue=SCHEDULED_QUEUE)]:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECS)
    await client.schedules.delete("tick")


async def _fill_disks(run: Run, cluster: LiveCluster, client: AsyncClient, probe: Probe) -> None:
    """Takes all space until a majority has failed to write, restarts all nodes, and frees it."""
    nodes = list(cluster.nodes.values())
    fillers = set()
    async with asyncio.timeout(RECOVERY_SECS):
        while sum(map(_has_run_out, nodes)) <= len(nodes) // 2:
            for node in nodes:  # A node may have deleted a file since.
                fillers.add(await asyncio.to_thread(fill_up, node.folder))
            await write_on(client, SCHEDULED_QUEUE)
    cluster.kill(*cluster.nodes)
    cluster.start()
    for node in nodes:
        with suppress(NodeDied):  # A node that cannot open its databases exits.
            await node.serving()
    for filler in fillers:
        filler.unlink()
    freed = time.monotonic()
    for node in nodes:
        if not node.running:
            node.spawn()
    run.resumed_secs = await probe.served_after(freed, RECOVERY_SECS) - freed


def _start_empty(node: LiveNode) -> None:
    """Follows the manual for a member that has no room even for the entries that delete tasks."""
    node.kill()
    for path in node.folder.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    node.spawn()


def _has_run_out(node: LiveNode) -> bool:
    return os.strerror(errno.ENOSPC) in node.log.read_text()


def summary(run: Run) -> dict[str, Any]:
    """Returns the run as a row of `results/full_disks.jsonl`."""
    return {
        **stamp(),
        "disk_sizes": DISK_SIZES,
        "tasks": run.load.acknowledged_count,
        "payload_bytes": run.load.acknowledged_bytes,
        "dead": run.dead_count,
        "gap_secs": round(run.gap_secs, 2),
        "resumed_secs": round(run.resumed_secs, 1),
        "violations": len(run.violations),
        "first_violations": run.violations[:5],
    }


@click.command()
@click.option("--keep/--no-keep", default=True, help="Append to chaos/results/full_disks.jsonl.")
def main(keep: bool) -> None:
    """Fill three real disks of unequal size, and drain them. Exit code 1: a check failed."""
    run = Run(Path(tempfile.mkdtemp(prefix="taskq-disks-")))
    asyncio.run(run_full_disks(run))
    finish("full_disks", summary(run), run.violations, run.home, keep=keep)


if __name__ == "__main__":
    main()
