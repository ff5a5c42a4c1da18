"""Finds the tasks of a backup that its cluster has lost since then, for `taskq backup salvage`.

Only tasks that can still run are considered, which are the unfinished and the dead ones. A task's
*root* is its outermost ancestor among them, or else the task itself. Each task is kept or dropped
together with its root, because a workflow needs its children, and a child's result is useless
without its workflow.
"""

import sys
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import batched
from typing import Any, NamedTuple

from taskq.commands import CancelTask, PurgeQueue
from taskq.limits import BATCH_COUNT_MAX, WEBHOOK_QUEUE
from taskq.machine.rules.cancel import PURGED_REASON
from taskq.machine.schedules.memory import COUNTS, SCHEDULE
from taskq.machine.store.task import CANCELLED, COMPLETED, DEAD, Task
from taskq.messages.actions import ACT_COUNT_MAX, Action, ActOnIds
from taskq.messages.schedules import PauseSchedule
from taskq.messages.steps import DEPTH_MAX
from taskq.results import TaskView


class _Fate(Enum):
    """What the cluster says about a task of the backup."""

    PURGED = auto()
    MISSING = auto()  # The task was deleted, or it has ended and its retention has passed.
    KNOWN = auto()  # The task still waits or runs, or has ended without a purge.


class _Stored(NamedTuple):
    queue: str
    parent: bytes
    is_dead: bool


@dataclass
class Selection:
    """The outcome of a search. The counts include the descendants of workflows."""

    kept: set[bytes] = field(default_factory=set)
    dead_count: int = 0  # the kept tasks that are dead
    missing_count: int = 0  # the tasks that were dropped although the cluster does not know them
    child_count: int = 0  # the lost children that were dropped with a root that is not lost
    other_count: int = 0  # the remaining dropped tasks


class LostTaskSearch:
    """Takes the records of a backup, then the cluster's tasks, and selects the lost tasks."""

    def __init__(self, queues: Collection[str], *, includes_missing: bool) -> None:
        self._lost_fates = {_Fate.PURGED, _Fate.MISSING} if includes_missing else {_Fate.PURGED}
        self._tasks: dict[bytes, _Stored] = {}
        # For each queue that is searched, the fates of its tasks.
        self._fates: dict[str, dict[bytes, _Fate]] = {queue: {} for queue in queues}
        self._schedule_names: list[str] = []
        self._webhook_count = 0  # the tasks whose end creates a webhook delivery

    def take_record(self, key: bytes, _record: bytes) -> None:
        """Processes any record of the backup."""
        if key.startswith(SCHEDULE) and key != COUNTS:
            self._schedule_names.append(key.removeprefix(SCHEDULE).decode())

    def take_task(self, task: Task) -> None:
        """Processes a task of the backup."""
        is_dead = task.state == DEAD
        if task.state >= COMPLETED and not is_dead:
            return
        self._tasks[task.id] = _Stored(sys.intern(task.queue), task.parent, is_dead)
        if task.queue in self._fates:
            self._fates[task.queue][task.id] = _Fate.MISSING
        if task.terms is not None and task.terms.notify:
            self._webhook_count += 1

    def has_tasks_in(self, queue: str) -> bool:
        """Returns whether the backup has an unfinished or dead task in a searched queue."""
        return bool(self._fates[queue])

    def compare(self, queue: str, cluster_tasks: Iterable[TaskView]) -> None:
        """Processes the tasks that the cluster has in a searched queue, in the order of ids."""
        fates = self._fates[queue]
        last_id = max(fates)
        for task in cluster_tasks:
            if task.task_id > last_id:
                return
            if task.task_id in fates:
                # A workflow may append a mark to its child's reason.
                is_purged = task.state == CANCELLED and task.reason.startswith(PURGED_REASON)
                fates[task.task_id] = _Fate.PURGED if is_purged else _Fate.KNOWN

    def select(self) -> Selection:
        """Decides which tasks to keep. Call `compare` for each searched queue first."""
        selection = Selection()
        for task_id, task in self._tasks.items():
            root_fate = self._fate_of(self._root_of(task_id))
            if root_fate in self._lost_fates:
                selection.kept.add(task_id)
                selection.dead_count += task.is_dead
            elif root_fate is _Fate.MISSING:
                selection.missing_count += 1
            elif self._fate_of(task_id) in self._lost_fates:
                selection.child_count += 1
            else:
                selection.other_count += 1
        return selection

    def _fate_of(self, task_id: bytes) -> _Fate:
        fates = self._fates.get(self._tasks[task_id].queue)
        return _Fate.KNOWN if fates is None else fates[task_id]

    def _root_of(self, task_id: bytes) -> bytes:
        for _ in range(DEPTH_MAX):  # Reused ids can make parent links form a cycle.
            parent_id = self._tasks[task_id].parent
            if parent_id not in self._tasks:
                break
            task_id = parent_id
        return task_id

    def dropping_commands(self, selection: Selection) -> Iterator[list[Any]]:
        """Yields the commands of each log entry after which only the kept tasks can run.

        The cancellations are forced, so that no workflow runs its compensation. Dead tasks are
        deleted, so that a redrive of a whole queue repeats nothing.
        """
        for names in batched(self._schedule_names, BATCH_COUNT_MAX, strict=False):
            yield [PauseSchedule(name, "paused by taskq backup salvage") for name in names]
        for ids in batched(self._dropped(selection, is_dead=False), BATCH_COUNT_MAX, strict=False):
            yield [CancelTask(task_id, force=True) for task_id in ids]
        for ids in batched(self._dropped(selection, is_dead=True), ACT_COUNT_MAX, strict=False):
            yield [ActOnIds(Action.DELETE.value, list(ids))]
        # No receiver may hear of these cancellations, because the tasks live on in the cluster.
        for _ in range(0, self._webhook_count, BATCH_COUNT_MAX):
            yield [PurgeQueue(WEBHOOK_QUEUE, BATCH_COUNT_MAX)]

    def _dropped(self, selection: Selection, *, is_dead: bool) -> Iterator[bytes]:
        for task_id, task in self._tasks.items():
            if task.is_dead == is_dead and task_id not in selection.kept:
                yield task_id
