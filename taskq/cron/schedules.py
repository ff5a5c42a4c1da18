"""Interprets the timing in a `PutSchedule`, the command that creates or updates a schedule.

Clients and the cluster's leader both use this module, so that they read a timing in the same way.
The module also refuses or warns about timings that probably do not mean what the user intended.
"""

import re
from collections.abc import Iterable, Iterator

from taskq.cron.dialects import FIELDS, WEEKDAYS, Field, translate
from taskq.cron.due_times import Timing
from taskq.messages.schedules import EVERY_MS_MIN, PutSchedule
from taskq.registry import MESSAGE_OF
from taskq.text.duration import duration_text

_HOUR_MS = 3_600_000
# Matches "*/45", "5/45", "5-50/45" and "JAN/18".
_STEP = re.compile(r"(?:\*|(\w+)(?:-(\w+))?)/(?P<step>[0-9]+)")
# For each cron field: the period after which its count restarts, and its suffix in a duration.
_PERIODS = {
    "second": ("minute", "s"),
    "minute": ("hour", "m"),
    "hour": ("day", "h"),
    "day": ("month", "d"),
    "month": ("year", ""),
    "weekday": ("week", "d"),
}


def canonical(put: PutSchedule) -> PutSchedule:
    """Returns the command with its cron line translated from another tool's syntax to taskq's.

    Raises ValueError if the line cannot be translated, or conflicts with the command's other
    fields.
    """
    line = translate(put.cron)
    if line.cron.split() == put.cron.split():
        return put
    if line.every and put.every_ms is not None:
        raise ValueError("cron, every: specify exactly one of them")
    if line.every_ms is not None and line.every_ms < EVERY_MS_MIN:
        raise ValueError(f"cron: the interval must be at least {EVERY_MS_MIN} ms, not {line.every}")
    # "UTC" is the default of `put.timezone`, so a zone in the cron line may override it.
    if line.timezone and put.timezone.lower() not in ("utc", line.timezone.lower()):
        text = (
            f"cron specifies {line.timezone}, and timezone is {put.timezone}. Specify only one of"
            " them"
        )
        raise ValueError(f"timezone: {text}")
    every_ms = line.every_ms if line.every else put.every_ms
    timezone = put.timezone
    if timezone == "UTC" and line.timezone:
        timezone = line.timezone
    translated = put._replace(cron=line.cron, every_ms=every_ms, timezone=timezone)
    # `_replace` checks nothing, so pass the new fields through the protocol's parser.
    validated: PutSchedule = MESSAGE_OF[PutSchedule].parse(list(translated))
    return validated


def timing_of(put: PutSchedule, now: int) -> Timing:
    """Returns the timing of a new schedule that is created at `now`, in Unix milliseconds."""
    # Intervals are counted from the anchor. A cron expression does not need one.
    start = put.start_wall_ms or now
    anchor = 0 if put.cron else start
    return Timing(put.cron, put.every_ms, put.timezone, put.start_wall_ms, put.end_wall_ms, anchor)


def timing_warnings(timing: Timing) -> list[str]:
    """Returns warnings about likely mistakes in a timing. No time zone data is loaded."""
    if timing.every_ms is None:
        return list(cron_warnings(timing.cron))
    has_dates = bool(timing.start or timing.end)
    return list(_interval_warnings(timing.every_ms, timing.timezone, has_dates=has_dates))


def put_warnings(written: PutSchedule) -> list[str]:
    """Returns the warnings for a valid command whose cron line has not been translated yet."""
    line = translate(written.cron)
    warnings = []
    if line.quartz_weekday:
        warnings.append(_quartz_warning(line.quartz_weekday))
    timing = timing_of(canonical(written), now=0)  # The warnings do not depend on `now`.
    return warnings + timing_warnings(timing)


def cron_warnings(cron: str) -> Iterator[str]:
    """Yields the warnings for a cron expression that is already in taskq's syntax."""
    texts = cron.split()
    for field, text in _fields_of(cron):
        if warning := _step_warning(field, text):
            yield warning
    if len(texts) == 6:
        # With six fields, a weekday number is ambiguous. The Quartz scheduler numbers weekdays
        # differently, and some tools put the seconds last. The 2 in "MON#2" or "MON/2" is no
        # weekday, so the pattern skips it.
        number = re.search(r"(?<![#0-9])(?<![A-Za-z]/)[0-9]+", texts[-1])
        if number:
            yield _six_fields_warning(texts, int(number[0]))


