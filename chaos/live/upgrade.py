"""Tests rolling upgrades and downgrades under load, and finally raises the feature level.

    old old old -> new old old -> ... -> new new new -> ... -> old old old -> ... -> level raised

One version is this source tree. The other is a folder with the previous release, or with a future
version. A worker and a client of the earlier version run throughout, and must finish a workflow
after each restart. At the end, the history is checked, and the states on all disks must be equal.

The level is raised under the same load, and every member must then run at it. The earlier version
must refuse to start from then on. The cluster then counts its older tasks, which include dead
letters of the earlier version, and the counters on every disk must be exact.

The cluster may begin below the floor. The first new leader then raises it, and the loads of
`order_load` and `option_load` begin after the first round.
"""

import asyncio
import gc
import json
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import click

from chaos.history import History
from chaos.live.alike import differences, stored_rows
from chaos.live.backlog_load import BacklogLoad
from chaos.live.cluster import LOOK_SECS, LiveCluster
from chaos.live.counters import counting_done, wrong_counters
from chaos.live.earlier_load import EarlierLoad
from chaos.live.ending import finish
from chaos.live.feature_load import FeatureLoad
from chaos.live.gaps import longest_gap
from chaos.live.load import Load
from chaos.live.nemesis import WHOLE_SECS
from chaos.live.old_disk_faults import OldDisk
from chaos.live.order_load import OrderLoad
from chaos.live.probe import Probe
from chaos.live.readout import read_out
from chaos.live.recorder import Recorder
from chaos.live.released import RELEASES, NoHistory
from chaos.live.rot import volumes_in
from chaos.live.verdict import judged
from chaos.page import reached
from chaos.stamp import stamp
from taskq import AsyncClient, NotFound, RequestRefused
from taskq.commands import GetCluster, GetStats, ResumeQueue, UpgradeCluster
from taskq.levels import LEVEL_FLOOR
from taskq.results import ClusterStatus, MemberView

# The only release from which there is a rolling upgrade.
PREVIOUS = list(RELEASES.values())[-1]
# The releases that can found a cluster below the floor, by level. Workflows need level 3.
FOUNDERS = {
    release.level: release for release in RELEASES.values() if 3 <= release.level < LEVEL_FLOOR
}
SETTINGS = {"broker.queue_depth_threshold": 10_000_000}
PACE_SECS = 0.03
NOWHERE = "a-queue-that-does-not-exist"
START_SECS = 20.0
# An interpreter is started for each: a client of the later version, with a command of its own.
MARKED_AT = ("one new", "all new", "raised")
MARK = """
import sys
from taskq import Client, RequestRefused, commands
with Client(sys.argv[1]) as client:
    try:
        {call}
        print("done")
    except RequestRefused as error:
        print(error.code, error.message)
"""
# Waits until a new cluster has the highest level of its version.
AWAIT_FOUNDING = """
import sys, time
from taskq import Client, commands, levels
with Client(sys.argv[1]) as client:
    while client.call(commands.GetCluster()).level < levels.LEVEL_MAX:
        time.sleep(0.05)
print("founded")
"""


@dataclass
class Run:
    """The plan of an upgrade, and what was observed.

    - `earlier`, `later`: the folders of the two versions, or None for this tree.
    - `founder`: the folder of an older release, whose level the cluster has at the start.
    - `new_call`: a line of Python that needs the later level, if there is one.
    - `rounds`: how often the nodes are rolled forward and back, before they stay upgraded.
    - `has_backlog`: whether `backlog_load.py` runs too.
    - `has_old_disk`: whether a member gets an empty disk before the level is raised, and its old
      disk afterwards. The old disk must then count as lost.
    - `seen`: for each stage, the members' versions, the level, and the highest possible level.
    - `rolls`: when each restart began, and when the cluster was whole again.
    - `raising`: when the raise of the level began, and when all members had the new level.
    - `acks`: the times of the probe's acknowledgements.
    - `features`: what has occurred in the loads.
    """

    home: Path
    earlier: Path | None = None
    later: Path | None = None
    founder: Path | None = None
    new_call: str = ""
    rounds: int = 1
    has_backlog: bool = False
    has_old_disk: bool = False
    seed: int = 6
    history: History = field(default_factory=History)
    seen: list[tuple[str, dict[str, str], int, int]] = field(default_factory=list)
    resumed: list[tuple[str, str]] = field(default_factory=list)
    marked: list[tuple[str, str]] = field(default_factory=list)
    rolls: list[tuple[float, float]] = field(default_factory=list)
    raising: tuple[float, float] = (0.0, 0.0)
    acks: list[float] = field(default_factory=list)
    features: Counter[str] = field(default_factory=Counter)
    refusals: list[str] = field(default_factory=list)
    raised: Any = None
    old_code: int | None = None
    old_said: str = ""
    violations: list[str] = field(default_factory=list)


