"""Runs a cluster at half its peak load for half an hour, under continuous random faults.

Tasks are submitted at a fixed rate, completed at once, and later removed by retention. The
workloads in `soak_workflows`, `feature_load`, `order_load` and `backlog_load` run alongside them,
also while the peak is measured. The faults and the bursts of `burst_load` begin after that.

At the end, every task must be accounted for, and all nodes must have the same state. Each node's
memory, open files, log and disk use must have stayed bounded (see `bounded`). Run it with `python
-m chaos.live.soak`.
"""

import asyncio
import gc
import json
import logging
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

from chaos.history import Call, History
from chaos.live.alike import on_disk, stored_rows
from chaos.live.backlog_load import BacklogLoad
from chaos.live.bounded import GAUGES, JUDGED_SECS_MIN, Use, unbounded, use_of
from chaos.live.burst_load import BurstLoad
from chaos.live.campaign import GIVEN_UP, STOP_SECS
from chaos.live.clock_faults import MONOTONIC_FAULTS
from chaos.live.cluster import LiveCluster
from chaos.live.feature_load import FeatureLoad
from chaos.live.gauges import anonymous_bytes, folder_bytes, open_files
from chaos.live.grounds import ground_of
from chaos.live.nemeses import ALL_NEMESES, Aim, aims, drawn, on_disks
from chaos.live.nemesis import Scene
from chaos.live.order_load import OrderLoad
from chaos.live.probe import Probe
from chaos.live.recorder import Recorder
from chaos.live.repeats import disruptive, repeat_violations
from chaos.live.report import REPORTS
from chaos.live.soak_load import OTHERS_START_SECS, PEAK_SECS, PEAK_START_SECS, Account, SoakLoad
from chaos.live.soak_record import row_of
from chaos.live.soak_report import write
from chaos.live.soak_workflows import SoakWorkflows
from chaos.live.strikes import Strike, Striker
from chaos.live.unserved import without_service
from chaos.page import PLOTS
from chaos.record import RESULTS, append
from cluster.storage.folder.files import SET_ASIDE
from taskq import AsyncClient

# Retention comes round several times in a run; a repeat is known for longer than clients repeat.
SETTINGS = {
    "broker.queue_depth_threshold": 10_000_000,
    "persistence.retention_max_bytes": 64 << 20,
    "persistence.dedup_window_secs": 60,
    "persistence.compact_interval_secs": 60,
}
# libfaketime reads a file at each look at a faked monotonic clock: 20,000 times a second under this
# load. Such a follower cannot keep up, so these faults are left to the campaigns.
FAULTS = tuple(name for name, one in ALL_NEMESES.items() if one not in MONOTONIC_FAULTS)
SAMPLE_SECS = 5.0
# From one strike to the next: a fault, and time in which nothing happens.
CALM_SECS = 5.0
SETTLE_SECS = 1.0
DRAIN_SECS = 180.0
TOLD_COUNT_MAX = 2_000


