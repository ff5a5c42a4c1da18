"""Shows which threads use the CPU under the load of `bench.peers`: `python -m bench.where`.

It reads the kernel's counters, so it can measure the compiled build without slowing it down.
"""

import os
from contextlib import ExitStack
from statistics import median

import click
import psutil

from bench.peers import ours
from bench.peers.comparison import SIZES
from bench.peers.loads import Figures, life_cycles, passing_queue
from bench.peers.system import System
from bench.report.record import finish

TURN_COUNT, TURN_SECS = 3, 8.0
PARTS = (
    "leader's loop: requests, Raft, state machine",
    "two followers' loops: Raft, state machine",
    "threads of three nodes: LevelDB, syncs",
)


def _secs_by_part(system: System) -> list[float]:
    leader, *followers = [
        thread.user_time + thread.system_time
        for pid in system.pids
        for thread in psutil.Process(pid).threads()
        if thread.id == pid
    ]
    return [leader, sum(followers), system.cpu_secs() - leader - sum(followers)]


def _turn(system: System, size: int, turn_secs: float) -> Figures:
    """Microseconds for a life cycle, by part."""
    with passing_queue(system) as queue:
        before = _secs_by_part(system)
        figures = life_cycles(system, queue, size, turn_secs)
        spent = [now - then for now, then in zip(_secs_by_part(system), before, strict=True)]
    parts = {
        name: figures["nodes_us"] * secs / sum(spent)
        for name, secs in zip(PARTS, spent, strict=True)
    }
    parts["producers and workers"] = figures["clients_us"]
    whole = (os.cpu_count() or 1) * 1e6 / figures["rate"]
    return {**parts, "idle, and the rest of the machine": whole - sum(parts.values())}


@click.command(context_settings={"show_default": True})
@click.option("--secs", default=TURN_SECS, type=click.FloatRange(0.5), help="Length of a turn.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures in bench/results.")
def main(*, secs: float, keep: bool) -> None:
    """Measure the processor time of a life cycle, by process and thread."""
    with ExitStack() as stack:
        system = ours.start(stack, {})
        for size in SIZES:
            turns = [_turn(system, size, secs) for _ in range(TURN_COUNT)]
            parts = {name: round(median(one[name] for one in turns), 1) for name in turns[0]}
            finish("where", {"load": f"{size} B", "us": parts}, keep=keep)


if __name__ == "__main__":
    main()
