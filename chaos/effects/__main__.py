"""python -m chaos.effects --seeds 0:2000, or --seed 7 for one with its program and its trace."""

from __future__ import annotations

import argparse
import logging
import sys
from collections import defaultdict

from chaos.effects.checks import problems
from chaos.effects.play import play
from chaos.effects.programs import draw


def main() -> int:
    """Returns 1 if a promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m chaos.effects", description=__doc__)
    parser.add_argument("--seeds", default="0:200", metavar="A:B", help="from A to before B")
    parser.add_argument("--seed", type=int, help="show this one")
    arguments = parser.parse_args()
    logging.disable(logging.CRITICAL)  # the programs fail on purpose
    if arguments.seed is not None:
        return show(arguments.seed)
    return sweep(range(*map(int, arguments.seeds.split(":"))))


def show(seed: int) -> int:
    """Prints a seed's program, schedule and trace. What a replay sees again is left out."""
    program = draw(seed)
    print(program.source)
    print(f"laps={program.laps}, replay={program.replays}")
    for event in program.schedule:
        print(f"at {event.place}: {event.kind} {event.text}")
    outcome, shown = play(program), set()
    for line in outcome.trace:
        text = f"{line.kind:9}{line.what:24}{line.value!s:.60}".rstrip()
        if line.kind == "run":
            print(f"\nrun of {line.what}{' (lost)' * (line.run in outcome.lost)}")
        elif line.kind not in ("got", "saw") or text not in shown:
            print("    " if line.run else "  ! ", text, sep="")
        shown.add(text)
    print(f"\n{outcome.state}: {outcome.result}")
    found = problems(program, outcome)
    print("\n".join(found) or "All promises were kept.")
    return int(bool(found))


def sweep(seeds: range) -> int:
    """Prints, for each broken rule, how many seeds break it and the first of them."""
    broken: dict[str, list[int]] = defaultdict(list)
    for seed in seeds:
        program = draw(seed)
        for rule in {one.partition(":")[0] for one in problems(program, play(program))}:
            broken[rule].append(seed)
    for rule, failed in sorted(broken.items()):
        print(f"{rule}: {len(failed)} seeds, such as {', '.join(map(str, failed[:10]))}")
    failed_count = len({seed for failed in broken.values() for seed in failed})
    print(f"{failed_count} of {len(seeds)} seeds broke a promise.")
    return int(bool(broken))


if __name__ == "__main__":
    sys.exit(main())
