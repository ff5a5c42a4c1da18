"""Stops a workflow that would skip the steps of a handler, such as an `except` or `finally` block.

That can happen in two ways:

- An exception from the workflow's own code is not stored, so a retry or a redrive may get past the
  place where an earlier run raised it. If that run's handler has refunded an order, the later run
  would ship it. So a note *opens* the handler before its first work, and another note closes it
  when the code has gone on outside. A run that skips an open handler must not begin work or return.
- A restart or a rollback unwinds the function, and no later run returns to its `finally` blocks.

The notes are turn notes, which do not count towards the limit of steps. Writing the first one ahead
of the work covers a worker that is lost inside the handler.

A redrive from a handler's first step drops its notes. If that would also drop other work, the
stopped run stores a *skip note* to redrive from. Dropping that note closes the handler.

A redrive from a step withdraws a cancellation, unless that was raised before the step. So a
cancelled run names a skip note, too. If even that would precede the cancel point, the run closes
the handler as it stops, and a plain redrive continues it.
"""

import asyncio
import shlex
import sys
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

from taskq.functions.interruption import RunStopped
from taskq.functions.rules import NoRetry
from taskq.messages.steps import Restart, StepResult, dead_end_name
from taskq.workflows.runs.errors import CancelRequested, Suspended, causes, explicit_causes, leaves
from taskq.workflows.runs.records.handler_notes import (
    CLOSED,
    OPENED,
    REPORTED,
    Handler,
    open_handlers,
)
from taskq.workflows.runs.records.history import NOTE
from taskq.workflows.runs.records.undo_log import Happened
from taskq.workflows.runs.steps.names import is_from_handler

if TYPE_CHECKING:
    from taskq.workflows.inferred.shields import Caller
    from taskq.workflows.runs.run import Run

# An error names at most this many skipped steps.
_LISTED_COUNT_MAX = 3
# The two endings of the advice for a skipped handler.
_IF_REVERSED = (
    "Otherwise name the first reversed step, which repeats it and all later steps. A clean-up "
    "that is declared with taskq.undo(..., always=True) avoids this stop."
)
_IF_CANCELLED = (
    "That keeps the workflow's cancellation or total timeout. Otherwise it could reverse that work "
    "twice, so finish it by hand."
)


class _Handling(NamedTuple):
    """An exception, and the part of the workflow's code that is handling it."""

    error: BaseException
    caller: Caller


class _Visit(NamedTuple):
    """This run's passage through a handler."""

    handling: _Handling
    # The name of the first step, child or wait in the handler.
    first: str


