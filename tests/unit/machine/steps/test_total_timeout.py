"""The option `total_timeout`, for each state in which a task can be when the time runs out."""

import json

import pytest

from taskq import commands
from taskq.limits import WEBHOOK_QUEUE
from taskq.machine.records import keys
from taskq.messages import flow
from taskq.messages.steps import RedriveFrom, Restart, StepKind, StepResult, Timer
from taskq.messages.undos import UndoEntry, UndoState, entry_name
from taskq.results import TaskState
from taskq.text.error_text import PARENT_TIMED_OUT
from tests.unit.machine.flow.twins import WALL
from tests.unit.machine.steps.runs import HOUR, Runs

LIMIT_MS = 5_000
LIMITED = {"total_timeout_ms": LIMIT_MS}
REASON = "total_timeout of 5000 ms ran out"


def outcome_of(runs, task_id):
    return runs.state(task_id), runs.status(task_id).reason


def timer_keys(runs):
    return [key for key in runs.view.values if key[:1] == keys.TTL]


def assert_dead_after(runs, task_id, delay_ms):
    runs.wait(delay_ms - 1)
    assert runs.status(task_id).reason == ""
    runs.wait(1)
    assert runs.state(task_id) == "dead"
    assert runs.status(task_id).reason.startswith(REASON)


def log_undo_state(runs, run, state):
    runs.put(run, StepResult(entry_name(1), state.value, UndoEntry(["refund"]).encode()))


def timed_out_workflow(runs):
    """Returns the id of a workflow whose handler has run a step after its total timeout."""
    task_id = runs.sleeper(**LIMITED)
    runs.wait(LIMIT_MS)
    run = runs.run()
    runs.put(run, StepResult("point", StepKind.CANCEL_POINT.value), StepResult("refund"))
    runs.suspend(run, cancelled=True)
    return task_id


def workflow_with_failed_undo(runs):
    """Returns the id of a workflow that has died in the rollback after its total timeout."""
    task_id = runs.sleeper(**LIMITED)
    runs.wait(LIMIT_MS)
    run = runs.run()
    log_undo_state(runs, run, UndoState.ROLLING_BACK)
    runs.bury(run)
    return task_id


@pytest.mark.parametrize(
    "obstacle",
    [commands.PauseQueue("q"), flow.BlockTasks("mail"), flow.CloseLimit("api", HOUR)],
    ids=["paused queue", "block", "closed limit"],
)
def test_a_task_that_cannot_start_dies_in_time(runs, obstacle):
    runs.do(flow.PutLimit("api", concurrency=1))
    task_id = runs.new_id(name="mail", limits="api", **LIMITED)
    runs.do(obstacle)
    assert runs.claim() == []
    assert_dead_after(runs, task_id, LIMIT_MS)


@pytest.mark.parametrize(
    "delay",
    [
        {"delay_ms": 60_000},
        {"run_at_wall_ms": WALL + 60_000},
        {"unique": "k", "debounce_ms": 60_000},
    ],
    ids=["delay", "date", "debounce"],
)
def test_the_time_of_a_delayed_task_starts_when_it_is_due(runs, delay):
    task_id = runs.new_id(**delay, **LIMITED)
    runs.wait(60_000)
    assert_dead_after(runs, task_id, LIMIT_MS)


def test_runs_releases_and_retries_all_count_and_the_reason_has_the_last_error(runs):
    task_id = runs.new_id(backoff_ms=HOUR, **LIMITED)
    released = runs.run()
    runs.wait(1_000)
    runs.do(commands.Nack(task_id, released.token, 1_000))
    runs.wait(1_000)
    runs.fail(runs.run(), "Traceback\nOSError: no")
    assert_dead_after(runs, task_id, 3_000)
    assert runs.status(task_id).reason == f"{REASON}; attempt 1 ended with OSError: no"


@pytest.mark.parametrize("ending", ["failure", "release", "lost lease", "run timeout"])
def test_a_running_task_is_asked_to_stop_and_does_not_run_again(runs, ending):
    timeout_ms = 9_000 if ending == "run timeout" else None
    task_id = runs.new_id(backoff_ms=0, timeout_ms=timeout_ms, **LIMITED)
    runs.fail(runs.run())
    runs.wait(0)
    (run,) = runs.claim(lease_ms=10_000)
    runs.wait(LIMIT_MS)
    assert [wanted.token for wanted in runs.applied.cancels] == [run.token]
    assert runs.state(task_id) == "leased"
    if ending == "failure":
        runs.fail(run, "CancelledError")
    elif ending == "release":
        runs.do(commands.Nack(task_id, run.token))
    else:
        runs.wait(5_000)
    reason = f"{REASON}; attempt 1 ended with OSError: no"
    assert outcome_of(runs, task_id) == ("dead", reason)


