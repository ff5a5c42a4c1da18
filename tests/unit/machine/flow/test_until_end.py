"""Tasks that keep their slots until they end."""

import pytest

from cluster.server.access.scope import Scope
from taskq import commands as c
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.store.task import shown
from taskq.messages import flow, steps
from taskq.messages.actions import ActOnIds
from tests.unit.machine.flow.twins import WORKER, Twins
from tests.unit.machine.steps.runs import HOUR, Runs

ORDERED = {"lane": "k", "lane_concurrency": 1, "until_end": 1}
LIMITED = {"limits": "x", "until_end": 1}
in_both = pytest.mark.parametrize("terms", [ORDERED, LIMITED], ids=["lane", "limit"])


@pytest.fixture
def runs():
    made = Runs()
    made.do(*(flow.PutLimit(name, concurrency=1) for name in "xyz"))
    return made


def retry(run, delay_ms=500):
    return flow.RetryAfter(*run[:2], error="no", delay_ms=delay_ms)


STOPS = {
    "retry": retry,
    "lost lease": lambda _: c.Configure({}),
    "release": lambda run: c.Nack(*run[:2], 500),
    "unknown name": lambda run: c.Nack(*run[:2], 200, unknown_task=True),
    "pause": lambda run: flow.PauseRun(*run[:2], "x", 500),
    "sleep": lambda run: steps.Wait(*run[:2], 0, run.token, timers=[[str(run.token), 500]]),
    "restart": lambda run: steps.Restart(*run[:2], b"1"),
}
ENDS = {
    "cancel": lambda runs, task_id: runs.cancel(task_id),
    "expiry": lambda runs, _: runs.wait(200),
    "purge": lambda runs, task_id: runs.do(ActOnIds("purge", [task_id])),
    "delete": lambda runs, task_id: runs.do(ActOnIds("delete", [task_id])),
    "replace": lambda runs, _: runs.submit(unique="u", on_conflict="replace", delay_ms=HOUR),
    "death": lambda runs, task_id: (runs.do(ActOnIds("run_now", [task_id])), runs.bury(runs.run())),
}


@in_both
@pytest.mark.parametrize("stop", STOPS)
def test_the_slot_outlasts_a_run(runs, terms, stop):
    runs.configure(lease_ms=500)
    run = runs.start(b"1", **terms)
    runs.submit(b"2", priority=255, **terms)
    for _ in range(2):
        runs.do(STOPS[stop](run))
        if not (again := runs.claim()):
            runs.wait(600)
        (run,) = again + runs.claim()
        assert run.payload == b"1"
    runs.complete(run)
    assert runs.payloads() == b"2"


@in_both
@pytest.mark.parametrize("end", ENDS)
def test_every_end_frees_the_slot(runs, terms, end):
    run = runs.start(unique="u", ttl_ms=100, **terms)
    runs.submit(b"2", **terms)
    runs.do(retry(run))
    assert not runs.claim()
    ENDS[end](runs, run.task_id)
    assert runs.payloads() == b"2"


def test_rates_count_only_the_first_start_that_happens(runs):
    runs.do(flow.PutLimit("x", 1, HOUR))
    run = runs.start(b"1", lane="k", lane_rate="1/h", **LIMITED)

    def counted():
        (lane,) = runs.machine.ask(flow.ListLanes()).lanes
        limit = runs.machine.ask(flow.ListLimits()).limits[0]
        return {lane.started, lane.running, limit.started, limit.running}

    runs.submit(b"2", lane="k", lane_rate="1/h", **LIMITED)
    runs.do(flow.ReturnTasks(WORKER, [run.token]))
    assert counted() == {0}
    runs.do(c.Nack(*runs.run()[:2]))
    runs.do(flow.ReturnTasks(WORKER, [runs.run().token]))
    assert counted() == {1}
    assert runs.payloads() == b"1"
    assert counted() == {1}


def test_no_task_passes_one_that_is_held_back(runs):
    runs.do(flow.BlockTasks("a"), flow.CloseLimit("x", HOUR))
    first = runs.submit(b"1", name="a", **ORDERED).task_id
    runs.submit(b"2", name="b", limits="x", **ORDERED)
    last = runs.submit(b"3", name="c", priority=255, **ORDERED).task_id
    assert runs.why(last) == f"It is waiting for its turn in lane k, behind task {shown(first)}."
    for opening, payload in ((flow.UnblockTasks("a"), b"1"), (flow.CloseLimit("x", 0), b"2")):
        assert not runs.claim()
        runs.do(opening)
        (run,) = runs.claim()
        assert run.payload == payload
        runs.complete(run)
    assert runs.payloads() == b"3"


def test_the_cancel_of_the_first_task_wakes_claims(runs):
    runs.do(flow.BlockTasks("a"))
    first = runs.submit(name="a", **ORDERED).task_id
    runs.submit(b"2", **ORDERED)
    runs.cancel(first)
    assert "q" in runs.machine.state.readied
    assert runs.payloads() == b"2"


