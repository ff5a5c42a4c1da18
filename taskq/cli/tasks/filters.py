"""Defines the filter flags, such as `--queue`, for commands that list, count or modify tasks."""

import shlex
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import wraps
from typing import Any

import click

from taskq.cli.completion import queue_names
from taskq.client.display.notation import FILTER_WORDS
from taskq.client.features.search import TaskFilter
from taskq.text.duration import MonthsOrYears, parse_duration
from taskq.text.spelling import plain

# The web UI's words for two states.
_STATE_OF_WORD = {"waiting": "ready", "running": "leased"}
_STATES = [*FILTER_WORDS.values(), *_STATE_OF_WORD]
# In a printed command line, characters from U+0300 on are escaped. The combining accents begin
# there. Letters such as "é" have lower code points, and remain readable.
_FIRST_ESCAPED_CODE_POINT = 0x300


class _Moment(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.3 on
    """A click parameter type for an ISO date, or a duration that is counted back from now."""

    name = "time"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> datetime:
        """Returns the time in UTC. A date without a time zone is read as local time."""
        if isinstance(value, datetime):
            return value
        text = plain(value)
        try:
            if text.isdecimal():
                self.fail(
                    f"{value!r} needs a unit, such as {text}s; a date has hyphens", param, ctx
                )
            if text[4:5] == "-":  # A date has a hyphen after its year, as in "2027-01-31".
                moment = datetime.fromisoformat(text.upper()).astimezone(UTC)
            else:
                moment = datetime.now(UTC) - timedelta(seconds=parse_duration(text))
        except MonthsOrYears as error:
            self.fail(str(error), param, ctx)
        except ValueError, OverflowError:
            forms = "how long ago, such as 2h, nor a date, such as 2027-01-31T08:00"
            self.fail(f"{value!r} is neither {forms}", param, ctx)
        # The protocol cannot represent a time before 1970.
        return max(moment, datetime.fromtimestamp(0, UTC))


def _single_value(_: click.Context, flag: click.Parameter, values: tuple[object, ...]) -> object:
    """Returns the only value of a flag, or None if the flag was not given.

    A repeated flag is rejected, because click would silently keep the last value and select the
    wrong tasks. An empty queue, tag or text is rejected, because it probably comes from an unset
    shell variable.
    """
    if len(values) > 1:
        raise click.BadParameter("may be given only once")
    if values == ("",) and flag.name in ("queue", "tag", "text"):
        raise click.BadParameter("must not be empty")
    return values[0] if values else None


_FLAGS: dict[str, dict[str, Any]] = {
    "queue": {"help": "Only tasks of this queue.", "shell_complete": queue_names},
    "state": {
        "help": "Only tasks in this state. waiting means ready, and running means leased.",
        "type": click.Choice(_STATES),
    },
    "name": {"help": "Only tasks with this name."},
    "tag": {"help": "Only tasks with this tag, e.g. order_id:4711."},
    "since": {"help": "Only tasks submitted since: 2h (ago), 2027-01-31T08:00.", "type": _Moment()},
    "until": {"help": "Only tasks submitted before this time.", "type": _Moment()},
    "error": {"help": "Only dead and retrying tasks with this type of error."},
    "message": {
        "help": "Only dead and retrying tasks with this error message, as `taskq dead list --group`"
        " shows it."
    },
    "text": {"help": "Only tasks with this text in their tags, arguments or errors."},
    "waits_for": {
        "help": "Only workflows that wait for: signal:NAME, child, sleep, answer, other."
    },
}
assert _FLAGS.keys() == TaskFilter.__annotations__.keys()


def filter_flags(function: Callable[..., None]) -> Callable[..., None]:
    """Adds the filter flags to a command, which receives their values in the dictionary `where`."""

    @wraps(function)
    def run(*arguments: object, **others: object) -> None:
        values = {name: others.pop(name) for name in _FLAGS}
        values["state"] = _STATE_OF_WORD.get(str(values["state"]), values["state"])
        where = {name: value for name, value in values.items() if value is not None}
        function(*arguments, where=where, **others)

    # click lists the option that was added last at the top, so add the flags in reverse order.
    for name, settings in reversed(_FLAGS.items()):
        # `multiple=True` only serves to let `_single_value` detect a repeated flag.
        click.option(_flag(name), multiple=True, callback=_single_value, **settings)(run)
    return run


def as_flags(**where: str | None) -> str:
    """Formats filter conditions as flags that can be pasted into a shell."""
    return " ".join(
        f"{_flag(name)} {_quoted(text)}" for name, text in where.items() if text is not None
    )


def _flag(name: str) -> str:
    return "--" + name.replace("_", "-")


def _quoted(text: str) -> str:
    """Quotes `text` for a shell."""
    if text.isascii() and text.isprintable():
        return shlex.quote(text)
    # Unusual characters may not survive being copied from a terminal, so use $'...' with escapes.
    parts = []
    for character in text:
        is_readable = character.isprintable() and ord(character) < _FIRST_ESCAPED_CODE_POINT
        if is_readable and character not in "'\\":
            parts.append(character)
        else:
            parts.extend(f"\\x{byte:02x}" for byte in character.encode())
    return f"$'{''.join(parts)}'"
