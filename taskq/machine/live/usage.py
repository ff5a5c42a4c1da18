"""Keeps the counts to which the limits of each queue apply, from feature level 7 on.

A queue's record has the counts of its waiting tasks (`Queue.waiting_size`, `delayed` and `begun`).
This module stores the rest:

    +                      the progress of counting the tasks from before level 7
    + <queue> 00 <name>    the bytes of a task name's dead letters, with their steps and output

A name has a record only while it has dead letters. The number of names is not limited, so only a
few records are cached.

After an upgrade, `rules/capacity.py` gradually counts the existing tasks in order of id. A task
changes the counts only if `Usage.covers` it.
"""

from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.task import Task

_CACHED_COUNT_MAX: Final = 1_024


def dead_size_key(queue: str, name: str) -> bytes:
    """Returns the key of a task name's dead bytes."""
    return keys.USAGE + queue.encode() + b"\0" + name.encode()


def decode_counted_to(record: bytes | None) -> bytes | None:
    """Decodes `Usage.counted_to`. Without a record, no task has been counted yet."""
    return b"" if record is None else unpack(record)[0]


def decode_dead_size(record: bytes | None) -> int:
    """Decodes the record of a task name."""
    return 0 if record is None else int(unpack(record)[0])


class Usage:
    """Knows which tasks are counted, and the size of each task name's dead letters."""

    __slots__ = ("_dead_sizes", "_view", "counted_to", "discarded_count")

    def __init__(self, view: View) -> None:
        self._view = view
        # Tasks with a greater id are not counted. None means that all tasks are counted.
        self.counted_to = decode_counted_to(view.get(keys.USAGE))
        self._dead_sizes: dict[bytes, int] = {}  # a cache of the records, by key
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

    def dead_size(self, queue: str, name: str) -> int:
        """Returns the bytes of the dead letters with this name in a queue."""
        return self._read(dead_size_key(queue, name))

    def add_dead_size(self, task: Task, growth: int) -> None:
        """Adds `growth`, which may be negative, to the dead bytes of a task's name."""
        if not growth or not self.covers(task.id):
            return
        key = dead_size_key(task.queue, task.name)
        size = self._read(key) + growth
        self._dead_sizes[key] = size
        if size:
            self._view.put(key, pack(size))
        else:
            self._view.delete(key)

    def _read(self, key: bytes) -> int:
        size = self._dead_sizes.get(key)
        if size is None:
            if len(self._dead_sizes) >= _CACHED_COUNT_MAX:
                self._dead_sizes.clear()
            size = decode_dead_size(self._view.get(key))
            self._dead_sizes[key] = size
        return size

    def dead_sizes(self, count: int) -> list[tuple[str, str, int]]:
        """Returns (queue, name, bytes) for the first `count` task names that have dead letters."""
        found: list[tuple[str, str, int]] = []
        for key, record in self._view.scan(keys.USAGE, keys.USAGE, count):
            queue, _, name = key[1:].decode().partition("\0")
            found.append((queue, name, decode_dead_size(record)))
        return found
