"""Writes of records that a node may hold back until its view needs them: for a scan, or the disk.

Most of them are outdated by then, and are never made. The state on disk is the same as if they had
been written at once. Each node writes its state at other moments, so these records stay out of the
digest by which nodes compare their writes. Nodes of feature level 1 expect them there: nothing is
held back then.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from taskq.machine.records.view import View

HELD_BACK_LEVEL: Final = 2


class LateWrites:
    """See the module. `may_wait`: whether records may be held back now."""

    __slots__ = ("_view_asks", "are_compared", "may_wait", "view")

    def __init__(self, view: View, write_out: Callable[[bytes], None]) -> None:
        """`write_out(family)` is called when the view needs the records of a family of keys."""
        self.view = view
        self._view_asks = view.on_need(write_out)
        self.are_compared = True
        self.may_wait = False

    def follow_level(self, level: int) -> None:
        """The cluster is at this feature level."""
        self.are_compared = level < HELD_BACK_LEVEL
        self.may_wait = self._view_asks and not self.are_compared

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
