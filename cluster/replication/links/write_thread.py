"""Provides the thread that writes the Raft log.

`ThreadPoolExecutor` creates a future and takes several locks for each call. Every command would
wait for that on the leader and on a follower, although the log has no use for the future.
"""

from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread
from typing import Protocol


class Writer(Protocol):
    """The methods of an executor that the log uses."""

    def submit(self, write: Callable[[], None], /) -> object: ...
    def shutdown(self) -> None: ...


class WriteThread:
    """Calls functions one after the other in a thread. They must handle their own exceptions."""

    def __init__(self, name: str) -> None:
        # None asks the thread to exit.
        self._writes: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = Thread(target=self._run, name=name, daemon=True)

    def submit(self, write: Callable[[], None], /) -> None:
        """Schedules a call of `write`, after all earlier calls."""
        if self._thread.ident is None:
            self._thread.start()
        self._writes.put(write)

    def shutdown(self) -> None:
        """Waits for all scheduled calls, and stops the thread."""
        if self._thread.is_alive():
            self._writes.put(None)
            self._thread.join()

    def _run(self) -> None:
        while write := self._writes.get():
            write()
            del write  # Release the written entries, which may be large, before waiting.
