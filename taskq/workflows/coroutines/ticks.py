"""Records and replays the asyncio timers and thread calls of an async workflow.

Every run must get its inputs in the same order. The cluster numbers results, but it does not know
when a timer fires or a call in a thread ends. Such an event is a *tick*, and the timer or call is
its *source*.

The run stores each tick with the number of the last result before it. A replay fires the tick after
the same result, regardless of the time.

A later run recognizes a source by its name. A timeout is named after the first step or wait inside
it. Any other source is named after the last step of its branch. Names do not depend on line
numbers, so they stay valid if a deploy moves code.
"""

import asyncio
import heapq
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor
from contextvars import Context, copy_context
from functools import partial
from typing import Any, NamedTuple

from taskq.client.runtime.current_run import current_workflow
from taskq.workflows.coroutines.awaiting import is_sleep_callback
from taskq.workflows.coroutines.branches import current_branch
from taskq.workflows.coroutines.clock import Clock, Source, Timer
from taskq.workflows.coroutines.deadlines import Deadlines
from taskq.workflows.coroutines.turns import Turns, current_turns
from taskq.workflows.runs.records.turn_notes import Tick, TickPlace
from taskq.workflows.runs.run import Run

# The workflow's clock stands still during a turn. Code that reads it more often than this without
# setting a timer is assumed to be in a busy loop, waiting for the time to pass.
_POLLING_READ_COUNT = 10


class StoredSource(NamedTuple):
    """A source that had its tick in an earlier run. These tuples sort in the order of firing."""

    place: TickPlace
    order: int  # `Source.order`, because sources cannot be compared.
    source: Source


class _TimerHandle(asyncio.TimerHandle):
    """The handle of a workflow's timer. It is not registered with the event loop."""

    on_cancel: Callable[[], None]

    def cancel(self) -> None:
        self.on_cancel()
        # Skip `TimerHandle.cancel`, which would notify the event loop.
        asyncio.Handle.cancel(self)


