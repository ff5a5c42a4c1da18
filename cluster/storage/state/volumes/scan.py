"""Finds the pointers of a state, and reads their values, in short steps.

Only the pointers say which bytes of a volume are in use. So the scrub and the moving of values both
scan the pointers, and damage to unused bytes has no effect.
"""

from collections.abc import Callable, Container, Generator, Iterator
from contextlib import closing
from typing import NamedTuple

from cluster.storage.leveldb.compaction import STEP_COUNT_MAX
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.state_records import DATA, stop_of
from cluster.storage.state.volumes.pins import Pins
from cluster.storage.state.volumes.records import FAMILIES, pointer_in, read_value
from taskq.limits import MIB

# A step ends when it has read this many bytes, which is the size of a LevelDB table.
STEP_SIZE = 2 * MIB

# Yields the database's keys and records with `start <= key < stop`.
Iterate = Callable[[bytes, bytes], Generator[tuple[bytes, bytes]]]


class FoundValue(NamedTuple):
    """A value in a volume."""

    key: bytes  # the state's key
    record: bytes  # the encoded pointer
    value: bytes


class PointerScan:
    """Scans one database. Writes may continue during and between the steps."""

    def __init__(self, database: OrderedStore, iterate: Iterate, pins: Pins) -> None:
        self._db = database
        self._iterate = iterate
        self._pins = pins

    def steps(self, numbers: Container[int]) -> Iterator[list[FoundValue]]:
        """Yields the verified values in the volumes `numbers`. A step may find none.

        Raises DataDamaged or StorageFailed.
        """
        for family in FAMILIES:
            start = DATA + family
            stop = stop_of(family)
            while start < stop:
                found, start = self._step(start, stop, numbers)
                yield found

    def _step(
        self, start: bytes, stop: bytes, numbers: Container[int]
    ) -> tuple[list[FoundValue], bytes]:
        """Returns the first values of a range, and the database key at which to continue."""
        found: list[FoundValue] = []
        size = 0
        with self._pins.take(), closing(self._iterate(start, stop)) as records:
            for count, (database_key, record) in enumerate(records):
                if count == STEP_COUNT_MAX or size >= STEP_SIZE:
                    return found, database_key
                key = database_key.removeprefix(DATA)
                pointer = pointer_in(key, record)
                size += len(record)
                if pointer is not None and pointer.volume in numbers:
                    found.append(FoundValue(key, record, read_value(self._db, pointer)))
                    size += pointer.size
        return found, stop


def verify_values(database: OrderedStore) -> None:
    """Reads every value that is in a volume. Raises DataDamaged or StorageFailed."""
    for family in FAMILIES:
        for database_key, record in database.iterate(DATA + family, stop_of(family)):
            pointer = pointer_in(database_key.removeprefix(DATA), record)
            if pointer is not None:
                read_value(database, pointer)
