"""Warnings for timings that are valid, but most likely do not mean what their author wanted."""

from __future__ import annotations

import re
from collections.abc import Iterator

from taskq.cron.dialects import FIELDS, WEEKDAYS, Field
from taskq.text.duration import duration_text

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


def quartz_warning(number: int) -> str:
    """For a line of seven fields with this weekday. It may move a schedule that is stored."""
    quartz, cron = WEEKDAYS[(number - 1) % 7].title(), WEEKDAYS[number % 7].title()
    return (
        f"With seven fields, weekdays count as in Quartz: {number} is {quartz}, not {cron} as in"
        " cron and taskq 0.3.0. Write weekdays as names, such as MON or FRIL."
    )


def interval_warnings(every_ms: int, timezone: str, *, has_dates: bool) -> Iterator[str]:
    """`has_dates`: the schedule has a start or an end, which are shown in its time zone. With an
    interval that divides an hour, that is a reason to give one."""
    if timezone != "UTC" and not (has_dates and _HOUR_MS % every_ms == 0):
        yield (
            f"every means exactly {duration_text(every_ms / 1000)} between runs and ignores the"
            f" timezone, so their time of day moves if the clocks of {timezone} change. For a fixed"
            " time of day, write cron, such as '0 9 * * *'."
        )
