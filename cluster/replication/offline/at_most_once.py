"""Keeps a restore or a recovery from repeating the tasks that must run at most once.

The new cluster continues from older data. Any task that was waiting in that data, and is due by
now, may have run in the former cluster. Entries at the end of the new log make dead letters of such
tasks, before the node serves any request.

A task that was running needs no entry. Its worker may still report the outcome. Otherwise its lease
expires, and the task is not run again. A running child gets an entry nevertheless, because its
parent would take that expiry for a failure, and compensate.
"""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from itertools import batched
from typing import Any, NamedTuple

from cluster.replication.raft.raft import REGULAR
from cluster.storage.errors import FolderRefused
from cluster.storage.log.log_records import Entry
from taskq.commands import RaiseLevel
from taskq.levels import DEAD_AFTER_RESTORE, RELEASED_LEVELS
from taskq.machine.catalogue.memory import DEFINITION, full_name
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.record import unpack
from taskq.machine.store.task import BEGUN, BY_ELAPSED, LEASED, WAITING_STATES, Task
from taskq.messages.actions import ACT_COUNT_MAX, ActOnIds, InternalAction

# Receives a text that explains why the feature level must be raised. Returns whether it may be.
ConfirmRaise = Callable[[str], bool]


def refuse_raise(_explanation: str) -> bool:
    """The default `ConfirmRaise`."""
    return False


@dataclass(frozen=True)
class DueTasks:
    """The tasks that become dead letters, and the feature level of the data that has them."""

    ids: list[bytes]
    level: int

    @property
    def raises_level(self) -> bool:
        """Whether the new cluster gets a higher feature level than its data has."""
        return bool(self.ids) and self.level < DEAD_AFTER_RESTORE

    def require_consent(self, confirm: ConfirmRaise) -> None:
        """Raises FolderRefused if the level must be raised, and `confirm` does not allow that."""
        if not self.raises_level:
            return
        older = [name for name, level in RELEASED_LEVELS.items() if level < DEAD_AFTER_RESTORE]
        explanation = (
            f"Due tasks with at_most_once, which may have run already: {len(self.ids):,}. To make"
            f" them dead letters, the feature level must be raised from {self.level} to"
            f" {DEAD_AFTER_RESTORE}. The new cluster then cannot be rolled back to taskq"
            f" {older[-1]}."
        )
        if not confirm(explanation):
            raise FolderRefused(
                f"{explanation} Pass --yes to accept that (restore.raiseLevel in the Helm chart)"
            )

    def entries_after(self, last: Entry, stamps: tuple[int, int]) -> list[Entry]:
        """Returns the entries that end the tasks. `stamps` are the cluster time and wall time."""
        commands: list[Any] = [RaiseLevel(DEAD_AFTER_RESTORE)] if self.raises_level else []
        for ids in batched(self.ids, ACT_COUNT_MAX, strict=False):
            commands.append(ActOnIds(InternalAction.END_AFTER_RESTORE.value, list(ids)))
        level = max(self.level, DEAD_AFTER_RESTORE)
        last_index, term, _ = last
        return [
            (index, term, REGULAR + encode_entry(*stamps, [command], level))
            for index, command in enumerate(commands, last_index + 1)
        ]


class _Waiting(NamedTuple):
    id: bytes
    due_clock: int
    due_ms: int  # 0 if the task is ready, runs, or waits for another task with its unique key


class DueTaskSearch:
    """Finds the `DueTasks` of a state, whose records must arrive in the order of their keys."""

    def __init__(self) -> None:
        # The full names of the functions whose decorator has the option. Workers apply it to all
        # tasks of such a function. Definitions sort before tasks.
        self._functions: set[str] = set()
        self._waiting: list[_Waiting] = []

    def take_record(self, key: bytes, record: bytes) -> None:
        """Processes any record of the state."""
        if key.startswith(DEFINITION):
            _tenant, _module, definition = unpack(record)
            if _has_option(definition):
                self._functions.add(key.removeprefix(DEFINITION).decode())

    def take_task(self, task: Task) -> None:
        """Processes a task that `Account` has found in the records."""
        is_running_child = task.state == LEASED and bool(task.parent)
        if not (task.state in WAITING_STATES or is_running_child) or task.steps & BEGUN:
            return
        if task.runs_at_most_once or full_name(task.queue, task.name) in self._functions:
            self._waiting.append(_Waiting(task.id, task.due_clock, task.due_ms))

    def result(self, level: int, stamps: tuple[int, int]) -> DueTasks:
        """Returns the tasks that are due now. `stamps` are the state's cluster and wall time."""
        elapsed_ms, wall_ms = stamps
        # The former cluster may have been running until now.
        passed_ms = max(time.time_ns() // 1_000_000 - wall_ms, 0)
        ids = [
            task.id
            for task in self._waiting
            if task.due_ms <= passed_ms + (elapsed_ms if task.due_clock == BY_ELAPSED else wall_ms)
        ]
        return DueTasks(ids, level)


def _has_option(definition: bytes) -> bool:
    """Returns whether a definition has `at_most_once`. A worker may have published any bytes."""
    try:
        return bool(json.loads(definition)["options"]["at_most_once"])
    except ValueError, LookupError, TypeError, RecursionError:
        return False
