"""What a histogram says about a percentile is true, whatever the values were."""

from bisect import bisect_left
from math import ceil

from hypothesis import given
from hypothesis import strategies as st

from taskq.limits import DURATION_BUCKETS_MS
from taskq.primitives.percentiles import Histogram

DURATIONS = st.integers(0, 3_000) | st.sampled_from(DURATION_BUCKETS_MS) | st.integers(0, 9_000_000)


def histogram_of(values: list[int]) -> Histogram:
    counts = [0] * (len(DURATION_BUCKETS_MS) + 1)
    for value in values:
        counts[bisect_left(DURATION_BUCKETS_MS, value)] += 1
    return Histogram(DURATION_BUCKETS_MS, counts, sum(values) // len(values), max(values))


@given(st.lists(DURATIONS, min_size=1, max_size=40), st.sampled_from([50, 95, 99]))
def test_a_range_has_the_percentile_or_is_within_a_quarter_of_it(
    values: list[int], percent: int
) -> None:
    truth = sorted(values)[ceil(len(values) * percent / 100) - 1]
    histogram = histogram_of(values)
    least, most = histogram.limits(percent)
    assert least <= truth <= most
    assert least <= histogram.estimate(percent) <= most
    first, last = histogram.range(percent)
    assert (first, last) == (least, most) or abs(first - truth) <= truth / 4


def test_one_slow_run_does_not_raise_the_median() -> None:
    histogram = histogram_of([1_050] * 19 + [8_000])
    assert 1_000 <= histogram.estimate(50) <= 1_100
    least, most = histogram.range(50)
    assert 1_000 <= least == most <= 1_100


def test_runs_that_spread_over_a_bucket_give_a_range() -> None:
    least, most = histogram_of(list(range(1_010, 2_500, 10))).range(50)
    assert least < 1_100
    assert most > 2_400


def test_without_runs_all_is_zero() -> None:
    histogram = Histogram(DURATION_BUCKETS_MS, [0] * 17, mean=0, maximum=0)
    assert histogram.estimate(50) == 0
    assert histogram.range(50) == (0, 0)
