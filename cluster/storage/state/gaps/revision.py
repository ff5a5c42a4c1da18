"""Computes the gaps that the state will have after a write, before that write.

LevelDB does not say where deleted keys are. So one deletion in `SAMPLE_COUNT` is taken as a sample,
and the range between its neighbours becomes a gap. A run of deleted keys that is several times as
long has a sample, and is known. A gap grows when a key at its end is deleted, and is split by keys
that are written into it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import attrgetter
from zlib import crc32

from cluster.storage.state.gaps.cursor import DELETED_KEY_SECS, SLOW_SECS, Cursor
from cluster.storage.state.gaps.known import Gap, Mark

SAMPLE_COUNT = 64
# A part of a split gap is forgotten if it has no mark, and probably fewer deleted keys than this.
DELETED_COUNT_MIN = SAMPLE_COUNT
# Random ids split thousands of gaps in each batch, long after LevelDB has dropped their deleted
# keys. So if a batch splits more than this, it forgets those that a cursor passes quickly.
SPLIT_COUNT_MAX = 64
_QUICK_COUNT = round(SLOW_SECS / DELETED_KEY_SECS)
# Marks of one gap. If it gets more, neighbouring marks are joined.
GAP_MARK_COUNT_MAX = 128
# Together about 12 MiB. Beyond either, the half of the gaps with the fewest deleted keys goes.
GAP_COUNT_MAX = 16_384
MARK_COUNT_MAX = 65_536
# Keys that are sorted at once. It holds the interpreter lock for about a millisecond.
_SORTED_COUNT = 4_096


def samples_of(deleted: Sequence[bytes], number: int) -> Iterator[bytes]:
    """One in `SAMPLE_COUNT` of the keys that batch `number` deletes. They are sorted first, and
    each part has another start: keys of several kinds are deleted in turn, batch after batch."""
    for at in range(0, len(deleted), _SORTED_COUNT):
        start = crc32(b"%d %d" % (number, at)) % SAMPLE_COUNT
        yield from sorted(deleted[at : at + _SORTED_COUNT])[start::SAMPLE_COUNT]


class Revision:
    """Call `delete`, then `put`, then `trim`.

    `gaps`: the result. `changed`: `low` -> the gap, or None if it is gone."""

    def __init__(self, cursor: Cursor, deleted: Collection[bytes]) -> None:
        """`cursor` shows the state before the write, which deletes the keys `deleted`."""
        self._cursor = cursor
        self._deleted = frozenset(deleted)
        self.gaps = cursor.gaps.copy()
        self.changed: dict[bytes, Gap | None] = {}

    def delete(self, samples: Iterable[bytes], found: Iterable[Gap]) -> None:
        """Takes in the deletions. `found`: gaps that were found since the last write. They may be
        of an earlier state."""
        deleted = self._deleted
        if deleted:
            known = list(self.gaps.by_low.values())
            for key in sorted(deleted.intersection(map(attrgetter("low"), known))):
                self._gap_at(key)
            for key in sorted(deleted.intersection(map(attrgetter("high"), known))):
                self._gap_at(key)
        for key in samples:
            self._mark(self._gap_at(key), [(key, SAMPLE_COUNT)])
        for old in found:
            gap = self._gap_at(old.low + b"\0")
            if not gap.marks or gap.deleted_count < old.deleted_count:
                marks = [(min(key, gap.high), count) for key, count in old.marks]
                self._mark(gap, marks)
            else:
                self._put(gap)  # it has no record yet

    def _mark(self, gap: Gap, marks: list[Mark]) -> None:
        self._put(Gap(gap.low, gap.high, _few(sorted([*gap.marks, *marks]))))

    def _gap_at(self, key: bytes) -> Gap:
        """The gap with low < key <= high after the deletions. It replaces those that it covers."""
        cursor, deleted = self._cursor, self._deleted
        gap = self.gaps.before(key)
        if gap is not None and gap.low not in deleted and gap.high not in deleted:
            return gap
        # Where a known gap has an end that stays, the disk is not searched for that end.
        following = self.gaps.by_low.get(key) if key in deleted else None
        low = cursor.seek_before(key) if gap is None else gap.low
        if gap is not None and low in deleted:
            low = cursor.seek_before(low)
        while low in deleted:
            low = cursor.previous(low)
        known = following or gap
        high = key if known is None else known.high
        if known is None or high in deleted:
            high = cursor.seek(high)
        while high in deleted:
            high = cursor.next(high)
        covered = self.gaps.within(low, high)
        for one in covered:
            self._remove(one)
        gap = Gap(low, high, _few([mark for one in covered for mark in one.marks]))
        self._put(gap)
        return gap

    def put(self, keys: Iterable[bytes]) -> None:
        """Takes in the keys that are written."""
        inside: dict[bytes, list[bytes]] = {}
        before = self.gaps.before
        for key in keys if self.gaps.by_low else ():
            gap = before(key)
            if gap is not None and key != gap.high:
                inside.setdefault(gap.low, []).append(key)
        for low, some in inside.items():
            gap = self.gaps.by_low[low]
            self._remove(gap)
            if len(inside) > SPLIT_COUNT_MAX and gap.deleted_count < _QUICK_COUNT:
                continue
            for part in split(gap, some):
                self._put(part)

    def trim(self) -> None:
        """Keeps the number of gaps within its limit."""
        known = self.gaps.by_low.values()
        mark_count = sum(map(len, map(attrgetter("marks"), known)))
        if len(known) > GAP_COUNT_MAX or mark_count > MARK_COUNT_MAX:
            for gap in sorted(known, key=attrgetter("deleted_count"))[: len(known) // 2]:
                self._remove(gap)

    def _put(self, gap: Gap) -> None:
        self.gaps.put(gap)
        self.changed[gap.low] = gap

    def _remove(self, gap: Gap) -> None:
        self.gaps.remove(gap)
        self.changed[gap.low] = None


def _few(marks: list[Mark]) -> tuple[Mark, ...]:
    """Sorted marks; if they are too many, about half as many for the same deleted keys."""
    if len(marks) <= GAP_MARK_COUNT_MAX:
        return tuple(marks)
    least = 2 * sum(count for _, count in marks) // GAP_MARK_COUNT_MAX
    joined, waiting = [marks[0]], 0
    for key, count in marks[1:-1]:
        waiting += count
        if waiting >= least:
            joined.append((key, waiting))
            waiting = 0
    return (*joined, (marks[-1][0], marks[-1][1] + waiting))


def split(gap: Gap, keys: list[bytes]) -> list[Gap]:
    """The parts of a gap that are worth knowing after keys were written into it: those with marks.
    Between the first mark and the last, deleted keys may be spread like the new ones. If each part
    has enough of them then, all are kept."""
    first, last = gap.marks[0][0], gap.marks[-1][0]
    low = max((key for key in keys if key < first), default=gap.low)
    high = min((key for key in keys if key >= last), default=gap.high)
    ends = [low, *sorted(key for key in keys if first <= key < last), high]
    parts: dict[int, list[Mark]] = {}  # by the position of their `high`
    for mark in gap.marks:
        parts.setdefault(bisect_left(ends, mark[0], 1, len(ends) - 1), []).append(mark)
    share = gap.deleted_count // (len(ends) - 1)
    if share >= DELETED_COUNT_MIN and len(parts) < len(ends) - 1:
        # The parts with marks give up what the others get. Otherwise the estimate would grow
        # exponentially in a gap that is split and joined again and again.
        for marks in parts.values():
            marks[:] = [(key, count * len(parts) // (len(ends) - 1)) for key, count in marks]
        for at in range(1, len(ends)):
            if at not in parts:
                parts[at] = [(ends[at - 1] + b"\0", share // 2), (ends[at], share // 2)]
    return [Gap(ends[at - 1], ends[at], tuple(marks)) for at, marks in parts.items()]
