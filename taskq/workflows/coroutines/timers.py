"""The timers that a workflow's code sets on the event loop, as `asyncio.wait_for` does.

Steps take no time in a replay, so the clock cannot tell which time-out once interrupted a step. The
note of the interruption names those timers instead, and the replay fires them at once.

Timers that are due at nearly the same time fire together, as a *batch*. What follows from one batch
has happened before the next one fires, in the first run as in a replay.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from taskq.workflows.coroutines.awaiting import expire
from taskq.workflows.runs.history import Interrupted, TimerMark

if TYPE_CHECKING:
    from taskq.workflows.coroutines.branches import Branch
    from taskq.workflows.coroutines.conductor import Conductor

# How long the first timer of a batch waits for others.
_BATCH_SECS = 0.002
# The rounds of the loop between two batches. A cancel needs a few for each task that it passes.
_ROUNDS_BETWEEN = 24
# Two timers count as equally long if they differ by no more.
_TOLERANCE_MS = 20


@dataclass(eq=False)
class Timer:
    """Stands between the loop and the callback of a timer."""

    branch: Branch
    # It may become later than the time of its handle; see `Undoing`.
    when: float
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
        length_ms = round(min(max(when - loop.time(), 0), 2**31) * 1000)
        mark = TimerMark(0, length_ms, len(list(branch.line())), len(others))
        timer = Timer(branch, when, mark, call, context)
        timer.handle = loop.call_at(when, self._ring, timer, when, context=Context())
        branch.own_timers = [*others, timer]
        return timer.handle

    def pending(self) -> list[Timer]:
        """Those of all branches."""
        branches = self._conductor.branches.values()
        return [one for branch in branches for one in branch.own_timers if one.is_pending]

    # --- by the clock -----------------------------------------------------------------------------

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
        due, self._due = [one for one in self._due if one.is_pending], []
        self._is_scheduled = bool(due)
        if due:
            self.fire(due)
            self._fire_due(_ROUNDS_BETWEEN)

    def fire(self, batch: list[Timer]) -> None:
        """Fires these timers, in this order."""
        conductor = self._conductor
        self.forget()
        self._batch = next(conductor.undoing.clock)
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
        marks = [mark for one in branch.line() for mark in self._fired.get(one, ())]
        is_cause = marks and branch.called_at < self._batch
        return Interrupted(batch=self._batch, timers=marks) if is_cause else None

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
        found: dict[int, Timer] = {}
        for branch, other in self._expected.pop((stored.after, stored.batch), {}).items():
            for mark in other.timers:
                if alike := [one for one in branch.timers() if any(one.likeness(mark))]:
                    found[mark.order] = max(alike, key=lambda one: one.likeness(mark))
        if found:
            self.fire([found[order] for order in sorted(found)])
