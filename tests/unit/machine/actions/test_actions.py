"""Actions on ids and on a filter, with the features that they meet."""

import json

import pytest

from taskq import commands
from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.schedules.planner import Planner
from taskq.messages import flow, schedules
from taskq.messages.actions import ACT_COUNT_MAX, ActOnIds
from taskq.results import TaskState
from tests.unit.machine.actions.desk import Desk
from tests.unit.machine.flow.twins import WALL

DEAD, READY = TaskState.DEAD.value, TaskState.READY.value
WRONG = "wrong_state"
# The state before -> after cancel, redrive, delete and run now, or why the task is skipped.
TABLE = {
    "scheduled": ("cancelled", WRONG, None, "ready"),
    "ready": ("cancelled", WRONG, None, "ready"),
    "leased": ("leased", WRONG, "running", WRONG),
    "retrying": ("cancelled", WRONG, None, "ready"),
    "completed": (WRONG, WRONG, None, WRONG),
    "dead": (WRONG, "ready", None, WRONG),
    "cancelled": (WRONG, "no_arguments", None, WRONG),
    "expired": (WRONG, "no_arguments", None, WRONG),
}


@pytest.mark.parametrize("payload", [b"x", b"x" * 2_000], ids=["small", "large"])
@pytest.mark.parametrize("state", TABLE)
def test_each_action_in_each_state(desk, state, payload):
    for action, wanted in zip(
        ("cancel", "redrive", "delete", "run_now"), TABLE[state], strict=True
    ):
        task_id = desk.one_in(state, payload=payload)
        is_done = wanted is None or wanted in TABLE
        assert desk.outcome(action, task_id) == ((1, []) if is_done else (0, [wanted])), action
        assert desk.state(task_id) == (wanted if is_done else state), action
    desk.do(commands.Advance())


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"text": ""},
        {"as_of_wall_ms": WALL},
        {"task_ids": [bytes(16)], "queue": "q"},
        {"task_ids": [bytes(16)], "all_tasks": True},
    ],
)
def test_a_request_that_is_unclear_about_its_tasks_does_nothing(desk, fields):
    task_id = desk.new_id()
    fields = dict(fields)
    assert desk.act("delete", *fields.pop("task_ids", []), **fields).code == "INVALID_REQUEST"
    assert desk.state(task_id) == "ready"
    assert desk.outcome("cancel", all_tasks=True) == (1, [])


def test_an_unknown_action_names_the_known_ones(desk):
    assert "cancel, redrive, delete, run_now" in desk.act("retry", queue="q").message
    assert desk.do(ActOnIds("retry", [bytes(16)])).code == "INVALID_REQUEST"


@pytest.mark.parametrize("state", TABLE)
def test_a_purge_ends_only_waiting_tasks(desk, state):
    task_id, waits = desk.one_in(state), state in ("scheduled", "ready", "retrying")
    assert desk.outcome("purge", task_id) == ((1, []) if waits else (0, [WRONG]))
    assert desk.state(task_id) == ("cancelled" if waits else state)


def test_pages_reach_each_task_once_and_no_other():
    desk = Desk(restart_every=100)
    wanted, other = desk.fill(ACT_COUNT_MAX + 5, name="a"), desk.new_id(name="b")
    first = desk.act("cancel", name="a")
    rest = desk.act("cancel", name="a", after=first.after, as_of_wall_ms=first.as_of_wall_ms)
    assert (first.done, rest.done, rest.after) == (ACT_COUNT_MAX, 5, None)
    assert desk.state(other) == "ready"
    missing = b"m" * 16
    deleted = desk.act("delete", *wanted, missing, wanted[0])
    assert (deleted.done, [one[:2] for one in deleted.skipped]) == (
        len(wanted),
        [(missing, "not_found")],
    )


def test_a_running_task_is_asked_to_stop(desk):
    task_id = desk.one_in("leased")
    assert desk.act("cancel", task_id).stopping == 1
    assert [one.task_id for one in desk.applied.cancels] == [task_id]


