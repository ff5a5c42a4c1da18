"""The way of a log record to its handlers, from the worker's loop and from pool processes.

    a record of the loop -----------------> queue --> thread --> the app's handlers
    a record of a pool process --the pipe-----^

A handler may wait for a terminal that is stopped (Ctrl-S), for a reader that hangs, or for the
network. Heartbeats must go out meanwhile, so handlers run in a thread. Records beyond a limit are
dropped and counted.

An app may configure logging where it is imported. Then a pool process has its handlers, too, and
uses them. If it configures logging elsewhere (`taskq worker`, or a script below its
`if __name__ == "__main__"`), only the worker's process has them, and records are sent there.
"""

from __future__ import annotations

import logging
import os
import queue
import threading
from collections.abc import Callable, Mapping
from typing import Any

from taskq.worker.logs.lines import lines_handler

# Records that wait for their handlers, at most.
WAITING_MAX = 10_000
# How long the end of a worker waits for the last records.
FLUSH_SECS = 1.0
# The thread rests so long after the last record that waited. Waking it for each record of a busy
# worker would cost as much as the record itself.
REST_SECS = 0.05
# Loggers whose records come from the worker's loop.
_NAMES = ("taskq.worker", "taskq.client")
_FORMATTER = logging.Formatter()
# Attributes of these types cross the pipe as they are.
_KEPT = (str, float, bool, type(None))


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


# --- in a pool process ----------------------------------------------------------------------------


def levels() -> dict[str, int]:
    """The levels that were set in this process, by the logger's name; "" is the root."""
    known = logging.Logger.manager.loggerDict.items()
    found = {
        name: logger.level
        for name, logger in known
        if isinstance(logger, logging.Logger) and logger.level
    }
    return {"": logging.getLogger().level, **found}


def send_records(send: Callable[[dict[str, Any]], None], wanted: Mapping[str, int]) -> None:
    """Sends records to the worker unless the app has handlers here. `wanted`: its levels."""
    root = logging.getLogger()
    if root.handlers:
        root.setLevel(wanted.get("", root.level))
        return
    root.addHandler(_ToParent(send))
    for name, level in wanted.items():
        logger = logging.getLogger(name or None)
        if not name or logger.level == logging.NOTSET:
            logger.setLevel(level)


class _ToParent(logging.Handler):
    def __init__(self, send: Callable[[dict[str, Any]], None]) -> None:
        super().__init__()
        self._send = send
        self._process = os.getpid()
        # A process that a task has forked must not write into the pipe of its parent.
        self._forked = lines_handler()

    def emit(self, record: logging.LogRecord) -> None:
        """Sends the record as plain values."""
        if os.getpid() != self._process:
            self._forked.handle(record)
            return
        try:
            self._send(_fields(record))
        except Exception:  # noqa: BLE001 - as other handlers: a bad record breaks no task
            self.handleError(record)


def _fields(record: logging.LogRecord) -> dict[str, Any]:
    message = record.getMessage()
    fields = {
        name: value if isinstance(value, _KEPT) or _is_small(value) else str(value)
        for name, value in vars(record).items()
        if name not in ("msg", "args", "exc_info", "message")
    }
    if record.exc_info and not record.exc_text:
        fields["exc_text"] = _FORMATTER.formatException(record.exc_info)
    logger: logging.Logger | None = logging.getLogger(record.name)
    handled = False
    while logger is not None and logger.parent is not None:
        handled = handled or bool(logger.handlers)
        logger = logger.parent
    return {**fields, "msg": message, "args": None, "exc_info": None, "handled": handled}


def _is_small(value: object) -> bool:
    return isinstance(value, int) and -(1 << 63) <= value < 1 << 63
