"""Models tasks that keep a concurrency slot until they end (`taskq/machine/flow/lines/slots.py`).

The rule: a task takes a slot at its first start, which counts against the rate limit. It keeps the
slot between runs, so later runs need no free capacity and no rate. The slot is freed however the
task ends. If a worker returns the first run unstarted, both the slot and the start are given back.
If there is one slot, only the task that became ready first may take it. A redriven task queues
again. A child that needs its parent's slot is refused.

State: the phase of each task, whether it has a slot, whether its code has run, and how often the
rate has counted it; the order of the open tasks; and whether the name of the first task is blocked.
A retry, a lost lease, a release, a wait and a restart are the same step: the run stops.

Bound: three tasks in a lane with one or two slots, and one redrive.

No more tasks have begun than there are slots. With one slot, no code runs before all earlier tasks
have ended. The rate has counted a task once if it has begun, and never if it only waits. All tasks
can complete.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import Any, NamedTuple

from chaos.models.explore import Step

READY, CLAIMED, RUNNING, ASLEEP, AWAITS_CHILD, ENDED = range(6)


class Variant(StrEnum):
    """The correct rule, and the mistake in each unsafe variant."""

    RULE = "as worded"
    STOP_FREES = "a task gives its slot back when a run stops"
    WAKE_NEEDS_ROOM = "a task that has a slot needs free capacity to resume"
    WAKE_COUNTS = "the rate counts every start"
    ONLY_RUNS_FREE = "a task that ends between two runs keeps its slot"
    RETURN_FREES = "every run that is returned unstarted gives the slot back"
    RETURN_KEEPS = "no run that is returned unstarted gives anything back"
    BLOCKED_IS_PASSED = "the first task that is not blocked takes the only slot"
    REDRIVE_GOES_ON = "a redriven task continues as if it had kept its slot"
    CHILD_WAITS = "a child may wait for a slot in the lane of its parent"


class Task(NamedTuple):
    """`keeps`: it has a slot from an earlier run. `counted`: its starts in the rate."""

    phase: int = READY
    keeps: bool = False
    has_run: bool = False
    counted: int = 0


class State(NamedTuple):
    """`order`: the numbers of the tasks that have not ended. `is_blocked` concerns task 0."""

    slots: int
    tasks: tuple[Task, ...]
    order: tuple[int, ...]
    is_blocked: bool = False
    redrives: int = 1

    @property
    def has_room(self) -> bool:
        """Whether a slot is free."""
        return sum(one.keeps or one.phase in (CLAIMED, RUNNING) for one in self.tasks) < self.slots

    def having(self, number: int, task: Task) -> State:
        """With one task changed."""
        order = self.order if number in self.order else (*self.order, number)
        tasks = (*self.tasks[:number], task, *self.tasks[number + 1 :])
        return self._replace(tasks=tasks, order=tuple(n for n in order if tasks[n].phase != ENDED))


class Model:
    """One lane, its workers and an operator."""

    milestones = frozenset(
        {"claim", "return", "run", "stop", "wake", "complete", "end", "redrive", "block"}
    )

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant = variant
        self.count = 3 + wider

    def initial(self) -> Iterator[State]:
        """All tasks are ready."""
        for slots in (1, 2):
            yield State(slots, (Task(),) * self.count, tuple(range(self.count)))

    def broken(self, state: State) -> str | None:
        """Judges by the code that has run, and not by the slots."""
        begun = [number for number in state.order if state.tasks[number].has_run]
        if len(begun) > state.slots:
            return f"{len(begun)} tasks have begun in a lane for {state.slots}"
        if state.slots == 1 and begun and begun[0] != state.order[0]:
            return f"task {begun[0]} runs before task {state.order[0]} has ended"
        for number, task in enumerate(state.tasks):
            if task.counted != (task.has_run or task.phase == CLAIMED):
                return f"the rate has counted task {number} {task.counted} times"
        return None

    def settled(self, state: Any) -> bool:
        """Whether all tasks have ended."""
        return not state.order

    def steps(self, state: State) -> Iterator[Step[State]]:
        """Nothing may depend on a cancel, a death or a redrive."""
        yield Step("block", "or unblock", state._replace(is_blocked=not state.is_blocked))
        for number, task in enumerate(state.tasks):
            who = f"task {number}"
            for deed, after in self._moves(state, number, task):
                yield Step(deed, who, state.having(number, after))
            if task.phase != ENDED:
                leaks = self.variant is Variant.ONLY_RUNS_FREE and task.phase == ASLEEP
                yield Step("end", who, state.having(number, Task(ENDED, leaks)), fault=True)
            elif state.redrives:
                goes_on = self.variant is Variant.REDRIVE_GOES_ON
                again = state.having(number, Task(READY, goes_on, goes_on, int(goes_on)))
                yield Step("redrive", who, again._replace(redrives=0), fault=True)

    def _moves(self, state: State, number: int, task: Task) -> Iterator[tuple[str, Task]]:
        variant = self.variant
        if task.phase == READY and self._may_start(state, number):
            counts = not task.counted or variant is Variant.WAKE_COUNTS
            yield "claim", task._replace(phase=CLAIMED, counted=task.counted + counts)
        elif task.phase == CLAIMED:
            yield "run", task._replace(phase=RUNNING, has_run=True)
            if task.has_run or variant is Variant.RETURN_KEEPS:
                keeps = variant is not Variant.RETURN_FREES
                yield "return", task._replace(phase=READY, keeps=keeps)
            else:
                yield "return", Task()
        elif task.phase == RUNNING:
            yield "complete", Task(ENDED)
            yield "stop", task._replace(phase=ASLEEP, keeps=variant is not Variant.STOP_FREES)
            if variant is Variant.CHILD_WAITS and state.slots > 1:
                yield "child", task._replace(phase=AWAITS_CHILD, keeps=True)
        elif task.phase == ASLEEP or (task.phase == AWAITS_CHILD and state.has_room):
            yield "wake", task._replace(phase=READY)

    def _may_start(self, state: State, number: int) -> bool:
        if state.is_blocked and number == 0:
            return False
        if state.tasks[number].keeps:
            return state.has_room or self.variant is not Variant.WAKE_NEEDS_ROOM
        ready = [one for one in state.order if state.tasks[one].phase == READY]
        if state.is_blocked and self.variant is Variant.BLOCKED_IS_PASSED:
            ready = [one for one in ready if one != 0]
        return state.has_room and (state.slots > 1 or number == ready[0])
