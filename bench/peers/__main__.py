"""Compares taskq with other brokers (peers), and prints tables followed by one line of JSON."""

import json
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import click

from bench.harness.earlier import ROOT, tree_of
from bench.peers import comparison, further, installed, ours
from bench.peers.tables import PARTS, tables
from bench.report.record import circumstances, save

_COUNT = click.IntRange(1)


@click.command(context_settings={"show_default": True})
@click.option("--only", multiple=True, type=click.Choice(PARTS), help="Only this table.")
@click.option("--rounds", default=3, type=_COUNT, help="Runs of each system under each load.")
@click.option("--secs", default=2.0, type=click.FloatRange(0.5), help="Length of a run of batches.")
@click.option("--against", multiple=True, help="A commit (pure Python) or folder to compare with.")
@click.option("--peers/--no-peers", default=True, help="Measure the other systems, too.")
@click.option(
    "--programs", default=installed.FOLDER, type=Path, help="Where the other systems are installed."
)
@click.option("--further", "is_further", is_flag=True, help="Run the taskq-only loads instead.")
@click.option("--waiting", default=1_000_000, type=_COUNT, help="With --further: the backlog.")
@click.option("--idle", default=1_000, type=_COUNT, help="With --further: idle workers.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures of an ordinary run.")
def main(
    *,
    only: tuple[str, ...],
    rounds: int,
    secs: float,
    against: tuple[str, ...],
    peers: bool,
    programs: Path,
    is_further: bool,
    waiting: int,
    idle: int,
    keep: bool,
) -> None:
    """Measure taskq, Celery on Redis, RabbitMQ and NATS JetStream in turns, on loopback."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the servers on SIGTERM, too.
    all_results = circumstances()
    shared = dict(all_results)

    def report(part: str, figures: dict[str, Any]) -> None:
        row = {**shared, "part": part, **figures}
        if keep and peers and not against:
            save("peers", row)
        print(*tables(row), sep="\n", flush=True)
        versions = all_results.get("versions", {}) | figures.get("versions", {})
        all_results.update(figures, versions=versions)

    if is_further:
        report("further", further.measure(rounds, secs, waiting, idle))
    else:
        with tempfile.TemporaryDirectory(prefix="taskq-peers-") as name:
            home = Path(name)
            others = dict(_tree_of(source, home) for source in against)
            trees = {ours.NAME: ROOT}
            for commit, tree in others.items():
                trees[f"{ours.NAME} at {commit}"] = tree
            peers_folder = programs.absolute() if peers else None
            for part, figures in comparison.measure(
                only or PARTS, trees, peers_folder, home, rounds, secs
            ):
                report(part, figures)
    print(json.dumps(all_results))


def _tree_of(source: str, home: Path) -> tuple[str, Path]:
    """Returns the commit and the source folder for a value of `--against`."""
    try:
        return tree_of(source, home)
    except subprocess.CalledProcessError:
        raise click.UsageError(f"--against: {source} is not a commit or a clone") from None


if __name__ == "__main__":
    main()
