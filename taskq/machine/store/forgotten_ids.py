"""Remembers the ids of deleted tasks for a while, so that a retried submit creates no duplicate.

    z <id>             one remembered id, with an optional note as its value
    Z <millisecond>    the ids of tasks that were stored together in a bundle (`bundles.py`)
    y <time> <id>      an expiry record, which says when to drop the id

A *note* is data that the caller attaches to an id. A UUIDv7 begins with the millisecond of its
creation, its *moment*, which selects the `Z` record.

A busy cluster deletes a task for each new task. To save writes, the value of an expiry record may
list more ids that expire at the same time. This applies from feature level 2 on.
"""

from collections.abc import Callable, Sequence
from typing import Final

from taskq import levels
from taskq.machine.records import id_records, keys
from taskq.machine.records.due import NEVER, DueIndex
from taskq.machine.records.id_records import MOMENT_SIZE, by_moment, position_of, split_ids
from taskq.machine.records.view import View

# The maximum number of ids in one expiry record. It is small because a few thousand such records
# may be cached in memory.
TOGETHER_COUNT: Final = 32


class ForgottenIds:
    """A persistent set of ids that have no task, each with an expiry time."""

    def __init__(self, view: View, due: DueIndex) -> None:
        self._view = view
        self.due = due  # the expiry records
        self._may_share = False  # whether the feature level lets ids share a record
        # A cache of the last `Z` record read. An empty `_moment` marks the cache as invalid.
        self._moment = b""
        self._ids = b""
        # The writes that `add_removed` has buffered.
        self._removed: list[bytes] = []  # ids that still need an expiry record
        self._until = 0  # the expiry time of these ids
        self._bundled: list[bytes] = []  # ids that still need a `Z` record

    def follow_level(self, level: int) -> None:
        """Selects the storage format for the cluster's feature level."""
        self._may_share = level >= levels.IDS_FORGOTTEN_TOGETHER

    def has(self, task_id: bytes) -> bool:
        """Returns whether the id is remembered."""
        if self.due.next() == NEVER:
            return False  # without expiry records, the set is empty
        if not self._moment or not task_id.startswith(self._moment):
            moment = task_id[:MOMENT_SIZE]
            self._ids = self._view.get(keys.FORGOTTEN_TOGETHER + moment) or b""
            # A truncated id must not be cached, because it would match other ids as a prefix.
            self._moment = moment if len(moment) == MOMENT_SIZE else b""
        if position_of(self._ids, task_id, 0) >= 0:
            return True
        return self._view.get(keys.FORGOTTEN + task_id) is not None

    def note_of(self, task_id: bytes) -> bytes:
        """Returns the note stored with an id, or empty bytes if there is none."""
        return self._view.get(keys.FORGOTTEN + task_id) or b""

    def add(self, task_id: bytes, until: int, note: bytes) -> None:
        """Remembers an id until the time `until`, together with a note, which may be empty."""
        self._view.create(keys.FORGOTTEN + task_id, note)
        self.due.add(until, task_id)

    def change_note(self, task_id: bytes, note: bytes) -> None:
        """Replaces the note stored with an id."""
        self._view.put(keys.FORGOTTEN + task_id, note)

    def add_removed(self, task_id: bytes, until: int, was_bundled: bool) -> None:
        """Remembers the id of a deleted task. Call `save` after the last such call."""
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
        """Writes the records that `add_removed` has buffered."""
        self._save_due()
        self._moment = b""
        for moment, group in by_moment(self._bundled).items():
            overflow = id_records.append(
                self._view, keys.FORGOTTEN_TOGETHER + moment, b"".join(group)
            )
            # Ids that do not fit into the shared record get records of their own.
            for task_id in split_ids(overflow):
                self._view.create(keys.FORGOTTEN + task_id, b"")
        self._bundled = []

    def _save_due(self) -> None:
        if self._removed:
            # The first id goes into the key of the expiry record, and the others into its value.
            self.due.add(self._until, self._removed[0], b"".join(self._removed[1:]))
            self._removed = []

    def forget_due(self, now: int, limit: int, is_kept: Callable[[bytes], object]) -> None:
        """Drops about `limit` expired ids. An expiry record is always processed whole.

        The callback `is_kept` can keep an id, by adding a new deadline to `due` and returning true.
        It is called only for expiry records with a single id. `add` always writes such records.
        """
        ids: list[bytes] = []
        while len(ids) < limit:
            expired = self.due.take(now, limit=1)
            if not expired:
                break
            first_id = expired[0].rest
            other_ids = expired[0].value
            if not other_ids and is_kept(first_id):
                limit -= 1  # a kept id also counts as work
            else:
                ids += split_ids(first_id + other_ids)
        self._moment = b""
        if not self._may_share:
            # Feature level 1 prescribes the order of the deletions, so do not group the ids.
            self._remove_own(ids)
            return
        for moment, group in by_moment(ids).items():
            # `take` removes the ids from the `Z` record, and returns those that were not in it.
            self._remove_own(id_records.take(self._view, keys.FORGOTTEN_TOGETHER + moment, group))

    def _remove_own(self, ids: Sequence[bytes]) -> None:
        """Deletes the `z` records of the ids."""
        for task_id in ids:
            self._view.delete(keys.FORGOTTEN + task_id)
