"""Steps that a run has made and not yet stored. They travel with its next command."""

from __future__ import annotations

from collections import deque

from taskq.limits import ENTRY_WEIGHT, MIB
from taskq.messages.steps import COMMAND_COUNT_MAX, Child, StepResult, Timer

# A command is sent once it has this many bytes: far less than an entry or a frame may have.
_SIZE_MAX = MIB
# What a step takes on the wire beside its value or payload, at most, unless it has long headers.
_STEP_SIZE = 600
# So many children fill an entry. Other clients' commands can go between those of a larger fan-out.
_CHILD_COUNT_MAX = ENTRY_WEIGHT // 2


class Batch:
    """What fits one command. The machine numbers its results first."""

    def __init__(self) -> None:
        self.results: list[StepResult] = []
        self.children: list[Child] = []
        self.timers: list[Timer] = []
        self.drops: list[str] = []
        self.count = self.size = 0


class Pending(deque[Batch]):
    """The batches in order, so that steps are numbered in the order in which they were made."""

    def add_result(self, result: StepResult) -> None:
        """Adds a result of the run."""
        is_late = bool(self and (self[-1].children or self[-1].timers))
        size = len(result.value or b"") + len(result.error)
        self._room(size, is_late).results.append(result)

    def add_child(self, child: Child) -> None:
        """Adds a child."""
        task = child.task
        size = len(task.payload) + sum(map(len, (*task.headers.values(), *task.terms.values())))
        is_full = bool(self) and len(self[-1].children) == _CHILD_COUNT_MAX
        self._room(size, is_full).children.append(child)

    def add_timer(self, timer: Timer) -> None:
        """Adds a timer."""
        self._room(0).timers.append(timer)

    def add_drop(self, name: str) -> None:
        """Adds the name of a step that the next run is to make again."""
        self._room(0, bool(self and not self[-1].drops)).drops.append(name)

    def keep_results(self, refused: list[StepResult]) -> None:
        """Forgets all but the results. Those of a refused command come first."""
        results = refused + [result for batch in self for result in batch.results]
        self.clear()
        for result in results:
            self.add_result(result)

    def _room(self, size: int, needs_new: bool = False) -> Batch:
        size += _STEP_SIZE
        is_full = self and (self[-1].count == COMMAND_COUNT_MAX or self[-1].size + size > _SIZE_MAX)
        if needs_new or is_full or not self:
            self.append(Batch())
        batch = self[-1]
        batch.count += 1
        batch.size += size
        return batch
