"""Models wall time when all members' clocks are wrong (`cluster/replication/raft/clock.py`).

The rule: the log's wall time advances with the leader's monotonic clock. If a majority's clocks are
far behind it, it goes back to them at once. If they are far ahead, it follows only after they have
run steadily for the period `HOLD`, counted while a leader was awake. Retention uses cluster time,
and never the calendar.

State: how far the clocks and the log's wall time are from the true calendar, how long the clocks
have run steadily, a task that waits for a date, and the age of a finished record. All clocks are
set at the same moment, to any of three calendars: the true one, one far behind, one far ahead.
Nodes may be down for a tick, the leader may sleep, or another may take over.

Bound: eight ticks, clocks set three times, a hold of two ticks, a record kept for four.

A task may only start before its date if the clocks have been steadily wrong for the whole hold.
While the clocks are right, no task starts early. Once they have been right for the hold, the log's
wall time must be right. No record may be deleted early.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from chaos.models.explore import Broken, Step

TICKS = 8
SETTINGS = 3
HOLD = 2
KEPT = 4
# Further than all ticks together, so that no calendar is mistaken for another.
FAR = 20
CALENDARS = (-FAR, 0, FAR)
DATE = 5


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    BELIEVED_AT_ONCE = "a jump forward is followed at once"
    NEVER_BACK = "the log's wall time never goes back"
    BACK_AFTER_HOLD = "a jump backward is also followed only after the hold"
    NEVER_FORWARD = "a jump forward is never followed"
    SECOND_JUMP_COUNTS = "a second jump does not restart the hold"
    SLEEP_COUNTS = "time in which the leader slept counts as part of the hold"
    AGE_BY_CALENDAR = "retention uses the log's wall time"


class State(NamedTuple):
    """`clocks`, `wall`: from the true calendar; `held`: ticks of the hold; `jump`: the calendar
    that is being held; `even`: ticks in which a leader was awake since the clocks were set, `calm`:
    the same since anything went wrong (both at most `HOLD` + 1)."""

    tick: int
    clocks: int
    wall: int
    held: int
    jump: int | None
    even: int
    calm: int
    settings: int
    waits: bool  # the task for `DATE`
    age: int  # of the record in cluster time; -1: dropped


class Model:
    """One cluster whose members' clocks are set together."""

    milestones = frozenset({"tick", "set", "down", "sleep", "elect", "start", "drop"})

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant = variant
        self.ticks = TICKS + 2 * wider

    def initial(self) -> Iterator[State]:
        """A new cluster has no calendar but that of its clocks, right or wrong."""
        for clocks in CALENDARS:
            yield State(0, clocks, clocks, 0, None, HOLD, 0, SETTINGS, True, 0)

    def broken(self, state: State) -> str | None:
        """Whether the log's wall time is late: it follows clocks that have been right for long."""
        if state.clocks == 0 and state.calm > HOLD and state.wall != 0:
            return f"the clocks are right, and the log's wall time is off by {state.wall}"
        return None

    def steps(self, state: State) -> Iterator[Step[State]]:
        """Time passes in one of three ways, clocks are set, a leader follows another; and what is
        due by then may happen."""
        yield from self._due(state)
        if state.tick < self.ticks:
            after = state._replace(tick=state.tick + 1)
            older = after._replace(age=state.age + (state.age >= 0))
            yield Step("tick", "", self._look(older, awake=1))
            # Nobody counts the time of an outage: the log's wall time falls behind.
            down = after._replace(wall=state.wall - 1, held=0, jump=None, calm=0)
            yield Step("down", "", down, fault=True)
            asleep = state.held + 1 if self.variant is Variant.SLEEP_COUNTS else state.held
            yield Step("sleep", "", after._replace(held=asleep, calm=0), fault=True)
        if state.settings:
            for clocks in CALENDARS:
                if clocks != state.clocks:
                    left = state.settings - 1
                    after = state._replace(clocks=clocks, even=0, calm=0, settings=left)
                    yield Step("set", f"to {clocks:+d}", self._look(after, awake=0), fault=True)
        if state.held or state.jump is not None:
            after = state._replace(held=0, jump=None, calm=0)
            yield Step("elect", "another leader", after, fault=True)

    def _look(self, state: State, awake: int) -> State:
        """The leader compares the log's wall time with the clocks."""
        variant, ahead = self.variant, state.clocks - state.wall
        even, calm = (min(ticks + awake, HOLD + 1) for ticks in (state.even, state.calm))
        state = state._replace(even=even, calm=calm)
        if abs(ahead) < FAR // 2:  # an outage, or nothing
            return state._replace(wall=state.clocks, held=0, jump=None)
        if ahead < 0 and variant is Variant.NEVER_BACK:
            return state._replace(held=0, jump=None)
        at_once = ahead < 0 and variant is not Variant.BACK_AFTER_HOLD
        if at_once or variant is Variant.BELIEVED_AT_ONCE:
            return state._replace(wall=state.clocks, held=0, jump=None)
        held = state.held + awake
        if state.jump != state.clocks:
            seen = state.jump is not None
            held = held if seen and variant is Variant.SECOND_JUMP_COUNTS else 0
        if held >= HOLD and variant is not Variant.NEVER_FORWARD:
            return state._replace(wall=state.clocks, held=0, jump=None)
        return state._replace(held=min(held, HOLD), jump=state.clocks)

    def _due(self, state: State) -> Iterator[Step[State]]:
        true = state.tick
        if state.waits and true + state.wall >= DATE:
            early = true < DATE
            if early and state.clocks == 0:
                yield Step("start", "", Broken("the clocks are right, and a task starts early"))
            elif early and state.even < HOLD:
                sentence = f"a task starts early, {state.even} ticks after the clocks were set"
                yield Step("start", "", Broken(sentence))
            else:
                yield Step("start", "", state._replace(waits=False))
        by_calendar = self.variant is Variant.AGE_BY_CALENDAR
        age = true + state.wall if by_calendar else state.age
        if state.age >= 0 and age >= KEPT:
            if true < KEPT:
                yield Step("drop", "", Broken(f"a record is dropped after {true} ticks"))
            else:
                yield Step("drop", "", state._replace(age=-1))