@dataclass
class Soak:
    """One run and how it went. `rate`: tasks per second; 0 becomes `part` of the `peak`, which is
    measured first, with the other workloads running. `peak_alone`: the same without them.
    `samples`: by gauge and node, a value each 5 s, at `sampled`: seconds from the start of the load
    at that rate. `repeat_count`: further claims of the main load's tasks. `missed`: the faults
    that do not count, because they met nobody or never ended."""

    secs: float
    rate: float
    seed: int
    plan: Iterator[Aim]
    home: Path
    form: str = "processes"
    nodes: int = 3
    part: float = 0.5
    peak: float = 0.0
    peak_alone: float = 0.0
    equipped: bool = False
    settings: dict[str, Any] = field(default_factory=lambda: dict(SETTINGS))
    account: Account = field(default_factory=Account)
    strikes: list[Strike] = field(default_factory=list)
    missed: list[Strike] = field(default_factory=list)
    struck: list[Aim] = field(default_factory=list)
    sampled: list[float] = field(default_factory=list)
    load_averages: list[float] = field(default_factory=list)
    done: list[tuple[float, int, int]] = field(default_factory=list)
    samples: dict[str, dict[str, list[int]]] = field(default_factory=dict)
    latencies: list[tuple[float, float]] = field(default_factory=list)
    acks: list[float] = field(default_factory=list)
    failed: list[Call] = field(default_factory=list)
    states: dict[str, int] = field(default_factory=dict)
    totals: dict[str, int] = field(default_factory=dict)
    workflows: dict[str, int] = field(default_factory=dict)
    features: dict[str, int] = field(default_factory=dict)
    bursts: dict[str, int] = field(default_factory=dict)
    repeat_count: int = 0
    violations: list[str] = field(default_factory=list)
    started: float = 0.0
    load_secs: float = 0.0
    stopped: bool = False

    @property
    def uses(self) -> dict[str, dict[str, Use]]:
        """By gauge and node; none where the run was too short to be cut in three."""
        if len(self.sampled) < 3:
            return {}
        return {
            name: {node: use_of(values) for node, values in each.items()}
            for name, each in self.samples.items()
        }

    def stop(self) -> None:
        """Ends after the strike that is under way."""
        self.stopped = True


async def run_soak(
    soak: Soak,
    on_strike: Callable[[Strike], None] = lambda _: None,
    on_peak: Callable[[], None] = lambda: None,
) -> None:
    """Carries out the run, and judges it. Raises OSError where the ground cannot be made."""
    history = History()
    with (
        LiveCluster(
            soak.home, soak.nodes, soak.settings, ground=ground_of(soak.form, soak.seed)
        ) as cluster,
        closing(OrderLoad(cluster.url, soak.home)) as orders,
        closing(BurstLoad(cluster.url, soak.home, soak.seed)) as bursts,
    ):
        if soak.equipped:
            cluster.equip(soak.seed)
        cluster.start()
        load = SoakLoad(cluster.urls)
        workflows = SoakWorkflows(cluster.urls, soak.seed, soak.violations)
        features = FeatureLoad(cluster.url, soak.seed, are_kept=False)
        backlog = BacklogLoad(cluster.url, soak.seed)
        recorder = Recorder(history)
        probe = Probe(cluster.url, recorder)
        soak.account = load.account
        with _noted(soak):
            await cluster.whole()
            scene = Scene(cluster, random.Random(soak.seed))
            striker = Striker(scene, probe, recorder, calm_secs=CALM_SECS, settle_secs=SETTLE_SECS)
            load.start()
            soak.peak_alone = await load.peak(PEAK_START_SECS)
            await backlog.start()
            await features.start()
            probe.start()
            workflows.start()
            orders.start()
            await _settle_at_rate(soak, load)
            on_peak()
            soak.started = time.monotonic()
            bursts.start()
            sampling = asyncio.create_task(_sample(soak, cluster))
            try:
                with _noted(soak):
                    await _strikes(soak, striker, (load, probe), on_strike)
            finally:
                sampling.cancel()
                await asyncio.gather(sampling, return_exceptions=True)
                soak.load_secs = time.monotonic() - soak.started
                soak.acks, soak.latencies = probe.acks, load.latencies
            # A cluster that did not become whole may serve all the same: what became of the tasks?
            async with asyncio.timeout(STOP_SECS):
                await probe.stop()
            with _noted(soak):
                async with asyncio.timeout(STOP_SECS):
                    soak.violations += await features.finish()
            with _noted(soak):
                soak.violations += await orders.finish()
            with _noted(soak):
                soak.violations += await bursts.finish(disruptive(history.kills, probe.acks))
            soak.bursts = bursts.counts
            soak.features = dict(sorted((features.seen + orders.seen + scene.seen).items()))
            await _drain(soak, load, workflows, backlog)
            await _end(soak, cluster, workflows, sum(call.ok for call in probe.calls))
    soak.repeat_count = len(load.claims.repeats)
    faults = disruptive(history.kills, probe.acks)
    soak.violations += repeat_violations("main load", load.claims.repeats, faults)
    soak.failed = without_service(history)
    for name, each in soak.uses.items():
        for node, use in each.items():
            soak.violations += unbounded(name, node, use, soak.load_secs)


