"""Lanes share the workers of a queue by time worked."""

from collections import Counter

import pytest

from taskq.messages.flow import BlockTasks, Enqueue, PutLimit, UnblockTasks, WeighLane
from tests.unit.machine.flow.twins import Twins


def worked(twins, durations, until, slots=4, events=None):
    """Keeps the slots busy; how long tasks of each payload had them. `events`: by time."""
    runs, total, events = [], Counter(), dict(events or {})
    while twins.now < until:
        for due in [one for one in events if one <= twins.now]:
            events.pop(due)()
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


@pytest.mark.lengthy
@pytest.mark.parametrize(("weight", "other"), [(1, {"lane": "b"}), (3, {"lane": "b"}), (1, {})])
def test_long_tasks_get_their_share_of_time_and_no_more(weight, other):
    twins = Twins(restart_every=300)
    twins.do(WeighLane("a", weight))
    twins.fill(200, b"a", lane="a")
    twins.fill(700, b"b", **other)
    total = worked(twins, {b"a": 200, b"b": 10}, 3_000)
    assert total[b"a"] / total[b"b"] == pytest.approx(weight, rel=0.12)


def behind_a_limit(concurrency, others=1):
    """Lane a, of weight 3, and `others` lanes wait for a limit. Lane c runs without it."""
    twins = Twins(restart_every=150)
    twins.do(WeighLane("a", 3), PutLimit("api", concurrency=concurrency))
    twins.fill(300, b"a", lane="a", limits="api")
    for number in range(others):
        twins.fill(400 // others, b"b", lane=f"b{number}", limits="api")
    twins.fill(200, b"c", lane="c")
    return twins


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("concurrency", "a_ms", "b_ms", "others"),
    [(1, 20, 20, 1), (2, 30, 30, 1), (2, 90, 10, 1), (3, 21, 50, 1), (3, 23, 23, 20)],
)
def test_weights_count_at_a_full_limit_while_other_lanes_run(concurrency, a_ms, b_ms, others):
    total = worked(behind_a_limit(concurrency, others), {b"a": a_ms, b"b": b_ms, b"c": 47}, 2_300)
    assert total[b"a"] / total[b"b"] * others == pytest.approx(3, rel=0.1)
    assert total[b"c"] / total.total() == pytest.approx(1 - concurrency / 4, rel=0.02)


def test_a_new_lane_is_not_held_up_by_the_lanes_that_share_a_limit():
    twins = behind_a_limit(1)
    late = {700: lambda: twins.submit(b"d", lane="d", limits="api")}
    durations = {b"a": 10, b"b": 300, b"c": 47, b"d": 1}
    assert worked(twins, durations, 1_100, events=late)[b"d"]


@pytest.mark.lengthy
def test_a_lane_saves_nothing_up_at_a_limit_while_it_is_blocked():
    twins, durations = behind_a_limit(1), {b"a": 20, b"b": 20, b"c": 47}
    events = {
        200: lambda: twins.do(BlockTasks("", "b0")),
        1_500: lambda: twins.do(UnblockTasks("", "b0")),
    }
    total = worked(twins, durations, 2_300, events=events)
    assert total[b"b"] == pytest.approx((200 + 800) / 4, abs=40)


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
