"""Signals for commands that have child processes to end, such as Ctrl-C. Only the first one counts.

All later signals are ignored: a second Ctrl-C could otherwise interrupt the clean-up, and leave a
child process or a folder behind. The clean-up has time limits of its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable, Coroutine, Iterator
from types import TracebackType
from typing import Any, Self, TypeVar

Result = TypeVar("Result")

_NUMBERS = [
    getattr(signal, name) for name in ("SIGINT", "SIGTERM", "SIGHUP") if hasattr(signal, name)
]


_HANG_UP = getattr(signal, "SIGHUP", None)


class Interrupted(KeyboardInterrupt):
    """A signal asked the command to stop. `code` is its exit code, as in shells: 130 for Ctrl-C."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.code = 128 + number


class StopSignals:
    """Turns the first SIGINT, SIGTERM or SIGHUP within its block into `Interrupted`.
    `is_hang_up()`: whether a SIGHUP now would mean that the terminal was closed."""

    def __init__(self, is_hang_up: Callable[[], bool] = lambda: True) -> None:
        self.is_hang_up = is_hang_up
        self._number = 0
        self._ignored = False
        # Whether a later signal has come. A clean-up that waits may look at it, and hurry.
        self.repeated = False
        # Set by a SIGHUP that is not a hang-up.
        self.is_reload_asked = False
        self._before: dict[int, Any] = {}
        # Called instead of raising `Interrupted`, while an exception at any line would do harm.
        self._instead: Callable[[], object] | None = None

    def __enter__(self) -> Self:
        self._before = {number: signal.getsignal(number) for number in _NUMBERS}
        for number in _NUMBERS:
            signal.signal(number, self._received)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def _received(self, number: int, _: object) -> None:
        if number == _HANG_UP and not self.is_hang_up():
            self.is_reload_asked = True
            return
        if number == _HANG_UP and self._before[number] is signal.SIG_IGN:
            return  # under `nohup` the command goes on when its terminal is closed
        if self._ignored or self._number:
            self.repeated = True
            return
        self._number = number
        if self._instead is None:
            raise Interrupted(number)
        self._instead()

    def ignore(self) -> None:
        """Ignores signals from now on, because the clean-up has begun."""
        self._ignored = True

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """A block that is not interrupted: `Interrupted` is raised at its end. For starting a
        process or making a folder, and noting it for the clean-up."""
        with self._replaced(lambda: None):
            yield
        if self._number and not self._ignored:
            raise Interrupted(self._number)

    def run(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Runs a coroutine to its end; a signal cancels it and raises Interrupted."""
        # Held, so that no signal interrupts the making or closing of the loop.
        with self.held(), asyncio.Runner() as runner:
            loop = runner.get_loop()
            task = loop.create_task(work)

            async def finish() -> Result:
                return await task

            with self._replaced(lambda: loop.call_soon_threadsafe(task.cancel)):
                if self._number:
                    task.cancel()
                try:
                    return runner.run(finish())
                except asyncio.CancelledError:
                    if self._number:
                        raise Interrupted(self._number) from None
                    raise

    @contextlib.contextmanager
    def _replaced(self, instead: Callable[[], object]) -> Iterator[None]:
        before, self._instead = self._instead, instead
        try:
            yield
        finally:
            self._instead = before
