"""Writes cluster time to the log while a deadline is pending and no other entry is written. So a
restart of all nodes loses only a little of the time that has passed. If only retention waits, a
mark every hour is enough, because it counts in days."""

from __future__ import annotations

from taskq.commands import Advance
from taskq.machine.machine import Machine
from taskq.machine.records.due import NEVER
from taskq.machine.schedules.memory import Schedules

# The most cluster time that a restart of all nodes may lose.
MARK_MS = 10_000
# The same if only retention waits.
AGE_MARK_MS = 3_600_000
# The smallest Advance. Only the entry's time stamp matters.
_MARK = Advance(1)


def propose(machine: Machine, elapsed_ms: int, wall_ms: int) -> Advance | None:
    """A mark if the log's cluster time is old and something waits for it."""
    return _MARK if elapsed_ms - machine.elapsed_ms >= _mark_ms(machine) else None


def wake_ms(machine: Machine, elapsed_ms: int, wall_ms: int) -> int:
    """How long until the log's cluster time is old."""
    return max(0, min(machine.elapsed_ms + _mark_ms(machine) - elapsed_ms, AGE_MARK_MS))


def _mark_ms(machine: Machine) -> int:
    """How old the log's cluster time may become."""
    if machine.next_due()[0] != NEVER or machine.state.memory(Schedules).next_wake() != NEVER:
        return MARK_MS
    kept = machine.runs(2) and machine.next_retention()[0] < NEVER
    return AGE_MARK_MS if kept else NEVER
