"""The request to cancel a workflow, and where a run raises it.

The request has a number among the task's results. It is raised at the first place that no earlier
result ends: a wait, or the beginning of a step or child. Two rules move it.

- It passes over places that are *shielded*, so that it never skips an undo. An `except` block is
  shielded unless the code has said where the cancel goes from there; see `inferred/shields.py`.
- If an asyncio task of the run ends with it, and no other code gets that exception, it is *lost*,
  and raised again.

Each place is stored before anything follows from it, and later runs raise it there.
"""

from __future__ import annotations

import inspect
import json
import logging
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Final

from taskq import levels
from taskq.errors import TaskCancelled
from taskq.messages.steps import SEPARATOR, StepResult
from taskq.workflows.inferred.shields import Caller, Shield, has_passed_handler, shield_of_handler
from taskq.workflows.runs.errors import CancelRequested, causes, leaves
from taskq.workflows.runs.history import CANCEL_POINT, CHILD, LAST, SIGNAL, TIMER, note_of

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

_log = logging.getLogger("taskq.worker")

# The places that are no step.
RESTART: Final = "(restart)"
OUTSIDE: Final = "(outside a step)"

# A lost cancel comes after all results, and before new steps begin.
_AGAIN: Final = LAST - 1
_AWAITS: Final = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
# How often a run looks for children that its cancel has not stopped yet, if none of them ends.
_STOPPING_MS: Final = 1_000


