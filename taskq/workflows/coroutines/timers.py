"""The timers that a workflow's code sets on the event loop, as `asyncio.wait_for` does.

Steps take no time in a replay, so the clock cannot tell which time-out once interrupted a step. The
note of the interruption names those timers instead, and the replay fires them at once. Timers that
were set no later lose the time that this skips, because they may end a wait that leaves no note.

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
from itertools import islice, product
from typing import TYPE_CHECKING, Any

from taskq.workflows.coroutines.awaiting import (
    chain_of,
    expire,
    is_awaited,
    is_gathered,
    is_of_sleep,
)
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
# How many timers of other branches a note names. One may be that of a watchdog.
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
    # When it was set, by a clock that includes the skipped time.
    set_at: float
    mark: TimerMark
    call: partial[Any]
    context: Context
    # What the code has got from the loop, and may cancel.
    handle: asyncio.TimerHandle = field(init=False)
    has_fired: bool = False

    @property
    def is_pending(self) -> bool:
        """Whether it has neither fired nor been cancelled."""
        return not (self.has_fired or self.handle.cancelled())

    def age_ms(self, now: float) -> int:
        """How much of its time has passed."""
        return self.mark.length_ms - round(min(max(self.when - now, -_SECS_MAX), _SECS_MAX) * 1000)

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
        # The time that was skipped, the timers that have lost some, and what rings them.
        self._skipped_secs = 0.0
        self._early: set[Timer] = set()
        self._alarm: asyncio.TimerHandle | None = None

    def add(
        self, branch: Branch, when: float, call: partial[Any], context: Context
    ) -> asyncio.TimerHandle:
        """Does what `loop.call_at` does."""
        loop = self._conductor.loop
        others = [one for one in branch.own_timers if one.is_pending]
        length_ms = round(min(max(when - loop.time(), 0), _SECS_MAX) * 1000)
        mark = TimerMark(0, length_ms, len(list(branch.line())), len(others), length_ms)
        epoch = self._conductor.position, self._batch
        timer = Timer(branch, when, epoch, loop.time() + self._skipped_secs, mark, call, context)
        timer.handle = loop.call_at(when, self._ring, timer, when, context=Context())
        branch.own_timers = [*others, timer]
        return timer.handle

    def pending(self) -> list[Timer]:
        """Those of all branches."""
        branches = self._conductor.branches.values()
        return [one for branch in branches for one in branch.own_timers if one.is_pending]

    def limits_of(self, branch: Branch) -> list[Timer]:
        """The time-outs around a branch, and the tasks of `asyncio.sleep` that race it."""
        line = set(branch.line())

        def is_limit(timer: Timer) -> bool:
            owner = timer.branch
            if not is_of_sleep(timer.call):
                return owner in line
            is_race = owner.maker in line and is_awaited(owner.task) and not is_gathered(owner.task)
            return is_race and len(chain_of(owner.coroutine)) == 1

        return list(filter(is_limit, self.pending()))

    # --- by the clock -----------------------------------------------------------------------------

    @property
    def is_time_out_due(self) -> bool:
        """Whether one is about to fire. No result may be on its way to the code then."""
        return not all(is_of_sleep(one.call) for one in self._due)

    def _ring(self, timer: Timer, when: float) -> None:
        loop = self._conductor.loop
        if timer.when > when:
            loop.call_at(timer.when, self._ring, timer, timer.when)
            return
        self._due.append(timer)
        if not self._is_scheduled:
            self._is_scheduled = True
            loop.call_later(_BATCH_SECS, self._fire_due, 0)

    def _fire_due(self, rounds_left: int) -> None:
        if rounds_left:
            self._conductor.loop.call_soon(self._fire_due, rounds_left - 1)
            return
        if self.is_time_out_due and not self._conductor.run.is_halted:
            self._conductor.poke()
        due, self._due = [one for one in dict.fromkeys(self._due) if one.is_pending], []
        self._is_scheduled = bool(due)
        if due:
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
        now = self._conductor.loop.time()
        running = [one.mark._replace(age_ms=one.age_ms(now)) for one in branch.timers()]
        return Interrupted(0, "", self._batch, self._count_before, marks, few, running)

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
        free = self._free(self.pending(), expected)
        for mark in sorted({mark for note in expected.values() for mark in note.others} - {*found}):
            if timer := next((one for one in free if all(one.likeness(mark))), None):
                found[mark] = timer
                free.remove(timer)
        for mark, timer in found.items():
            self._skip_to(timer, mark.age_ms)
        for branch, note in expected.items():
            self._restore_ages(branch, note)
        # Equal limits end together, also those of calls that still wait for a semaphore.
        by_epoch = {one.epoch: one.mark for one in found.values()}
        others = [
            one for one in free if one.epoch in by_epoch and all(one.likeness(by_epoch[one.epoch]))
        ]
        self.fire([*(found[mark] for mark in sorted(found)), *others])
        self._set_alarm()

    def _free(self, timers: Iterable[Timer], replaying: Iterable[Branch] = ()) -> list[Timer]:
        """Those that are around no step whose end is stored, the next first."""
        conductor, bound = self._conductor, list(replaying)
        for branch in conductor.branches.values():
            waitable = conductor.waitable_of(branch) if branch.step else None
            if waitable and 0 < waitable.number(conductor.run) < LAST:
                bound.append(branch)
        around = {one for branch in bound for one in branch.line()}
        return sorted((one for one in timers if one.branch not in around), key=lambda one: one.when)

    def _skip_to(self, timer: Timer, age_ms: int) -> None:
        """Skips the time until a timer is so old. Nothing follows from that for younger ones."""
        secs = timer.set_at + age_ms / 1000 - self._conductor.loop.time() - self._skipped_secs
        if secs > 0:
            self._skipped_secs += secs + _BATCH_SECS
            for one in self.pending():
                if one.epoch <= timer.epoch:
                    one.when -= secs + _BATCH_SECS
                    self._early.add(one)

    def _restore_ages(self, branch: Branch, note: Interrupted) -> None:
        """Gives the timers around a step the time that they had left at its interruption."""
        for mark, timer in product(note.running, branch.timers()):
            if all(timer.likeness(mark)):
                self._skip_to(timer, mark.age_ms)
                timer.when = self._conductor.loop.time() + (mark.length_ms - mark.age_ms) / 1000
                self._early.add(timer)

    def _set_alarm(self) -> None:
        self.stop()
        loop, self._early = self._conductor.loop, {one for one in self._early if one.is_pending}
        if self._early:
            when = max(min(one.when for one in self._early), loop.time() + _BATCH_SECS)
            self._alarm = loop.call_at(when, self._ring_early, context=Context())

    def _ring_early(self) -> None:
        now = self._conductor.loop.time()
        for timer in self._free(one for one in self._early if one.when <= now):
            self._early.remove(timer)
            self._ring(timer, now)
        self._set_alarm()

    def stop(self) -> None:
        """Cancels the alarm, which would keep the run in memory."""
        if self._alarm is not None:
            self._alarm.cancel()
