"""Simulates a lightly loaded cluster, with its clients and workers, over hundreds of days.

Outages of all nodes, lasting from minutes to weeks, alternate with a few minutes of service. Work
that became due during an outage must be done in those minutes. Idle virtual time costs nothing.

This finds bugs that a minute of faults cannot. Examples are numbers that grow throughout an outage,
dates that pass during one, and clocks that are wrong at boot. Run it with `python -m
chaos.sim.year`.
"""

import contextlib
import math
import random
import sys
import time
import traceback
from collections import Counter
from dataclasses import dataclass, field

import click

from chaos.sim.clocks import WALL_START_SECS, Clock
from chaos.sim.executors import Executor
from chaos.sim.programs import (
    CONCURRENCY,
    DAY,
    FAILING,
    HOUR,
    Errand,
    Programs,
    has_ended,
    is_kept,
    library,
)
from chaos.sim.seed import Run
from chaos.sim.sockets import ProgramLoop
from chaos.sim.watching import watching
from chaos.sim.world import Violation, World
from taskq.commands import ListWorkers, QueryStatus

DAYS = 365
TAIL = 30  # lines of the trace that a failure shows
WORKERS = 2
URL = "taskq://n1:6379,n2:6379,n3:6379"
# Service between two gaps; within the first part of it everybody must be at work again.
SERVICE_SECS = (150.0, 300.0)
# Workers and clients come back within so long, and what is due is done.
BACK_SECS = 90.0
# Programs live through gaps up to this; through longer ones their machines are off, too.
AWAKE_SECS = HOUR / 2
# What programs take to end when they are interrupted.
ENDING_SECS = 20.0
# Minutes, hours, days and weeks without a node. The long ones are most of a year all the same.
GAPS = ((60, HOUR), (60, HOUR), (HOUR, DAY), (HOUR, DAY), (DAY, 7 * DAY), (7 * DAY, 40 * DAY))
# What all clocks are off by at a boot, now and then: for a time source, a hypervisor, a battery.
WRONG = (HOUR, DAY, 365 * DAY, -HOUR, -DAY, 100 * DAY - WALL_START_SECS)
WRONG_CHANCE = 0.3
# Schedules follow the corrected calendar within so long.
MENDED_SECS = 60.0
# How far a date may be missed where all clocks are right: they differ by less than this.
EARLY_SECS = 1.0
# The defaults, with room for the time that a removal takes. Days since a task ended.
RESULTS_KEPT, DEAD_KEPT = 7 * DAY, 30 * DAY


@dataclass(frozen=True)
class Chapter:
    """`gap`: seconds without a node, and how they went: "stopped", "killed", "power cut".
    `wrong`: what all wall clocks are off by when the nodes boot; they are corrected after
    `corrected` seconds of service, or (0) with the next gap."""

    gap: float
    how: str
    service: float
    wrong: float = 0.0
    corrected: float = 0.0


def plan(chance: random.Random, days: float, *, clocks: bool) -> list[Chapter]:
    """Chapters that fill so many days. `clocks`: they are wrong now and then."""
    chapters, left = [], days * DAY
    while left > 0:
        least, most = chance.choice(GAPS)
        wrong = chance.choice(WRONG) if clocks and chance.random() < WRONG_CHANCE else 0.0
        chapter = Chapter(
            round(chance.uniform(least, most)),
            chance.choice(("stopped", "killed", "power cut")),
            round(chance.uniform(*SERVICE_SECS)),
            wrong,
            round(chance.uniform(10, 100)) if wrong and chance.random() < 0.5 else 0.0,
        )
        chapters.append(chapter)
        left -= chapter.gap + chapter.service
    return chapters


@dataclass
class Outcome:
    """How a year went. `broken`: the broken promise, "" if none."""

    seed: int
    days: float = 0.0
    broken: str = ""
    counts: Counter[str] = field(default_factory=Counter)
    trace: list[str] = field(default_factory=list)
    cpu_secs: float = 0.0


