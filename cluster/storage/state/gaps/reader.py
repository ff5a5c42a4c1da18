"""Reads single keys of the state through LevelDB iterators that stay open.

This avoids needless compactions. When a plain `get` has to search two table files, LevelDB counts a
miss for the newer file. A file is compacted once it has one miss per 16 KiB of its size. With a
large backlog of tasks, each new file would reach that limit at once. It would then be compacted
alone, whereas LevelDB normally compacts four new files together.

An iterator's seeks are not counted as misses. An iterator also caches its last block in each level,
so reading a nearby key verifies fewer checksums.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from typing import Final

from cluster.storage.state.gaps.cursor import Cursor
from cluster.storage.state.gaps.known import START
from cluster.storage.state.state_records import DATA

# Keys with a common prefix of this length are often neighbours. For example, two tasks share such a
# prefix if their time-based ids were created in the same quarter of a second.
_NEAR_SIZE: Final = 7


class Lookup:
    """Finds the values of database keys with one cursor. Ascending keys are the cheapest."""

    __slots__ = ("_asked", "_cursor", "_empty_from", "_found")

    def __init__(self, cursor: Cursor) -> None:
        self._cursor = cursor
        self._asked: bytes = START  # the key that was looked up last
        self._found: bytes = START  # the cursor's position: the first key at or after `_asked`
        self._empty_from: bytes = START  # no key exists from here up to `_found`

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of a key, or None if it is absent."""
        found = self._found
        # If the previously requested key exists and `key` comes shortly after it, try one step
        # forward. A step is cheaper than a seek.
        if found == self._asked and found < key and key.startswith(found[:_NEAR_SIZE]):
            found = self._cursor.next(found)
            self._empty_from = key
        # Only a key outside the range that is known to be empty needs a seek. Random ids mostly lie
        # inside it, if their kind of key is rare.
        if found < key or key < self._empty_from:
            found = self._cursor.seek(key)
            self._empty_from = key
        self._asked = key
        self._found = found
        return self._cursor.value() if found == key else None


class StateReader:
    """Reads keys for one thread, with a separate `Lookup` for each kind of key (its first byte).

    The reader may not see writes that happen after its first read. Close it soon, because LevelDB
    must keep old files and buffers while it is open.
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
            # Re-raise inside the `ExitStack`. Its context managers then close the iterators, and
            # convert LevelDB's error into DataDamaged or StorageFailed.
            with self._opened:
                raise

    def close(self) -> None:
        """Closes the iterators."""
        self._lookups.clear()
        self._opened.close()
