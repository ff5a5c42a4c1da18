"""Prints the output of commands, as text and tables or as JSON.

A command's result goes to standard output. Progress, prompts and errors go to standard error, so
that a pipe receives only the result. The Rich library is imported only when it is needed; `--json`
and error messages work without it.

Text may come from untrusted tasks. It is therefore passed through `visible`, which escapes control
characters before they reach the terminal.
"""

import dataclasses
import json
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from enum import Enum
from functools import cache, partial
from itertools import repeat
from typing import TYPE_CHECKING, Any
from uuid import UUID

from taskq.text.visible import visible, visible_json

if TYPE_CHECKING:
    from rich.console import Console, RenderableType
    from rich.text import Text

    from taskq.client.features.search import FoundTask
    from taskq.client.views import TaskStatus

DEBUG_VARIABLE = "TASKQ_DEBUG"
# The width of tables in a file or a pipe. It is large enough to avoid truncation.
PIPE_WIDTH = 200


class ConvertedList(list[Any]):
    """A list whose members are ready for JSON, so that `to_json` need not walk them again."""


_READY_FOR_JSON = frozenset({type(None), bool, int, float, str, ConvertedList})


def to_json(value: object) -> Any:
    """Recursively converts a value from the client library to JSON-compatible types.

    UUIDs and dates become strings, and enum members become their lower-case names. Bytes are
    replaced with a text that gives their length.
    """
    kind: Any = type(value)
    return value if kind in _READY_FOR_JSON else _converter_of(kind)(value)


@cache
def _converter_of(kind: Any) -> Callable[[Any], Any]:
    """Returns the function that does the work of `to_json` for the values of one type."""
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
        return lambda value: _object_of(names, map(getattr, repeat(value), names, strict=False))
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return partial(_object_of, kind._fields)
    if issubclass(kind, Enum):
        return lambda member: member.name.lower()
    if issubclass(kind, datetime):
        return _utc_text
    if issubclass(kind, UUID):
        return str
    if issubclass(kind, bytes | bytearray):
        return lambda data: f"{len(data)} bytes"
    if issubclass(kind, Mapping):
        return lambda mapping: _object_of(map(str, mapping), mapping.values())
    if issubclass(kind, list | tuple | set | frozenset):
        return lambda members: list(map(to_json, members))
    return lambda value: value


def _object_of(names: Iterable[str], members: Iterable[object]) -> dict[str, Any]:
    return {
        name: member if type(member) in _READY_FOR_JSON else to_json(member)
        for name, member in zip(names, members, strict=True)
    }


def _utc_text(moment: datetime) -> str:
    return moment.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def print_json(document: object) -> None:
    """Prints the JSON document of a command."""
    _print(json_text(document, indent=2))


def print_json_line(document: object) -> None:
    """Prints a JSON document on a single line, as used for events and errors."""
    _print(json_text(document))


def json_text(document: object, indent: int | None = None) -> str:
    """Serializes a document as JSON, with all control characters escaped."""
    return visible_json(json.dumps(to_json(document), indent=indent, ensure_ascii=False))


def print_text(text: str) -> None:
    """Prints a line on standard output."""
    _print(visible(text))


def print_answer(document: object, text: str, as_json: bool) -> None:
    """Prints a command's result: `document` if `as_json` is set, and otherwise `text`."""
    if as_json:
        print_json(document)
    else:
        print_text(text)


class Events:
    """Prints the events of a long-running command, as text or as one line of JSON each."""

    def __init__(self, as_json: bool) -> None:
        self.as_json = as_json

    def answer(self, event: str, text: str, **fields: object) -> None:
        """Prints the command's main result, such as "ready". Its text goes to standard output."""
        if self.as_json:
            print_json_line({"event": event, **fields})
        else:
            print_text(text)

    def log(self, event: str, text: str, **fields: object) -> None:
        """Prints a status message. Its text goes to standard error, or into the JSON "message"."""
        if self.as_json:
            print_json_line({"event": event, "message": text.strip(), **fields})
        else:
            note(text)


def write_bytes(data: bytes) -> None:
    """Writes `data` to standard output: as text on a terminal, and otherwise unchanged."""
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
    """Returns a Rich console that escapes the control characters in any text that it prints."""
    from rich.console import Console, ConsoleOptions
    from rich.segment import Segment

    class Screen(Console):
        def on_broken_pipe(self) -> None:
            # Rich calls this from an `except` block. Re-raise the error for taskq to handle.
            raise  # noqa: PLE0704

        def render(
            self, renderable: RenderableType, options: ConsoleOptions | None = None
        ) -> Iterator[Segment]:
            for segment in super().render(renderable, options):
                if segment.control is None:
                    yield Segment(visible(segment.text), segment.style)
                else:
                    yield segment

    stream = sys.stderr if stderr else sys.stdout
    can_detect_width = stream.isatty() or "COLUMNS" in os.environ
    return Screen(
        file=stream,
        highlight=False,
        soft_wrap=False,
        width=None if can_detect_width else PIPE_WIDTH,
    )


def show(*parts: RenderableType) -> None:
    """Prints Rich objects and strings on standard output. Markup in strings is not interpreted."""
    from rich.text import Text

    screen = console()
    for part in parts:
        renderable = Text(visible(part)) if isinstance(part, str) else part
        # A part that is wider than the terminal is wrapped, not cut.
        screen.print(renderable, crop=False)


_STATE_STYLES = {
    "completed": "green",
    "leased": "cyan",
    "ready": "blue",
    "scheduled": "blue",
    "retrying": "yellow",
    "dead": "red",
    "cancelled": "magenta",
    "expired": "magenta",
    # The states of workflows and their steps.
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


def state_text(name: str) -> Text:
    """Returns the name of a state as coloured text."""
    from rich.text import Text

    return Text(name, style=_STATE_STYLES.get(name, ""))


def state_name(task: TaskStatus | FoundTask) -> str:
    """Returns a task's state for display, with "suspended" for a workflow that is waiting."""
    return "suspended" if task.suspended else str(task.state.name.lower())


def debugging() -> bool:
    """Returns whether the user has enabled tracebacks with TASKQ_DEBUG=1."""
    return os.environ.get(DEBUG_VARIABLE, "") not in ("", "0")


def ask(question: str, read: Callable[[], str] = input) -> bool:
    """Prompts on standard error, and returns True if the user answers "y" or "yes".

    Returns False without prompting if standard input is not a terminal.
    """
    if not sys.stdin.isatty():
        return False
    sys.stderr.write(f"{visible(question)} [y/N] ")
    sys.stderr.flush()
    try:
        return read().strip().lower() in ("y", "yes")
    except EOFError:
        note("")  # End the prompt's line.
        return False
