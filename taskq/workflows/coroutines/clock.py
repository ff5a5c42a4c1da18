"""Keeps the time for one run of an async workflow, and the asyncio timers that its code has set.

Each turn processes either the result of one workflow step, or one tick. A tick occurs when timers
fire, or when a call in a thread ends. `loop.time()` stands still during a turn, so the code cannot
depend on how long a turn takes.

While the run replays stored results, its timers are paused. The clock instead jumps forward to each
timer that fired in an earlier run.

The workflow's code may share its readings of the clock with other tasks, for example in a rate
limiter. So the clock should not get ahead of the real loop's. A replay therefore begins behind the
real time, by the total that it is going to skip.

The real event loop knows only one timer for the run. That is the *alarm*, which is set for the
earliest of the run's timers.
"""

import asyncio
import heapq
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass
from typing import TYPE_CHECKING

from taskq.workflows.coroutines.turns import LoopHooks

if TYPE_CHECKING:
    from taskq.workflows.coroutines.branches import Branch

# The longest delay of the alarm. A timer's own delay may be infinite.
_ALARM_SECS_MAX = 86_400.0
# The alarm is not moved for a smaller difference than this.
_ALARM_TOLERANCE_SECS = 0.001
# Cancelled timers stay in the clock's heap until they outnumber the pending timers by this count.
_SPARE_COUNT = 100


@dataclass(eq=False)
class Source:
    """Something that causes a tick: a timer, or work that ends without a stored result."""

    # The asyncio task that has created the source.
    branch: Branch
    # A serial number. Sources that are created later have higher numbers.
    order: int
    # The callback for its tick.
    handle: asyncio.Handle
    # "sleep", "timer", "thread", or "end" for the end of a step's function or a hook.
    kind: str
    # Identifies the source in every run, like "charge/sleep 1". It is set by the end of the turn
    # that has created the source.
    name: str = ""


@dataclass(eq=False)
class Timer(Source):
    """A call of `loop.call_at` or `loop.call_later`."""

    # The deadline that the code has asked for, in terms of `loop.time()`.
    when: float = 0.0
    # The delay in seconds.
    length: float = 0.0
    # The deadline in terms of `Clock.elapsed`.
    due: float = 0.0
    # The deadline in terms of `Clock.skippable_secs`.
    skips_to: float = 0.0
    # Whether an earlier run, under taskq 0.4.0, recorded this timer; see `interruptions.py`.
    is_noted: bool = False

    @property
    def is_sleep(self) -> bool:
        """Whether the timer belongs to `asyncio.sleep`. Any other timer counts as a timeout."""
        return self.kind == "sleep"


