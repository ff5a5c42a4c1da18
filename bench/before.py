"""`python -m bench.before`: what plain tasks cost nodes now, against nodes of an earlier commit.

Three clusters take turns under the loads of `bench.peers`, all with today's client: the earlier
commit, the last commit as pure Python, and this folder as it is built.
"""

from __future__ import annotations

import json
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import click

from bench.harness.earlier import ROOT, cluster_of, export
from bench.peers import ours
from bench.peers.comparison import in_turns
from bench.peers.loads import life_cycles, submits
from bench.report.record import circumstances, save


@click.command(help=__doc__, context_settings={"show_default": True})
@click.argument("commit", default="3f17f6a")
@click.option("--rounds", default=7, type=click.IntRange(1), help="Turns of each cluster.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures in bench/results.")
def main(commit: str, rounds: int, keep: bool) -> None:
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskq-before-")))
        trees = {"before": export(commit, home / "a"), "pure": export("HEAD", home / "b")}
        systems = [
            ours.system_of(stack.enter_context(cluster_of(tree)))._replace(name=name)
            for name, tree in {**trees, "built": ROOT}.items()
        ]
        row = {
            **circumstances(),
            "before": commit,
            "build": systems[-1].version,
            "life_cycles": in_turns(systems, rounds, partial(life_cycles, size=100, secs=3.0)),
            "submits": in_turns(systems, rounds, lambda _, queue: submits(queue, 1, 1.0)),
        }
    print(json.dumps(row))
    if keep:
        save("before", row)


if __name__ == "__main__":
    main()
