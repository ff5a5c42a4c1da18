"""Generates random asyncio programs, as trees that `interpreter.py` executes."""

import itertools
import random
from typing import NamedTuple


class Node(NamedTuple):
    """A piece of work, or a way to combine its `parts`."""

    kind: str
    name: str
    # How long it takes, or may take, in the units of `play.py`.
    length: int
    parts: list[Node]


class Tier(NamedTuple):
    """Kinds of nodes, without and with parts. A kind that is repeated is more likely."""

    leaves: str
    joins: str


# Each tier adds to those before it.
TIERS = {
    "steps": Tier(
        "step step step thread flaky fail child nap signal limited",
        "seq seq gather group race room catch",
    ),
    "timers": Tier("sleep sleep", "wait_for timeout poll shield scope"),
    "threads": Tier("to_thread to_thread hooked stubborn", "wait_all"),
    "cleanups": Tier("tidy tidy lingering hooked", "as_completed"),
    # No runtime can replay a wake from outside. This tier shows that the oracle can fail.
    "foreign": Tier("foreign foreign", ""),
}
_DEPTH = 3


def generate(seed: int, tier: str) -> Node:
    """Returns the program that a seed gives in this tier."""
    chance, numbers = random.Random(seed), itertools.count()
    included = list(TIERS.values())[: list(TIERS).index(tier) + 1]
    leaves = [kind for one in included for kind in one.leaves.split()]
    joins = [kind for one in included for kind in one.joins.split()]

    def node(depth: int) -> Node:
        name, length = f"n{next(numbers)}", chance.choice([1, 2, 3, 5, 8])
        if depth == 0 or (depth < _DEPTH and chance.random() < 0.3):
            return Node(chance.choice(leaves), name, length, [])
        kind, part_count = chance.choice(joins), chance.choice([2, 2, 3])
        return Node(kind, name, 2 * length, [node(depth - 1) for _ in range(part_count)])

    return Node("catch", "top", 0, [node(_DEPTH)])


def has_kind(node: Node, kind: str) -> bool:
    """Whether a node, or one below it, is of this kind."""
    return node.kind == kind or any(has_kind(part, kind) for part in node.parts)
