"""Scans the state efficiently by tracking its gaps.

LevelDB steps over deleted keys one by one, so scans skip the known gaps instead. Most gaps are
recorded by the write that creates them. `search` finds the rest, by examining the places where a
scan was slow. Older versions of taskq recorded no gaps. If such a version wrote the state, `search`
also does a *survey*: it scans all keys once, to find the slow places.

Any thread may read, one thread writes, and one thread searches. They need no lock, because a shared
set of gaps is never modified, only replaced.
"""

from collections import deque
from collections.abc import Generator, Iterable, Iterator, Sequence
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

# To read this many keys or more, one iterator is cheaper than a separate `get` for each key.
ITERATED_COUNT = 8
# The number of keys that each `search` surveys. This takes about a millisecond.
SURVEY_COUNT = 1_000
# The maximum number of slow places that wait to be examined by `search`.
_SLOW_COUNT_MAX = 1_000


@dataclass(slots=True)
class _GapVersion:
    """The known gaps as of the write batch with this `number`."""

    number: int
    gaps: Gaps


class GapKeeper:
    """Provides scans that skip known gaps, and keeps those gaps up to date.

    All keys are raw database keys, including their prefix. Reads raise `DataDamaged` or
    `StorageFailed` on a disk error.
    """

    def __init__(self, database: OrderedStore, number: int) -> None:
        """Loads the stored gaps. `number` is the number of the last write batch."""
        self._db = database
        self._records = GapRecords(number)
        # The current gaps. During a write, a second item holds the gaps after that write.
        self._versions: tuple[_GapVersion, ...] = (
            _GapVersion(number, self._records.load(database)),
        )
        self._slow: deque[bytes] = deque(maxlen=_SLOW_COUNT_MAX)  # the upper ends of slow ranges
        self._found: deque[Gap] = deque()  # gaps from `search` that the next write will store
        self._surveyed_to = DATA  # the key at which the survey continues

    @contextmanager
    def _reading(self) -> Iterator[tuple[Cursor, _GapVersion]]:
        """Opens a cursor on a snapshot, and yields it with the gaps that match the snapshot."""
        while True:
            versions = self._versions
            with self._db.reading() as pairs:
                if versions is not self._versions:
                    continue  # a write began or ended while the snapshot was opened, so try again
                version = versions[-1]
                if len(versions) > 1:
                    # A write is in progress. Use the old gaps if the snapshot lacks its batch.
                    pairs.seek(batch_key(version.number))
                    if not pairs.valid() or pairs.key() != batch_key(version.number):
                        version = versions[0]
                yield Cursor(pairs, version.gaps, self._db.clock, self._slow.append), version
                return

    def iterate(self, start: bytes, stop: bytes) -> Generator[tuple[bytes, bytes]]:
        """Yields the keys and values with `start <= key < stop`, in ascending order.

        Writes after the first step of the iteration are not visible.
        """
        with self._reading() as (cursor, _):
            key = cursor.seek(start, stop)
            while key < stop:
                yield key, cursor.value()
                key = cursor.next(key, stop)

    def iterate_back(self, start: bytes, stop: bytes) -> Generator[tuple[bytes, bytes]]:
        """Yields the same items as `iterate`, in descending order."""
        with self._reading() as (cursor, _):
            # For an empty range, use `START`. It sorts before all keys, so the loop does not run.
            key = cursor.seek_before(stop) if start < stop else START
            while key >= start:
                yield key, cursor.value()
                key = cursor.previous(key)

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        """Returns the value of each key, or None for a key that is absent.

        Many keys are read with one iterator, which causes fewer compactions (see `reader.py`).
        """
        if len(wanted) < ITERATED_COUNT:
            return [self._db.get(key) for key in wanted]
        with self.lookup() as lookup:
            found = {key: lookup.get(key) for key in sorted(wanted)}
        return [found[key] for key in wanted]

    @contextmanager
    def lookup(self) -> Iterator[Lookup]:
        """Opens a snapshot for reading single keys."""
        with self._reading() as (cursor, _):
            yield Lookup(cursor)

    @contextmanager
    def writing(
        self, number: int, written: Iterable[bytes], deleted: Sequence[bytes]
    ) -> Iterator[dict[bytes, bytes | None]]:
        """Updates the gaps for batch `number`, which the caller writes inside the `with` block.

        `written` and `deleted` are the batch's keys. Yields the gap records that the caller must
        add to the batch, where a None value means a deletion. If the block raises an error, nothing
        more may be written.
        """
        # Take the items one by one, because the searching thread may be appending more.
        found = [self._found.popleft() for _ in range(len(self._found))]
        with self._reading() as (cursor, version):
            revision = Revision(cursor, deleted)
            # To save time, new gaps are looked for only around a sample of the deleted keys.
            revision.delete(samples_of(deleted, number), found)
        # Compiled code keeps the interpreter lock. A generator lets other threads take it.
        revision.put(key for key in written)
        revision.trim()
        next_version = _GapVersion(number, revision.gaps)
        self._versions = (version, next_version)
        yield dict(self._records.changes(number, revision.changed))
        self._versions = (next_version,)

    @property
    def wants_search(self) -> bool:
        """Whether `search` has work."""
        return bool(self._slow) or not self._records.is_surveyed

    def search(self) -> None:
        """Does one step of the search for unknown gaps. It may block for a long time."""
        if not self._slow and not self._records.is_surveyed:
            # Continue the survey. As in any scan, the cursor adds slow places to `self._slow`.
            pairs = self.iterate(self._surveyed_to, END)
            walked = [key for key, _ in islice(pairs, SURVEY_COUNT)]
            pairs.close()
            self._surveyed_to = walked[-1] if len(walked) == SURVEY_COUNT else END
        slow_keys = {self._slow.popleft() for _ in range(len(self._slow))}
        for key in sorted(slow_keys):
            self._measure(key)
        if self._surveyed_to == END:
            self._records.is_surveyed = True

    def _measure(self, key: bytes) -> None:
        """Times a step across the range before `key`, and records a gap if the step is slow."""
        with self._reading() as (cursor, version):
            if cursor.gaps.before(key) is not None:
                return  # this gap is already known
            cursor.on_slow = lambda _: None  # do not queue the same place again
            high = cursor.seek(key)
            # Measure CPU time, so that waiting for the interpreter lock does not count.
            began = self._db.work_clock()
            low = cursor.previous(high)
            secs = self._db.work_clock() - began
        if secs > SLOW_SECS:
            # Estimate the number of deleted keys from the time. Their positions are unknown, so
            # record half of them just after `low`, and half at `high`.
            half = int(secs / DELETED_KEY_SECS) // 2
            just_after_low = low + b"\0"
            gap = Gap(low, high, ((just_after_low, half), (high, half)))
            # Replace the set instead of changing it, because other threads may be reading it.
            gaps = version.gaps.copy()
            gaps.put(gap)
            version.gaps = gaps
            self._found.append(gap)
