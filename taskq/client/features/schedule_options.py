"""Makes the `PutSchedule` that goes on the wire from the arguments of a caller."""

from __future__ import annotations

import time
from datetime import datetime, tzinfo
from typing import Literal, Protocol, TypedDict

from taskq.client.calls.moment import Duration, duration_ms, outside_range, wall_ms
from taskq.client.submission import TaskSpec
from taskq.cron.due_times import check_cron, zone_of
from taskq.cron.schedules import canonical, put_warnings, timing_of
from taskq.messages.schedules import GRACE_MS_DEFAULT, PutSchedule, check_schedule
from taskq.primitives.exact import all_exact, exact
from taskq.registry import MESSAGE_OF
from taskq.text.duration import duration_warning, parse_duration
from taskq.text.spelling import plain
from taskq.warning import warn_caller

# The options of a submit that the task of a schedule cannot have.
SET_BY_SCHEDULE = ("delay", "run_at", "at", "task_id")


class ScheduleOptions(TypedDict, total=False):
    """When a schedule is due; see `Schedules.put`."""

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
    """A task of an app whose function needs no arguments."""

    def s(self) -> TaskSpec:
        """What is submitted."""


def spec_of(task: TaskSpec | WithoutArguments) -> TaskSpec:
    """What a schedule submits. Raises TypeError."""
    if isinstance(task, TaskSpec):
        return task
    if not hasattr(task, "s"):
        raise TypeError(
            f"task: must be a task of an app, task.s(arguments) or a TaskSpec, not {task!r}"
        )
    return task.s()


def put_command(name: str, spec: TaskSpec, options: ScheduleOptions) -> PutSchedule:
    """Raises TypeError or ValueError, naming the schedule and the option; InvalidRequest for the
    task. Warns of options that are easily misread."""
    try:
        written = _with_options(_with_task(name, spec), options)
        written = PutSchedule(*all_exact(list(written)))
        MESSAGE_OF[PutSchedule].parse(list(written))
        command = canonical(written)
        command = command._replace(timezone=zone_name(command.timezone))
        check_schedule(command)
        check_cron(command.cron, command.timezone)
        now = int(time.time() * 1000)
        if why := timing_of(command, now).why_never(now):
            raise ValueError(why)
    except TypeError as error:
        raise TypeError(f"schedule {name}: {error}") from None
    except ValueError as error:
        raise ValueError(f"schedule {name}: {error}") from None
    durations = (options.get("every"), options.get("jitter"), options.get("grace"))
    warnings = [duration_warning(one) for one in durations if isinstance(one, str)]
    for text in filter(None, [*warnings, *put_warnings(written)]):
        warn_caller(f"Schedule {name}: {text}")
    return command


def _with_task(name: str, spec: TaskSpec) -> PutSchedule:
    if any(getattr(spec, option) for option in SET_BY_SCHEDULE):
        raise ValueError("its task cannot have a delay, a date or an id: the schedule sets these")
    submit = spec.command()._asdict()
    shared = {field: submit[field] for field in submit.keys() & PutSchedule._fields}
    return PutSchedule(**{**shared, "name": name, "task": spec.name})


def _with_options(command: PutSchedule, options: ScheduleOptions) -> PutSchedule:
    known = ScheduleOptions.__annotations__
    if unknown := sorted(options.keys() - known):
        raise TypeError(f"{unknown[0]}: unknown option; the options are {', '.join(known)}")
    cron, every = options.get("cron") or "", options.get("every")
    start, end = options.get("start"), options.get("end")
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
    if isinstance(value, str):
        try:
            value = parse_duration(plain(value))
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from None
    milliseconds = duration_ms(value, name)
    if why := outside_range(milliseconds, name, PutSchedule, f"{name}_ms"):
        raise ValueError(why)
    return milliseconds


def zone_name(zone: str | tzinfo) -> str:
    """The name as the tables spell it: "america/new york" is America/New_York."""
    name = plain(str(exact(zone))).replace(" ", "_")
    try:
        zone_of(name)
    except ValueError:
        from zoneinfo import available_timezones

        return {one.lower(): one for one in available_timezones()}.get(name.lower(), name)
    return name
