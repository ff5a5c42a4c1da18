"""Declares and validates the keywords of `App.task` and `Task.options`.

The signatures and the documentation of both methods are generated from the classes below. These
classes extend the client's options in `taskq/client/submitting/options.py`. For `unique`, `lane`
and `tags`, the description given here is appended to the client's description.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from taskq.app.keys import Lane, Tags, Unique
from taskq.client.calls.moment import Duration, duration_ms
from taskq.client.submitting.keywords import keywords, option, options_of, unexpected
from taskq.client.submitting.options import SubmitOptions, TaskOptions, normalized
from taskq.functions.output import kept_level
from taskq.functions.rules import Rules, exceptions
from taskq.limits import BATCH_COUNT_MAX
from taskq.primitives.exact import exact

# The default time that a worker waits for a batch of tasks to fill. The worker can fetch tasks
# several times in this period, yet a person will not notice the delay.
BATCH_WAIT_SECS = 0.2


@keywords
class AppOptions(TaskOptions):
    """The options that both `App.task` and `Task.options` accept."""

    timeout: Duration | None = option(default=None, alias_of="run_timeout", convert=duration_ms)
    soft_timeout: Duration | None = option(
        "After this time, `SoftTimeout` is raised in the task's function, which may catch it.",
        default=None,
    )
    hide_args: bool = option(
        "Only workers get the arguments; `taskq status` does not show them.", default=False
    )
    unique: Unique | None = option(  # type: ignore[assignment]
        "An app can also compute the key from the arguments. Pass True (for all arguments), a list"
        " of argument names, or a function of the arguments. A computed key includes the context"
        " variables in the app's `carry`. In the decorator, a string is the name of an argument.",
        default=None,
    )
    lane: Lane | None = option(  # type: ignore[assignment]
        "An app also accepts a function that computes the lane from the arguments. In the"
        " decorator, a string is the name of an argument.",
        default=None,
    )
    tags: Tags | None = option(  # type: ignore[assignment]
        "In an app, the name of an argument produces the tag `name:value`, and a function computes"
        " tags from the arguments. In the decorator, any other tag must contain a colon. Tags"
        " passed to `options` are added to the task's tags.",
        default=None,
    )


# This class provides the signature and the docstring of `Task.options`.
@keywords
class CallOptions(AppOptions, SubmitOptions):
    """Returns a copy of the task with different [options](reference/api/options.md).

    Omitted options keep their values. Setting an option to None also clears its dependent options.
    For example, `unique=None` clears `unique_for`.

    `timeout` is an alias of `run_timeout`, the time limit of one run. `at` is an alias of `run_at`.

    Raises TypeError or ValueError if an option is invalid.
    """

    queue: str = option("The queue of the task. The default is the app's queue.", default="")
    step: str | None = option(
        "In a workflow, the name of the step that records the submit. The default is the task's"
        " name.",
        default=None,
    )
    check_arguments: bool = option(
        "In a workflow, False declares that a child or an undo is the stored one, although a deploy"
        " has changed its arguments. The nth call gets the nth.",
        default=True,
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
    codec: str | None = option(
        '"json" or "msgpack". The default is the codec of the app.', default=None
    )
    raw: bool = option("The function takes and returns bytes.", default=False)
    retry_on: type[BaseException] | Sequence[type[BaseException]] | None = option(
        "Only these exceptions are retried. Any other exception makes the task a dead letter.",
        default=None,
    )
    give_up_on: type[BaseException] | Sequence[type[BaseException]] = option(
        "These exceptions are never retried.", default=()
    )
    keep_logs: bool | str | int | None = option(
        "Store each run's log records [with the task](guides/output.md#store-logs-with-a-task)."
        ' A level such as "WARNING" stores only records of at least that level.'
        " The default is set by the app.",
        default=None,
    )
    batch_wait: Duration | None = option(
        f"How long a worker waits for a batch to fill; by default {BATCH_WAIT_SECS} s.",
        default=None,
    )


@keywords
class BatchOptions(DecoratorOptions):
    """The keywords of `App.task`, including `batch`.

    This is a separate class for type checkers. With `batch`, `submit` takes one item while the
    function takes a list, so their signatures differ.
    """

    batch: int | None = option(
        "The largest number of tasks to process in one call. Each submit passes one argument, and"
        " the function receives a list of these arguments.",
        default=None,
    )


_DECORATOR_OPTIONS = options_of(BatchOptions)


def decorator_options(passed: Mapping[str, Any], queue: str) -> dict[str, Any]:
    """Returns all options of `App.task`, with defaults filled in and aliases resolved.

    `queue` is the app's default queue. Raises TypeError or ValueError.
    """
    for name in passed.keys() - _DECORATOR_OPTIONS:
        raise unexpected("App.task", name)
    defaults = {
        name: declared.default
        for name, declared in _DECORATOR_OPTIONS.items()
        if not declared.alias_of
    }
    options = defaults | normalized(passed, _DECORATOR_OPTIONS)
    if options["queue"] is None:
        options["queue"] = queue
    return options


def run_rules(options: Mapping[str, Any], log_level: int = 0) -> Rules:
    """Returns the options that a worker applies when it runs the task.

    `log_level` is the app's default for `keep_logs`. Raises TypeError or ValueError if an option is
    invalid.
    """
    retry_on = options["retry_on"]
    keep_logs = options["keep_logs"]
    batch = exact(options["batch"])
    batch_wait = options["batch_wait"]
    if batch is None:
        if batch_wait is not None:
            raise ValueError("batch_wait: requires batch")
    elif type(batch) is not int or not 1 <= batch <= BATCH_COUNT_MAX:
        raise ValueError(f"batch: must be an integer from 1 to {BATCH_COUNT_MAX}, not {batch!r}")
    elif batch_wait is None:
        batch_wait = BATCH_WAIT_SECS
    has_limit_or_lane = options["limits"] or options["lane"] is not None
    return Rules(
        retry_on=None if retry_on is None else exceptions("retry_on", retry_on),
        give_up_on=exceptions("give_up_on", options["give_up_on"]),
        soft_timeout_ms=part_ms(options["soft_timeout"], "soft_timeout", options["run_timeout"]),
        # Workers prefetch fewer tasks from a queue whose tasks have limits or lanes.
        metered_in=options["queue"] if has_limit_or_lane else "",
        batch=batch or 0,
        batch_wait_ms=part_ms(batch_wait, "batch_wait", options["run_timeout"]),
        log_level=log_level if keep_logs is None else kept_level(keep_logs),
    )


def part_ms(part: Duration | None, name: str, timeout: Duration | None) -> int:
    """Converts a duration that covers part of a run to milliseconds. None becomes 0.

    `name` is the option's name, such as "soft_timeout". Raises ValueError unless `part` is shorter
    than `timeout`, the time limit of the whole run.
    """
    length_ms = 0 if part is None else duration_ms(part, name)
    if length_ms and timeout is not None and length_ms >= duration_ms(timeout, "run_timeout"):
        raise ValueError(f"{name}: must be shorter than timeout ({timeout}), not {part}")
    return length_ms
