"""Runs random workflows under faults, and checks their side effects."""

import argparse
import logging
import sys
from collections import defaultdict

from chaos.effects.checks import problems
from chaos.effects.play import play
from chaos.effects.programs import draw


def main() -> int:
    """Runs the command. Returns 1 if a promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m chaos.effects", description=__doc__)
    parser.add_argument("--seeds", default="0:200", metavar="A:B", help="run the seeds A to B-1")
    parser.add_argument("--seed", type=int, help="run one seed, and print its program and trace")
    arguments = parser.parse_args()
    logging.disable(logging.CRITICAL)  # the programs fail on purpose
    if arguments.seed is not None:
        return show(arguments.seed)
    return sweep(range(*map(int, arguments.seeds.split(":"))))


def show(seed: int) -> int:
    """Prints a seed's program, faults and trace, omitting lines that a replay only repeats."""
    program = draw(seed)
    print(program.source)
    print(f"laps={program.laps}, replay={program.replays}")
    for event in program.schedule:
        print(f"at {event.place}: {event.kind} {event.text}")
    outcome = play(program)
    shown = set()
    for line in outcome.trace:
        text = f"{line.kind:9}{line.what:24}{line.value!s:.60}".rstrip()
        if line.kind == "run":
            suffix = " (lost)" if line.run in outcome.lost else ""
            print(f"\nrun of {line.what}{suffix}")
        elif line.kind not in ("got", "saw") or text not in shown:
            print("    " if line.run else "  ! ", text, sep="")
        shown.add(text)
    print(f"\n{outcome.state}: {outcome.result}")
    violations = problems(program, outcome)
    print("\n".join(violations) or "All promises were kept.")
    return 1 if violations else 0


def sweep(seeds: range) -> int:
    """Runs the seeds, and prints which of them violate each rule. Returns the exit code."""
    broken: dict[str, list[int]] = defaultdict(list)
    for seed in seeds:
        program = draw(seed)
        violations = problems(program, play(program))
        # Each violation begins with the name of its rule and a colon.
        for rule in {violation.partition(":")[0] for violation in violations}:
            broken[rule].append(seed)
    for rule, failed in sorted(broken.items()):
        print(f"{rule}: {len(failed)} seeds, such as {', '.join(map(str, failed[:10]))}")
    failed_count = len({seed for failed in broken.values() for seed in failed})
    print(f"{failed_count} of {len(seeds)} seeds broke a promise.")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
