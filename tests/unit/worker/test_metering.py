"""How far a worker claims ahead beside lanes and limits."""

from types import SimpleNamespace

import pytest

from taskq.limits import LANE_HEADER
from taskq.worker.executors.pace import AHEAD_MAX, Pace
from taskq.worker.metering import WINDOW_MAX, Metering

PLAIN, IN_LANE = SimpleNamespace(headers={}), SimpleNamespace(headers={LANE_HEADER: "a"})


@pytest.mark.parametrize("can_return", [True, False])
@pytest.mark.parametrize(
    ("runs", "ahead"),
    [
        ([(PLAIN, 0.002)], AHEAD_MAX),
        ([(IN_LANE, 1)] + [(PLAIN, 0.002)] * 70, AHEAD_MAX),
        ([(IN_LANE, 0.0001)] * 500, WINDOW_MAX),
        ([(IN_LANE, 0.002)] * 500, 0),
        ([(IN_LANE, 0.0001)] * 500 + [(IN_LANE, 1)], 0),
        (([(IN_LANE, 0.1)] + [(IN_LANE, 0.0001)] * 50) * 10, 0),
    ],
)
def test_only_plain_or_steadily_short_tasks_are_claimed_ahead(runs, ahead, can_return):
    pace = Pace(4, None)
    metering = Metering(pace, expected=True)
    metering.can_return = can_return
    for task, secs in runs:
        metering.ended(1, secs)
        metering.claimed([task])
    assert pace.ahead_max == (ahead if can_return else 0)
