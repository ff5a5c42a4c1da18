"""Times that double with each failure, up to a maximum."""

from __future__ import annotations

# 2 to this power is more than any limit allows; a float overflows at 1,024.
_DOUBLINGS_MAX = 60


def doubled(first: float, count: int, most: float) -> float:
    """`first`, doubled `count` times, but at most `most`."""
    return float(min(first * 2 ** max(0, min(count, _DOUBLINGS_MAX)), most))
