"""Delivers log records from the worker's event loop and pool processes to the app's handlers.

    the worker's loop ----------> queue --> thread --> the app's handlers
    a pool process -----pipe--------^

A handler can block, for example on the network or on a terminal paused with Ctrl-S. That must not
delay the worker's heartbeats, so handlers run in a separate thread. If the queue is full, records
are dropped and counted.

If the app configures logging during its import, each pool process has its own handlers and uses
them. Otherwise only the main process has handlers, and pool processes send their records there.
OpenTelemetry's handler runs in the pool process either way, because it needs the current span.
"""

import logging
import os
import queue
import threading
from collections.abc import Callable, Mapping

from taskq.worker.logs.lines import is_configured, is_exporter, lines_handler

# The maximum number of queued records.
WAITING_MAX = 10_000
# How long an exiting worker waits for the queue to empty.
FLUSH_SECS = 1.0
# The thread sleeps this long whenever the queue is empty. In a busy worker, waking the thread for
# each record would cost as much as handling the record.
REST_SECS = 0.05
# The loggers that the worker's loop uses.
_LOOP_LOGGERS = ("taskq.worker", "taskq.client")
_FORMATTER = logging.Formatter()
# A field of the records from pool processes. Its prefix keeps it apart from the app's `extra` keys.
_EXPORTED = "taskq_exported"
# Record attributes of these types, and 64-bit integers, are sent unchanged. Others become strings.
_SERIALIZABLE_TYPES = (str, float, bool, type(None))


class OffLoop(logging.Filter):
    """Diverts the records of the worker's loop to a thread. Create it on that loop."""

    def __init__(self) -> None:
        super().__init__()
        self._loop_thread = threading.get_ident()
        self._queue: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._dropped = 0
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._serve, name="taskq-log", daemon=True)
        self._thread.start()
        for name in _LOOP_LOGGERS:
            logging.getLogger(name).addFilter(self)

    def filter(self, record: logging.LogRecord) -> bool:
        """Queues a record from the loop's thread, and lets all other records pass."""
        if threading.get_ident() != self._loop_thread:
            return True
        self._put(lambda: logging.getLogger(record.name).handle(record))
        return False

    def replay(self, fields: Mapping[str, object]) -> None:
        """Queues a record that a pool process has sent."""
        self._put(lambda: replay(fields))

    def _put(self, handle: Callable[[], None]) -> None:
        if self._queue.qsize() >= WAITING_MAX:
            self._dropped += 1
            return
        if self._dropped:
            count = self._dropped
            self._dropped = 0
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
            except Exception:  # noqa: BLE001 - one broken handler must not end all logging
                self._dropped += 1
            if self._queue.empty():
                self._closing.wait(REST_SECS)

    def close(self) -> None:
        """Stops diverting records, and waits briefly for the queued records to be handled."""
        for name in _LOOP_LOGGERS:
            logging.getLogger(name).removeFilter(self)
        self._queue.put(None)
        self._closing.set()
        self._thread.join(FLUSH_SECS)


def replay(fields: Mapping[str, object]) -> None:
    """Passes a pool process's record to the handlers, as if it had been logged in this process.

    The field `handled` means that the handlers of non-root loggers have already run in the pool
    process. Only the root logger's handlers are called in that case. The field `_EXPORTED` means
    the same for OpenTelemetry's handlers.
    """
    attributes = dict(fields)
    is_exported = attributes.pop(_EXPORTED, False)
    record = logging.makeLogRecord(attributes)
    logger: logging.Logger | None = logging.getLogger(record.name)
    assert logger is not None
    if not logger.isEnabledFor(record.levelno):
        return
    if fields.get("handled"):
        logger = logging.getLogger()
    has_handler = False
    while logger is not None:
        for handler in logger.handlers:
            if is_exported and is_exporter(handler):
                continue
            has_handler = True
            if record.levelno >= handler.level:
                handler.handle(record)
        logger = logger.parent if logger.propagate else None
    if not has_handler and logging.lastResort and record.levelno >= logging.lastResort.level:
        logging.lastResort.handle(record)


# --- logging in pool processes --------------------------------------------------------------------


def levels() -> dict[str, int]:
    """Returns the levels that are set in this process, by logger name (empty for the root)."""
    loggers = logging.Logger.manager.loggerDict.items()
    levels_by_name = {
        name: logger.level
        for name, logger in loggers
        if isinstance(logger, logging.Logger) and logger.level
    }
    return {"": logging.getLogger().level, **levels_by_name}


def send_records(
    send: Callable[[dict[str, object]], None], worker_levels: Mapping[str, int]
) -> None:
    """Makes this pool process send its records to the worker's main process.

    If logging is configured in this process, it keeps its handlers, and sends nothing.
    `worker_levels` is the result of `levels` in the worker's main process.
    """
    root = logging.getLogger()
    if is_configured():
        root.setLevel(worker_levels.get("", root.level))
        return
    root.addHandler(_ToParent(send))
    for name, level in worker_levels.items():
        logger = logging.getLogger(name or None)
        # The root logger always gets the worker's level. Others keep a level that the app has set.
        if not name or logger.level == logging.NOTSET:
            logger.setLevel(level)


class _ToParent(logging.Handler):
    """Sends the records of a pool process to the worker's main process."""

    def __init__(self, send: Callable[[dict[str, object]], None]) -> None:
        super().__init__()
        self._send = send
        self._pid = os.getpid()
        # A process that a task has forked must not write into the pipe of its parent.
        self._fork_handler = lines_handler()

    def emit(self, record: logging.LogRecord) -> None:
        """Sends the record as plain values."""
        if os.getpid() != self._pid:
            self._fork_handler.handle(record)
            return
        try:
            self._send(_fields(record))
        except Exception:  # noqa: BLE001 - an invalid record must not fail the task
            self.handleError(record)


def _fields(record: logging.LogRecord) -> dict[str, object]:
    """Converts a record to a dictionary that msgpack can serialize."""
    message = record.getMessage()
    fields: dict[str, object] = {}
    for name, value in vars(record).items():
        if name in ("msg", "args", "exc_info", "message"):
            continue
        is_serializable = isinstance(value, _SERIALIZABLE_TYPES) or _is_int64(value)
        fields[name] = value if is_serializable else str(value)
    if record.exc_info and not record.exc_text:
        fields["exc_text"] = _FORMATTER.formatException(record.exc_info)
    # If a non-root logger has handlers, they have already handled the record in this process.
    logger: logging.Logger | None = logging.getLogger(record.name)
    handled = False
    while logger is not None and logger.parent is not None:
        handled = handled or bool(logger.handlers)
        logger = logger.parent
    fields[_EXPORTED] = any(map(is_exporter, logging.getLogger().handlers))
    return {**fields, "msg": message, "args": None, "exc_info": None, "handled": handled}


def _is_int64(value: object) -> bool:
    return isinstance(value, int) and -(1 << 63) <= value < 1 << 63
