"""The hooks of an app, and how one process of a worker calls them."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from taskq.client.loop_thread import loop_thread
from taskq.worker.functions.failure import describe
from taskq.worker.functions.hooks import sentry
from taskq.worker.functions.hooks.around import FindLoop, Function, is_coroutine, on_loop
from taskq.worker.functions.hooks.carry import Carry
from taskq.worker.functions.target import WorkerError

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
                text = f"The on_process_start hook {_title(hook)} failed with\n{describe(error)}"
                raise WorkerError(text) from error
        self._ends += [(hook, hook) for hook in self._hooks.on_process_stop]

    def _begin(self, hook: Function) -> None:
        """A generator runs up to its `yield` now, and to its end at `stop`."""
        if not (inspect.isgeneratorfunction(hook) or inspect.isasyncgenfunction(hook)):
            self._call(hook)
            return
        generator = hook()

        def step() -> None:
            if inspect.isgenerator(generator):
                next(generator, None)
            else:
                on_loop(lambda _: anext(generator, None), self.loop())

        step()
        self._ends.append((hook, step))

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
                else:
                    await asyncio.to_thread(hook, run, error)

    def _call(self, hook: Function, *arguments: Any) -> None:
        if is_coroutine(hook):
            on_loop(lambda _: hook(*arguments), self.loop())
        else:
            hook(*arguments)


@contextlib.contextmanager
def _logged(hook: Function) -> Iterator[None]:
    try:
        yield
    except BaseException:  # noqa: BLE001 - no outcome may depend on such a hook
        _log.exception("The hook %s failed.", _title(hook))


def _title(hook: Function) -> str:
    return getattr(hook, "__qualname__", repr(hook))
