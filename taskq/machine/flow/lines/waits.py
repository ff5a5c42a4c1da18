"""Runs that wait for other tasks, as their clients have noted it (`NoteWait`).

A waiting run keeps its room in its lane and limits, and its unique key. So the task that it waits
for passes reservations, and a wait that can never end can be found (`questions.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from taskq.machine.flow.lines.line import Line
from taskq.machine.flow.lines.records import WAIT, Records, key_of
from taskq.machine.records.record import pack


class Waits:
    """`of_run`: by token, the tasks that a run waits for, each with the numbers of the run's line
    and of the line that is privileged for it (0: none). `for_task`: the tokens by task."""

    def __init__(
        self, records: Records, lines: dict[int, Line], follow_privilege: Callable[[Line], None]
    ) -> None:
        self._records = records
        self._lines = lines
        self._follow_privilege = follow_privilege
        self.of_run: dict[int, dict[bytes, tuple[int, int]]] = {}
        self.for_task: dict[bytes, dict[int, None]] = {}
        self.count = 0

    def load(self) -> None:
        """Reads the records, after those of the lines."""
        for (token, task_id), (own, privileged) in self._records.load(WAIT):
            self._hold(token, task_id, own, privileged)

    def add(self, token: int, task_id: bytes, own: int, privileged: int) -> None:
        """A run begins to wait for a task."""
        self._hold(token, task_id, own, privileged)
        self._records.add(key_of(WAIT, token, task_id), partial(pack, own, privileged))

    def _hold(self, token: int, task_id: bytes, own: int, privileged: int) -> None:
        self.of_run.setdefault(token, {})[task_id] = own, privileged
        self.for_task.setdefault(task_id, {})[token] = None
        self._count(privileged, 1)
        for tokens in self._rooms_of(own):
            tokens.add(token)

    def remove(self, token: int, task_id: bytes) -> None:
        """The run waits for that task no longer."""
        own, privileged = self.of_run[token].pop(task_id)
        self._records.remove(key_of(WAIT, token, task_id))
        self._count(privileged, -1)
        del self.for_task[task_id][token]
        if not self.for_task[task_id]:
            del self.for_task[task_id]
        if not self.of_run[token]:
            del self.of_run[token]
            for tokens in self._rooms_of(own):
                tokens.remove(token)

    def run_ended(self, token: int) -> None:
        """A run has ended."""
        for task_id in list(self.of_run.get(token, ())):
            self.remove(token, task_id)

    def task_ended(self, task_id: bytes) -> None:
        """A task has ended."""
        for token in list(self.for_task.get(task_id, ())):
            self.remove(token, task_id)

    def _count(self, privileged: int, step: int) -> None:
        self.count += step
        line = self._lines.get(privileged)
        if line is not None:
            line.wait_count += step
            self._follow_privilege(line)

    def _rooms_of(self, number: int) -> list[set[int]]:
        """The sets of waiting runs in which a run of a line counts."""
        if not number:
            return []
        line = self._lines[number]
        return [line.lane.waiting_runs, *[limit.waiting_runs for limit in line.kind.limits]]
