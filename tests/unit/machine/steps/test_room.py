"""Caps of queues and lanes, the bound of delayed tasks, and workflows held at `steps_max_bytes`."""

import random

import pytest

from taskq import commands
from taskq.client.submitting.terms import past_caps
from taskq.commands import PutQueue
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.steps.records import LOOK, ROOM
from taskq.machine.store.counters import name_size
from taskq.messages.flow import BlockTasks, CloseLimit, Enqueue, NoteWait, PutLimit, UnblockTasks
from taskq.messages.steps import Child, SendSignal, StepResult
from tests.unit.machine.flow.twins import WALL
from tests.unit.machine.steps.runs import HOUR, Runs, code

FULL = "QUEUE_FULL"
either_cap = pytest.mark.parametrize("cap", ["max_waiting", "lane_max_waiting"])


def ids_of(claimed):
    return [one.task_id for one in claimed]


# --- caps ---


def test_a_cap_counts_what_waits_in_its_queue(runs):
    runs.submit(delay_ms=HOUR)
    runs.do(PutQueue("q", max_waiting=2))
    repeated = runs.new()
    assert [code(runs.send(repeated)) for _ in range(2)] == [None, None]
    assert runs.submit().message == "queue q may have at most 2 waiting tasks (max_waiting)"
    assert code(runs.do(commands.SubmitTask(b"x" * 16, "q"))) == FULL
    assert code(runs.submit(queue="other")) is None
    run = runs.run()
    assert code(runs.submit()) is None
    assert code(runs.do(commands.Nack(run.task_id, run.token))) is None
    runs.do(PutQueue("q", max_waiting=0))
    assert code(runs.submit()) is None


def test_each_lane_has_its_cap(runs):
    runs.do(PutQueue("q", lane_max_waiting=2))
    runs.submit(lane="a", name="one", delay_ms=5)
    runs.submit(lane="a", name="two", priority=200)
    text = "lane a of queue q may have at most 2 waiting tasks (lane_max_waiting)"
    assert runs.submit(lane="a").message == text
    runs.fill(2, lane="b")
    runs.fill(3)
    runs.fill(3, lane="a", queue="other")
    runs.run()
    assert [code(runs.submit(lane="a")) for _ in range(2)] == [None, FULL]


def test_only_the_caps_that_are_given_change(runs):
    runs.do(PutQueue("q", 5, 9_000, 1, 2))
    runs.do(PutQueue("q", lane_max_waiting=3), commands.CreateQueue("q", 5, 9_000))
    assert code(runs.do(PutQueue("q", 6, max_waiting=7))) == "ALREADY_EXISTS"
    (queue,) = runs.machine.ask(commands.ListQueues()).queues
    caps = queue.max_waiting, queue.lane_max_waiting
    assert (queue.ageing_ms, queue.lease_ms, *caps) == (5, 9_000, 1, 3)
    runs.do(PutQueue("empty", max_waiting=1))
    assert runs.machine.lasting_queue_count() == 2


@either_cap
def test_an_atomic_submit_fits_whole_or_not_at_all(runs, cap):
    runs.do(PutQueue("q", **{cap: 2}))
    assert cap in runs.do(Enqueue([runs.new(lane="a") for _ in range(3)], True)).message
    assert not runs.claim()


@either_cap
@pytest.mark.parametrize("terms", [{}, {"on_conflict": "replace"}, {"debounce_ms": 5}])
def test_a_submit_that_adds_no_task_passes_a_cap(runs, cap, terms):
    runs.do(PutQueue("q", **{cap: 1}))
    assert [code(runs.submit(lane="a", unique="k", **terms)) for _ in range(2)] == [None, None]


@either_cap
def test_woken_workflows_leave_room_for_their_children(runs, cap):
    runs.do(PutQueue("q", **{cap: 1}))
    for _ in range(4):
        runs.sleeper(lane="a")
    runs.wait(HOUR)
    first = runs.run()
    assert code(runs.put(first, children=[runs.child(n, "q", lane="a") for n in "ab"])) is None
    assert cap in runs.put(first, children=[runs.child("c", "q", lane="a")]).message


