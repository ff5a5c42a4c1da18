"""The log of a worker whose app configures none: lines for people on standard error."""

from __future__ import annotations

import logging

from taskq.text.visible import visible
from taskq.worker.logs.stream import sturdy_stream


class TextLines(logging.Formatter):
    """A record of the log as a line for people, the traceback below it."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)-7s %(message)s", "%H:%M:%S")

    def format(self, record: logging.LogRecord) -> str:
        """Lines that do not steer a terminal."""
        return visible(super().format(record))


def lines_handler() -> logging.Handler:
    """Writes such lines to standard error."""
    handler = logging.StreamHandler(sturdy_stream(2))
    handler.setFormatter(TextLines())
    return handler


def configure(handler: logging.Handler | None = None, level: str | None = None) -> None:
    """Makes records visible, in the app's own logging configuration if there is one.

    Called after the app's modules were loaded. `handler` is for apps without a configuration
    (default: lines on standard error). `level` is what the user has asked for; without one it is
    INFO for the worker's own lines, and for all if the app has no configuration.
    """
    root = logging.getLogger()
    if not root.handlers:
        root.addHandler(handler or lines_handler())
        root.setLevel(level or logging.INFO)
    elif level is not None:
        root.setLevel(level)
    ours = logging.getLogger("taskq")
    if ours.level == logging.NOTSET:
        ours.setLevel(level or logging.INFO)
    # `logging.config.dictConfig` switches off the loggers that were there before, by default.
    for name in ("taskq", "taskq.worker", "taskq.client"):
        logging.getLogger(name).disabled = False
