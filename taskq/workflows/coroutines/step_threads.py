"""Keeps a workflow's compensation from starting while threads are still doing its work.

Undos start once the current run and the workflow's child tasks have ended. A cancelled coroutine
may leave threads behind, so this module keeps the run or child from ending until its threads have
finished.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.functions.function import Ended
from taskq.functions.interruption import CANCELLED_REASON, STOPPING_REASON
from taskq.workflows.coroutines.conductor import Conductor
from taskq.workflows.coroutines.turns import LoopHooks
from taskq.workflows.coroutines.watched_threads import WatchedCall, watching_threads

# How often a run checks whether it still has to wait.
POLL_SECS = 0.1


@contextmanager
def awaiting_threads(conductor: Conductor) -> Iterator[None]:
    """Wraps a step's function. If the function fails, the run waits for its remaining threads."""
    with watching_threads() as calls:
        try:
            yield
        except BaseException:
            for call in calls.copy():
                _keep_run_open(conductor, call)
            raise


def _keep_run_open(conductor: Conductor, call: WatchedCall) -> None:
    """Keeps a run from ending while a thread is running and an undo may still follow.

    If the worker is stopping the run, there is no time to wait, so the thread is stopped too.
    """
    run = conductor.run
    working = ExitStack()

    def must_wait() -> bool:
        if call.ended.done() or not run.undos.may_follow:
            return False
        if run.context.stop_reason:
            call.stop(run.context.stop_reason)
        return not conductor.is_stopping

    def poll() -> None:
        if must_wait():
            conductor.ticks.clock.call_later(POLL_SECS, poll)
        else:
            working.close()

    if must_wait():
        working.enter_context(conductor.working())
        poll()


async def run_with_threads(run: Awaitable[Ended], stop_reason: Callable[[], str]) -> Ended:
    """Awaits `run`, which executes an async child task, and returns the child's outcome.

    If the child fails or is cancelled, this function first waits for the child's threads. Those
    threads are stopped when the child reaches its time limit.
    """
    # Patch the loop's `run_in_executor`, so that `watching_threads` sees the child's threads.
    hooks = LoopHooks.add_run(asyncio.get_running_loop())
    try:
        with watching_threads() as calls:
            ended = await run
    finally:
        hooks.remove_run()
    # Each call removes itself from `calls` when it ends.
    while calls and not ended.ok:
        reason = stop_reason()
        # Let the threads finish if the child has failed by itself (the reason is empty) or was
        # cancelled. For any other reason, stop them.
        if reason not in ("", CANCELLED_REASON):
            for call in calls.copy():
                call.stop(reason)
        if reason == STOPPING_REASON:  # The worker is shutting down.
            break
        try:
            await real_sleep_async(POLL_SECS)
        except asyncio.CancelledError:
            # If the worker has cancelled this sleep, the next iteration handles its reason.
            if not stop_reason():
                raise
    return ended
