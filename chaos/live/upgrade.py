"""Tests rolling upgrades and downgrades under load, and finally raises the feature level.

    old old old -> new old old -> ... -> new new new -> ... -> old old old -> ... -> level raised

One version is this source tree. The other is a folder with a released or a future version. If the
cluster starts at feature level 2 or above, the workload also uses that level's features. The
loads of `order_load` and `option_load` begin once the level is raised. At the end, the history is
checked, and the states on all disks must be equal.
"""

import asyncio
import gc
import json
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click

from chaos.history import History
from chaos.live.alike import differences, stored_rows
from chaos.live.backlog_load import BacklogLoad
from chaos.live.cluster import LiveCluster
from chaos.live.ending import finish
from chaos.live.feature_load import FeatureLoad
from chaos.live.gaps import longest_gap
from chaos.live.load import Load
from chaos.live.node import LiveNode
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
from taskq.client.identifier import new_task_id
from taskq.commands import GetCluster, ResumeQueue, UpgradeCluster
from taskq.messages.actions import ActOnTasks
from taskq.results import ClusterStatus, MemberView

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
# What a client of the earlier version does at the end, when the level is raised.
OLD_CLIENT = """
import sys
from taskq import Client, commands
with Client(sys.argv[1]) as client:
    handle = client.submit("old-client", b"work")
    (task,) = client.call(commands.ClaimTask(b"w" * 16, 1, 1, ["old-client"])).tasks
    client.call(commands.TaskResult(task.task_id, task.token, True, b"result"))
    client.stats(), client.workers(), client.call(commands.GetCluster())
    print(handle.result(timeout=30).decode(), handle.status().state.name)
"""


@dataclass
class Run:
    """`earlier`, `later`: the folders of the versions, None for this tree; `new_call`: a line of
    Python that needs the later level; `rounds`: how often it is rolled forth and back;
    `has_backlog`: whether `backlog_load.py` runs, too.
    `seen`: when, the members' versions, the level, and what all could; `rolls`: when each
    began, and when the cluster was whole again; `acks`: the probe's; `features`: what occurred in
    `feature_load.py` and `order_load.py`."""

    home: Path
    earlier: Path | None = None
    later: Path | None = None
    new_call: str = 'client.limits.put("upgrade", concurrency=1)'
    rounds: int = 1
    has_backlog: bool = False
    seed: int = 6
    history: History = field(default_factory=History)
    seen: list[tuple[str, dict[str, str], int, int]] = field(default_factory=list)
    resumed: list[tuple[str, str]] = field(default_factory=list)
    marked: list[tuple[str, str]] = field(default_factory=list)
    rolls: list[tuple[float, float]] = field(default_factory=list)
    acks: list[float] = field(default_factory=list)
    features: Counter[str] = field(default_factory=Counter)
    refusals: list[str] = field(default_factory=list)
    too_new: list[str] = field(default_factory=list)
    raised: Any = None
    old_code: int | None = None
    old_said: str = ""
    violations: list[str] = field(default_factory=list)


async def run_upgrade(run: Run) -> None:
    """Carries it out. Raises NotWhole or NodeDied where the cluster breaks."""
    with (
        LiveCluster(run.home, settings=SETTINGS) as cluster,
        closing(OrderLoad(cluster.url, run.home)) as orders,
    ):
        for node in cluster.nodes.values():
            _install(node, run.earlier)
        cluster.start()
        await cluster.whole()
        recorder = Recorder(run.history)
        load = Load(cluster.urls, recorder, run.seed, PACE_SECS)
        probe = Probe(cluster.url, recorder)
        backlog = BacklogLoad(cluster.url, run.seed) if run.has_backlog else None
        if backlog is not None:
            await backlog.start()
        load.start()
        probe.start()
        features = await _start_features(cluster, run.seed)
        await _Rolling(run, cluster).carry_out(orders)
        if features is not None:
            run.violations += await features.finish()
            run.features.update(features.seen)
        if backlog is not None:
            run.violations += await backlog.finish()
            run.features.update(backlog.seen)
        load.check()
        await load.stop()
        await probe.stop()
        run.violations += await orders.finish()
        run.features.update(orders.seen)
        run.acks = probe.acks
        if probe.failed():
            run.violations.append(f"planned: {len(probe.failed())} probes failed")
        async with AsyncClient(cluster.url) as client:
            ids = {call.args["id"] for call in run.history.of("submit")}
            run.history.final = await read_out(client, ids)
        for other_load in (features, backlog, orders):
            if other_load is not None:
                other_load.leave_out(run.history.final)
        said = await asyncio.to_thread(_client, OLD_CLIENT, run.earlier, cluster.url)
        if said != "result COMPLETED":
            run.violations.append(f"compatible: a client of the earlier version said {said}")
        run.violations += await differences(cluster)
        if not run.violations:
            run.features.update(stored_rows(cluster))
            run.violations += _unreached(run)
    run.violations += judged(run.history).violations


