"""How a call ends early: a cancel stops a request but lets a tool end, and a tool may time out."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any

from pydantic_ai import Agent, ModelResponse

from taskq.contrib.pydantic_ai.names import AgentRun
from taskq.functions.context import current_step
from taskq.functions.hooks.around import capture, capture_async
from taskq.functions.interruption import ThreadInterruption, await_within, call_within
from taskq.workflows.coroutines.conductor import conductor_for
from taskq.workflows.runs.run import Run
from taskq.workflows.steps import cancel_requested

Handler = Callable[[], Awaitable[Any]]

# How soon a request notices a cancel that another asyncio task of its workflow has got.
_LOOK_SECS = 0.1
# The attribute of an exception from which the library takes the beginning of a response.
_STREAMED = "_pydantic_ai_streamed_before_failing"


async def request_until_cancel(run: Run, handler: Handler) -> tuple[Any, bool]:
    """Inside a step: the result of a request, and whether a cancel has stopped it. Then the result
    is the response as far as it has come."""
    running = current_step.get()
    assert running is not None
    is_spared = running.attempts.is_shielded or bool(
        run.cancel.number and not run.cancel.due_number
    )
    request = asyncio.create_task(capture_async(handler))
    watch = asyncio.create_task(cancel_requested())
    try:
        while not (request.done() or watch.done() or (run.cancel.number and not is_spared)):
            await asyncio.wait([request, watch], timeout=_LOOK_SECS, return_when="FIRST_COMPLETED")
    finally:
        watch.cancel()
        is_stopped = request.cancel()
        await asyncio.wait([request, watch])
    if not is_stopped:
        return request.result().unwrap(), False
    result = None if request.cancelled() else request.result().value
    if result is None:
        return ModelResponse([], state="interrupted"), True
    return result, getattr(result, "state", None) == "interrupted"


def add_response(error: Exception, response: ModelResponse) -> None:
    """The run that ends with this error keeps the response in its messages and its usage."""
    if response.parts:
        setattr(error, _STREAMED, response)


async def call_to_its_end(run: Run, own: AgentRun, handler: Handler, *, is_in_thread: bool) -> Any:
    """Inside a step: the result of a tool. If one call raises, the library cancels the others. But
    an undo must not overtake them, and a thread cannot be cancelled."""
    if (conductor := conductor_for(run)) is None:  # its tools run one at a time
        return await handler()
    call = asyncio.create_task(capture_async(handler))
    try:
        await asyncio.wait([call])
    except asyncio.CancelledError:
        is_stopping = conductor.is_stopping
        if is_stopping or not (is_in_thread or own.is_cancelled):
            call.cancel()
        try:
            await asyncio.wait([call])
        finally:
            call.cancel()
        if is_stopping or not own.is_cancelled:
            raise
    return call.result().unwrap()


async def call_in_time(limit_ms: int, handler: Handler, *, is_in_thread: bool) -> Any:
    """Raises SoftTimeout in a tool that takes longer, and waits for its end."""
    threads = _Threads(limit_ms)

    async def call() -> Any:
        with Agent.using_thread_executor(threads):
            return await handler()

    try:
        return await (call() if is_in_thread else await_within(limit_ms, call()))
    except Exception:
        await asyncio.gather(*map(asyncio.wrap_future, threads.calls), return_exceptions=True)
        raise


class _Threads(Executor):
    """Runs each function in a thread of its own, with a soft time limit."""

    def __init__(self, limit_ms: int) -> None:
        self._limit_ms = limit_ms
        self.calls: list[Future[Any]] = []

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        self.calls.append(future)

        def work() -> None:
            call = partial(function, *args, **kwargs)
            value, error = capture(call_within, self._limit_ms, call, ThreadInterruption())
            if error is None:
                future.set_result(value)
            else:
                future.set_exception(error)

        threading.Thread(target=work, name="taskq-step", daemon=True).start()
        return future
