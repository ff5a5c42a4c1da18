"""Reads single keys of the state through iterators that stay open.

LevelDB counts each `get` that looks into two tables against the newer one, and merges that table
after one such read for each 16 KiB of it. With a backlog, every new table is therefore merged at
once instead of together with the next three. Seeks of an iterator are not counted. An iterator also
keeps its last block of each level, so a read close to the previous one verifies fewer checksums.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from typing import Final

from cluster.storage.state.gaps.cursor import Cursor
from cluster.storage.state.gaps.known import START
from cluster.storage.state.state_records import DATA

# Keys that share so many bytes are often neighbours: heads of tasks of one quarter of a second.
_NEAR_SIZE: Final = 7


class Lookup:
    """Finds the values of database keys with one cursor. Ascending keys are the cheapest."""

    __slots__ = ("_asked", "_cursor", "_found")

    def __init__(self, cursor: Cursor) -> None:
        self._cursor = cursor
        self._asked: bytes = START  # the key that was looked up last
        self._found: bytes = START  # the first key from `_asked` on; the cursor is there

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of a key, or None if it is absent."""
        found = self._found
        if found == self._asked and found < key and key.startswith(found[:_NEAR_SIZE]):
            found = self._cursor.next(found)  # a step is cheaper than a search in every level
        if found < key or key < self._asked:
            found = self._cursor.seek(key)
        self._asked = key
        self._found = found
        return self._cursor.value() if found == key else None


class StateReader:
    """Keeps a `Lookup` for each first byte of the keys that one thread reads.

    It may not see writes that follow its first read. Until it is closed, LevelDB cannot delete the
    tables and buffers of that moment.
    """

    __slots__ = ("_lookups", "_open_lookup", "_opened")

    def __init__(self, open_lookup: Callable[[], AbstractContextManager[Lookup]]) -> None:
        self._open_lookup = open_lookup
        self._lookups: dict[int, Lookup] = {}
        self._opened = ExitStack()

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of a key, or None. Raises DataDamaged and StorageFailed."""
        lookup = self._lookups.get(key[0])
        if lookup is None:
            lookup = self._opened.enter_context(self._open_lookup())
            self._lookups[key[0]] = lookup
        try:
            return lookup.get(DATA + key)
        except Exception:
            self._lookups.clear()
            with self._opened:  # closes the iterators, and translates LevelDB's error
                raise

    def close(self) -> None:
        """Closes the iterators."""
        self._lookups.clear()
        self._opened.close()
