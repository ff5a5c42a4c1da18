"""Computes the gaps that the state will have after a write, before that write.

LevelDB does not say where deleted keys are. So one deletion in `SAMPLE_COUNT` is taken as a sample,
and the range between its neighbours becomes a gap. A run of deleted keys that is several times as
long has a sample, and is known. A gap grows when a key at its end is deleted, and is split by keys
that are written into it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import pairwise
from operator import attrgetter
from zlib import crc32

from cluster.storage.gaps.cursor import Cursor
from cluster.storage.gaps.known import END, START, Gap

SAMPLE_COUNT = 64
# A part of a split gap with fewer deleted keys is forgotten.
DELETED_COUNT_MIN = SAMPLE_COUNT // 2
# About 6 MiB. With more gaps, the half with the fewest deleted keys is forgotten.
GAP_COUNT_MAX = 16_384
# Keys that are sorted at once. It holds the interpreter lock for about a millisecond.
_SORTED_COUNT = 4_096
# The bytes of a key that count for its distance from another.
_DISTANCE_SIZE = 256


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
            self._count(self._gap_at(key), SAMPLE_COUNT, key, key)
        for old in found:
            gap = self._gap_at(old.low + b"\0")
            self._count(gap, max(old.deleted_count - gap.deleted_count, 0), gap.low, gap.high)

    def _count(self, gap: Gap, count: int, first: bytes, last: bytes) -> None:
        first, last = min(gap.first, first), max(gap.last, last)
        self._put(Gap(gap.low, gap.high, gap.deleted_count + count, first, last))

    def _gap_at(self, key: bytes) -> Gap:
        """The gap with low < key <= high after the deletions. It replaces those that it covers."""
        cursor, deleted = self._cursor, self._deleted
        gap = self.gaps.before(key)
        if gap is not None and gap.low not in deleted and gap.high not in deleted:
            return gap
        low = cursor.seek_before(key)
        while low in deleted:
            low = cursor.previous(low)
        high = cursor.seek(key)
        while high in deleted:
            high = cursor.next(high)
        covered = self.gaps.within(low, high)
        for one in covered:
            self._remove(one)
        count = sum(one.deleted_count for one in covered)
        first = min((one.first for one in covered), default=END)
        last = max((one.last for one in covered), default=START)
        gap = Gap(low, high, count, first, last)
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
            for part in split(gap, some):
                self._put(part)

    def trim(self) -> None:
        """Keeps the number of gaps within its limit."""
        if len(self.gaps.by_low) > GAP_COUNT_MAX:
            by_count = sorted(self.gaps.by_low.values(), key=attrgetter("deleted_count"))
            for gap in by_count[: -GAP_COUNT_MAX // 2]:
                self._remove(gap)

    def _put(self, gap: Gap) -> None:
        self.gaps.put(gap)
        self.changed[gap.low] = gap

    def _remove(self, gap: Gap) -> None:
        self.gaps.remove(gap)
        self.changed[gap.low] = None


def split(gap: Gap, keys: list[bytes]) -> list[Gap]:
    """The parts of a gap that are worth knowing after keys were written into it.

    The deleted keys may be spread like the new ones, or evenly over all possible keys. Each part
    gets the greater of both estimates."""
    low = max((key for key in keys if key <= gap.first), default=gap.low)
    high = min((key for key in keys if key > gap.last), default=gap.high)
    among = sorted(key for key in keys if gap.first < key <= gap.last)
    if not among:
        return [gap._replace(low=low, high=high)]
    ends, edges = [low, *among, high], [gap.first, *among, gap.last]
    numbers = [int.from_bytes(key[:_DISTANCE_SIZE].ljust(_DISTANCE_SIZE, b"\0")) for key in edges]
    # The distance for each deleted key.
    step = max((numbers[-1] - numbers[0]) // max(gap.deleted_count, 1), 1)
    share = gap.deleted_count // (len(among) + 1)
    counts = (max((right - left) // step, share) for left, right in pairwise(numbers))
    return [
        Gap(ends[at], ends[at + 1], count, edges[at], edges[at + 1])
        for at, count in enumerate(counts)
        if count >= DELETED_COUNT_MIN
    ]
