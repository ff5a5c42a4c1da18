"""Checks a history that an experiment has saved: `python -m chaos.checkers FILE`."""

import sys
import time
from collections import Counter
from pathlib import Path

import click

from chaos.checkers import CHECKERS, Evidence
from chaos.checkers.linear import linearizability
from chaos.history import History

# The maximum number of violations that are printed for each rule.
SHOWN_COUNT = 20


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--rate",
    nargs=2,
    type=float,
    default=(1.0, 1.0),
    help="Lowest and highest speed of cluster time, relative to real time.",
)
@click.option("--jumps", default=0.0, help="Seconds that clock jumps may add to cluster time.")
def main(file: Path, rate: tuple[float, float], jumps: float) -> None:
    """Check the history in FILE against all rules. The exit code is 1 if any is violated."""
    history = History.load(file)
    evidence = Evidence(history, clock_rate=rate, clock_jump_secs=jumps)
    outcomes = Counter(call.outcome for call in history.calls)
    print(f"{len(history.calls)} calls {dict(outcomes)}, {len(evidence.final.tasks)} tasks")
    violation_count = 0
    for check in CHECKERS:
        started = time.process_time()
        violations = list(check(evidence))
        secs = time.process_time() - started
        print(f"{check.__name__:22} {len(violations):6} broken {secs:8.3f} s")
        for violation in violations[:SHOWN_COUNT]:
            print(f"    {violation}")
        violation_count += len(violations)
    found = linearizability(evidence)
    print(f"searched {found.tasks} tasks in {found.steps} steps, {len(found.undecided)} undecided")
    sys.exit(1 if violation_count else 0)


if __name__ == "__main__":
    main()
