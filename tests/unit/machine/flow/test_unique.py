"""Unique keys, debounce, atomic submits and webhooks."""

import json

import pytest

from taskq.commands import CancelTask, Configure, GetStats, RedriveDead, Retain, SubmitTask
from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.store.task import shown
from taskq.messages.flow import BlockTasks, Enqueue, RetryAfter, UnblockTasks
from taskq.messages.schedules import BackfillSchedule, PutSchedule, TriggerSchedule
from taskq.results import TaskState
from tests.unit.machine.flow.twins import WALL


def test_a_key_comes_and_goes_with_its_task(twins):
    first = twins.submit(b"a", unique="k")
    assert twins.submit(b"b", unique="k") == (first.task_id, True)
    assert not twins.submit(unique="k", queue="other").joined
    (run,) = twins.claim()
    assert run.payload == b"a"
    assert twins.submit(unique="k").joined
    assert twins.submit(unique="k", on_conflict="refuse").code == "ALREADY_EXISTS"
    twins.complete(run)
    assert not twins.submit(unique="k").joined


def test_the_repeat_of_a_submit_that_joined_makes_no_task_later(twins):
    first, second = twins.submit(unique="k"), twins.new(unique="k")
    twins.send(second)
    twins.complete(*twins.claim())
    assert twins.send(second) == (first.task_id, True)
    assert twins.claim() == []


def test_only_a_completed_task_keeps_its_key(twins):
    twins.submit(unique="good", unique_for_ms=1_000)
    twins.submit(unique="bad", unique_for_ms=1_000)
    good, bad = twins.claim()
    twins.complete(good)
    twins.bury(bad)
    twins.wait(999)
    assert twins.submit(unique="good").joined
    assert not twins.submit(unique="bad").joined
    twins.wait(1)
    assert not twins.submit(unique="good").joined


def test_a_key_outlasts_unique_for_while_its_task_has_not_ended(twins):
    twins.submit(unique="k", unique_for_ms=10)
    twins.wait(1_000)
    assert twins.submit(unique="k").joined


def test_a_redrive_needs_the_key(twins):
    twins.submit(unique="k")
    (run,) = twins.claim()
    twins.bury(run)
    other = twins.submit(unique="k")
    assert twins.do(RedriveDead([run.task_id])).answers[0][1].code == "ALREADY_EXISTS"
    twins.do(CancelTask(other.task_id), RedriveDead([run.task_id]))
    assert twins.submit(unique="k") == (run.task_id, True)


def test_debounce_runs_once_after_the_last_submit_with_its_payload(twins):
    first = twins.submit(b"x" * 5_000, unique="k", debounce_ms=100)
    twins.wait(99)
    assert twins.submit(b"last", unique="k", debounce_ms=100) == (first.task_id, True)
    twins.wait(99)
    assert twins.claim() == []
    twins.wait(1)
    assert twins.payloads() == b"last"


def test_debounce_max_ends_the_waiting(twins):
    for _ in range(5):
        assert twins.claim() == []
        twins.submit(b"x", unique="k", debounce_ms=100, debounce_max_ms=250)
        twins.wait(50)
    assert twins.payloads() == b"x"


@pytest.mark.parametrize("terms", [{"debounce_ms": 10}, {"on_conflict": "replace"}])
def test_what_comes_during_a_run_runs_once_after_it(twins, terms):
    twins.submit(b"a", unique="k")
    (run,) = twins.claim()
    assert not twins.submit(b"b", unique="k", **terms).joined
    last = twins.submit(b"c", unique="k", **terms)
    twins.wait(1_000)
    assert twins.claim() == []
    assert shown(run.task_id) in twins.why(last.task_id)
    twins.complete(run)
    twins.wait(0)
    assert twins.payloads() == b"c"


def test_replace_cancels_the_waiting_task_only_if_the_new_one_is_taken(twins):
    old = twins.submit(b"a", unique="k")
    assert twins.submit(unique="k", on_conflict="replace", limits="none").code == "NOT_FOUND"
    assert twins.status(old.task_id).state == TaskState.READY
    new = twins.submit(b"b", unique="k", on_conflict="replace")
    assert twins.status(old.task_id).reason == f"replaced by {shown(new.task_id)}"
    assert twins.payloads() == b"b"


