"""Writes of records that a node may hold back until its view needs them: for a scan, or the disk.

Most of them are outdated by then, and are never made. The state on disk is the same as if they had
been written at once. Each node writes its state at other moments, so the digest by which nodes
compare their writes cannot have these records:

    feature level 1   nothing is held back, and the digest has the records
    level 2           it leaves them out
    from level 3 on   it has payloads, deadlines of leases and requests to cancel, as they are set;
                      the other fields are compared with the next head of the task
"""

from __future__ import annotations

from collections.abc import Callable

from taskq import levels
from taskq.machine.records.view import View


class LateWrites:
    """Writes records that may be held back, and gives the digest what the feature level wants of
    them. `may_wait`: whether records may be held back now.
    """

    __slots__ = ("_compares_parts", "_parts", "_view_asks", "are_compared", "may_wait", "view")

    def __init__(self, view: View, write_out: Callable[[bytes], None]) -> None:
        """`write_out(family)` is called when the view needs the records of a family of keys."""
        self.view = view
        self._view_asks = view.on_need(write_out)
        self.are_compared = True
        self.may_wait = self._compares_parts = False
        self._parts: list[bytes] = []  # of the present entry

    def follow_level(self, level: int) -> None:
        """The cluster is at this feature level."""
        self.are_compared = level < levels.LATE_WRITES
        self.may_wait = self._view_asks and not self.are_compared
        self._compares_parts = level >= levels.PARTS_IN_DIGEST

    def compare(self, part: bytes) -> None:
        """Adds a part of a record to the digest, whether the record is held back or not."""
        if self._compares_parts:
            self._parts.append(part)

    def end_entry(self) -> None:
        """Hands the parts to the view."""
        if self._parts:
            self.view.compare(self._parts)
            self._parts = []

    def create(self, key: bytes, value: bytes) -> None:
        """See `View`."""
        if self.are_compared:
            self.view.create(key, value)
        else:
            self.view.create_uncompared(key, value)

    def put(self, key: bytes, value: bytes) -> None:
        """See `View`."""
        if self.are_compared:
            self.view.put(key, value)
        else:
            self.view.put_uncompared(key, value)

    def delete(self, key: bytes) -> None:
        """See `View`."""
        if self.are_compared:
            self.view.delete(key)
        else:
            self.view.delete_uncompared(key)