def check_steps(cron: str) -> None:
    """Raises ValueError for a step that is larger than its field, such as every 48 hours.

    Stored schedules may have such a step, so check only new timings. A step in a list is allowed,
    because "*/100,1-7" is the known way to require both the day and the weekday.
    """
    for field, text in _fields_of(cron):
        match = _STEP.fullmatch(text)
        if match and int(match["step"]) > len(field.values):
            raise ValueError(f"cron: {_step_warning(field, text).removesuffix('.')}")


def _fields_of(cron: str) -> Iterable[tuple[Field, str]]:
    """Pairs each field with its text. A word such as "@daily" has no fields."""
    texts = cron.split()
    if len(texts) not in (5, 6):
        return ()
    # The slice leaves out the seconds if the expression has only five fields.
    return zip(FIELDS[-len(texts) :], texts, strict=True)


def _step_warning(field: Field, text: str) -> str:
    """Returns a warning if a step is too large for its field, or else "".

    For example, "*/45" in the minute field means minutes 0 and 45, not every 45 minutes.
    """
    match = _STEP.fullmatch(text)
    if match is None:
        return ""
    range_start, range_end, step_text = match.groups()
    step = int(step_text)
    size = len(field.values)
    # "*/60" really is every 60 minutes. But "*/31" is not every 31 days, because months vary.
    is_exact = step == size and field.unit != "day"
    if field.unit == "weekday" or range_end is not None:
        # With weekdays or an explicit range, a large step is probably deliberate.
        step_max = size
    else:
        # A step above half of the field's size gives uneven gaps, and is usually a mistake.
        step_max = size // 2
    if is_exact or step <= step_max:
        return ""
    first = field.number(range_start or "") or field.values.start
    later_values = range(first + step, field.values.stop, step)
    values = " and ".join(map(str, [first, *later_values]))
    period, unit = _PERIODS[field.unit]
    counted = "day" if field.unit == "weekday" else field.unit
    remedy = f" For that, write every='{step}{unit}' instead of cron." if unit else ""
    return (
        f"{text} means {field.unit} {values} of each {period}, not every {step} {counted}s: a step"
        f" starts again each {period}.{remedy}"
    )


def _six_fields_warning(texts: list[str], number: int) -> str:
    """Returns the warning for a six-field expression with `number` in its weekday field."""
    *other_fields, weekday = texts
    note = "With six fields, the first is the second and the last is the weekday"
    if 1 <= number <= 7 and "*" not in weekday:
        # Sunday is 0 or 7 in taskq, and 1 in Quartz. `WEEKDAYS` begins with Sunday.
        taskq_day = WEEKDAYS[number % 7].title()
        quartz_day = WEEKDAYS[number - 1].title()
        note += f": {number} is {taskq_day}, not {quartz_day} as in Quartz"
    moved = " ".join([weekday, *other_fields])
    return f"{note}. Write weekdays as names, such as MON. If {weekday} is a second: {moved!r}."


def _quartz_warning(number: int) -> str:
    """Returns the warning for a seven-field expression with `number` in its weekday field.

    The number is read as in Quartz, where 1 is Sunday. taskq 0.3.0 read 1 as Monday, so an upgrade
    may move an existing schedule to another day.
    """
    quartz = WEEKDAYS[(number - 1) % 7].title()
    cron = WEEKDAYS[number % 7].title()
    return (
        f"With seven fields, weekdays count as in Quartz: {number} is {quartz}, not {cron} as in"
        " cron and taskq 0.3.0. Write weekdays as names, such as MON or FRIL."
    )


def _interval_warnings(every_ms: int, timezone: str, *, has_dates: bool) -> Iterator[str]:
    """Yields a warning if an interval schedule has a time zone, which intervals ignore.

    `has_dates` is true if the schedule has a start or an end.
    """
    if timezone == "UTC":
        return
    if has_dates and _HOUR_MS % every_ms == 0:
        # The time zone may be meant only for the dates. Also, an interval that divides an hour
        # evenly keeps its times of day when the clocks change.
        return
    yield (
        f"every means exactly {duration_text(every_ms / 1000)} between runs and ignores the"
        f" timezone, so their time of day moves if the clocks of {timezone} change. For a fixed"
        " time of day, write cron, such as '0 9 * * *'."
    )
