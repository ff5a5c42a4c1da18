"""A wait that says that a step awaits its retry."""

import pytest

from taskq import commands
from taskq.machine.store.task import CANCELLED, READY, RETRYING, SCHEDULED
from taskq.messages.actions import ActOnIds
from taskq.messages.steps import StepResult, Timer
from tests.unit.machine.steps.runs import HOUR, Runs


def back_off(runs, run, *errors, timers=(), **fields):
    results = [StepResult("charge", "backoff", error=error) for error in errors]
    timers = [Timer("retry", HOUR), *timers]
    return runs.suspend(run, results=results, timers=timers, until="retry", **fields)


def test_errors_are_failed_attempts_that_use_no_retry(runs):
    run = runs.start(max_retries=0)
    assert back_off(runs, run, "Declined", "", "Timeout").state == RETRYING
    view = runs.status(run.task_id)
    assert (view.attempt, view.retries, view.suspended) == (2, 0, False)
    assert [(one.outcome, one.error) for one in view.attempts] == [
        ("failed", "Declined"),
        ("failed", "Timeout"),
    ]
    assert runs.why(run.task_id) == "It failed and will be retried in 1 h. Error: Timeout"
    assert runs.outcomes(run.task_id) == {"retry": ""}
    totals = runs.stats().totals
    assert (totals["failed"], totals["retried"], totals["suspensions"]) == (2, 2, 0)
    runs.wait(HOUR)
    assert runs.run().attempt == 3
    assert runs.outcomes(run.task_id) == {"retry": "ok"}


@pytest.mark.parametrize("cause", ["signal", "timer", "child", "pause"])
def test_what_ends_a_wait_wakes_it(runs, cause):
    run = runs.start()
    fields = {
        "timer": {"timers": [Timer("nap", 5)]},
        "child": {"children": [runs.child("part")], "ended": 1},
        "pause": {"pause_ms": 5},
    }
    assert back_off(runs, run, "Declined", **fields.get(cause, {})).state == RETRYING
    if cause == "signal":
        runs.signal(run.task_id)
    elif cause == "child":
        runs.finish(runs.run("children"))
    else:
        runs.wait(5)
    assert back_off(runs, runs.run(), "").state == RETRYING
    assert runs.status(run.task_id).attempt == 1


def test_nothing_wakes_a_task_after_a_failed_run(runs):
    run = runs.start(backoff_ms=HOUR, backoff_max_ms=HOUR)
    back_off(runs, run, "Declined", pause_ms=5)
    runs.wait(5)
    runs.do(commands.TaskResult(*runs.run()[:2], False, None, "Broken"))
    runs.signal(run.task_id)
    assert runs.status(run.task_id).state == RETRYING


def test_run_now_ends_the_backoff(runs):
    run = runs.start()
    back_off(runs, run, "Declined")
    runs.do(ActOnIds("run_now", [run.task_id]))
    assert runs.status(run.task_id).state == READY
    assert runs.outcomes(run.task_id) == {"retry": "ok"}


def test_errors_are_recorded_however_the_wait_ends(runs):
    run = runs.start()
    assert back_off(runs, run, "Declined", timers=[Timer("now")]).state == READY
    assert back_off(runs, runs.run(), "Timeout", cancelled=True).state == CANCELLED
    assert [one.error for one in runs.status(run.task_id).attempts] == ["Declined", "Timeout", ""]


def test_without_an_open_timer_it_is_suspended(runs):
    results = [StepResult("charge", "backoff")]
    assert runs.suspend(runs.start(), results=results, until="none").state == SCHEDULED


def test_below_level_4_it_is_a_step():
    runs = Runs(level=3)
    run = runs.start()
    assert back_off(runs, run, "Declined").state == SCHEDULED
    assert runs.outcomes(run.task_id) == {"charge": "ok", "retry": ""}


def test_a_run_learns_the_options_of_its_task_and_its_lost_leases(runs):
    runs.submit(max_retries=7, backoff_ms=20, backoff_max_ms=300)
    runs.claim(lease_ms=1_000)
    runs.wait(1_000)
    run = runs.run()
    page = runs.load(run)
    assert (page.max_retries, page.backoff_ms, page.backoff_max_ms) == (7, 20, 300)
    assert (page.level, page.lost_runs) == (runs.level, 1)
    runs.put(run, "a")
    assert runs.load(run).lost_runs == 0
