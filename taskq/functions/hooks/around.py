"""Runs middleware-style hooks of the form `hook(subject, call_next)` around a call.

The subject is the task that is being run or submitted. The hook and the call can each be
synchronous or async:

    hook     call     where the hook runs
    sync     sync     in the caller's thread
    async    async    in the caller's asyncio task
    sync     async    in a new thread, where `call_next` blocks
    async    sync     on an event loop in another thread

The call itself always stays in the caller's thread or asyncio task, so that signals and
cancellation reach it. A hook in another thread gets a "bridge" as its `call_next`, which asks the
caller to make the call. The call sees any context variables that the hook has set.
"""

import asyncio
import inspect
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextvars import Token, copy_context
from types import CoroutineType
from typing import Any, NamedTuple

from taskq.client.runtime.loop_thread import Bell, loop_thread
from taskq.functions.hooks.django import close_connections

# The timeout of each blocking wait. If a pool thread waited without a timeout, gevent would take
# the wait for a deadlock, and raise LoopExit.
_WAIT_SECONDS = 1.0

Function = Callable[..., Any]
FindLoop = Callable[[], asyncio.AbstractEventLoop]


def is_coroutine(function: Function) -> bool:
    """Returns whether `function` is an async function, or an object with an async `__call__`."""
    return inspect.iscoroutinefunction(function) or (
        not inspect.isfunction(function)
        and inspect.iscoroutinefunction(getattr(function, "__call__", None))  # noqa: B004
    )


def around(hooks: list[Function], subject: object, call: Function, loop: FindLoop) -> Any:
    """Runs `call(subject)` inside the hooks, and returns the result. The first hook is outermost.

    A hook may pass a different subject to `call_next`. `loop()` returns the event loop for async
    hooks.
    """
    if not hooks:
        return call(subject)

    def call_next(changed: Any = subject) -> Any:
        return around(hooks[1:], changed, call, loop)

    if is_coroutine(hooks[0]):
        return on_loop(lambda bridge: hooks[0](subject, bridge), loop(), call_next)
    result = hooks[0](subject, call_next)
    if type(result) is CoroutineType:
        _refuse(result)
    return result


async def around_async(hooks: list[Function], subject: object, call: Function) -> Any:
    """Awaits `call(subject)` inside the hooks, and returns the result. See `around`."""
    if not hooks:
        return await call(subject)

    async def call_next(changed: Any = subject) -> Any:
        return await around_async(hooks[1:], changed, call)

    if is_coroutine(hooks[0]):
        return await hooks[0](subject, call_next)
    result = await _in_thread(lambda bridge: hooks[0](subject, bridge), call_next)
    if type(result) is CoroutineType:
        _refuse(result)
    return result


def _refuse(coroutine: CoroutineType[Any, Any, Any]) -> None:
    """Raises TypeError for a coroutine that a synchronous hook has returned.

    The coroutine cannot be run, because it expects an async `call_next` but was given a blocking
    one.
    """
    coroutine.close()
    raise TypeError(
        f"a plain hook has returned the coroutine {coroutine.__qualname__}; write the hook with "
        "`async def`, or bind its other arguments with functools.partial"
    )


class CallOutcome(NamedTuple):
    """The return value or the exception of a call.

    Exceptions cross threads inside this wrapper, because futures treat CancelledError and
    SystemExit specially.
    """

    value: Any = None
    error: BaseException | None = None

    def unwrap(self) -> Any:
        """Returns the value, or raises the error."""
        if self.error is not None:
            raise self.error
        return self.value


def capture(function: Function, *arguments: object) -> CallOutcome:
    """Calls a function, and returns its value or exception as a `CallOutcome`."""
    try:
        return CallOutcome(function(*arguments))
    except BaseException as error:  # noqa: BLE001 - raised again in the other thread
        return CallOutcome(error=error)


async def capture_async(function: Function, *arguments: object) -> CallOutcome:
    """Awaits an async function, and returns its value or exception as a `CallOutcome`."""
    try:
        return CallOutcome(await function(*arguments))
    except BaseException as error:  # noqa: BLE001 - raised again in the other thread
        return CallOutcome(error=error)


