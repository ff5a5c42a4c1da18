"""Finds the times on a clock that a cron expression matches. It knows nothing of time zones.

`cronsim` reads the fields. Its own search walks from day to day and from second to second, which
takes milliseconds for a rare expression. This one takes a step for each month that is allowed.
"""

from __future__ import annotations

from bisect import bisect_left
from calendar import FRIDAY, monthrange
from datetime import datetime, timedelta
from functools import lru_cache

WORDS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
# Days of a month are bits: bit 1 is the first. These are five days, a week apart.
_WEEKLY = sum(1 << 7 * week for week in range(5))


class Effort:
    """Counts the work of searches, so that a caller can stop after a fixed amount. A step takes one
    to three microseconds."""

    def __init__(self) -> None:
        self.steps = 0


class Expression:
    """A cron expression. Raises ValueError that names the invalid field."""

    def __init__(self, cron: str) -> None:
        from cronsim import CronSim, CronSimError

        fields = WORDS.get(cron.strip().lower(), cron).split()
        try:
            read = CronSim(" ".join(fields), datetime.min)  # noqa: DTZ901 - only the fields are used
        except CronSimError as error:
            raise ValueError(
                f"cron: {str(error).lower()} in {cron!r}. Write minute, hour, day, month and"
                " weekday, such as '30 2 * * MON-FRI'"
            ) from None
        # Whether it names times of day, as opposed to a rhythm.
        self.is_fixed = not any(field.startswith("*") for field in fields[-5:-3])
        self._clock = [bytes(sorted(one)) for one in (read.hours, read.minutes, read.seconds)]
        self._months = bytes(sorted(read.months))
        self._needs_both = read.day_and
        self._days = sum(1 << day for day in read.days if day > 0)
        self._last_day = CronSim.LAST in read.days
        self._last_working_day = CronSim.LAST_WEEKDAY in read.days
        # (weekday, week of the month). Week 0 is each week, and a negative one the last.
        self._weekdays = [one if isinstance(one, tuple) else (one, 0) for one in read.weekdays]
        self._days_by_shape: dict[tuple[int, int], int] = {}

    def following(self, shown: datetime, last_year: int, effort: Effort) -> datetime | None:
        """The first match after `shown`, up to the end of `last_year`. Raises OverflowError at the
        end of the calendar."""
        start = shown + timedelta(seconds=1)
        for year in range(start.year, last_year + 1):
            for month in self._months:
                if (year, month) < (start.year, start.month):
                    continue
                effort.steps += 1
                days = self._days_of(year, month)
                if (year, month) == (start.year, start.month):
                    if days >> start.day & 1 and (time := self._time_from(start)):
                        return start.replace(hour=time[0], minute=time[1], second=time[2])
                    days &= -2 << start.day
                if days:
                    hour, minute, second = (values[0] for values in self._clock)
                    day = (days & -days).bit_length() - 1
                    return datetime(year, month, day, hour, minute, second)  # noqa: DTZ001 - a clock
        return None

    def _time_from(self, start: datetime) -> list[int] | None:
        """The first matching hour, minute and second of a day that is not before `start`."""
        now = [start.hour, start.minute, start.second]
        for at in (2, 1, 0):
            if all(now[before] in self._clock[before] for before in range(at)):
                values = self._clock[at]
                place = bisect_left(values, now[at] + (at < 2))
                if place < len(values):
                    return [*now[:at], values[place], *(one[0] for one in self._clock[at + 1 :])]
        return None

    def _days_of(self, year: int, month: int) -> int:
        shape = monthrange(year, month)
        if shape not in self._days_by_shape:
            by_day, by_weekday = self._by_day(*shape), self._by_weekday(*shape)
            days = by_day & by_weekday if self._needs_both else by_day | by_weekday
            self._days_by_shape[shape] = days & (2 << shape[1]) - 1
        return self._days_by_shape[shape]

    def _by_day(self, first_weekday: int, length: int) -> int:
        weekend_days = max((first_weekday + length - 1) % 7 - FRIDAY, 0)
        return (
            self._days | self._last_day << length | self._last_working_day << length - weekend_days
        )

    def _by_weekday(self, first_weekday: int, length: int) -> int:
        days = 0
        for weekday, week in self._weekdays:
            # Monday is 1 in cron, and 0 in `calendar`.
            first = (weekday - 1 - first_weekday) % 7 + 1
            if week == 0:
                days |= _WEEKLY << first
            else:
                days |= 1 << first + 7 * (week - 1 if week > 0 else (length - first) // 7)
        return days


expression_of = lru_cache(maxsize=8192)(Expression)
