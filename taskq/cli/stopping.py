"""Handles Ctrl-C and other stop signals for commands that must clean up before they exit.

The first signal raises `Interrupted`. Later signals raise nothing, because an interrupted clean-up
could leave a child process or a folder behind. The clean-up has its own timeouts.
"""

import asyncio
import contextlib
import signal
from collections.abc import Callable, Coroutine, Iterator
from types import TracebackType
from typing import Any, Self

_STOP_SIGNALS = [
    getattr(signal, name) for name in ("SIGINT", "SIGTERM", "SIGHUP") if hasattr(signal, name)
]


_HANG_UP = getattr(signal, "SIGHUP", None)


class Interrupted(KeyboardInterrupt):
    """Raised when a signal asks the command to stop.

    `code` is the command's exit code. As in shells, that is 128 plus the signal's number.
    """

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.code = 128 + number


class StopSignals:
    """A context manager that raises `Interrupted` at the first SIGINT, SIGTERM or SIGHUP.

    SIGHUP can mean that the terminal was closed, or that the user wants to reload the app.
    The callback `is_hang_up` returns True if the terminal was closed, and the command then stops.
    Otherwise, SIGHUP only sets `is_reload_requested`.
    """

    def __init__(self, is_hang_up: Callable[[], bool] = lambda: True) -> None:
        self.is_hang_up = is_hang_up
        # The number of the first stop signal, or 0 if none has arrived.
        self._first_signal = 0
        # Whether `ignore` has been called.
        self._ignored = False
        # Whether another signal arrived while stopping. The clean-up may then skip its waits.
        self.repeated = False
        # Whether a SIGHUP has requested a reload.
        self.is_reload_requested = False
        self._previous_handlers: dict[int, Any] = {}
        # If set, the handler calls this function instead of raising `Interrupted`.
        self._on_stop: Callable[[], object] | None = None

    def __enter__(self) -> Self:
        self._previous_handlers = {number: signal.getsignal(number) for number in _STOP_SIGNALS}
        for number in _STOP_SIGNALS:
            signal.signal(number, self._handle_signal)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)

    def _handle_signal(self, number: int, _: object) -> None:
        if number == _HANG_UP and not self.is_hang_up():
            self.is_reload_requested = True
            return
        if number == _HANG_UP and self._previous_handlers[number] is signal.SIG_IGN:
            return  # Under `nohup`, the command continues when its terminal is closed.
        if self._ignored or self._first_signal:
            self.repeated = True
            return
        self._first_signal = number
        if self._on_stop is None:
            raise Interrupted(number)
        self._on_stop()

    def ignore(self) -> None:
        """Ignores signals from now on, because the clean-up has begun."""
        self._ignored = True

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Defers `Interrupted` until the end of the `with` block.

        Use this to create a process or a folder and register its clean-up without being interrupted
        in between.
        """
        with self._calling_on_stop(lambda: None):
            yield
        if self._first_signal and not self._ignored:
            raise Interrupted(self._first_signal)

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Runs a coroutine to its end; a signal cancels it and raises Interrupted."""
        # No signal may interrupt the creation or the closing of the event loop.
        with self.held(), asyncio.Runner() as runner:
            loop = runner.get_loop()
            task = loop.create_task(work)

            # `Runner.run` needs a coroutine, so wrap the task in one.
            async def finish() -> Result:
                return await task

            with self._calling_on_stop(lambda: loop.call_soon_threadsafe(task.cancel)):
                if self._first_signal:  # A signal arrived while the loop was being created.
                    task.cancel()
                try:
                    return runner.run(finish())
                except asyncio.CancelledError:
                    if self._first_signal:
                        raise Interrupted(self._first_signal) from None
                    raise

    @contextlib.contextmanager
    def _calling_on_stop(self, callback: Callable[[], object]) -> Iterator[None]:
        """Makes a stop signal call `callback` instead of raising, within the `with` block."""
        previous = self._on_stop
        self._on_stop = callback
        try:
            yield
        finally:
            self._on_stop = previous
