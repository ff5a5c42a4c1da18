"""Reads and writes the pairs of a state, and keeps its gaps in step.

Any thread may read, one writes, and one searches (`search`). They share no lock: what one thread
has published is replaced, never changed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice

from cluster.storage.leveldb.batches import batch_key
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.gaps.cursor import DELETED_KEY_SECS, SLOW_SECS, Cursor
from cluster.storage.state.gaps.known import END, START, Gap, Gaps
from cluster.storage.state.gaps.reader import Lookup
from cluster.storage.state.gaps.records import GapRecords
from cluster.storage.state.gaps.revision import Revision, samples_of
from cluster.storage.state.state_records import DATA

# For at least this many keys an iterator is cheaper than single reads.
ITERATED_COUNT = 8
# Keys that one `search` walks for a survey: about a millisecond.
SURVEY_COUNT = 1_000
# Slow moves that wait for `search`.
_SLOW_COUNT_MAX = 1_000


@dataclass(slots=True)
class _Moment:
    """The gaps of the state after one batch."""

    number: int
    gaps: Gaps


class GapKeeper:
    """Scans a state without walking its known gaps, and finds new ones.

    Keys are those of the database. Reads raise DataDamaged and StorageFailed.
    """

    def __init__(self, database: OrderedStore, number: int) -> None:
        """`number`: of the last batch."""
        self._db = database
        self._records = GapRecords(number)
        # The present moment, and during a write the next one.
        self._moments: tuple[_Moment, ...] = (_Moment(number, self._records.load(database)),)
        self._slow: deque[bytes] = deque(maxlen=_SLOW_COUNT_MAX)  # where slow moves ended
        self._found: deque[Gap] = deque()  # by `search`, for the next write
        self._surveyed_to = DATA

    @contextmanager
    def _reading(self) -> Iterator[tuple[Cursor, _Moment]]:
        """A cursor, and the moment that it shows."""
        while True:
            moments = self._moments
            with self._db.reading() as pairs:
                if moments is not self._moments:
                    continue  # a write began or ended meanwhile
                moment = moments[-1]
                if len(moments) > 1:
                    pairs.seek(batch_key(moment.number))
                    if not pairs.valid() or pairs.key() != batch_key(moment.number):
                        moment = moments[0]
                yield Cursor(pairs, moment.gaps, self._db.clock, self._slow.append), moment
                return

    def iterate(self, start: bytes, stop: bytes) -> Generator[tuple[bytes, bytes]]:
        """Pairs with start <= key < stop in ascending order, as they are at the first step."""
        with self._reading() as (cursor, _):
            key = cursor.seek(start, stop)
            while key < stop:
                yield key, cursor.value()
                key = cursor.next(key, stop)

    def iterate_back(self, start: bytes, stop: bytes) -> Generator[tuple[bytes, bytes]]:
        """The same in descending order."""
        with self._reading() as (cursor, _):
            key = cursor.seek_before(stop) if start < stop else START
            while key >= start:
                yield key, cursor.value()
                key = cursor.previous(key)

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        """The values of several keys; None for those that are absent. Many keys are read with one
        iterator; `reader.py` says why."""
        if len(wanted) < ITERATED_COUNT:
            return [self._db.get(key) for key in wanted]
        with self.lookup() as lookup:
            found = {key: lookup.get(key) for key in sorted(wanted)}
        return [found[key] for key in wanted]

    @contextmanager
    def lookup(self) -> Iterator[Lookup]:
        """Opens an iterator for reads of single keys, as they are now."""
        with self._reading() as (cursor, _):
            yield Lookup(cursor)

    @contextmanager
    def writing(
        self, number: int, written: Iterator[bytes], deleted: Sequence[bytes]
    ) -> Iterator[dict[bytes, bytes | None]]:
        """Around the write of batch `number`, which puts and deletes these keys. Gives the records
        that the batch must have as well; None deletes. After an error in the block nothing more may
        be written."""
        found = [self._found.popleft() for _ in range(len(self._found))]
        with self._reading() as (cursor, moment):
            revision = Revision(cursor, deleted)
            revision.delete(samples_of(deleted, number), found)
        revision.put(written)
        revision.trim()
        following = _Moment(number, revision.gaps)
        self._moments = (moment, following)
        yield dict(self._records.changes(number, revision.changed))
        self._moments = (following,)

    @property
    def wants_search(self) -> bool:
        """Whether `search` has work."""
        return bool(self._slow) or not self._records.is_surveyed

    def search(self) -> None:
        """One step of the search for gaps that are not known: where a move was slow, and everywhere
        in a state that an older version has written. It may block for long."""
        if not self._slow and not self._records.is_surveyed:
            pairs = self.iterate(self._surveyed_to, END)
            walked = [key for key, _ in islice(pairs, SURVEY_COUNT)]
            pairs.close()
            self._surveyed_to = walked[-1] if len(walked) == SURVEY_COUNT else END
        for key in sorted({self._slow.popleft() for _ in range(len(self._slow))}):
            self._measure(key)
        if self._surveyed_to == END:
            self._records.is_surveyed = True

    def _measure(self, key: bytes) -> None:
        """Remembers the range before a key as a gap if LevelDB needs long to pass it."""
        with self._reading() as (cursor, moment):
            if cursor.gaps.before(key) is not None:
                return
            cursor.on_slow = lambda _: None
            high = cursor.seek(key)
            # Processor time: a move is also slow if it waits for the interpreter lock.
            began = self._db.work_clock()
            low = cursor.previous(high)
            secs = self._db.work_clock() - began
        if secs > SLOW_SECS:
            half = int(secs / DELETED_KEY_SECS) // 2
            gap = Gap(low, high, ((low + b"\0", half), (high, half)))
            gaps = moment.gaps.copy()
            gaps.put(gap)
            moment.gaps = gaps
            self._found.append(gap)