def test_a_run_that_completes_after_the_time_completes_its_task(runs):
    run = runs.start(**LIMITED)
    runs.wait(LIMIT_MS)
    runs.complete(run)
    assert outcome_of(runs, run.task_id) == ("completed", "")


@pytest.mark.parametrize("state", ["completed", "dead", "cancelled", "expired"])
def test_a_task_that_has_ended_leaves_no_timer(runs, state):
    task_id = runs.one_in(state, **LIMITED)
    assert timer_keys(runs) == []
    runs.wait(LIMIT_MS)
    assert runs.state(task_id) == state


@pytest.mark.parametrize("state", ["dead", "cancelled"])
def test_a_redrive_removes_the_option(runs, state):
    task_id = runs.one_in(state, keep_args=1, **LIMITED)
    runs.wait(1_000)
    assert runs.outcome("redrive", task_id) == (1, [])
    runs.wait(2 * LIMIT_MS)
    assert runs.state(task_id) == "ready"


@pytest.mark.parametrize("payload", [b"small", bytes(5_000)], ids=["small", "large"])
@pytest.mark.parametrize("state", ["ready", "released", "retrying", "running"])
@pytest.mark.parametrize(
    "terms",
    [{}, {"unique": "k"}, {"lane": "ann", "lane_concurrency": 1, "until_end": 1}],
    ids=["plain", "unique", "ordered lane"],
)
def test_the_dead_letter_runs_again_with_its_arguments(runs, payload, state, terms):
    task_id = runs.new_id(payload=payload, backoff_ms=HOUR, **terms, **LIMITED)
    run = None if state == "ready" else runs.run()
    if state == "released":
        runs.do(commands.Nack(task_id, run.token, HOUR))
    elif state == "retrying":
        runs.fail(run)
    runs.wait(LIMIT_MS)
    if state == "running":
        runs.fail(run, "CancelledError")
    assert runs.state(task_id) == "dead"
    runs.submit(b"next", **terms)
    next_run = runs.run()
    assert next_run.payload == b"next"
    runs.complete(next_run)
    assert runs.do(commands.RedriveDead([task_id])).answers[0][0]
    assert runs.run().payload == payload


def test_the_webhook_reports_a_dead_letter(runs):
    runs.submit(notify="http://receiver.test/", **LIMITED)
    runs.wait(LIMIT_MS)
    notice = json.loads(runs.run(WEBHOOK_QUEUE).payload)
    assert notice["state"] == "dead"
    assert notice["reason"] == REASON


def test_a_cancellation_overrules_the_timeout_of_a_running_task(runs):
    run = runs.start(**LIMITED)
    runs.wait(LIMIT_MS)
    runs.cancel(run.task_id)
    runs.fail(run)
    assert outcome_of(runs, run.task_id) == ("cancelled", "cancelled while running")


def test_a_cancellation_overrules_the_timeout_of_a_workflow(runs):
    task_id = runs.sleeper(**LIMITED)
    runs.wait(LIMIT_MS)
    runs.cancel(task_id)
    runs.suspend(runs.run(), cancelled=True)
    assert outcome_of(runs, task_id) == ("cancelled", "cancelled")


@pytest.mark.parametrize("force", [False, True])
def test_a_cancellation_does_not_change_a_workflow_that_has_timed_out(runs, force):
    task_id = timed_out_workflow(runs)
    runs.cancel(task_id, force)
    assert outcome_of(runs, task_id) == ("dead", REASON)
    assert runs.outcome("redrive", task_id) == (0, ["undone"])


def test_a_workflow_whose_handler_has_run_a_step_refuses_a_plain_redrive(runs):
    task_id = timed_out_workflow(runs)
    (skipped,) = runs.act("redrive", state=TaskState.DEAD.value).skipped
    assert "--from-start" in skipped.message
    assert "undos" not in skipped.message
    assert not runs.do(commands.RedriveDead([task_id])).answers[0][0]


@pytest.mark.parametrize("step", ["", "nap"])
def test_a_redrive_from_a_step_withdraws_the_cancellation_and_the_option(runs, step):
    task_id = timed_out_workflow(runs)
    runs.do(RedriveFrom(task_id, step))
    run = runs.run()
    assert not runs.load(run).cancel
    runs.wait(LIMIT_MS)
    assert not runs.load(run).cancel
    runs.complete(run)
    assert outcome_of(runs, task_id) == ("completed", "")


def test_a_workflow_that_has_never_run_takes_a_plain_redrive(runs):
    runs.sleeper()
    task_id = runs.new_id(name="flow", **LIMITED)
    runs.wait(LIMIT_MS)
    assert runs.outcome("redrive", task_id) == (1, [])


