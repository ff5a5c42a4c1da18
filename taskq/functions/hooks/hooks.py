"""The hooks of an app, and how one process of a worker calls them."""

from __future__ import annotations

import asyncio
import contextlib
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
    FindLoop,
    Function,
    Outcome,
    capture_async,
    is_coroutine,
    on_loop,
)
from taskq.functions.hooks.carry import Carry
from taskq.functions.hooks.forms import as_manager, title_of
from taskq.functions.target import WorkerError

_log = logging.getLogger("taskq.worker")


def client_loop() -> asyncio.AbstractEventLoop:
    """Where async hooks run outside of the processes that run tasks."""
    return loop_thread().loop


@dataclass
class Hooks:
    """The functions of each kind, in the order of their definition."""

    carry: Carry = field(default_factory=Carry)
    around_submit: list[Function] = field(default_factory=list)
    around_run: list[Function] = field(default_factory=list)
    on_failure: list[Function] = field(default_factory=list)
    on_process_start: list[Function] = field(default_factory=list)
    on_process_stop: list[Function] = field(default_factory=list)

    def lists(self) -> list[list[Function]]:
        """The lists of all kinds."""
        return [value for value in vars(self).values() if isinstance(value, list)]


class ProcessHooks:
    """Calls the hooks in one process. `loop()` is the loop of its coroutines, after `start`."""

    def __init__(self, hooks: Hooks) -> None:
        self.around_run = hooks.around_run
        self.carry = hooks.carry
        self.loop: FindLoop = client_loop
        self._hooks = hooks
        # What `stop` calls, the last one first: (the hook, what to call).
        self._ends: list[tuple[Function, Function]] = []

    def start(self, loop: FindLoop) -> None:
        """Before the first run. Blocks. Raises WorkerError if a hook fails."""
        self.loop = loop
        for hook in self._hooks.on_process_start:
            try:
                self._begin(hook)
            except (Exception, SystemExit) as error:
                self.stop()
                text = f"The on_process_start hook {title_of(hook)} failed with\n{describe(error)}"
                raise WorkerError(text) from error
        self._ends += [(hook, hook) for hook in self._hooks.on_process_stop]

    def _begin(self, hook: Function) -> None:
        """A context manager is entered now, and left at `stop`. A generator counts as one."""
        made = hook()
        if inspect.iscoroutine(made):
            _adopt(on_loop(lambda _: _context_after(made), self.loop()))
        elif inspect.isgenerator(made):
            next(made, None)
            self._ends.append((hook, lambda: next(made, None)))
        elif inspect.isasyncgen(made):
            self._hold(hook, as_manager(_yielding_once(made)))
        elif hasattr(type(made), "__aenter__"):
            self._hold(hook, made)
        elif hasattr(type(made), "__enter__"):
            made.__enter__()
            self._ends.append((hook, lambda: made.__exit__(None, None, None)))

    def _hold(self, hook: Function, manager: Any) -> None:
        """Enters and leaves an async context manager in one asyncio task, as task groups demand."""
        entered: Future[Context] = Future()
        leave: Future[None] = Future()

        async def hold() -> None:
            async with manager:
                entered.set_result(copy_context())
                await asyncio.wrap_future(leave)

        holding: Future[Outcome] = asyncio.run_coroutine_threadsafe(
            capture_async(hold), self.loop()
        )
        wait([entered, holding], return_when=FIRST_COMPLETED)  # type: ignore[arg-type]
        if not entered.done():
            holding.result().unwrap()
        _adopt(entered.result())

        def end() -> None:
            if leave.set_running_or_notify_cancel():
                leave.set_result(None)
            holding.result().unwrap()

        self._ends.append((hook, end))

    def stop(self) -> None:
        """After the last run. Blocks."""
        while self._ends:
            hook, end = self._ends.pop()
            with _logged(hook):
                self._call(end)

    def failed(self, run: Any, error: BaseException) -> None:
        """Tells Sentry and the hooks of a failed run. Raises nothing."""
        sentry.report(run, error)
        for hook in self._hooks.on_failure:
            with _logged(hook):
                self._call(hook, run, error)

    async def failed_async(self, run: Any, error: BaseException) -> None:
        """The same on an event loop, which a plain hook must not block."""
        sentry.report(run, error)
        for hook in self._hooks.on_failure:
            with _logged(hook):
                if is_coroutine(hook):
                    await hook(run, error)
                elif inspect.iscoroutine(made := await asyncio.to_thread(hook, run, error)):
                    await made

    def _call(self, hook: Function, *arguments: Any) -> None:
        # Decided by what it returns: an async hook may be below a plain decorator.
        if inspect.iscoroutine(made := hook(*arguments)):
            on_loop(lambda _: made, self.loop())


async def _context_after(hook: Awaitable[Any]) -> Context:
    await hook
    return copy_context()


def _adopt(context: Context) -> None:
    """Sets the variables that an async hook has set in its own asyncio task."""
    for variable, value in context.items():
        variable.set(value)


async def _yielding_once(generator: AsyncIterator[Any]) -> AsyncIterator[None]:
    """The same steps, also if the generator returns before its `yield`."""
    await anext(generator, None)
    yield
    await anext(generator, None)


@contextlib.contextmanager
def _logged(hook: Function) -> Iterator[None]:
    try:
        yield
    except BaseException:  # noqa: BLE001 - no outcome may depend on such a hook
        _log.exception("The hook %s failed.", title_of(hook))
