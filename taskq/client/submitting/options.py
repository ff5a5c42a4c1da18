"""Declares the options of a task, each with its type, help text, default and protocol name.

`Client.submit`, `TaskSpec`, `App.task`, `Task.options`, schedules, the command line and the
reference all take their options from here. `taskq/app/options.py` adds the options that only an app
has.

The oldest options are fields of the `SubmitTask` command. All others are sent as terms, which are
named strings attached to the task. A new option must be a term; CONTRIBUTING.md explains how to add
one. In each declaration below, `wire` is the name of the field or term.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from taskq.client.calls.moment import Duration, duration_ms, wall_ms
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.submitting.keywords import Option, keywords, option, options_of, unconverted
from taskq.client.submitting.terms import (
    as_count,
    as_flag,
    as_label,
    as_names,
    as_rate,
    as_tags,
    as_text,
)
from taskq.commands import SubmitTask
from taskq.fields import Duration as DurationField
from taskq.fields import ListOf
from taskq.limits import (
    BACKOFF_MAX_MS_DEFAULT,
    BACKOFF_MS_DEFAULT,
    MAX_RETRIES_DEFAULT,
    PRIORITY_DEFAULT,
)
from taskq.messages.terms import RULES, read_tags, read_terms
from taskq.primitives.exact import exact
from taskq.typed.lazy_text import items_evaluated

PRIORITIES = {"high": 255, "normal": PRIORITY_DEFAULT, "low": 50}


def _priority(value: object, name: str) -> int:
    """Converts a priority, which is a number or a name such as "high", to a number."""
    value = exact(value)
    if type(value) is int:
        return value
    if isinstance(value, str) and value in PRIORITIES:
        return PRIORITIES[value]
    raise ValueError(f"{name}: must be {', '.join(PRIORITIES)} or 0 to 255, not {value!r}")


def _backoff(value: Duration | bool, name: str) -> int:
    """Converts a backoff to milliseconds. True selects the default, as it does in Celery."""
    return BACKOFF_MS_DEFAULT if value is True else duration_ms(value, name)


def _time_limit(value: Duration, name: str) -> int:
    """Converts a time limit to milliseconds. It refuses 0, which as a term would mean no limit."""
    milliseconds = duration_ms(value, name)
    if not milliseconds:
        raise ValueError(f"{name}: must be longer than 0; pass None for no limit")
    return milliseconds


class _DefaultRetries(int):
    """The default of `max_retries`. Its identity distinguishes it from a 3 that the user passes.

    That matters for a task with `at_most_once`, which is retried only if the user asks for it.
    Specs and commands hold a plain `int` in its place.
    """

    __slots__ = ()


DEFAULT_RETRIES: int = _DefaultRetries(MAX_RETRIES_DEFAULT)


# fmt: off
@keywords
class TaskOptions:
    """Options that may be the same for every submit of a task."""

    __slots__ = ()

    priority: str | int = option(
        "high (255), normal (150), low (50), or 0 to 255. Higher priorities start first.",
        default="normal", wire="priority", convert=_priority, flag="--priority P")
    ttl: Duration | None = option(
        "The task expires after waiting this long. Time spent running does not count.",
        default=None, wire="ttl_ms", convert=duration_ms)
    run_timeout: Duration | None = option(
        "How long one run may take. A longer run is a failed attempt.",
        default=None, wire="timeout_ms", convert=duration_ms)
    max_retries: int = option(
        "How many times the task is retried after its first run. The default is 0 for a task that"
        " runs at most once.",
        default=DEFAULT_RETRIES, wire="max_retries")
    at_most_once: bool = option(
        "Whether a crash or a lost worker makes the task a dead letter, instead of running it"
        " again. Not for workflows.",
        default=False, wire="at_most_once", convert=as_flag)
    backoff: Duration = option(
        "The delay before the first retry. It doubles with each retry.",
        default=BACKOFF_MS_DEFAULT / 1000, wire="backoff_ms", convert=_backoff)
    backoff_max: Duration = option(
        "The longest delay before a retry.",
        default=BACKOFF_MAX_MS_DEFAULT / 1000, wire="backoff_max_ms", convert=duration_ms)
    keep_result: bool = option(
        "Whether the cluster stores the result.",
        default=True, wire="keep_result")
    unique: str | None = option(
        "A key for deduplication. Only one task in the queue can hold it at a time.",
        default=None, wire="unique", convert=as_text, flag="--unique KEY")
    unique_for: Duration | None = option(
        "A completed task keeps its unique key for this long, counted from its submission.",
        default=None, wire="unique_for_ms", convert=duration_ms)
    on_conflict: str | None = option(
        "What to do if another task holds the unique key: join (the default), refuse or replace.",
        default=None, wire="on_conflict", convert=as_text)
    debounce: Duration | None = option(
        "The task starts this long after the last submit with its key, and uses the last payload.",
        default=None, wire="debounce_ms", convert=duration_ms)
    debounce_max: Duration | None = option(
        "A debounced task starts at most this long after the first submit.",
        default=None, wire="debounce_max_ms", convert=duration_ms)
    lane: str | int | None = option(
        "The task's tenant. The lanes of a queue get fair shares of its workers' time.",
        default=None, wire="lane", convert=as_label)
    lane_concurrency: int | None = option(
        "How many tasks of the lane may run at once.",
        default=None, wire="lane_concurrency", convert=as_count)
    lane_rate: str | float | None = option(
        "How many tasks of the lane may start in any period, such as 10/s or 500/m.",
        default=None, wire="lane_rate", convert=as_rate, flag="--lane-rate RATE")
    limits: Sequence[str] | None = option(
        "The rate and concurrency limits that the task counts against.",
        default=None, wire="limits", convert=as_names, flag="--limit NAME")
    until_end: bool = option(
        "Whether the task keeps its slot in its lane and limits through retries and waits.",
        default=False, wire="until_end", convert=as_flag)
    notify: str | None = option(
        "The URL of a webhook that is called when the task ends.",
        default=None, wire="notify", convert=as_text, flag="--notify URL")
    tags: Sequence[str] | None = option(
        "Short labels by which a search can find the task, such as order_id:4711.",
        default=None, wire="tags", convert=as_tags, flag="--tag TAG")
    keep_args: bool = option(
        "Whether the cluster keeps the arguments after the task has ended.",
        default=False, wire="keep_args", convert=as_flag)
    total_timeout: Duration | None = option(
        "The task becomes a dead letter this long after it was first due. All runs and waits"
        " count.",
        default=None, wire="total_timeout_ms", convert=_time_limit)


@keywords
class SubmitOptions(TaskOptions):
    """Adds the options that apply to a single submit. The `App.task` decorator lacks these."""

    __slots__ = ()

    delay: Duration | None = option(
        "The task does not start before this much cluster time has passed.",
        default=None, wire="delay_ms", convert=duration_ms)
    run_at: datetime | None = option(
        "The task does not start before this date, which must have a time zone.",
        default=None, wire="run_at_wall_ms", convert=wall_ms)
    at: datetime | None = option(
        default=None, alias_of="run_at", convert=wall_ms)
    headers: Mapping[str, str] | None = option(
        "Names and values that the worker gets with the task.",
        default=None, wire="headers", convert=lambda value, _: dict(value or ()),
        flag="--header NAME=VALUE")
    task_id: TaskIdLike | None = option(
        "The id of the task. A second submit with the same id creates no second task.",
        default=None, wire="id", convert=lambda value, _: task_id_bytes(value), flag="--id UUID")
# fmt: on


# The options that delay the start of a task.
DELAYS = ("delay", "run_at", "at", "debounce")
OPTIONS = options_of(SubmitOptions)
# Maps the name of each term to the name of its option.
OPTION_OF_TERM = {
    declared.wire: name
    for name, declared in OPTIONS.items()
    if not declared.alias_of and declared.wire not in SubmitTask._fields
}

# Check at import time that these options match the protocol's terms, which are the keys of `RULES`.
_terms_without_option = RULES.keys() - OPTION_OF_TERM
for _term in _terms_without_option:
    raise TypeError(
        f"taskq/client/submitting/options.py: add an option with wire={_term!r} to TaskOptions"
    )
for _term, _name in OPTION_OF_TERM.items():
    if _term not in RULES:
        raise TypeError(
            f"taskq/messages/terms.py: add the term that the option {_name} names in `wire`"
        )
    if OPTIONS[_name].convert is unconverted:
        raise TypeError(
            f"taskq/client/submitting/options.py: {_name} needs `convert`, like other terms"
        )


def options_in(terms: Mapping[str, str]) -> dict[str, Any]:
    """Converts a task's stored terms back to the options of a submit, in the order of `RULES`.

    Durations become timedeltas. Terms that only a newer version knows are left out.
    """
    known = {term: text for term, text in terms.items() if term in RULES}
    options = {}
    for term, value in read_terms(known)._asdict().items():
        if not value:
            continue
        kind = RULES[term].kind
        if isinstance(kind, ListOf):
            value = read_tags(value)  # Every list is stored in the format of tags.
        elif isinstance(kind, DurationField):
            value = timedelta(milliseconds=value)
        options[OPTION_OF_TERM[term]] = value
    return options


def flag_of(name: str) -> str:
    """Returns the command-line flag for an option, such as --run-at."""
    flag, _, _placeholder = OPTIONS[name].flag.partition(" ")
    return flag or "--" + name.replace("_", "-")


def normalized(passed: Mapping[str, Any], table: Mapping[str, Option]) -> dict[str, Any]:
    """Returns a copy of the options with main names for aliases, and strings for lazy text.

    Raises TypeError or ValueError if an alias has an invalid value, or if both names are set.
    """
    options = {name: items_evaluated(value) for name, value in passed.items()}
    for name in passed:
        if name not in table or not table[name].alias_of:
            continue
        main = table[name].alias_of
        value = options.pop(name)
        if value is None:
            options.setdefault(main, None)
        elif options.get(main) is None:
            table[name].convert(value, name)  # Validate now, so that an error names the alias.
            options[main] = value
        else:
            raise TypeError(f"{name}: is another name for {main}; pass only one of them")
    return options
