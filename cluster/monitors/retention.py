"""Retention: deletes ended tasks and dead letters that are too old or exceed their byte limits.

A person may still want to redrive a dead letter. So `warning` tells before any are deleted.
"""

from __future__ import annotations

from taskq.commands import GetStats, Retain
from taskq.machine.machine import Machine

# The longest time between two checks, even if no task is due earlier.
LOOK_MS = 60_000
# Tasks are deleted this much later than they are due, so that one entry deletes several.
COLLECT_MS = 1_000
# The warning begins this long before the oldest dead letter is too old.
WARN_MS = 86_400_000
# The warning begins at this share of the byte limit of dead letters.
WARN_PERCENT = 80
# An entry deletes at least so many tasks, and as many forgotten ids. That takes some milliseconds
# even if each of them must be read from the disk.
PIECE_COUNT = 200


class Pace:
    """Keeps each `Retain` as small as the load allows: twice the tasks that came or started since
    the last one. So retention keeps up, and works off a backlog without holding up requests."""

    def __init__(self) -> None:
        self._submitted = self._claimed = 0

    def propose(self, machine: Machine, elapsed_ms: int, wall_ms: int) -> Retain | None:
        """As `propose`."""
        command = propose(machine, elapsed_ms, wall_ms)
        if command is None:
            return None
        counters = machine.state.counters
        count = max(counters.submitted - self._submitted, counters.claimed - self._claimed)
        self._submitted, self._claimed = counters.submitted, counters.claimed
        return Retain(min(max(2 * count, PIECE_COUNT), command.limit))


def propose(machine: Machine, elapsed_ms: int, wall_ms: int) -> Retain | None:
    """A `Retain` if a task is too old or a byte limit is exceeded."""
    due_ms, over = machine.next_retention()
    now_ms = machine.age_ms(elapsed_ms, wall_ms)
    return Retain() if over or due_ms + COLLECT_MS <= now_ms else None


def wake_ms(machine: Machine, elapsed_ms: int, wall_ms: int) -> int:
    """How long until something is due; at most `LOOK_MS`."""
    due_ms, over = machine.next_retention()
    now_ms = machine.age_ms(elapsed_ms, wall_ms)
    return 0 if over else max(0, min(due_ms + COLLECT_MS - now_ms, LOOK_MS))


def warning(machine: Machine) -> str:
    """A warning about dead letters, or empty."""
    size, size_max = machine.ask(GetStats()).dead_size, machine.settings.dead_size_max
    if size > size_max:
        return (
            "dead letters exceed dead_letter_max_bytes: the oldest are deleted. Redrive or delete"
            " some (`taskq dead`), or raise the limit"
        )
    if size * 100 >= size_max * WARN_PERCENT:
        return (
            f"dead letters use more than {WARN_PERCENT} % of dead_letter_max_bytes. Above the"
            f" limit the oldest are deleted. Redrive or delete some (`taskq dead`), or raise the"
            f" limit"
        )
    now_ms = machine.age_ms(machine.elapsed_ms, machine.wall_ms)
    if machine.next_dead_drop_ms() - now_ms <= WARN_MS:
        return (
            "the oldest dead letters will reach dead_letter_retention_days within a day and be"
            " deleted. Redrive them if they are still needed (`taskq dead redrive --all`)"
        )
    return ""
