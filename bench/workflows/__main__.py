"""Runs the workflow benchmarks, and prints tables followed by one line of JSON."""

import json
import signal
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import click

from bench.harness.earlier import ROOT, tree_of
from bench.peers import ours
from bench.peers.comparison import in_turns, medians_of
from bench.peers.loads import life_cycles
from bench.report.record import circumstances, save
from bench.workflows import sleepers, systems
from bench.workflows.tables import CELERY, DBOS, OURS, PARTS, TEMPORAL, tables

_COUNT = click.IntRange(1)
# Groups of loads that share their servers. Each has the loads, the other systems to compare with,
# and a source path that exists only in the versions of taskq that support these loads.
_GROUPS = (
    (("steps", "fan-out"), (DBOS, CELERY, TEMPORAL), "taskq/workflows"),
    (("talking",), (TEMPORAL,), "taskq/app/values.py"),
    (("waits",), (), "taskq/workflows"),
)
# The load "plain" runs this many times per round, because its effect is smaller than the noise.
_PLAIN_TURNS = 5


@click.command(context_settings={"show_default": True})
@click.option("--only", multiple=True, type=click.Choice(PARTS), help="Only this table.")
@click.option("--rounds", default=3, type=_COUNT, help="Runs of each system under each load.")
@click.option("--against", multiple=True, help="A commit (pure Python) or folder to compare with.")
@click.option("--peers/--no-peers", default=True, help="Measure the other systems, too.")
@click.option(
    "--programs", default=systems.FOLDER, type=Path, help="Where the other systems are installed."
)
@click.option("--sleepers", "count", default=1_000_000, type=_COUNT, help="Sleeping workflows.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures of an ordinary run.")
def main(
    *,
    only: tuple[str, ...],
    rounds: int,
    against: tuple[str, ...],
    peers: bool,
    programs: Path,
    count: int,
    keep: bool,
) -> None:
    """Measure workflows on taskq, DBOS, Celery and Temporal in turns, on loopback."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the servers on SIGTERM, too.
    if "plain" in only and not against:
        raise click.UsageError("--only plain needs --against: a version without workflows")
    parts = only or [part for part in PARTS if part != "plain" or against]
    shared = circumstances()
    rows = []
    folder = programs.absolute() if peers else None
    with tempfile.TemporaryDirectory(prefix="taskq-workflows-") as home:
        others = dict(tree_of(source, Path(home)) for source in against)
        trees = {OURS: ROOT} | {f"{OURS} at {name}": tree for name, tree in others.items()}
        for part, figures in _measure(parts, rounds, trees, folder, count):
            rows.append({**shared, "part": part, **figures})
            if keep and peers and not against:
                save("workflows", rows[-1])
            print(*tables(rows[-1]), sep="\n", flush=True)
    print(json.dumps({row["part"]: row for row in rows}))


def _measure(
    parts: Collection[str], rounds: int, trees: Mapping[str, Path], peers: Path | None, count: int
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Runs the selected parts, and yields the name and the results of each.

    `trees` has the source folder of each version of taskq. `peers` is the folder in which the other
    systems are installed, or None to skip them. `count` is the number of sleeping workflows.
    """
    for loads, rivals, required_path in _GROUPS:
        if wanted := [load for load in loads if load in parts]:
            with ExitStack() as stack:
                supported = {
                    name: tree for name, tree in trees.items() if (tree / required_path).exists()
                }
                running = _start(stack, supported, peers if rivals else None, rivals)
                versions = {name: program.version for name, program in running.items()}
                for load in wanted:
                    turns = {name: partial(program.run, load) for name, program in running.items()}
                    yield load, {"versions": versions, "figures": medians_of(turns, rounds)}
    if "sleepers" in parts:
        yield "sleepers", sleepers.measure(count, rounds)
    if "plain" in parts:
        with ExitStack() as stack:
            nodes = [ours.start_from(stack, name, tree) for name, tree in trees.items()]
            figures = in_turns(nodes, _PLAIN_TURNS * rounds, partial(life_cycles, size=100, secs=2))
        versions = {system.name: system.version for system in nodes}
        yield "plain", {"versions": versions, "figures": figures}


def _start(
    stack: ExitStack, trees: Mapping[str, Path], peers: Path | None, rivals: Sequence[str]
) -> dict[str, systems.Program]:
    """Starts each system with its program, and returns the programs by name."""
    if peers is not None:
        systems.check(peers, rivals)
    running = {name: systems.on_taskq(stack, tree) for name, tree in trees.items()}
    if peers is not None:
        running |= systems.start_peers(stack, peers, rivals)
    return running


if __name__ == "__main__":
    main()
