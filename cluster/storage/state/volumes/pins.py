"""Keeps volumes on disk for readers that may still hold pointers to them.

A reader sees the database as of one moment. Later batches may remove the last pointer to a volume
that the reader needs. So a reader takes a `Pin` before it reads any pointer.
"""

import sys


class Pin:
    """Protects the volumes that are in use from its creation on. A context manager releases it."""

    __slots__ = ("_held", "batch_count", "newest_volume")

    def __init__(self, held: set[Pin], batch_count: int) -> None:
        self._held = held
        self.batch_count = batch_count  # the reader sees at least this many batches
        # A long reader lowers this once its view is fixed, so that newer volumes can be deleted.
        self.newest_volume = sys.maxsize
        held.add(self)

    def release(self) -> None:
        """Ends the protection. A second call does nothing."""
        self._held.discard(self)

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self._held.discard(self)


class Pins:
    """The pins of one state. Any thread may take a pin, without a lock."""

    def __init__(self) -> None:
        self._held: set[Pin] = set()
        self.batch_count = 0  # the batches since the opening; the writer counts each after its sync

    def take(self) -> Pin:
        """Returns a new pin, which the caller must release."""
        return Pin(self._held, self.batch_count)

    def protect(self, volume: int, unused_since: int) -> bool:
        """Returns whether a reader may need a volume. `unused_since` is a `batch_count`."""
        return any(
            pin.batch_count < unused_since and volume <= pin.newest_volume
            for pin in self._held.copy()
        )
