"""Computes the value that a majority of the members has reached, such as a log index or a time."""

from collections.abc import Iterable


def reached_by(count: int, values: Iterable[float], otherwise: float) -> float:
    """Returns the `count`-th largest value, or `otherwise` if there are too few values.

    For example, if three members have the log up to index 9, 7 and 4, then two have reached 7.
    """
    ordered = sorted(values, reverse=True)
    return ordered[count - 1] if len(ordered) >= count else otherwise
