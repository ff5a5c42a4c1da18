"""Keeps a call's deadline from outside of the clients' event loop.

The loop enforces deadlines itself, and knows best what became of a request. But it may stop,
for example in a callback that blocks. So the waiting caller checks now and then that the loop still
responds, and gives up if it does not and the deadline has passed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import CancelledError
from contextlib import AbstractContextManager
from typing import Any, Generic, NamedTuple, TypeVar

from taskq.errors import ConnectionFailed, OutcomeUnknown

Reply = TypeVar("Reply")

# Pauses between two checks. Each is a part of the time that is left until the deadline: nothing is
# raised before then, and thousands of calls may be waiting.
CHECK_SECONDS_MIN = 0.25
CHECK_SECONDS_MAX = 60.0
# A loop is stalled after so many checks without a response. They are counted, not timed: if the
# whole process was stopped, the loop gets its turn before the caller gives up.
MISSED_COUNT_MAX = 3

_STALLED = (
    "the event loop of taskq's clients (thread 'taskq-client') does not respond;"
    " a callback or an async hook may be blocking it"
)


class StallTimeout(NamedTuple):
    """How long a caller waits for a loop that has stalled."""

    seconds: float
    # False: the call has no deadline, or it is not known. `seconds` count from the stall.
    is_deadline: bool = True
    # The call waits for a result with a time-out, and ends with TimeoutError.
    times_out: bool = False


class WatchedCall(AbstractContextManager["WatchedCall[Reply]"], Generic[Reply]):
    """Runs a coroutine on the loop of another thread. That thread calls `on_end` at the end.

    The two threads share no lock; see `Bell`.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        coroutine: Coroutine[Any, Any, Reply],
        stall: StallTimeout,
        on_end: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._stall = stall
        # Either the loop takes it out and starts it, or `abandon` does and closes it.
        self._unstarted = [coroutine]
        self._checked_at = time.monotonic()
        self._deadline = self._checked_at + stall.seconds
        self._is_deadline = stall.is_deadline
        self._is_asked = False  # a question is waiting on the loop
        self._has_responded = False
        self._missed_count = 0
        self._stops_loop = False
        self._on_end = on_end
        self._task: asyncio.Task[Reply] | None = None
        self._returned: list[Reply] = []
        self._raised: BaseException | None = None
        self._is_abandoned = False
        self.is_done = False

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is not None:
            self.abandon()

    def pauses(self) -> Iterator[float]:
        """Hands the coroutine to the loop. Until it is done, yields how many seconds the caller may
        wait for `on_end` before the next check. Use it inside `with`.

        If the loop has stalled and the deadline has passed, raises ConnectionFailed, OutcomeUnknown
        or TimeoutError."""
        self._loop.call_soon_threadsafe(self._begin)
        # From 0.5 to 0.9 by the microsecond, so that calls that begin together check apart.
        part = 0.5 + 0.4 * (self._checked_at * 1000 % 1)
        while True:
            rest = self._deadline - time.monotonic()
            yield max(part * min(rest, CHECK_SECONDS_MAX), CHECK_SECONDS_MIN)
            if self.is_done:
                return
            self._check()

    def _begin(self) -> None:
        self._task = self._loop.create_task(self._run())
        self._task.add_done_callback(self._end)

    async def _run(self) -> Reply:
        try:
            coroutine = self._unstarted.pop()
        except IndexError:
            raise asyncio.CancelledError from None
        return await coroutine

    def _end(self, task: asyncio.Task[Reply]) -> None:
        # The task is freed here. That runs callbacks of weak references, which in the caller's
        # thread would swallow the exception of a signal handler.
        self._task = None
        if not task.cancelled():
            self._raised = task.exception()
            self._returned = [] if self._raised is not None else [task.result()]
        self.is_done = True
        self._on_end()
        if self._stops_loop:
            self._loop.stop()

    def result(self, cancelled: type[BaseException] = CancelledError) -> Reply:
        """What the coroutine has returned or raised, once it `is_done`."""
        if self._returned:
            return self._returned[0]
        try:
            raise cancelled if self._raised is None else self._raised
        finally:
            self._raised = None  # its traceback refers to this object

    def stop_loop_at_end(self) -> None:
        """For a caller that runs the loop itself: `run_forever` returns when the call is done."""
        self._stops_loop = True
        if self.is_done:
            self._loop.stop()

    def _check(self) -> None:
        now = time.monotonic()
        if now - self._checked_at < CHECK_SECONDS_MIN / 2:
            return
        before, self._checked_at = self._checked_at, now
        if not self._is_asked:
            # A call that goes on after its deadline makes several requests, each with its own.
            self._is_deadline &= before < self._deadline
            if self._has_responded and not self._is_deadline:
                self._deadline = now + self._stall.seconds
            self._is_asked, self._missed_count = True, 0
            self._loop.call_soon_threadsafe(self._respond)
            return
        self._missed_count += 1
        is_stalled = self._missed_count >= MISSED_COUNT_MAX and not self.is_done
        if is_stalled and now >= self._deadline:
            raise self._error(is_started=not self.abandon())

    def _respond(self) -> None:
        self._has_responded, self._is_asked = True, False

    def abandon(self) -> bool:
        """Cancels the coroutine. Returns True if it had not started: then it never will."""
        if self._is_abandoned:
            return False  # a second cancellation would interrupt its clean-up
        self._is_abandoned = True
        try:
            self._unstarted.pop().close()
        except IndexError:
            if not self.is_done and not self._loop.is_closed():
                self._loop.call_soon_threadsafe(self._cancel)
            return False
        return True

    def _cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _error(self, *, is_started: bool) -> Exception:
        within = f"within {self._stall.seconds:g} s"
        if self._stall.times_out:
            return TimeoutError(f"no result {within}: {_STALLED}")
        if is_started:
            return OutcomeUnknown(f"no answer {within}; it may have been carried out: {_STALLED}")
        return ConnectionFailed(f"not sent {within}: {_STALLED}")
