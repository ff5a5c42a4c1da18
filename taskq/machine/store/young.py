"""Young tasks: submitted lately, and unchanged since but for a first run. They are in memory.

    submit --> young, its head held back --the view needs it--> young, its head written
                 \\__________________ its head changes: no longer young ______/

Most tasks end before the state is written next. So their first head and their place in the queue
are not made until the view needs them (`late_writes.py`).
"""

from __future__ import annotations

from typing import Final

from taskq.machine.records import keys
from taskq.machine.store.late_writes import LateWrites
from taskq.machine.store.task import LEASED, NO_TTL, READY, Task

# About a third of a second at full speed, and 6 MiB with small payloads. If as many more in a row
# find no room, all are dropped: they wait in a backlog, and the next ones may be claimed soon.
COUNT_MAX: Final = 8_192
# A task with more bytes of headers is never young.
HEAD_SIZE_MAX: Final = 2_048


class YoungTasks:
    """Writes all heads and all places of ready tasks, and holds those of young tasks back."""

    def __init__(self, writes: LateWrites) -> None:
        self._writes, self._view = writes, writes.view
        self.held: dict[bytes, Task] = {}  # the view does not have their heads
        self.written: dict[bytes, Task] = {}
        self._places: dict[bytes, bytes] = {}  # task id -> key of a place that is held back
        self._is_backlog = False  # whether the last place was in a long queue
        self._left_out = 0  # tasks in a row that found no room

    def create_head(self, task: Task) -> None:
        """Writes the head of a new task, or holds it back. A ready task has just got its place."""
        if task.state == READY and task.head_size <= HEAD_SIZE_MAX:
            if self._is_backlog or len(self.held) + len(self.written) >= COUNT_MAX:
                self._leave_out()
            else:
                self._left_out = 0
                # A claim stops the clock of a TTL, and then the first head cannot be made any more.
                if self._writes.may_wait and task.ttl_left == NO_TTL:
                    self.held[task.id] = task
                    return
                self.written[task.id] = task
        self._writes.create(keys.TASK + task.id, task.encode())

    def _leave_out(self) -> None:
        self._left_out += 1
        if self._left_out % COUNT_MAX == 0:
            self.write_out(keys.TASK)
            self.write_out(keys.READY)
            self.written = {}

    def change_head(self, task: Task) -> None:
        """Writes the head of a task that has changed."""
        if self.held.pop(task.id, None) is None:
            self.written.pop(task.id, None)
            self._view.put(keys.TASK + task.id, task.encode())
        else:
            self._view.create(keys.TASK + task.id, task.encode())

    def change_running_head(self, task: Task) -> None:
        """Writes what steps and output change in a running task into its head from before the
        claim."""
        if task.id in self.held:
            return  # `_first_head` has it
        record = self._view.get(keys.TASK + task.id)
        assert record is not None, "a lease without a task"
        head = Task.decode(task.id, record)
        head.steps, head.retries, head.expiries = task.steps, task.retries, task.expiries
        head.unknown_releases, head.has_output = task.unknown_releases, task.has_output
        if task.ttl_left == NO_TTL:
            head.ttl_left, head.ttl_deadline = NO_TTL, 0
        self._writes.put(keys.TASK + task.id, head.encode())

    def delete_head(self, task: Task) -> None:
        """The head of a task goes into a bundle."""
        if task.id in self.held:
            del self.held[task.id]
        else:
            self.written.pop(task.id, None)
            self._writes.delete(keys.TASK + task.id)

    def create_place(self, task: Task, prefix: bytes, ready_count: int) -> None:
        """Writes the place of a task that became ready, or holds it back."""
        self._is_backlog = ready_count > COUNT_MAX
        if self._writes.may_wait and not self._is_backlog and len(self._places) < COUNT_MAX:
            self._places[task.id] = prefix + task.place
        else:
            self._writes.create(prefix + task.place, task.id)

    def delete_place(self, task: Task, prefix: bytes) -> None:
        """The task is no longer ready."""
        if task.id in self._places:
            del self._places[task.id]
        else:
            self._writes.delete(prefix + task.place)

    def write_out(self, family: bytes) -> None:
        """Writes the records of a family of keys that were held back."""
        if family == keys.TASK:
            for task_id, task in self.held.items():
                self._writes.create(keys.TASK + task_id, _first_head(task))
            self.written.update(self.held)
            self.held = {}
        elif family == keys.READY:
            for task_id, key in self._places.items():
                self._writes.create(key, task_id)
            self._places = {}


def _first_head(task: Task) -> bytes:
    """The head that a young task had at its submit. A claim writes no head, so that of a running
    task must be as it was before the claim. The run is taken off the task for a moment: a copy
    made at each claim would cost what holding back saves."""
    if task.state != LEASED:
        return task.encode()
    run = task.token, task.worker, task.started_wall, task.started_ms, task.cancel_requested
    task.token, task.worker, task.started_wall, task.started_ms = 0, b"", 0, 0
    task.state, task.attempt, task.cancel_requested = READY, 0, False
    record = task.encode()
    task.state, task.attempt = LEASED, 1
    task.token, task.worker, task.started_wall, task.started_ms, task.cancel_requested = run
    return record
