"""Replaces a damaged state while the node only serves its log to the other members."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NoReturn

from cluster.storage.errors import DataDamaged
from cluster.storage.state.state_store import StateStore
from taskq.machine.records import keys


class UnreadState:
    """A `StateStore` with the index of the damaged one, and without records. Only the members are
    read, if possible. It is never written."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.index, self.terms, self.digest = store.index, store.terms, store.digest

    def get(self, key: bytes) -> bytes | None:
        """As `StateStore.get`."""
        if key != keys.MEMBERS:
            return None
        try:
            return self._store.get(key)
        except DataDamaged:
            return None

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        """As `StateStore.get_many`."""
        return [self.get(key) for key in wanted]

    def iterate(
        self, prefix: bytes = b"", start: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """As `StateStore.iterate`."""
        return iter(())

    def iterate_back(self, prefix: bytes, before: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """As `StateStore.iterate_back`."""
        return iter(())

    def reader(self) -> NoReturn:
        """Never called, because no entry is applied."""
        raise AssertionError("a state that cannot be read has no reader")

    def write(self, *_: object) -> None:
        """Never called, because no entry is applied."""
        raise AssertionError("a state that cannot be read is not written")
