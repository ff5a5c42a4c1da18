"""The last hours of the queues, minute by minute: in memory, and as bytes for a file.

    slot       one minute: how much waited and ran, how old the oldest was, what was done
    total      all queues together; beside it the busiest ones, each by itself

Bounded: so many minutes, and so many queues in each.
"""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Callable, Iterable
from struct import Struct
from typing import Any, NamedTuple

import msgpack

from taskq.commands import GetHistory
from taskq.results import History, HistorySeries

SLOT_SECS = 60
# Six hours.
SLOT_COUNT = 360
# Queues with numbers of their own in a minute: 200 in each take some 8 MiB of memory.
QUEUE_COUNT_MAX = 200

# The name under which all queues stand together: no queue has it.
TOTAL = ""

_FORMAT = 1
_MAGIC = b"tqhi"
_U32 = (1 << 32) - 1
_point = Struct(">6I")
_crc = Struct(">I")


class Point(NamedTuple):
    """A queue in one minute. `oldest_secs`: how long its oldest ready task had waited."""

    waiting: int
    running: int
    oldest_secs: int
    submitted: int
    completed: int
    failed: int

    def pack(self) -> bytes:
        """24 bytes; what is too large is cut."""
        return _point.pack(*(min(number, _U32) for number in self))


_IDLE = Point(0, 0, 0, 0, 0, 0)


class Slot(NamedTuple):
    """One minute, which ended at `wall_ms`. `sequence`: that of the state then, which tells when
    tasks became ready. `points`: queue -> packed `Point`."""

    wall_ms: int
    sequence: int
    points: dict[str, bytes]


class Series:
    """The last `SLOT_COUNT` minutes, the oldest first."""

    def __init__(self, slots: Iterable[Slot] = ()) -> None:
        self.slots = deque(slots, maxlen=SLOT_COUNT)

    def add(self, slot: Slot) -> None:
        """The next minute. One that is not later than the last is left out: a clock was set."""
        if not self.slots or slot.wall_ms > self.slots[-1].wall_ms:
            self.slots.append(slot)

    def answer(self, question: GetHistory, covers: Callable[[str], bool] | None) -> History:
        """The minutes since a time. `covers`: which queues the asker may know of; None: all."""
        slots = [slot for slot in self.slots if slot.wall_ms > question.since_wall_ms]
        names = question.queues or [TOTAL]
        series = []
        for name in names:
            if name == TOTAL and covers is not None:
                points = [_sum_of(slot, covers) for slot in slots]
            elif name == TOTAL or covers is None or covers(name):
                points = [_point_of(slot, name) for slot in slots]
            else:
                points = [_IDLE] * len(slots)
            columns = [list(column) for column in zip(*points, strict=True)] or [[]] * 6
            series.append(HistorySeries(name, *columns))
        return History(SLOT_SECS * 1000, [slot.wall_ms for slot in slots], series)


def _point_of(slot: Slot, name: str) -> Point:
    packed = slot.points.get(name)
    return _IDLE if packed is None else Point(*_point.unpack(packed))


def _sum_of(slot: Slot, covers: Callable[[str], bool]) -> Point:
    """The queues together that a key may know of."""
    points = [_point_of(slot, name) for name in slot.points if name != TOTAL and covers(name)]
    if not points:
        return _IDLE
    columns = dict(zip(Point._fields, zip(*points, strict=True), strict=True))
    oldest_secs = max(columns.pop("oldest_secs"))
    return Point(**{name: sum(column) for name, column in columns.items()}, oldest_secs=oldest_secs)


def pack_slots(slots: Iterable[Slot]) -> bytes:
    """The content of a file. May run in any thread."""
    content = zlib.compress(msgpack.packb([_FORMAT, [list(slot) for slot in slots]]), 1)
    return _MAGIC + _crc.pack(zlib.crc32(content)) + content


def unpack_slots(data: bytes) -> list[Slot]:
    """The slots of a file; none if it is damaged or of another format: nothing depends on them."""
    head = len(_MAGIC) + _crc.size
    content = data[head:]
    if data[:head] != _MAGIC + _crc.pack(zlib.crc32(content)):
        return []
    known: Any = msgpack.unpackb(zlib.decompress(content))
    if known[0] != _FORMAT:
        return []
    return [Slot(*fields) for fields in known[1]]