class Ticks:
    """The sources of one run.

    `order` numbers the run's sources and waits. `notify` is called when a tick may be due.
    """

    def __init__(
        self, run: Run, turns: Turns, order: Iterator[int], notify: Callable[[], None]
    ) -> None:
        self._run = run
        self._turns = turns
        self._order = order
        self._notify = notify
        self._hooks = turns.hooks
        self.clock = Clock(turns.hooks, notify)
        self.deadlines = Deadlines(run, self.clock)
        # The sources that have neither fired nor been cancelled, with the futures that they set.
        self.pending: dict[Source, asyncio.Future[Any] | None] = {}
        # An ordered set of the pending sources that were created in this turn.
        self._new: dict[Source, None] = {}
        # An ordered set of the pending sources whose work has ended.
        self._ended: dict[Source, None] = {}
        # A heap of the sources that had their ticks in an earlier run.
        self._stored: list[StoredSource] = []
        self._name_counts: Counter[str] = Counter()
        # The number of the result that preceded the last replayed tick.
        self.position = 0
        self.fired_timer_count = 0
        # How often each branch has read the clock. Reset by a new timer and by the end of a turn.
        self._clock_reads: Counter[object] = Counter()
        # These methods replace those of the event loop during a turn. If the caller is a step's
        # function or another thread, they delegate to the loop's original methods.
        self.loop_methods: dict[str, Callable[..., Any]] = {
            "time": self._time,
            "call_at": self._call_at,
            "call_later": self._call_later,
            "run_in_executor": self._run_in_executor,
        }

    # --- methods of the loop ----------------------------------------------------------------------

    def _time(self) -> float:
        if not self._turns.is_current:
            return self._hooks.time()
        branch = current_branch.get(None)
        self.clock.read_count += 1
        self._clock_reads[branch] += 1
        if self._clock_reads[branch] > _POLLING_READ_COUNT:
            self.clock.catch_up()  # A busy loop would never end if the time stood still.
        return self.clock.now

    def _call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, **options: Any
    ) -> asyncio.TimerHandle:
        if not self._turns.is_current:
            return self._hooks.call_later(delay, callback, *args, **options)
        return self._call_at(self.clock.now + delay, callback, *args, **options)

    def _call_at(
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        if not self._turns.is_current:
            return self._hooks.call_at(when, callback, *args, context=context)
        self._clock_reads.clear()
        context = copy_context() if context is None else context
        length = when - self.clock.now
        branch = context.get(current_branch)
        if branch is None or context.get(current_turns) is not self._turns:
            # The callback does not belong to this run, so it gets a real timer.
            call_later = partial(self._hooks.call_later, length, callback, *args, context=context)
            return Context().run(call_later)
        handle = _TimerHandle(when, callback, args, self._turns.loop, context)
        kind = "sleep" if is_sleep_callback(callback) else "timer"
        timer = Timer(branch, next(self._order), handle, kind, when=when, length=length)
        timer.skips_to = self.clock.skippable_secs + length
        handle.on_cancel = partial(self._remove, timer)
        future = None
        if args and asyncio.isfuture(args[0]):  # As with `asyncio.sleep`.
            future = args[0]
        self._add(timer, future)
        branch.own_timers[timer] = None
        branch.first_timer = branch.first_timer or timer
        self.clock.schedule(timer, self.clock.elapsed + length)
        return handle

    def _run_in_executor(
        self, executor: Executor | None, function: Callable[..., object], *args: Any
    ) -> asyncio.Future[Any]:
        """Starts a call in a thread. Returns a future that gets the outcome at the call's tick."""
        start = partial(self._hooks.run_in_executor, executor, function, *args)
        if not self._turns.is_current or current_branch.get(None) is None:
            return start()
        # A new context keeps the real future's callbacks out of the run's turns. The pool needs
        # only the run, in order to refuse submits (`thread_pools.py`).
        context = Context()
        context.run(current_workflow.set, self._run)
        call = context.run(start)
        outcome = self._turns.loop.create_future()
        source = self._add_work("thread", outcome, partial(_copy_outcome, call, outcome))

        def on_done(_: object) -> None:
            self._remove(source)
            call.cancel()

        call.add_done_callback(lambda _: self._end(source), context=Context())
        outcome.add_done_callback(on_done)
        return outcome

    # --- sources ----------------------------------------------------------------------------------

    async def wait(self, name: str, waiter: asyncio.Future[None] | None = None) -> None:
        """Waits for the tick with this name.

        If an earlier run has stored the tick, it fires at the same place. Otherwise it fires after
        all stored inputs.
        """
        waiter = self._turns.loop.create_future() if waiter is None else waiter
        source = self._add_work("end", waiter, partial(_wake, waiter))
        source.name = name
        # There is no work to wait for, so the source is ready to fire at once.
        self._end(source)
        try:
            await waiter
        finally:
            self._remove(source)

    def _add_work(
        self, kind: str, future: asyncio.Future[Any], callback: Callable[[], None]
    ) -> Source:
        handle = asyncio.Handle(callback, (), self._turns.loop)
        source = Source(current_branch.get(), next(self._order), handle, kind)
        self._add(source, future)
        return source

    def _add(self, source: Source, future: asyncio.Future[Any] | None) -> None:
        self.pending[source] = future
        self._new[source] = None

    def _end(self, source: Source) -> None:
        if source in self.pending:
            self._ended[source] = None
            self._notify()

    @property
    def thread_futures(self) -> set[object]:
        """The futures of the calls in threads that have not had their ticks."""
        return {future for source, future in self.pending.items() if source.kind == "thread"}

    def has_ended(self, source: Source) -> bool:
        """Returns whether the work of a source has ended, so that its tick may fire."""
        return source in self._ended

    def _remove(self, source: Source) -> None:
        for sources in (self.pending, self._new, self._ended):
            sources.pop(source, None)
        if isinstance(source, Timer):
            source.branch.own_timers.pop(source, None)
            self.clock.remove(source)

    # --- names ------------------------------------------------------------------------------------

    def name_timeouts(self, place: str) -> None:
        """Names the new timeouts that enclose the step or wait `place`, innermost first."""
        if self._new:
            for branch in current_branch.get().lineage():
                for timer in reversed(branch.own_timers):
                    if not (timer.name or timer.is_sleep):
                        timer.name = self._numbered(f"{place}/timeout")

    def _numbered(self, stem: str) -> str:
        self._name_counts[stem] += 1
        return f"{stem} {self._name_counts[stem]}"

    def end_turn(self) -> None:
        """Names this turn's new sources, starts their timers, and looks up their stored ticks."""
        self._clock_reads.clear()
        if not self._new:
            return
        elapsed = self.clock.elapsed
        stored = self._run.history.ticks
        for source in self._new:
            source.name = source.name or self._numbered(f"{source.branch.last_step}/{source.kind}")
            # Count each delay from the end of the turn, so that equal delays get equal deadlines.
            if isinstance(source, Timer):
                deadline = elapsed + source.length
                if source.due < deadline:
                    self.clock.schedule(source, deadline)
            if place := stored.get(source.name):
                heapq.heappush(self._stored, StoredSource(place, source.order, source))
        self._new.clear()

    # --- ticks of earlier runs --------------------------------------------------------------------

    def next_stored(self) -> StoredSource | None:
        """Returns the first source of the next stored tick, or None if there is none."""
        while self._stored:
            first = self._stored[0]
            if first.source in self.pending:
                return first
            heapq.heappop(self._stored)
        return None

    def repeat(self) -> None:
        """Fires all sources of the tick that `next_stored` has just found."""
        first = self._stored[0].place
        batch = []
        stored = self.next_stored()
        while stored is not None and stored.place.is_in_tick_of(first):
            heapq.heappop(self._stored)
            batch.append(stored.source)
            stored = self.next_stored()
        self.position = max(self.position, first.after)
        self.fire(batch)

    # --- new ticks --------------------------------------------------------------------------------

    def next_new(self) -> Source | None:
        """Returns work that has ended, or else a timer that is due."""
        return next(iter(self._ended), None) or self.clock.first_due()

    def take_simultaneous(self, source: Source) -> list[Source]:
        """Returns `source` and all timers with the same deadline, taking timers off the clock."""
        if isinstance(source, Timer):
            return [*self.clock.take_simultaneous(source)]
        return [source]

    def record(self, batch: list[Source], after: int) -> None:
        """Records for later runs that these sources fire after the result numbered `after`."""
        self._run.turn_log.ticks.append(Tick(after, [source.name for source in batch]))

    def fire(self, batch: Iterable[Source]) -> None:
        """Begins a turn with the callbacks of these sources."""
        for source in batch:
            self._remove(source)
            if isinstance(source, Timer):
                self.fired_timer_count += 1
                if self.deadlines.has_deadline(source):
                    # Its time has passed in a suspension. Skipping it would shorten newer timers.
                    source.due = min(source.due, self.clock.elapsed)
                self.clock.advance_to(source)
                self._run.turn_log.skippable_secs = self.clock.skippable_secs
            self._turns.add(source.handle)


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


def _copy_outcome(call: asyncio.Future[Any], outcome: asyncio.Future[Any]) -> None:
    if outcome.done() or call.cancelled():
        outcome.cancel()
        return
    error = call.exception()
    if error is not None:
        outcome.set_exception(error)
    else:
        outcome.set_result(call.result())
