"""Provides an empty stand-in for a damaged state.

A node with a damaged state applies no entries, but other members may still need its Raft log. The
stand-in lets the node run, so that it can serve that log.
"""

from collections.abc import Iterator, Sequence
from typing import NoReturn

from cluster.storage.errors import DataDamaged
from cluster.storage.state.state_store import StateStore
from taskq.machine.records import keys


class UnreadState:
    """A read-only substitute for a damaged `StateStore`.

    It reports the same log position as the damaged store. Its only record is the list of members,
    provided that this is still readable.
    """

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.index = store.index
        self.terms = store.terms
        self.digest = store.digest

    def get(self, key: bytes) -> bytes | None:
        """Returns the record of the members if it is readable, and None for any other key."""
        if key != keys.MEMBERS:
            return None
        try:
            return self._store.get(key)
        except DataDamaged:
            return None

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        """Returns the result of `get` for each key."""
        return [self.get(key) for key in wanted]

    def iterate(
        self, prefix: bytes = b"", start: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Returns an empty iterator."""
        return iter(())

    def iterate_back(self, prefix: bytes, before: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Returns an empty iterator."""
        return iter(())

    def reader(self) -> NoReturn:
        """Never called, because no entry is applied."""
        raise AssertionError("a state that cannot be read has no reader")

    def write(self, *_: object) -> None:
        """Never called, because no entry is applied."""
        raise AssertionError("a state that cannot be read is not written")