# --- parents that wait for room ---

# Each with the fields of the tasks that it bounds.
BOUNDS = {
    "queue": (PutQueue("full", max_waiting=2), {}),
    "lane": (PutQueue("full", lane_max_waiting=2), {"lane": "a"}),
    "cluster": (commands.Configure({"queue_depth_threshold": 2}), {}),
    "delayed": (commands.Configure({"delayed_max": 2}), {"delay_ms": 2 * HOUR}),
}


def parents_without_room(runs, count, bound="queue"):
    """Returns their ids, and those of the three tasks that are in the way."""
    command, fields = BOUNDS[bound]
    started = [runs.start() for _ in range(count)]
    in_the_way = runs.fill(3, queue="full", **fields)
    runs.do(command)
    for run in reversed(started):
        children = [runs.child(name, "full", **fields) for name in "ab"]
        runs.suspend(run, 2, results=[StepResult("paid")], children=children)
    return ids_of(started), in_the_way


def claimed_after(runs, seconds):
    for _ in range(seconds):
        runs.wait(1_000)
    return runs.claim()


@pytest.mark.parametrize("bound", BOUNDS)
def test_as_many_parents_are_woken_as_there_is_room_for(runs, bound):
    parents, in_the_way = parents_without_room(runs, 4, bound)
    assert runs.outcomes(parents[0]) == {"paid": "ok"}
    assert "room for its children" in runs.why(parents[0])
    assert not claimed_after(runs, 5)
    runs.cancel(in_the_way[0])
    (first,) = claimed_after(runs, 3)
    assert first.task_id == parents[0]
    runs.put(first, "it has changed its mind")
    for task_id in in_the_way[1:]:
        runs.cancel(task_id)
    assert ids_of(claimed_after(runs, 3)) == parents[1:3]


def test_a_parent_without_a_worker_keeps_no_room_for_good(runs):
    parents, in_the_way = parents_without_room(runs, 2)
    runs.cancel(in_the_way[0])
    for _ in range(15):
        runs.wait(1_000)
    assert ids_of(runs.claim()) == parents


@pytest.mark.parametrize("stop", [BlockTasks("", "a"), CloseLimit("l", HOUR)])
def test_parents_that_may_not_start_keep_no_room(runs, stop):
    runs.do(PutLimit("l", concurrency=10))
    started = [*(runs.start(lane="a", limits="l") for _ in range(5)), runs.start(lane="b")]
    in_the_way = runs.fill(3, queue="full")
    runs.do(PutQueue("full", max_waiting=2), stop)
    for run in started:
        runs.suspend(run, 1, children=[runs.child("a", "full")])
    runs.cancel(in_the_way[0])
    assert ids_of(claimed_after(runs, 1)) == ids_of(started[-1:])


def test_a_cap_is_passed_only_until_its_queue_has_half_of_the_room(runs):
    runs.configure(queue_depth_threshold=10)
    runs.fill(4, queue="other")
    runs.do(PutQueue("q", max_waiting=1))
    assert [code(runs.send(past_caps(runs.new()))) for _ in range(6)] == [None] * 5 + [FULL]


def test_a_cancel_does_not_wait_for_room(runs):
    (parent,), in_the_way = parents_without_room(runs, 1)
    runs.cancel(parent)
    run = runs.run()
    assert code(runs.put(run, children=[runs.child("a", "full")])) is None
    assert runs.outcomes(parent)["a"] == "cancelled"
    runs.finish(run)
    runs.cancel(in_the_way[0])
    runs.wait(1_000)
    assert not [key for key in runs.view.values if key[:1] in (ROOM, LOOK)]


def test_below_the_level_a_wait_without_room_is_refused():
    runs = Runs(level=3)
    run = runs.start()
    runs.fill(2)
    runs.configure(queue_depth_threshold=1)
    assert code(runs.suspend(run, 1, children=[runs.child("a")])) == FULL


