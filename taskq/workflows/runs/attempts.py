"""The attempts of a step: its options, one call of its function, and what follows a failure.

A step that fails while nothing else goes on fails the run, and the cluster retries the task. That
cannot serve a step beside other asyncio tasks, or one with options of its own. Such a step gets a
timer for each retry, and its timers count its attempts.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Any, NamedTuple
from zlib import crc32

from taskq.client.calls.moment import Duration, duration_ms
from taskq.client.runtime.current_run import current_workflow
from taskq.client.submitting.keywords import keywords, option, unexpected
from taskq.client.submitting.options import OPTIONS
from taskq.functions.context import begin_again, current_step
from taskq.functions.failure import describe, first_line
from taskq.functions.rules import Exceptions, Retry, exceptions
from taskq.levels import STEP_BACKOFF
from taskq.limits import BACKOFF_MAX_MS_DEFAULT, BACKOFF_MS_DEFAULT, backoff_delay_ms
from taskq.messages.steps import STEP_COUNT_MAX, Step, Timer
from taskq.telemetry.points import stepping
from taskq.text.duration import duration_text
from taskq.text.step_text import step_origin
from taskq.workflows.runs.errors import RunLost
from taskq.workflows.runs.history import OK, Interrupted, retry_timer
from taskq.workflows.runs.replay import RunningStep
from taskq.workflows.runs.results import failure_of, success_of
from taskq.workflows.runs.run import Run, RunPhase
from taskq.workflows.runs.values import Schema
from taskq.workflows.runs.waits import Backoff

_log = logging.getLogger("taskq.worker")

Errors = type[BaseException] | Sequence[type[BaseException]]


@keywords
class StepKeywords:
    """The same function, for steps with options of their own. An option that is left out is that
    of the workflow. Raises TypeError or ValueError, naming the option."""

    max_retries: int | None = option("How many times the step is retried.", default=None)
    backoff: Duration | None = option(OPTIONS["backoff"].meaning, default=None)
    backoff_max: Duration | None = option(OPTIONS["backoff_max"].meaning, default=None)
    timeout: Duration | None = option(
        "After this time `SoftTimeout` is raised in the step's function.", default=None
    )
    retry_on: Errors | None = option("Only these exceptions are retried.", default=None)
    give_up_on: Errors | None = option("These exceptions are never retried.", default=None)


def _count(value: Any, name: str) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"{name}: must be an integer, not {type(value).__name__}")
    if value < 0:
        raise ValueError(f"{name}: must not be negative, not {value}")
    return value


_CONVERSIONS: dict[str, Callable[[Any, str], Any]] = {
    "max_retries": _count,
    "backoff": OPTIONS["backoff"].convert,
    "backoff_max": duration_ms,
    "timeout": duration_ms,
    "retry_on": lambda value, name: exceptions(name, value),
    "give_up_on": lambda value, name: exceptions(name, value),
}


class StepOptions(NamedTuple):
    """The options of a step, with times in milliseconds. None: that of the workflow."""

    max_retries: int | None = None
    backoff: int | None = None
    backoff_max: int | None = None
    timeout: int | None = None
    retry_on: Exceptions | None = None
    give_up_on: Exceptions | None = None
    is_send: bool = False  # the step sends a signal (`refused_sends.py`)

    def changed(self, **given: Any) -> StepOptions:
        """With these keywords of `StepKeywords`. Raises TypeError or ValueError."""
        for name, value in given.items():
            if name not in _CONVERSIONS:
                raise unexpected("options", name)
            given[name] = None if value is None else _CONVERSIONS[name](value, name)
        return self._replace(**given)

    @property
    def has_own_retries(self) -> bool:
        """Whether the retries of the task cannot stand for those of the step."""
        return not (self.max_retries is self.backoff is self.backoff_max is None)


OF_WORKFLOW = StepOptions()
OF_SEND = StepOptions(is_send=True)


class Attempts:
    """The attempts of a step that is not stored. As a context manager it stands around one call of
    the step's function, and keeps its exception. A driver uses it so:

        with attempts:
            attempts.check_lost_runs()
            attempts.value = function()
        attempts.store()      # then the driver sends what is pending
        attempts.stored()     # unless there is a `backoff` to wait for before the next attempt

    `is_strict`: the caller has named the result's type, so even a plain one is enforced.
    """

    def __init__(
        self,
        run: Run,
        name: str,
        options: StepOptions,
        schema: Schema,
        is_shielded: bool,
        is_strict: bool = False,
    ) -> None:
        self._run, self.name, self.options = run, name, options
        self._schema, self._is_strict = schema, is_strict
        self.is_shielded = is_shielded
        self._called = time.monotonic()
        self.value: Any = None
        self.error: BaseException | None = None
        # A cancellation concerns the step unless it is shielded, or was called after that.
        self._can_be_cancelled = not (is_shielded or run.cancel.is_raised)
        self._has_seen_cancel = False
        # The failures that have a timer, and the wait for the last of these.
        self._failure_count = 0
        self.backoff: Backoff | None = None
        history = run.history
        while history.steps and (timer := history.steps.get(self._next_timer())):
            self._failure_count += 1
            self.backoff = Backoff(name, is_shielded, timer.name, timer.due_wall_ms)

    def _next_timer(self) -> str:
        return retry_timer(self.name, self._run.history.generation, self._failure_count + 1)

    # --- one attempt ------------------------------------------------------------------------------

    def __enter__(self) -> Attempts:
        run = self._run
        run.steps.check_way(self.name)
        self.error = self.backoff = None
        running = RunningStep(self.name, run.history.generation, run, self)
        run.steps.start(running)
        if self.is_shielded and run.cancel.is_deferred:
            run.cancel.log_deferral(f"its step {self.name!r}")
        if run.state.output is not None:
            begin_again(run.context, self.name)
        self._tokens = current_workflow.set(None), current_step.set(running)
        self._observed = stepping(run.context, self.name).__enter__()
        self._began, self._process = time.monotonic(), os.getpid()
        return self

    def __exit__(self, _: object, error: BaseException | None, __: TracebackType | None) -> bool:
        self._duration_ms = round((time.monotonic() - self._began) * 1000)
        del self._run.steps.running[self.name]
        self._observed.__exit__(None, error, None)
        current_workflow.reset(self._tokens[0])
        current_step.reset(self._tokens[1])
        if error is None or not self._is_own(error):
            return False
        self.error, exchange = error, self._run.exchange
        if self._wants_retry(error):
            # A result that is stored gives the task its retries back, and a read tells its options.
            exchange.wants_flush = True
            exchange.wants_read = exchange.wants_read or exchange.page is None
        return True

    def check_lost_runs(self) -> None:
        """Fails the first step of a spare run, because that step has ended all runs before."""
        run = self._run
        page = run.exchange.page
        if page is not None and page.fatal_error and not run.steps.has_blamed_step:
            run.steps.has_blamed_step = True
            raise run.final(RunLost(page.fatal_error))

    def sees_cancel(self) -> bool:
        """Whether the step's function should stop, because its workflow was cancelled."""
        self._has_seen_cancel = self._can_be_cancelled and self._run.cancel_watch.is_requested()
        return self._has_seen_cancel

    def interrupt(self, how: Interrupted) -> None:
        """The workflow's own code has cancelled the step."""
        self._run.steps.interrupt(self.name, round((time.monotonic() - self._called) * 1000), how)

    def _is_own(self, error: BaseException) -> bool:
        """Whether the function has failed. Other exceptions stop the run, or a forked process."""
        if isinstance(error, asyncio.CancelledError) and self._run.conductor is not None:
            task = asyncio.current_task()
            return task is not None and not task.cancelling()
        if isinstance(error, SystemExit):
            return os.getpid() == self._process and not self._run.is_direct
        return isinstance(error, Exception)

    # --- retries ----------------------------------------------------------------------------------

    def _wants_retry(self, error: BaseException) -> bool:
        run, own = self._run, self.options
        rules = run.definition.rules
        if own.retry_on is not None:
            rules = rules._replace(retry_on=own.retry_on)
        if own.give_up_on is not None:
            rules = rules._replace(give_up_on=own.give_up_on)
        return not (run.is_direct or run.is_final(error)) and rules.retries(error)

    def will_retry(self, error: BaseException) -> bool:
        """Whether the step runs again if this attempt ends with that exception."""
        is_free = isinstance(error, Retry) and not error.counts
        return self._wants_retry(error) and (is_free or self.retries_left != 0)

    @property
    def retries_left(self) -> int | None:
        """How often the step would be retried if it failed now; None if that is not known."""
        run, most = self._run, self.options.max_retries
        if not self._has_timers():
            return run.context.retries_left
        if most is None:
            page = run.exchange.page
            most = page.max_retries if page and page.level else run.context.retries_left
        return None if most is None else max(most - self._failure_count, 0)

    def _has_timers(self) -> bool:
        """Timers are steps. Unless the step needs them for its options, they take only the first
        half of those that a task may have."""
        run, page = self._run, self._run.exchange.page
        if self.options.has_own_retries:
            return True
        if page is None or len(run.history.steps) >= STEP_COUNT_MAX // 2:
            return False
        return self._failure_count > 0 or (not run.is_alone and page.level >= STEP_BACKOFF)

    def _retry(self, error: BaseException) -> None:
        run = self._run
        if (note := step_origin(self.name)) not in getattr(error, "__notes__", ()):
            error.add_note(note)
        if not self._has_timers() or (isinstance(error, Retry) and not error.counts):
            # A timer tells `patched` that the step has begun. A result would give it retries back.
            trace = retry_timer(self.name, run.history.generation, 0)
            has_room = len(run.history.steps) < STEP_COUNT_MAX // 2
            is_begun = run.exchange.has_begun or self.is_shielded  # so a cancel lets it go on
            if is_begun and has_room and trace not in run.history.steps:
                run.exchange.pending.add_timer(Timer(trace))
            run.fail(error)
            return
        timer, delay_ms = self._start_timer(error)
        run.steps.failures.append(error)
        page = run.exchange.page
        self.backoff = Backoff(
            self.name, self.is_shielded, timer, delay_ms + (page.wall_ms if page else 0)
        )
        text = "Task %s %s: its step %r has failed, and is retried in %s: %s"
        about = self.name, duration_text(delay_ms / 1000), first_line(describe(error))
        _log.warning(text, run.context.name, run.context.id, *about)

    def _start_timer(self, error: BaseException) -> tuple[str, int]:
        """Counts a failure, and returns the name and the delay of the timer for its retry."""
        timer = self._next_timer()
        delay_ms = self._delay_ms(error)
        self._failure_count += 1
        self._run.exchange.pending.add_timer(Timer(timer, delay_ms))
        self._run.exchange.has_urgent = True
        return timer, delay_ms

    def _delay_ms(self, error: BaseException) -> int:
        if isinstance(error, Retry) and error.after_ms is not None:
            return error.after_ms
        page, own = self._run.exchange.page, self.options
        first, most = BACKOFF_MS_DEFAULT, BACKOFF_MAX_MS_DEFAULT
        if page is not None and page.level:
            first, most = page.backoff_ms, page.backoff_max_ms
        first = first if own.backoff is None else own.backoff
        most = most if own.backoff_max is None else own.backoff_max
        lot = crc32(self._run.state.task_id + self._next_timer().encode())
        return backoff_delay_ms(first, most, self._failure_count + 1, lot)

    # --- the result -------------------------------------------------------------------------------

    def store(self) -> None:
        """Makes the outcome of the attempt pending, or arranges a retry."""
        run, error = self._run, self.error
        if error is not None and self._has_seen_cancel and not run.cancel.is_raised:
            # The step has stopped as it was asked to. The next run, which follows at once, raises
            # the cancellation in its place.
            if not run.is_halted:
                run.halt(run.exchange.wait()._replace(told=1))
            return
        if error is not None and self.will_retry(error):
            if run.phase is not RunPhase.CONCLUDED:  # else the function has ended without this step
                self._retry(error)
            return
        if error is None:
            result = success_of(run, self.name, self.value, self._schema, is_strict=self._is_strict)
        else:
            result = failure_of(self.name, error)
        result = result._replace(duration_ms=self._duration_ms)
        run.exchange.step_results[self.name] = result
        run.exchange.store(result)
        if error is not None and run.redrive.repeats_failures:  # the function has ended meanwhile
            run.exchange.pending.add_drop(self.name)
        run.exchange.wants_flush = True

    def stored(self) -> Step:
        """The step as a later run will read it."""
        run = self._run
        if run.host.replays:
            run.start_again()
        name, kind, value, error_type, error, *_ = run.exchange.step_results.pop(self.name)
        number, outcome = run.exchange.numbers[name], "failed" if error_type else OK
        return Step(name, kind, number, number, outcome, 0, 0, value, 0, error_type, error)
