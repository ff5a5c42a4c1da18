"""How a node logs: structlog to stderr, one JSON object per line or text for people.

Logging never waits for the reader of the log (`line_writer.py`).

Nothing happens at import. `cluster/node.py` and the command line call `set_up_logging` once. Every
other module calls `structlog.get_logger(__name__)` at its top, which does nothing until the first
line. Records of the standard library's loggers (asyncio, pysyncobj) get the same format.

A logger's name is in each line, and alerts may match it. So code that moves to another module keeps
the name that it was released with.
"""

from __future__ import annotations

import io
import logging
import sys
import traceback
from typing import TYPE_CHECKING, Any, TextIO

import structlog

from cluster.line_writer import LineWriter
from taskq.text.visible import contained, escaped

if TYPE_CHECKING:
    from cluster.config.groups import Monitoring

LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}


# At the end of the process: how long to wait for the last lines. Seconds.
FLUSH_SECS = 1.0


def set_up_logging(
    monitoring: Monitoring, stream: TextIO | None = None, node_id: str | None = None
) -> None:
    """Sends log lines to `stream` (stderr by default), in the format of `monitoring`.

    Lines below `monitoring.log_level` are dropped. If `node_id` is given, every line has it, so
    that the logs of a group can be read together. A second call replaces the first.
    """
    handler = StandardError() if stream is None else logging.StreamHandler(stream)
    colours = (sys.stderr if stream is None else stream).isatty()
    before: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_logger_name,
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _naming(node_id),
    ]
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[structlog.stdlib.ExtraAdder(), *before],
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                *_rendering(json_lines=monitoring.json_logging, colours=colours),
            ],
        )
    )
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(LEVELS[monitoring.log_level])
    # The audit log is written whatever the level is.
    logging.getLogger("audit").setLevel(logging.INFO)
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            *before,
            structlog.stdlib.PositionalArgumentsFormatter(),
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        wrapper_class=structlog.stdlib.BoundLogger,
        logger_factory=structlog.stdlib.LoggerFactory(),
        # A second call must also change the loggers that modules have already.
        cache_logger_on_first_use=False,
    )


class StandardError(logging.Handler):
    """Writes records to standard error, through a `LineWriter`."""

    def __init__(self) -> None:
        super().__init__()
        self._writer = LineWriter(2, self._missing)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self._line(record)
        except Exception:  # noqa: BLE001  # a bad line must not raise in the code that logs
            line = f"a log line could not be formatted: {traceback.format_exc()!r}\n".encode()
        self._writer.put(line)

    def flush(self) -> None:
        """Called also when the process ends. So it does not wait long for a reader that hangs."""
        self._writer.flush(FLUSH_SECS)

    def _line(self, record: logging.LogRecord) -> bytes:
        return f"{self.format(record)}\n".encode(errors="backslashreplace")

    def _missing(self, count: int) -> bytes:
        text = "%d log lines were dropped: the output was not read, or could not be written"
        record = logging.LogRecord(
            name=__name__,
            level=logging.WARNING,
            pathname=__file__,
            lineno=0,
            msg=text,
            args=(count,),
            exc_info=None,
        )
        return self._line(record)


def set_log_level(level: str) -> None:
    """Changes the level from which lines are logged, to a word of `LEVELS`."""
    logging.getLogger().setLevel(LEVELS[level])


def _naming(node_id: str | None) -> structlog.typing.Processor:
    def name(_logger: Any, _method: str, event: structlog.typing.EventDict) -> Any:
        if node_id is not None:
            event.setdefault("node", node_id)
        return event

    return name


def _rendering(*, json_lines: bool, colours: bool) -> list[structlog.typing.Processor]:
    if json_lines:
        return [
            structlog.processors.format_exc_info,
            structlog.processors.EventRenamer("message"),
            structlog.processors.JSONRenderer(sort_keys=True),
        ]
    return [
        _show_controls,
        structlog.dev.ConsoleRenderer(
            colors=colours, pad_event_to=0, exception_formatter=_plain_traceback
        ),
        _keep_direction,
    ]


def _show_controls(
    _logger: Any, _method: str, event: structlog.typing.EventDict
) -> structlog.typing.EventDict:
    """Escapes control characters: text from others must not control the terminal."""
    return {
        name: escaped(value) if isinstance(value, str) else value for name, value in event.items()
    }


def _keep_direction(_logger: Any, _method: str, line: Any) -> str:
    """Keeps right-to-left text from moving the fields beside it."""
    return contained(line)


def _plain_traceback(stream: TextIO, exc_info: structlog.typing.ExcInfo) -> None:
    """A plain traceback: rich ones show local variables, which may be payloads or keys."""
    text = io.StringIO()
    structlog.dev.plain_traceback(text, exc_info)
    stream.write(escaped(text.getvalue()))