# --- delayed tasks ---


@pytest.mark.parametrize(
    "far", [{"delay_ms": HOUR}, {"run_at_wall_ms": WALL + HOUR}, {"debounce_ms": HOUR}]
)
def test_delayed_tasks_have_a_bound_of_their_own(runs, far):
    runs.configure(queue_depth_threshold=2)
    assert [code(runs.submit(unique=key, **far)) for key in "abc"] == [None, None, FULL]
    assert [code(runs.submit(delay_ms=ms)) for ms in (0, HOUR // 2, 0)] == [None, None, FULL]
    runs.configure(delayed_max=3)
    last = runs.submit(unique="d", **far)
    assert "(delayed_max)" in runs.submit(unique="e", **far).message
    runs.cancel(last.task_id)
    assert code(runs.submit(unique="e", **far)) is None
    runs.wait(HOUR)
    assert len(runs.claim()) == 5
    assert runs.machine.state.counters.delayed == 0


def test_below_level_7_delayed_tasks_leave_bytes_for_the_others():
    runs = Runs(level=6)
    runs.configure(queue_bytes_threshold=2_000)
    answers = [runs.submit(bytes(1_000), delay_ms=ms) for ms in (HOUR, HOUR, 0, 0)]
    assert list(map(code, answers)) == [None, FULL, None, FULL]


def test_work_from_before_the_level_goes_on():
    runs = Runs(level=3)
    runs.configure(queue_depth_threshold=1)
    runs.signal(runs.sleeper(lane="a"))
    assert [code(runs.submit(delay_ms=ms)) for ms in (HOUR, 0)] == [None, FULL]
    runs.level = 4
    runs.do(commands.RaiseLevel(4), PutQueue("q", 0, None, 1, 1))
    runs.wait(HOUR)
    runs.complete(*runs.claim())
    assert [code(runs.submit(lane="a")) for _ in range(2)] == [None, FULL]


# --- steps_max_bytes ---


def pass_the_limit(runs, run):
    runs.configure(steps_size_max=5_000)
    runs.put(run, StepResult("large", value=bytes(5_000)))


@pytest.mark.parametrize("terms", [{}, {"lane": "a"}, {"limits": "l"}])
def test_new_workflows_wait_in_their_order(runs, terms):
    runs.do(PutLimit("l", concurrency=10))
    run = runs.start(**terms)
    held, plain = runs.fill(3, name="flow", **terms), runs.fill(1, **terms)
    pass_the_limit(runs, run)
    assert ids_of(runs.claim()) == plain
    assert not runs.machine.has_ready(["q"])
    assert "broker.steps_max_bytes" in runs.why(held[0])
    runs.finish(run)
    assert "q" in runs.applied.opened[""]
    second = runs.run()
    pass_the_limit(runs, second)
    runs.do(commands.Nack(second.task_id, second.token))
    assert ids_of(runs.claim()) == held[:1]
    runs.configure(steps_size_max=50_000)
    assert ids_of(runs.claim()) == held[1:]


def test_workflows_begin_while_their_name_takes_little_room(runs):
    """Those that take the room may wait for their signals."""
    order, orders = runs.start(), runs.fill(1, name="flow")
    payments, begun = runs.fill(9, name="payment"), []
    pass_the_limit(runs, order)
    while claimed := runs.claim(1):
        runs.put(claimed[0], "paid")
        begun += claimed
    assert 1 < len(begun) < 9
    assert ids_of(begun) == payments[: len(begun)]
    assert runs.machine.state.step_counts.live_size < 5_000 * 1.25
    runs.finish(begun[0])
    assert runs.run().task_id == payments[len(begun)]
    runs.finish(order)
    assert ids_of(runs.claim()) == orders + payments[len(begun) + 1 :]


@pytest.mark.parametrize(
    "bound",
    [
        commands.Configure({"queue_depth_threshold": 3}),
        commands.Configure({"queue_bytes_threshold": 4_500}),
        PutQueue("q", max_waiting=3),
        PutQueue("q", lane_max_waiting=3),
    ],
)
def test_held_workflows_leave_room_for_what_steps_submit(runs, bound):
    run, payload = runs.start(), bytes(1_000)
    for _ in range(3):
        runs.submit(payload, name="flow", lane="a")
    runs.do(bound)
    pass_the_limit(runs, run)
    assert not runs.claim()
    assert [code(runs.submit(payload, lane="a")) for _ in range(4)] == [None, None, None, FULL]
    runs.complete(*runs.claim())
    runs.finish(run)
    assert code(runs.submit(payload, lane="a")) == FULL


def test_a_block_outlasts_the_hold(runs):
    run, held = runs.start(), runs.fill(1, name="flow")
    pass_the_limit(runs, run)
    runs.claim()
    runs.do(BlockTasks("flow"))
    runs.finish(run)
    assert not runs.claim()
    runs.do(UnblockTasks("flow"))
    assert ids_of(runs.claim()) == held


def test_what_begun_work_awaits_is_not_held(runs):
    run, held = runs.start(), runs.fill(3, name="flow")
    pass_the_limit(runs, run)
    runs.signal(held[0])
    assert not runs.claim()
    runs.do(PutQueue("q", max_waiting=1))
    child = runs.new(name="flow")
    runs.put(run, children=[Child("c", child)])
    assert ids_of(runs.claim()) == [child.id]
    runs.do(NoteWait(held[1], [run.token]))
    assert ids_of(runs.claim()) == held[1:2]
    runs.do(SendSignal(run.task_id, run.token, held[2], "go", "1"))
    assert ids_of(runs.claim()) == held[2:]


def test_children_that_outlive_their_parent_are_held(runs):
    run, launcher = runs.start(), runs.start()
    pass_the_limit(runs, run)
    runs.put(launcher, children=[Child("c", runs.new(name="flow"))])
    runs.finish(launcher)
    assert not runs.claim()


def test_signals_to_held_workflows_do_not_hold_them_for_good(runs):
    run, held = runs.start(), runs.fill(1, name="flow")
    pass_the_limit(runs, run)
    runs.signal(held[0], value=bytes(9_000))
    runs.finish(run)
    assert ids_of(runs.claim()) == held


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", range(6))
def test_all_work_ends_under_every_bound(seed):
    chance, runs = random.Random(seed), Runs(restart_every=7)
    runs.do(PutLimit("l", concurrency=2), PutLimit("m", concurrency=1))

    def new():
        terms = chance.choice([{}, {"lane": "a", "lane_concurrency": 2}, {"lane": "b"}])
        terms |= chance.choice([{}, {"limits": "l"}, {"limits": "l,m"}])
        return runs.new(name="flow", delay_ms=chance.choice([0, 0, 2_000_000]), **terms)

    roots = [runs.send(new()).task_id for _ in range(20)]
    runs.configure(steps_size_max=3_000, queue_depth_threshold=4, delayed_max=30)
    runs.do(PutQueue("q", 0, None, 3, 2))
    for _ in range(400):
        runs.signal(chance.choice(roots), value=bytes(1_000))
        for run in runs.claim(3):
            runs.put(run, StepResult("large", value=bytes(1_000)))
            children = [Child(name, new()) for name in "ab" if run.task_id in roots]
            if chance.random() < 0.2:
                runs.do(commands.Nack(run.task_id, run.token))
            elif code(runs.put(run, children=children)) == FULL:
                runs.suspend(run, 1, children=children)
            elif runs.load(run).ended < len(children) and chance.random() < 0.8:
                runs.suspend(run, 1)
            else:
                runs.finish(run)
        runs.wait(500_000)
        if runs.stats().states["completed"] == 60:
            break
    assert runs.stats().states["completed"] == 60
    flow = runs.machine.state.memory(Flow)
    assert not any([flow.lines, flow.held_names, flow.held_counts, flow.held_sizes])
    assert name_size(runs.view, "q", "flow") == 0
