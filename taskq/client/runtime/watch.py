"""Keeps a blocking call from hanging if the clients' background event loop stalls.

Normally the loop enforces a call's timeout, because it knows best what happened to the request. But
the loop itself may stall, for example in a callback that blocks. So the waiting thread periodically
schedules a probe, which is a trivial callback, on the loop. If the probe does not run and the
deadline has passed, the thread gives up.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import CancelledError
from contextlib import AbstractContextManager
from typing import Any, NamedTuple

from taskq.errors import ConnectionFailed, OutcomeUnknown

# The bounds for the pause between two checks of the probe. Thousands of calls may be waiting, so
# checks are rare at first. They get more frequent near the deadline, when the caller may give up.
CHECK_SECONDS_MIN = 0.25
CHECK_SECONDS_MAX = 60.0
# The loop counts as stalled if the probe has not run after this many checks. A limit in seconds
# would raise a false alarm after the whole process was suspended, for example by Ctrl-Z.
MISSED_COUNT_MAX = 3

_STALLED = (
    "the event loop of taskq's clients (thread 'taskq-client') does not respond;"
    " a callback or an async hook may be blocking it"
)


class StallTimeout(NamedTuple):
    """How long a caller waits for a loop that has stalled."""

    seconds: float
    # If true, `seconds` is the call's timeout, and is counted from its start. If false, the call
    # has no known deadline, and `seconds` is counted from the start of the stall.
    is_deadline: bool = True
    # Whether a stall raises TimeoutError instead of a connection error. Waits for results set this.
    times_out: bool = False


class WatchedCall[Reply](AbstractContextManager["WatchedCall[Reply]"]):
    """Runs a coroutine on another thread's loop, and watches that loop for stalls.

    The loop's thread calls `on_end` when the coroutine has ended. The two threads share no lock,
    because an exception from a signal handler could leave it locked.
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
        # Either the loop pops the coroutine to start it, or `abandon` pops it to close it. `pop` is
        # atomic, so only one of them succeeds.
        self._unstarted = [coroutine]
        self._checked_at = time.monotonic()
        self._deadline = self._checked_at + stall.seconds
        self._is_deadline = stall.is_deadline
        self._probe_is_pending = False  # Whether a probe is scheduled and has not run yet.
        self._has_responded = False  # Whether any probe has run.
        self._missed_count = 0  # How many checks have found the current probe still pending.
        self._stops_loop = False  # Whether to stop the loop when the coroutine ends.
        self._on_end = on_end
        self._task: asyncio.Task[Reply] | None = None
        self._returned: list[Reply] = []  # Holds the return value, once there is one.
        self._raised: BaseException | None = None
        self._is_abandoned = False
        self.is_done = False

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is not None:
            self.abandon()

    def pauses(self) -> Iterator[float]:
        """Starts the coroutine, and yields pauses in seconds until it has ended.

        For each pause, the caller should wait for `on_end` for at most that long. Iterate inside
        the `with` block of this object.

        If the loop has stalled and the deadline has passed, this raises ConnectionFailed,
        OutcomeUnknown or TimeoutError.
        """
        self._loop.call_soon_threadsafe(self._begin)
        # Each pause is 50 to 90 percent of the remaining time. The percentage varies, so that calls
        # that start together do not check together. It comes from the start time's microseconds.
        pseudo_random = (self._checked_at * 1000) % 1
        fraction = 0.5 + 0.4 * pseudo_random
        while True:
            seconds_left = self._deadline - time.monotonic()
            yield max(fraction * min(seconds_left, CHECK_SECONDS_MAX), CHECK_SECONDS_MIN)
            if self.is_done:
                return
            self._check()

    def _begin(self) -> None:
        self._task = self._loop.create_task(self._run())
        self._task.add_done_callback(self._end)

    async def _run(self) -> Reply:
        try:
            coroutine = self._unstarted.pop()
        except IndexError:  # `abandon` has already closed the coroutine.
            raise asyncio.CancelledError from None
        return await coroutine

    def _end(self, task: asyncio.Task[Reply]) -> None:
        # Drop the last reference to the task here, in the loop's thread. Freeing a task runs
        # weakref callbacks, in which Python ignores exceptions. If they ran in the caller's thread,
        # a KeyboardInterrupt could be lost.
        self._task = None
        if not task.cancelled():
            self._raised = task.exception()
            if self._raised is None:
                self._returned = [task.result()]
        self.is_done = True
        self._on_end()
        if self._stops_loop:
            self._loop.stop()

    def result(self, cancelled: type[BaseException] = CancelledError) -> Reply:
        """Returns the coroutine's result, or raises its exception, once `is_done` is true.

        If the coroutine was cancelled, the exception class `cancelled` is raised.
        """
        if self._returned:
            return self._returned[0]
        try:
            if self._raised is None:
                raise cancelled
            raise self._raised
        finally:
            self._raised = None  # Breaks a reference cycle through the traceback.

    def stop_loop_at_end(self) -> None:
        """Makes the loop stop when the coroutine ends, for a caller that runs the loop itself."""
        self._stops_loop = True
        if self.is_done:
            self._loop.stop()

    def _check(self) -> None:
        """Schedules a new probe, or counts a miss if the last probe has not run yet."""
        now = time.monotonic()
        if now - self._checked_at < CHECK_SECONDS_MIN / 2:
            return  # The caller woke early, and the loop has had too little time to run the probe.
        previous_check = self._checked_at
        self._checked_at = now
        if not self._probe_is_pending:
            if previous_check >= self._deadline:
                # The loop is healthy, yet the call has outlived its deadline. So the call must
                # consist of several requests, and its real deadline is unknown.
                self._is_deadline = False
            if self._has_responded and not self._is_deadline:
                # The loop is responding, so restart the time that a stall may last.
                self._deadline = now + self._stall.seconds
            self._probe_is_pending = True
            self._missed_count = 0
            self._loop.call_soon_threadsafe(self._probe)
            return
        self._missed_count += 1
        is_stalled = self._missed_count >= MISSED_COUNT_MAX and not self.is_done
        if is_stalled and now >= self._deadline:
            start_was_prevented = self.abandon()
            raise self._error(is_started=not start_was_prevented)

    def _probe(self) -> None:
        self._has_responded = True
        self._probe_is_pending = False

    def abandon(self) -> bool:
        """Cancels the coroutine. Returns True if this has prevented it from starting."""
        if self._is_abandoned:
            return False  # A second cancellation would interrupt the coroutine's clean-up.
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