class Handlers:
    """The handlers that one run has entered, and those that earlier runs have left open."""

    def __init__(self, run: Run) -> None:
        self._run = run
        # The handlers that the code has entered and not yet left, by the ids of their exceptions.
        self._visits: dict[int, _Visit] = {}

    @cached_property
    def _open(self) -> dict[str, Handler]:
        """The open handlers by their first steps, oldest first. The steps must have been read."""
        history = self._run.history
        return open_handlers(history.turn_notes, history.steps)

    # --- following the code -----------------------------------------------------------------------

    def call_reached(self, name: str) -> None:
        """Records that the code has reached a step, child or wait, whether stored or new."""
        if not self._visits and self._run.conductor is None and sys.exception() is None:
            return  # A shortcut for the replay of a plain function.
        handling = self._handling()
        if handling is None:
            if self._visits:
                self._leave_handlers()
        elif name in self._open or not self._is_replayed(handling.error):
            self._visits.setdefault(id(handling.error), _Visit(handling, name))

    def before_wait(self) -> None:
        """Closes the handlers that the code has left before the whole run waits."""
        if self._visits and self._handling() is None:
            self._leave_handlers()

    def before_step(self) -> None:
        """Opens the caller's handler, if there is one, because new work is about to begin.

        If the worker is stopping the run, raises the handled exception instead. The next run will
        continue before the handler, as after a crash.
        """
        if self._run.conductor is None and sys.exception() is None:
            return  # A shortcut for the ordinary step of a plain function.
        handling = self._handling()
        if handling is None:
            return
        for cause in causes(handling.error):
            is_cancelled = isinstance(cause, asyncio.CancelledError)
            if isinstance(cause, RunStopped) or (is_cancelled and self._run.context.stop_reason):
                raise cause
        visit = self._visits.get(id(handling.error))
        if visit and visit.first not in self._open and not self._run.is_direct:
            # `history.last` grows with each note, so no earlier run has used this serial.
            handler = Handler(visit.first, self._run.history.last)
            self._open[visit.first] = handler
            self._run.exchange.store(StepResult(handler.note(OPENED), NOTE))

    def before_child(self, name: str) -> None:
        """Does the work of `check` and `before_step` for a new child. Raises Suspended."""
        # A redrive repeats a failed child before other asyncio tasks have reached their handlers.
        if self._run.is_alone or name not in self._run.history.dropped:
            self.check()
        self.before_step()

    def _handling(self) -> _Handling | None:
        """Returns what the caller is handling, or the code whose handler has created the caller."""
        cancel = self._run.cancel
        caller = cancel.caller()
        error = cancel.handled_error()
        if error is not None:
            return _Handling(error, caller)
        while not (errors := caller.handled()):
            # An asyncio task that a handler has created inherits the shield of that handler.
            if not caller.shield or caller.creator is None:
                return None
            caller = caller.creator
        return _Handling(errors[-1], caller)

    def _is_replayed(self, error: BaseException) -> bool:
        """Returns whether an exception comes from the history, so that every run raises it."""
        return all(any(map(self._is_stored, explicit_causes(leaf))) for leaf in leaves(error))

    def _is_stored(self, error: BaseException) -> bool:
        # A replay repeats asyncio's timeouts, but not the subclass SoftTimeout. It need not repeat
        # a CancelledError, whose reason may be a bug in another asyncio task.
        if isinstance(error, TimeoutError) and type(error.__context__) is asyncio.CancelledError:
            return True
        return type(error) is CancelRequested or self._run.final_errors.is_stored(error)

    def _leave_handlers(self) -> None:
        """Closes the handlers that have ended. The caller is outside of any handler."""
        for key, visit in list(self._visits.items()):
            if self._has_gone_on(visit.handling.caller):
                del self._visits[key]
                if visit.first in self._open:
                    self._close(self._open[visit.first])

    def _has_gone_on(self, owner: Caller) -> bool:
        """Returns whether the code has continued after a handler of `owner`."""
        if not owner.has_failed:
            return not owner.is_handling()
        # The exception has ended an asyncio task, and may yet end the workflow.
        is_received = not owner.has_unread_error()
        return is_received and owner.surviving_ancestor is self._run.cancel.caller()

    def _close(self, handler: Handler) -> None:
        del self._open[handler.first]
        # The note needs no request of its own. Without it, a later run is merely more careful.
        self._run.exchange.pending.add_result(StepResult(handler.note(CLOSED), NOTE))

    # --- skipped by a later run -------------------------------------------------------------------

    def check(self) -> None:
        """Fails the run if it has skipped an open handler. Raises Suspended in that case.

        Called before new work, and before the workflow returns or restarts.
        """
        if not self._open:
            return
        visited = {visit.first for visit in self._visits.values()}
        skipped = []
        for handler in [handler for handler in self._open.values() if handler.first not in visited]:
            if self._is_passed_without_error(handler):
                self._close(handler)
            else:
                skipped.append(handler)
        if skipped:
            raise self._stop(skipped)

    def _is_passed_without_error(self, handler: Handler) -> bool:
        """Returns whether the code has reached all steps of a handler, as `finally` allows."""
        return handler.first in self._run.steps.used and not self._unreached_work(handler)

    def _unreached_work(self, handler: Handler) -> list[str]:
        """Returns the skipped steps and children of a handler, and of the handlers after it."""
        start = self._start_of(handler)
        unreached = self._run.steps.unreached()
        return [step.name for step in unreached if step.made > start and is_from_handler(step)]

    def _start_of(self, handler: Handler) -> int:
        """Returns the number of the first event that a redrive from the handler would drop."""
        history = self._run.history
        # An earlier run has stored the note, or else the code would have visited the handler.
        opened = history.turn_notes[handler.note(OPENED)]
        first = history.steps.get(handler.first)
        return opened if first is None else min(opened, first.made)

    def _stop(self, skipped: list[Handler]) -> Suspended:
        """Fails the run, and tells the operator how to continue it."""
        run = self._run
        # The first step may be harmless, while a later one has reversed work.
        firsts = [handler.first for handler in skipped]
        names = list(dict.fromkeys([*firsts, *self._unreached_work(skipped[0])]))
        listed = ", ".join(map(repr, names[:_LISTED_COUNT_MAX]))
        if len(names) > _LISTED_COUNT_MAX:
            listed += f" and {len(names) - _LISTED_COUNT_MAX:,} more"
        command = f"taskq dead redrive {run.context.id}"
        if run.cancel.number and not run.cancel.is_raised:
            for handler in skipped:
                self._close(handler)
        else:
            command += f" --from {shlex.quote(self._prepare_redrive(skipped))}"
        rest = _IF_CANCELLED if run.cancel.number else _IF_REVERSED
        text = (
            f"This run skips {listed}, with which an earlier run handled an error. If that "
            f"reversed no work, run `{command}`. {rest}"
        )
        return run.fail(NoRetry(text))

    def _prepare_redrive(self, skipped: list[Handler]) -> str:
        """Stores and returns the step from which a redrive closes these handlers."""
        run = self._run
        step = skipped[0].first
        if run.cancel.number or not self._can_be_dropped(skipped[0]):
            step = f"(skipped handler {run.history.last})"
            for handler in skipped:
                run.exchange.store(StepResult(handler.note(REPORTED + step), NOTE))
            run.exchange.note_once(step)
        run.exchange.store(StepResult(dead_end_name(run.context.token), NOTE, step.encode()))
        return step

    def _can_be_dropped(self, handler: Handler) -> bool:
        """Returns whether a redrive from a handler's first step would repeat no other work."""
        run = self._run
        if handler.first not in run.history.steps:
            return False
        start = self._start_of(handler)
        later = (step for step in run.history.steps.values() if step.made >= start)
        return not any(
            step.name in run.steps.used or (step.digest and not is_from_handler(step))
            for step in later
        )

    # --- skipped by a restart or a rollback -------------------------------------------------------

    def refuse_if_unwinding(self, call: str) -> None:
        """Fails a halted run at a call in a handler to which no later run would return.

        `call` describes the call, such as "the step 'unlock'".
        """
        run = self._run
        ending = run.undos.ending
        if ending is None and not isinstance(run.report, Restart):
            return
        handling = self._handling()
        if handling is None or all(
            isinstance(cause, Exception) for cause in causes(handling.error)
        ):
            return
        if ending is not None and ending.how is Happened.FAILED:
            # Other workflows wait for the end of this deadlock, so the rollback must go ahead.
            error = NoRetry(f"{ending.outcome} Its rollback has skipped {call}.")
            run.undos.ending = ending._replace(outcome=error)
            return
        if ending is not None and ending.how is Happened.CANCELLED:
            subject = "The rollback after a caught cancellation"
            edit = "Raise it again"
        else:
            subject = "taskq.restart()" if ending is None else "taskq.rollback()"
            edit = "Call it after that `try` or `with` block"
        text = (
            f"{subject} would skip {call}. {edit}, or declare the work with "
            f"taskq.undo(..., always=True). Then run `taskq dead redrive {run.context.id}`."
        )
        run.undos.ending = None
        # This is a bug, so no undo runs, even if the workflow was cancelled.
        run.fail(run.final(RuntimeError(text)))
        if run.is_concluded:  # The call is in an asyncio task that has outlived the function.
            run.redrive.note_stop(text)
