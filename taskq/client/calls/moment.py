"""Converts durations and dates to the protocol's milliseconds, and back.

Most of these functions also validate an argument from the user. Their `name` parameter is the name
of that argument, for error messages.
"""

import math
from datetime import UTC, datetime, timedelta

from taskq.errors import ErrorCode, InvalidRequest
from taskq.fields import Int, core_of, kinds_of
from taskq.limits import DURATION_MS_MAX, WALL_MS_MAX
from taskq.primitives.exact import exact

# A duration in the public interface: seconds, or a timedelta.
type Duration = float | timedelta

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)


def seconds_of(value: Duration, name: str) -> float:
    """Converts a duration to seconds. Raises TypeError or ValueError if it is invalid."""
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
    elif type(exact(value)) in (int, float):  # Accepts subclasses of both types, except bool.
        seconds = float(value)
    else:
        raise TypeError(f"{name}: must be seconds or a timedelta, not {type(value).__name__}")
    if not 0 <= seconds < math.inf:
        raise ValueError(f"{name}: must be a finite time of 0 seconds or more, not {value!r}")
    return seconds


def duration_ms(value: Duration, name: str) -> int:
    """Converts a duration to milliseconds. It rounds up, so that 0.1 ms does not become 0.

    Raises TypeError or ValueError if the duration is invalid.
    """
    if type(value) is int and 0 <= value <= DURATION_MS_MAX // 1000:
        return value * 1000
    # Round to microseconds first, so that 0.1 + 0.2 seconds become 300 ms and not 301.
    milliseconds = math.ceil(round(seconds_of(value, name) * 1000, 3))
    if milliseconds > DURATION_MS_MAX:
        raise ValueError(f"{name}: must be at most ten years, not {value!r} (seconds are expected)")
    return milliseconds


def outside_range(milliseconds: int | None, name: str, shape: type, field: str) -> str:
    """Returns an error text if a duration is out of range for a field, and otherwise "".

    `shape` is the protocol's message class that has the `field`. The error text is meant for users,
    so it names their argument instead of the field, and gives the times in seconds.
    """
    kind = core_of(kinds_of(shape)[field])  # The field's declared type, which has its range.
    assert isinstance(kind, Int)
    if milliseconds is None or kind.low <= milliseconds <= kind.high:
        return ""
    if milliseconds < kind.low:
        side = "least"
        bound = kind.low
    else:
        side = "most"
        bound = kind.high
    return f"{name}: must be at {side} {bound / 1000:.12g} s, not {milliseconds / 1000:.12g} s"


def field_ms(value: Duration | None, name: str, shape: type) -> int | None:
    """Converts an optional duration for the field `{name}_ms` of the message class `shape`.

    Raises TypeError or ValueError if it is invalid, and InvalidRequest if it is out of range.
    """
    if value is None:
        return None
    milliseconds = duration_ms(value, name)
    problem = outside_range(milliseconds, name, shape, f"{name}_ms")
    if problem:
        raise InvalidRequest(ErrorCode.INVALID_REQUEST.value, problem)
    return milliseconds


def wall_ms(value: datetime, name: str) -> int:
    """Converts a date to Unix milliseconds. It rounds up, so that no task starts early.

    Raises TypeError or ValueError if the date is invalid or has no time zone.
    """
    if not isinstance(value, datetime):
        raise TypeError(f"{name}: must be a datetime with a time zone, not {type(value).__name__}")
    if value.utcoffset() is None:
        raise ValueError(
            f"{name}: {value!r} has no time zone; use an aware datetime,"
            " for example datetime.now(timezone.utc) or .astimezone()"
        )
    # This is `value - _EPOCH` in milliseconds, rounded up: `ceil(a / b)` equals `-(-a // b)`.
    milliseconds = -((_EPOCH - value) // _MILLISECOND)
    if not 0 <= milliseconds <= WALL_MS_MAX:
        raise ValueError(f"{name}: must be between the years 1970 and 9999, not {value!r}")
    return milliseconds


def datetime_of(milliseconds: int) -> datetime | None:
    """Converts Unix milliseconds to a date in UTC. Returns None for 0, which means "not yet"."""
    return _EPOCH + timedelta(milliseconds=milliseconds) if milliseconds else None
