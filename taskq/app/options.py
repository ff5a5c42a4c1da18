"""The options that an app adds to those in `taskq/client/submitting/options.py`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from taskq.app.keys import Lane, Tags, Unique
from taskq.client.calls.moment import Duration, duration_ms
from taskq.client.submitting.keywords import keywords, option, options_of, unexpected
from taskq.client.submitting.options import SubmitOptions, TaskOptions, without_aliases
from taskq.functions.output import kept_level
from taskq.functions.rules import Rules, exceptions
from taskq.limits import BATCH_COUNT_MAX
from taskq.primitives.exact import exact

# Long enough for several claims, and too short for a person to mind.
BATCH_WAIT_SECS = 0.2


@keywords
class AppOptions(TaskOptions):
    """What both `App.task` and `Task.options` take."""

    timeout: Duration | None = option(default=None, alias_of="run_timeout", convert=duration_ms)
    soft_timeout: Duration | None = option(
        "After this time `SoftTimeout` is raised in the run, which may catch it.", default=None
    )
    hide_args: bool = option(
        "Only workers get the arguments; `taskq status` does not show them.", default=False
    )
    unique: Unique | None = option(  # type: ignore[assignment]
        "In an app also True (all arguments), a list of argument names, or a function of the"
        " arguments; the app's carried variables are then part of the key. In the decorator, a"
        " string is the name of an argument.",
        default=None,
    )
    lane: Lane | None = option(  # type: ignore[assignment]
        "In an app also a function of the arguments. In the decorator, a string is the name of an"
        " argument.",
        default=None,
    )
    tags: Tags | None = option(  # type: ignore[assignment]
        "In an app, the name of an argument stands for `name:value`, and a function of the"
        " arguments for what it returns. In the decorator, any other tag must have a colon."
        " `options` adds to the task's tags.",
        default=None,
    )


# The signature and docstring of `Task.options`.
@keywords
class CallOptions(AppOptions, SubmitOptions):
    """The same task with other [options](reference.md#options-of-a-task). Those that are left
    out keep their values. None also clears the options that depend on the one it is given for.

    `timeout` is another name for `run_timeout`, the limit of one run; `at` for `run_at`.

    Raises TypeError or ValueError, naming the option.
    """

    queue: str = option("The queue of the task. By default that of the app.", default="")
    step: str | None = option(
        "In a workflow, the name of the step that a submit makes; by default that of the task.",
        default=None,
    )


@keywords
class DecoratorOptions(AppOptions):
    """The keywords of `App.task`."""

    name: str | None = option(
        'The name by which workers find the function; by default "module.function". Set it if the'
        " function may move to another module.",
        default=None,
    )
    queue: str | None = option(default=None)
    codec: str | None = option('"json" or "msgpack". By default that of the app.', default=None)
    raw: bool = option("The function takes and returns bytes.", default=False)
    retry_on: type[BaseException] | Sequence[type[BaseException]] | None = option(
        "Only these exceptions are retried. After others the task is a dead letter.", default=None
    )
    give_up_on: type[BaseException] | Sequence[type[BaseException]] = option(
        "These exceptions are never retried.", default=()
    )
    keep_logs: bool | str | int | None = option(
        'Keep what a run logs [with the task](output.md#kept-logs). A level such as "WARNING" keeps'
        " only records from that level on. By default that of the app.",
        default=None,
    )
    batch_wait: Duration | None = option(
        f"How long a worker waits for a batch to fill; by default {BATCH_WAIT_SECS} s.",
        default=None,
    )


@keywords
class BatchOptions(DecoratorOptions):
    """With `batch`, a submit does not have the arguments of the function."""

    batch: int | None = option(
        "Each submit has one argument, and the function gets a list of at most this many.",
        default=None,
    )


_DECORATOR = options_of(BatchOptions)


def decorator_options(given: Mapping[str, Any], queue: str) -> dict[str, Any]:
    """All options of `App.task`, with their defaults and without aliases. `queue` is the app's.
    Raises TypeError or ValueError."""
    for name in given.keys() - _DECORATOR:
        raise unexpected("App.task", name)
    defaults = {name: one.default for name, one in _DECORATOR.items() if not one.alias_of}
    options = defaults | without_aliases(given, _DECORATOR)
    return options | {"queue": queue} if options["queue"] is None else options


def run_rules(given: Mapping[str, Any], log_level: int = 0) -> Rules:
    """The options that a worker applies. `log_level` is the app's. Raises TypeError or ValueError,
    naming the argument."""
    retry_on, batch, wait = given["retry_on"], exact(given["batch"]), given["batch_wait"]
    if batch is None:
        if wait is not None:
            raise ValueError("batch_wait: requires batch")
    elif type(batch) is not int or not 1 <= batch <= BATCH_COUNT_MAX:
        raise ValueError(f"batch: must be an integer from 1 to {BATCH_COUNT_MAX}, not {batch!r}")
    elif wait is None:
        wait = BATCH_WAIT_SECS
    return Rules(
        retry_on=None if retry_on is None else exceptions("retry_on", retry_on),
        give_up_on=exceptions("give_up_on", given["give_up_on"]),
        soft_timeout_ms=part_ms(given["soft_timeout"], "soft_timeout", given["run_timeout"]),
        metered_in=given["queue"] if given["limits"] or given["lane"] is not None else "",
        batch=batch or 0,
        batch_wait_ms=part_ms(wait, "batch_wait", given["run_timeout"]),
        log_level=log_level if given["keep_logs"] is None else kept_level(given["keep_logs"]),
    )


def part_ms(part: Duration | None, name: str, timeout: Duration | None) -> int:
    """A time that must end before the time limit of the run; 0 for None."""
    length_ms = 0 if part is None else duration_ms(part, name)
    if length_ms and timeout is not None and length_ms >= duration_ms(timeout, "run_timeout"):
        raise ValueError(f"{name}: must be shorter than timeout ({timeout}), not {part}")
    return length_ms
