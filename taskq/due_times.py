"""When a schedule is due. Times are Unix time in milliseconds.

The answers depend on this machine's tables of time zones. So `apply` never asks: the leader does,
and writes the answers into the log.

When clocks change, the rules are those of Debian's cron. An expression with a fixed minute and
hour is due once: right after a skipped hour, and in the first pass of a repeated one. Any other is
due whenever a clock shows a matching time. `cronsim` finds the matches in the calendar. It is
given no zone: it assumes changes by whole hours, and goes back in time from a repeated hour.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import NamedTuple

from taskq.limits import WALL_MS_MAX

_WORDS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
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

    def following(self, after: int) -> int:
        """The first due time after a moment; 0 if there is none."""
        after = max(after, (self.start or 1) - 1)
        if self.every_ms is None:
            due = _next_match(self.cron, self.timezone, after // 1000) * 1000
        else:
            due = after + self.every_ms - (after - self.anchor) % self.every_ms
        return due if due <= (self.end or WALL_MS_MAX) else 0

    def times(self, first: int) -> Iterator[int]:
        """The due time `first` and all after it; none for 0."""
        while first:
            yield first
            first = self.following(first)

    def latest(self, first: int, until: int) -> int:
        """The last due time that is not after `until`. `first` is one such due time."""
        while first < until:
            middle = (first + until) // 2
            due = self.following(middle)
            if 0 < due <= until:
                first = due
            else:
                until = middle
        return first

    def offset_ms(self, moment: int) -> int:
        """How far the zone is ahead of UTC at a moment; 0 unless due times are fixed times of
        day."""
        if self.timezone == "UTC" or not self.cron or not _is_fixed(self.cron):
            return 0
        return _offset(moment // 1000, zone_of(self.timezone)) * 1000


def check_cron(cron: str, timezone: str) -> None:
    """Raises ValueError that names what is invalid. `cron` may be empty."""
    zone_of(timezone)
    if cron and not _next_match(cron, "UTC", 0):
        raise ValueError(f"cron: {cron!r} matches no date")


@lru_cache(maxsize=1024)
def zone_of(name: str) -> tzinfo:
    """The time zone of an IANA name. Raises ValueError."""
    if name == "UTC":
        return UTC
    from zoneinfo import ZoneInfo

    unknown = ValueError(
        f"timezone: {name!r} is unknown. Write a name such as Europe/Berlin. If it is one, install"
        " or update the package tzdata"
    )
    if not re.fullmatch(_ZONE_NAME, name):
        raise unknown
    try:
        return ZoneInfo(name)
    except (LookupError, OSError, ValueError):
        raise unknown from None


# Thousands of schedules may have the same expression, and are then due together.
@lru_cache(maxsize=8192)
def _next_match(cron: str, timezone: str, after: int) -> int:
    """As `Timing.following`. From here on times are in seconds."""
    zone = zone_of(timezone)
    try:
        shown = _shown(after, zone)
        starts = [shown]
        _, again = _moments(shown, zone)
        if again > after and not _is_fixed(cron):
            starts.append(shown - (again - after) * _SECOND)  # the clock is about to go back
        return min(_first_match(cron, zone, start, after) for start in starts)
    except OverflowError:  # the year 9999 has ended
        return 0


def _first_match(cron: str, zone: tzinfo, shown: datetime, after: int) -> int:
    """The first moment after `after` of a match that is later on the clock than `shown`, or 0."""
    fixed = _is_fixed(cron)
    matches = _matches(cron, shown)
    while match := next(matches, None):
        first, again = _moments(match, zone)
        if first > again:
            change = _change_between(again, first, zone)
            if fixed:
                return change
            matches = _matches(cron, _shown(change, zone) - _SECOND)
        elif first > after:
            return first
        elif again > after and not fixed:
            return again
    return 0


def _matches(cron: str, shown: datetime) -> Iterator[datetime]:
    from cronsim import CronSim, CronSimError

    try:
        return CronSim(" ".join(_fields(cron)), shown)
    except CronSimError as error:
        raise ValueError(
            f"cron: {str(error).lower()} in {cron!r}. Write minute, hour, day, month and weekday,"
            " such as '30 2 * * MON-FRI'"
        ) from None


def _fields(cron: str) -> list[str]:
    return _WORDS.get(cron.strip().lower(), cron).split()


@lru_cache(maxsize=1024)
def _is_fixed(cron: str) -> bool:
    return not any(field.startswith("*") for field in _fields(cron)[-5:-3])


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
    """The moment at which the clock was put forward."""
    moments = range(before, after + 1)
    return moments[bisect_left(moments, _offset(after, zone), key=lambda one: _offset(one, zone))]
