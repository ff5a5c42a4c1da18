"""Finds the local times that a cron expression matches. `due_times.py` applies time zones.

The `cronsim` library parses the expression, but its search is not used. That search advances day by
day, and takes milliseconds for an expression that rarely matches. The search here advances month by
month.

A set of days within a month is a bit mask, in which bit N stands for day N.
"""

from bisect import bisect_left
from calendar import FRIDAY, monthrange
from datetime import datetime, timedelta
from functools import lru_cache

# The supported shorthands and their expressions.
WORDS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
# A mask of five days that are a week apart. Shifting it left by N makes day N the first of them.
_WEEKLY = sum(1 << (7 * week) for week in range(5))
# Each weekday is paired with a week of the month: 2 for "MON#2", and 0 for a plain "MON".
_EVERY_WEEK = 0


class Effort:
    """Counts the work done by searches, so that a caller can stop after a fixed amount.

    One step takes one to three microseconds.
    """

    def __init__(self) -> None:
        self.steps = 0


class Expression:
    """A parsed cron expression. The constructor raises ValueError if a field is invalid."""

    def __init__(self, cron: str) -> None:
        from cronsim import CronSim, CronSimError

        fields = WORDS.get(cron.strip().lower(), cron).split()
        try:
            parsed = CronSim(" ".join(fields), datetime.min)  # noqa: DTZ901 - the date is unused
        except CronSimError as error:
            raise ValueError(
                f"cron: {str(error).lower()} in {cron!r}. Write minute, hour, day, month and"
                " weekday, such as '30 2 * * MON-FRI'"
            ) from None
        minute_and_hour = fields[-5:-3]  # Counted from the end, because the seconds are optional.
        # True for fixed times of day, like "30 2 * * *". False for patterns like "*/5 * * * *".
        self.is_fixed = not any(field.startswith("*") for field in minute_and_hour)
        # The allowed values in ascending order. They are stored as bytes to save memory.
        self._hours = bytes(sorted(parsed.hours))
        self._minutes = bytes(sorted(parsed.minutes))
        self._seconds = bytes(sorted(parsed.seconds))
        self._months = bytes(sorted(parsed.months))
        # Whether a date must match both the day field and the weekday field, or just one of them.
        self._needs_both = parsed.day_and
        # The mask of the numbered days in the day field. cronsim uses negative numbers for "L" (the
        # last day of the month) and "LW" (the last working day).
        self._days = sum(1 << day for day in parsed.days if day > 0)
        # Whether the day field contains "L" and "LW", respectively.
        self._matches_last_day = CronSim.LAST in parsed.days
        self._matches_last_working_day = CronSim.LAST_WEEKDAY in parsed.days
        # Pairs of a weekday and a week of the month. A negative week means the month's last such
        # day.
        self._weekdays = [
            day if isinstance(day, tuple) else (day, _EVERY_WEEK) for day in parsed.weekdays
        ]
        # Caches the mask of matching days for each layout of a month: (first weekday, length).
        self._days_by_layout: dict[tuple[int, int], int] = {}

    def following(self, after: datetime, last_year: int, effort: Effort) -> datetime | None:
        """Returns the first match later than `after`, or None if there is none through `last_year`.

        Raises OverflowError if `after` is the last second that `datetime` supports.
        """
        start = after + timedelta(seconds=1)
        for year in range(start.year, last_year + 1):
            for month in self._months:
                if (year, month) < (start.year, start.month):
                    continue
                effort.steps += 1
                days = self._days_of(year, month)
                if (year, month) == (start.year, start.month):
                    if days & (1 << start.day):
                        same_day = self._match_on_same_day(start)
                        if same_day is not None:
                            return same_day
                    # No match is left on the starting day, so keep only the later days.
                    days &= ~_days_through(start.day)
                if days:
                    # The lowest set bit is the earliest matching day.
                    lowest_bit = days & -days
                    day = lowest_bit.bit_length() - 1
                    return datetime(  # noqa: DTZ001 - local times are naive
                        year, month, day, self._hours[0], self._minutes[0], self._seconds[0]
                    )
        return None

    def _match_on_same_day(self, start: datetime) -> datetime | None:
        """Returns the first matching time at or after `start` on the same day, or None."""
        if start.hour in self._hours:
            if start.minute in self._minutes:
                second = _first_at_least(self._seconds, start.second)
                if second is not None:
                    return start.replace(second=second)
            minute = _first_at_least(self._minutes, start.minute + 1)
            if minute is not None:
                return start.replace(minute=minute, second=self._seconds[0])
        hour = _first_at_least(self._hours, start.hour + 1)
        if hour is not None:
            return start.replace(hour=hour, minute=self._minutes[0], second=self._seconds[0])
        return None

    def _days_of(self, year: int, month: int) -> int:
        """Returns the mask of the matching days in a month."""
        layout = monthrange(year, month)
        if layout not in self._days_by_layout:
            first_weekday, length = layout
            by_day = self._by_day(first_weekday, length)
            by_weekday = self._by_weekday(first_weekday, length)
            days = (by_day & by_weekday) if self._needs_both else (by_day | by_weekday)
            self._days_by_layout[layout] = days & _days_through(length)
        return self._days_by_layout[layout]

    def _by_day(self, first_weekday: int, length: int) -> int:
        """Returns the mask of the days that match the day field."""
        days = self._days
        if self._matches_last_day:
            days |= 1 << length
        if self._matches_last_working_day:
            last_weekday = (first_weekday + length - 1) % 7
            days_after_friday = max(last_weekday - FRIDAY, 0)
            days |= 1 << (length - days_after_friday)
        return days

    def _by_weekday(self, first_weekday: int, length: int) -> int:
        """Returns the mask of the days that match the weekday field."""
        days = 0
        for weekday, week in self._weekdays:
            # Monday is 1 in cron, but 0 in `calendar`, where `first_weekday` comes from.
            calendar_weekday = weekday - 1
            # The first day of the month that has this weekday. Days are numbered from 1.
            first = (calendar_weekday - first_weekday) % 7 + 1
            if week == _EVERY_WEEK:
                days |= _WEEKLY << first
            elif week > 0:
                days |= 1 << (first + 7 * (week - 1))
            else:  # the last such weekday of the month
                remaining_weeks = (length - first) // 7
                days |= 1 << (first + 7 * remaining_weeks)
        return days


def _days_through(day: int) -> int:
    """Returns the mask of all days up to and including `day`."""
    return (1 << (day + 1)) - 1


def _first_at_least(values: bytes, minimum: int) -> int | None:
    """Returns the first of the sorted `values` that is at least `minimum`, or None."""
    index = bisect_left(values, minimum)
    return values[index] if index < len(values) else None


# Parses an expression, or returns it from a cache.
expression_of = lru_cache(maxsize=8192)(Expression)
