"""Stores which workflow a descendant belongs to, if no step leads to it any more.

Usually a workflow finds its children through its steps. A descendant gets an *owner* instead if a
restart or a redrive drops its step, or if retention removes its parent before an older ancestor.

    3 o <id>               the id of the task's owner, or `DELETED`
    3 d <owner> <id>       the same fact, ordered by owner; it is absent for `DELETED`

The records go with the task. Those of a workflow stay until its steps are deleted, because they
decide what happens to its children (`descendants.py`).
"""

from typing import Final

from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.view import View

OWNERS: Final = b"3"
OWNER_OF: Final = OWNERS + b"o"
OWNED_BY: Final = OWNERS + b"d"
# Stands in place of an owner if a user has deleted the task or one of its ancestors.
DELETED: Final = b"deleted"


def owned_key(owner: bytes, task_id: bytes) -> bytes:
    """Returns the key that lists a task under its owner."""
    return OWNED_BY + owner + task_id


class Owners:
    """Reads and writes the records of owners."""

    def __init__(self, view: View) -> None:
        self._view = view
        # If this is false, there are no records. That saves a lookup whenever a child ends.
        self._are_used = bool(view.scan(OWNERS, None, 1))

    def of(self, task_id: bytes) -> bytes | None:
        """Returns the id of a task's owner, `DELETED`, or None."""
        return self._view.get(OWNER_OF + task_id) if self._are_used else None

    def owned_by(self, owner: bytes, count: int) -> list[bytes]:
        """Returns the ids of up to `count` tasks with this owner."""
        if not self._are_used:
            return []
        return [key[-ID_SIZE:] for key, _ in self._view.scan(OWNED_BY + owner, None, count)]

    def assign(self, task_id: bytes, owner: bytes | None) -> None:
        """Replaces a task's owner. None deletes its records."""
        previous = self.of(task_id)
        if owner == previous:
            return
        if previous is not None and previous != DELETED:
            self._view.delete(owned_key(previous, task_id))
        if owner is None:
            self._view.delete(OWNER_OF + task_id)
            return
        self._are_used = True
        if previous is None:
            self._view.create(OWNER_OF + task_id, owner)
        else:
            self._view.put(OWNER_OF + task_id, owner)
        if owner != DELETED:
            self._view.create(owned_key(owner, task_id), b"")
