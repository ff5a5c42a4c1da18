"""Tasks that wait in a worker: what they cost their rates and their lanes."""

from collections import Counter, deque

import pytest

from taskq.commands import Nack, RegisterWorker
from taskq.messages.flow import DeleteLimit, PutLimit, ReturnTasks, WeighLane
from tests.unit.machine.flow.twins import WORKER, Twins


def returned(*runs, by=WORKER):
    return ReturnTasks(by, [run.token for run in runs])


@pytest.mark.parametrize("terms", [{"limits": "api"}, {"lane": "a", "lane_rate": "3/h"}])
def test_a_returned_task_gets_its_place_and_its_start_back_once(twins, terms):
    twins.do(PutLimit("api", 3, 3_600_000))
    twins.fill(9, **terms)
    (first,) = twins.claim(1)
    twins.wait(600_000)
    second, third = twins.claim()
    twins.do(returned(second, by=b"x" * 16), Nack(*third[:2]), returned(third))
    assert twins.claim() == []
    twins.do(returned(first, first), returned(first))
    assert [(run.task_id, run.attempt) for run in twins.claim()] == [(first.task_id, 1)]
    twins.wait(3_500_000)
    assert twins.claim() == []


@pytest.mark.parametrize("how", ["no rate", "deleted", "period over", "period longer"])
def test_a_start_that_no_longer_counts_frees_no_other(twins, how):
    twins.do(PutLimit("api", 0 if how == "no rate" else 2, 1_000))
    twins.fill(9, limits="api")
    (early,) = twins.claim(1)
    if how == "deleted":
        twins.do(DeleteLimit("api"))
    twins.wait(1_001 if "period" in how else 0)
    twins.do(PutLimit("api", 2, 1_000))
    assert len(twins.claim()) == 2
    if how == "period longer":
        twins.do(PutLimit("api", 2, 60_000))
    twins.do(returned(early))
    assert twins.claim() == []


def flood(twins, count):
    """A worker with two slots claims ten tasks every 2 ms, and holds 100. Returns both."""
    twins.do(RegisterWorker(WORKER, "w", 2, 3_600_000))
    claimed, held = [], deque()
    while len(claimed) < count:
        twins.wait(2)
        if len(held) == 10:
            twins.complete(*held.popleft())
        held.append(twins.claim(10))
        claimed += held[-1]
    return claimed, [run for runs in held for run in runs]


@pytest.mark.lengthy
def test_lanes_take_short_turns_by_weight_while_tasks_are_claimed_ahead():
    twins = Twins(restart_every=50)
    twins.do(WeighLane("a", 3))
    twins.fill(900, b"a", lane="a")
    twins.fill(400, b"b", lane="b")
    claimed, _ = flood(twins, 1_000)
    for start in range(200, 1_000, 200):
        assert 130 <= Counter(run.payload for run in claimed[start : start + 200])[b"a"] <= 170


@pytest.mark.parametrize("terms", [{"lane": "short"}, {}])
def test_a_lane_is_not_charged_for_more_slots_than_its_worker_has(terms):
    twins = Twins(restart_every=7)
    twins.submit(lane="later", delay_ms=10_000)
    twins.fill(250, b"s", **terms)
    _, held = flood(twins, 200)
    twins.fill(20, b"l", lane="long")
    twins.wait(200)
    twins.do(returned(*held))
    order = b""
    for _ in range(3):
        runs = twins.claim(2)
        order += b"".join(run.payload for run in runs)
        twins.wait(500)
        twins.complete(*runs)
    assert b"s" in order


def test_a_lane_keeps_its_turn_if_its_task_is_returned(twins):
    twins.fill(3, b"p")
    twins.claim(1)
    twins.submit(b"s", lane="small")
    (run,) = twins.claim(1)
    twins.wait(200)
    twins.do(returned(run))
    assert (run.payload, twins.payloads(1)) == (b"s", b"s")