def test_delayed_tasks_queue_when_they_are_due_and_redriven_ones_in_their_places(runs):
    runs.submit(b"2", delay_ms=100, **ORDERED)
    dead = [runs.submit(one, max_retries=1, **ORDERED).task_id for one in (b"a", b"b")]
    runs.do(flow.RetryAfter(*runs.run()[:2], "later", 0))
    runs.wait(1)
    for _ in dead:
        runs.bury(runs.run())
    runs.submit(b"1", **ORDERED)
    runs.wait(100)
    runs.do(c.RedriveDead(dead[::-1]))
    for payload in (b"a", b"b", b"1", b"2"):
        (run,) = runs.claim()
        assert run.payload == payload
        runs.complete(run)


def test_keepers_go_on_under_a_lowered_limit_but_not_a_closed_one(runs):
    runs.do(flow.PutLimit("x", concurrency=2))
    ids = runs.fill(3, **LIMITED)
    runs.do(*[c.Nack(*run[:2]) for run in runs.claim()])
    runs.do(flow.PutLimit("x", concurrency=1), flow.CloseLimit("x", 100))
    assert not runs.claim()
    assert "is closed" in runs.why(ids[0])
    runs.wait(100)
    assert runs.machine.state.opened == {"": ["q"]}
    assert [run.task_id for run in runs.claim()] == ids[:2]


def test_the_cause_names_those_ahead_that_the_key_may_see(runs):
    runs.do(flow.PutLimit("x", concurrency=2))
    own, other = runs.sleeper(**LIMITED), runs.start(queue="other", **LIMITED).task_id
    question = c.ExplainTasks(runs.fill(1, limits="x"))
    assert set(runs.machine.ask(question).causes[0].tasks_ahead) == {shown(own), shown(other)}
    assert runs.machine.ask(question, Scope("q")).causes[0].tasks_ahead == [shown(own)]


def test_the_cause_names_at_most_three(runs):
    ids = runs.fill(6, **ORDERED | {"lane_concurrency": 5})
    runs.claim()
    named = ", ".join(map(shown, ids[:3]))
    assert runs.why(ids[5]).endswith(f"lane k (5 of 5 begun), behind tasks {named} and 2 more.")


@in_both
def test_no_descendant_may_need_the_slot(runs, terms):
    root = runs.parent_of(runs.child("between"), **terms)
    between = runs.run("children")
    children = [
        runs.child("same", "q", **terms | {"until_end": 0}),
        runs.child("only fair", "q", lane="k"),
        runs.child("other queue", limits="y", **ORDERED),
    ]
    runs.suspend(between, 3, children=children)
    assert runs.outcomes(between.task_id) == {"same": "refused", "only fair": "", "other queue": ""}
    assert f"ancestor {shown(root)} keeps a slot" in runs.steps(between.task_id)["same"].error
    assert runs.run().task_id == children[1].task.id


def test_nothing_is_reserved_for_a_task_behind_a_sleeper(runs):
    runs.sleeper(limits="x", **ORDERED)
    runs.submit(limits="x,y,z", **ORDERED)
    for _ in range(5):
        runs.complete(runs.start(lane="k", limits="y,z"))
    assert not runs.machine.state.memory(Flow).reservations.at


def test_keepers_do_not_starve_a_task_that_needs_two_limits(runs):
    asleep = {name: runs.sleeper(limits=name, until_end=1) for name in "xy"}
    runs.submit(b"both", limits="x,y", until_end=1)
    started = []
    for name in "xyxy":
        runs.submit(limits=name, until_end=1)
        runs.cancel(asleep[name], force=True)
        for run in runs.claim():
            started.append(run.payload)
            runs.suspend(run)
            asleep[name] = run.task_id
    assert b"both" in started


def test_a_wait_for_a_task_behind_one_that_needs_the_waiters_limit_is_a_deadlock(runs):
    run = runs.start(limits="x")
    runs.submit(limits="x", **ORDERED)
    awaited = runs.submit(**ORDERED).task_id
    runs.do(flow.NoteWait(awaited, [run.token], True))
    assert "This is a deadlock" in runs.why(awaited)


def test_an_ordered_workflow_is_not_held_for_room(runs):
    runs.sleeper()
    runs.submit(b"held", name="flow", **LIMITED)
    runs.submit(b"ordered", name="flow", **ORDERED)
    runs.configure(steps_size_max=1)
    assert runs.payloads() == b"ordered"


def test_it_needs_a_lane_or_limit_and_level_4(runs):
    assert runs.submit(until_end=1).message == "terms: until_end: requires lane or limits"
    assert "needs level 4: run `taskq cluster upgrade`" in Twins(level=3).submit(**ORDERED).message


def test_the_descendants_of_a_keeper_need_no_room(runs):
    """The tasks that fill the cluster cannot start before the keeper has ended."""
    runs.configure(queue_depth_threshold=3)
    runs.parent_of(*[runs.child(str(number), **LIMITED) for number in range(6)])
    for _ in range(2):
        run = runs.run("children")
        runs.suspend(run, 1, children=[runs.child("below")])
        assert runs.outcomes(run.task_id) == {"below": ""}
