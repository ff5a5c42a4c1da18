"""The timers that a workflow's code sets on the event loop, as `asyncio.wait_for` does.

Steps take no time in a replay, so the clock cannot tell which time-out once interrupted a step. The
note of the interruption names those timers instead, and the replay fires them at once. A limit that
outlives the interruption, and then fires between two steps, gets a note of its own.

Timers that are due at nearly the same time fire together, as a *batch*. What follows from one batch
has happened before the next one fires, in the first run as in a replay.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from taskq.workflows.coroutines.awaiting import expire, is_gathered, is_of_sleep
from taskq.workflows.runs.history import LAST, Interrupted, TimerMark

if TYPE_CHECKING:
    from taskq.workflows.coroutines.branches import Branch
    from taskq.workflows.coroutines.conductor import Conductor

# How long the first timer of a batch waits for others.
_BATCH_SECS = 0.002
# The rounds of the loop between two batches. A cancel needs a few for each task that it passes.
_ROUNDS_BETWEEN = 24
# Two timers count as equally long if they differ by no more.
_TOLERANCE_MS = 20
# How many timers of other branches count as possible watchdogs of a step.
_OTHERS_MAX = 4
# Stands for any longer time, even an infinite one.
_SECS_MAX = 2**31


@dataclass(eq=False)
class Timer:
    """Stands between the loop and the callback of a timer."""

    branch: Branch
    # A replay may move it before the time of its handle, and `Undoing` behind that.
    when: float
    # The last result and the last batch before it was set. No time passes within one epoch.
    epoch: tuple[int, int]
    mark: TimerMark
    call: partial[Any]
    context: Context
    # What the code has got from the loop, and may cancel.
    handle: asyncio.TimerHandle = field(init=False)
    has_fired: bool = False
    # Whether a note says that it fired between two steps in an earlier run.
    is_noted: bool = False
    # The last step that was interrupted within its time, and the milliseconds that were left then.
    outlived: tuple[str, int] | None = None

    @property
    def is_pending(self) -> bool:
        """Whether it has neither fired nor been cancelled."""
        return not (self.has_fired or self.handle.cancelled())

    @property
    def family(self) -> object:
        """What the timers of one fan-out have in common."""
        return self.epoch, self.mark.depth, self.mark.nesting, is_of_sleep(self.call)

    def likeness(self, mark: TimerMark) -> tuple[bool, bool]:
        """Whether it has the length of a timer of an earlier run, and its place. One of them is
        enough: the code may compute the length, and a deploy may change either."""
        is_as_long = abs(self.mark.length_ms - mark.length_ms) <= _TOLERANCE_MS
        return is_as_long, (self.mark.depth, self.mark.nesting) == (mark.depth, mark.nesting)

    def fire(self) -> None:
        """Calls the callback, even before its time."""
        if self.is_pending:
            self.has_fired = True
            expire(self.call)


class Timers:
    """Those of one run."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor = conductor
        # Those that wait for the next batch, and whether that is scheduled.
        self._due: list[Timer] = []
        self._is_scheduled = False
        # How many timers have fired, and how many had before the last batch.
        self.fired_count = self._count_before = 0
        # When the last batch fired, by `Undoing.clock`, and its timers.
        self._batch = 0
        self._fired: defaultdict[Branch, list[TimerMark]] = defaultdict(list)
        # The branches that replay an interruption, by its position and its batch.
        self._expected: defaultdict[Any, dict[Branch, Interrupted]] = defaultdict(dict)

    def add(
        self, branch: Branch, when: float, call: partial[Any], context: Context
    ) -> asyncio.TimerHandle:
        """Does what `loop.call_at` does."""
        loop = self._conductor.loop
        others = [one for one in branch.own_timers if one.is_pending]
        length_ms = round(min(max(when - loop.time(), 0), _SECS_MAX) * 1000)
        mark = TimerMark(0, length_ms, len(list(branch.line())), len(others))
        epoch = self._conductor.position, self._batch
        timer = Timer(branch, when, epoch, mark, call, context)
        timer.handle = loop.call_at(when, self._ring, timer, when, context=Context())
        begins_asleep = is_of_sleep(call) and not (branch.own_timers or branch.called_at)
        if begins_asleep and (maker := branch.maker) and not is_gathered(branch.task):
            pending = [one for one in maker.own_watchdogs if one.is_pending]
            maker.own_watchdogs = [*pending, timer][:_OTHERS_MAX]
        branch.own_timers = [*others, timer]
        return timer.handle

    def pending(self) -> list[Timer]:
        """Those of all branches."""
        branches = self._conductor.branches.values()
        return [one for branch in branches for one in branch.own_timers if one.is_pending]

    # --- by the clock -----------------------------------------------------------------------------

    @property
    def is_time_out_due(self) -> bool:
        """Whether one is about to fire. No result may be on its way to the code then."""
        return not all(is_of_sleep(one.call) for one in self._due)

    def _ring(self, timer: Timer, when: float) -> None:
        loop = self._conductor.loop
        if self._is_outrun(timer):
            timer.when = loop.time() + timer.mark.length_ms / 1000
        if timer.when > when:
            loop.call_at(timer.when, self._ring, timer, timer.when)
            return
        self._due.append(timer)
        if not self._is_scheduled:
            self._is_scheduled = True
            loop.call_later(_BATCH_SECS, self._fire_due, 0)

    def _is_outrun(self, timer: Timer) -> bool:
        """Whether a time-out is around a stored outcome that only a slow replay has kept back."""
        is_time_out = timer.is_pending and not is_of_sleep(timer.call)
        is_moving = not self._conductor.awaited_interruptions
        return is_time_out and is_moving and timer.branch.replaying_count > 0

    def _fire_due(self, rounds_left: int) -> None:
        if rounds_left:
            self._conductor.loop.call_soon(self._fire_due, rounds_left - 1)
            return
        if self.is_time_out_due and not self._conductor.run.is_halted:
            self._conductor.poke()
        due, self._due = [one for one in dict.fromkeys(self._due) if one.is_pending], []
        self._is_scheduled = bool(due)
        if due:
            self._note_outlived(due)
            self.fire(due)
            self._fire_due(_ROUNDS_BETWEEN)

    def fire(self, batch: list[Timer]) -> None:
        """Fires these timers, in this order."""
        conductor = self._conductor
        self.forget()
        self._batch = next(conductor.undoing.clock)
        self._count_before, self.fired_count = self.fired_count, self.fired_count + len(batch)
        for order, timer in enumerate(batch):
            self._fired[timer.branch].append(timer.mark._replace(order=order))
            conductor.loop.call_soon(timer.fire, context=timer.context)
        if not conductor.run.is_halted:
            conductor.poke()

    def forget(self) -> None:
        """What happens from now on does not follow from the last batch."""
        self._fired.clear()

    def cause_for(self, branch: Branch) -> Interrupted | None:
        """The step of a branch is being cancelled. Returns the timers that may have done that."""
        if not self._fired or self._batch < branch.called_at:
            return None
        line = list(branch.line())
        marks = [mark for one in line for mark in self._fired.get(one, ())]
        others = (mark for one in self._fired if one not in line for mark in self._fired[one])
        few = list(islice(others, _OTHERS_MAX))
        return Interrupted(0, "", self._batch, self._count_before, marks, few)

    # --- limits that outlive an interruption ------------------------------------------------------

    def interrupted(self, branch: Branch) -> None:
        """The step of a branch has been cancelled, perhaps in a replay. A limit that then fired in
        an earlier run gets the time that it had left there."""
        loop, history = self._conductor.loop, self._conductor.run.history
        stored = history.later_timers.get(branch.step, {}).values()
        for timer in (*branch.timers(), *branch.watchdogs()):
            timer.outlived = branch.step, round(min(timer.when - loop.time(), _SECS_MAX) * 1000)
            for mark, left_ms in stored:
                if all(timer.likeness(mark)):
                    timer.outlived, timer.is_noted = None, True
                    timer.when = loop.time() + left_ms / 1000
                    loop.call_at(timer.when, self._ring, timer, timer.when, context=Context())

    def _note_outlived(self, batch: list[Timer]) -> None:
        """One that is around a step needs no note: that of the interruption will name it."""
        if not any(one.outlived for one in batch):
            return
        run, branches = self._conductor.run, self._conductor.branches.values()
        around = {timer for one in branches if one.step for timer in one.timers() + one.watchdogs()}
        for timer in batch:
            if timer.outlived and timer not in around:
                run.steps.note_timer(*timer.outlived, timer.mark)

    # --- in a replay ------------------------------------------------------------------------------

    @contextmanager
    def expecting(self, branch: Branch, stored: Interrupted) -> Iterator[None]:
        """Meanwhile a branch waits for the turn of this interruption."""
        expected = self._expected[stored.after, stored.batch]
        expected[branch] = stored
        try:
            yield
        finally:
            del expected[branch]

    def repeat(self, stored: Interrupted) -> None:
        """Fires the batch of an interruption, unless that was done for another one."""
        expected = self._expected.pop((stored.after, stored.batch), {})
        if not (expected and stored.batch):
            return
        found: dict[TimerMark, Timer] = {}
        for branch, note in expected.items():
            for mark in note.timers:
                if alike := [one for one in branch.timers() if any(one.likeness(mark))]:
                    found[mark] = max(alike, key=lambda one: one.likeness(mark))
        free = self._free(expected)
        for mark in sorted({mark for note in expected.values() for mark in note.others} - {*found}):
            if timer := next((one for one in free if all(one.likeness(mark))), None):
                found[mark] = timer
                free.remove(timer)
        # Equal limits end together, also those of calls that still wait for a semaphore. One seems
        # shorter if the process has paused while it was set.
        longest: dict[object, int] = {}
        for mark, timer in found.items():
            length_ms = max(mark.length_ms, timer.mark.length_ms) + _TOLERANCE_MS
            longest[timer.family] = max(length_ms, longest.get(timer.family, 0))
        others = [one for one in free if one.mark.length_ms <= longest.get(one.family, -1)]
        self.fire([*(found[mark] for mark in sorted(found)), *others])

    def _free(self, replaying: Iterable[Branch]) -> list[Timer]:
        """The timers that are around no step whose end is stored, the next first."""
        conductor, bound = self._conductor, list(replaying)
        for branch in conductor.branches.values():
            waitable = conductor.waitable_of(branch) if branch.step else None
            if waitable and 0 < waitable.number(conductor.run) < LAST:
                bound.append(branch)
        around = {one for branch in bound for one in branch.line()}
        free = (one for one in self.pending() if one.branch not in around)
        return sorted(free, key=lambda one: one.when)
