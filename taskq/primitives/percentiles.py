"""Works out what a histogram of run times says about a percentile.

The buckets are wide, so an estimate can be far off. The mean and the maximum often narrow it down.
"""

from collections.abc import Sequence
from typing import NamedTuple

# A range is given as its middle if its ends differ by at most this factor. The middle is then
# within a quarter of the true value.
_NARROW_RATIO = 1.5


class Histogram(NamedTuple):
    """Whole numbers, counted by bucket."""

    # The highest value of each bucket, except the last, which has no limit.
    bounds: Sequence[int]
    counts: Sequence[int]
    mean: int  # rounded down
    maximum: int

    def estimate(self, percent: int) -> int:
        """Returns a possible value of a percentile, by interpolating within its bucket."""
        if not any(self.counts):
            return 0
        bucket, position = self._place(percent)
        low, high = self._edges()[bucket]
        least, most = self.limits(percent)
        return min(max(low + (high - low) * position // self.counts[bucket], least), most)

    def range(self, percent: int) -> tuple[int, int]:
        """Returns the `limits`, or twice their middle if that is within a quarter of the truth."""
        least, most = self.limits(percent)
        middle = (least + most) // 2
        return (middle, middle) if most <= least * _NARROW_RATIO else (least, most)

    def limits(self, percent: int) -> tuple[int, int]:
        """Returns the lowest and the highest value that a percentile can have."""
        count = sum(self.counts)
        if _rank(count, percent) == count:
            return self.maximum, self.maximum
        bucket, position = self._place(percent)
        edges = self._edges()
        low, high = edges[bucket]
        # The maximum is known, so only the other values are uncertain.
        others = list(self.counts)
        others[max(index for index, value in enumerate(others) if value)] -= 1
        lowest_sum = sum(value * edge[0] for value, edge in zip(others, edges, strict=True))
        highest_sum = sum(value * edge[1] for value, edge in zip(others, edges, strict=True))
        known_sum = self.mean * count - self.maximum  # up to `count` too low
        # The percentile can be far above `low` only if the later values of its bucket are too, and
        # far below `high` only if the earlier ones are. The sum must allow for that.
        later_count = others[bucket] - position + 1
        most = low + max(known_sum + count - lowest_sum, 0) // later_count
        least = high - max(highest_sum - known_sum, 0) // position
        return max(least, low), min(most, high)

    def _place(self, percent: int) -> tuple[int, int]:
        """Returns the index of a percentile's bucket, and its position there, counted from 1."""
        position = _rank(sum(self.counts), percent)
        bucket = 0
        while position > self.counts[bucket]:
            position -= self.counts[bucket]
            bucket += 1
        return bucket, position

    def _edges(self) -> list[tuple[int, int]]:
        """Returns a lower and an upper limit for the values of each bucket."""
        highs = [min(bound, self.maximum) for bound in (*self.bounds, self.maximum)]
        return list(zip([0, *highs[:-1]], highs, strict=True))


def _rank(count: int, percent: int) -> int:
    """Returns which of `count` sorted values is the percentile, counted from 1."""
    return (count * percent + 99) // 100