async def run_upgrade(run: Run) -> None:
    """Carries it out. Raises NotWhole or NodeDied where the cluster breaks."""
    with (
        LiveCluster(run.home, settings=SETTINGS) as cluster,
        closing(OrderLoad(cluster.url, run.home)) as orders,
        closing(EarlierLoad(cluster.url, run.home, environment(run.earlier))) as earlier_load,
    ):
        if run.founder is not None:
            await _found(cluster, run.founder)
        _start(cluster, run.earlier)
        await cluster.whole()
        recorder = Recorder(run.history)
        load = Load(cluster.urls, recorder, run.seed, PACE_SECS)
        probe = Probe(cluster.url, recorder)
        backlog = BacklogLoad(cluster.url, run.seed) if run.has_backlog else None
        if backlog is not None:
            await backlog.start()
        load.start()
        probe.start()
        earlier_load.start()
        features = FeatureLoad(cluster.url, run.seed)
        await features.start()
        await _Rolling(run, cluster, orders, earlier_load).carry_out()
        run.violations += await earlier_load.finish()
        run.features.update(earlier_load.seen)
        run.violations += await features.finish()
        run.features.update(features.seen)
        load.check()
        await load.stop()
        await probe.stop()
        run.violations += await orders.finish()
        run.features.update(orders.seen)
        if backlog is not None:
            run.violations += await backlog.finish()
            run.features.update(backlog.seen)
        run.acks = probe.acks
        if probe.failed():
            run.violations.append(f"planned: {len(probe.failed())} probes failed")
        async with AsyncClient(cluster.url) as client:
            ids = {call.args["id"] for call in run.history.of("submit")}
            run.history.final = await read_out(client, ids)
        for other_load in (features, backlog, orders, earlier_load):
            if other_load is not None:
                other_load.leave_out(run.history.final)
        run.violations += await differences(cluster)
        run.violations += wrong_counters(cluster, *cluster.nodes)
        if not run.violations:
            run.features.update(stored_rows(cluster))
            run.violations += _unreached(run)
    run.violations += judged(run.history).violations


def _unreached(run: Run) -> list[str]:
    """Reports a run that lacks older dead letters, or whose backlog lacks pages or volumes."""
    required = ["older dead letters"]
    if run.has_backlog:
        required += ["pages", "restarts with volumes", "exact recounts"]
    return [f"load: no {name}" for name in required if not run.features[name]]


def _start(cluster: LiveCluster, version: Path | None) -> None:
    for node in cluster.nodes.values():
        node.environment = environment(version)
    cluster.start()


async def _found(cluster: LiveCluster, founder: Path) -> None:
    """Lets an older release found the cluster at its own level, and stops its nodes."""
    _start(cluster, founder)
    said = await asyncio.to_thread(_client, AWAIT_FOUNDING, founder, cluster.url)
    assert said == "founded", said
    cluster.kill(*cluster.nodes)


