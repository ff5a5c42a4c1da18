"""The flags that select tasks, the same for lists, counts and actions."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import wraps
from typing import Any

import click

from taskq.cli.completion import queue_names
from taskq.client.display.notation import FILTER_WORDS
from taskq.client.features.search import TaskFilter
from taskq.text.duration import parse_duration
from taskq.text.spelling import plain

STATES = list(FILTER_WORDS.values())


class _Moment(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.3 on
    """A date, in local time unless it has a time zone, or how long ago."""

    name = "time"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> datetime:
        """The date with a time zone."""
        if isinstance(value, datetime):
            return value
        text = plain(value)
        try:
            if text.isdecimal():
                self.fail(
                    f"{value!r} needs a unit, such as {text}s; a date has hyphens", param, ctx
                )
            if text[4:5] == "-":
                moment = datetime.fromisoformat(text.upper()).astimezone(UTC)
            else:
                moment = datetime.now(UTC) - timedelta(seconds=parse_duration(text))
        except (ValueError, OverflowError):
            forms = "how long ago, such as 2h, nor a date, such as 2027-01-31T08:00"
            self.fail(f"{value!r} is neither {forms}", param, ctx)
        return max(moment, datetime.fromtimestamp(0, UTC))


def _once(_: click.Context, flag: click.Parameter, values: tuple[Any, ...]) -> Any:
    """The value of a flag. Click would keep the last of several, and select other tasks than were
    meant. An empty value is most likely a variable of the shell that is not set."""
    if len(values) > 1:
        raise click.BadParameter("may be given only once")
    if values == ("",) and flag.name in ("queue", "tag", "text"):
        raise click.BadParameter("must not be empty")
    return values[0] if values else None


_FLAGS: dict[str, dict[str, Any]] = {
    "queue": {"help": "Only tasks of this queue.", "shell_complete": queue_names},
    "state": {"help": "Only tasks in this state.", "type": click.Choice(STATES)},
    "name": {"help": "Only tasks with this name."},
    "tag": {"help": "Only tasks with this tag, e.g. order_id:4711."},
    "since": {"help": "Only tasks submitted since: 2h (ago), 2027-01-31T08:00.", "type": _Moment()},
    "until": {"help": "Only tasks submitted before this time.", "type": _Moment()},
    "error": {"help": "Only dead and retrying tasks with this type of error."},
    "message": {"help": "The same for the message, as `taskq dead list --group` shows it."},
    "text": {"help": "Only tasks with this text in their tags, arguments or errors."},
    "waits_for": {
        "help": "Only workflows that wait for: signal:NAME, child, sleep, answer, other."
    },
}
assert _FLAGS.keys() == TaskFilter.__annotations__.keys()


def filter_flags(function: Callable[..., None]) -> Callable[..., None]:
    """Adds a flag for each condition, and passes the command those that are given as `where`."""

    @wraps(function)
    def run(*arguments: Any, **others: Any) -> None:
        given = {name: others.pop(name) for name in _FLAGS}
        where = {name: value for name, value in given.items() if value is not None}
        function(*arguments, where=where, **others)

    for name, how in reversed(_FLAGS.items()):
        click.option(_flag(name), multiple=True, callback=_once, **how)(run)
    return run


def as_flags(**where: str | None) -> str:
    """Conditions as they are typed into a shell."""
    return " ".join(
        f"{_flag(name)} {_quoted(text)}" for name, text in where.items() if text is not None
    )


def _flag(name: str) -> str:
    return "--" + name.replace("_", "-")


def _quoted(text: str) -> str:
    if text.isascii() and text.isprintable():
        return shlex.quote(text)
    # What a terminal shows of other text is not always what would have to be typed.
    printable = {sign for sign in text if sign.isprintable() and ord(sign) < 0x300} - set("'\\")
    signs = [
        sign if sign in printable else "".join(f"\\x{byte:02x}" for byte in sign.encode())
        for sign in text
    ]
    return f"$'{''.join(signs)}'"
