"""Hands log records to their handlers in a thread, so that none of them can stop the worker's loop.

    a record of the loop ------> queue --> thread --> the app's handlers
    a record of a pool process ----^

A handler may wait for a terminal that is stopped (Ctrl-S), for a reader that hangs, or for the
network. Heartbeats must go out meanwhile. Records beyond a limit are dropped and counted.
"""

from __future__ import annotations

import logging
import queue
import threading
from collections.abc import Callable, Mapping
from typing import Any

# Records that wait for their handlers, at most.
WAITING_MAX = 10_000
# How long the end of a worker waits for the last records.
FLUSH_SECS = 1.0
# The thread rests so long after the last record that waited. Waking it for each record of a busy
# worker would cost as much as the record itself.
REST_SECS = 0.05
# Loggers whose records come from the worker's loop.
_NAMES = ("taskq.worker", "taskq.client")


class OffLoop(logging.Filter):
    """Made on the worker's loop. Takes over its records until `close`."""

    def __init__(self) -> None:
        super().__init__()
        self._loop_thread = threading.get_ident()
        self._queue: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._dropped = 0
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._serve, name="taskq-log", daemon=True)
        self._thread.start()
        for name in _NAMES:
            logging.getLogger(name).addFilter(self)

    def filter(self, record: logging.LogRecord) -> bool:
        """False for a record of the loop: the thread handles it."""
        if threading.get_ident() != self._loop_thread:
            return True
        self._put(lambda: logging.getLogger(record.name).handle(record))
        return False

    def replay(self, fields: Mapping[str, Any]) -> None:
        """Takes a record of a pool process."""
        self._put(lambda: replay(fields))

    def _put(self, handle: Callable[[], None]) -> None:
        if self._queue.qsize() >= WAITING_MAX:
            self._dropped += 1
            return
        if self._dropped:
            count, self._dropped = self._dropped, 0
            self._queue.put(
                lambda: logging.getLogger("taskq.worker").warning(
                    "%d log records were dropped: their handler was too slow.", count
                )
            )
        self._queue.put(handle)

    def _serve(self) -> None:
        while (handle := self._queue.get()) is not None:
            try:
                handle()
            except Exception:  # noqa: BLE001 - a handler of the app's is broken; others may not be
                self._dropped += 1
            if self._queue.empty():
                self._closing.wait(REST_SECS)

    def close(self) -> None:
        """Waits a moment for what is left. Records go to their handlers directly again."""
        for name in _NAMES:
            logging.getLogger(name).removeFilter(self)
        self._queue.put(None)
        self._closing.set()
        self._thread.join(FLUSH_SECS)


def replay(fields: Mapping[str, Any]) -> None:
    """Gives a record of a pool process to the handlers that it would have met here.

    With `handled`, a handler of the same app has had it there already, below the root.
    """
    record = logging.makeLogRecord(dict(fields))
    logger: logging.Logger | None = logging.getLogger(record.name)
    assert logger is not None
    if not logger.isEnabledFor(record.levelno):
        return
    if fields.get("handled"):
        logger = logging.getLogger()
    found = False
    while logger is not None:
        for handler in logger.handlers:
            found = True
            if record.levelno >= handler.level:
                handler.handle(record)
        logger = logger.parent if logger.propagate else None
    if not found and logging.lastResort and record.levelno >= logging.lastResort.level:
        logging.lastResort.handle(record)