class _Request:
    """A request to run `call_next`, from a hook in another thread. `answer` gets the outcome."""

    def __init__(
        self, arguments: tuple[object, ...], answer: Callable[[CallOutcome], object]
    ) -> None:
        self._arguments = arguments
        self._context = copy_context()
        self._answer = answer
        self._tokens: list[Token[Any]] = []

    def call(self, function: Function) -> Any:
        """Calls `function` with the hook's arguments and context variables."""
        self._tokens = [variable.set(value) for variable, value in self._context.items()]
        return function(*self._arguments)

    def end(self, outcome: CallOutcome) -> None:
        """Restores the context variables, and sends the outcome to the hook."""
        for token in self._tokens:
            token.var.reset(token)
        self._answer(outcome)


def on_loop(
    hook: Callable[[Function], Awaitable[Any]],
    loop: asyncio.AbstractEventLoop,
    call_next: Function = lambda: None,
) -> Any:
    """Runs an async hook on another thread's event loop, and blocks until it returns.

    Whenever the hook awaits its bridge, `call_next` runs in the current thread.
    """
    if loop_thread().runs_here(loop):
        raise RuntimeError(
            "a blocking call such as task.spec() cannot run async hooks from inside one; use"
            " submit_async, or asyncio.to_thread"
        )
    events: deque[_Request | CallOutcome] = deque()
    bell = Bell()
    # Holds the hook's asyncio task while it is running.
    running: list[asyncio.Task[None]] = []

    def send(event: _Request | CallOutcome) -> None:
        events.append(event)
        bell.ring()

    def receive() -> _Request | CallOutcome:
        while not events:
            bell.wait(_WAIT_SECONDS)
        return events.popleft()

    async def bridge(*arguments: Any) -> Any:
        answer: asyncio.Future[CallOutcome] = loop.create_future()

        def deliver(outcome: CallOutcome) -> None:
            loop.call_soon_threadsafe(answer.set_result, outcome)

        send(_Request(arguments, deliver))
        # Shield the future, because cancelling the hook cannot stop the call in the other thread.
        outcome = await asyncio.shield(answer)
        return outcome.unwrap()

    async def run() -> None:
        send(await capture_async(hook, bridge))

    def begin() -> None:
        running.append(loop.create_task(run()))
        running[0].add_done_callback(running.remove)

    def cancel() -> None:
        if running:
            running[0].cancel()

    try:
        loop.call_soon_threadsafe(begin)
        event = receive()
        while isinstance(event, _Request):
            event.end(capture(event.call, call_next))
            event = receive()
    except BaseException:
        if not loop.is_closed():
            loop.call_soon_threadsafe(cancel)
        raise
    return event.unwrap()


async def in_thread(function: Callable[[], Any]) -> Any:
    """Calls a synchronous function in a new daemon thread, and returns its result."""
    # Treat the function as a hook that ignores its bridge, so `call_next` is only a placeholder.
    unused_call_next = function
    return await _in_thread(lambda _bridge: function(), unused_call_next)


async def _in_thread(hook: Callable[[Function], Any], call_next: Function) -> Any:
    """Runs a synchronous hook in a new thread, and its `call_next` in the current asyncio task."""
    loop = asyncio.get_running_loop()
    events: asyncio.Queue[_Request | CallOutcome] = asyncio.Queue()
    # Resolves when this coroutine exits, so that the hook's thread does not wait forever.
    abandoned: Future[CallOutcome] = Future()

    def send(event: _Request | CallOutcome) -> None:
        if not abandoned.done():
            loop.call_soon_threadsafe(events.put_nowait, event)

    def bridge(*arguments: Any) -> Any:
        answer: Future[CallOutcome] = Future()
        send(_Request(arguments, answer.set_result))
        wait([answer, abandoned], return_when=FIRST_COMPLETED)
        finished = answer if answer.done() else abandoned
        return finished.result().unwrap()

    def work() -> None:
        outcome = capture(hook, bridge)
        close_connections()  # The hook may have opened Django database connections in this thread.
        send(outcome)

    # Do not use a thread pool, because its size would limit how many async tasks can run at once.
    threading.Thread(
        target=copy_context().run,
        args=(work,),
        name="taskq-hook",
        daemon=True,
    ).start()
    try:
        event = await events.get()
        while isinstance(event, _Request):
            event.end(await capture_async(event.call, call_next))
            event = await events.get()
    finally:
        abandoned.set_result(CallOutcome(error=asyncio.CancelledError()))
    return event.unwrap()
