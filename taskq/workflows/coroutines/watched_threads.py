"""Keeps track of the threads that a coroutine starts, so that compensation can wait for them.

A timeout or a cancellation ends a coroutine at once, but not a thread that it has started with
`asyncio.to_thread`. That thread could still charge a card after the workflow has sent the refund.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from taskq.functions.interruption import ThreadInterruption

RunInExecutor = Callable[..., asyncio.Future[Any]]

# The unfinished calls of the innermost `watching_threads` block.
_watched: ContextVar[set[WatchedCall]] = ContextVar("taskq_watched_calls")


class WatchedCall:
    """A call in another thread or process, tracked by the enclosing `watching_threads` block."""

    def __init__(self, ended: Future[Any] | None = None) -> None:
        # Done once the call has returned, or was cancelled before its start.
        self.ended: Future[Any] = ended or Future()
        self._interruption: ThreadInterruption | None = None
        calls = _watched.get()
        calls.add(self)
        self.ended.add_done_callback(lambda _: calls.discard(self))

    def run(self, function: Callable[..., Any], *args: Any) -> Any:
        """Calls the function in the current thread, unless the call was cancelled."""
        if not self.ended.set_running_or_notify_cancel():
            return None
        interruption = ThreadInterruption()
        # `stop` can raise an exception in this thread even during `interruption.close()`. So a
        # second `finally` is needed to make sure that the call is marked as ended.
        try:
            try:
                self._interruption = interruption
                return function(*args)
            finally:
                interruption.close()
        finally:
            self.ended.set_result(None)

    def stop(self, reason: str) -> None:
        """Cancels the call, or raises RunStopped in its thread if it has already started.

        A thread that is blocked, as in a read, gets the exception only when it is unblocked.
        """
        if not self.ended.cancel() and self._interruption is not None:
            self._interruption.stop(reason)


@contextmanager
def watching_threads() -> Iterator[set[WatchedCall]]:
    """Yields the set of unfinished calls that the block has started.

    Other threads remove calls from the set, so copy it before iterating.
    """
    calls: set[WatchedCall] = set()
    token = _watched.set(calls)
    try:
        yield calls
    finally:
        _watched.reset(token)


def run_watched(
    run_in_executor: RunInExecutor,
    executor: Executor | None,
    function: Callable[..., object],
    *args: object,
) -> asyncio.Future[Any]:
    """Calls a loop's `run_in_executor`. Inside `watching_threads`, also tracks the call."""
    if _watched.get(None) is None:
        return run_in_executor(executor, function, *args)
    if executor is not None and not isinstance(executor, ThreadPoolExecutor):
        # A process pool pickles the function, so the function cannot be wrapped.
        call = WatchedCall(executor.submit(function, *args))
        return asyncio.wrap_future(call.ended)
    call = WatchedCall()
    try:
        outcome = run_in_executor(executor, call.run, function, *args)
    except BaseException:
        call.ended.cancel()
        raise
    # If `outcome` is cancelled before the call starts, `run` may never execute, so end the call
    # here. `cancel` has no effect on a call that has started.
    outcome.add_done_callback(lambda _: call.ended.cancel())
    return outcome
