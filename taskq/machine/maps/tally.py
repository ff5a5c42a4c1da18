"""Whether the records of maps are all there. Only sums are kept, as in `machine/account.py`."""

from __future__ import annotations

from collections.abc import Iterator

from taskq.machine.live.feature import Tally
from taskq.machine.maps.memory import DUE, DUE_EVICTABLE, END, HEAD, PAIR, Stored, name_in, size_of
from taskq.machine.records.keys import u64
from taskq.machine.records.record import pack, unpack


class MapTally(Tally):
    """Each sum is what the pairs ask for, less what is there."""

    def __init__(self) -> None:
        self._total = self._counts = self._sizes = self._ends = self._deadlines = 0

    def take(self, key: bytes, record: bytes) -> None:
        """The next record."""
        if key.startswith(PAIR) and not record:
            self._ends -= hash(key)
        elif key.startswith(PAIR):
            self._take_pair(key, Stored(*unpack(record)))
        elif key == HEAD:
            self._total -= unpack(record)[0]
        elif key.startswith(HEAD):
            count, size = unpack(record)
            self._ends += hash(PAIR + key[1:] + END)
            self._counts -= hash(key[1:]) * count
            self._sizes -= hash(key[1:]) * size
        else:
            self._deadlines -= hash(key + record)

    def _take_pair(self, place: bytes, pair: Stored) -> None:
        size = size_of(place, pair.value)
        self._total += size
        if name := name_in(place):
            self._counts += hash(name)
            self._sizes += hash(name) * size
        if pair.deadline:
            family = DUE_EVICTABLE if pair.evictable else DUE
            key = family + u64(pair.deadline) + u64(pair.version)
            self._deadlines += hash(key + pack(place, size))

    def mistakes(self) -> Iterator[str]:
        """What does not add up."""
        if self._total or self._counts or self._sizes or self._ends:
            yield "the keys of maps do not match their counts"
        if self._deadlines:
            yield "the TTL deadlines in maps do not match their keys"
