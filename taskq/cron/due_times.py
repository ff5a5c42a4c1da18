"""Calculates when a schedule is due.

`Timing` uses Unix time in milliseconds. The private functions use Unix time in seconds, and naive
datetimes for local times.

The results depend on the time zone database, which may differ between the nodes of a cluster. The
leader therefore decides when a schedule fires, and writes those times into the replicated log.

Daylight saving time follows the rules of Debian's cron. An expression with a fixed hour and minute
is due exactly once on the day of a clock change. If the change skips that time, the expression is
due right after the change. If the time occurs twice, the expression is due at the first occurrence.
Any other expression is due whenever the local time matches.

A search can be expensive. It counts its work in an `Effort` object, in units called steps, so that
the caller can keep to a budget.
"""

import re
from bisect import bisect_left
from collections.abc import Iterator
from datetime import MAXYEAR, UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import NamedTuple

from taskq.cron.expression import Effort, Expression, expression_of
from taskq.limits import WALL_MS_MAX

# A search gives up after this many years. The rarest date is February 29 on a given weekday, which
# recurs within 40 years.
SEARCH_YEARS = 50
# The cost, in `Effort` steps, of converting a local time to Unix time.
_MATCH_STEPS = 6
# The cost, in `Effort` steps, of finding the moment of a clock change.
_CHANGE_STEPS = 25
# This pattern excludes names such as "localtime", whose meaning differs between nodes.
_ZONE_NAME = r"[A-Z][A-Za-z0-9_+-]*(/[A-Z][A-Za-z0-9_+-]*)*"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_SECOND = timedelta(seconds=1)