class _Rolling:
    """What an operator does."""

    def __init__(
        self, run: Run, cluster: LiveCluster, orders: OrderLoad, earlier_load: EarlierLoad
    ) -> None:
        self._run = run
        self._cluster = cluster
        self._orders = orders
        self._earlier_load = earlier_load

    async def carry_out(self) -> None:
        run = self._run
        first, *others = self._cluster.nodes
        await self._earlier_load.progress()
        await self._look("old")
        run.features["older dead letters"] = (await self._ask(GetStats())).states["dead"]
        if run.founder is None:
            self._orders.start()
        await self._roll(first, run.later)
        await self._look("one new")
        await self._try_to_raise()
        for name in others:
            await self._roll(name, run.later)
        if run.founder is not None:
            self._orders.start()
        await self._look("all new")
        for _ in range(run.rounds):
            await self._roll_all(run.earlier)
            await self._look("all old again")
            await self._roll_all(run.later)
            await self._look("all new again")
        old_disk = OldDisk(self._cluster, others[-1])
        if run.has_old_disk:
            await self._roll(others[-1], run.later, old_disk.take_out)
        await self._raise()
        if run.has_old_disk:
            await self._roll(others[-1], run.later, old_disk.put_back)
            await old_disk.check_refilled()
        await counting_done(self._cluster)
        if run.raised.level > run.raised.before:
            await self._start_old(others[0])
            await self._roll(others[0], run.later)
            if run.has_backlog:  # Each node must open what it has stored at the new level.
                for name in self._cluster.nodes:
                    await self._roll(name, run.later, partial(self._recount, name))
            await self._look("after")
            await self._check_level("after the restarts")

    async def _raise(self) -> None:
        """Raises the level as far as the later version can, as `taskq cluster upgrade` does."""
        run = self._run
        before = await self._cluster.leader_status()
        states = (await self._ask(GetStats())).states
        run.features["ready tasks at the raise"] = states["ready"]
        run.features["dead letters at the raise"] = states["dead"]
        began = time.monotonic()
        run.raised = await self._ask(UpgradeCluster())
        if run.raised.before != before.level or run.raised.level != before.level_possible:
            wanted = f"from {before.level} to {before.level_possible}"
            run.violations.append(f"level: wanted {wanted}, but got {run.raised}")
        await self._check_level("after the raise")
        run.raising = (began, time.monotonic())
        await self._earlier_load.progress()
        await self._look("raised")

    def _recount(self, name: str) -> None:
        """Checks the counters of a stopped node, while the backlog is still waiting."""
        messages = wrong_counters(self._cluster, name)
        self._run.violations += messages
        self._run.features["exact recounts"] += not messages

    async def _check_level(self, when: str) -> None:
        """Reports each member that does not reach the raised level."""
        deadline = time.monotonic() + START_SECS
        for name in self._cluster.nodes:
            while (level := await self._level_of(name)) != self._run.raised.level:
                if time.monotonic() > deadline:
                    self._run.violations.append(f"level: {name} is at level {level} {when}")
                    break
                await asyncio.sleep(LOOK_SECS)

    async def _level_of(self, name: str) -> int | None:
        status = await self._cluster.status(name)
        return None if status is None else status.level

    async def _roll_all(self, version: Path | None) -> None:
        for name in self._cluster.nodes:
            await self._roll(name, version)

    async def _roll(
        self, name: str, version: Path | None, meanwhile: Callable[[], None] = lambda: None
    ) -> None:
        """Stops the node, calls `meanwhile`, and starts the node with this version."""
        node = self._cluster.nodes[name]
        started = time.monotonic()
        if node.running:
            await asyncio.to_thread(node.terminate)
            assert node.returncode == 0, node.log_tail()
        await asyncio.to_thread(meanwhile)
        if volumes_in(node.folder):
            self._run.features["restarts with volumes"] += 1
        node.environment = environment(version)
        node.spawn()
        await self._cluster.whole(timeout_secs=WHOLE_SECS)
        self._run.rolls.append((started, time.monotonic()))
        await self._earlier_load.progress()

    async def _ask(self, question: Any) -> Any:
        async with AsyncClient(self._cluster.url) as client:
            return await client.call(question)

    async def _look(self, when: str) -> None:
        run = self._run
        status: ClusterStatus = await self._ask(GetCluster())
        members = [MemberView(*fields) for fields in status.members]
        versions = {member.node_id: member.version for member in members}
        run.seen.append((when, versions, status.level, status.level_possible))
        try:
            await self._ask(ResumeQueue(NOWHERE))
            run.resumed.append((when, "done"))
        except NotFound:
            run.resumed.append((when, "not found"))
        if run.new_call and when in MARKED_AT:
            run.marked.append((when, await asyncio.to_thread(self._mark)))

    def _mark(self) -> str:
        return _client(MARK.format(call=self._run.new_call), self._run.later, self._cluster.url)

    async def _try_to_raise(self) -> None:
        status: ClusterStatus = await self._ask(GetCluster())
        try:
            await self._ask(UpgradeCluster(max(status.level, LEVEL_FLOOR) + 1))
        except RequestRefused as error:
            self._run.refusals.append(error.message)

    async def _start_old(self, name: str) -> None:
        """The old version where the state is of the new level: it must end by itself."""
        node = self._cluster.nodes[name]
        await asyncio.to_thread(node.terminate)
        lines = len(node.log_lines())
        node.environment = environment(self._run.earlier)
        node.spawn()
        await asyncio.to_thread(node.wait, START_SECS)
        self._run.old_code = node.returncode
        self._run.old_said = json.dumps(node.log_lines()[lines:])
        if node.returncode != 1:
            self._run.violations.append(f"refuses: the old version ended with {node.returncode}")