@pytest.mark.parametrize("by_id", [False, True])
@pytest.mark.parametrize(("action", "retries"), [("redrive", 0), ("run_now", 9)])
def test_a_repeat_leaves_a_task_alone_that_has_failed_again(desk, action, retries, by_id):
    task_id = desk.new_id(max_retries=retries)
    desk.fail(*desk.claim())
    fields = {"as_of_wall_ms": desk.moment(), "queue": None if by_id else "q"}
    assert desk.outcome(action, *[task_id] * by_id, **fields) == (1, [])
    desk.fail(*desk.claim())
    assert desk.outcome(action, *[task_id] * by_id, **fields) == (0, ["changed"])


def test_tasks_that_came_to_match_after_the_count_are_left_alone(desk):
    desk.new_id()
    (released,) = desk.claim()
    due, counted = desk.new_id(delay_ms=5), desk.new_id()
    as_of = desk.moment()
    desk.do(commands.Nack(released.task_id, released.token))
    desk.wait(5)
    new = desk.new_id()
    assert desk.outcome("cancel", state=READY, as_of_wall_ms=as_of) == (1, ["changed"] * 2)
    assert desk.state(counted) == "cancelled"
    # Without a state in the filter they matched all along, except the new one.
    assert desk.outcome("cancel", queue="q", as_of_wall_ms=as_of) == (2, [WRONG])
    assert (desk.state(due), desk.state(new)) == ("cancelled", "ready")


def test_a_task_that_changes_before_the_entry_is_skipped(desk):
    task_id = desk.one_in("dead")
    redrive = commands.RedriveDead([task_id])
    assert desk.outcome("delete", state=DEAD, meanwhile=lambda: desk.do(redrive)) == (
        0,
        ["changed"],
    )
    assert desk.state(task_id) == "ready"


def test_tasks_from_before_the_clocks_were_set_back_are_not_later(desk):
    task_id = desk.one_in("dead")
    machine, earlier = Machine(desk.view), WALL - 3_600_000
    act = ActOnIds("redrive", [task_id], [], earlier - 1, True)
    assert machine.apply(encode_entry(desk.now, earlier, [act], 3)).results[0].done == 1


@pytest.mark.parametrize(
    "fields",
    [{"delay_ms": 5_000}, {"run_at_wall_ms": WALL + 5_000}, {"unique": "k", "debounce_ms": 5_000}],
)
def test_run_now_ends_each_kind_of_wait_and_starts_the_ttl(desk, fields):
    task_id = desk.new_id(ttl_ms=100, **fields)
    desk.act("run_now", task_id)
    assert desk.applied.readied == {"q"}
    desk.wait(99)
    assert desk.state(task_id) == "ready"
    desk.wait(1)
    assert desk.state(task_id) == "expired"
    desk.wait(5_000)


def test_run_now_keeps_the_retries_and_the_place_of_a_released_task(desk):
    retried, released = desk.fill(2)
    first, second = desk.claim()
    desk.fail(first)
    desk.do(commands.Nack(released, second.token, 60_000))
    later = desk.new_id()
    assert desk.outcome("run_now", retried, released) == (2, [])
    assert [one.task_id for one in desk.claim()] == [released, later, retried]
    assert desk.status(retried).retries == 1


@pytest.mark.parametrize(
    ("rule", "fields"),
    [
        (flow.WeighLane("a", 2), {"lane": "a", "lane_concurrency": 1}),
        (flow.PutLimit("x", concurrency=1), {"limits": "x"}),
        (flow.BlockTasks("f"), {"name": "f"}),
    ],
)
def test_run_now_passes_no_lane_limit_or_block(desk, rule, fields):
    desk.do(flow.PutLimit("x", concurrency=9))
    desk.submit(**fields)
    assert len(desk.claim()) == 1
    desk.do(rule)
    assert desk.outcome("run_now", desk.new_id(delay_ms=5_000, **fields)) == (1, [])
    assert desk.claim() == []


