"""Parses and formats rates such as `500/m`, `10 per second`, `3/10s` or `0.5/s`.

All nodes of a cluster parse rates with this module, and must get the same result even during an
upgrade. So accepting a new spelling needs a new version of the cluster's rules (`taskq/levels.py`).
"""

import math
import re
from fractions import Fraction
from functools import lru_cache

from taskq.limits import DURATION_MS_MAX, RATE_MAX
from taskq.text.duration import MonthsOrYears, parse_duration_ms, refuse_capital_m

# Group 1 is the count. Group 2 is the period, which is optional.
_RATE = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,18})?)\s*(?:(?:/|per\b)\s*(.+))?")
# The units for formatting, as (milliseconds, symbol), from largest to smallest.
_UNITS = ((86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms"))


@lru_cache  # the same rate is parsed for every task that is submitted with it
def parse_rate(text: str, name: str = "rate") -> tuple[int, int]:
    """Returns a rate as (number of task starts, period in milliseconds).

    The default period is one second. A fractional count is converted to a single start, so `0.5/s`
    means one start in 2 seconds. Raises ValueError with a message that begins with `name`.
    """
    invalid = ValueError(f"{name}: {text!r} is not a rate; write for example 10/s, 500/m or 3/10s")
    match = _RATE.fullmatch(text.strip().lower())
    if match is None:
        raise invalid
    count = Fraction(match[1])
    period_text = match[2] or "s"
    if not period_text[0].isdigit():
        period_text = f"1{period_text}"
    try:
        period = parse_duration_ms(period_text)
    except ValueError:
        raise invalid from None
    if count.denominator != 1:
        period /= count
        count = Fraction(1)
    if not (0 < count <= RATE_MAX and 0 < period <= DURATION_MS_MAX):
        raise ValueError(
            f"{name}: must be 1 to {RATE_MAX:,} starts in 1 ms to ten years, not {text!r}"
        )
    return int(count), math.ceil(period)


def parse_new_rate(text: str, name: str = "rate") -> tuple[int, int]:
    """Like `parse_rate`, but for a user's input. It refuses the unit M, which stored logs have."""
    rate = parse_rate(text, name)
    try:
        refuse_capital_m(text)
    except MonthsOrYears as error:
        raise ValueError(f"{name}: {error}") from None
    return rate


def rate_text(count: int, period_ms: int) -> str:
    """Formats a rate with the largest unit that divides its period. `parse_rate` reverses this."""
    unit_ms, symbol = next((ms, symbol) for ms, symbol in _UNITS if period_ms % ms == 0)
    if period_ms == unit_ms:
        return f"{count}/{symbol}"
    return f"{count}/{period_ms // unit_ms}{symbol}"


def plain_rate(text: str, name: str) -> str:
    """Normalizes a rate, so that `10 per second` becomes `10/s`. Raises ValueError."""
    return rate_text(*parse_rate(text, name))


def rate_order(count: int, period_ms: int) -> tuple[Fraction, int]:
    """Returns a sort key that puts slower rates first, and 1/s before the equally fast 60/m."""
    return Fraction(count, period_ms), count
