"""Warns early that the limit of queues will be reached."""

from __future__ import annotations

from taskq.limits import QUEUE_COUNT_MAX
from taskq.machine.machine import Machine

# This duty proposes nothing. The runner checks its warning in any case.
LOOK_MS = 60_000
# The warning begins at this share of the limit.
WARN_PERCENT = 80


def propose(_: Machine, __: int, ___: int) -> None:
    """Nothing: the state machine makes room by itself."""


def wake_ms(_: Machine, __: int, ___: int) -> int:
    """`LOOK_MS`."""
    return LOOK_MS


def warning(machine: Machine) -> str:
    """A warning about the number of queues, or empty."""
    count = machine.lasting_queue_count()
    if count * 100 < QUEUE_COUNT_MAX * WARN_PERCENT:
        return ""
    text = f"more than {WARN_PERCENT} % of the maximum of {QUEUE_COUNT_MAX} queues are in use"
    if machine.makes_room_for_queues:
        return f"{text}. At the maximum, submits to new queues are refused"
    return (
        f"{text}, including empty ones. At the maximum, submits to new queues are refused. Delete"
        " empty queues with `taskq queues delete NAME`. After `taskq cluster upgrade` they are"
        " replaced automatically"
    )
