"""Converts Python's durations and dates to the wire's milliseconds, and back."""

from __future__ import annotations

import math
from datetime import UTC, datetime, timedelta

from taskq.errors import ErrorCode, InvalidRequest
from taskq.fields import Int, core_of, kinds_of
from taskq.limits import DURATION_MS_MAX, WALL_MS_MAX
from taskq.primitives.exact import exact

# A duration in the public interface: seconds, or a timedelta.
Duration = float | timedelta

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)


def seconds_of(value: Duration, name: str) -> float:
    """Seconds of a duration. Raises TypeError or ValueError naming the argument `name`."""
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
    elif type(exact(value)) in (int, float):
        seconds = float(value)
    else:
        raise TypeError(f"{name}: must be seconds or a timedelta, not {type(value).__name__}")
    if not 0 <= seconds < math.inf:
        raise ValueError(f"{name}: must be a finite time of 0 seconds or more, not {value!r}")
    return seconds


def duration_ms(value: Duration, name: str) -> int:
    """Milliseconds of a duration, rounded up, so that only 0 becomes 0.

    Raises TypeError or ValueError naming the argument `name`.
    """
    if type(value) is int and 0 <= value <= DURATION_MS_MAX // 1000:
        return value * 1000
    # Rounded at the microsecond first: 0.1 + 0.2 seconds are 300 ms, not 301.
    milliseconds = math.ceil(round(seconds_of(value, name) * 1000, 3))
    if milliseconds > DURATION_MS_MAX:
        raise ValueError(f"{name}: must be at most ten years, not {value!r} (seconds are expected)")
    return milliseconds


def outside_range(milliseconds: int | None, name: str, shape: type, field: str) -> str:
    """Why a duration is too short or too long for a field of a message, or "". Unlike the
    protocol's own refusal, it has the caller's `name` and unit."""
    kind = core_of(kinds_of(shape)[field])
    assert isinstance(kind, Int)
    if milliseconds is None or kind.low <= milliseconds <= kind.high:
        return ""
    side, bound = ("least", kind.low) if milliseconds < kind.low else ("most", kind.high)
    return f"{name}: must be at {side} {bound / 1000:.12g} s, not {milliseconds / 1000:.12g} s"


def field_ms(value: Duration | None, name: str, shape: type) -> int | None:
    """The field `{name}_ms` of a message. Raises what `duration_ms` raises, and InvalidRequest if
    the protocol does not allow the value."""
    if value is None:
        return None
    milliseconds = duration_ms(value, name)
    if why := outside_range(milliseconds, name, shape, f"{name}_ms"):
        raise InvalidRequest(ErrorCode.INVALID_REQUEST.value, why)
    return milliseconds


def wall_ms(value: datetime, name: str) -> int:
    """Unix time in milliseconds, rounded up, so that no task starts early.

    Raises TypeError or ValueError naming the argument `name`, also for a date without a time zone.
    """
    if not isinstance(value, datetime):
        raise TypeError(f"{name}: must be a datetime with a time zone, not {type(value).__name__}")
    if value.utcoffset() is None:
        raise ValueError(
            f"{name}: {value!r} has no time zone; use an aware datetime,"
            " for example datetime.now(timezone.utc) or .astimezone()"
        )
    milliseconds = -((_EPOCH - value) // _MILLISECOND)
    if not 0 <= milliseconds <= WALL_MS_MAX:
        raise ValueError(f"{name}: must be between the years 1970 and 9999, not {value!r}")
    return milliseconds


def datetime_of(milliseconds: int) -> datetime | None:
    """The date of a wall time in UTC; None for 0, which means that the moment has not come."""
    return _EPOCH + timedelta(milliseconds=milliseconds) if milliseconds else None
