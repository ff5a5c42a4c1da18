"""Lanes share the workers of a queue by time worked."""

from collections import Counter

import pytest

from taskq.messages.flow import Enqueue, WeighLane
from tests.unit.machine.flow.twins import Twins


def worked(twins, durations, until, slots=4):
    """Keeps the slots busy; how long tasks of each payload had them."""
    runs, total = [], Counter()
    while twins.now < until:
        runs += [
            (twins.now + durations[one.payload], one) for one in twins.claim(slots - len(runs))
        ]
        end, task = min(runs)
        for _, one in runs:
            total[one.payload] += end - twins.now
        runs.remove((end, task))
        twins.now = end
        twins.complete(task)
    return total


@pytest.mark.parametrize(("weight", "other"), [(1, {"lane": "b"}), (3, {"lane": "b"}), (1, {})])
def test_long_tasks_get_their_share_of_time_and_no_more(weight, other):
    twins = Twins(restart_every=300)
    twins.do(WeighLane("a", weight))
    twins.fill(200, b"a", lane="a")
    twins.fill(700, b"b", **other)
    total = worked(twins, {b"a": 200, b"b": 10}, 3_000)
    assert total[b"a"] / total[b"b"] == pytest.approx(weight, rel=0.12)


@pytest.mark.parametrize(("busy", "single"), [("a", "b"), ("", "b"), ("a", "")])
def test_a_single_task_does_not_wait_behind_a_busy_tenant(busy, single):
    twins = Twins(restart_every=5)
    twins.fill(100, b"a", lane=busy)
    worked(twins, {b"a": 10}, 50)
    twins.submit(b"b", lane=single)
    assert twins.payloads(1) == b"b"


def test_a_lane_that_comes_late_has_saved_nothing_up():
    twins = Twins(restart_every=100)
    twins.fill(200, b"a", lane="a")
    twins.fill(100, b"b", lane="b", delay_ms=1_000)
    worked(twins, {b"a": 10}, 1_000, slots=1)
    twins.wait(0)
    total = worked(twins, {b"a": 10, b"b": 10}, 1_400, slots=1)
    assert abs(total[b"a"] - total[b"b"]) <= 20


def test_one_long_run_of_a_new_lane_does_not_make_the_next_lane_wait(twins):
    twins.fill(50, b"a", lane="a")
    twins.submit(b"b", lane="b")
    worked(twins, {b"a": 10, b"b": 600_000}, 1_000, slots=1)
    twins.submit(b"c", lane="c")
    assert b"c" in worked(twins, {b"a": 10, b"c": 10}, twins.now + 150, slots=1)


def test_a_flood_of_new_lanes_leaves_a_backlog_its_share():
    twins, served = Twins(restart_every=97), []
    twins.fill(100, b"a", lane="a")
    for number in range(200):
        twins.do(Enqueue([twins.new(b"n", lane=f"{number}-{one}") for one in range(2)]))
        (run,) = twins.claim(1)
        twins.now += 100
        twins.complete(run)
        served.append(run.payload)
    assert served[100:].count(b"a") >= 10


def test_priority_comes_before_fairness(twins):
    twins.submit(b"4", lane="b", priority=1)
    twins.submit(b"3", priority=100)
    twins.submit(b"1", lane="a", priority=200)
    twins.submit(b"2", lane="a", priority=200, name="other")
    assert twins.payloads() == b"1234"
