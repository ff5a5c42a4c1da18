"""Results, waits, timers and signals."""

import pytest

from cluster.server.access.scope import Scope
from taskq import commands
from taskq.limits import HIDE_ARGS_HEADER
from taskq.machine.store.task import READY, SCHEDULED
from taskq.messages.flow import PutLimit
from taskq.messages.steps import FindKey, ReadSteps, Signal, StepResult, Timer, Wait
from tests.unit.machine.flow.twins import WALL
from tests.unit.machine.steps.runs import HOUR, code


def test_a_name_gets_one_result_once(runs):
    run = runs.start()
    assert runs.put(run, StepResult("a", value=b"1"), "b").numbers == [1, 2]
    assert runs.put(run, "c", StepResult("a", value=b"2"), "c").numbers == [3, 1, 3]
    assert runs.put(run, children=[runs.child("a")], timers=[Timer("b")]).last == 3
    assert [(one.name, one.value) for one in runs.load(run).steps] == [
        ("a", b"1"),
        ("b", None),
        ("c", None),
    ]
    assert not runs.claim(queue="children")


def test_a_result_needs_the_valid_token(runs):
    old = runs.start()
    runs.do(commands.Nack(old.task_id, old.token))
    new = runs.run()
    assert code(runs.put(old, "a")) == code(runs.load(old)) == "STALE_TOKEN"
    assert code(runs.do(Wait(old.task_id, old.token, 0, 1))) == "STALE_TOKEN"
    assert runs.load(new).steps == []


def test_a_run_reads_only_what_is_newer(runs):
    run = runs.start()
    runs.put(run, "a", timers=[Timer("t", 5)])
    first = runs.load(run)
    runs.wait(5)
    newer = runs.load(run, first.last, first.generation, first.origin)
    assert [(one.name, one.made, one.number) for one in newer.steps] == [("t", 2, 3)]
    assert len(runs.load(run, first.last, first.generation, first.origin + 1).steps) == 2
    assert len(runs.load(run, first.last, first.generation + 1, first.origin).steps) == 2


def test_claims_mark_a_task_that_has_begun(runs):
    task_id = runs.new_id(name="flow")
    runs.signal(task_id)
    run = runs.run()
    assert run.name == "flow"
    runs.put(run, "a")
    runs.do(commands.Nack(task_id, run.token))
    assert runs.run().name == "flow+steps"
    assert runs.status(task_id).name == "flow"


def test_a_suspended_task_is_scheduled_without_a_time(runs):
    run = runs.start()
    wait = Wait(*run[:2], 0, 1, note="the signal go", timers=[Timer("t", HOUR)], until="t")
    assert runs.do(wait).state == runs.do(wait).state == SCHEDULED
    view = runs.status(run.task_id)
    assert (view.state, view.due_wall_ms, view.attempts) == (SCHEDULED, 0, [])
    assert (
        runs.why(run.task_id) == "It is waiting for the signal go; it goes on in 1 h at the latest."
    )
    assert runs.stats().suspended == 1
    assert runs.machine.ask(commands.GetStats(), Scope("q*")).suspended == 1
    assert runs.machine.ask(commands.ListQueues()).queues[0].suspended == 1
    assert runs.machine.ask(commands.ExplainQueues(["q"])).causes[0].code == "suspended"
    assert runs.machine.activity_of("q").waiting == 0
    assert runs.outcome("run_now", run.task_id) == (0, ["wrong_state"])


@pytest.mark.parametrize("timer", [Timer("t", 100), Timer("t", at_wall_ms=WALL + 100)])
def test_a_timer_wakes_its_task(runs, timer):
    run = runs.start()
    runs.suspend(run, timers=[timer])
    assert runs.steps(run.task_id)["t"].due_wall_ms == WALL + 100
    runs.wait(99)
    assert not runs.claim()
    runs.wait(1)
    assert runs.applied.readied == {"q"}
    assert runs.run().attempt == 1
    assert runs.outcomes(run.task_id) == {"t": "ok"}
    assert runs.stats().suspended == 0


def test_a_timer_in_the_past_needs_no_suspension(runs):
    assert runs.suspend(runs.start(), timers=[Timer("t", at_wall_ms=1)]).state == READY


def test_a_stopped_timer_wakes_nobody(runs):
    run = runs.start()
    runs.put(run, timers=[Timer("go/timeout", 5)])
    runs.suspend(run, results=[StepResult("go", "wait", timer="go/timeout")])
    runs.wait(5)
    assert runs.state(run.task_id) == "scheduled"
    assert runs.outcomes(run.task_id) == {"go": "ok", "go/timeout": "cancelled"}


def test_no_signal_is_lost_between_the_read_and_the_wait(runs):
    run = runs.start()
    told = runs.load(run).told
    runs.signal(run.task_id)
    assert runs.do(Wait(*run[:2], 0, told + 1)).state == READY


def test_signals_keep_their_order_and_count_once(runs):
    task_id = runs.sleeper()
    answers = [runs.signal(task_id, key, key.encode()).known for key in ("z", "a", "z")]
    assert answers == [False, False, True]
    page = runs.load(runs.run())
    assert [one.value for one in page.steps if one.kind == "signal"] == [b"z", b"a"]
    assert page.told == 2