@pytest.mark.parametrize(
    ("others", "code"),
    [
        ([{"unique": "k", "on_conflict": "refuse"}], "ALREADY_EXISTS"),
        ([{"limits": "none"}], "NOT_FOUND"),
        ([{"lane_concurrency": 1}], "INVALID_REQUEST"),
        ([{}, {}], "QUEUE_FULL"),
    ],
)
def test_an_atomic_submit_takes_all_or_none(twins, others, code):
    twins.do(Configure({"queue_depth_threshold": 2}))
    tasks = [twins.new(unique="k"), *(twins.new(**terms) for terms in others)]
    assert twins.do(Enqueue(tasks, atomic=True)).code == code
    assert twins.machine.ask(GetStats()).totals["submitted"] == 0
    *taken, (_, last) = twins.do(Enqueue(tasks)).answers
    assert ([ok for ok, _ in taken], last.code) == ([True] * len(others), code)


def test_each_end_is_told_and_nobody_else_can_tell_one(twins):
    task_id, _ = twins.submit(notify="https://example.org/")
    twins.bury(*twins.claim())
    twins.do(RedriveDead([task_id]), Configure({"queue_depth_threshold": 2}))
    (run,) = twins.claim()
    twins.submit(queue="other")
    twins.submit(queue="other")  # the cluster is full
    twins.complete(run)
    told = [json.loads(one.payload) for one in twins.claim(queue=WEBHOOK_QUEUE)]
    assert [one["state"] for one in told] == ["dead", "completed"]
    assert {one["task_id"] for one in told} == {shown(task_id)}
    assert twins.do(SubmitTask(b"x" * 16, WEBHOOK_QUEUE)).code == "INVALID_REQUEST"


def test_a_retry_at_a_time_of_the_workers_choice_counts(twins):
    twins.submit(max_retries=1)
    (run,) = twins.claim()
    for _ in range(2):
        assert twins.do(RetryAfter(*run[:2], "429", 30_000)).state == TaskState.RETRYING
    twins.wait(29_999)
    assert twins.claim() == []
    twins.wait(1)
    assert twins.do(RetryAfter(*twins.claim()[0][:2], "429", 1)).state == TaskState.DEAD


def test_the_id_of_a_submit_that_joined_is_known_as_long_as_its_task(twins):
    day = 86_400_000
    twins.do(Configure({"dedup_window_ms": 1_000, "retention_ms": day}))
    first, second = twins.submit(unique="k"), twins.new(unique="k")
    twins.send(second)
    for hours in range(30):
        twins.now += day // 24 if hours else 0
        twins.do(Retain())
        if hours == 1:
            twins.complete(*twins.claim())
        if hours < 25:
            assert twins.send(second) == (first.task_id, True)
    twins.now += day // 4
    twins.do(Retain())
    assert twins.machine.state.memory(Flow).records.joined_count == 0
    assert twins.send(second) == (second.id, False)


def test_a_debounce_in_another_lane_does_not_pass_the_block_of_the_first(twins):
    twins.do(BlockTasks("", "a"))
    twins.submit(b"a", unique="k", debounce_ms=10, lane="a")
    assert not twins.submit(b"b", unique="k", debounce_ms=10, lane="b").joined
    twins.wait(10)
    assert twins.claim() == []
    twins.do(UnblockTasks("", "a"))
    for payload in (b"a", b"b"):
        (run,) = twins.claim()
        assert run.payload == payload
        twins.complete(run)
        twins.wait(0)


def test_a_debounce_that_cannot_wait_behind_a_blocked_successor_is_refused(twins):
    twins.submit(unique="k", lane="a")
    twins.claim()
    twins.do(BlockTasks("", "a"))
    blocked, _ = twins.submit(unique="k", debounce_ms=10, lane="a")
    assert shown(blocked) in twins.submit(unique="k", debounce_ms=10, lane="b").message


def test_due_times_do_not_put_a_debounced_task_off_and_can_be_backfilled_later(twins):
    terms = {"unique": "k", "debounce_ms": "90000"}
    backfill = BackfillSchedule([WALL - 2, WALL - 1], "s")
    twins.do(PutSchedule("s", "q", every_ms=60_000, terms=terms), backfill)
    twins.wait(60_000)
    twins.do(TriggerSchedule("s"))
    twins.wait(30_000)
    twins.complete(twins.claim()[0])
    twins.wait(3_600_000)
    twins.do(Retain(), PutSchedule("s", "q", every_ms=60_000))
    assert [answer.made for _, answer in twins.do(backfill).answers] == [False, True]
