"""The records of ids that are known without a task: `z <id>`, or `Z <millisecond>` for many.

Ids share a record if their tasks shared a bundle (`bundles.py`). `forgetting.py` says how long.
"""

from __future__ import annotations

from collections.abc import Sequence

from taskq.machine.records import id_records, keys
from taskq.machine.records.id_records import MOMENT_SIZE, by_moment, position_of, split_ids
from taskq.machine.records.view import View


class ForgottenIds:
    """See the module."""

    __slots__ = ("_ids", "_moment", "_view")

    def __init__(self, view: View) -> None:
        self._view = view
        # The shared record that was looked at last; no millisecond if it may have changed.
        self._moment = self._ids = b""

    def has(self, task_id: bytes) -> bool:
        """Whether the id has a record."""
        if not self._moment or not task_id.startswith(self._moment):
            moment = task_id[:MOMENT_SIZE]
            self._ids = self._view.get(keys.FORGOTTEN_TOGETHER + moment) or b""
            self._moment = moment if len(moment) == MOMENT_SIZE else b""
        if position_of(self._ids, task_id, 0) >= 0:
            return True
        return self._view.get(keys.FORGOTTEN + task_id) is not None

    def add(self, task_id: bytes, value: bytes = b"") -> None:
        """Gives an id a record of its own."""
        self._view.create(keys.FORGOTTEN + task_id, value)

    def add_together(self, ids: list[bytes]) -> None:
        """Adds ids to the records of their milliseconds, as far as these have room."""
        self._moment = b""
        for moment, some in by_moment(ids).items():
            left = id_records.append(self._view, keys.FORGOTTEN_TOGETHER + moment, b"".join(some))
            for task_id in split_ids(left):
                self.add(task_id)

    def remove(self, ids: list[bytes], *, may_share: bool) -> None:
        """Removes ids. `may_share`: whether any of them can be in a shared record."""
        self._moment = b""
        if not may_share:  # at feature level 1 the order of the deletions is part of the digest
            self._remove_own(ids)
            return
        for moment, some in by_moment(ids).items():
            self._remove_own(id_records.take(self._view, keys.FORGOTTEN_TOGETHER + moment, some))

    def _remove_own(self, ids: Sequence[bytes]) -> None:
        for task_id in ids:
            self._view.delete(keys.FORGOTTEN + task_id)