class Clock:
    """Keeps the timers of a run in order, and calls `on_due` when the next timer is due."""

    def __init__(self, hooks: LoopHooks, on_due: Callable[[], None]) -> None:
        self._hooks = hooks
        self._on_due = on_due
        # The time that `loop.time()` returns to the workflow's code.
        self.now = hooks.time()
        # How far `now` is ahead of the real loop's time. Negative while a replay has time to skip.
        self._lead = 0.0
        # The time that a replay skips until it has repeated all timers that have fired so far.
        # Timers that overlap count once.
        self.skippable_secs = 0.0
        # How often the workflow's code has read `now`. A plain `asyncio.sleep` does not read it.
        self.read_count = 0
        # For how long this replay may wait in order to keep `now` from getting ahead.
        self._patience_secs = 0.0
        # The real loop's time at which that patience ends. None until the replay first waits.
        self._patient_until: float | None = None
        # The difference between `elapsed` and the real loop's time, while timers are running.
        self._offset = 0.0
        # The value of `elapsed` while timers are paused.
        self._stopped_at: float | None = None
        # An ordered set of the timers that have neither fired nor been cancelled.
        self.timers: dict[Timer, None] = {}
        # Entries of (due, order, timer). Outdated entries are skipped when they reach the top.
        self._heap: list[tuple[float, int, Timer]] = []
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_due = 0.0

    @property
    def elapsed(self) -> float:
        """The time that decides when timers are due. It stands still while they are paused."""
        if self._stopped_at is not None:
            return self._stopped_at
        return self._hooks.time() + self._offset

    def set_back(self, secs: float, *, patience_secs: float) -> None:
        """Moves `now` back by the time that the replay will skip. Called before the code begins.

        `patience_secs` is the longest time that the replay may wait; see `delay_if_ahead`.
        """
        self.now -= secs
        self._lead = -secs
        self._patience_secs = patience_secs

    def end_lag(self) -> None:
        """Lets `now` reach the real time at the next turn, if it is still behind."""
        self._lead = max(self._lead, 0.0)

    def delay_if_ahead(self, timer: Timer) -> bool:
        """Returns whether a replayed timer has to wait for the real time. If so, sets the alarm.

        A replay gets ahead if a rate limiter has held it up, or if its timers have become longer.
        That matters only if the code reads the clock, because it may then share the readings.
        """
        real_time = self._hooks.time()
        if not self.read_count or timer.when <= real_time:
            return False
        if self._patient_until is None:
            self._patient_until = real_time + self._patience_secs
        secs = min(timer.when, self._patient_until) - real_time
        if secs <= _ALARM_TOLERANCE_SECS:
            return False
        self._set_alarm(secs)
        return True

    def catch_up(self) -> None:
        """Advances `now` by the real time that has passed. Called before the code runs."""
        self.now = max(self.now, self._hooks.time() + self._lead)

    def stop(self) -> None:
        """Pauses the timers, because the run is replaying."""
        self._stopped_at = self.elapsed

    def start(self) -> None:
        """Resumes the timers."""
        if self._stopped_at is not None:
            self._offset = self._stopped_at - self._hooks.time()
            self._stopped_at = None

    def advance_to(self, timer: Timer) -> None:
        """Moves the time forward to the deadline of a timer that is about to fire."""
        skipped = timer.due - self.elapsed
        if skipped > 0:
            self._offset += skipped
            if self._stopped_at is not None:
                self._stopped_at = timer.due
        self.skippable_secs = max(self.skippable_secs, timer.skips_to)
        self.now = max(self.now, timer.when)
        self._lead = max(self._lead, self.now - self._hooks.time())

    def schedule(self, timer: Timer, due: float) -> None:
        """Adds a timer, or changes its deadline."""
        timer.due = due
        self.timers[timer] = None
        # Rebuild the heap if most of its entries are outdated.
        if len(self._heap) > 2 * len(self.timers) + _SPARE_COUNT:
            self._heap = sorted((pending.due, pending.order, pending) for pending in self.timers)
        heapq.heappush(self._heap, (due, timer.order, timer))

    def remove(self, timer: Timer) -> None:
        """Forgets a timer."""
        self.timers.pop(timer, None)
        if not self.timers:
            self._heap.clear()
            self._cancel_alarm()

    def first_due(self) -> Timer | None:
        """Returns the earliest timer if it is due. Otherwise sets the alarm, and returns None."""
        first = self._first()
        if first is None:
            return None
        secs = first.due - self.elapsed
        if secs <= 0:
            return first
        self._set_alarm(min(secs, _ALARM_SECS_MAX))
        return None

    def take_simultaneous(self, timer: Timer) -> list[Timer]:
        """Removes and returns `timer` and all timers with the same deadline.

        `timer` must be the earliest timer.
        """
        batch = []
        first = self._first()
        while first is not None and first.due == timer.due:
            self.remove(first)
            batch.append(first)
            first = self._first()
        return batch

    def _first(self) -> Timer | None:
        while self._heap:
            due, _, timer = self._heap[0]
            if timer in self.timers and timer.due == due:
                return timer
            heapq.heappop(self._heap)
        return None

    def _set_alarm(self, secs: float) -> None:
        due = self._hooks.time() + secs
        if self._alarm is None or due < self._alarm_due - _ALARM_TOLERANCE_SECS:
            self._cancel_alarm()
            self._alarm = self.call_later(secs, self._on_alarm)
            self._alarm_due = due

    def _cancel_alarm(self) -> None:
        if self._alarm is not None:
            self._alarm.cancel()
            self._alarm = None

    def _on_alarm(self) -> None:
        self._alarm = None
        self._on_due()

    def call_later(self, secs: float, callback: Callable[[], None]) -> asyncio.TimerHandle:
        """Sets a timer on the real loop. Unlike the run's timers, it is not recorded or paused."""
        # In an empty context, the call is not recognized as coming from the workflow's code.
        return Context().run(self._hooks.call_later, secs, callback)
