"""Sets up a node's logging: structlog writes JSON lines or plain text to standard error.

Logging never blocks, even if nobody reads the output (see `line_writer.py`).

`cluster/node.py` and the command line call `set_up_logging` once. Other modules only call
`structlog.get_logger(__name__)`. Libraries that use the standard `logging` module, such as asyncio
and pysyncobj, get the same format.

Each line includes its logger's name, and users' alerts may match that name. So code that moves to
another module must keep the logger name that it had in the previous release.
"""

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


# How long an exiting process waits for its last log lines to be written.
FLUSH_SECS = 1.0


def set_up_logging(
    monitoring: Monitoring, stream: TextIO | None = None, node_id: str | None = None
) -> None:
    """Configures logging for the whole process. A later call replaces the configuration.

    - `monitoring`: the settings that choose the log level and the format.
    - `stream`: where lines are written. The default is standard error.
    - `node_id`: added to every line, so that the logs of several nodes can be merged.
    """
    handler: logging.Handler
    if stream is None:
        handler = StandardError()
        colours = sys.stderr.isatty()
    else:
        handler = logging.StreamHandler(stream)
        colours = stream.isatty()
    shared_processors: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_logger_name,
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _node_id_processor(node_id),
    ]
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[structlog.stdlib.ExtraAdder(), *shared_processors],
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
            *shared_processors,
            structlog.stdlib.PositionalArgumentsFormatter(),
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        wrapper_class=structlog.stdlib.BoundLogger,
        logger_factory=structlog.stdlib.LoggerFactory(),
        # Cached loggers would ignore a later call of `set_up_logging`.
        cache_logger_on_first_use=False,
    )


class StandardError(logging.Handler):
    """Writes records to standard error, through a `LineWriter`."""

    def __init__(self) -> None:
        super().__init__()
        self._writer = LineWriter(descriptor=2, format_dropped=self._format_dropped)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self._line(record)
        except Exception:  # noqa: BLE001  # a bad line must not raise in the code that logs
            line = f"a log line could not be formatted: {traceback.format_exc()!r}\n".encode()
        self._writer.put(line)

    def flush(self) -> None:
        """Waits briefly for queued lines. A stuck reader must not keep the process from exiting."""
        self._writer.flush(FLUSH_SECS)

    def _line(self, record: logging.LogRecord) -> bytes:
        return f"{self.format(record)}\n".encode(errors="backslashreplace")

    def _format_dropped(self, count: int) -> bytes:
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
    """Sets the minimum level of logged lines. `level` is a key of `LEVELS`."""
    logging.getLogger().setLevel(LEVELS[level])


def _node_id_processor(node_id: str | None) -> structlog.typing.Processor:
    """Returns a processor that adds the node's id to each event."""

    def add_node_id(
        _logger: object, _method: str, event: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        if node_id is not None:
            event.setdefault("node", node_id)
        return event

    return add_node_id


def _rendering(*, json_lines: bool, colours: bool) -> list[structlog.typing.Processor]:
    """Returns the processors that turn an event into a line of JSON or text."""
    if json_lines:
        return [
            structlog.processors.format_exc_info,
            structlog.processors.EventRenamer("message"),
            structlog.processors.JSONRenderer(sort_keys=True),
        ]
    return [
        _escape_controls,
        structlog.dev.ConsoleRenderer(
            colors=colours, pad_event_to=0, exception_formatter=_plain_traceback
        ),
        _keep_direction,
    ]


def _escape_controls(
    _logger: object, _method: str, event: structlog.typing.EventDict
) -> structlog.typing.EventDict:
    """Escapes control characters, so that untrusted text cannot control the terminal."""
    return {
        name: escaped(value) if isinstance(value, str) else value for name, value in event.items()
    }


def _keep_direction(_logger: object, _method: str, line: Any) -> str:
    """Prevents right-to-left text from reordering the neighbouring fields on the screen."""
    return contained(line)


def _plain_traceback(stream: TextIO, exc_info: structlog.typing.ExcInfo) -> None:
    """Writes a traceback without local variables, which may hold payloads or keys."""
    text = io.StringIO()
    structlog.dev.plain_traceback(text, exc_info)
    stream.write(escaped(text.getvalue()))
