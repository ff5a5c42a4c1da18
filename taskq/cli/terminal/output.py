"""The answer of a command on standard output: tables for people, or one JSON document for programs.

Everything else (progress, questions, errors) goes to standard error, so that a pipe gets only the
answer. Rich is loaded only to draw tables; `--json` and errors work without it. All text goes
through `visible`: it may come from a producer, and its control characters must not reach the
terminal.
"""

from __future__ import annotations

import dataclasses
import json
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from enum import Enum
from typing import TYPE_CHECKING, Any
from uuid import UUID

from taskq.text.visible import visible, visible_json

if TYPE_CHECKING:
    from rich.console import Console

DEBUG_VARIABLE = "TASKQ_DEBUG"
# Width of a table in a file or pipe: wide enough that nothing is cut.
PIPE_WIDTH = 200


def to_json(value: Any) -> Any:
    """A value of the client library for JSON: ids and dates as text, states as names in lower case,
    bytes only by their length."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {f.name: to_json(getattr(value, f.name)) for f in dataclasses.fields(value)}
    if isinstance(value, tuple) and hasattr(value, "_asdict"):
        return {name: to_json(member) for name, member in value._asdict().items()}
    if isinstance(value, Enum):
        return value.name.lower()
    if isinstance(value, datetime):
        return value.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, bytes | bytearray):
        return f"{len(value)} bytes"
    if isinstance(value, Mapping):
        return {str(key): to_json(member) for key, member in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [to_json(member) for member in value]
    return value


def print_json(document: Any) -> None:
    """Prints the JSON document of a command."""
    _print(json_text(document, indent=2))


def print_json_line(document: Any) -> None:
    """Prints a JSON document on one line: an event of a command that keeps running, or an error."""
    _print(json_text(document))


def json_text(document: Any, indent: int | None = None) -> str:
    """A JSON document as text, without control characters."""
    return visible_json(json.dumps(to_json(document), indent=indent, ensure_ascii=False))


def print_text(text: str) -> None:
    """Prints a line of the answer on standard output."""
    _print(visible(text))


def print_answer(document: Any, text: str, as_json: bool) -> None:
    """Prints the answer of a command: `document` with `--json`, else `text`."""
    print_json(document) if as_json else print_text(text)


class Events:
    """The output of a command that keeps running: the text of each event, or with `--json` its
    name and fields as one document a line."""

    def __init__(self, as_json: bool) -> None:
        self._as_json = as_json

    def answer(self, event: str, text: str, **fields: Any) -> None:
        """An event for which the command was started. Its text goes to standard output."""
        if self._as_json:
            print_json_line({"event": event, **fields})
        else:
            print_text(text)

    def aside(self, event: str, text: str, **fields: Any) -> None:
        """Any other event. Its text goes to standard error, and with `--json` into "message"."""
        if self._as_json:
            print_json_line({"event": event, "message": text.strip(), **fields})
        else:
            note(text)


def write_bytes(data: bytes) -> None:
    """Writes bytes unchanged. On a terminal it writes text with a line end."""
    if sys.stdout.isatty():
        print_text(data.decode(errors="backslashreplace").removesuffix("\n"))
    else:
        sys.stdout.flush()
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def note(text: str) -> None:
    """Prints a line on standard error."""
    sys.stderr.write(visible(text) + "\n")
    sys.stderr.flush()


def console(*, stderr: bool = False) -> Console:
    """A Rich console as wide as the terminal. Control characters in texts are made visible."""
    from rich.console import Console, ConsoleOptions, RenderableType
    from rich.segment import Segment

    class Screen(Console):
        def on_broken_pipe(self) -> None:
            raise  # noqa: PLE0704 - `Command` handles the error, not Rich

        def render(
            self, renderable: RenderableType, options: ConsoleOptions | None = None
        ) -> Iterator[Segment]:
            for piece in super().render(renderable, options):
                if piece.control is None:
                    yield Segment(visible(piece.text), piece.style)
                else:
                    yield piece

    stream = sys.stderr if stderr else sys.stdout
    return Screen(
        file=stream,
        highlight=False,
        soft_wrap=False,
        width=None if stream.isatty() or "COLUMNS" in os.environ else PIPE_WIDTH,
    )


def show(*parts: Any) -> None:
    """Prints tables and lines for people. Strings are printed without markup."""
    from rich.text import Text

    screen = console()
    for part in parts:
        drawn = Text(visible(part)) if isinstance(part, str) else part
        # A part that is wider than the terminal is wrapped, not cut.
        screen.print(drawn, crop=False)


_STATE_STYLES = {
    "completed": "green",
    "leased": "cyan",
    "ready": "blue",
    "scheduled": "blue",
    "retrying": "yellow",
    "dead": "red",
    "cancelled": "magenta",
    "expired": "magenta",
    # Of workflows and their steps.
    "suspended": "blue",
    "waiting": "blue",
    "timed out": "yellow",
    "read": "green",
    "answered": "green",
    "not answered": "yellow",
    "unread": "yellow",
    "failed": "red",
    "refused": "red",
    "too large": "red",
}


def state_text(name: str) -> Any:
    """The name of a state in its colour."""
    from rich.text import Text

    return Text(name, style=_STATE_STYLES.get(name, ""))


def state_name(task: Any) -> str:
    """The state of a task for people. A suspended workflow is not called scheduled."""
    return "suspended" if task.suspended else str(task.state.name.lower())


def debugging() -> bool:
    """Whether tracebacks are wanted (TASKQ_DEBUG=1)."""
    return os.environ.get(DEBUG_VARIABLE, "") not in ("", "0")


def ask(question: str, read: Callable[[], str] = input) -> bool:
    """Asks a question on standard error. True only for y or yes; false without a terminal."""
    if not sys.stdin.isatty():
        return False
    sys.stderr.write(f"{visible(question)} [y/N] ")
    sys.stderr.flush()
    try:
        return read().strip().lower() in ("y", "yes")
    except EOFError:
        note("")
        return False
