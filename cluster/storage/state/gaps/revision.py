"""Computes in advance how a write batch will change the state's gaps.

Scans skip the known gaps. A gap has *marks*, each of which is a key and an estimate of the deleted
keys near it.

LevelDB does not reveal where its deleted keys are. So one in every `SAMPLE_COUNT` deletions is
sampled, and the range between its surviving neighbours becomes a gap. A long run of deleted keys
almost always contains a sample. A gap grows when one of its ends is deleted, and is split when keys
are written into it.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import attrgetter
from zlib import crc32

from cluster.storage.state.gaps.cursor import DELETED_KEY_SECS, SLOW_SECS, Cursor
from cluster.storage.state.gaps.known import Gap, Mark

SAMPLE_COUNT = 64
# When a gap is split, a part without marks is kept only if it probably has this many deleted keys.
DELETED_COUNT_MIN = SAMPLE_COUNT
# If a batch writes into more gaps than this, small gaps are discarded instead of split. Tasks with
# random ids would otherwise keep splitting thousands of gaps. Those gaps are useless, because
# LevelDB has already compacted their deleted keys away.
SPLIT_COUNT_MAX = 64
# A gap with fewer deleted keys than this is small, because a scan crosses it quickly anyway.
_QUICK_COUNT = round(SLOW_SECS / DELETED_KEY_SECS)
# The maximum number of marks in one gap. Above it, neighbouring marks are merged.
GAP_MARK_COUNT_MAX = 128
# These limits keep the memory for all gaps to about 12 MiB. If either is exceeded, half of the gaps
# are discarded, starting with the smallest.
GAP_COUNT_MAX = 16_384
MARK_COUNT_MAX = 65_536
# The number of keys to sort at a time. That holds the interpreter lock for about a millisecond.
_SORTED_COUNT = 4_096


def samples_of(deleted: Sequence[bytes], number: int) -> Iterator[bytes]:
    """Yields one in every `SAMPLE_COUNT` of the keys that batch `number` deletes.

    Different kinds of keys are deleted in a repeating pattern, so a fixed stride could always miss
    one kind. Each chunk of keys is therefore sorted, and sampled from a pseudo-random offset.
    """
    for offset in range(0, len(deleted), _SORTED_COUNT):
        start = crc32(b"%d %d" % (number, offset)) % SAMPLE_COUNT
        yield from sorted(deleted[offset : offset + _SORTED_COUNT])[start::SAMPLE_COUNT]


class Revision:
    """Computes the gaps after one write. Call `delete`, `put` and `trim`, in that order."""

    def __init__(self, cursor: Cursor, deleted: Collection[bytes]) -> None:
        """Takes a cursor on the state before the write, and the keys that the write deletes."""
        self._cursor = cursor
        self._deleted = frozenset(deleted)
        self.gaps = cursor.gaps.copy()  # the result
        # The changed gaps by their `low` key. None means that the gap was removed.
        self.changed: dict[bytes, Gap | None] = {}

    def delete(self, samples: Iterable[bytes], found: Iterable[Gap]) -> None:
        """Extends the gaps whose ends are deleted, and creates gaps around the sampled keys.

        Also adds the gaps in `found`, which a search has discovered since the last write. Their
        ends are determined again, because they may be outdated.
        """
        deleted = self._deleted
        if deleted:
            known = list(self.gaps.by_low.values())
            # `_gap_at` replaces a gap that loses one of its ends with a wider gap.
            for key in sorted(deleted.intersection(map(attrgetter("low"), known))):
                self._gap_at(key)
            for key in sorted(deleted.intersection(map(attrgetter("high"), known))):
                self._gap_at(key)
        for key in samples:
            # Each sample stands for `SAMPLE_COUNT` deleted keys.
            self._mark(self._gap_at(key), [(key, SAMPLE_COUNT)])
        for found_gap in found:
            gap = self._gap_at(found_gap.low + b"\0")  # the smallest possible key after `low`
            if not gap.marks or gap.deleted_count < found_gap.deleted_count:
                # Add the search's estimate. The gap may have shrunk, so keep the marks within it.
                marks = [(min(key, gap.high), count) for key, count in found_gap.marks]
                self._mark(gap, marks)
            else:
                self._put(gap)  # lists the gap in `changed`, because it is not stored yet

    def _mark(self, gap: Gap, marks: list[Mark]) -> None:
        all_marks = sorted([*gap.marks, *marks])
        self._put(Gap(gap.low, gap.high, _limit_marks(all_marks)))

    def _gap_at(self, key: bytes) -> Gap:
        """Returns the gap with `low < key <= high` after the deletions, creating it if necessary.

        A new gap replaces the gaps that it covers, and inherits their marks.
        """
        cursor = self._cursor
        deleted = self._deleted
        gap = self.gaps.before(key)
        if gap is not None and gap.low not in deleted and gap.high not in deleted:
            return gap
        # If `key` is the deleted `low` end of a known gap, the new gap will include that gap.
        gap_after_key = self.gaps.by_low.get(key) if key in deleted else None
        # Find `low`, the nearest surviving key below. The ends of known gaps save disk reads.
        if gap is None:
            low = cursor.seek_before(key)
        elif gap.low in deleted:
            low = cursor.seek_before(gap.low)
        else:
            low = gap.low
        while low in deleted:
            low = cursor.previous(low)
        # Find `high`, the nearest surviving key at or above `key`.
        upper_gap = gap_after_key or gap  # the known gap that reaches furthest beyond `key`
        high = key if upper_gap is None else upper_gap.high
        if upper_gap is None or high in deleted:
            high = cursor.seek(high)
        while high in deleted:
            high = cursor.next(high)
        covered = self.gaps.within(low, high)
        for old_gap in covered:
            self._remove(old_gap)
        gap = Gap(low, high, _limit_marks([mark for old_gap in covered for mark in old_gap.marks]))
        self._put(gap)
        return gap

    def put(self, keys: Iterable[bytes]) -> None:
        """Splits the gaps into which these keys are written."""
        if not self.gaps.by_low:
            return
        keys_by_gap: dict[bytes, list[bytes]] = {}
        find_gap = self.gaps.before
        for key in keys:
            gap = find_gap(key)
            if gap is not None and key != gap.high:  # overwriting a gap's end does not split it
                keys_by_gap.setdefault(gap.low, []).append(key)
        for low, new_keys in keys_by_gap.items():
            gap = self.gaps.by_low[low]
            self._remove(gap)
            if len(keys_by_gap) > SPLIT_COUNT_MAX and gap.deleted_count < _QUICK_COUNT:
                continue  # discard this small gap instead of splitting it
            for part in split(gap, new_keys):
                self._put(part)

    def trim(self) -> None:
        """Discards the smaller half of the gaps if there are too many gaps or marks."""
        known = self.gaps.by_low.values()
        mark_count = sum(map(len, map(attrgetter("marks"), known)))
        if len(known) > GAP_COUNT_MAX or mark_count > MARK_COUNT_MAX:
            smallest_first = sorted(known, key=attrgetter("deleted_count"))
            for gap in smallest_first[: len(known) // 2]:
                self._remove(gap)

    def _put(self, gap: Gap) -> None:
        self.gaps.put(gap)
        self.changed[gap.low] = gap

    def _remove(self, gap: Gap) -> None:
        self.gaps.remove(gap)
        self.changed[gap.low] = None


def _limit_marks(marks: list[Mark]) -> tuple[Mark, ...]:
    """Merges neighbours in a sorted list of marks if there are too many, keeping the total."""
    if len(marks) <= GAP_MARK_COUNT_MAX:
        return tuple(marks)
    # Aim for half the maximum number of marks. The first and the last mark keep their keys.
    count_per_mark = 2 * sum(count for _, count in marks) // GAP_MARK_COUNT_MAX
    merged = [marks[0]]
    pending_count = 0
    for key, count in marks[1:-1]:
        pending_count += count
        if pending_count >= count_per_mark:
            merged.append((key, pending_count))
            pending_count = 0
    last_key, last_count = marks[-1]
    return (*merged, (last_key, last_count + pending_count))


def split(gap: Gap, keys: list[bytes]) -> list[Gap]:
    """Splits a gap at newly written keys, and returns the parts that are worth keeping.

    A part with marks is always kept. An unmarked part is kept if it lies between marked parts, and
    the parts have at least `DELETED_COUNT_MIN` deleted keys on average.
    """
    first, _ = gap.marks[0]  # the key of the first mark
    last, _ = gap.marks[-1]
    # `ends` lists the parts' boundaries: part `i` runs from `ends[i - 1]` to `ends[i]`. Parts that
    # lie wholly before the first mark or after the last mark are left out.
    low = max((key for key in keys if key < first), default=gap.low)
    high = min((key for key in keys if key >= last), default=gap.high)
    ends = [low, *sorted(key for key in keys if first <= key < last), high]
    part_count = len(ends) - 1
    parts: dict[int, list[Mark]] = {}  # each part's marks, by the part's number
    for mark in gap.marks:
        # Find the part that contains the mark's key. Parts are numbered from 1 to `part_count`.
        index = bisect_left(ends, mark[0], 1, part_count)
        parts.setdefault(index, []).append(mark)
    share = gap.deleted_count // part_count
    if share >= DELETED_COUNT_MIN and len(parts) < part_count:
        # Each unmarked part is about to get an average share of the deleted keys. Scale the marked
        # parts down, so that the total stays the same. Otherwise the estimate would grow
        # exponentially in a gap that is split and joined repeatedly.
        for marks in parts.values():
            marks[:] = [(key, count * len(parts) // part_count) for key, count in marks]
        for index in range(1, len(ends)):
            if index not in parts:
                # Give the unmarked part its share: half at its start, and half at its end.
                parts[index] = [(ends[index - 1] + b"\0", share // 2), (ends[index], share // 2)]
    return [Gap(ends[index - 1], ends[index], tuple(marks)) for index, marks in parts.items()]
