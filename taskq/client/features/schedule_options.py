"""Validates the arguments of `Schedules.put`, and builds the `PutSchedule` command from them."""

import time
from datetime import datetime, tzinfo
from typing import Literal, Protocol, TypedDict

from taskq.client.calls.moment import Duration, duration_ms, outside_range, wall_ms
from taskq.client.submission import TaskSpec, passed_of
from taskq.client.submitting.marks import marked
from taskq.cron.due_times import check_cron, zone_of
from taskq.cron.schedules import canonical, check_steps, put_warnings, timing_of
from taskq.messages.schedules import GRACE_MS_DEFAULT, PutSchedule, check_schedule
from taskq.primitives.exact import all_exact, exact
from taskq.registry import MESSAGE_OF
from taskq.text.duration import parse_duration
from taskq.text.spelling import plain
from taskq.warning import warn_caller

# The schedule sets the start time and id of each task, so the user may not pass these options.
SET_BY_SCHEDULE = ("delay", "run_at", "at", "task_id")


class ScheduleOptions(TypedDict, total=False):
    """The options that decide when a schedule submits its task; see `Schedules.put`."""

    cron: str | None
    every: Duration | str | None
    timezone: str | tzinfo
    start: datetime | None
    end: datetime | None
    jitter: Duration | str
    overlap: Literal["all", "skip", "queue", "cancel"]
    catch_up: Literal["last", "all", "none"]
    grace: Duration | str


class WithoutArguments(Protocol):
    """An app's task that can be called without arguments."""

    def s(self) -> TaskSpec:
        """Describes a call of the task, without arguments and without submitting it."""


def spec_of(task: TaskSpec | WithoutArguments) -> TaskSpec:
    """Converts the `task` argument to a `TaskSpec`. Raises TypeError if it is not a task."""
    if isinstance(task, TaskSpec):
        return task
    if not hasattr(task, "s"):
        raise TypeError(
            f"task: must be a task of an app, task.s(arguments) or a TaskSpec, not {task!r}"
        )
    return task.s()


def put_command(name: str, spec: TaskSpec, options: ScheduleOptions) -> PutSchedule:
    """Builds the command that creates or changes a schedule.

    It warns about options that are easy to misunderstand. Raises TypeError or ValueError if an
    option is invalid, and InvalidRequest if the task is invalid.
    """
    try:
        requested = _with_options(_with_task(name, spec), options)
        # Replace instances of subclasses, such as enum members, by plain strings and integers.
        requested = PutSchedule(*all_exact(list(requested)))
        MESSAGE_OF[PutSchedule].parse(list(requested))  # Validates the fields.
        command = canonical(requested)  # Translates the cron syntax of other tools.
        # Normalize the time zone again, because it may now come from the cron expression.
        command = command._replace(timezone=zone_name(command.timezone))
        check_schedule(command)
        check_cron(command.cron, command.timezone)
        check_steps(command.cron)
        now_ms = int(time.time() * 1000)
        never_due_reason = timing_of(command, now_ms).why_never(now_ms)
        if never_due_reason:
            raise ValueError(never_due_reason)
    except TypeError as error:
        raise TypeError(f"schedule {name}: {error}") from None
    except ValueError as error:
        raise ValueError(f"schedule {name}: {error}") from None
    for text in put_warnings(requested):
        warn_caller(f"Schedule {name}: {text}")
    return command


def _with_task(name: str, spec: TaskSpec) -> PutSchedule:
    """Returns a command that has the schedule's name and task, but no timing yet."""
    if any(getattr(spec, option) for option in SET_BY_SCHEDULE):
        raise ValueError("its task cannot have a delay, a date or an id: the schedule sets these")
    submit = spec.command()._asdict()
    # Copy the fields that a submit and a schedule have in common, such as the queue.
    fields = {field: submit[field] for field in submit.keys() & PutSchedule._fields}
    # In a schedule, `name` is the schedule's own name, and `task` is the name of the task.
    fields["name"] = name
    fields["task"] = spec.name
    return marked(PutSchedule(**fields), passed_of(spec))


def _with_options(command: PutSchedule, options: ScheduleOptions) -> PutSchedule:
    """Returns a copy of the command with the timing options filled in."""
    known = ScheduleOptions.__annotations__
    unknown = sorted(options.keys() - known)
    if unknown:
        raise TypeError(f"{unknown[0]}: unknown option; the options are {', '.join(known)}")
    cron = options.get("cron") or ""
    every = options.get("every")
    start = options.get("start")
    end = options.get("end")
    if not isinstance(cron, str):
        raise TypeError(f"cron: must be a string such as '30 2 * * *', not {cron!r}")
    return command._replace(
        cron=" ".join(plain(cron).split()),
        every_ms=None if every is None else _ms(every, "every"),
        timezone=zone_name(options.get("timezone", command.timezone)),
        start_wall_ms=None if start is None else wall_ms(start, "start"),
        end_wall_ms=None if end is None else wall_ms(end, "end"),
        jitter_ms=_ms(options.get("jitter", 0), "jitter"),
        overlap=options.get("overlap", command.overlap),
        catch_up=options.get("catch_up", command.catch_up),
        grace_ms=_ms(options.get("grace", GRACE_MS_DEFAULT / 1000), "grace"),
    )


def _ms(value: Duration | str, name: str) -> int:
    """Converts the option `name` to milliseconds. Its value may also be a string such as "5m"."""
    if isinstance(value, str):
        try:
            value = parse_duration(plain(value))
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None
    milliseconds = duration_ms(value, name)
    problem = outside_range(milliseconds, name, PutSchedule, f"{name}_ms")
    if problem:
        raise ValueError(problem)
    return milliseconds


def zone_name(zone: str | tzinfo) -> str:
    """Returns a time zone's official name, such as "America/New_York" for "america/new york"."""
    name = plain(str(exact(zone))).replace(" ", "_")
    try:
        zone_of(name)
    except ValueError:
        from zoneinfo import available_timezones

        by_lowercase = {official.lower(): official for official in available_timezones()}
        return by_lowercase.get(name.lower(), name)
    return name
