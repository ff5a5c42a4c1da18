"""Checks that a unique key never has a duplicate task, and is never held without a task."""

from collections import defaultdict

from chaos.sim.flow.task import Known
from chaos.sim.world import World


class Keys:
    """Which tasks have each key. Times are cluster time."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._open: dict[str, list[Known]] = defaultdict(list)  # not ended, the oldest first
        self._kept_until: dict[str, int] = {}  # by a completed task

    def taken(self, task: Known) -> None:
        """A task was made or redriven."""
        if not task.key:
            return
        if task.since_ms < self._kept_until.pop(task.key, 0):
            self._world.violate(f"unique: a second task of {task.key} within unique_for")
        self._open[task.key].append(task)

    def met(self, submit: Known) -> None:
        """A submit joined another task, or was refused for its key."""
        self._world.counts["keys met"] += 1
        if not self._open[submit.key] and submit.since_ms >= self._kept_until.get(submit.key, 0):
            self._world.violate(f"unique: {submit.key} is left behind: no task has it")

    def ended(self, task: Known, *, completed: bool) -> None:
        """A task ended in this entry."""
        if not task.key:
            return
        self._open[task.key].remove(task)
        if self._open[task.key]:
            return  # A task that waited for this one takes over the key.
        if completed and "unique_for_ms" in task.terms:
            self._kept_until[task.key] = task.since_ms + int(task.terms["unique_for_ms"])

    def check(self) -> None:
        """After each entry. A task may wait behind one that ran if it replaces that, or if that
        was cancelled. A debounce may wait behind any task."""
        for key, tasks in self._open.items():
            if len(tasks) < 2:
                continue
            first, second, *more = tasks
            replaces = second.terms.get("on_conflict") == "replace" or first.is_cancelled
            follows = "debounce_ms" in second.terms or (replaces and first.has_run)
            if more or not follows or second.has_run:
                ids = ", ".join(task.id.hex() for task in tasks)
                self._world.violate(f"unique: a second task of {key}: {ids}")
