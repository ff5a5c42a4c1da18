"""Follows a new pool process while it imports the app and runs the app's start hooks."""

import asyncio
import logging
from typing import Any

from taskq.functions.target import WorkerError
from taskq.worker.executors.pool import pipe

_log = logging.getLogger("taskq.worker")

# How long a start may take. If the app is still being imported by then, the start fails. Slow start
# hooks only cause a warning, because they may be downloading large files.
START_TIMEOUT_SECS = 120.0


class Startup:
    """The progress of one process's start. `title` names the app in errors."""

    def __init__(self, title: str) -> None:
        self._title = title
        self._has_imported = False
        # Resolves to an empty string after a successful start, or else to the error text.
        self._ready: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.reports_to_sentry = False  # whether the process reports failed tasks itself

    @property
    def is_over(self) -> bool:
        """Whether the start has succeeded or failed."""
        return self._ready.done()

    async def wait(self, pid: int) -> None:
        """Waits until the process is ready. Raises WorkerError. `pid` is used in a warning."""
        await asyncio.wait([self._ready], timeout=START_TIMEOUT_SECS)
        if not self._ready.done():
            if not self._has_imported:
                raise WorkerError(
                    f"Loading {self._title} took more than {START_TIMEOUT_SECS:.0f} s."
                )
            _log.warning("Pool process %d is still in its on_process_start hooks.", pid)
        problem = await asyncio.shield(self._ready)
        if problem:
            raise WorkerError(problem)

    def receive(self, kind: int, fields: list[Any]) -> None:
        """Handles the IMPORTED, READY or BROKEN message."""
        if kind == pipe.IMPORTED:
            self._has_imported = True
            return
        if self.is_over:
            return
        if kind == pipe.READY:
            self.reports_to_sentry = fields[0]
            self._ready.set_result("")
        else:
            self._ready.set_result(fields[0])

    def exited(self, how_it_ended: str) -> None:
        """Fails the start, because the process has exited."""
        self._ready.set_result(f"Loading {self._title}: the pool process {how_it_ended}.")
