"""The position of a task in the order of time: `<stamp 6> <id 16>`. It never changes.

Most ids are *timely*: they begin with a millisecond close to that of their submit, as a UUIDv7
does. Their stamp is made of that millisecond, so their positions are in the order of the ids and
need no index of their own. The stamp of any other id is made of the time of its submit.

A stamp is twice the milliseconds, plus 1 for a timely id: such an id was made before its submit, so
within a millisecond it is the newer one.
"""

from __future__ import annotations

from typing import Final

from taskq.machine.records.id_records import ID_SIZE, MOMENT_SIZE

POSITION_SIZE: Final[int] = MOMENT_SIZE + ID_SIZE
# How much earlier and later than its submit the time in a timely id may be.
EARLY_MS: Final = 2_000
LATE_MS: Final = 500
# The last millisecond that a stamp can hold, in the year 6429.
_MS_MAX: Final = (1 << 47) - 1


def _ms_of(data: bytes) -> int:
    """As `int.from_bytes` of the first six bytes, which compiled code would have to call."""
    return data[0] << 40 | data[1] << 32 | data[2] << 24 | data[3] << 16 | data[4] << 8 | data[5]


def is_timely(task_id: bytes, submitted_wall: int) -> bool:
    """Whether an id begins with a millisecond that is close to that of its submit."""
    made = _ms_of(task_id)
    return submitted_wall - EARLY_MS <= made <= submitted_wall + LATE_MS and made < _MS_MAX


def position_of(task_id: bytes, submitted_wall: int) -> bytes:
    """The position of a task."""
    if is_timely(task_id, submitted_wall):
        return timely_position(task_id)
    return start_of(submitted_wall) + task_id


def timely_position(task_id: bytes) -> bytes:
    """The position that an id has if it is timely."""
    return (2 * _ms_of(task_id) + 1).to_bytes(MOMENT_SIZE, "big") + task_id


def start_of(wall: int) -> bytes:
    """What is less than all positions of a millisecond, and greater than all earlier ones."""
    return (2 * min(max(wall, 0), _MS_MAX)).to_bytes(MOMENT_SIZE, "big")


def submitted_at(position: bytes) -> int | None:
    """The time of the submit, if the position tells it."""
    stamp = _ms_of(position)
    return None if stamp & 1 else stamp >> 1


def timely_end(position: bytes) -> bytes:
    """Timely ids are before a position, or a `start_of`, exactly if they are less than this."""
    wall = submitted_at(position)
    return position[MOMENT_SIZE:] if wall is None else wall.to_bytes(MOMENT_SIZE, "big")
