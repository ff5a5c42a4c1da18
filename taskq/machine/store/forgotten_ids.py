"""Ids without a task that stay known for the repeat window, so that a repeated submit makes none.

An id has the record `z <id>`, or shares `Z <millisecond>` if its task shared a bundle. A record
`y <due> <id>` says when it goes. From feature level 2 on its value may hold further ids that go at
the same time: a busy cluster removes a task for each new one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from taskq import levels
from taskq.machine.records import id_records, keys
from taskq.machine.records.due import NEVER, DueIndex
from taskq.machine.records.id_records import MOMENT_SIZE, by_moment, position_of, split_ids
from taskq.machine.records.view import View

# Ids of one record `y`. Some thousand records may be in memory.
TOGETHER_COUNT: Final = 32


class ForgottenIds:
    """Keeps ids without a task until they are `due`, each with a note if it needs one."""

    def __init__(self, view: View, due: DueIndex) -> None:
        self._view = view
        self.due = due
        self._may_share = False
        # The shared record that was looked at last; no millisecond if it may have changed.
        self._moment = self._ids = b""
        # Of the present command: ids without their `y`, when these go, and ids without their `Z`.
        self._removed: list[bytes] = []
        self._until = 0
        self._bundled: list[bytes] = []

    def follow_level(self, level: int) -> None:
        """The cluster is at this feature level."""
        self._may_share = level >= levels.IDS_FORGOTTEN_TOGETHER

    def has(self, task_id: bytes) -> bool:
        """Whether the id has a record."""
        if self.due.next() == NEVER:
            return False
        if not self._moment or not task_id.startswith(self._moment):
            moment = task_id[:MOMENT_SIZE]
            self._ids = self._view.get(keys.FORGOTTEN_TOGETHER + moment) or b""
            self._moment = moment if len(moment) == MOMENT_SIZE else b""
        if position_of(self._ids, task_id, 0) >= 0:
            return True
        return self._view.get(keys.FORGOTTEN + task_id) is not None

    def note_of(self, task_id: bytes) -> bytes:
        """What `add` has noted with an id; empty for any other."""
        return self._view.get(keys.FORGOTTEN + task_id) or b""

    def add(self, task_id: bytes, until: int, note: bytes) -> None:
        """Keeps an id that never had a task, with a note."""
        self._view.create(keys.FORGOTTEN + task_id, note)
        self.due.add(until, task_id)

    def change_note(self, task_id: bytes, note: bytes) -> None:
        """Replaces that note."""
        self._view.put(keys.FORGOTTEN + task_id, note)

    def add_removed(self, task_id: bytes, until: int, was_bundled: bool) -> None:
        """Keeps the id of a deleted task. `save` must follow the last call."""
        if until != self._until:
            self._save_due()
            self._until = until
        if was_bundled:
            self._bundled.append(task_id)
        else:
            self._view.create(keys.FORGOTTEN + task_id, b"")
        self._removed.append(task_id)
        if len(self._removed) == TOGETHER_COUNT or not self._may_share:
            self._save_due()

    def save(self) -> None:
        """Writes what `add_removed` has left."""
        self._save_due()
        self._moment = b""
        for moment, some in by_moment(self._bundled).items():
            left = id_records.append(self._view, keys.FORGOTTEN_TOGETHER + moment, b"".join(some))
            for task_id in split_ids(left):
                self._view.create(keys.FORGOTTEN + task_id, b"")
        self._bundled = []

    def _save_due(self) -> None:
        if self._removed:
            self.due.add(self._until, self._removed[0], b"".join(self._removed[1:]))
            self._removed = []

    def forget_due(self, now: int, limit: int, is_kept: Callable[[bytes], object]) -> None:
        """Forgets ids whose time is over: at most `limit`, and the rest of the last record.
        `is_kept` is asked for each id that could have a note, and may add it to `due` again."""
        ids: list[bytes] = []
        while len(ids) < limit and (due := self.due.take(now, 1)):
            if not due[0].value and is_kept(due[0].rest):
                limit -= 1
            else:
                ids += split_ids(due[0].rest + due[0].value)
        self._moment = b""
        if not self._may_share:  # at feature level 1 the order of the deletions is in the digest
            self._remove_own(ids)
            return
        for moment, some in by_moment(ids).items():
            self._remove_own(id_records.take(self._view, keys.FORGOTTEN_TOGETHER + moment, some))

    def _remove_own(self, ids: Sequence[bytes]) -> None:
        for task_id in ids:
            self._view.delete(keys.FORGOTTEN + task_id)
