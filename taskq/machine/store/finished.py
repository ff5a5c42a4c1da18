"""Tasks that ended, but for dead ones, in the order in which they did: for retention.

One record for all that ended in an entry: f <ended wall 8> <number 8> -> their ids, where `number`
is that of the first of them among all that ever ended, from 1. Records come at the end and leave at
the front, from which single ids are taken, too. `low` is the place of the last record that has
left: it is part of the state (`state.py` stores it), so that a restart does not walk deleted keys.

A task that an operator deletes is looked up by the time at which it ended.
"""

from __future__ import annotations

from collections import deque

from taskq.machine.records import keys
from taskq.machine.records.due import NEVER
from taskq.machine.records.id_records import ID_SIZE, position_of, split_ids
from taskq.machine.records.view import View, pairs_of

# Records read ahead; with a thousand ids each they have 16 KiB.
REFILL_COUNT = 64
# Records of one millisecond that are read at once. Seldom there is more than one.
_MOMENT_COUNT = 4


class Finished:
    """A queue of the ids of ended tasks, whose front is cached. `_next` are the first records:
    (place, ids). `_edge`: the place up to which they were read; None: they are all there is."""

    __slots__ = ("_cut", "_edge", "_ended", "_next", "_thinned", "_view", "count", "low")

    def __init__(self, view: View, low: bytes, count: int) -> None:
        self._view = view
        self.low = low
        self.count = count  # tasks that ever ended
        self._ended: list[bytes] = []  # in this entry
        self._next: deque[tuple[bytes, bytes]] = deque()
        self._cut = 0  # bytes of the first record that this entry has taken
        self._edge: bytes | None = low
        self._thinned: dict[bytes, bytes] = {}  # records that `remove` has changed, by place

    def add(self, task_id: bytes) -> None:
        """A task ended."""
        self._ended.append(task_id)

    def next(self) -> int:
        """When the task that ended first did, in wall time, or NEVER. Between entries."""
        if not self._next:
            self._refill()
        return keys.from_place(self._next[0][0])[0] if self._next else NEVER

    def take(self, wall: int, until: int, limit: int) -> list[bytes]:
        """At most `limit` ids of tasks that ended not later than `until`, removed from here.
        `wall`: of the entry that is being applied."""
        self._write_thinned()
        self._file(wall)
        taken: list[bytes] = []
        while len(taken) < limit and self.next() <= until:
            place, ids = self._next[0]
            while len(taken) < limit and self._cut < len(ids):
                taken.append(ids[self._cut : self._cut + ID_SIZE])
                self._cut += ID_SIZE
            if self._cut == len(ids):
                self._cut = 0
                self._next.popleft()
                self._view.delete(keys.FINISHED + place)
                self.low = place
        return taken

    def remove(self, task_id: bytes, ended: int, wall: int) -> bool:
        """Removes a task, if it ended at that time. `wall`: of the entry that is being applied."""
        if self._ended or self._cut:
            self.save(wall)
        moment = keys.u64(ended)
        for place, ids in self._thinned.items():
            if place.startswith(moment) and self._thin(place, ids, task_id):
                return True
        for key, ids in pairs_of(self._view, keys.FINISHED + moment, None, _MOMENT_COUNT):
            if key[1:] not in self._thinned and self._thin(key[1:], ids, task_id):
                return True
        return False

    def _thin(self, place: bytes, ids: bytes, task_id: bytes) -> bool:
        at = position_of(ids, task_id, 0)
        if at >= 0:
            self._thinned[place] = ids[:at] + ids[at + ID_SIZE :]
        return at >= 0

    def _write_thinned(self) -> None:
        if not self._thinned:
            return
        for place, ids in self._thinned.items():
            if ids:
                self._view.put(keys.FINISHED + place, ids)
            else:
                self._view.delete(keys.FINISHED + place)
        records = [(place, self._thinned.get(place, ids)) for place, ids in self._next]
        self._next = deque([record for record in records if record[1]])
        self._thinned = {}

    def upcoming(self, count: int) -> list[bytes]:
        """The ids that `take` gives next, as far as they are read already; at most so many."""
        found: list[bytes] = []
        start = self._cut
        for _, ids in self._next:
            if len(found) == count:
                break
            found += split_ids(ids[start : start + (count - len(found)) * ID_SIZE])
            start = 0
        return found

    def save(self, wall: int) -> None:
        """Writes what this entry has changed."""
        self._write_thinned()
        self._file(wall)
        if self._cut:
            place, ids = self._next[0]
            ids, self._cut = ids[self._cut :], 0
            self._next[0] = place, ids
            self._view.put(keys.FINISHED + place, ids)

    def _file(self, wall: int) -> None:
        """Makes the record of what has ended since the last."""
        if not self._ended:
            return
        record = keys.place(wall, self.count + 1), b"".join(self._ended)
        self._view.create(keys.FINISHED + record[0], record[1])
        self.count += len(self._ended)
        self._ended = []
        if self._edge is None and len(self._next) < REFILL_COUNT:
            self._next.append(record)
        elif self._edge is None:
            self._edge = self._next[-1][0]

    def _refill(self) -> None:
        if self._edge is None:
            return
        after = keys.FINISHED + self._edge
        found = self._view.scan(keys.FINISHED, after, REFILL_COUNT)
        self._next.extend([(key[1:], ids) for key, ids in found])
        self._edge = found[-1][0][1:] if len(found) == REFILL_COUNT else None
