"""Reads single keys of the state through open iterators, and follows pointers into volumes."""

from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.gaps.reader import StateReader
from cluster.storage.state.volumes.pins import Pin
from cluster.storage.state.volumes.records import value_of


class ValueReader:
    """A `StateReader` that returns values instead of pointers. It owns `pin` until `close`."""

    __slots__ = ("_database", "_pin", "_records")

    def __init__(self, database: OrderedStore, records: StateReader, pin: Pin) -> None:
        self._database = database
        self._records = records
        self._pin = pin

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of a key, or None. Raises DataDamaged and StorageFailed."""
        record = self._records.get(key)
        return None if record is None else value_of(self._database, key, record)

    def close(self) -> None:
        """Closes the iterators, and releases the volumes."""
        self._records.close()
        self._pin.release()
