"""Tracks running tasks that wait for other tasks, as clients report with `NoteWait`.

A waiting run still occupies capacity in its lane and limits, and holds its unique key. That can
cause deadlocks, so flow control uses the reports in two ways:

- The awaited task's line becomes *privileged*, which lets it use capacity that is reserved for
  other lines.
- `flow/questions.py` follows the waits to detect deadlocks.

A run is identified by its lease token, and a line by its number. The number 0 means no line.
"""

from collections.abc import Callable
from functools import partial

from taskq.machine.flow.lines.line import Line
from taskq.machine.flow.lines.records import WAIT, Records, key_of
from taskq.machine.records.record import pack


class Waits:
    """All reported waits, indexed by the waiting run and by the awaited task."""

    def __init__(
        self, records: Records, lines: dict[int, Line], update_privilege: Callable[[Line], None]
    ) -> None:
        self._records = records
        self._lines = lines
        # Called with a line whose `wait_count` has changed.
        self._update_privilege = update_privilege
        # `of_run[token][awaited_task_id]` is the pair (the run's line, the privileged line).
        self.of_run: dict[int, dict[bytes, tuple[int, int]]] = {}
        # Id of the awaited task -> the tokens of the waiting runs, as an ordered set.
        self.for_task: dict[bytes, dict[int, None]] = {}
        self.count = 0

    def load(self) -> None:
        """Loads the stored waits. The lines must have been loaded first."""
        for (token, task_id), (run_line, privileged_line) in self._records.load(WAIT):
            self._add_to_indexes(token, task_id, run_line, privileged_line)

    def add(self, token: int, task_id: bytes, run_line: int, privileged_line: int) -> None:
        """Records that a run has begun to wait for a task."""
        self._add_to_indexes(token, task_id, run_line, privileged_line)
        self._records.add(key_of(WAIT, token, task_id), partial(pack, run_line, privileged_line))

    def _add_to_indexes(
        self, token: int, task_id: bytes, run_line: int, privileged_line: int
    ) -> None:
        """Adds a wait to the indexes in memory."""
        self.of_run.setdefault(token, {})[task_id] = run_line, privileged_line
        self.for_task.setdefault(task_id, {})[token] = None
        self._count(privileged_line, 1)
        for tokens in self._waiting_sets(run_line):
            tokens.add(token)

    def remove(self, token: int, task_id: bytes) -> None:
        """Records that a run no longer waits for a task."""
        run_line, privileged_line = self.of_run[token].pop(task_id)
        self._records.remove(key_of(WAIT, token, task_id))
        self._count(privileged_line, -1)
        del self.for_task[task_id][token]
        if not self.for_task[task_id]:
            del self.for_task[task_id]
        if not self.of_run[token]:
            del self.of_run[token]
            for tokens in self._waiting_sets(run_line):
                tokens.remove(token)

    def run_ended(self, token: int) -> None:
        """Removes all waits of a run that has ended."""
        for task_id in list(self.of_run.get(token, ())):
            self.remove(token, task_id)

    def task_ended(self, task_id: bytes) -> None:
        """Removes all waits for a task that has ended."""
        for token in list(self.for_task.get(task_id, ())):
            self.remove(token, task_id)

    def _count(self, privileged_line: int, step: int) -> None:
        """Counts a wait that was added (`step` 1) or removed (`step` -1)."""
        self.count += step
        line = self._lines.get(privileged_line)
        if line is not None:
            line.wait_count += step
            self._update_privilege(line)

    def _waiting_sets(self, run_line: int) -> list[set[int]]:
        """Returns the `waiting_runs` sets of a line's lane and limits."""
        if not run_line:
            return []
        line = self._lines[run_line]
        return [line.lane.waiting_runs, *[limit.waiting_runs for limit in line.kind.limits]]