def test_a_unique_key_is_never_held_twice(desk):
    dead = desk.new_id(unique="k")
    desk.bury(*desk.claim())
    desk.submit(unique="k")
    (run,) = desk.claim()
    successor = desk.new_id(unique="k", debounce_ms=5)
    assert desk.outcome("run_now", successor) == (0, ["key_held"])
    assert desk.outcome("redrive", dead) == (0, ["key_held"])
    desk.complete(run)
    assert desk.outcome("run_now", successor) == (1, [])


def test_run_now_leaves_the_next_run_of_a_schedule_as_it_is(desk):
    desk.do(schedules.PutSchedule("s", "q", every_ms=60_000))
    planner = Planner()
    for _ in range(2):
        desk.wait(60_000)
        desk.do(
            *filter(None, [planner.plan(desk.machine.state, WALL + desk.now)]), commands.Advance()
        )
    desk.fail(desk.claim()[0])
    (before,) = desk.machine.ask(schedules.ListSchedules()).schedules
    assert desk.outcome("run_now", state=TaskState.RETRYING.value) == (1, [])
    (after,) = desk.machine.ask(schedules.ListSchedules()).schedules
    assert (after.next_wall_ms, after.runs) == (before.next_wall_ms, before.runs)


def test_deleting_a_waiting_task_cancels_it_first(desk):
    task = desk.new(unique="k", notify="https://example.com/hook", lane="a")
    desk.send(task)
    assert desk.outcome("delete", task.id) == (1, [])
    assert desk.applied.ended == [task.id]
    (notice,) = desk.claim(queue=WEBHOOK_QUEUE)
    assert json.loads(notice.payload)["state"] == "cancelled"
    desk.send(task)
    assert desk.state(task.id) is None, "a repeated submit must not bring it back"
    assert not desk.submit(unique="k").joined


@pytest.mark.parametrize("size", [0, 1, 2_000])
@pytest.mark.parametrize("state", ["cancelled", "expired"])
def test_a_task_that_kept_its_arguments_runs_again(desk, state, size):
    payload = b"x" * size
    task_id = desk.one_in(state, payload=payload, keep_args=1, unique="k", lane="a")
    desk.do(commands.DeleteQueue(desk.status(task_id).queue))
    assert desk.outcome("redrive", task_id) == (1, [])
    desk.do(commands.Configure({"retention_ms": 0}), commands.Retain())
    (run,) = desk.claim(queue=desk.status(task_id).queue)
    assert run.payload == payload


def test_a_submit_does_not_join_a_deleted_task(desk):
    terms = {"unique": "k", "unique_for_ms": 100_000}
    first = desk.new_id(**terms)
    desk.complete(*desk.claim())
    assert desk.submit(**terms)[0] == first
    desk.act("delete", first)
    assert desk.state(desk.new_id(**terms)) == "ready"


def test_a_submit_that_is_debounced_after_the_count_is_left_alone(desk):
    terms = {"unique": "k", "debounce_ms": 100_000}
    task_id = desk.new_id(**terms)
    as_of = desk.moment()
    desk.submit(tags="late", **terms)
    assert desk.outcome("delete", tag="late", as_of_wall_ms=as_of) == (0, ["changed"])
    assert desk.state(task_id) == "scheduled"


def test_ids_with_a_state_skip_tasks_that_have_left_it(desk):
    ids = [desk.one_in("dead") for _ in range(2)]
    desk.do(commands.RedriveDead(ids[:1]))
    acted = desk.act("delete", *ids, if_state=DEAD)
    assert (acted.done, [one.reason for one in acted.skipped]) == (1, ["changed"])
    assert desk.state(ids[0]) == "ready"


@pytest.mark.parametrize("fields", [{"if_state": DEAD}, {"text": ""}])
def test_an_empty_selection_or_text_does_not_mean_the_whole_queue(desk, fields):
    assert desk.act("delete", queue="q", **fields).code == "INVALID_REQUEST"
