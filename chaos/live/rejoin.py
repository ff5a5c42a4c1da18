"""Checks that a wiped member rejoins a busy cluster with one snapshot.

The cluster first gets a large backlog that nobody claims, and its full rate is measured. The load
then drops to 80 % of that rate, and a follower restarts with an empty data folder.

Run it with `python -m chaos.live.rejoin`.
"""

import asyncio
import os
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import click

from chaos.live.catch_up import INSTALLED, SETTINGS, fill
from chaos.live.cluster import LiveCluster, NotWhole
from chaos.live.cycle_load import CycleLoad
from chaos.live.ending import finish
from chaos.live.gauges import folder_bytes, log_counts
from chaos.stamp import stamp
from taskq.limits import CONTENT_SIZE_DEFAULT


class Workload(NamedTuple):
    """The payload size and the backlog of one variant. `CycleLoad` describes the other fields."""

    size: int
    backlog_count: int
    unfinished_max: int
    worker_count: int
    claim_count: int


# With either backlog, the leader has dropped the start of its log, so a snapshot is needed.
WORKLOADS = {
    "small": Workload(100, 1_000_000, unfinished_max=5_000, worker_count=48, claim_count=10),
    "large": Workload(CONTENT_SIZE_DEFAULT, 100, unfinished_max=8, worker_count=4, claim_count=1),
}
LOAD_SHARE = 0.8
WARM_UP_SECS = 10.0
MEASURE_SECS = 20.0
# The load lasts this long after the member has caught up, because it could fall behind again.
AFTERWARDS_SECS = 15.0
POLL_SECS = 0.25
TIMEOUT_SECS = 600.0
RECEIVING = "receiving a snapshot from the leader, because this node is too far behind for the log"


@dataclass
class Run:
    """The parameters of the experiment, and its outcome. Rates are in tasks per second."""

    workload: Workload
    home: Path
    full_rate: float = 0.0
    achieved_rate: float = 0.0
    # The size of the leader's data folder without its log, when the member is wiped.
    state_bytes: int = 0
    largest_log_bytes: int = 0
    begun_snapshots: int = 0
    installed_snapshots: int = 0
    # None if the member did not catch up.
    catch_up_secs: float | None = None
    violations: list[str] = field(default_factory=list)


async def run_rejoin(run: Run) -> None:
    """Carries out the experiment. Raises NotWhole, NodeDied, or AssertionError if a call fails."""
    workload = run.workload
    with LiveCluster(run.home, settings=SETTINGS) as cluster:
        cluster.start()
        await cluster.whole()
        await fill(cluster.url, workload.backlog_count, os.urandom(workload.size))
        await cluster.whole(timeout_secs=TIMEOUT_SECS)
        async with CycleLoad(
            cluster.url,
            size=workload.size,
            unfinished_max=workload.unfinished_max,
            worker_count=workload.worker_count,
            claim_count=workload.claim_count,
        ) as load:
            await asyncio.sleep(WARM_UP_SECS)
            run.full_rate = await load.measure_rate(MEASURE_SECS)
            load.rate = LOAD_SHARE * run.full_rate
            watching = asyncio.create_task(_watch_logs(run, cluster))
            try:
                await _wipe_and_rejoin(run, cluster, load)
            finally:
                watching.cancel()
    run.violations += missed_goals(run)


def missed_goals(run: Run) -> list[str]:
    """Returns a message unless there was exactly one snapshot, and one if the member is behind."""
    messages = []
    if run.begun_snapshots != 1 or run.installed_snapshots != 1:
        messages.append(
            f"{run.begun_snapshots} snapshots were begun and {run.installed_snapshots} installed,"
            " instead of one"
        )
    if run.catch_up_secs is None:
        messages.append("the member has not caught up")
    return messages


async def _wipe_and_rejoin(run: Run, cluster: LiveCluster, load: CycleLoad) -> None:
    leader_id = await cluster.leader()
    leader_folder = cluster.nodes[leader_id].folder
    run.state_bytes = folder_bytes(leader_folder) - folder_bytes(leader_folder / "log")
    member_id = next(name for name in cluster.nodes if name != leader_id)
    member = cluster.nodes[member_id]
    await asyncio.to_thread(cluster.kill, member_id)
    await asyncio.to_thread(cluster.wipe, member_id)
    earlier_messages = log_counts([member], "info", "warning")

    def count_snapshots() -> None:
        messages = log_counts([member], "info", "warning")
        run.begun_snapshots = messages.get(RECEIVING, 0) - earlier_messages.get(RECEIVING, 0)
        run.installed_snapshots = messages.get(INSTALLED, 0) - earlier_messages.get(INSTALLED, 0)

    started_at = time.monotonic()
    count_before = load.completed_count
    cluster.start([member_id])
    elapsed_secs = 0.0
    # After a second snapshot the run has failed, and further ones could follow without end.
    while run.catch_up_secs is None and run.installed_snapshots < 2 and elapsed_secs < TIMEOUT_SECS:
        await asyncio.sleep(POLL_SECS)
        load.check()
        count_snapshots()
        has_caught_up = await _is_whole(cluster)
        elapsed_secs = time.monotonic() - started_at
        if has_caught_up:
            run.catch_up_secs = elapsed_secs
    run.achieved_rate = (load.completed_count - count_before) / elapsed_secs

    await asyncio.sleep(AFTERWARDS_SECS)
    load.check()
    count_snapshots()
    if await cluster.leader() != leader_id:
        run.violations.append("the leader has changed")


async def _is_whole(cluster: LiveCluster) -> bool:
    try:
        await cluster.whole(timeout_secs=0.0)
    except NotWhole:
        return False
    return True


async def _watch_logs(run: Run, cluster: LiveCluster) -> None:
    """Keeps `run.largest_log_bytes` at the largest size that any node's log has had."""
    while True:
        for node in cluster.nodes.values():
            size = await asyncio.to_thread(folder_bytes, node.folder / "log")
            run.largest_log_bytes = max(run.largest_log_bytes, size)
        await asyncio.sleep(POLL_SECS)


def summary(run: Run) -> dict[str, Any]:
    """Returns the run as a row of `results/rejoin.jsonl`."""
    return {
        **stamp(),
        "payload_size": run.workload.size,
        "backlog": run.workload.backlog_count,
        "state_bytes": run.state_bytes,
        "rate": {
            "full": round(run.full_rate, 1),
            "wanted": round(LOAD_SHARE * run.full_rate, 1),
            "achieved": round(run.achieved_rate, 1),
        },
        "snapshots": run.installed_snapshots,
        "begun_snapshots": run.begun_snapshots,
        "secs": None if run.catch_up_secs is None else round(run.catch_up_secs, 1),
        "largest_log_bytes": run.largest_log_bytes,
        "load_average": [round(average, 1) for average in os.getloadavg()],
        "violations": len(run.violations),
        "first_violations": run.violations[:5],
    }


@click.command()
@click.option(
    "--values",
    type=click.Choice(list(WORKLOADS)),
    required=True,
    help="Payloads of 100 bytes, or of 3 MiB.",
)
@click.option("--keep/--no-keep", default=True, help="Append to chaos/results/rejoin.jsonl.")
def main(values: str, keep: bool) -> None:
    """Wipe a follower under 80 % load. Exit code 1: it did not rejoin with one snapshot."""
    run = Run(WORKLOADS[values], Path(tempfile.mkdtemp(prefix="taskq-rejoin-")))
    asyncio.run(run_rejoin(run))
    finish("rejoin", summary(run), run.violations, run.home, keep=keep)


if __name__ == "__main__":
    main()
