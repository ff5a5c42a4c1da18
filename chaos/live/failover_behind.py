"""Measures the time without service when the leader stops while a follower is far behind.

The follower is down while a backlog is submitted. It returns with a CPU limit, so it stores the
log long before it has applied it. Then the leader is stopped as planned, or killed. The third
member has applied everything, and could serve at once.

Run it with `python -m chaos.live.failover_behind`.
"""

import asyncio
import gc
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import click

from chaos.history import History
from chaos.live.catch_up import SETTINGS, fill
from chaos.live.cluster import LOOK_SECS, LiveCluster
from chaos.live.ending import finish
from chaos.live.gaps import longest_gap
from chaos.live.gauges import log_counts
from chaos.live.node import STOP_SECS
from chaos.live.probe import Probe
from chaos.live.recorder import Recorder
from chaos.live.throttle import throttled
from chaos.page import BEHIND_GOAL
from chaos.record import spread
from chaos.stamp import stamp
from taskq import AsyncClient
from taskq.commands import GetCluster, GetStats, TransferLeadership
from taskq.results import MemberView


class Fault(NamedTuple):
    """The signal that ends the leader, and the ids of the two followers."""

    stop_signal: signal.Signals
    behind_id: str
    ready_id: str


LEADER_ID = "n2"
# Among equal logs, the highest id is chosen for a hand-over, and the lowest wins an election.
FAULTS = {
    "leader-stop": Fault(signal.SIGTERM, behind_id="n3", ready_id="n1"),
    "leader-crash": Fault(signal.SIGKILL, behind_id="n1", ready_id="n3"),
}
# The backlog is this much larger than the wanted lag, because the follower applies while it stores.
BACKLOG_FACTOR = 1.25
# Small tasks keep the backlog within the log's tail, so the follower needs no snapshot.
PAYLOAD = b"x"
CPU_SHARE = 0.1
# After a crash, the lower id asks for votes only 15 ms sooner, and applying delays it by more. The
# ready follower is therefore paused for this long, which is part of the measured gap.
HEAD_START_SECS = 0.1
# The CPU limit and the submits wait this long for the election. Either would decide it.
ELECTION_SECS = 0.1
# Service must last for this long after the leader has gone.
SETTLE_SECS = 3.0
TIMEOUT_SECS = 120.0
ELECTED = "this node was elected leader"


class Failover(NamedTuple):
    """The outcome of one repetition.

    - `gap_secs`: the longest time without an acknowledged submit, from the signal on.
    - `unapplied_count`: the tasks that the follower had stored but not applied at the signal.
    - `was_elected`: whether that follower became the leader.
    """

    gap_secs: float
    unapplied_count: int
    was_elected: bool


@dataclass
class Run:
    """The parameters of the experiment, and its outcomes."""

    fault: str
    behind_count: int
    home: Path
    failovers: list[Failover] = field(default_factory=list)
    load_averages: list[float] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)


async def run_failovers(run: Run, times: int, report: Callable[[Failover], None]) -> None:
    """Repeats the fault, each time on a new cluster. Raises NotWhole, NodeDied or TimeoutError."""
    for number in range(times):
        home = run.home / str(number)
        with LiveCluster(home, settings=SETTINGS) as cluster:
            failover, violations = await _fail_over(cluster, FAULTS[run.fault], run.behind_count)
        violations += missed_goals(failover, run.behind_count)
        run.failovers.append(failover)
        run.load_averages.append(os.getloadavg()[0])
        run.violations += [f"repetition {number}: {message}" for message in violations]
        report(failover)
        if not violations:
            shutil.rmtree(home)


def missed_goals(failover: Failover, behind_count: int) -> list[str]:
    """Returns a message if the follower was not far enough behind, and one for a long gap."""
    messages = []
    if failover.unapplied_count < behind_count:
        messages.append(f"the follower was only {failover.unapplied_count:,} tasks behind")
    if failover.gap_secs > BEHIND_GOAL.worst:
        messages.append(f"no submit was acknowledged for {failover.gap_secs:.1f} s")
    return messages


