"""Supports deferred writes of short-lived records, such as those of new tasks and leases.

A node may defer such a write until its key-value store (the *view*) is scanned or flushed to disk.
By then, most of the records are obsolete and need not be written at all. The resulting state on
disk is the same.

Nodes compare a digest of their writes to detect divergence. Each node flushes at different times,
so deferred writes must stay out of the digest. The details depend on the cluster's feature level:

- Level 1: no write is deferred, and the digest includes the records.
- Level 2: writes may be deferred, and the digest excludes the records.
- Level 3 and later: as level 2, but payloads, lease deadlines and cancellation requests enter the
  digest when they are set. The other fields are compared when the task is next saved.
"""

from collections.abc import Callable

from taskq import levels
from taskq.machine.records.view import View


class LateWrites:
    """Writes deferrable records, and updates the digest as the feature level requires."""

    __slots__ = ("_compares_parts", "_parts", "_view_asks", "are_compared", "may_wait", "view")

    def __init__(self, view: View, write_out: Callable[[bytes], None]) -> None:
        """Registers `write_out(prefix)`, which the view calls when it needs deferred records."""
        self.view = view
        self._view_asks = view.on_need(write_out)  # whether the view will ever call `write_out`
        self.are_compared = True  # whether the digest includes the whole records
        self.may_wait = False  # whether callers may defer their writes
        self._compares_parts = False  # whether `compare` has any effect
        self._parts: list[bytes] = []  # the values passed to `compare` in the current log entry

    def follow_level(self, level: int) -> None:
        """Selects the behaviour for the cluster's feature level."""
        self.are_compared = level < levels.LATE_WRITES
        self.may_wait = self._view_asks and not self.are_compared
        self._compares_parts = level >= levels.PARTS_IN_DIGEST

    def compare(self, part: bytes) -> None:
        """Adds a part of a record to the digest, even if writing the record is deferred."""
        if self._compares_parts:
            self._parts.append(part)

    def end_entry(self) -> None:
        """Passes the parts collected during a log entry to the view's digest."""
        if self._parts:
            self.view.compare(self._parts)
            self._parts = []

    def create(self, key: bytes, value: bytes) -> None:
        """Adds a key that must be absent."""
        if self.are_compared:
            self.view.create(key, value)
        else:
            self.view.create_uncompared(key, value)

    def put(self, key: bytes, value: bytes) -> None:
        """Sets the value of a key."""
        if self.are_compared:
            self.view.put(key, value)
        else:
            self.view.put_uncompared(key, value)

    def delete(self, key: bytes) -> None:
        """Removes a key."""
        if self.are_compared:
            self.view.delete(key)
        else:
            self.view.delete_uncompared(key)
