"""Pauses that double stay finite, however long an outage lasts."""

import pytest

from taskq.client.calls.call import doubled


@pytest.mark.parametrize(
    ("count", "secs"), [(-1, 0.05), (0, 0.05), (1, 0.1), (4, 0.8), (5, 1.0), (2_000, 1.0)]
)
def test_doubled(count: int, secs: float) -> None:
    assert doubled(0.05, count, 1.0) == secs


def test_after_years_of_failures() -> None:
    assert doubled(0.05, 10**12, 1.0) == 1.0
