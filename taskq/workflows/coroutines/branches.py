"""Observes the asyncio tasks of a workflow, which are called its *branches*.

The workflow's function runs in the *main* branch. Each task that a branch creates is another
branch, and the creating branch is its *maker*. A `Branch` wraps the task's coroutine, so it sees
when the task runs, what it awaits, and how it ends.

The *conductor* (`conductor.py`) resumes waiting branches in the order of their results' numbers. An
*undo* is work that compensates for earlier work. A *shield* protects it from cancellation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto
from types import FrameType
from typing import TYPE_CHECKING, Any, cast

from taskq.messages.steps import Step
from taskq.workflows.coroutines.awaiting import (
    chain_of,
    frames_of,
    handled_by,
    is_awaited,
    is_in_group,
    kept_results,
)
from taskq.workflows.inferred.shields import Caller, Shield
from taskq.workflows.runs.history import LAST
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.waits import Waitable

if TYPE_CHECKING:
    from taskq.workflows.coroutines.clock import Timer
    from taskq.workflows.coroutines.conductor import Conductor

current_branch: ContextVar[Branch] = ContextVar("taskq_current_branch")


class Stepping(Enum):
    """How far the step of a branch has come, in this run or an earlier one."""

    NOT_BEGUN = auto()
    BEGUN = auto()
    BACKING_OFF = auto()  # The step is waiting for a retry.


class Branch(Caller, Coroutine[Any, Any, Any]):
    """Wraps the coroutine of one asyncio task, and records the state of that task."""

    maker: Branch | None

    def __init__(self, coroutine: Any, conductor: Conductor, maker: Branch | None) -> None:
        self._conductor = conductor
        self.maker = maker

        # The asyncio task and its coroutine. `task` is None for the main branch.
        self.task: asyncio.Task[Any] | None = None
        self.coroutine = coroutine
        # The future that the coroutine is waiting for. None while the coroutine runs.
        self.awaited: Any = None
        self.has_begun = False
        self.has_failed = False
        # The suspended coroutines of this branch that are handling an exception. None if unknown.
        self._handlers: list[Any] | None = None

        # Inherited from the maker; see `Caller`.
        self.shield = Shield.NOTHING if maker is None else conductor.run.cancel.shield()
        self.error_count = conductor.run.redrive.known_error_count()
        # Whether the branch was created inside `taskq.shield()`.
        self.is_born_shielded = self.shield is Shield.ALL
        # The signals that the maker had not yet answered when it created this branch.
        self.owed: list[Step] = []

        # The name of the step that the branch is in. Empty outside of steps.
        self.step = ""
        self.stepping = Stepping.NOT_BEGUN
        # The latest step of this branch, or else of its maker. Timers are named after that step.
        self.last_step: str = "" if maker is None else maker.last_step

        # An ordered set of the pending timers that the branch has set outside of steps.
        self.own_timers: dict[Timer, None] = {}
        # The first timer that the branch has ever set.
        self.first_timer: Timer | None = None

        # Called if the task is cancelled while it runs a step's function or a submit hook.
        self.on_cancel: Callable[[], None] | None = None
        # The last CancelledError that was raised in the branch.
        self.cancellation: asyncio.CancelledError | None = None
        # The exception to raise in place of the next CancelledError; see `interrupt`.
        self._replacement_error: BaseException | None = None

        # The remaining attributes serve `undoing.py`. Times are values of its event counter.
        self.made_at = next(conductor.undoing.clock)
        # When the branch last called a step.
        self.called_at = 0
        # The time of the latest failure among the tasks that this branch has created.
        self.failed_at = 0
        # While the branch is in a submit that may have to wait, the shield of that submit.
        self.delayed = Shield.NOTHING
        # The descendants that are running a step other than an undo.
        self.at_work: set[Branch] = set()
        # How many of the tasks that this branch has created are holding back an exception.
        self.holding_count = 0

    def send(self, value: Any) -> Any:
        self._handlers = []
        cancel = self._conductor.run.cancel
        if cancel.number:
            # The code may receive CancelRequested as a value, as with `return_exceptions=True`.
            results = kept_results(self.coroutine, self.awaited)
            if results:
                cancel.give(results)
        return self._resume(self.coroutine.send, value)

    def throw(self, error: Any, *_: Any) -> Any:
        if self._replacement_error is not None and not self._conductor.is_stopping:
            error = self._replacement_error
            self._replacement_error = None
        if isinstance(error, asyncio.CancelledError):
            self.cancellation = error
        # Fill `_handlers` now. During a `throw`, `sys.exception()` misses the outer handlers.
        self.is_handling()
        return self._resume(self.coroutine.throw, error)

    def interrupt(self, error: BaseException) -> None:
        """Ends the branch's current wait by raising `error` in it."""
        self._replacement_error = error
        self.awaited.cancel()

    def _resume(self, send_or_throw: Callable[[Any], Any], argument: Any) -> Any:
        """Runs the coroutine until it waits again, and returns the future that it awaits.

        If the coroutine fails while a sibling is in an undo, the exception is held back. The branch
        then continues with a replacement coroutine, which raises the exception later.
        """
        self.awaited = None
        self.has_begun = True
        token = current_branch.set(self)
        try:
            self.awaited = send_or_throw(argument)
        except StopIteration:
            raise
        except Exception as error:
            held = None if self.has_failed else self._conductor.undoing.hold(self, error)
            self.has_failed = True
            if held is None:
                self._conductor.undoing.failed(error)
                raise
            self.coroutine = held
        else:
            return self.awaited
        finally:
            self._handlers = None
            current_branch.reset(token)
        return self.send(None)

    @property
    def heir(self) -> Branch | None:
        """The nearest ancestor that is still running, if this branch has ended. Otherwise None."""
        for branch in self.lineage():
            has_ended = branch.task is not None and branch.task.done()
            if not has_ended:
                return None if branch is self else branch
        return None

    def has_unread_error(self) -> bool:
        """Returns whether the task has ended with an exception that nobody has retrieved."""
        # asyncio keeps this flag in order to log such exceptions.
        return bool(getattr(self.task, "_log_traceback", False))

    def is_handling(self) -> bool:
        """Returns whether the branch has waited inside an exception handler, and is still in it."""
        return bool(self.handled())

    def handled(self) -> list[BaseException]:
        """Returns the exceptions of the handlers that the branch has waited in and not yet left."""
        if self._handlers is None:
            self._handlers = [
                coroutine
                for coroutine in chain_of(self.coroutine)
                if handled_by(coroutine) is not None
            ]
        return [error for error in map(handled_by, self._handlers) if error is not None]

    def outer_frames(self) -> list[FrameType]:
        """Returns the stack frames of the branch's ancestors."""
        makers = self.maker.lineage() if self.maker else ()
        return [frame for maker in makers for frame in frames_of(maker.coroutine)]

    def has_cancelled_sibling(self) -> bool:
        """Returns whether CancelRequested has ended a sibling, and is on its way to the maker."""
        return self._conductor.undoing.has_cancelled_sibling(self)

    def got_cancel(self) -> None:
        """Records that CancelRequested is raised here. That counts like the failure of a task."""
        self.failed_at = next(self._conductor.undoing.clock)

    @contextmanager
    def working(self) -> Iterator[None]:
        """Lists this branch in its ancestors' `at_work` while the function of its step runs."""
        is_undo = self.step in self._conductor.run.cancel.undos
        makers = []
        if self.maker is not None and not is_undo:
            makers = list(self.maker.lineage())
        for maker in makers:
            maker.at_work.add(self)
        try:
            yield
        finally:
            for maker in makers:
                maker.at_work.remove(self)

    def timers(self) -> list[Timer]:
        """Returns the pending timers of this branch and its ancestors."""
        return [timer for branch in self.lineage() for timer in branch.own_timers]

    def watch_cancellations(self, task: asyncio.Task[Any]) -> Callable[[], None]:
        """Makes `task.cancel()` call `on_cancel`. Returns a function that restores the task."""
        watched_task = cast("Any", task)
        cancel = task.cancel

        def watched(msg: Any = None) -> bool:
            if self.on_cancel is not None:
                self.on_cancel()
            return cancel(msg)

        def restore() -> None:
            del watched_task.cancel
            # The task was already patched if a step has called this workflow directly.
            if watched_task.cancel != cancel:
                watched_task.cancel = cancel

        watched_task.cancel = watched
        return restore

    @property
    def is_cancelled(self) -> bool:
        """Whether this task is being cancelled, directly or through a maker that awaits it."""
        if self.task is None or self.maker is None:
            return False
        is_awaited_by_maker = is_awaited(self.task) or is_in_group(self.task)
        return bool(self.task.cancelling()) or (is_awaited_by_maker and self.maker.is_cancelled)

    @property
    def has_failed_sibling(self) -> bool:
        """Whether the branch is part of a `gather` or a similar wait, and a sibling has failed.

        Only failures since the branch's creation count. Its own failure counts too, because the
        tasks that it has created may still be running.
        """
        predates_failure = self.maker is not None and self.made_at < self.maker.failed_at
        return predates_failure and (self.has_failed or is_awaited(self.task))

    def lineage(self) -> Iterator[Branch]:
        """Yields this branch, its maker, and so on up to the main branch."""
        branch: Branch | None = self
        while branch is not None:
            yield branch
            branch = branch.maker

    def close(self) -> None:
        self.coroutine.close()

    def __next__(self) -> Any:
        return self.send(None)

    def __await__(self) -> Generator[Any, None, Any]:
        return self

    def __getattr__(self, name: str) -> Any:
        """Exposes the coroutine's attributes, such as `cr_frame`, to tracebacks and debuggers."""
        return getattr(self.coroutine, name)