def _client(script: str, version: Path | None, url: str) -> str:
    """What a program of that version prints; its traceback if it fails."""
    command = [sys.executable, "-c", script, url]
    done = subprocess.run(
        command, env=environment(version), capture_output=True, text=True, check=False, timeout=60
    )
    return (done.stderr if done.returncode else done.stdout).strip()


def environment(folder: Path | None) -> dict[str, str]:
    """Variables of a process that runs the version in this folder, wherever it is started."""
    return {} if folder is None else {"PYTHONPATH": str(folder), "PYTHONSAFEPATH": "1"}


def summary(run: Run) -> dict[str, Any]:
    """One line about a run. Times in seconds."""
    outcomes = Counter(call.code or call.outcome for call in run.history.calls)
    secs = sorted(ended - began for began, ended in run.rolls)
    gaps = sorted(longest_gap(run.acks, *roll) for roll in run.rolls)
    return {
        **stamp(),
        "rolls": len(run.rolls),
        "roll_secs": [round(secs[len(secs) // 2], 1), round(secs[-1], 1)],
        "gap_secs": [round(gaps[len(gaps) // 2], 3), round(gaps[-1], 3)],
        "raised": {
            "from": run.raised.before,
            "to": run.raised.level,
            "gap_secs": round(longest_gap(run.acks, *run.raising), 3),
        },
        "calls": len(run.history.calls),
        "unknown": outcomes["unknown"],
        "tasks": sum(run.history.final.states.values()) if run.history.final else 0,
        "seen": [[when, level, possible] for when, _, level, possible in run.seen],
        "features": dict(run.features),
        "reached": reached(run.features),
        "old_code": run.old_code,
        "violations": len(run.violations),
        "first_violations": run.violations[:5],
    }


@click.command()
@click.option(
    "--level",
    type=click.Choice(list(FOUNDERS)),
    help="Begin at this level below the floor, instead of the previous release's highest.",
)
@click.option("--rounds", default=3, show_default=True, help="How often it is rolled to and fro.")
@click.option("--keep/--no-keep", default=True, help="Append to chaos/results/upgrade.jsonl.")
def main(level: int | None, rounds: int, keep: bool) -> None:
    """Roll the previous release to this version and back, and then raise the feature level.

    Exit code 1: a broken promise.
    """
    home = Path(tempfile.mkdtemp(prefix="taskq-upgrade-"))
    try:
        earlier = PREVIOUS.unpack(home / "previous")
        founder = FOUNDERS[level].unpack(home / "founder") if level else None
    except NoHistory as error:
        home.rmdir()
        raise click.ClickException(str(error)) from error
    run = Run(home, earlier, founder=founder, rounds=rounds, has_backlog=True, has_old_disk=True)
    gc.disable()  # a full collection of the history would stop the probe for 0.1 s
    asyncio.run(run_upgrade(run))
    start = f"{PREVIOUS.version} at level {level}" if level else PREVIOUS.version
    finish("upgrade", {"from": start, **summary(run)}, run.violations, run.home, keep=keep)


if __name__ == "__main__":
    main()