async def _settle_at_rate(soak: Soak, load: SoakLoad) -> None:
    """Measures the peak with the other workloads, sets the rate, and lets the backlog drain."""
    soak.peak = await load.peak(OTHERS_START_SECS)
    soak.rate = soak.rate or soak.part * soak.peak
    load.rate = soak.rate
    await load.catch_up(DRAIN_SECS)
    load.latencies.clear()


@contextmanager
def _noted(soak: Soak) -> Iterator[None]:
    try:
        yield
    except GIVEN_UP as error:
        soak.violations.append(f"{type(error).__name__}: {error}"[:TOLD_COUNT_MAX])


async def _strikes(
    soak: Soak,
    striker: Striker,
    clients: tuple[SoakLoad, Probe],
    on_strike: Callable[[Strike], None],
) -> None:
    load, probe = clients
    for aim in soak.plan:
        soak.struck.append(aim)
        try:
            strike = await striker.strike(aim.nemesis, aim.target)
        finally:
            if striker.under_way is not None:
                soak.missed.append(striker.under_way)
        (soak.missed if strike.missed else soak.strikes).append(strike)
        load.check()
        soak.acks = probe.acks
        on_strike(strike)
        if soak.stopped or time.monotonic() - soak.started > soak.secs:
            return
    await asyncio.sleep(max(0.0, soak.started + soak.secs - time.monotonic()))


async def _sample(soak: Soak, cluster: LiveCluster) -> None:
    while True:
        soak.sampled.append(time.monotonic() - soak.started)
        soak.load_averages.append(round(os.getloadavg()[0], 1))
        acknowledged, done = soak.account.acknowledged.count(1), soak.account.done()
        soak.done.append((soak.sampled[-1], acknowledged, done))
        found = await asyncio.to_thread(_gauges, cluster)
        for name, each in found.items():
            for node, value in each.items():
                soak.samples.setdefault(name, {}).setdefault(node, []).append(value)
        await asyncio.sleep(SAMPLE_SECS)


def _gauges(cluster: LiveCluster) -> dict[str, dict[str, int]]:
    found: dict[str, dict[str, int]] = {name: {} for name in GAUGES}
    for name, node in cluster.nodes.items():
        pid = node.pid
        found["memory"][name] = anonymous_bytes(pid)
        found["files"][name] = open_files(pid)
        found["log"][name] = folder_bytes(node.folder / "log")
        found["disk"][name] = folder_bytes(node.folder) - folder_bytes(node.folder / SET_ASIDE)
    return found


async def _drain(
    soak: Soak, load: SoakLoad, workflows: SoakWorkflows, backlog: BacklogLoad
) -> None:
    """Lets all remaining tasks end, and stops the loads."""
    with _noted(soak):
        await workflows.finish()
    soak.workflows = dict(sorted(workflows.seen.items()))
    load.stop_submitting()
    with _noted(soak):
        async with asyncio.timeout(DRAIN_SECS):
            soak.violations += await backlog.finish()
    soak.features.update(backlog.seen)
    with _noted(soak):
        await load.drain(DRAIN_SECS)
    await load.stop()


async def _end(soak: Soak, cluster: LiveCluster, workflows: SoakWorkflows, probes: int) -> None:
    """Checks that the counts add up, and that all nodes have stored the same state."""
    with _noted(soak):
        await cluster.whole()
    async with AsyncClient(cluster.url) as client:
        soak.account.others, soak.account.others_completed = await workflows.take_out(client)
        stats = await client.stats()
    soak.states, soak.totals = dict(stats.states), dict(stats.totals)
    soak.violations += soak.account.broken(soak.totals, soak.states, probes)
    # Receipts of changes to maps expire one by one, each with an entry, until the window is over.
    await asyncio.sleep(soak.settings["persistence.dedup_window_secs"])
    soak.violations += await on_disk(cluster)
    if not soak.violations:
        soak.features.update(stored_rows(cluster))