def test_a_workflow_whose_undo_has_failed_still_ends_as_a_dead_letter(runs):
    task_id = workflow_with_failed_undo(runs)
    assert runs.outcome("redrive", task_id) == (1, [])
    run = runs.run()
    runs.put(run, StepResult(entry_name(2), UndoState.ROLLED_BACK.value, UndoEntry().encode()))
    runs.suspend(run, cancelled=True)
    assert runs.state(task_id) == "dead"
    assert runs.status(task_id).reason.startswith(REASON)


def test_a_workflow_whose_undo_has_failed_can_be_cancelled(runs):
    task_id = workflow_with_failed_undo(runs)
    runs.cancel(task_id)
    runs.act("redrive", task_id)
    runs.suspend(runs.run(), cancelled=True)
    assert outcome_of(runs, task_id) == ("cancelled", "cancelled")


def test_a_workflow_whose_undo_has_failed_can_be_deleted(runs):
    task_id = workflow_with_failed_undo(runs)
    assert runs.outcome("delete", task_id) == (1, [])
    assert runs.state(task_id) is None


def test_level_6_cancels_the_task_and_a_redrive_removes_the_option():
    runs = Runs(level=6)
    task_id = runs.new_id(keep_args=1, **LIMITED)
    runs.wait(LIMIT_MS)
    assert outcome_of(runs, task_id) == ("cancelled", REASON)
    runs.act("redrive", task_id)
    runs.wait(LIMIT_MS)
    assert runs.state(task_id) == "ready"


def test_a_task_that_is_stopping_when_the_level_is_raised_becomes_a_dead_letter():
    runs = Runs(level=6)
    run = runs.start(**LIMITED)
    runs.wait(LIMIT_MS)
    runs.level = 7
    runs.do(commands.RaiseLevel(7))
    runs.fail(run)
    assert outcome_of(runs, run.task_id) == ("dead", REASON)


@pytest.mark.parametrize("ttl_ms", [LIMIT_MS - 1, LIMIT_MS, LIMIT_MS + 1])
@pytest.mark.parametrize("limit", [1, 100])
def test_a_task_ends_once_if_its_ttl_is_over_too(runs, ttl_ms, limit):
    task_id = runs.new_id(ttl_ms=ttl_ms, **LIMITED)
    runs.now += HOUR // 2
    runs.do(commands.Advance(limit))
    assert runs.applied.ended == [task_id]
    assert timer_keys(runs) == []


def test_one_advance_ends_no_more_tasks_than_its_limit(runs):
    task_ids = runs.fill(5, **LIMITED)
    runs.now += LIMIT_MS
    runs.do(commands.Advance(3))
    assert runs.applied.ended == task_ids[:3]
    runs.settle()
    assert runs.applied.ended == task_ids[3:]


def test_an_earlier_cancellation_keeps_its_reason(runs):
    run = runs.start(**LIMITED)
    runs.cancel(run.task_id)
    runs.wait(LIMIT_MS)
    runs.fail(run)
    assert outcome_of(runs, run.task_id) == ("cancelled", "cancelled while running")


def test_a_submit_that_joins_does_not_change_the_time(runs):
    task_id = runs.new_id(unique="k", **LIMITED)
    runs.wait(1_000)
    assert runs.submit(unique="k", total_timeout_ms=HOUR).joined
    assert_dead_after(runs, task_id, LIMIT_MS - 1_000)


def test_the_time_of_a_successor_starts_when_it_gets_the_key(runs):
    holder = runs.start(unique="k")
    task_id = runs.new_id(unique="k", on_conflict="replace", **LIMITED)
    runs.wait(2 * LIMIT_MS)
    runs.complete(holder)
    runs.wait(0)
    assert_dead_after(runs, task_id, LIMIT_MS)


@pytest.mark.parametrize("state", ["ready", "retrying"])
def test_a_debounced_submit_starts_the_time_again(runs, state):
    debounced = {"unique": "k", "debounce_ms": 100, "backoff_ms": HOUR}
    task_id = runs.new_id(**debounced, total_timeout_ms=2_000)
    runs.wait(100)
    if state == "retrying":
        runs.fail(runs.run())
    runs.wait(1_000)
    assert runs.submit(**debounced, **LIMITED).joined
    if state == "retrying":
        runs.wait(100)
    assert_dead_after(runs, task_id, LIMIT_MS)


def test_a_debounced_submit_without_the_option_removes_it(runs):
    runs.submit(unique="k", debounce_ms=100, **LIMITED)
    runs.wait(100)
    runs.submit(unique="k", debounce_ms=100)
    assert timer_keys(runs) == []


