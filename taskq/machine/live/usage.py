"""Keeps the counts to which the limits of each queue apply, from feature level 7 on.

A queue's record has the counts of its waiting tasks (`Queue.waiting_size`, `delayed` and `begun`).
This module stores the rest:

    +                      the progress of counting the tasks from before level 7
    + <queue> 00 <name>    the `Failed` tasks of a task name

A name has a record only while it has such tasks. The number of names is not limited, so only a
few records are cached.

After an upgrade, `rules/capacity.py` gradually counts the existing tasks in order of id. A task
changes the counts only if `Usage.covers` it.
"""

from typing import Final, NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.task import Task

_CACHED_COUNT_MAX: Final = 1_024


class Failed(NamedTuple):
    """The tasks of one name that count only against new tasks of that name."""

    dead_size: int = 0  # the bytes of its dead letters, with their steps and output
    retrying_count: int = 0  # its tasks that wait for a retry, except workflows that have begun
    retrying_size: int = 0  # their bytes


NONE_FAILED: Final = Failed()


def failed_key(queue: str, name: str) -> bytes:
    """Returns the key of a task name's record."""
    return keys.USAGE + queue.encode() + b"\0" + name.encode()


def decode_counted_to(record: bytes | None) -> bytes | None:
    """Decodes `Usage.counted_to`. Without a record, no task has been counted yet."""
    return b"" if record is None else unpack(record)[0]


def decode_failed(record: bytes | None) -> Failed:
    """Decodes the record of a task name."""
    return NONE_FAILED if record is None else Failed(*unpack(record))


class Usage:
    """Knows which tasks are counted, and the failed tasks of each task name."""

    __slots__ = ("_failed", "_view", "counted_to", "discarded_count")

    def __init__(self, view: View) -> None:
        self._view = view
        # Tasks with a greater id are not counted. None means that all tasks are counted.
        self.counted_to = decode_counted_to(view.get(keys.USAGE))
        self._failed: dict[bytes, Failed] = {}  # a cache of the records, by key
        # The number of failed webhook deliveries that were not kept as dead letters. The node reads
        # and clears it. It is not replicated, so command handlers must never depend on it.
        self.discarded_count = 0

    @property
    def is_complete(self) -> bool:
        """Whether all tasks are counted. Only then does each queue have its own limits."""
        return self.counted_to is None

    def covers(self, task_id: bytes) -> bool:
        """Returns whether a task is counted. Below feature level 7, none is."""
        last_id = self.counted_to
        return last_id is None or (len(last_id) > 0 and task_id <= last_id)

    def cover_up_to(self, last_id: bytes | None) -> None:
        """Sets `counted_to`. The caller must count the tasks that are newly covered."""
        self.counted_to = last_id
        self._view.put(keys.USAGE, pack(last_id))

    def failed(self, queue: str, name: str) -> Failed:
        """Returns the failed tasks with this name in a queue."""
        return self._read(failed_key(queue, name))

    def add_dead_size(self, task: Task, growth: int) -> None:
        """Adds `growth`, which may be negative, to the dead bytes of a task's name."""
        if growth and self.covers(task.id):
            self._add(task, growth, 0, 0)

    def add_retrying(self, task: Task, count: int, size: int) -> None:
        """Adds to the retrying tasks of a covered task's name. The numbers may be negative."""
        self._add(task, 0, count, size)

    def _add(self, task: Task, dead_size: int, retrying_count: int, retrying_size: int) -> None:
        key = failed_key(task.queue, task.name)
        earlier = self._read(key)
        failed = Failed(
            earlier.dead_size + dead_size,
            earlier.retrying_count + retrying_count,
            earlier.retrying_size + retrying_size,
        )
        self._failed[key] = failed
        if failed == NONE_FAILED:
            self._view.delete(key)
        else:
            self._view.put(key, pack(*failed))

    def _read(self, key: bytes) -> Failed:
        failed = self._failed.get(key)
        if failed is None:
            if len(self._failed) >= _CACHED_COUNT_MAX:
                self._failed.clear()
            failed = decode_failed(self._view.get(key))
            self._failed[key] = failed
        return failed

    def list_failed(self, count: int) -> list[tuple[str, str, Failed]]:
        """Returns (queue, name, tasks) for the first `count` task names that have failed tasks."""
        found: list[tuple[str, str, Failed]] = []
        for key, record in self._view.scan(keys.USAGE, keys.USAGE, count):
            queue, _, name = key[1:].decode().partition("\0")
            found.append((queue, name, decode_failed(record)))
        return found
