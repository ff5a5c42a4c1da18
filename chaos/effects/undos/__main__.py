"""Runs random workflows with declared undos under faults, and checks their side effects."""

import argparse
import logging
import sys
from collections import Counter

from chaos.effects.programs import Event
from chaos.effects.undos.checks import problems
from chaos.effects.undos.play import play
from chaos.effects.undos.programs import Program, draw
from chaos.record import append
from chaos.stamp import stamp


def main() -> int:
    """Runs the command. Returns 1 if a promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m chaos.effects.undos", description=__doc__)
    parser.add_argument("--seeds", default="0:200", metavar="A:B", help="run the seeds A to B-1")
    parser.add_argument("--seed", type=int, help="run one seed, and print its program and trace")
    parser.add_argument(
        "--everywhere", choices=["kill", "cancel"], help="add this fault at each place in turn"
    )
    parser.add_argument("--keep", action="store_true", help="record the sweep in chaos/results/")
    arguments = parser.parse_args()
    logging.disable(logging.CRITICAL)  # The programs fail on purpose.
    if arguments.seed is not None:
        return show(arguments.seed, arguments.everywhere)
    seeds = range(*map(int, arguments.seeds.split(":")))
    return sweep(seeds, arguments.everywhere, keep=arguments.keep)


def variants(seed: int, fault: str | None) -> list[Program]:
    """Returns the programs to run for a seed.

    Without `fault`, there is one program. Otherwise, there is a copy for each point that the
    program reaches, with the fault injected at that point.
    """
    program = draw(seed)
    if fault is None:
        return [program]
    events = [Event(place, fault) for place in sorted(play(program).places)]
    return [program._replace(schedule=[*program.schedule, event]) for event in events]


def show(seed: int, fault: str | None) -> int:
    """Prints the source and trace of the first variant that fails, or else of the last."""
    programs = variants(seed, fault)
    while True:
        program = programs.pop(0)
        outcome = play(program)
        violations = problems(program, outcome)
        if violations or not programs:
            break
    print(program.source)
    print(f"replay={program.replays}")
    for line in outcome.trace:
        print(f"{line.kind:9}{line.owner} {line.item} {line.detail:.160}")
    for owner, ending in outcome.endings.items():
        print(f"{owner}: {ending.state}")
    print("\n".join(violations) or "All promises were kept.")
    return 1 if violations else 0


def sweep(seeds: range, fault: str | None, *, keep: bool) -> int:
    """Prints each seed that breaks a promise, and how often each kind of line has occurred."""
    counts: Counter[str] = Counter()
    broken: dict[int, str] = {}
    for seed in seeds:
        for program in variants(seed, fault):
            try:
                outcome = play(program)
            except Exception as error:
                error.add_note(f"This happened in seed {seed}.")
                raise
            counts["play"] += 1
            counts.update(line.kind for line in outcome.trace)
            violations = problems(program, outcome)
            if violations:
                broken[seed] = violations[0]
                print(f"seed {seed}: {violations[0]}", flush=True)
                break
    print(", ".join(f"{kind}: {count}" for kind, count in sorted(counts.items())))
    print(f"{len(broken)} of {len(seeds)} seeds broke a promise.")
    if keep:
        row = {"seeds": len(seeds), "counts": counts, "broken": broken, "violations": len(broken)}
        append("undos", {**stamp(), **row})
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
