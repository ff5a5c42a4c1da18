"""Young tasks: submitted lately, and unchanged since but for a first claim. They are in memory.

    submit --> young, its records held back --the view needs them--> young, its records written
                 \\______________________ its head changes: no longer young ______/

Most tasks end before the state is written next. So their first head and their place in the queue
are not made until the view needs them (`late_writes.py`).
"""

from __future__ import annotations

from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.late_writes import LateWrites
from taskq.machine.store.task import NO_TTL, Task

# About a third of a second at full speed, and 6 MiB with small payloads. If as many more in a row
# find no room, all are dropped: they wait in a backlog, and the next ones may be claimed soon.
COUNT_MAX: Final = 8_192
# A task with more bytes of headers is never young.
HEAD_SIZE_MAX: Final = 2_048


class YoungTasks:
    """See the module. All heads and all places of ready tasks are written through it."""

    def __init__(self, writes: LateWrites) -> None:
        self._writes, self._view = writes, writes.view
        self.by_id: dict[bytes, Task] = {}  # the newest last
        self.held_head_count = 0
        self._held_place_count = 0
        self._left_out = 0  # tasks in a row that found no room

    def admit(self, task: Task, ready_count: int) -> None:
        """A new task is about to become ready, in a queue with so many ready tasks."""
        if task.head_size > HEAD_SIZE_MAX:
            return
        if ready_count > COUNT_MAX or len(self.by_id) >= COUNT_MAX:
            self._left_out += 1
            if self._left_out % COUNT_MAX == 0:
                self._drop_all()
            return
        self._left_out = 0
        self.by_id[task.id] = task
        task.is_young = True
        # A claim stops the clock of a TTL, and then the first head cannot be made any more.
        if self._writes.may_wait and task.ttl_left == NO_TTL:
            task.is_held_back = True
            self.held_head_count += 1

    def _drop_all(self) -> None:
        self.write_out(keys.TASK)
        self.write_out(keys.READY)
        for task in self.by_id.values():
            task.is_young = False
        self.by_id = {}

    def create_head(self, task: Task) -> None:
        """Writes the head of a new task, or holds it back."""
        if not task.is_held_back:
            self._writes.create(keys.TASK + task.id, task.encode())

    def change_head(self, task: Task) -> None:
        """Writes the head of a task that has changed."""
        if self._let_go(task):
            self._view.put(keys.TASK + task.id, task.encode())
        else:
            self._view.create(keys.TASK + task.id, task.encode())

    def delete_head(self, task: Task) -> None:
        """The head of a task goes into a bundle."""
        if self._let_go(task):
            self._writes.delete(keys.TASK + task.id)

    def _let_go(self, task: Task) -> bool:
        """A task is not young any more. Returns whether the view has a head of it."""
        if task.is_young:
            del self.by_id[task.id]
            task.is_young = False
            self._write_place(task)
        if not task.is_held_back:
            return True
        task.is_held_back = False
        self.held_head_count -= 1
        return False

    def create_place(self, task: Task, prefix: bytes) -> None:
        """Writes the place of a task that became ready, or holds it back."""
        if task.is_held_back:
            task.held_prefix = prefix
            self._held_place_count += 1
        else:
            self._writes.create(prefix + task.place, task.id)

    def delete_place(self, task: Task, prefix: bytes) -> None:
        """The task is no longer ready."""
        if task.held_prefix is not None:
            task.held_prefix = None
            self._held_place_count -= 1
        else:
            self._writes.delete(prefix + task.place)

    def write_out(self, family: bytes) -> None:
        """Writes the records of a family of keys that were held back."""
        if family == keys.TASK and self.held_head_count:
            for task in self.by_id.values():
                if task.is_held_back:
                    task.is_held_back = False
                    self._writes.create(keys.TASK + task.id, task.encode_as_submitted())
            self.held_head_count = 0
        elif family == keys.READY and self._held_place_count:
            # Places may be scanned in every entry. Those that are held back are the newest.
            newest = reversed(self.by_id.values())
            while self._held_place_count:
                self._write_place(next(newest))

    def _write_place(self, task: Task) -> None:
        prefix = task.held_prefix
        if prefix is not None:
            self.delete_place(task, prefix)
            self._writes.create(prefix + task.place, task.id)
