"""Deliveries: a lane and a bound for each receiver, and no place taken from tasks."""

import json

import pytest

from taskq.commands import CancelTask, Configure, GetStats, ListDead, RaiseLevel, RedriveDead
from taskq.limits import RECEIVER_CONCURRENCY, WEBHOOK_QUEUE
from taskq.machine.flow import webhooks
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.webhooks import receiver_of
from taskq.results import TaskState
from tests.unit.machine.flow.twins import Twins

DOWN, UP = "https://down.example/a", "https://up.example/b"


def end(twins, url, count=1):
    twins.do(*map(CancelTask, twins.fill(count, notify=url)))


def urls(tasks):
    return [json.loads(one.payload)["url"] for one in tasks]


def dead(twins):
    return twins.machine.ask(ListDead(WEBHOOK_QUEUE, limit=1_000)).tasks


@pytest.mark.parametrize(
    ("url", "receiver"),
    [
        ("https://a.example", "a.example:443"),
        ("HTTPS://A.Example.:0443/x:1?y", "a.example:443"),
        ("http://a.example?at=b:9", "a.example:80"),
        ("http://[::1]:8000#x", "[::1]:8000"),
        ("http://[::1]/", "[::1]:80"),
        ("no URL", webhooks.OTHER_RECEIVERS),
    ],
)
def test_a_receiver_is_a_host_and_a_port(url, receiver):
    assert receiver_of(url) == receiver


def test_a_receiver_that_hangs_holds_only_its_own_deliveries(twins):
    end(twins, DOWN, 40)
    assert urls(twins.claim(queue=WEBHOOK_QUEUE)) == [DOWN] * RECEIVER_CONCURRENCY
    end(twins, UP)
    assert urls(twins.claim(queue=WEBHOOK_QUEUE)) == [UP]


def test_beyond_its_bound_a_delivery_is_a_dead_letter_that_can_be_redriven(twins):
    twins.do(Configure({"queue_depth_threshold": 5}))
    end(twins, DOWN, 5)
    end(twins, DOWN, 2)
    assert [one.reason for one in dead(twins)] == [
        "WEBHOOK_BACKLOG: too many deliveries to down.example:443 are waiting"
    ] * 2
    assert twins.machine.state.memory(Flow).overflow_count == 2
    twins.do(RedriveDead([one.task_id for one in dead(twins)]))
    assert urls(twins.claim(queue=WEBHOOK_QUEUE)) == [DOWN] * 7


def test_many_dead_receivers_leave_room_for_tasks_and_for_a_live_one(twins):
    twins.do(Configure({"queue_depth_threshold": 5}))
    for port in range(1, 5):
        end(twins, f"https://down.example:{port}", 5)
    assert twins.machine.ask(GetStats()).states["ready"] == 12
    end(twins, UP)
    assert UP in urls(twins.claim(queue=WEBHOOK_QUEUE))
    twins.fill(5)
    assert twins.submit().code == "QUEUE_FULL"


def test_deliveries_leave_most_bytes_to_tasks(twins):
    twins.do(Configure({"queue_bytes_threshold": 65_536}))
    for number in range(20):
        end(twins, f"https://down.example:{1 + number % 4}/{'x' * 900}", 3)
    assert twins.machine.ask(GetStats()).waiting_size < 65_536 // 4


def test_receivers_beyond_the_most_share_a_lane(twins, monkeypatch):
    monkeypatch.setattr(webhooks, "RECEIVER_COUNT_MAX", 2)
    for port in range(1, 6):
        end(twins, f"https://down.example:{port}")
    assert len(twins.machine.state.memory(Flow).lines) == 3
    assert len(twins.claim(queue=WEBHOOK_QUEUE)) == 5


def test_deliveries_of_level_2_have_no_lane_and_arrive_after_the_upgrade():
    twins = Twins(level=2)
    twins.do(Configure({"queue_depth_threshold": 3}))
    end(twins, DOWN, 3)
    assert not twins.machine.state.memory(Flow).lines
    assert twins.submit().code == "QUEUE_FULL"
    twins.level = 3
    twins.do(RaiseLevel(3))
    end(twins, UP)
    told = twins.claim(queue=WEBHOOK_QUEUE)
    assert sorted(urls(told)) == [DOWN, DOWN, DOWN, UP]
    twins.complete(*told)
    assert {twins.status(one.task_id).state for one in told} == {TaskState.COMPLETED}


@pytest.mark.parametrize(("level", "dead_count"), [(6, 8), (7, 5)])
def test_failed_deliveries_beyond_their_share_are_cancelled(level, dead_count):
    twins = Twins(level=level)
    twins.do(Configure({"queue_bytes_threshold": 16 * 3_500}))
    states = []
    for _ in range(8):
        end(twins, DOWN)
        (delivery,) = twins.claim(queue=WEBHOOK_QUEUE)
        twins.bury(delivery)
        states.append(twins.status(delivery.task_id).state)

    assert states == [TaskState.DEAD] * dead_count + [TaskState.CANCELLED] * (8 - dead_count)
    assert twins.machine.state.usage.discarded_count == 8 - dead_count
    assert twins.submit(notify=DOWN).task_id
