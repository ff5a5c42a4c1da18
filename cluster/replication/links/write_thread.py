"""A thread that calls functions one after the other, and returns nothing.

A `ThreadPoolExecutor` makes a future with a lock for each call, which every submit would wait for.
"""

from __future__ import annotations

from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread
from typing import Protocol


class Writer(Protocol):
    """What the log needs of an executor."""

    def submit(self, write: Callable[[], None], /) -> object: ...
    def shutdown(self) -> None: ...


class WriteThread:
    """A `Writer`. Its functions must not raise."""

    def __init__(self, name: str) -> None:
        self._writes: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = Thread(target=self._run, name=name, daemon=True)

    def submit(self, write: Callable[[], None], /) -> None:
        """Calls `write` after all that were submitted before."""
        if self._thread.ident is None:
            self._thread.start()
        self._writes.put(write)

    def shutdown(self) -> None:
        """Returns when all calls have returned."""
        if self._thread.is_alive():
            self._writes.put(None)
            self._thread.join()

    def _run(self) -> None:
        while (write := self._writes.get()) is not None:
            write()
            del write  # with its batch
