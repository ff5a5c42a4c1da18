"""Runs a coroutine that a plain function has returned: an async task below a plain decorator.

That cannot be known before the call, as other plain decorators run the coroutine themselves.
"""

from __future__ import annotations

import asyncio
import contextlib
import queue
from collections.abc import Coroutine
from typing import Any

from taskq.functions.context import TaskContext
from taskq.functions.hooks.around import Outcome, capture_async
from taskq.functions.hooks.django import with_connections
from taskq.functions.interruption import RunStopped
from taskq.functions.soft_limit import await_within

# A thread gets RunStopped only between two waits.
LOOK_SECS = 0.05


def finish(
    coroutine: Coroutine[Any, Any, Any],
    run: TaskContext,
    limit_ms: int,
    loop: asyncio.AbstractEventLoop,
) -> Any:
    """Waits while the coroutine runs on `loop`, with a soft time limit unless that is 0. If the run
    is stopped, the coroutine is cancelled, and its `finally` is waited for."""
    tasks: list[Any] = []
    outcomes: list[Outcome] = []
    # Not a Future: its locks are Python code, which RunStopped could leave half done.
    ended: queue.SimpleQueue[None] = queue.SimpleQueue()

    async def body() -> None:
        tasks.append(asyncio.current_task())
        limited = await_within(limit_ms, coroutine) if limit_ms else coroutine
        outcomes.append(await capture_async(with_connections, limited))
        ended.put(None)

    asyncio.run_coroutine_threadsafe(body(), loop)
    while not outcomes:
        try:
            if run.is_cancelled and tasks:
                loop.call_soon_threadsafe(tasks.pop().cancel)
            with contextlib.suppress(queue.Empty):
                ended.get(timeout=LOOK_SECS)
        except RunStopped as stopped:
            run.cancel(run.stop_reason or str(stopped))
    (outcome,) = outcomes
    if isinstance(outcome.error, asyncio.CancelledError) and run.is_cancelled:
        raise RunStopped(run.stop_reason).with_traceback(outcome.error.__traceback__)
    return outcome.unwrap()
