"""Validates an app's hooks when they are registered, and calls them in worker processes.

Any hook can be a synchronous or an async function. `on_process_start`, `around_run` and
`around_submit` hooks can also be context managers or generators. The remaining kinds of hooks are
simply called, which would not run a generator's body. Registering a generator or a context manager
as one of those kinds raises TypeError.
"""

import asyncio
import contextlib
import functools
import inspect
import logging
from collections.abc import AsyncIterator, Awaitable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from typing import Any

from taskq.client.runtime.loop_thread import loop_thread
from taskq.functions.failure import describe
from taskq.functions.hooks import sentry
from taskq.functions.hooks.around import (
    CallOutcome,
    FindLoop,
    Function,
    capture_async,
    is_coroutine,
    on_loop,
)
from taskq.functions.hooks.carry import Carry
from taskq.functions.hooks.django import (
    connections_of_run,
    forget_connections_of_hooks,
    keep_connections_of_hooks,
)
from taskq.functions.target import WorkerError
from taskq.typed.decorators import callee_of, layers, uses_value_of_yield

_log = logging.getLogger("taskq.worker")


def client_loop() -> asyncio.AbstractEventLoop:
    """Returns the event loop for async hooks in processes that do not run tasks."""
    return loop_thread().loop


@dataclass
class Hooks:
    """An app's registered hooks. Each list is in the order of registration."""

    carry: Carry = field(default_factory=Carry)
    around_submit: list[Function] = field(default_factory=list)
    around_run: list[Function] = field(default_factory=list)
    on_failure: list[Function] = field(default_factory=list)
    on_process_start: list[Function] = field(default_factory=list)
    on_process_stop: list[Function] = field(default_factory=list)

    def lists(self) -> list[list[Function]]:
        """Returns the list of hooks for each kind of hook."""
        return [value for value in vars(self).values() if isinstance(value, list)]


class ProcessHooks:
    """Calls an app's start, stop and failure hooks in one process."""

    def __init__(self, hooks: Hooks) -> None:
        self.around_run = hooks.around_run
        self.carry = hooks.carry
        # Returns the event loop on which async hooks run. `start` replaces it.
        self.loop: FindLoop = client_loop
        self._hooks = hooks
        # Pairs of a hook and its cleanup function. `stop` calls the functions in reverse order.
        self._cleanups: list[tuple[Function, Function]] = []

    def start(self, loop: FindLoop) -> None:
        """Runs the `on_process_start` hooks to completion. Raises WorkerError if one fails."""
        self.loop = loop
        for hook in self._hooks.on_process_start:
            try:
                self._begin(hook)
            except (Exception, SystemExit) as error:
                self.stop()
                text = f"The on_process_start hook {_title_of(hook)} failed with\n{describe(error)}"
                raise WorkerError(text) from error
        if self._hooks.on_process_start:
            keep_connections_of_hooks()
        # A stop hook serves as its own cleanup function.
        self._cleanups += [(hook, hook) for hook in self._hooks.on_process_stop]

    def _begin(self, hook: Function) -> None:
        """Runs one start hook. A context manager or generator is entered now, and exited later."""
        result = hook()
        if inspect.iscoroutine(result):
            # Run the coroutine, and copy the context variables that it sets to this thread.
            _adopt(on_loop(lambda _: _context_after(result), self.loop()))
        elif inspect.isgenerator(result):
            next(result, None)
            self._cleanups.append((hook, lambda: next(result, None)))
        elif inspect.isasyncgen(result):
            self._hold(hook, _as_manager(_yielding_once(result)))
        elif hasattr(type(result), "__aenter__"):
            self._hold(hook, result)
        elif hasattr(type(result), "__enter__"):
            result.__enter__()
            self._cleanups.append((hook, lambda: result.__exit__(None, None, None)))

    def _hold(
        self, hook: Function, manager: contextlib.AbstractAsyncContextManager[object]
    ) -> None:
        """Enters an async context manager, and keeps it open until `stop`.

        A single asyncio task both enters and exits it, because task groups require that.
        """
        entered: Future[Context] = Future()
        leave: Future[None] = Future()

        async def hold() -> None:
            async with manager:
                entered.set_result(copy_context())
                await asyncio.wrap_future(leave)

        holding: Future[CallOutcome] = asyncio.run_coroutine_threadsafe(
            capture_async(hold), self.loop()
        )
        wait([entered, holding], return_when=FIRST_COMPLETED)  # type: ignore[arg-type]
        if not entered.done():
            holding.result().unwrap()  # Entering has failed, so this raises the error.
        _adopt(entered.result())

        def end() -> None:
            # Let `hold` exit the manager, unless `hold` has already been cancelled.
            if leave.set_running_or_notify_cancel():
                leave.set_result(None)
            holding.result().unwrap()

        self._cleanups.append((hook, end))

    def stop(self) -> None:
        """Runs the `on_process_stop` hooks, and then the cleanup of the start hooks."""
        while self._cleanups:
            hook, end = self._cleanups.pop()
            with _logged(hook):
                self._call(end)
        if self._hooks.on_process_start:
            forget_connections_of_hooks()

    def failed(self, run: object, error: BaseException) -> None:
        """Reports a failure to Sentry and the `on_failure` hooks. Their errors are only logged.

        `run` is the task's `TaskContext`. Importing that class here would be circular.
        """
        sentry.report(run, error)
        for hook in self._hooks.on_failure:
            with _logged(hook), connections_of_run():
                self._call(hook, run, error)

    async def failed_async(self, run: object, error: BaseException) -> None:
        """Reports a failure from an event loop. Synchronous hooks run in a thread."""
        sentry.report(run, error)
        for hook in self._hooks.on_failure:
            with _logged(hook), connections_of_run():
                if is_coroutine(hook):
                    await hook(run, error)
                else:
                    result = await asyncio.to_thread(hook, run, error)
                    if inspect.iscoroutine(result):
                        await result

    def _call(self, hook: Function, *arguments: object) -> None:
        """Calls a synchronous or async hook, and blocks until it has finished."""
        result = hook(*arguments)
        # Test the result rather than the hook. A synchronous decorator may wrap an async hook.
        if inspect.iscoroutine(result):
            on_loop(lambda _: result, self.loop())


