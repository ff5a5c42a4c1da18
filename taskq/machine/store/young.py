"""Keeps recently submitted ("young") tasks in memory, and defers writing their records.

A ready task has two records. Its head holds its attributes, and its place is its entry in the
queue. Most tasks end before the next flush to disk, so these records are written only when the
store needs them (see `late_writes.py`).

A task stops being young when its head is saved again. Claiming a task does not save the head, so a
task stays young during its first run.
"""

from typing import Final

from taskq.machine.records import keys
from taskq.machine.store.late_writes import LateWrites
from taskq.machine.store.task import LEASED, NO_TTL, READY, Task

# The maximum number of young tasks. That is about a third of a second of submits at full speed,
# and takes 6 MiB with small payloads.
COUNT_MAX: Final = 8_192
# A task with a larger `head_size` is not kept in memory.
HEAD_SIZE_MAX: Final = 2_048


class YoungTasks:
    """Writes the heads and places of all tasks, and defers the writes for young tasks."""

    def __init__(self, writes: LateWrites) -> None:
        self._writes = writes
        self._view = writes.view
        self.held: dict[bytes, Task] = {}  # young tasks whose heads are not written yet
        self.written: dict[bytes, Task] = {}  # young tasks whose heads are written
        self._places: dict[bytes, bytes] = {}  # the keys of unwritten places, by task id
        self._is_backlog = False  # whether the latest place was created in a long queue
        self._left_out = 0  # the number of consecutive tasks that were not cached

    def create_head(self, task: Task) -> None:
        """Writes or defers the head of a new task.

        For a ready task, call `create_place` just before this method, to update `_is_backlog`.
        """
        if task.state == READY and task.head_size <= HEAD_SIZE_MAX:
            if self._is_backlog or len(self.held) + len(self.written) >= COUNT_MAX:
                self._leave_out()
            else:
                self._left_out = 0
                # To write a deferred head, `_first_head` undoes the changes made by a claim. It
                # cannot restore the TTL fields, so the head of a task with a TTL is written now.
                if self._writes.may_wait and task.ttl_left == NO_TTL:
                    self.held[task.id] = task
                    return
                self.written[task.id] = task
        self._writes.create(keys.TASK + task.id, task.encode())

    def _leave_out(self) -> None:
        """Counts a task that was not cached, and empties the cache after `COUNT_MAX` in a row.

        Tasks that are still cached by then are evidently not being claimed. Evicting them makes
        space for new tasks in other queues.
        """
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
        """Stores the attributes that steps, output and a total timeout change during a run.

        The rest of the head stays as it was before the task was claimed.
        """
        if task.id in self.held:
            return  # the deferred write will include the changes
        record = self._view.get(keys.TASK + task.id)
        assert record is not None, "a lease without a task"
        head = Task.decode(task.id, record)
        head.steps = task.steps
        head.retries = task.retries
        head.expiries = task.expiries
        head.unknown_releases = task.unknown_releases
        head.has_output = task.has_output
        head.total_deadline = task.total_deadline
        head.reason = task.reason
        if task.ttl_left == NO_TTL:  # a workflow loses its TTL when it stores its first step
            head.ttl_left = NO_TTL
            head.ttl_deadline = 0
        self._writes.put(keys.TASK + task.id, head.encode())

    def delete_head(self, task: Task) -> None:
        """Deletes the head of a completed task that has moved to a bundle (`bundles.py`)."""
        if task.id in self.held:
            del self.held[task.id]
        else:
            self.written.pop(task.id, None)
            self._writes.delete(keys.TASK + task.id)

    def create_place(self, task: Task, prefix: bytes, ready_count: int) -> None:
        """Writes or defers the place of a task, in a queue with `ready_count` ready tasks."""
        self._is_backlog = ready_count > COUNT_MAX
        if self._writes.may_wait and not self._is_backlog and len(self._places) < COUNT_MAX:
            self._places[task.id] = prefix + task.place
        else:
            self._writes.create(prefix + task.place, task.id)

    def delete_place(self, task: Task, prefix: bytes) -> None:
        """Deletes the place of a task that is no longer ready."""
        if task.id in self._places:
            del self._places[task.id]
        else:
            self._writes.delete(prefix + task.place)

    def write_out(self, family: bytes) -> None:
        """Flushes the deferred heads (`keys.TASK`) or places (`keys.READY`)."""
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
    """Encodes a young task as it was before it was claimed.

    A stored head never reflects the current run. For a running task, the run's attributes are
    therefore reset during encoding, and then restored. Copying each task when it is claimed would
    cancel out the benefit of deferring the write.
    """
    if task.state != LEASED:
        return task.encode()
    run = task.token, task.worker, task.started_wall, task.started_ms, task.cancel_requested
    task.token = 0
    task.worker = b""
    task.started_wall = 0
    task.started_ms = 0
    task.state = READY
    task.attempt = 0
    task.cancel_requested = False
    record = task.encode()
    task.state = LEASED
    task.attempt = 1  # a young task can only be in its first run
    task.token, task.worker, task.started_wall, task.started_ms, task.cancel_requested = run
    return record