def test_a_signal_fills_no_other_step(runs):
    run = runs.start()
    runs.signal(run.task_id)
    assert runs.put(run, "go/1", "go/2").numbers == [2, 3]
    assert not runs.signal(run.task_id, "2").known
    assert code(runs.signal(run.task_id, name="a/b")) == "INVALID_REQUEST"
    assert code(runs.put(run, StepResult("x", "signal"))) == "INVALID_REQUEST"


def test_an_ended_task_takes_no_new_signal(runs):
    run = runs.start()
    runs.signal(run.task_id)
    runs.finish(run)
    assert runs.signal(run.task_id).known
    assert code(runs.signal(run.task_id, "2")) == "WRONG_STATE"
    assert code(runs.signal(b"x" * 16)) == "NOT_FOUND"


def test_a_signal_ends_no_backoff(runs):
    run = runs.start()
    runs.put(run, "a")
    runs.fail(run)
    runs.signal(run.task_id)
    assert runs.state(run.task_id) == "retrying"


def test_each_result_and_wait_gives_all_retries_back(runs):
    run = runs.start(max_retries=1, backoff_ms=0)
    for number in range(25):
        runs.fail(run)
        runs.wait(0)
        run = runs.run()
        assert runs.load(run).retries_left == 0
        if number % 2:
            assert runs.put(run, "known", f"step {number}").retries_left == 1
        else:
            runs.suspend(run, pause_ms=1)
            runs.wait(1)
            run = runs.run()
    runs.fail(run)
    runs.wait(0)
    run = runs.run()
    assert runs.put(run, "known").retries_left == 0
    runs.fail(run)
    assert runs.state(run.task_id) == "dead"


def test_lost_workers_do_not_add_up(runs):
    task_id = runs.new_id(name="flow")
    for number in range(10):
        (run,) = runs.claim(lease_ms=1_000)
        runs.put(run, f"step {number}")
        runs.wait(1_000)
    assert (runs.state(task_id), runs.status(task_id).lease_expiries) == ("ready", 1)


def test_the_ttl_ends_with_the_first_step(runs):
    run = runs.start(ttl_ms=10)
    runs.put(run, "a")
    runs.do(commands.Nack(*run[:2]))
    runs.wait(HOUR)
    assert runs.state(run.task_id) == "ready"


def test_a_suspended_task_holds_no_lane_or_limit_but_keeps_its_place(runs):
    runs.do(PutLimit("one", concurrency=1))
    terms = {"lane": "a", "lane_concurrency": 1, "limits": "one"}
    first = runs.sleeper(**terms)
    assert b"Fl" not in {key[:2] for key in runs.view.values}
    second = runs.start(**terms)
    runs.submit(name="flow", **terms)
    runs.signal(first)
    assert not runs.claim()
    runs.finish(second)
    assert [one.task_id for one in runs.claim()] == [first]


@pytest.mark.parametrize("terms", [{"debounce_ms": 1}, {"on_conflict": "replace"}])
def test_for_its_key_a_workflow_runs_until_it_ends(runs, terms):
    first = runs.sleeper(payload=b"old", unique="k")
    assert runs.submit(unique="k") == (first, True)
    second = runs.new_id(payload=b"new", name="flow", unique="k", **terms)
    assert runs.machine.ask(FindKey("q", "k")).task_id == first
    runs.signal(first)
    third = runs.new_id(payload=b"new", name="flow", unique="k", **terms)
    runs.fail(runs.run())
    runs.submit(b"new", name="flow", unique="k", **terms)
    runs.wait(HOUR)
    run = runs.run()
    assert (run.task_id, run.payload) == (first, b"old")
    assert first not in (second, third)
    runs.finish(run)
    runs.wait(1)
    assert runs.payloads() == b"new"


def test_a_key_is_found_only_while_its_task_has_not_ended(runs):
    run = runs.start(unique="k", unique_for_ms=HOUR)
    assert code(runs.machine.ask(FindKey("q", "k"), Scope("other"))) == "NOT_FOUND"
    runs.finish(run)
    assert code(runs.machine.ask(FindKey("q", "k"))) == "NOT_FOUND"


def test_hidden_values_are_only_for_the_run(runs):
    run = runs.start(headers={HIDE_ARGS_HEADER: "1"})
    runs.put(run, StepResult("a", value=b"secret"))
    runs.do(Signal(run.task_id, "go", "1", b"secret"))
    page = runs.machine.ask(ReadSteps(run.task_id))
    assert page.hidden
    assert [(one.value, one.size) for one in page.steps] == [(None, 6)] * 2
    assert [one.value for one in runs.load(run).steps] == [b"secret"] * 2
    assert code(runs.machine.ask(ReadSteps(run.task_id), Scope("other"))) == "NOT_FOUND"


def test_a_step_has_its_times_and_the_beginning_of_its_value(runs):
    run = runs.start()
    runs.wait(50)
    runs.put(run, StepResult("a", value=b"123456", duration_ms=20))
    (step,) = runs.machine.ask(ReadSteps(run.task_id, value_size_max=2)).steps
    assert (step.made_wall_ms - WALL, step.ended_wall_ms - WALL) == (30, 50)
    assert (step.value, step.size) == (b"12", 6)
