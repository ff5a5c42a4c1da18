"""Runs the speed benchmarks, and prints the figures, ratios and a line of JSON for each."""

import signal
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import click

from bench.harness.versions import trees_of
from bench.peers import installed
from bench.report.markdown import Row
from bench.report.record import circumstances, finish
from bench.report.speed import print_figures
from bench.speed import clusters, programs
from bench.speed.catch_up import catch_up
from bench.speed.idle import idle
from bench.speed.one_at_a_time import one_at_a_time
from bench.speed.plan import Plan
from bench.speed.shapes import BATCHES
from bench.workflows import systems
from bench.workflows.tables import TEMPORAL

# The benchmarks by name, ordered from the quickest to the slowest.
_PARTS: dict[str, Callable[[Plan], Row]] = {
    "imports": programs.imports,
    "idle": idle,
    "loop": programs.loop,
    "one-at-a-time": one_at_a_time,
    "asks": programs.asks,
    "children": programs.children,
    **{part: partial(clusters.large_batches, part) for part in BATCHES},
    "aged": clusters.aged,
    "many-queues": clusters.many_queues,
    "catch-up": catch_up,
}


@click.command(context_settings={"show_default": True})
@click.option("--only", multiple=True, type=click.Choice(list(_PARTS)), help="Only this part.")
@click.option("--against", help="A commit (pure Python) or folder to compare with.")
@click.option("--rounds", default=3, type=click.IntRange(1), help="Turns of each system.")
@click.option("--secs", default=8.0, type=click.FloatRange(0.5), help="Length of a cluster's turn.")
@click.option("--scale", default=1.0, type=click.FloatRange(0.01, 1), help="Shrinks the loads.")
@click.option("--peers/--no-peers", default=True, help="Measure the other systems, too.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures of an ordinary run.")
def main(
    *,
    only: tuple[str, ...],
    against: str | None,
    rounds: int,
    secs: float,
    scale: float,
    peers: bool,
    keep: bool,
) -> None:
    """Measure a cluster that is in use, in turns with another version and with other systems."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the servers on SIGTERM, too.
    parts = only or tuple(_PARTS)
    if peers and any(part == "aged" or part in BATCHES for part in parts):
        installed.check(installed.FOLDER, [installed.RABBITMQ, installed.NATS])
    if peers and "asks" in parts:
        systems.check(systems.FOLDER, [TEMPORAL])
    shared = circumstances()
    with tempfile.TemporaryDirectory(prefix="taskq-speed-") as home:
        trees = trees_of(against, Path(home))
        if against:
            _, shared["against"] = trees
        plan = Plan(trees, peers, rounds, secs, scale)
        for part in parts:
            row = {**shared, "part": part, "secs": secs, **_PARTS[part](plan)}
            finish("speed", row, keep=keep and peers and scale == 1 and not against)
            print_figures(row)


if __name__ == "__main__":
    main()
