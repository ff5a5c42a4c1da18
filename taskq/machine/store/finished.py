"""Lists completed, cancelled and expired tasks in the order of their end, for retention.

The tasks that end in one log entry share a record:

    f <end time> <number>  ->  concatenated ids

Ended tasks are numbered from 1, and the key has the number of the record's first task. The time and
the number together are the record's *place*.

All times are in milliseconds, on the clock by which retention measures age (`State.age_time`). A
parameter `now` is the time of the current log entry.
"""

from collections import deque

from taskq.machine.records import keys
from taskq.machine.records.due import NEVER
from taskq.machine.records.id_records import ID_SIZE, position_of, split_ids
from taskq.machine.records.view import View, pairs_of

# The number of records that one scan reads ahead. A record with a thousand ids has 16 KiB.
REFILL_COUNT = 64
# The scan size for the records of one millisecond. There is rarely more than one such record.
_MOMENT_COUNT = 4


class Finished:
    """A persistent FIFO queue of the ids of ended tasks. Its front is cached in memory."""

    __slots__ = ("_edge", "_edited", "_ended", "_next", "_taken_size", "_view", "count", "low")

    def __init__(self, view: View, low: bytes, count: int) -> None:
        self._view = view
        # The place of the last record that `take` has emptied. `State` persists it, so that a scan
        # after a restart can skip the deleted keys.
        self.low = low
        self.count = count  # the number of tasks that have ever ended
        self._ended: list[bytes] = []  # new ids that are not in a record yet
        self._next: deque[tuple[bytes, bytes]] = deque()  # the first records, as (place, ids)
        self._taken_size = 0  # the bytes that `take` has consumed from the first record
        # The place after which `_refill` continues to read. None if all records are cached.
        self._edge: bytes | None = low
        self._edited: dict[bytes, bytes] = {}  # unwritten records that `remove` changed, by place

    def add(self, task_id: bytes) -> None:
        """Appends a task that has just ended."""
        self._ended.append(task_id)

    def next(self) -> int:
        """Returns the earliest end time, or `NEVER`. Unsaved changes are not considered."""
        if not self._next:
            self._refill()
        if not self._next:
            return NEVER
        place = self._next[0][0]
        end_time, _ = keys.from_place(place)
        return end_time

    def take(self, now: int, until: int, limit: int) -> list[bytes]:
        """Removes and returns the ids of up to `limit` tasks that ended by `until`."""
        self._write_edited()
        self._write_new(now)
        taken: list[bytes] = []
        while len(taken) < limit and self.next() <= until:
            place, ids = self._next[0]
            while len(taken) < limit and self._taken_size < len(ids):
                taken.append(ids[self._taken_size : self._taken_size + ID_SIZE])
                self._taken_size += ID_SIZE
            if self._taken_size == len(ids):
                self._taken_size = 0
                self._next.popleft()
                self._view.delete(keys.FINISHED + place)
                self.low = place
        return taken

    def remove(self, task_id: bytes, ended: int, now: int) -> bool:
        """Removes one task, given its end time. Returns whether the task was found."""
        # The search below reads stored records, so first write the changes of `add` and `take`.
        if self._ended or self._taken_size:
            self.save(now)
        moment = keys.u64(ended)
        for place, ids in self._edited.items():
            if place.startswith(moment) and self._remove_from_record(place, ids, task_id):
                return True
        for key, ids in pairs_of(self._view, keys.FINISHED + moment, None, _MOMENT_COUNT):
            # `key[1:]` is the record's place. Edited records were already searched above.
            if key[1:] not in self._edited and self._remove_from_record(key[1:], ids, task_id):
                return True
        return False

    def _remove_from_record(self, place: bytes, ids: bytes, task_id: bytes) -> bool:
        """Removes an id from one record, in memory only. Returns whether the id was found."""
        offset = position_of(ids, task_id, 0)
        if offset >= 0:
            self._edited[place] = ids[:offset] + ids[offset + ID_SIZE :]
        return offset >= 0

    def _write_edited(self) -> None:
        """Applies the changes of `remove` to the store and to the cache."""
        if not self._edited:
            return
        for place, ids in self._edited.items():
            if ids:
                self._view.put(keys.FINISHED + place, ids)
            else:
                self._view.delete(keys.FINISHED + place)
        records = [(place, self._edited.get(place, ids)) for place, ids in self._next]
        self._next = deque([(place, ids) for place, ids in records if ids])
        self._edited = {}

    def upcoming(self, count: int) -> list[bytes]:
        """Returns up to `count` cached ids that `take` will return next."""
        found: list[bytes] = []
        start = self._taken_size
        for _, ids in self._next:
            if len(found) == count:
                break
            missing_size = (count - len(found)) * ID_SIZE
            found += split_ids(ids[start : start + missing_size])
            start = 0
        return found

    def save(self, now: int) -> None:
        """Writes the changes of the current log entry."""
        self._write_edited()
        self._write_new(now)
        if self._taken_size:
            place, ids = self._next[0]
            ids = ids[self._taken_size :]
            self._taken_size = 0
            self._next[0] = place, ids
            self._view.put(keys.FINISHED + place, ids)

    def _write_new(self, now: int) -> None:
        """Writes the newly added ids as one record."""
        if not self._ended:
            return
        place = keys.place(now, self.count + 1)
        ids = b"".join(self._ended)
        self._view.create(keys.FINISHED + place, ids)
        self.count += len(self._ended)
        self._ended = []
        # The new record may join the cache only if all earlier records are cached.
        if self._edge is None and len(self._next) < REFILL_COUNT:
            self._next.append((place, ids))
        elif self._edge is None:
            # The cache is full, so a later scan must read the new record.
            self._edge = self._next[-1][0]

    def _refill(self) -> None:
        if self._edge is None:
            return
        after = keys.FINISHED + self._edge
        found = self._view.scan(keys.FINISHED, after, REFILL_COUNT)
        self._next.extend([(key[1:], ids) for key, ids in found])
        if len(found) == REFILL_COUNT:
            last_key = found[-1][0]
            self._edge = last_key[1:]
        else:
            self._edge = None
