"""Generates a command-line flag for each task option, such as `--priority` and `--delay`.

The options are defined once, in the table `OPTIONS` of `taskq/client/submitting/options.py`. `taskq
submit` and `taskq schedules put` get their flags from `task_flags`.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import reduce
from operator import or_
from types import NoneType, UnionType
from typing import Any, get_args, get_origin

import click

from taskq.cli.command import DURATION, on_command_line
from taskq.client.calls.moment import Duration
from taskq.client.identifier import TaskIdLike
from taskq.client.submitting.keywords import Option
from taskq.client.submitting.options import OPTIONS, PRIORITIES, flag_of
from taskq.limits import PRIORITY_MAX
from taskq.messages.terms import RULES
from taskq.text.spelling import plain


def _parse_priority(text: str) -> str | int:
    word = plain(text).lower()
    if word in PRIORITIES:
        return word
    if re.fullmatch("[0-9]{1,9}", word) and int(word) <= PRIORITY_MAX:
        return int(word)
    raise ValueError(f"must be {', '.join(PRIORITIES)} or 0 to {PRIORITY_MAX}")


def _parse_pairs(pairs: tuple[str, ...]) -> dict[str, str]:
    values = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals or not name:
            raise ValueError(f"{pair!r} is not name=value")
        values[name] = value
    return values


def _parse_date(text: str) -> datetime:
    text = plain(text).upper()
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        example = "2027-01-31T08:00:00+01:00, or Z for UTC"
        message = f"{text} is not a date with a time and a time zone, such as {example}"
        raise ValueError(message) from None
    if moment.tzinfo is None:
        text = moment.isoformat()  # This adds the time 00:00 if only a date was given.
        raise ValueError(f"{text} has no time zone; write {text}Z for UTC or {text}+01:00")
    return moment


def _parsed_with(parse: Callable[[Any], object], **settings: object) -> dict[str, Any]:
    """Returns arguments for `click.option` that convert the flag's value with `parse`.

    A ValueError from `parse` is reported as a usage error.
    """

    def convert(_: click.Context, flag: click.Parameter, value: object) -> object:
        try:
            return None if value is None else parse(value)
        except ValueError as error:
            raise click.BadParameter(str(error), param_hint=flag.opts[0]) from None

    return {"callback": convert, **settings}


def given_flags(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that are on the command line. A task's function supplies the others."""
    return {name: value for name, value in options.items() if on_command_line(name)}


def empty_as_none(options: Mapping[str, Any]) -> dict[str, Any]:
    """Replaces empty flags, such as `--unique ""`, by None, which removes a function's option."""
    # The value of a repeatable flag is a tuple.
    return {name: None if value in ("", ("",)) else value for name, value in options.items()}


# The arguments for `click.option`, by the option's type.
_BY_TYPE: dict[object, dict[str, Any]] = {
    str: {},
    str | int: {},
    str | float: {},
    bool: {},
    int: {"type": click.IntRange(0)},
    Duration: {"type": DURATION},
    datetime: _parsed_with(_parse_date, metavar="DATE"),
    TaskIdLike: {"type": click.UUID},
    Sequence[str]: {"multiple": True},
    Mapping[str, str]: _parsed_with(_parse_pairs, multiple=True),
}


def _without_none(annotation: Any) -> Any:
    """Returns `X` for the annotation `X | None`, and any other annotation unchanged."""
    if get_origin(annotation) is not UnionType:
        return annotation
    return reduce(or_, (kind for kind in get_args(annotation) if kind is not NoneType))


def _flag[Function: Callable[..., Any]](
    name: str, option: Option
) -> Callable[[Function], Function]:
    """Returns the `click.option` decorator for one task option."""
    kind = _without_none(option.annotation)
    if kind not in _BY_TYPE:
        raise TypeError(f"taskq/cli/submit/option_flags.py: add the type of {name} to _BY_TYPE")
    settings = _parsed_with(_parse_priority) if name == "priority" else dict(_BY_TYPE[kind])
    # The cluster restricts the values of some options. `wire` is the option's name in the protocol.
    rule = RULES.get(option.wire)
    if rule and rule.choices:
        settings["type"] = click.Choice(rule.choices, case_sensitive=False)
    elif rule and kind is int:
        settings["type"] = click.IntRange(min=rule.kind.low)
    _, _, placeholder = option.flag.partition(" ")  # `flag` has the form "--name PLACEHOLDER".
    if placeholder:
        settings["metavar"] = placeholder
    if option.default is not None:
        settings |= {"default": option.default, "show_default": True}
    flag = flag_of(name)
    if kind is bool:
        flag += "/--no-" + flag.removeprefix("--")
    aliases = [flag_of(alias) for alias, other in OPTIONS.items() if other.alias_of == name]
    help_text = option.meaning
    if "multiple" in settings:
        help_text += " May be repeated."
    return click.option(flag, *aliases, name, help=help_text, **settings)


def task_flags[Function: Callable[..., Any]](*excluded: str) -> Callable[[Function], Function]:
    """Returns a decorator that adds a flag for every task option that is not in `excluded`.

    The command receives the values as keyword arguments.
    """

    def add(command: Function) -> Function:
        # Click lists the flag that was added last at the top of the help, so add them in reverse.
        for name, option in reversed(OPTIONS.items()):
            if name not in excluded and not option.alias_of:
                command = _flag(name, option)(command)
        return command

    return add
