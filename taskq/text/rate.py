"""Reads rates such as `500/m`, `10 per second`, `3/10s` or `0.5/s`, and writes them as text.

The state machine reads the term `lane_rate` with this module, so a new spelling needs a new feature
level.
"""

from __future__ import annotations

import math
import re
from fractions import Fraction
from functools import lru_cache

from taskq.limits import DURATION_MS_MAX, RATE_MAX
from taskq.text.duration import parse_duration_ms

_RATE = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,18})?)\s*(?:(?:/|per\b)\s*(.+))?")
_UNITS = ((86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms"))


@lru_cache  # each submit with a `lane_rate` reads it, and so does each new lane
def parse_rate(text: str, name: str = "rate") -> tuple[int, int]:
    """(starts, period in ms). A number alone is per second. A number with a fraction means one
    start at a time: `0.5/s` is one in 2 s. Raises ValueError that begins with `name`."""
    invalid = ValueError(f"{name}: {text!r} is not a rate; write for example 10/s, 500/m or 3/10s")
    found = _RATE.fullmatch(text.strip().lower())
    if found is None:
        raise invalid
    count, unit = Fraction(found[1]), found[2] or "s"
    try:
        period = parse_duration_ms(unit if unit[0].isdigit() else f"1{unit}")
    except ValueError:
        raise invalid from None
    if count.denominator != 1:
        count, period = Fraction(1), period / count
    if not (0 < count <= RATE_MAX and 0 < period <= DURATION_MS_MAX):
        raise ValueError(
            f"{name}: must be 1 to {RATE_MAX:,} starts in 1 ms to ten years, not {text!r}"
        )
    return int(count), math.ceil(period)


def rate_text(count: int, period_ms: int) -> str:
    """What `parse_rate` reads as these numbers."""
    size, unit = next(one for one in _UNITS if period_ms % one[0] == 0)
    return f"{count}/{unit}" if period_ms == size else f"{count}/{period_ms // size}{unit}"


def plain_rate(text: str, name: str) -> str:
    """The one spelling of a rate: `10/s` for `10 per second`. Raises as `parse_rate` does."""
    return rate_text(*parse_rate(text, name))


def rate_order(count: int, period_ms: int) -> tuple[Fraction, int]:
    """Sorts the slowest rate first, and among equally fast ones that with the smallest burst."""
    return Fraction(count, period_ms), count
