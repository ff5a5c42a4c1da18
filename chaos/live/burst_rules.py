"""Checks the runs of the tasks that `burst_load` has submitted."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from chaos.checkers.clocks import Clocks, Skew
from chaos.history import Kill
from chaos.live.burst_app import TaskRun
from chaos.live.repeats import Repeat


@dataclass
class BurstTask:
    """A submitted task. `sent_at` is the monotonic time just before its first submit."""

    sent_at: float
    delay_secs: float
    is_acknowledged: bool = False


class BurstRuns:
    """Compares the tasks of all bursts with their runs. A task's number is its index in `tasks`."""

    def __init__(
        self, tasks: Sequence[BurstTask], runs: Iterable[TaskRun], faults: Sequence[Kill]
    ) -> None:
        self._tasks = tasks
        self._runs = sorted(runs, key=lambda run: run.started_at)
        self._clocks = Clocks(
            Skew(fault.at, max(fault.at, fault.over), *fault.clock)
            for fault in faults
            if fault.clock
        )

    def violations(self) -> list[str]:
        """Returns a message for each rule that tasks have broken, except the rule for repeats."""
        acknowledged = {number for number, task in enumerate(self._tasks) if task.is_acknowledged}
        never_run = acknowledged - {run.number for run in self._runs}
        early = {run.number for run in self._runs if run.started_at < self._due_at(run.number)}
        damaged = {run.number for run in self._runs if not run.is_intact}
        numbers_by_problem = {
            "were acknowledged and never ran": never_run,
            "ran before their delay had passed": early,
            "ran with a damaged payload": damaged,
        }
        return [
            f"bursts: {len(numbers):,} tasks {problem}; the first is task {min(numbers)}"
            for problem, numbers in numbers_by_problem.items()
            if numbers
        ]

    def repeats(self) -> list[Repeat]:
        """Returns each run of a task after its first.

        The worker prefetches tasks, so a run does not show when it was claimed. The first claim
        came after the task was due, and each further claim came after the run before it.
        """
        start_times: dict[int, list[float]] = defaultdict(list)
        for run in self._runs:
            start_times[run.number].append(run.started_at)
        repeats = []
        for number, times in start_times.items():
            earliest_claims = [self._due_at(number), *times]
            for claimed_at, repeated_at in zip(earliest_claims, times[1:], strict=False):
                repeats.append(Repeat(number, claimed_at, repeated_at))
        return repeats

    def _due_at(self, number: int) -> float:
        """Returns the earliest time at which the task may run, given the faults of clocks."""
        task = self._tasks[number]
        return task.sent_at + self._clocks.at_least(task.delay_secs, task.sent_at)
