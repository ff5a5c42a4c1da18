"""Compares the cost of async workflows between versions: `python -m bench.workflows.coroutines`.

The loads run on the test broker, so the figures are processor time without a network or a disk.
A difference between two versions looks larger here than on a cluster.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import click

from bench.harness.earlier import ROOT, tree_of

_PROGRAM = Path(__file__).parent / "programs" / "coroutines.py"


@click.command(context_settings={"show_default": True})
@click.option("--against", required=True, help="A commit or folder that takes turns with this one.")
@click.option("--rounds", default=5, type=click.IntRange(1), help="Runs of each version.")
def main(against: str, rounds: int) -> None:
    """Print the median processor time of each load, and its ratio to the other version's."""
    with tempfile.TemporaryDirectory(prefix="taskq-coroutines-") as home:
        name, other = tree_of(against, Path(home))
        pairs = [(_measure(ROOT), _measure(other)) for _ in range(rounds)]
    for load in pairs[0][0]:
        ours = statistics.median(pair[0][load] for pair in pairs)
        theirs = statistics.median(pair[1][load] for pair in pairs)
        click.echo(f"{load:32}{ours:6.3f} s, at {name} {theirs:6.3f} s: {ours / theirs:.2f} x")


def _measure(tree: Path) -> dict[str, float]:
    environment = {**os.environ, "PYTHONPATH": str(tree), "TASKQ_BUILD": "pure"}
    output = subprocess.check_output([sys.executable, "-P", _PROGRAM], env=environment)
    seconds: dict[str, float] = json.loads(output)
    return seconds


if __name__ == "__main__":
    main()
