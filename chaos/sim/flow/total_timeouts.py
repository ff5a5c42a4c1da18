"""Checks that a total timeout makes its task a dead letter, neither too early nor too late."""

from chaos.sim.flow.task import Known
from chaos.sim.world import World
from taskq.commands import QueryStatus
from taskq.levels import DEAD_AFTER_TOTAL_TIMEOUT
from taskq.machine.machine import Machine
from taskq.results import TaskState, TaskView

_TERM = "total_timeout_ms"


class TotalTimeouts:
    """Follows the unfinished tasks that have a total timeout. Times are cluster time."""

    def __init__(self, world: World, machine: Machine) -> None:
        self._world = world
        self._machine = machine
        # For each task that has been ready, the time at which its total timeout runs out.
        self._deadlines: dict[bytes, int] = {}
        self._redriven: set[bytes] = set()

    def remove(self, task: Known) -> None:
        """Removes the option from a redriven task."""
        task.terms = {name: text for name, text in task.terms.items() if name != _TERM}
        self._deadlines.pop(task.id, None)
        self._redriven.add(task.id)

    def check(self, tasks: list[Known], now: int) -> None:
        """Checks the tasks after a log entry, including those that have ended in it."""
        for task in tasks:
            if _TERM not in task.terms and task.id not in self._redriven:
                continue
            view: TaskView = self._machine.ask(QueryStatus(task.id))
            if _TERM in task.terms and view.state != TaskState.SCHEDULED:
                self._deadlines.setdefault(task.id, now + int(task.terms[_TERM]))
            deadline = self._deadlines.get(task.id)
            is_overdue = deadline is not None and deadline <= now
            if view.reason.startswith("total_timeout"):
                task.is_cancelled = True
                if not is_overdue:
                    self._world.violate(f"total timeout: {task} was cancelled early")
                is_kept = self._machine.level >= DEAD_AFTER_TOTAL_TIMEOUT
                if is_kept and view.state == TaskState.CANCELLED:
                    self._world.violate(f"total timeout: {task} is no dead letter")
            elif is_overdue and not self._is_dealt_with(view, now):
                self._world.violate(f"total timeout: {task} continues")
            if view.state >= TaskState.COMPLETED:
                self._deadlines.pop(task.id, None)
                self._world.counts["total timeouts"] += view.reason.startswith("total_timeout")

    def _is_dealt_with(self, view: TaskView, now: int) -> bool:
        """Returns whether an overdue task is ending, or the leader is about to process it."""
        next_due, _ = self._machine.next_due()
        return view.state >= TaskState.COMPLETED or view.cancel_requested or next_due <= now
