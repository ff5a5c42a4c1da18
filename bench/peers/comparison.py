"""Runs each load on all systems alternately, so that noise on the machine affects them equally."""

import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from bench.peers import installed, jetstream, ours, plain, rabbitmq
from bench.peers.loads import Figures, Queue, life_cycles, passing_queue, submits
from bench.peers.system import System

SIZES = (100, 1024)
CONNECTION_COUNTS = (1, 8, 64)

# The medians of a system's figures, and under "runs" the figures of each run.
Summary = dict[str, Any]


def measure(
    parts: Collection[str],
    trees: Mapping[str, Path],
    programs: Path | None,
    home: Path,
    rounds: int,
    secs: float,
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Each of the parts with its figures. `trees`: the sources of taskq by name, ours first.
    `programs`: the folder of the peers, if they take part. `home`: a folder for their data."""
    has_queues = "submits" in parts or "batches" in parts
    if programs is not None:
        needed = [installed.REDIS] if "plain" in parts else []
        installed.check(programs, needed + [installed.RABBITMQ, installed.NATS] * has_queues)
    if "plain" in parts:
        yield "plain", _plain(trees, programs, home, rounds)
    if not has_queues:
        return
    with ExitStack() as stack:
        peers = [] if programs is None else _start_peers(stack, home, programs)
        systems = [*(ours.start_from(stack, name, tree) for name, tree in trees.items()), *peers]
        versions = {"versions": {system.name: system.version for system in systems}}
        if "submits" in parts:
            singly = {
                str(count): in_turns(systems, rounds, partial(_submits, count, secs / 2))
                for count in CONNECTION_COUNTS
            }
            yield "submits", versions | {"submits": singly}
        if "batches" in parts:
            yield "batches", versions | _batches(systems, peers, rounds, secs)


def _plain(
    trees: Mapping[str, Path], programs: Path | None, home: Path, rounds: int
) -> dict[str, Any]:
    with ExitStack() as stack:
        running = {name: plain.on_taskq(stack, tree) for name, tree in trees.items()}
        if programs is not None:
            running[plain.CELERY] = plain.on_celery(stack, home, programs)
        return {
            "versions": {name: program.version for name, program in running.items()},
            "plain": medians_of({name: program.turn for name, program in running.items()}, rounds),
        }


def _start_peers(stack: ExitStack, home: Path, programs: Path) -> list[System]:
    return [
        rabbitmq.start(stack, home, programs),
        jetstream.start(stack, home, programs, is_synced=True),
        jetstream.start(stack, home, programs, is_synced=False),
    ]


def _batches(
    systems: list[System], peers: list[System], rounds: int, secs: float
) -> dict[str, Any]:
    if peers:
        systems = [*systems, ours.with_single_calls(systems[0])]
    cycles = {
        str(size): in_turns(systems, rounds, partial(life_cycles, size=size, secs=secs))
        for size in SIZES
    }
    if not peers:
        return {"life_cycles": cycles}
    small = cycles[str(SIZES[0])]
    ratio = small[ours.NAME]["rate"] / max(small[peer.name]["rate"] for peer in peers)
    return {"life_cycles": cycles, "ratio_best_peer": round(ratio, 3)}


def _submits(count: int, secs: float, _system: System, queue: Queue) -> Figures:
    return submits(queue, count, secs)


def in_turns(
    systems: list[System], rounds: int, load: Callable[[System, Queue], Figures]
) -> dict[str, Summary]:
    """Gives each system a new queue for each of its runs."""

    def turn(system: System) -> Figures:
        with passing_queue(system) as queue:
            return load(system, queue)

    return medians_of({system.name: partial(turn, system) for system in systems}, rounds)


def medians_of(loads: Mapping[str, Callable[[], Figures]], rounds: int) -> dict[str, Summary]:
    """Runs the loads in turns."""
    runs: dict[str, list[Figures]] = {name: [] for name in loads}
    for _ in range(rounds):
        for name, load in loads.items():
            runs[name].append(load())
            print(f"{name}: {runs[name][-1]['rate']:,.0f}/s", file=sys.stderr)
    return {name: summary_of(some) for name, some in runs.items()}


def summary_of(runs: list[Figures]) -> Summary:
    """Returns the median of each figure, together with the runs."""
    medians = {key: round(median(run[key] for run in runs), 3) for key in runs[0]}
    return {**medians, "runs": [{key: round(run[key], 3) for key in run} for run in runs]}
