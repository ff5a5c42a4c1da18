"""Reads the timing of a `PutSchedule`, in the same way for clients and for the leader."""

from __future__ import annotations

from taskq.cron.dialects import translate
from taskq.cron.due_times import Timing
from taskq.cron.misreadings import cron_warnings, interval_warnings, quartz_warning
from taskq.messages.schedules import EVERY_MS_MIN, PutSchedule
from taskq.registry import MESSAGE_OF
from taskq.text.duration import duration_warning


def canonical(put: PutSchedule) -> PutSchedule:
    """The schedule with its cron line translated. Raises ValueError."""
    line = translate(put.cron)
    if line.cron.split() == put.cron.split():
        return put
    if line.every and put.every_ms is not None:
        raise ValueError("cron, every: specify exactly one of them")
    if line.every_ms is not None and line.every_ms < EVERY_MS_MIN:
        raise ValueError(f"cron: the interval must be at least {EVERY_MS_MIN} ms, not {line.every}")
    if line.timezone and put.timezone.lower() not in ("utc", line.timezone.lower()):
        text = (
            f"cron specifies {line.timezone}, and timezone is {put.timezone}. Specify only one of"
            " them"
        )
        raise ValueError(f"timezone: {text}")
    translated: PutSchedule = MESSAGE_OF[PutSchedule].parse(
        list(
            put._replace(
                cron=line.cron,
                every_ms=line.every_ms if line.every else put.every_ms,
                timezone=put.timezone if put.timezone != "UTC" else line.timezone or "UTC",
            )
        )
    )
    return translated


def timing_of(put: PutSchedule, now: int) -> Timing:
    """When a schedule is due that is put now for the first time."""
    anchor = 0 if put.cron else put.start_wall_ms or now
    return Timing(put.cron, put.every_ms, put.timezone, put.start_wall_ms, put.end_wall_ms, anchor)


def timing_warnings(timing: Timing) -> list[str]:
    """What a timing means, if that is probably not what was wanted. Reads no time zone data."""
    if timing.every_ms is None:
        return list(cron_warnings(timing.cron))
    has_dates = bool(timing.start or timing.end)
    return list(interval_warnings(timing.every_ms, timing.timezone, has_dates=has_dates))


def put_warnings(written: PutSchedule) -> list[str]:
    """The same for a valid schedule as it was written."""
    line = translate(written.cron)
    found = [duration_warning(line.every)]
    if line.quartz_weekday:
        found.append(quartz_warning(line.quartz_weekday))
    return [*filter(None, found), *timing_warnings(timing_of(canonical(written), 0))]