@click.command()
@click.option("--minutes", default=30.0, show_default=True, help="How long the load lasts.")
@click.option(
    "--part", default=0.5, show_default=True, help="Of the peak with all workloads, as load."
)
@click.option("--rate", default=0.0, help="Tasks per second, instead.")
@click.option("--seed", default=None, type=int, help="Of the faults.")
@click.option("--form", type=click.Choice(["processes", "namespaces"]), default="processes")
@click.option("--nemesis", multiple=True, type=click.Choice(list(ALL_NEMESES)), help="Only these.")
@click.option(
    "--keep/--no-keep",
    default=True,
    help="Record the run in chaos/results, if it was long enough or has failed.",
)
def main(
    minutes: float,
    part: float,
    rate: float,
    seed: int | None,
    form: str,
    nemesis: tuple[str, ...],
    keep: bool,
) -> None:
    """Load a cluster steadily and strike it all the time; nothing may grow, nothing be lost.

    Ctrl-C ends after the present strike and still judges the run. Exit code 1: something did.
    """
    logging.getLogger("taskq.worker").setLevel(logging.ERROR)  # steps fail on purpose
    console = Console(stderr=True, soft_wrap=True)
    seed = random.SystemRandom().randrange(2**32) if seed is None else seed
    deck = aims(ground_of(form).abilities, nemesis or FAULTS)
    soak = Soak(
        minutes * 60,
        rate,
        seed,
        drawn(deck, seed),
        home=Path(tempfile.mkdtemp(prefix=f"taskq-soak-{seed}-")),
        form=form,
        part=part,
        equipped=on_disks(deck),
    )
    console.print(f"seed {seed}, settings {soak.settings}")
    peaks_secs = PEAK_START_SECS + OTHERS_START_SECS + 2 * PEAK_SECS
    console.print(f"The peaks are measured first: {peaks_secs:.0f} s.")
    _carried_out(soak, console)
    row = row_of(soak)
    report = write(soak, row, REPORTS)
    # The page states the load as a share of the peak, so it cannot show a run without a peak.
    has_failed_under_load = soak.peak > 0 and bool(soak.violations)
    if keep and (has_failed_under_load or soak.load_secs >= JUDGED_SECS_MIN):
        append("soak", row)
        shutil.copyfile(report, RESULTS / PLOTS)
    print(json.dumps(row, sort_keys=True))
    console.print(f"The report: {report}")
    for line in soak.violations[:50]:
        console.print(line, markup=False, highlight=False)
    if soak.violations:
        console.print(f"The folders are kept in {soak.home}.")
        sys.exit(1)
    shutil.rmtree(soak.home, ignore_errors=True)


def _carried_out(soak: Soak, console: Console) -> None:
    gc.disable()  # a full collection would stop the probe for 0.1 s
    columns = (TextColumn("{task.description}"), BarColumn(), TimeElapsedColumn())
    with Progress(*columns, console=console) as progress:
        bar = progress.add_task("soak", total=soak.secs)

        def struck(strike: Strike) -> None:
            progress.update(bar, completed=time.monotonic() - soak.started)
            console.print(strike.told(soak.acks), markup=False, highlight=False)

        def measured() -> None:
            console.print(
                f"{soak.rate:,.0f} tasks/s, of a peak of {soak.peak:,.0f} with the other workloads"
                f" ({soak.peak_alone:,.0f} without them)"
            )

        async def until_interrupted() -> None:
            asyncio.get_running_loop().add_signal_handler(signal.SIGINT, soak.stop)
            await run_soak(soak, struck, measured)

        asyncio.run(until_interrupted())


if __name__ == "__main__":
    main()