class Cancel:
    """Decides for each place of a run whether the cancel is raised there."""

    def __init__(self, run: Run) -> None:
        self._run, self._history = run, run.history
        # The number of the request; 0 without one.
        self.number = 0
        # Whether a stored place may yet be reached by another asyncio task than the caller's.
        self.awaits_point = False
        # Returns the code that is running. A conductor replaces it, to return the caller's branch.
        plain = Caller()
        self.caller: Callable[[], Caller] = lambda: plain
        # What the run's caller is handling, which shields nothing.
        self._outer = sys.exception()
        # The steps and children that may undo something, and those of them that are EXPOSED.
        self.undos: set[str] = set()
        self._exposed: set[str] = set()
        # The shielded children that are PROMPT. A wait for them is shielded anywhere.
        self.prompt: set[str] = set()
        self._raised: list[CancelRequested] = []
        # The ids of those of which one must reach the main task.
        self._followed: set[int] = set()
        # The exception that has ended an asyncio task, with its traceback at that moment.
        self._dropped: tuple[BaseException, TracebackType | None] | None = None
        # The same for earlier tasks that code has waited for, by the ids of their exceptions.
        self._returned: dict[int, tuple[BaseException, TracebackType | None]] = {}
        # Whether code has waited for that task. If not, the function may still complete its work.
        self._has_cut_work = False
        # How many branches hold it back, because another one undoes.
        self.held_count = 0

    @property
    def is_raised(self) -> bool:
        """Whether this run has raised it."""
        return bool(self._raised)

    # --- shields ----------------------------------------------------------------------------------

    def shield(self) -> Shield:
        """The shield of the caller."""
        caller = self.caller()
        if caller.shield >= Shield.UNDO:
            return caller.shield
        error = sys.exception()
        if (error is not None and error is not self._outer) or caller.is_handling():
            return max(caller.shield, shield_of_handler(caller, CancelRequested))
        return caller.shield

    def handled_error(self) -> BaseException | None:
        """Returns the exception in whose `except` or `finally` block the caller is."""
        error = sys.exception()
        return None if error is self._outer else error

    @contextmanager
    def shielded(self) -> Iterator[None]:
        """Shields the caller, and the asyncio tasks that it makes meanwhile."""
        caller = self.caller()
        before = caller.shield
        try:
            caller.shield = Shield.ALL
            yield
        finally:
            caller.shield = before

    def spares(self, name: str) -> bool:
        """Whether the step `name`, which the caller begins or replays, is shielded."""
        shield = self.shield()
        return bool(shield) and self._note_undo(name, is_shielded=shield >= Shield.STEPS)

    def spares_children(self, name: str, children: Iterable[tuple[str, bool]]) -> bool:
        """The same if it makes children. For each: its task, and whether it is delayed."""
        if not (shield := self.shield()):
            return False
        is_workflow = self._run.definition.is_workflow
        is_prompt = not any(is_delayed or is_workflow(task) for task, is_delayed in children)
        if is_prompt and shield >= Shield.PROMPT:
            self.prompt.add(name)
        return self._note_undo(name, is_shielded=self.covers_children([name]))

    def covers_children(self, names: Iterable[str]) -> bool:
        """Whether these children are shielded, and the caller's wait for them. An older cluster
        cancels every child that is made before the cancel is raised, so that must not wait."""
        if self.due_number and self._run.lacks(levels.SHIELDED_CHILDREN):
            return False
        return self.prompt.issuperset(names) or self.shield() >= Shield.UNDO

    def _note_undo(self, name: str, *, is_shielded: bool) -> bool:
        if is_shielded or not self._raised:
            self.undos.add(name)
            if not is_shielded:
                self._exposed.add(name)
        return is_shielded

    @property
    def is_deferred(self) -> bool:
        """Whether there is a request that has not reached the code, or that branches hold back."""
        return bool(self.number) and (not self._raised or self.held_count > 0)

    def log_deferral(self, work: str) -> None:
        """Warns that this shielded work defers the cancellation."""
        context = self._run.context
        text = (
            "Task %s %s defers its cancellation, because %s is shielded. "
            "`taskq cancel %s --force` ends it and its children at once."
        )
        _log.warning(text, context.name, context.id, work, context.id)

    @property
    def follows_lost_run(self) -> bool:
        """Whether new steps may have had their effects already, in a run that has lost its worker.
        They run before the cancel is raised, so that the code knows what to undo. If they lose
        another worker, the cancel goes first."""
        page, exchange = self._run.exchange.page, self._run.exchange
        if page is None or page.lost_runs != 1 or page.retries_left != page.max_retries:
            return False
        own = (
            one for one in self._history.steps.values() if one.kind not in (CHILD, TIMER, SIGNAL)
        )
        return not (exchange.numbers or any(0 < self.number < one.number for one in own))

    # --- places -----------------------------------------------------------------------------------

    @property
    def due_number(self) -> int:
        """The number at which the cancel is raised next; 0 if it is not due."""
        count, points = len(self._raised), self._history.cancel_points
        if count < len(points) and self.awaits_point:
            # From there on, it is ahead of younger results that the code asks for only now.
            is_there = not count and self._run.steps.position >= points[0].after
            return self.number if is_there else points[count].after or self.number
        if not count:
            return self.number
        return _AGAIN if self.is_lost else 0

    @property
    def is_lost(self) -> bool:
        """Whether no branch has got the exception with which an asyncio task has ended, or that of
        another member of its `gather`."""
        if self._dropped is None:
            return False
        return not any(_is_taken(*one) for one in (self._dropped, *self._returned.values()))

    def ends(self, place: str, number: int, *, is_shielded: bool) -> bool:
        """Whether the cancel is raised at a place whose own result has this number, or with 0 has
        none yet."""
        due_number = self.due_number
        if not due_number:
            return False
        if (point := self._point()) == place:
            return True
        if is_shielded or (point is not None and self.awaits_point):
            return False
        return not number or number > due_number

    def check(self, name: str, *, is_shielded: bool = False) -> None:
        """Before a step or child begins: raises CancelRequested if that is due. Branches make
        children without waiting for their turn. So while the cancel is on its way from one branch
        to the code that undoes, the others get it, too: their children would not be cancelled."""
        if self.number:
            caller = self.caller()
            is_echo = caller.is_beside_cancel()
            is_new_echo = is_echo and not is_shielded and self._point() is None
            if is_new_echo or self.ends(name, 0, is_shielded=is_shielded):
                caller.got_cancel()
                raise self.raised(name, name, is_echo=is_echo)

    def check_restart(self) -> None:
        """A restart keeps a request that has not been raised. But it would forget a lost one, and
        one that has passed over shields might do so for ever."""
        if self._raised or (self.undos and self.shield() is not Shield.ALL):
            self.check(RESTART)

    def ends_outside(self) -> bool:
        """Whether the cancel is raised where the code waits outside a step. That is never a wait
        which an earlier run has passed."""
        steps, points, count = self._run.steps, self._history.cancel_points, len(self._raised)
        if not self.due_number or self._point() is None:
            return bool(self.due_number) and not steps.is_replaying
        is_ahead = any(one.made < points[count].number for one in steps.unreached())
        return self._point() == OUTSIDE and not is_ahead

    def forget_point(self) -> bool:
        """No asyncio task has come to the stored place, so the code has changed. Returns whether
        another place may take it."""
        is_missed = self.awaits_point and self._point() is not None
        if is_missed:
            self.awaits_point = False
        return is_missed

    def _point(self) -> str | None:
        """Where an earlier run has raised the cancel that is next."""
        count, points = len(self._raised), self._history.cancel_points
        return points[count].place if count < len(points) else None

    # --- raising ----------------------------------------------------------------------------------

    def raised(self, name: str, place: str, *, is_echo: bool = False) -> CancelRequested:
        """The exception for a place of the step `name`. Raises Suspended if children must stop
        first."""
        run, count = self._run, len(self._raised)
        if self._point() is None:
            if not count:
                self._await_children()
            run.steps.keep_interruptions()
            # A replay may come to the place sooner, because its steps take no time.
            point = note_of(
                name, f"cancel {count + 1} after {max(run.steps.position, self.number)}"
            )
            run.exchange.store(StepResult(point, CANCEL_POINT, json.dumps(place).encode()))
        self._raised.append(error := CancelRequested(f"task {run.context.id} was cancelled"))
        if not count:
            self.undos -= self._exposed
        if not is_echo:
            self._followed, self._dropped = {id(error)}, None
        return error

    def _await_children(self) -> None:
        """An undo must not overtake a child that still runs. If the run does not know whether one
        does, the task wakes at once."""
        run, exchange = self._run, self._run.exchange
        stopping = 0 if exchange.page is None else exchange.page.stopping
        if stopping or (exchange.is_behind and run.steps.has_children):
            note = "its cancelled children to stop"
            raise run.halt(exchange.wait(stopping, note=note, pause_ms=_STOPPING_MS))

    def is_in(self, error: BaseException) -> bool:
        """Whether an exception is the cancel that must reach the main task, or follows from it."""
        return bool(self._raised) and any(id(one) in self._followed for one in causes(error))

    def drop(self, error: BaseException, *, is_awaited: bool) -> None:
        """An asyncio task has ended with the cancel."""
        points = self._history.cancel_points
        if is_awaited and points and not points[-1].after:
            return  # version 0.3.0 has given it to the code as a value, and that may be undoing
        self._has_cut_work = is_awaited
        self._dropped = error, error.__traceback__
        self._returned.pop(id(error), None)
        if is_awaited:
            self._returned[id(error)] = self._dropped

    def give(self, values: Sequence[object]) -> None:
        """A branch gets these results of other asyncio tasks. If the cancel is among them, the code
        has it, as if it had caught it."""
        errors = (one for one in values if isinstance(one, BaseException))
        found = {
            id(one) for error in errors for one in causes(error) if type(one) is CancelRequested
        }
        if found:
            self._followed |= found
            self._dropped = None
            self._returned.clear()

    def ends_task(self, error: BaseException | None, failed: Collection[str]) -> bool:
        """Whether the task ends as cancelled, now that its function has ended with this error
        of the steps `failed`. If an undo has failed, it dies, so that it can be redriven."""
        errors = [] if error is None else list(leaves(error))
        if any(one is raised for one in errors for raised in reversed(self._raised)):
            return True
        if self.is_undo_among(failed) or any(map(self._is_error_of_handler, errors)):
            return False
        if error is not None and self.held_count:
            return not _has_missed_handler(error)
        if not self.due_number:
            return False
        if error is None:  # new code may lack the place at which an earlier run began to undo
            return (self.is_lost and self._has_cut_work) or self._point() is not None
        # Any other error beside a lost cancel is shown, because the code has undone nothing.
        is_by_cancel = all(isinstance(one, TaskCancelled) for one in errors)
        if is_by_cancel and self.is_lost:
            return True
        has_waited = is_by_cancel or bool(self.undos - self._exposed)
        return has_waited and not _has_missed_handler(error)

    def _is_error_of_handler(self, error: BaseException) -> bool:
        """Whether an exception has occurred while another was being handled, and not `from` it."""
        is_during = error.__context__ not in (None, self._outer) and not error.__suppress_context__
        return is_during and not self._run.is_final(error)

    def is_undo_among(self, names: Collection[str]) -> bool:
        """Whether one of these steps is shielded, or is a part of one."""
        undos = self.undos
        return any(name in undos or name.rpartition(SEPARATOR)[0] in undos for name in names)


def _has_missed_handler(error: BaseException) -> bool:
    """Whether an exception, or one in its group, has passed an `except CancelRequested`."""
    return any(
        has_passed_handler(part, list(leaves(part)), CancelRequested)
        for part in (error, *leaves(error))
    )


def _is_taken(error: BaseException, dropped_at: TracebackType | None) -> bool:
    """Whether a branch has got an exception since it had this traceback. That would have added a
    coroutine to it; a callback that logs it adds none."""
    entry = error.__traceback__
    while entry is not None and entry is not dropped_at:
        if entry.tb_frame.f_code.co_flags & _AWAITS:
            return True
        entry = entry.tb_next
    return False
