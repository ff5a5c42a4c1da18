"""How far a worker claims ahead beside lanes and limits."""

import types
from types import SimpleNamespace

import pytest

from taskq.limits import LANE_HEADER
from taskq.worker.executors.executor import StartCheck
from taskq.worker.executors.pace import AHEAD_MAX, Pace
from taskq.worker.metering import METERED_WAIT_SECS, WINDOW_MAX, Metering

PLAIN, IN_LANE = SimpleNamespace(headers={}), SimpleNamespace(headers={LANE_HEADER: "a"}, token=2)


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
def test_only_plain_or_steadily_short_tasks_are_claimed_ahead(runs, ahead):
    pace = Pace(4, None)
    metering = Metering(pace, expected=True)
    for task, secs in runs:
        metering.ended(1, secs)
        metering.claimed([task])
    assert pace.ahead_max == ahead


@pytest.mark.parametrize(("run_secs", "stall_secs"), [(0.0001, METERED_WAIT_SECS + 0.001), (1, 1)])
def test_the_time_of_a_stall_counts_as_waiting(run_secs, stall_secs, monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr("taskq.worker.metering.time", clock)
    monkeypatch.setattr("taskq.worker.executors.executor.time", clock)
    sleep = types.coroutine(lambda secs: (yield secs))
    monkeypatch.setattr("taskq.worker.metering.real_sleep_async", sleep)
    metering = Metering(Pace(4, None), expected=True)
    for _ in range(500):
        metering.ended(1, run_secs)
        metering.claimed([IN_LANE])
    ticking = metering.keep_time()

    def may_start_after(secs):
        clock.now += secs
        ticking.send(None)
        metering.claimed([IN_LANE])
        return StartCheck().allows(metering.deadline(IN_LANE))

    assert [may_start_after(secs) for secs in (0, stall_secs, 0.005)] == [True, False, True]
    metering.delayed()
    assert not StartCheck().allows(metering.deadline(IN_LANE))
    metering.end_round()
    assert [may_start_after(1) for _ in range(2)] == [True, True], "a worker that always stalls"
