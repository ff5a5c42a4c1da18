"""A branch: one asyncio task of a workflow's run. And the two waits that only branches have.

The function of the workflow runs in the *main* branch. Each task that a branch creates is a further
one, and that branch is its *maker*. A `Branch` wraps the task's coroutine, so it sees each time
that the task runs, what it awaits next, and how it ends.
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
    BACKING_OFF = auto()  # it waits for a retry


class Branch(Caller, Coroutine[Any, Any, Any]):
    """A coroutine that knows what it awaits, and how it ends."""

    maker: Branch | None

    def __init__(self, coroutine: Any, conductor: Conductor, maker: Branch | None) -> None:
        self.coroutine, self._conductor, self.maker = coroutine, conductor, maker
        self.shield = Shield.NOTHING if maker is None else conductor.run.cancel.shield()
        self.error_count = conductor.run.redrive.known_error_count()
        self.is_born_shielded = self.shield is Shield.ALL
        # The future that it has yielded to its task; None while it runs.
        self.awaited: Any = None
        # None for the main branch.
        self.task: asyncio.Task[Any] | None = None
        self.has_begun = self.has_failed = False
        # The step that it has called, if any, and when.
        self.step, self.stepping, self.called_at = "", Stepping.NOT_BEGUN, 0
        # The shield of its submit that may pause.
        self.delayed = Shield.NOTHING
        # The name of its last step, or of its maker's. Its timers are named after that.
        self.last_step: str = "" if maker is None else maker.last_step
        # The pending timers that it has set outside of steps.
        self.own_timers: dict[Timer, None] = {}
        # The first one that it has ever set.
        self.first_timer: Timer | None = None
        # Is called when its task is cancelled during a detour.
        self.on_cancel: Callable[[], None] | None = None
        # The last CancelledError that was raised in it.
        self.cancellation: asyncio.CancelledError | None = None
        # Those of its tasks, and of theirs, that are running a step which is no undo.
        self.at_work: set[Branch] = set()
        # When it was made, and when one of its own tasks last failed; see `undoing.py`.
        self.made_at, self.failed_at = next(conductor.undoing.clock), 0
        # The signals that its maker had yet to answer when it was made.
        self.owed: list[Step] = []
        # How many of its tasks hold back an exception.
        self.leaving_count = 0
        # What it gets in place of the CancelledError that ends its wait.
        self._instead: BaseException | None = None
        # Its coroutines that handle an exception; None if that is not known.
        self._handlers: list[Any] | None = None

    def send(self, value: Any) -> Any:
        self._handlers = []
        if (cancel := self._conductor.run.cancel).number and (
            results := kept_results(self.coroutine, self.awaited)
        ):
            cancel.give(results)
        return self._resume(self.coroutine.send, value)

    def throw(self, error: Any, *_: Any) -> Any:
        if self._instead is not None and not self._conductor.is_stopping:
            error, self._instead = self._instead, None
        if isinstance(error, asyncio.CancelledError):
            self.cancellation = error
        self.is_handling()  # until it waits again, `sys.exception()` misses the outer handlers
        return self._resume(self.coroutine.throw, error)

    def interrupt(self, error: BaseException) -> None:
        """Ends its wait with an exception."""
        self._instead = error
        self.awaited.cancel()

    def _resume(self, how: Any, argument: Any) -> Any:
        self.awaited, self.has_begun = None, True
        token = current_branch.set(self)
        try:
            self.awaited = how(argument)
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
        """See `Caller`."""
        living = next((one for one in self.line() if not (one.task and one.task.done())), None)
        return None if living is self else living

    def has_unread_error(self) -> bool:
        """See `Caller`. asyncio keeps this flag to log exceptions that were never retrieved."""
        return bool(getattr(self.task, "_log_traceback", False))

    def is_handling(self) -> bool:
        """Whether it has waited in a handler of an exception, and has not left that since."""
        return bool(self.handled())

    def handled(self) -> list[BaseException]:
        """The exceptions of those handlers."""
        if self._handlers is None:
            self._handlers = [
                one for one in chain_of(self.coroutine) if handled_by(one) is not None
            ]
        return [one for one in map(handled_by, self._handlers) if one is not None]

    def outer_frames(self) -> list[FrameType]:
        """See `Caller`."""
        makers = self.maker.line() if self.maker else ()
        return [frame for maker in makers for frame in frames_of(maker.coroutine)]

    def is_beside_cancel(self) -> bool:
        """See `Caller`."""
        return self._conductor.undoing.is_beside_cancel(self)

    def got_cancel(self) -> None:
        """See `Caller`. It counts as a failure of the branch's tasks."""
        self.failed_at = next(self._conductor.undoing.clock)

    @contextmanager
    def working(self) -> Iterator[None]:
        """Meanwhile the function of its step runs."""
        is_undo = self.step in self._conductor.run.cancel.undos
        makers = [] if is_undo or self.maker is None else list(self.maker.line())
        for maker in makers:
            maker.at_work.add(self)
        try:
            yield
        finally:
            for maker in makers:
                maker.at_work.remove(self)

    def timers(self) -> list[Timer]:
        """The pending timers that it or one of its makers has set."""
        return [timer for one in self.line() for timer in one.own_timers]

    def watch_cancellations(self, task: asyncio.Task[Any]) -> Callable[[], None]:
        """Makes `task.cancel()` call `on_cancel`. Returns a function that undoes this."""
        watched_task, cancel = cast("Any", task), task.cancel

        def watched(msg: Any = None) -> bool:
            if self.on_cancel is not None:
                self.on_cancel()
            return cancel(msg)

        def undo() -> None:
            del watched_task.cancel
            if watched_task.cancel != cancel:  # A step has called this workflow directly.
                watched_task.cancel = cancel

        watched_task.cancel = watched
        return undo

    @property
    def is_cancelled(self) -> bool:
        """Whether its task has been cancelled, or that of a maker which waited for it."""
        if self.task is None or self.maker is None:
            return False
        is_part = is_awaited(self.task) or is_in_group(self.task)
        return bool(self.task.cancelling()) or (is_part and self.maker.is_cancelled)

    @property
    def has_failed_sibling(self) -> bool:
        """Whether it is a member of a `gather` or the like, and a task of its maker has failed
        since it was made. That may be itself, whose own tasks go on."""
        is_earlier = self.maker is not None and self.made_at < self.maker.failed_at
        return is_earlier and (self.has_failed or is_awaited(self.task))

    def line(self) -> Iterator[Branch]:
        """The branch, its maker, and so on."""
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
        """For tracebacks and debuggers: `cr_frame`, `__qualname__` and the like."""
        return getattr(self.coroutine, name)


class InOrder(Waitable):
    """A branch waits until all results before this number have been handed out. With `LAST`, it
    waits to begin a step."""

    __slots__ = ("_number",)

    def __init__(self, name: str, number: int, *, is_shielded: bool = True) -> None:
        self.name = self.place = name
        self._number, self.is_shielded = number, is_shielded

    def begin(self, run: Run) -> None:
        """It has the shield of its step, and is no wait of the workflow's code."""

    def number(self, run: Run) -> int:
        return self._number


class Until(InOrder):
    """A branch waits for other branches, until the condition `is_over` holds.

    It then goes on before the next result, so at the same place in each run. Unless it `is_firm`,
    it also goes on once no other branch can move. With a `number` instead, it goes on there.
    """

    __slots__ = ("is_firm", "is_over")

    def __init__(
        self, is_over: Callable[[], bool] | None = None, number: int = 0, *, is_firm: bool = False
    ) -> None:
        super().__init__("", number)
        self.is_over, self.is_firm = is_over, is_firm

    def end(self, run: Run, number: int) -> None:
        """Its number is no result."""

    def release(self) -> None:
        """It goes on after all results."""
        self._number = LAST