class Year:
    """One run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._run = Run(world, 3)
        self._machines = list(self._run.machines.values())
        for machine in self._machines:
            machine.wall = Clock(lambda: world.now, WALL_START_SECS, 1.0)  # kept right by NTP
        self._clock = Clock(lambda: world.now, 0.0, 1.0)
        self._loop = ProgramLoop(  # type: ignore[abstract]
            world=world,
            clock=self._clock,
            name="programs",
            spare=Executor(world, "programs", lambda: 0.0),
            on_surprise=lambda message, error: world.violate(
                f"a program failed: {message} {error!r}"
            ),
        )
        self._loop.reach(self._run.fabric, self._run.machines)
        self._programs = Programs(world, URL, WORKERS)
        # Spans of time in which no date can be relied on: [from, to], the last one may be open.
        self._wrong: list[tuple[float, float]] = []

    def go(self, chapters: list[Chapter]) -> None:
        """All of it. Raises Violation."""
        self._loop.call_now(self._programs.start, self._loop)
        self._serve(SERVICE_SECS[0])
        for chapter in chapters:
            self._world.note("chapter", "", repr(chapter))
            self._leave(chapter)
            self._set_clocks(chapter)
            self._serve(chapter.service)

    def _set_clocks(self, chapter: Chapter) -> None:
        """As they are when the nodes boot: wrong ones are set right later, or stay for now."""
        world = self._world
        self._correct()
        if chapter.wrong:
            world.note("clocks wrong", "", f"{chapter.wrong:+.0f} s")
            for machine in self._machines:
                machine.jump_wall(chapter.wrong)
            self._wrong.append((world.now, math.inf))
            if chapter.corrected:
                world.after(chapter.corrected, self._correct)

    def _correct(self) -> None:
        if self._wrong and self._wrong[-1][1] == math.inf:
            self._wrong[-1] = self._wrong[-1][0], self._world.now + MENDED_SECS
            for machine in self._machines:
                machine.set_wall_right()

    def _trusts(self, moment: float) -> bool:
        """Whether dates could be relied on at that moment."""
        return not any(since <= moment <= until for since, until in self._wrong)

    def _leave(self, chapter: Chapter) -> None:
        world = self._world
        for machine in self._machines:
            if chapter.how == "power cut":
                machine.cut_power()
            elif chapter.how == "killed" or machine.process is None or not machine.process.stop():
                machine.kill()
        self._world.run_until(world.now + 20)  # a stop that was planned takes its time
        for machine in self._machines:
            machine.kill()
        if chapter.gap > AWAKE_SECS:
            self._loop.pause()
        since = world.now
        world.run_until(world.now + chapter.gap)
        if self._loop.paused:
            if chapter.gap % 2:  # suspended: its monotonic clock stood still
                self._clock.jump(since - world.now)
            self._loop.resume()

    def _serve(self, secs: float) -> None:
        world = self._world
        for place, machine in enumerate(self._machines):
            world.at(world.now + 0.3 * place, machine.boot)
        began = world.now
        world.run_until(began + BACK_SECS)
        self._check(began)
        world.run_until(began + secs)
        self._check(began)
        world.counts["days"] = int(world.now / DAY)

    # --- what must hold ---------------------------------------------------------------------------

    def _check(self, began: float) -> None:
        """Nodes have served since `began`."""
        now, ask = self._world.now, self._run.checks.oracle.machine.ask
        if self._programs.answered < began:
            raise Violation(f"a caller waits, though the nodes came back {now - began:.0f} s ago")
        named = {(one.name, one.concurrency) for one in ask(ListWorkers()).workers}
        for number in range(1, WORKERS + 1):
            if (f"worker-{number}", CONCURRENCY) not in named:
                raise Violation(f"worker-{number} is not at work: {named}")
        for errand in self._programs.errands.values():
            if errand.acknowledged:
                self._check_errand(errand, ask(QueryStatus(errand.id)))

    def _check_errand(self, errand: Errand, view: object) -> None:
        now, due = self._world.now, max(errand.date, errand.submitted)
        trusted = self._trusts(now) and self._trusts(now - BACK_SECS)
        if errand.starts and errand.starts[0] < due - EARLY_SECS and self._trusts(errand.starts[0]):
            text = f"{due - errand.starts[0]:.0f} s before its date"
            raise Violation(f"P5: {errand.id.hex()} was started {text}")
        kept = DEAD_KEPT if errand.name == FAILING else RESULTS_KEPT
        if not is_kept(view):
            if not errand.starts or now - errand.starts[-1] < kept:
                raise Violation(f"P1: {errand.id.hex()} is gone, started at {errand.starts}")
        elif trusted and due < now - BACK_SECS and not has_ended(view):  # type: ignore[arg-type]
            raise Violation(f"P2: {errand.id.hex()} was due {now - due:.0f} s ago: {view}")

    def close(self) -> None:
        """Nothing of it runs any more. The programs end by themselves: the library cleans up."""
        self._loop.resume()
        self._loop.call_now(self._programs.stop)
        self._world.violation = None
        with contextlib.suppress(Violation):  # the first one counts
            self._world.run_until(self._world.now + ENDING_SECS)
        self._loop.kill()
        self._run.close()


def run_year(
    seed: int, days: float = DAYS, *, clocks: bool = True, tracing: bool = False
) -> Outcome:
    """Runs the year of a seed."""
    started = time.process_time()
    world, outcome = World(seed, tracing=tracing), Outcome(seed)
    with watching(world), library(world):
        year = Year(world)
        try:
            year.go(plan(world.generator("year"), days, clocks=clocks))
        except Violation as violation:
            outcome.broken = str(violation)
        except Exception as error:  # noqa: BLE001  # a bug of the simulation: the seed is named
            for line in traceback.format_exception(error):
                world.tell("", "", line.rstrip())
            outcome.broken = f"the simulation failed: {error!r}"
        finally:
            year.close()
    outcome.counts, outcome.trace = world.counts, list(world.trace)
    outcome.days, outcome.cpu_secs = world.now / DAY, time.process_time() - started
    return outcome


@click.command()
@click.option("--seeds", default=3, show_default=True, help="So many years.")
@click.option("--first", default=0, show_default=True, help="The first seed.")
@click.option("--days", default=DAYS, show_default=True, help="How long a year is.")
@click.option("--clocks/--no-clocks", default=True, help="Clocks are wrong now and then.")
@click.option("--trace", is_flag=True, help="Print everything that happened.")
def main(seeds: int, first: int, days: int, clocks: bool, trace: bool) -> None:
    """Simulate slow years. Exit code 1: a promise was broken."""
    broken = False
    for seed in range(first, first + seeds):
        outcome = run_year(seed, days, clocks=clocks, tracing=trace)
        broken = broken or bool(outcome.broken)
        if trace or outcome.broken:
            print("\n".join(outcome.trace if trace else outcome.trace[-TAIL:]))
        print(
            f"seed {seed}: {outcome.days:.0f} days, {outcome.counts['chapter']} outages,"
            f" {outcome.counts['errand']} tasks, {outcome.cpu_secs:.0f} s of CPU:"
            f" {outcome.broken or 'all promises kept'}"
        )
    sys.exit(broken)


if __name__ == "__main__":
    main()
