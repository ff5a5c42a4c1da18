"""Reads the timing of a `PutSchedule`, in the same way for clients and for the leader, and warns of
timings that are valid, but most likely do not mean what their author wanted.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from taskq.cron.dialects import FIELDS, WEEKDAYS, Field, translate
from taskq.cron.due_times import Timing
from taskq.messages.schedules import EVERY_MS_MIN, PutSchedule
from taskq.registry import MESSAGE_OF
from taskq.text.duration import duration_text, duration_warning

_HOUR_MS = 3_600_000
# For each field: the period in which it starts again, and the unit of a duration.
_PERIODS = {
    "second": ("minute", "s"),
    "minute": ("hour", "m"),
    "hour": ("day", "h"),
    "day": ("month", "d"),
    "month": ("year", ""),
    "weekday": ("week", "d"),
}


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
    return list(_interval_warnings(timing.every_ms, timing.timezone, has_dates=has_dates))


def put_warnings(written: PutSchedule) -> list[str]:
    """The same for a valid schedule as it was written."""
    line = translate(written.cron)
    found = [duration_warning(line.every)]
    if line.quartz_weekday:
        found.append(_quartz_warning(line.quartz_weekday))
    return [*filter(None, found), *timing_warnings(timing_of(canonical(written), 0))]


def cron_warnings(cron: str) -> Iterator[str]:
    """For an expression as it is stored."""
    texts = cron.split()
    if len(texts) not in (5, 6):
        return
    for field, text in zip(FIELDS[-len(texts) :], texts, strict=True):
        if warning := _step_warning(field, text):
            yield warning
    if len(texts) == 6 and (number := re.search(r"(?<![#0-9])(?<![A-Za-z]/)[0-9]+", texts[5])):
        yield _six_fields_warning(texts, int(number[0]))


def _step_warning(field: Field, text: str) -> str:
    """A step that does not fit twice into its field gives one or two values in each period."""
    found = re.fullmatch(r"(?:\*|([0-9]+)(?:-([0-9]+))?)/([0-9]+)", text)
    if found is None:
        return ""
    step, size = int(found[3]), len(field.values)
    # */60 is once an hour, as it says. Months differ in length, and weekdays are named by steps.
    is_exact = step == size and field.unit != "day"
    if is_exact or step <= (size if field.unit == "weekday" or found[2] else size // 2):
        return ""
    first = int(found[1] or field.values.start)
    values = " and ".join(map(str, range(first, max(field.values.stop, first + 1), step)))
    period, unit = _PERIODS[field.unit]
    counted = "day" if field.unit == "weekday" else field.unit
    remedy = f" For that, write every='{step}{unit}' instead of cron." if unit else ""
    return (
        f"{text} means {field.unit} {values} of each {period}, not every {step} {counted}s: a step"
        f" starts again each {period}.{remedy}"
    )


def _six_fields_warning(texts: list[str], number: int) -> str:
    means = "With six fields, the first is the second and the last is the weekday"
    if 1 <= number <= 7 and "*" not in texts[5]:
        ours, quartz = WEEKDAYS[number % 7].title(), WEEKDAYS[number - 1].title()
        means += f": {number} is {ours}, not {quartz} as in Quartz"
    moved = " ".join([texts[5], *texts[:5]])
    return f"{means}. Write weekdays as names, such as MON. If {texts[5]} is a second: {moved!r}."


def _quartz_warning(number: int) -> str:
    """For a line of seven fields with this weekday. It may move a schedule that is stored."""
    quartz, cron = WEEKDAYS[(number - 1) % 7].title(), WEEKDAYS[number % 7].title()
    return (
        f"With seven fields, weekdays count as in Quartz: {number} is {quartz}, not {cron} as in"
        " cron and taskq 0.3.0. Write weekdays as names, such as MON or FRIL."
    )


def _interval_warnings(every_ms: int, timezone: str, *, has_dates: bool) -> Iterator[str]:
    """`has_dates`: the schedule has a start or an end, which are shown in its time zone. With an
    interval that divides an hour, that is a reason to give one."""
    if timezone != "UTC" and not (has_dates and _HOUR_MS % every_ms == 0):
        yield (
            f"every means exactly {duration_text(every_ms / 1000)} between runs and ignores the"
            f" timezone, so their time of day moves if the clocks of {timezone} change. For a fixed"
            " time of day, write cron, such as '0 9 * * *'."
        )
