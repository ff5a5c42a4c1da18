"""Computes a task's *position*, the fixed sort key by which searches order tasks in time.

A position is a 6-byte stamp followed by the task's id.

An id is *timely* if it begins with a time close to the task's submission, as a fresh UUIDv7 does.
Timely ids already sort by time, so they need no separate index.

    stamp of a timely id:   2 * (milliseconds in the id) + 1
    stamp of any other id:  2 * (milliseconds of the submission)

The added 1 marks a timely id. It also makes a timely id sort after the other ids of the same
millisecond. That order is right because a task is submitted only after its id was created.
"""

from typing import Final

from taskq.machine.records.id_records import ID_SIZE, MOMENT_SIZE

POSITION_SIZE: Final[int] = MOMENT_SIZE + ID_SIZE
# The time in a timely id is at most EARLY_MS before the submission, and at most LATE_MS after it.
EARLY_MS: Final = 2_000
LATE_MS: Final = 500
# The last millisecond that a stamp can hold, in the year 6429.
_MS_MAX: Final = (1 << 47) - 1


def _from_u48(data: bytes) -> int:
    """Decodes the first six bytes as an integer. When compiled, `int.from_bytes` is slower."""
    return data[0] << 40 | data[1] << 32 | data[2] << 24 | data[3] << 16 | data[4] << 8 | data[5]


def is_timely(task_id: bytes, submitted_wall: int) -> bool:
    """Returns whether an id begins with a time close to `submitted_wall`."""
    id_ms = _from_u48(task_id)
    return submitted_wall - EARLY_MS <= id_ms <= submitted_wall + LATE_MS and id_ms < _MS_MAX


def position_of(task_id: bytes, submitted_wall: int) -> bytes:
    """Returns the position of a task."""
    if is_timely(task_id, submitted_wall):
        return timely_position(task_id)
    return start_of(submitted_wall) + task_id


def timely_position(task_id: bytes) -> bytes:
    """Returns the position of an id, assuming that the id is timely."""
    return (2 * _from_u48(task_id) + 1).to_bytes(MOMENT_SIZE, "big") + task_id


def start_of(wall: int) -> bytes:
    """Returns a bound that sorts just before all positions of the millisecond `wall`."""
    clamped_ms = min(max(wall, 0), _MS_MAX)
    return (2 * clamped_ms).to_bytes(MOMENT_SIZE, "big")


def submitted_at(position: bytes) -> int | None:
    """Returns the submission time stored in a position, or None if the id is timely."""
    stamp = _from_u48(position)
    if stamp & 1:  # an odd stamp belongs to a timely id
        return None
    return stamp >> 1


def timely_end(position: bytes) -> bytes:
    """Converts an exclusive upper bound on positions to the same bound on timely ids.

    `position` may also be a result of `start_of`.
    """
    wall = submitted_at(position)
    if wall is None:
        return position[MOMENT_SIZE:]  # the timely id itself
    return wall.to_bytes(MOMENT_SIZE, "big")
