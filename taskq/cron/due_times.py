"""When a schedule is due. Times are Unix time in milliseconds.

The answers depend on this machine's tables of time zones. So `apply` never asks: the leader does,
and writes the answers into the log.

When clocks change, the rules are those of Debian's cron. An expression with a fixed minute and
hour is due once: right after a skipped hour, and in the first pass of a repeated one. Any other is
due whenever a clock shows a matching time. `cron/expression.py` finds the matches in the calendar.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator
from datetime import MAXYEAR, UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import NamedTuple

from taskq.cron.expression import Effort, Expression, expression_of
from taskq.limits import WALL_MS_MAX

# A search gives up after this many years. The rarest date, February 29 on a given weekday, comes
# back after at most 40.
SEARCH_YEARS = 50
# The steps of an `Effort` for looking up a match in a zone, and for finding a change of its clocks.
_MATCH_STEPS, _CHANGE_STEPS = 6, 25
# Not "localtime" and its like: those files differ from node to node.
_ZONE_NAME = r"[A-Z][A-Za-z0-9_+-]*(/[A-Z][A-Za-z0-9_+-]*)*"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_SECOND = timedelta(seconds=1)


class Timing(NamedTuple):
    """Either `cron` in `timezone`, or every `every_ms` before and after `anchor`. `start` and `end`
    are both included. Methods raise ValueError if `check_cron` does."""

    cron: str
    every_ms: int | None
    timezone: str
    start: int | None
    end: int | None
    anchor: int

    def following(self, after: int, effort: Effort | None = None) -> int:
        """The first due time after a moment; 0 if there is none. The work is added to `effort`."""
        after, end = max(after, (self.start or 1) - 1), self.end or WALL_MS_MAX
        if after >= end:
            return 0
        if self.every_ms is None:
            seconds, steps = _next_match(self.cron, self.timezone, after // 1000)
            due = seconds * 1000
            if effort is not None:
                effort.steps += steps
        else:
            due = after + self.every_ms - (after - self.anchor) % self.every_ms
        return due if due <= end else 0

    def times(self, first: int, effort: Effort | None = None) -> Iterator[int]:
        """The due time `first` and all after it; none for 0."""
        while first:
            yield first
            first = self.following(first, effort)

    def latest(self, first: int, until: int, effort: Effort | None = None) -> int:
        """The last due time that is not after `until`. `first` is one such due time."""
        while first < until:
            middle = (first + until) // 2
            due = self.following(middle, effort)
            if 0 < due <= until:
                first = due
            else:
                until = middle
        return first

    def why_never(self, now: int, effort: Effort | None = None) -> str:
        """Why the timing has no due time, whenever it is put; empty if it has one, or had one
        before its `end`."""
        first = max(self.start or 1, now) - 1
        if self.start and self.end and self.following(self.start - 1, effort):
            return ""
        if not self._replace(end=None).following(first, effort):
            if not self._replace(timezone="UTC", end=None).following(first):
                return f"cron: {self.cron!r} matches no date"
            return (
                f"cron: {self.cron!r} is never due: it matches only times that the clocks of"
                f" {self.timezone} skip. Choose another hour"
            )
        if self.start and self.end:
            return f"end: {self.cron!r} is never due between start and end. Widen that period"
        return ""

    def offset_ms(self, moment: int) -> int:
        """How far the zone is ahead of UTC at a moment; 0 unless due times are fixed times of
        day."""
        if self.timezone == "UTC" or not self.cron or not expression_of(self.cron).is_fixed:
            return 0
        return _offset(moment // 1000, zone_of(self.timezone)) * 1000


def check_cron(cron: str, timezone: str) -> None:
    """Raises ValueError that names what is invalid. `cron` may be empty."""
    zone_of(timezone)
    if cron and not _next_match(cron, "UTC", 0)[0]:
        raise ValueError(f"cron: {cron!r} matches no date")


@lru_cache(maxsize=1024)
def zone_of(name: str) -> tzinfo:
    """The time zone of an IANA name. Raises ValueError."""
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
    except (LookupError, OSError, ValueError):
        raise unknown from None


# Thousands of schedules may have the same expression, and are then due together.
@lru_cache(maxsize=8192)
def _next_match(cron: str, timezone: str, after: int) -> tuple[int, int]:
    """As `Timing.following`, with the steps that it took. From here on times are in seconds."""
    zone, expression, effort = zone_of(timezone), expression_of(cron), Effort()
    effort.steps = len(cron) // 2  # it may have to be read again
    try:
        shown = _shown(after, zone)
        starts = [shown]
        _, again = _moments(shown, zone)
        if again > after and not expression.is_fixed:
            effort.steps += _CHANGE_STEPS  # the clock is about to go back
            starts.append(_shown(_change_between(after, again, zone), zone) - _SECOND)
        found = [_first_match(expression, zone, start, after, effort) for start in starts]
    except OverflowError:  # the year 9999 has ended
        found = []
    return min(filter(None, found), default=0), effort.steps


def _first_match(
    expression: Expression, zone: tzinfo, shown: datetime, after: int, effort: Effort
) -> int:
    """The first moment after `after` of a match that is later on the clock than `shown`, or 0."""
    last_year = min(shown.year + SEARCH_YEARS, MAXYEAR)
    while match := expression.following(shown, last_year, effort):
        effort.steps += _MATCH_STEPS
        shown = match
        first, again = _moments(match, zone)
        if first > again:
            effort.steps += _CHANGE_STEPS
            change = _change_between(again, first, zone)
            if expression.is_fixed:
                return change
            shown = _shown(change, zone) - _SECOND
        elif first > after:
            return first
        elif not expression.is_fixed and again > after:
            return again
        elif first < again and expression.is_fixed:
            # The second pass of a repeated hour: all its matches were due in the first.
            effort.steps += _CHANGE_STEPS
            shown = _shown(_change_between(first, again, zone) + again - first, zone) - _SECOND
    return 0


def _shown(moment: int, zone: tzinfo) -> datetime:
    """What a clock in the zone shows."""
    return (_EPOCH + moment * _SECOND).astimezone(zone).replace(tzinfo=None)


@lru_cache(maxsize=1024)
def _offset(moment: int, zone: tzinfo) -> int:
    return (_shown(moment, zone).replace(tzinfo=UTC) - _EPOCH) // _SECOND - moment


def _moments(shown: datetime, zone: tzinfo) -> tuple[int, int]:
    """When a clock shows this first, and last. For a skipped time the first is the greater (PEP
    495)."""
    first, again = (shown.replace(tzinfo=zone, fold=fold) - _EPOCH for fold in (0, 1))
    return first // _SECOND, again // _SECOND


def _change_between(before: int, after: int, zone: tzinfo) -> int:
    """The moment at which the clock was changed."""
    moments, offset = range(before, after + 1), _offset(after, zone)
    return moments[bisect_left(moments, True, key=lambda one: _offset(one, zone) == offset)]
