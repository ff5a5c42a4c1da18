"""All systems under each load, in turns, so that a slow minute of the machine hits all alike."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from bench.peers import jetstream, ours, rabbitmq
from bench.peers.loads import Figures, Queue, life_cycles, passing_queue, submits
from bench.peers.system import System

SIZES = (100, 1024)
CONNECTION_COUNTS = (1, 8, 64)


def measure(rounds: int, secs: float) -> dict[str, Any]:
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskq-peers-")))
        peers = [rabbitmq.start(stack, home), jetstream.start(stack, home)]
        taskq = ours.start(stack, {})
        systems = [taskq, ours.with_single_calls(taskq), *peers]
        cycles = {
            str(size): in_turns(systems, rounds, partial(life_cycles, size=size, secs=secs))
            for size in SIZES
        }
        singly = {
            str(count): in_turns([taskq, *peers], rounds, partial(_submits, count, secs / 3))
            for count in CONNECTION_COUNTS
        }
    for figures in cycles.values():
        best = max(figures[peer.name]["rate"] for peer in peers)
        for one in figures.values():
            one["ratio"] = round(one["rate"] / best, 3)
    return {
        "versions": {system.name: system.version for system in (taskq, *peers)},
        "rounds": rounds,
        "life_cycles": cycles,
        "submits": singly,
        "ratio_best_peer": cycles[str(SIZES[0])][taskq.name]["ratio"],
    }


def _submits(count: int, secs: float, _system: System, queue: Queue) -> Figures:
    return submits(queue, count, secs)


def in_turns(
    systems: list[System], rounds: int, load: Callable[[System, Queue], Figures]
) -> dict[str, Figures]:
    """For each system, the medians of its rounds."""

    def turn(system: System) -> Figures:
        with passing_queue(system) as queue:
            return load(system, queue)

    return medians_of({system.name: partial(turn, system) for system in systems}, rounds)


def medians_of(loads: Mapping[str, Callable[[], Figures]], rounds: int) -> dict[str, Figures]:
    """Runs the loads in turns."""
    runs: dict[str, list[Figures]] = {name: [] for name in loads}
    for _ in range(rounds):
        for name, load in loads.items():
            runs[name].append(load())
            print(f"{name}: {runs[name][-1]['rate']:,.0f}/s", file=sys.stderr)
    return {
        name: {key: round(median(run[key] for run in some), 3) for key in some[0]}
        for name, some in runs.items()
    }
