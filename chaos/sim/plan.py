"""Generates the faults of a simulation in advance, for `faults.py` to inject.

The plan is plain data, so it can be shortened and replayed.
"""

import random
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any

FAULT_COUNT = (12, 20)
FIRST_SECS, LAST_SECS = 4.0, 56.0
# So many come while the cluster is founded.
EARLY_CHANCE = 0.05
MEMBER_HUNTS = frozenset({"rush", "learner", "leaving", "departing"})
# They make up a situation about the present leader.
HUNTS = MEMBER_HUNTS | {
    *("rivals", "rivals damaged", "usurp", "amnesia", "late answers"),
    *("lone copies", "lone copies damaged", "forgetful majority"),
}
# Kind -> how often it is drawn.
WEIGHTS = {
    "kill": 4,
    "kill majority": 1,
    "kill all": 1,
    "power": 4,
    "power majority": 1,
    "power all": 2,
    "power all without witness": 1,
    "crash while opening": 1,
    "power in a volume": 3,
    "stop": 2,
    "pause": 2,
    "isolate": 2,
    "isolate one way": 2,
    "one way": 2,
    "one way to clients": 1,
    "split": 1,
    "large value": 1,
    "narrow wires": 2,
    "slow wire": 1,
    "slow machine": 1,
    "break": 2,
    "slow disk": 1,
    "failing disk": 2,
    "full disk": 1,
    "low disk": 1,
    "low disk majority": 1,
    "low disk all": 1,
    "read errors": 2,
    "read errors all": 2,
    "old disk": 2,
    "wipe": 2,
    "damage": 3,
    "rivals": 1,
    "rivals damaged": 1,
    "usurp": 1,
    "amnesia": 1,
    "late answers": 1,
    "lone copies": 1,
    "lone copies damaged": 1,
    "forgetful majority": 2,
    "rush": 1,
    "learner": 1,
    "leaving": 1,
    "departing": 1,
    "founding": 1,
    "transfer": 2,
    "members": 2,
    "burden": 1,
    "clock jump": 2,
    "clock rate": 1,
    "clocks": 2,
}

# Where the members change all the time, down to a single one whose disk must not be lost.
MEMBERS_WEIGHTS = {
    kind: 8 if kind == "members" else weight
    for kind, weight in WEIGHTS.items()
    if kind not in HUNTS - MEMBER_HUNTS and kind != "founding"
}
FEW_MEMBERS_WEIGHTS = {
    kind: weight
    for kind, weight in MEMBERS_WEIGHTS.items()
    if kind not in {"wipe", "old disk", "damage", "power all without witness"}
}

# Where a crash loses what was acknowledged, a majority may not crash at once.
LAZY_WEIGHTS = {
    kind: weight
    for kind, weight in WEIGHTS.items()
    if kind
    in {
        *("kill", "power", "stop", "pause", "isolate", "isolate one way", "one way", "slow wire"),
        *("slow machine", "break", "slow disk", "failing disk", "full disk", "wipe", "transfer"),
        *("burden", "one way to clients", "large value", "narrow wires"),
        *("clock jump", "clock rate", "clocks", "old disk", "read errors", "read errors all"),
        *("low disk", "low disk majority", "low disk all"),
    }
}

# The share of seeds in which one member is slow at applying entries, and for how long it is.
SLOW_MEMBER_CHANCE = 0.5
SLOW_MEMBER_SECS = (12.0, 30.0)
# The faults that may take the lead from the leader while that member is behind.
LEADER_CHANGES = ("kill", "power", "stop", "isolate", "transfer")
LEADER_CHANGE_SECS = 2.0


@dataclass(frozen=True)
class Fault:
    """`who`: 0 the leader, else one of the followers in turn; `number`: what else it needs, drawn
    from 0 to 2^32."""

    at: float
    kind: str
    who: int
    secs: float
    number: int

    def as_list(self) -> list[Any]:
        """For JSON."""
        return list(asdict(self).values())


def draw(chance: random.Random, weights: Mapping[str, int] = WEIGHTS) -> list[Fault]:
    """The faults of a run, in the order of their moments."""
    kinds, chances = list(weights), list(weights.values())
    faults = [
        Fault(
            round(_moment(chance), 3),
            chance.choices(kinds, chances)[0],
            chance.choice((0, 0, 1, 2, 3, 4)),
            round(chance.choice((0.05, 0.3, 1.0, 3.0, 8.0)) * chance.uniform(0.5, 1.5), 3),
            chance.getrandbits(32),
        )
        for _ in range(chance.randint(*FAULT_COUNT))
    ]
    # A cluster is founded once, and hunts begin with one that leads.
    faults = [replace(one, at=0.0) if one.kind == "founding" else one for one in faults]
    hunts = [replace(one, who=0) if one.kind in HUNTS else one for one in faults]
    return sorted(hunts, key=lambda fault: fault.at)


def draw_slow_member(chance: random.Random) -> list[Fault]:
    """Returns the faults that make one member fall behind in applying, or an empty list.

    The list includes a fault of the leader, so that the slow member may be elected while it is
    behind. These faults are added to those of `draw`.
    """
    if chance.random() >= SLOW_MEMBER_CHANCE:
        return []
    secs = round(chance.uniform(*SLOW_MEMBER_SECS), 3)
    begins_at = round(chance.uniform(FIRST_SECS, LAST_SECS - secs), 3)
    who = chance.choice((0, 1, 2, 3, 4))
    changes_at = round(begins_at + secs * chance.uniform(0.3, 0.7), 3)
    change = chance.choice(LEADER_CHANGES)
    return [
        Fault(begins_at, "slow applying", who, secs, chance.getrandbits(32)),
        Fault(changes_at, change, 0, LEADER_CHANGE_SECS, chance.getrandbits(32)),
    ]


def _moment(chance: random.Random) -> float:
    if chance.random() < EARLY_CHANCE:
        return chance.uniform(0.0, FIRST_SECS)
    return chance.uniform(FIRST_SECS, LAST_SECS)