class InOrder(Waitable):
    """A wait that ends once all results before `number` have been delivered to their branches.

    A new step waits with the number `LAST`, which comes after all results.
    """

    __slots__ = ("_number",)

    def __init__(self, name: str, number: int, *, is_shielded: bool = True) -> None:
        self.name = name
        self.place = name
        self._number = number
        self.is_shielded = is_shielded

    def begin(self, run: Run) -> None:
        """Does nothing, because this wait is internal and its shield is already set."""

    def number(self, run: Run) -> int:
        return self._number


class Until(InOrder):
    """A wait for other branches, which ends when the condition `is_over` holds.

    The branch then continues before the next result is delivered, and so at the same place in each
    run. Unless `is_firm` is set, the wait also ends when no other branch can continue. With a
    `number` instead of a condition, it ends at that place in the order of results.
    """

    __slots__ = ("is_firm", "is_over")

    def __init__(
        self, is_over: Callable[[], bool] | None = None, number: int = 0, *, is_firm: bool = False
    ) -> None:
        super().__init__("", number)
        self.is_over = is_over
        self.is_firm = is_firm

    def end(self, run: Run, number: int) -> None:
        """Does nothing, because the wait has no result."""

    def release(self) -> None:
        """Lets the wait end after all results, although its condition does not hold."""
        self._number = LAST