def test_a_suspended_workflow_resumes_and_its_children_are_cancelled(runs):
    child = runs.child("part")
    task_id = runs.parent_of(child, **LIMITED)
    runs.wait(LIMIT_MS)
    assert runs.state(child.task.id) == "cancelled"
    assert outcome_of(runs, task_id) == ("ready", REASON)
    runs.suspend(runs.run(), cancelled=True)
    assert outcome_of(runs, task_id) == ("dead", REASON)


@pytest.mark.parametrize("completes", [False, True])
def test_a_redrive_repeats_a_child_that_was_running_unless_it_has_completed(runs, completes):
    child = runs.child("part", at_most_once=1)
    task_id = runs.parent_of(child, **LIMITED)
    child_run = runs.run("children")
    runs.wait(LIMIT_MS)
    if completes:
        runs.complete(child_run)
    else:
        runs.fail(child_run, "CancelledError")
        assert outcome_of(runs, child.task.id) == ("dead", PARENT_TIMED_OUT)
    run = runs.run()
    runs.put(run, StepResult("point", StepKind.CANCEL_POINT.value))
    runs.suspend(run, cancelled=True)
    assert runs.outcome("redrive", task_id) == (1, [])
    runs.suspend(runs.run(), children=[child])
    assert runs.state(child.task.id) == ("completed" if completes else "ready")


def test_a_workflow_that_has_lost_its_first_run_runs_again_to_undo_it(runs):
    runs.sleeper()
    task_id = runs.new_id(name="flow", **LIMITED)
    runs.claim(lease_ms=1_000)
    runs.wait(1_000)
    runs.wait(LIMIT_MS)
    assert runs.load(runs.run()).cancel
    assert runs.status(task_id).reason == f"{REASON}; attempt 1 ended with lease_expired"


def test_a_lost_run_with_at_most_once_keeps_the_reason(runs):
    task_id = runs.new_id(at_most_once=1, **LIMITED)
    runs.claim(lease_ms=2 * LIMIT_MS)
    runs.wait(LIMIT_MS)
    runs.wait(LIMIT_MS)
    assert outcome_of(runs, task_id) == ("dead", REASON)


def test_the_step_of_a_child_gets_the_reason(runs):
    task_id = runs.parent_of(runs.child("part", **LIMITED))
    runs.wait(LIMIT_MS)
    step = runs.steps(task_id)["part"]
    assert (step.outcome, step.error) == ("failed", REASON)


def test_the_step_of_a_stopped_child_gets_the_reason_instead_of_the_last_error(runs):
    task_id = runs.parent_of(runs.child("part", **LIMITED))
    run = runs.run("children")
    runs.wait(LIMIT_MS)
    runs.fail(run, "CancelledError")
    assert runs.steps(task_id)["part"].error == REASON


def test_a_restart_keeps_the_time(runs):
    run = runs.start(**LIMITED)
    runs.wait(LIMIT_MS - 1)
    runs.do(Restart(run.task_id, run.token))
    runs.suspend(runs.run(), timers=[Timer("nap", HOUR)])
    runs.wait(1)
    assert runs.load(runs.run()).cancel


def test_a_workflow_that_catches_the_cancellation_and_restarts_gets_no_second_one(runs):
    task_id = runs.sleeper(**LIMITED)
    runs.wait(LIMIT_MS)
    run = runs.run()
    runs.put(run, StepResult("point", StepKind.CANCEL_POINT.value))
    runs.do(Restart(task_id, run.token))
    runs.wait(2 * LIMIT_MS)
    assert outcome_of(runs, task_id) == ("ready", "")
    assert not runs.load(runs.run()).cancel


def test_a_rollback_is_not_cancelled(runs):
    run = runs.start(**LIMITED)
    log_undo_state(runs, run, UndoState.ROLLING_BACK)
    runs.wait(LIMIT_MS)
    assert not runs.load(run).cancel
    assert runs.status(run.task_id).reason == ""


def test_a_dead_workflow_keeps_its_undos_pending(runs):
    run = runs.start(**LIMITED)
    log_undo_state(runs, run, UndoState.PENDING)
    runs.bury(run)
    runs.wait(LIMIT_MS)
    assert runs.state(run.task_id) == "dead"
    assert not runs.status(run.task_id).cancel_requested


def test_force_after_the_time_still_ends_the_children_by_force(runs):
    child = runs.child("part")
    task_id = runs.parent_of(child, **LIMITED)
    runs.run("children")
    runs.wait(LIMIT_MS)
    runs.cancel(task_id, force=True)
    assert outcome_of(runs, child.task.id) == ("cancelled", "cancelled by force")


def test_a_cluster_at_level_5_refuses_the_option():
    refusal = Runs(level=5).submit(**LIMITED)
    assert "total_timeout_ms: unknown term" in refusal.message
