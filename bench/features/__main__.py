"""Measures single features on one node: `python -m bench.features [--against ../before]`."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import click

from bench.harness.earlier import cluster_of
from bench.harness.versions import trees_of
from bench.peers.comparison import medians_of
from bench.peers.loads import Figures
from bench.report import features
from bench.report.record import finish

_PROGRAM = Path(__file__).with_name("program.py")
# The number of tasks or models in each load. `search` reads all the tasks that are stored.
_COUNTS = {
    "search": 20_000,
    "listing": 20_000,
    "table": 300,
    "cancel": 1_000,
    "results": 2_000,
    "models": 3_000,
    "zoned-models": 3_000,
    "nested-models": 3_000,
    "django": 300,
}


@click.command(context_settings={"show_default": True})
@click.option("--only", multiple=True, type=click.Choice(list(_COUNTS)), help="Only this load.")
@click.option("--against", help="A commit (pure Python) or folder to compare with.")
@click.option("--rounds", default=3, type=click.IntRange(1), help="Turns of each version.")
@click.option("--scale", default=1.0, type=click.FloatRange(0.1, 10), help="Multiplies the loads.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures of an ordinary run.")
def main(
    *, only: tuple[str, ...], against: str | None, rounds: int, scale: float, keep: bool
) -> None:
    """Measure searches, listings, cancellations, results, models and a Django transaction."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the nodes on SIGTERM, too.
    counts = {load: round(count * scale) for load, count in _COUNTS.items()}
    chosen = [load for load in counts if not only or load in only]
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskq-features-")))
        versions = {}
        for name, tree in trees_of(against, home).items():
            cluster = stack.enter_context(cluster_of(tree, count=1))
            (node,) = cluster.brokers.values()
            versions[name] = partial(_run, tree, home, cluster.url, node.pid)
            if {"search", "listing", "table"}.intersection(chosen):
                versions[name]("fill", counts["search"])
        loads = {}
        for load in chosen:
            turns = {name: partial(run, load, counts[load]) for name, run in versions.items()}
            loads[load] = {"count": counts[load], "figures": medians_of(turns, rounds)}
    is_ordinary = not only and not against and scale == 1
    features.print_figures(finish("features", {"loads": loads}, keep=keep and is_ordinary))


def _run(tree: Path, home: Path, url: str, node_pid: int, load: str, count: int) -> Figures:
    """Runs one turn in a new process, on the sources in `tree`."""
    command = [sys.executable, str(_PROGRAM), load, str(count), url, str(node_pid)]
    variables = {**os.environ, "PYTHONPATH": str(tree)}
    figures: Figures = json.loads(subprocess.check_output(command, cwd=home, env=variables))
    return figures and {**figures, "rate": 1000 * count / figures["ms"]}


if __name__ == "__main__":
    main()