class Timing(NamedTuple):
    """The timing of a schedule: either a cron expression or a fixed interval.

    The methods raise ValueError if the expression or the time zone is invalid. Those that take an
    `effort` add their work to that counter.
    """

    # The cron expression, or "" for an interval.
    cron: str
    # The interval, or None for a cron expression.
    every_ms: int | None
    # The time zone in which `cron` is interpreted.
    timezone: str
    # The earliest and latest allowed due times, both inclusive.
    start: int | None
    end: int | None
    # An interval schedule is due at this time, plus or minus any multiple of `every_ms`.
    anchor: int

    def following(self, after: int, effort: Effort | None = None) -> int:
        """Returns the first due time later than `after`, or 0 if there is none."""
        start = self.start or 1  # The lowest possible due time is 1, because 0 means "none".
        end = self.end or WALL_MS_MAX
        after = max(after, start - 1)  # Subtracting 1 allows `start` itself to be a due time.
        if after >= end:
            return 0
        if self.every_ms is None:
            seconds, steps = _next_match(self.cron, self.timezone, after // 1000)
            due = seconds * 1000
            if effort is not None:
                effort.steps += steps
        else:
            previous_due = after - (after - self.anchor) % self.every_ms
            due = previous_due + self.every_ms
        return due if due <= end else 0

    def times(self, first: int, effort: Effort | None = None) -> Iterator[int]:
        """Yields the due time `first` and all later ones. Yields nothing if `first` is 0."""
        due = first
        while due:
            yield due
            due = self.following(due, effort)

    def latest(self, first: int, until: int, effort: Effort | None = None) -> int:
        """Returns the last due time at or before `until`, using a binary search.

        `first` is a known due time at or before `until`.
        """
        latest_known = first
        upper_bound = until
        while latest_known < upper_bound:
            middle = (latest_known + upper_bound) // 2
            due = self.following(middle, effort)
            if 0 < due <= upper_bound:
                latest_known = due
            else:
                upper_bound = middle
        return latest_known

    def why_never(self, now: int, effort: Effort | None = None) -> str:
        """Returns an error message if the schedule can never be due, or else "".

        A schedule whose `end` has merely passed is not an error.
        """
        # `following` excludes the time that it is given, so the searches begin 1 ms early.
        after = max(self.start or 1, now) - 1
        if self.start and self.end and self.following(self.start - 1, effort):
            return ""  # There is a due time between start and end, though it may be in the past.
        # Search without the end. If that finds nothing, search in UTC, which has no clock changes,
        # to learn whether the expression or the time zone is the cause.
        if not self._replace(end=None).following(after, effort):
            if not self._replace(timezone="UTC", end=None).following(after):
                return f"cron: {self.cron!r} matches no date"
            return (
                f"cron: {self.cron!r} is never due: it matches only times that the clocks of"
                f" {self.timezone} skip. Choose another hour"
            )
        if self.start and self.end:
            return f"end: {self.cron!r} is never due between start and end. Widen that period"
        return ""

    def offset_ms(self, moment: int) -> int:
        """Returns the time zone's UTC offset at `moment`.

        Returns 0 unless the schedule has a cron expression with a fixed hour and minute. The leader
        uses the offset to keep such a schedule at its local time if the zone's rules change.
        """
        if self.timezone == "UTC" or not self.cron or not expression_of(self.cron).is_fixed:
            return 0
        return _offset(moment // 1000, zone_of(self.timezone)) * 1000


def check_cron(cron: str, timezone: str) -> None:
    """Raises ValueError if the expression or the time zone is invalid. `cron` may be empty."""
    zone_of(timezone)
    if not cron:
        return
    first_match, _ = _next_match(cron, "UTC", 0)
    if not first_match:
        raise ValueError(f"cron: {cron!r} matches no date")


@lru_cache(maxsize=1024)
def zone_of(name: str) -> tzinfo:
    """Returns the time zone with this IANA name. Raises ValueError if the name is unknown."""
    if name == "UTC":
        return UTC
    from zoneinfo import ZoneInfo

    unknown = ValueError(
        f"timezone: {name!r} is unknown. Write a name such as Europe/Berlin. If the name is"
        " correct, install or update the package tzdata"
    )
    if not re.fullmatch(_ZONE_NAME, name):
        raise unknown
    try:
        return ZoneInfo(name)
    except LookupError, OSError, ValueError:
        raise unknown from None


# The cache matters because thousands of schedules may share an expression and be due together.
@lru_cache(maxsize=8192)
def _next_match(cron: str, timezone: str, after: int) -> tuple[int, int]:
    """Returns the first due time later than `after` (0 if none), and the search's cost in steps."""
    zone = zone_of(timezone)
    expression = expression_of(cron)
    effort = Effort()
    effort.steps = len(cron) // 2  # Parsing costs about one step for every two characters.
    try:
        local = _local_time(after, zone)
        starts = [local]
        _, last_occurrence = _occurrences(local, zone)
        if last_occurrence > after and not expression.is_fixed:
            # The clocks are about to go back, so earlier local times will occur again. Also search
            # from the start of the repeated hour. A search excludes its starting point, so begin
            # one second early.
            effort.steps += _CHANGE_STEPS
            change = _change_between(after, last_occurrence, zone)
            starts.append(_local_time(change, zone) - _SECOND)
        matches = [_first_match(expression, zone, start, after, effort) for start in starts]
    except OverflowError:  # The search went past the year 9999.
        matches = []
    return min(filter(None, matches), default=0), effort.steps


def _first_match(
    expression: Expression, zone: tzinfo, local: datetime, after: int, effort: Effort
) -> int:
    """Returns the first due time later than `after`, or 0 if there is none.

    The search covers the local times that follow `local`.
    """
    last_year = min(local.year + SEARCH_YEARS, MAXYEAR)
    while match := expression.following(local, last_year, effort):
        effort.steps += _MATCH_STEPS
        local = match
        # A local time that a clock change skips has its two values in reverse order.
        first, last = _occurrences(match, zone)
        is_skipped = first > last
        is_repeated = first < last
        if is_skipped:
            effort.steps += _CHANGE_STEPS
            change = _change_between(last, first, zone)
            if expression.is_fixed:
                return change
            # Continue at the end of the skipped period. `following` excludes the time that it is
            # given, so go back one second.
            local = _local_time(change, zone) - _SECOND
        elif first > after:
            return first
        elif not expression.is_fixed and last > after:
            return last
        elif is_repeated and expression.is_fixed:
            # Skip the rest of the repeated hour. Its matches were due at their first occurrence.
            effort.steps += _CHANGE_STEPS
            # `last - first` is the length of the repeated period.
            end_of_repeat = _change_between(first, last, zone) + (last - first)
            local = _local_time(end_of_repeat, zone) - _SECOND
    return 0


def _local_time(moment: int, zone: tzinfo) -> datetime:
    """Converts Unix time to a naive local time."""
    return (_EPOCH + moment * _SECOND).astimezone(zone).replace(tzinfo=None)


@lru_cache(maxsize=1024)
def _offset(moment: int, zone: tzinfo) -> int:
    """Returns the zone's UTC offset at `moment`, in seconds."""
    return (_local_time(moment, zone).replace(tzinfo=UTC) - _EPOCH) // _SECOND - moment


def _occurrences(local: datetime, zone: tzinfo) -> tuple[int, int]:
    """Returns the Unix times of the first and the last occurrence of a local time.

    Normally the two are equal. If a clock change skips the local time, the first value is greater
    than the last (see PEP 495).
    """
    first = local.replace(tzinfo=zone, fold=0) - _EPOCH
    last = local.replace(tzinfo=zone, fold=1) - _EPOCH
    return first // _SECOND, last // _SECOND


def _change_between(before: int, after: int, zone: tzinfo) -> int:
    """Returns the moment between `before` and `after` at which the zone's UTC offset changes."""
    moments = range(before, after + 1)
    new_offset = _offset(after, zone)
    # This binary search finds the first moment that has the new offset.
    index = bisect_left(moments, True, key=lambda moment: _offset(moment, zone) == new_offset)
    return moments[index]