async def _fail_over(
    cluster: LiveCluster, fault: Fault, behind_count: int
) -> tuple[Failover, list[str]]:
    """Carries out one repetition. Returns its outcome and the broken promises."""
    backlog_count = round(behind_count * BACKLOG_FACTOR)
    follower = cluster.nodes[fault.behind_id]
    leader = cluster.nodes[LEADER_ID]
    await _prepare_backlog(cluster, fault.behind_id, backlog_count)
    earlier_elections = log_counts([follower], "info").get(ELECTED, 0)
    cluster.start([fault.behind_id])
    await follower.serving()
    with throttled(follower, CPU_SHARE):
        await _wait_until_stored(cluster, fault.behind_id)

    (stats,) = await cluster.ask(fault.behind_id, GetStats(stale=True), timeout_secs=TIMEOUT_SECS)
    unapplied_count = backlog_count - stats.totals["submitted"]
    stopped_at = time.monotonic()
    await _signal_leader(cluster, fault)

    probe = Probe(cluster.url, Recorder(History()), timeout_secs=TIMEOUT_SECS)
    with throttled(follower, CPU_SHARE):
        probe.start()
        gone_at = await asyncio.to_thread(leader.wait, STOP_SECS)
        await probe.served_after(gone_at, TIMEOUT_SECS)
        await asyncio.sleep(SETTLE_SECS)
        settled_at = time.monotonic()
        await probe.served_after(settled_at, TIMEOUT_SECS)
    await probe.stop()
    gap_secs = longest_gap([stopped_at, *probe.acks], stopped_at + ELECTION_SECS, settled_at)
    was_elected = log_counts([follower], "info").get(ELECTED, 0) > earlier_elections

    violations = []
    if probe.failed():
        violations.append(f"{len(probe.failed())} submits failed")
    async with AsyncClient(cluster.url, timeout=TIMEOUT_SECS) as client:
        ready_count = (await client.stats()).states["ready"]
    acknowledged_count = backlog_count + len(probe.acks)
    if ready_count != acknowledged_count:
        violations.append(f"{acknowledged_count:,} tasks were acknowledged, {ready_count:,} exist")
    return Failover(gap_secs, unapplied_count, was_elected), violations


async def _signal_leader(cluster: LiveCluster, fault: Fault) -> None:
    """Sends the signal, and gives the follower that is behind the time to be elected."""
    is_crash = fault.stop_signal == signal.SIGKILL
    if is_crash:
        cluster.pause(fault.ready_id)
    os.kill(cluster.nodes[LEADER_ID].pid, fault.stop_signal)
    if is_crash:
        await asyncio.sleep(HEAD_START_SECS)
        cluster.resume(fault.ready_id)
    await asyncio.sleep(ELECTION_SECS)


async def _prepare_backlog(cluster: LiveCluster, absent_id: str, backlog_count: int) -> None:
    """Starts the cluster under `LEADER_ID`, and submits the backlog while one member is down."""
    cluster.start()
    await cluster.whole()
    if await cluster.leader() != LEADER_ID:
        async with AsyncClient(cluster.url) as client:
            await client.call(TransferLeadership(LEADER_ID))
        await cluster.whole()
    cluster.kill(absent_id)
    await fill(cluster.url, backlog_count, PAYLOAD)
    async with asyncio.timeout(TIMEOUT_SECS):
        while True:
            statuses = [await cluster.status(name) for name in cluster.nodes if name != absent_id]
            if len({status and status.applied_index for status in statuses}) == 1:
                return
            await asyncio.sleep(LOOK_SECS)


async def _wait_until_stored(cluster: LiveCluster, member_id: str) -> None:
    """Waits until the member has stored the leader's whole log."""
    async with asyncio.timeout(TIMEOUT_SECS):
        while True:
            (status,) = await cluster.ask(LEADER_ID, GetCluster(stale=True))
            assert status.leader == LEADER_ID, f"the leader has changed to {status.leader!r}"
            members = (MemberView(*fields) for fields in status.members)
            if any(member.node_id == member_id and member.lag == 0 for member in members):
                return
            await asyncio.sleep(LOOK_SECS)


def summary(run: Run) -> dict[str, Any]:
    """Returns the run as a row of `results/failover.jsonl`. Times are in seconds."""
    gaps = [failover.gap_secs for failover in run.failovers]
    return {
        **stamp(),
        "fault": f"{run.fault}-with-a-follower-behind",
        "times": len(run.failovers),
        "gap": spread(gaps),
        "gaps": [round(gap, 4) for gap in gaps],
        "unapplied": [failover.unapplied_count for failover in run.failovers],
        "behind_elected": sum(failover.was_elected for failover in run.failovers),
        "load_average": [round(min(run.load_averages), 1), round(max(run.load_averages), 1)],
        "violations": len(run.violations),
        "first_violations": run.violations[:5],
    }


def _print_failover(failover: Failover) -> None:
    election = "was elected" if failover.was_elected else "was not elected"
    click.echo(
        f"{failover.gap_secs * 1000:,.0f} ms without service; the follower was"
        f" {failover.unapplied_count:,} tasks behind, and {election}",
        err=True,
    )


@click.command()
@click.option("--fault", type=click.Choice(list(FAULTS)), required=True, help="What happens.")
@click.option("--times", default=10, type=click.IntRange(1), show_default=True, help="How often.")
@click.option("--behind", default=300_000, show_default=True, help="The least lag, in tasks.")
@click.option("--keep/--no-keep", default=True, help="Append to chaos/results/failover.jsonl.")
def main(fault: str, times: int, behind: int, keep: bool) -> None:
    """Stop the leader while a follower is far behind. Exit code 1: a check has failed."""
    run = Run(fault, behind, Path(tempfile.mkdtemp(prefix="taskq-failover-behind-")))
    gc.disable()  # A full collection would delay the probe.
    asyncio.run(run_failovers(run, times, _print_failover))
    finish("failover", summary(run), run.violations, run.home, keep=keep)


if __name__ == "__main__":
    main()
