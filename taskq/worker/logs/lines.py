"""Sets up a worker's default logging, which writes readable lines to standard error."""

import logging

from taskq.text.visible import visible
from taskq.worker.logs.stream import sturdy_stream

_STDERR = 2


class TextLines(logging.Formatter):
    """Formats a log record as a line of text, followed by its traceback if it has one."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)-7s %(message)s", "%H:%M:%S")

    def format(self, record: logging.LogRecord) -> str:
        """Returns the record's text, with terminal control characters escaped."""
        return visible(super().format(record))


def lines_handler() -> logging.Handler:
    """Returns a handler that writes text lines to standard error."""
    handler = logging.StreamHandler(sturdy_stream(_STDERR))
    handler.setFormatter(TextLines())
    return handler


def is_exporter(handler: logging.Handler) -> bool:
    """Returns whether a handler passes records to OpenTelemetry.

    Instrumentation adds such a handler to the root logger, beside the program's own log. It does
    not mean that the app has configured logging.
    """
    return any(kind.__module__.startswith("opentelemetry.") for kind in type(handler).__mro__)


def is_configured() -> bool:
    """Returns whether the root logger has a handler other than OpenTelemetry's."""
    return not all(map(is_exporter, logging.getLogger().handlers))


def configure(handler: logging.Handler | None = None, level: str | None = None) -> None:
    """Enables the worker's logging, and keeps any handlers that the app has configured.

    Call it after the app has been imported.

    - `handler`: used only if logging is not configured. The default writes to standard error.
    - `level`: the level that the user has requested. If it is None, taskq's loggers default to
      INFO. So does the root logger, unless the app has configured it.
    """
    root = logging.getLogger()
    if not is_configured():
        # An app that has only an exporter may still have chosen a level for it.
        if not root.handlers or root.level == logging.WARNING:
            root.setLevel(logging.INFO)
        root.addHandler(handler or lines_handler())
    if level is not None:
        root.setLevel(level)
    taskq_logger = logging.getLogger("taskq")
    if taskq_logger.level == logging.NOTSET:
        taskq_logger.setLevel(level or logging.INFO)
    # Enable taskq's loggers again, in case the app has called `logging.config.dictConfig`. By
    # default, that function disables all existing loggers.
    for name in ("taskq", "taskq.worker", "taskq.client"):
        logging.getLogger(name).disabled = False