def _unreached(run: Run) -> list[str]:
    """Reports a run whose backlog has not reached pages or volumes."""
    required = ("pages", "restarts with volumes") if run.has_backlog else ()
    return [f"backlog: no {name}" for name in required if not run.features[name]]


async def _start_features(cluster: LiveCluster, seed: int) -> FeatureLoad | None:
    """Starts the load on the features of level 2, if the cluster can run them."""
    async with AsyncClient(cluster.url) as client:
        # A new cluster may not have raised its level yet.
        if (await client.call(UpgradeCluster())).level < 2:
            return None
    features = FeatureLoad(cluster.url, seed)
    await features.start()
    return features


class _Rolling:
    """What an operator does."""

    def __init__(self, run: Run, cluster: LiveCluster) -> None:
        self._run, self._cluster = run, cluster

    async def carry_out(self, orders: OrderLoad) -> None:
        run, names = self._run, list(self._cluster.nodes)
        later = run.later
        await self._look("old")
        for number in range(run.rounds):
            for name in names:
                await self._roll(name, later)
                if not number and name == names[0]:
                    await self._look("one new")
                    await self._try_to_raise()
                    await self._send_long_lists()
            if not number:
                await self._look("all new")
            for name in names:
                await self._roll(name, run.earlier)
        await self._look("all old again")
        for name in names:
            await self._roll(name, later)
        await self._look("all new again")
        level_before = (await self._ask(GetCluster())).level
        run.raised = await self._ask(UpgradeCluster())
        orders.start()
        await self._look("raised")
        if run.raised.level > level_before:
            await self._start_old(names[1])
        else:  # both versions have the same highest level, so the way back stays open
            await self._roll(names[1], run.earlier)
        await self._roll(names[1], later)
        if run.has_backlog:  # each node must open its pages and volumes again
            for name in names:
                await self._roll(name, later)
        await self._look("after")

    async def _roll(self, name: str, version: Path | None) -> None:
        """Stops the node, and starts it with this version."""
        node, started = self._cluster.nodes[name], time.monotonic()
        if node.running:
            await asyncio.to_thread(node.terminate)
            assert node.returncode == 0, node.log_tail()
        if volumes_in(node.folder):
            self._run.features["restarts with volumes"] += 1
        _install(node, version)
        node.spawn()
        await self._cluster.whole()
        self._run.rolls.append((started, time.monotonic()))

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
        if when in MARKED_AT:
            run.marked.append((when, await asyncio.to_thread(self._mark)))

    def _mark(self) -> str:
        return _client(MARK.format(call=self._run.new_call), self._run.later, self._cluster.url)

    async def _try_to_raise(self) -> None:
        status: ClusterStatus = await self._ask(GetCluster())
        try:
            await self._ask(UpgradeCluster(status.level + 1))
        except RequestRefused as error:
            self._run.refusals.append(error.message)

    async def _send_long_lists(self) -> None:
        """A command that nodes before 0.3.0 do not know, to each node: the new one forwards it."""
        command = ActOnTasks("cancel", [new_task_id() for _ in range(100)])
        for url in self._cluster.urls:
            async with AsyncClient(url) as client:
                try:
                    await client.call(command)
                except RequestRefused as error:
                    self._run.too_new.append(error.code)

    async def _start_old(self, name: str) -> None:
        """The old version where the state is of the new level: it must end by itself."""
        node = self._cluster.nodes[name]
        await asyncio.to_thread(node.terminate)
        lines = len(node.log_lines())
        _install(node, self._run.earlier)
        node.spawn()
        await asyncio.to_thread(node.wait, START_SECS)
        self._run.old_code = node.returncode
        self._run.old_said = json.dumps(node.log_lines()[lines:])
        if node.returncode != 1:
            self._run.violations.append(f"refuses: the old version ended with {node.returncode}")


def _install(node: LiveNode, version: Path | None) -> None:
    """The node runs this version from its next start on."""
    node.environment = environment(version)
    node.knows_gateway = version is None or (version / "cluster" / "gateway").is_dir()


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
    "--from",
    "version",
    type=click.Choice(list(RELEASES)),
    default=list(RELEASES)[-1],
    show_default=True,
    help="The released version.",
)
@click.option("--rounds", default=3, show_default=True, help="How often it is rolled to and fro.")
@click.option("--keep/--no-keep", default=True, help="Append to chaos/results/upgrade.jsonl.")
def main(version: str, rounds: int, keep: bool) -> None:
    """Roll nodes of a released version to this one and back. Exit code 1: a broken promise."""
    home = Path(tempfile.mkdtemp(prefix="taskq-upgrade-"))
    try:
        earlier = RELEASES[version].unpack(home / "released")
    except NoHistory as error:
        home.rmdir()
        raise click.ClickException(str(error)) from error
    run = Run(home, earlier, rounds=rounds, has_backlog=True)
    gc.disable()  # a full collection of the history would stop the probe for 0.1 s
    asyncio.run(run_upgrade(run))
    finish("upgrade", {"from": version, **summary(run)}, run.violations, run.home, keep=keep)


if __name__ == "__main__":
    main()
