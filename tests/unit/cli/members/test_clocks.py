"""What `taskq cluster status` says of clocks that were wrong."""

from typing import Any

import pytest

from taskq.cli.members.status import clock_text
from taskq.results import ClockState, ClusterStatus

HOUR_MS = 3_600_000
WHEN_MS = 1_800_000_000_000


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({}, ""),
        (
            {"clock": ClockState.JUMPED, "clock_ahead_ms": 24 * HOUR_MS},
            "1 d ahead of the cluster's",
        ),
        ({"clock": "a later code"}, ""),
        (
            {"wall_set_wall_ms": WHEN_MS, "wall_set_by_ms": -HOUR_MS},
            "was set back by 1 h at 2027-01-15 08:00 UTC",
        ),
        ({"wall_set_wall_ms": WHEN_MS, "wall_set_by_ms": HOUR_MS}, "was set forward by 1 h at"),
    ],
)
def test_what_is_said(fields: dict[str, Any], text: str) -> None:
    status = ClusterStatus("n1", "n1", 1, 1, 1, "c", 0, [])._replace(**fields)
    said = clock_text(status)
    assert text in said
    assert bool(text) == bool(said)
