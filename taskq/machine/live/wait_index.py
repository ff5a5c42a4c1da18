"""Indexes suspended workflows by what they are waiting for, from feature level 4 on.

A *wait* is a short text that names something a workflow waits for, such as a signal. A *position*
is a task's sort key in time (see `records/position.py`). In the keys, `00` is a zero byte, and the
other characters outside angle brackets are literal:

    9 i <task id>                                a `StoredWorkflow`
    9 p <hash of wait> <position>                the workflow's queue
    9 c <queue> 00 <hash of task name and wait>  a `StoredWaitCount`
    9                                            `WaitIndex.built_to`, while the index is built

Every workflow also has a `9 p` key whose wait is "", so that all workflows can be listed by time.
Workflows that were suspended before the upgrade to level 4 are added gradually, by `build`.
"""

from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Any, Final, NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.position import position_of
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of
from taskq.machine.store.task import HEADS_AT_ONCE, SUSPENDED, Task
from taskq.text.wait_notes import waits_in

_BY_ID: Final = keys.WAITS + b"i"
_BY_POSITION: Final = keys.WAITS + b"p"
_COUNT: Final = keys.WAITS + b"c"
_HASH_SIZE: Final = 16


class StoredWorkflow(NamedTuple):
    """The index entry of one suspended workflow."""

    queue: str
    name: str  # the task name
    position: bytes
    waits: list[str]


class StoredWaitCount(NamedTuple):
    """The number of suspended workflows that share a queue, a task name and a wait."""

    queue: str
    name: str
    wait: str
    workflows: int  # the record is deleted when this reaches 0


def _prefix(wait: str) -> bytes:
    return _BY_POSITION + sha256(wait.encode()).digest()[:_HASH_SIZE]


def _count_key(queue: str, name: str, wait: str) -> bytes:
    return _COUNT + queue.encode() + b"\0" + sha256(pack(name, wait)).digest()[:_HASH_SIZE]


class WaitIndex:
    """Maintains and searches the index of suspended workflows."""

    def __init__(self, view: View) -> None:
        self._view = view
        # The last key that `build` has examined, or None if no build is in progress.
        self.built_to = view.get(keys.WAITS)

    def add(self, task: Task, note: str) -> None:
        """Adds a suspended workflow. `note` is the description of its waits."""
        position = position_of(task.id, task.submitted_wall)
        waits = waits_in(note)
        self._view.create(_BY_ID + task.id, pack(task.queue, task.name, position, waits))
        for wait in ("", *waits):
            self._view.create(_prefix(wait) + position, task.queue.encode())
        self._count(task, waits, 1)

    def remove(self, task: Task) -> None:
        """Removes a workflow that is no longer suspended."""
        record = self._view.get(_BY_ID + task.id)
        if record is None:
            # The workflow was suspended before the upgrade, and `build` has not added it yet.
            return
        _, _, position, waits = unpack(record)
        self._view.delete(_BY_ID + task.id)
        for wait in ("", *waits):
            self._view.delete(_prefix(wait) + position)
        self._count(task, waits, -1)

    def _count(self, task: Task, waits: list[str], change: int) -> None:
        """Adds `change` to the stored count of each wait."""
        for wait in waits:
            key = _count_key(task.queue, task.name, wait)
            record = self._view.get(key)
            if record is None:
                self._view.create(key, pack(task.queue, task.name, wait, change))
                continue
            _, _, _, old_count = unpack(record)  # a `StoredWaitCount`
            count = old_count + change
            if count:
                self._view.put(key, pack(task.queue, task.name, wait, count))
            else:
                self._view.delete(key)

    def build_from(self, key: bytes) -> None:
        """Records that `build` must continue after `key`, a key of the `keys.WAITING` family."""
        self.built_to = key
        self._view.put(keys.WAITS, key)

    def build(
        self, limit: int, load: Callable[[bytes], Task | None], note_of: Callable[[Task], str]
    ) -> None:
        """Adds workflows that were suspended before the upgrade. Examines up to `limit` tasks."""
        if self.built_to is None:
            return
        # There is one such key for each scheduled or retrying task, and it ends in the task's id.
        # Suspended workflows are stored as scheduled tasks.
        found = self._view.scan(keys.WAITING, self.built_to, limit)
        for key, _ in found:
            task = load(key[-ID_SIZE:])
            if task and task.steps & SUSPENDED and self._view.get(_BY_ID + task.id) is None:
                self.add(task, note_of(task))
        if len(found) == limit:
            self.build_from(found[-1][0])
        else:
            self.built_to = None
            self._view.delete(keys.WAITS)

    def by_id(self, after: bytes, *, newest: bool) -> Iterator[tuple[bytes, str]]:
        """Yields (id, queue) of each workflow by id, in descending order if `newest` is set.

        `after` is the last id of the previous page, or empty for the first page.
        """
        if newest:
            records = self._backward(_BY_ID, after)
        else:
            records = pairs_of(self._view, _BY_ID, _BY_ID + after, HEADS_AT_ONCE)
        for key, record in records:
            yield key[-ID_SIZE:], StoredWorkflow(*unpack(record)).queue

    def newest(self, wait: str, before: bytes) -> Iterator[tuple[bytes, str]]:
        """Yields (position, queue) of the workflows that are waiting for `wait`, newest first.

        An empty `wait` selects all workflows. `before` is the last position of the previous page,
        or empty.
        """
        prefix = _prefix(wait)
        for key, queue in self._backward(prefix, before):
            yield key[len(prefix) :], queue.decode()

    def _backward(self, prefix: bytes, before: bytes) -> Iterator[tuple[bytes, bytes]]:
        cursor = prefix + before if before else None
        while found := self._view.scan_back(prefix, cursor, HEADS_AT_ONCE):
            yield from found
            cursor = found[-1][0]

    def count_of(self, queue: str, name: str, wait: str) -> int:
        """Returns how many workflows with this queue and name have the wait."""
        record = self._view.get(_count_key(queue, name, wait))
        return 0 if record is None else StoredWaitCount(*unpack(record)).workflows

    def counts(self, prefix: str, after: bytes, limit: int) -> list[tuple[bytes, list[Any]]]:
        """Returns up to `limit` pairs of a cursor and the fields of a `StoredWaitCount`.

        Only queues that start with `prefix` are included. `after` is the cursor to continue from.
        """
        found = self._view.scan(_COUNT + prefix.encode(), _COUNT + after, limit)
        return [(key[len(_COUNT) :], unpack(record)) for key, record in found]


def balance_of(key: bytes, record: bytes) -> int:
    """Returns a record's contribution to the checksum in `account.py`.

    The contributions of all records add up to 0 if the index is consistent.
    """
    if key.startswith(_BY_ID):
        # Add the hashes of the workflow's other records. Those records subtract them again.
        queue, name, position, waits = unpack(record)
        position_hashes = sum(
            hash(_prefix(wait) + position + queue.encode()) for wait in ("", *waits)
        )
        count_hashes = sum(hash(_count_key(queue, name, wait)) for wait in waits)
        return position_hashes + count_hashes
    if key.startswith(_COUNT):
        return -hash(key) * int(StoredWaitCount(*unpack(record)).workflows)
    if key.startswith(_BY_POSITION):
        return -hash(key + record)
    return 0
