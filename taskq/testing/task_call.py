"""Chooses the thread and the event loop in which the test broker calls a task's function.

`Broker.run` calls a plain function in the test's thread, and a coroutine function on a background
loop. An eager broker stays as close as it can to the code that has submitted the task, so that the
task can use the test's database connections:

    caller             plain function         coroutine function
    blocks             the caller's thread    the background loop
    awaits             the caller's thread    the caller's loop
    uses Django        Django's thread        a loop whose queries go to Django's thread

"Django's thread" is the one in which `sync_to_async` runs the caller's queries. In a `TestCase`,
that is the thread that holds the test's transaction.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from contextvars import Context
from typing import NamedTuple

from taskq.client.runtime.green import OtherLoop
from taskq.functions.context import TaskContext, enter
from taskq.functions.function import Ended
from taskq.functions.hooks.around import around_async
from taskq.functions.hooks.django import sparing_open_connections, uses_django
from taskq.worker.executors.calls.workload import Runnable
from taskq.worker.executors.runtime.shared_loop import SharedLoop


class TaskCall(NamedTuple):
    """A call of a task's function that is ready to be made."""

    runnable: Runnable
    context: TaskContext
    payload: bytes
    # The context variables with which the task starts.
    variables: Context
    background: SharedLoop
    # Whether async start hooks have run on the background loop. What they have opened, such as a
    # connection pool, works only on that loop.
    needs_background: bool

    @property
    def may_change_loop(self) -> bool:
        """Whether the function is a coroutine function that can run on any event loop."""
        return self.runnable.is_async and not self.needs_background

    def make(self) -> Ended:
        """Calls a plain function in this thread, or a coroutine function on the background loop."""
        return self.variables.run(self._enter_and_call)

    def _enter_and_call(self) -> Ended:
        if self.runnable.is_async:
            return asyncio.run_coroutine_threadsafe(self.awaited(), self.background.loop()).result()
        enter(self.context)
        with sparing_open_connections():
            return self.runnable.run(self.payload, self.context.headers, None)

    async def awaited(self) -> Ended:
        """Awaits a coroutine function, with the caller's context variables."""
        context = self.context
        enter(context)
        return await self.runnable.run_async(
            self.payload, context.headers, lambda: context.stop_reason
        )


MakeCall = Callable[[TaskCall], Ended]
# Runs some tasks, and calls their functions through its argument.
Job = Callable[[MakeCall], None]


def run_for_blocking_caller(job: Job) -> None:
    """Runs a job's tasks, and blocks meanwhile."""
    if not uses_django():
        job(_make_without_loop)
    elif asyncio._get_running_loop() is None:
        job(_make_for_django)
    else:
        # A coroutine has made a blocking call. Only `sync_to_async` can reach Django's thread, and
        # it needs a loop that is not blocked.
        with _hiding_loop(), closing(asyncio.new_event_loop()) as loop:
            loop.run_until_complete(run_for_awaiting_caller(job))


async def run_for_awaiting_caller(job: Job) -> None:
    """Runs a job's tasks, while the caller's event loop goes on."""
    if uses_django():
        from asgiref.sync import sync_to_async

        await sync_to_async(job)(_make_for_django)
    else:
        # The job blocks, so treat it as a plain hook. Such a hook runs in a thread of its own, and
        # its `call_next` comes back to this asyncio task.
        await around_async([lambda _, call_next: job(call_next)], None, _make_on_this_loop)


def _make_without_loop(call: TaskCall) -> Ended:
    with _hiding_loop():
        return call.make()


async def _make_on_this_loop(call: TaskCall) -> Ended:
    if not call.may_change_loop:
        return _make_without_loop(call)
    running = asyncio.create_task(call.awaited(), context=call.variables)
    try:
        # Without the shield, the caller's cancellation would merely become the task's error.
        return await asyncio.shield(running)
    finally:
        running.cancel()


def _make_for_django(call: TaskCall) -> Ended:
    if not call.may_change_loop:
        return call.make()
    from asgiref.sync import async_to_sync

    ended: Ended = call.variables.run(async_to_sync(call.awaited))
    return ended


@contextmanager
def _hiding_loop() -> Iterator[None]:
    """Hides this thread's running event loop. In a worker, a plain task may call `asyncio.run`."""
    caller_loop = OtherLoop()
    caller_loop.suspend()
    try:
        yield
    finally:
        caller_loop.resume()
