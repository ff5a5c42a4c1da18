"""The options of a task as flags, made from the table in `taskq/client/submitting/options.py`."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime
from typing import Any

import click

from taskq.cli.command import DURATION, Function
from taskq.client.submitting.keywords import Option
from taskq.client.submitting.options import OPTIONS, PRIORITIES, flag_of
from taskq.limits import PRIORITY_MAX
from taskq.messages.terms import RULES
from taskq.text.spelling import plain


def _priority(text: str) -> str | int:
    word = plain(text).lower()
    if word in PRIORITIES:
        return word
    if re.fullmatch("[0-9]{1,9}", word) and int(word) <= PRIORITY_MAX:
        return int(word)
    raise ValueError(f"must be {', '.join(PRIORITIES)} or 0 to {PRIORITY_MAX}")


def _pairs(pairs: tuple[str, ...]) -> dict[str, str]:
    found = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals or not name:
            raise ValueError(f"{pair!r} is not name=value")
        found[name] = value
    return found


def _date(text: str) -> datetime:
    text = plain(text).upper()
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        example = "2027-01-31T08:00:00+01:00, or Z for UTC"
        what = f"{text} is not a date with a time and a time zone, such as {example}"
        raise ValueError(what) from None
    if moment.tzinfo is None:
        text = moment.isoformat()  # a date without a time means the beginning of that day
        raise ValueError(f"{text} has no time zone; write {text}Z for UTC or {text}+01:00")
    return moment


def _reading(read: Callable[[Any], Any], **more: Any) -> dict[str, Any]:
    """The arguments of a flag whose value `read` converts. Its ValueError is a usage error."""

    def convert(_: click.Context, flag: click.Parameter, value: Any) -> Any:
        try:
            return None if value is None else read(value)
        except ValueError as error:
            raise click.BadParameter(str(error), param_hint=flag.opts[0]) from None

    return {"callback": convert, **more}


# The type of an option -> how click reads it.
_BY_TYPE: dict[str, dict[str, Any]] = {
    "str": {},
    "str | int": {},
    "str | float": {},
    "bool": {},
    "int": {"type": click.IntRange(0)},
    "Duration": {"type": DURATION},
    "datetime": _reading(_date, metavar="DATE"),
    "TaskIdLike": {"type": click.UUID},
    "Sequence[str]": {"multiple": True},
    "Mapping[str, str]": _reading(_pairs, multiple=True),
}


def _flag(name: str, row: Option) -> Callable[[Function], Function]:
    kind = row.annotation.removesuffix(" | None")
    if kind not in _BY_TYPE:
        raise TypeError(f"taskq/cli/submit/option_flags.py: add the type of {name} to _BY_TYPE")
    how = _reading(_priority) if name == "priority" else dict(_BY_TYPE[kind])
    if (rule := RULES.get(row.wire)) and rule.choices:
        how["type"] = click.Choice(rule.choices, case_sensitive=False)
    elif rule and kind == "int":
        how["type"] = click.IntRange(rule.kind.low)
    if placeholder := row.flag.partition(" ")[2]:
        how["metavar"] = placeholder
    if row.default is not None:
        how |= {"default": row.default, "show_default": True}
    flag = flag_of(name)
    flags = [f"{flag}/--no-{flag[2:]}" if kind == "bool" else flag]
    flags += [flag_of(other) for other, one in OPTIONS.items() if one.alias_of == name]
    text = f"{row.meaning} May be repeated." if "multiple" in how else row.meaning
    return click.option(*flags, name, help=text, **how)


def task_flags(*left_out: str) -> Callable[[Function], Function]:
    """Adds a flag for each option, except for those named. The command gets them as keywords."""

    def add(command: Function) -> Function:
        for name, row in reversed(OPTIONS.items()):
            if name not in left_out and not row.alias_of:
                command = _flag(name, row)(command)
        return command

    return add
