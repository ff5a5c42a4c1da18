"""Holds six hours of queue statistics in memory, and converts them to and from a file's bytes.

A `Point` describes one queue during one minute. A `Slot` holds the points of one minute: a point
for each of the busiest queues, and a point for the total of all queues. A `Series` is the list of
recent slots. `recorder.py` adds slots, and the server reads them to answer `GetHistory`.
"""

import zlib
from collections import deque
from collections.abc import Callable, Iterable
from struct import Struct
from typing import NamedTuple

import msgpack

from taskq.commands import GetHistory
from taskq.results import History, HistorySeries

SLOT_SECS = 60
# Six hours.
SLOT_COUNT = 360
# How many queues get their own point in a slot. A full series then takes about 8 MiB of memory.
QUEUE_COUNT_MAX = 200

# The name of the point for all queues together. No real queue has an empty name.
TOTAL = ""

# The file holds `_MAGIC`, a CRC-32, and then `[_FORMAT, slots]` as compressed msgpack.
_FORMAT = 1
_MAGIC = b"tqhi"
_U32 = (1 << 32) - 1
_point = Struct(">6I")
_crc = Struct(">I")


class Point(NamedTuple):
    """The statistics of one queue for one minute."""

    # The situation at the end of the minute.
    waiting: int
    running: int
    oldest_secs: int  # how long the oldest ready task had been waiting
    # Counts of events during the minute.
    submitted: int
    completed: int
    failed: int

    def pack(self) -> bytes:
        """Returns the point as 24 bytes. Each number is capped at the largest 32-bit value."""
        return _point.pack(*(min(number, _U32) for number in self))


_IDLE = Point(0, 0, 0, 0, 0, 0)


class Slot(NamedTuple):
    """The statistics of all queues for one minute."""

    wall_ms: int  # when the minute ended
    sequence: int  # the state machine's running count of tasks that became ready or scheduled
    points: dict[str, bytes]  # the packed `Point` of each queue, by name


class Series:
    """The last `SLOT_COUNT` minutes, the oldest first."""

    def __init__(self, slots: Iterable[Slot] = ()) -> None:
        self.slots = deque(slots, maxlen=SLOT_COUNT)

    def add(self, slot: Slot) -> None:
        """Appends a slot, but only if it is newer than the last slot.

        A new slot can have an older time if the clock was set back.
        """
        if not self.slots or slot.wall_ms > self.slots[-1].wall_ms:
            self.slots.append(slot)

    def answer(self, query: GetHistory, covers: Callable[[str], bool] | None) -> History:
        """Returns the history of the requested queues, or their total if the query names none.

        `covers(queue)` tells whether the caller may see a queue, and None allows all queues. Hidden
        queues appear idle, and are left out of the total.
        """
        slots = [slot for slot in self.slots if slot.wall_ms > query.since_wall_ms]
        names = query.queues or [TOTAL]
        series = []
        for name in names:
            if name == TOTAL and covers is not None:
                points = [_sum_of(slot, covers) for slot in slots]
            elif name == TOTAL or covers is None or covers(name):
                points = [_point_of(slot, name) for slot in slots]
            else:
                points = [_IDLE] * len(slots)
            # The reply has one list for each field of `Point`.
            columns = [list(column) for column in zip(*points, strict=True)]
            if not points:
                columns = [[] for _ in Point._fields]
            series.append(HistorySeries(name, *columns))
        return History(SLOT_SECS * 1000, [slot.wall_ms for slot in slots], series)


def _point_of(slot: Slot, name: str) -> Point:
    packed = slot.points.get(name)
    return _IDLE if packed is None else Point(*_point.unpack(packed))


def _sum_of(slot: Slot, covers: Callable[[str], bool]) -> Point:
    """Returns the total of the queues that `covers` allows."""
    points = [_point_of(slot, name) for name in slot.points if name != TOTAL and covers(name)]
    if not points:
        return _IDLE
    return Point(
        waiting=sum(point.waiting for point in points),
        running=sum(point.running for point in points),
        oldest_secs=max(point.oldest_secs for point in points),
        submitted=sum(point.submitted for point in points),
        completed=sum(point.completed for point in points),
        failed=sum(point.failed for point in points),
    )


def pack_slots(slots: Iterable[Slot]) -> bytes:
    """Returns the content of the history file. May be called from any thread."""
    packed = msgpack.packb([_FORMAT, [list(slot) for slot in slots]])
    content = zlib.compress(packed, level=1)
    return _MAGIC + _crc.pack(zlib.crc32(content)) + content


def unpack_slots(data: bytes) -> list[Slot]:
    """Parses the history file.

    A damaged file or an unknown format gives an empty list, because the history is not essential.
    """
    header_size = len(_MAGIC) + _crc.size
    content = data[header_size:]
    if data[:header_size] != _MAGIC + _crc.pack(zlib.crc32(content)):
        return []
    record = msgpack.unpackb(zlib.decompress(content))
    file_format = record[0]
    if file_format != _FORMAT:
        return []
    stored_slots = record[1]
    return [Slot(*fields) for fields in stored_slots]