async def _context_after(hook: Awaitable[Any]) -> Context:
    """Awaits a hook, and returns the context variables as the hook has left them."""
    await hook
    return copy_context()


def _adopt(context: Context) -> None:
    """Copies the context variables from an async hook's asyncio task into the current context."""
    for variable, value in context.items():
        variable.set(value)


async def _yielding_once(generator: AsyncIterator[Any]) -> AsyncIterator[None]:
    """Wraps an async generator so that it yields exactly once, even if it returns early."""
    await anext(generator, None)
    yield
    await anext(generator, None)


@contextlib.contextmanager
def _logged(hook: Function) -> Iterator[None]:
    try:
        yield
    except BaseException:  # noqa: BLE001 - a failing hook must not change a task's outcome
        _log.exception("The hook %s failed.", _title_of(hook))


def plain_hook(hook: Function, *parameters: str) -> Function:
    """Validates and returns a hook that must be an ordinary function with these parameters.

    Raises TypeError if it is a generator or a context manager, or if it has the wrong signature.
    """
    if _is_manager(hook):
        raise TypeError(
            f"{_title_of(hook)}: this hook is only called, so a generator or a context manager "
            "would never run; take the `yield` out, or use on_process_start or around_run"
        )
    return called_with(hook, *parameters)


def called_with(hook: Function, *parameters: str) -> Function:
    """Returns the hook if it accepts these positional parameters. Raises TypeError otherwise."""
    if not _takes(hook, *parameters):
        raise TypeError(f"{_title_of(hook)}: this hook is a function of ({', '.join(parameters)})")
    return hook


def around_hook(hook: Function, subject: str) -> Function:
    """Converts an `around_run` or `around_submit` hook to a function with two parameters.

    The first parameter is the hook's subject: the task that is being run or submitted. The second
    is `call_next`. Raises TypeError if the hook is invalid.

    - `subject`: what to call the first parameter in error messages.
    """
    if _is_manager(hook):
        if any(map(uses_value_of_yield, _parts(hook))):
            raise TypeError(
                f"{_title_of(hook)}: `yield` gives this hook no result; to get it, write a "
                f"function of ({subject}, call_next)"
            )
        if not _takes(hook, subject):
            raise TypeError(
                f"{_title_of(hook)}: as a context manager or a generator, this hook is a function "
                f"of ({subject}); its `yield` takes the place of call_next"
            )
        return _manager_as_function(hook)
    called_with(hook, subject, "call_next")
    if is_coroutine(hook):
        return hook
    wraps_async_function = any(map(is_coroutine, _parts(hook)))
    if not wraps_async_function:
        return hook

    # This is an async hook inside a synchronous decorator. Wrap it so that it is detected as async.
    @functools.wraps(hook)
    async def awaited(argument: Any, call_next: Function) -> Any:
        return await hook(argument, call_next)

    return awaited


def _as_manager(value: object) -> Any:
    """Converts a generator to a context manager. Returns any other value unchanged."""
    if inspect.isgenerator(value):
        return contextlib.contextmanager(lambda: value)()
    if inspect.isasyncgen(value):
        return contextlib.asynccontextmanager(lambda: value)()
    return value


def _title_of(hook: Function) -> str:
    """Returns the name of a hook for error messages."""
    return getattr(hook, "__qualname__", repr(hook))


def _manager_as_function(hook: Function) -> Function:
    """Converts a context manager or generator hook to a function of `(subject, call_next)`."""

    def plain(subject: Any, call_next: Function) -> Any:
        with _as_manager(hook(subject)) as yielded:
            return call_next(_next_subject(yielded, subject))

    async def awaited(subject: Any, call_next: Function) -> Any:
        async with _as_manager(hook(subject)) as yielded:
            return await call_next(_next_subject(yielded, subject))

    is_async = any(map(_is_async_manager, _parts(hook)))
    # The hook may be a class. `updated=()` avoids copying its attributes to the wrapper.
    return functools.update_wrapper(awaited if is_async else plain, hook, updated=())


def _next_subject(yielded: object, subject: object) -> object:
    """Returns the subject to pass to `call_next`.

    A hook can replace the subject by yielding an object of the same type. Any other yielded value,
    such as a tracing span, is ignored.
    """
    return yielded if type(yielded) is type(subject) else subject


def _parts(hook: Function) -> Iterator[Function]:
    """Yields the hook, and each function inside its decorators and `functools.partial` objects."""
    for layer in layers(hook):
        yield layer
        if isinstance(layer, functools.partial):
            yield from _parts(layer.func)


def _is_manager(hook: Function) -> bool:
    """Returns whether a hook is written as a generator or a context manager."""
    return any(
        inspect.isgeneratorfunction(layer)
        or _is_async_manager(layer)
        or (isinstance(layer, type) and hasattr(layer, "__enter__"))
        for layer in _parts(hook)
    )


def _is_async_manager(hook: Function) -> bool:
    is_class = isinstance(hook, type) and hasattr(hook, "__aenter__")
    return is_class or inspect.isasyncgenfunction(hook)


def _takes(hook: Function, *parameters: str) -> bool:
    try:
        callee_of(hook).signature.bind(*parameters)
    except TypeError:
        return False
    except ValueError:
        pass  # Some functions written in C have no signature to check.
    return True
