"""A parent hears of every end of a child, once, and in the order that it has asked for."""

import pytest

import taskq
from taskq import chain, group
from taskq.client.worker_session import completed
from tests.integration.workflows.conftest import error_of, state_of
from tests.integration.workflows.pitfalls.conftest import LATER, child_of


def lose_workers(app, broker, child):
    while not child.status().finished:
        app.client.worker().claim(["other"])
        broker.advance(LATER)


def replace(app, broker, child):
    app.client.submit("other", unique="key", on_conflict="replace")


RARE_ENDS = {
    "lost workers": (lose_workers, "TaskFailed"),
    "ttl": (lambda app, broker, child: broker.advance(100 * LATER), "TaskExpired"),
    "purge": (lambda app, broker, child: app.client.purge_queue("other"), "TaskCancelled"),
    "replaced": (replace, "TaskCancelled"),
    "cancelled": (lambda app, broker, child: child.cancel(), "TaskCancelled"),
}


@pytest.mark.parametrize("path", RARE_ENDS)
def test_a_child_that_ends_in_a_rare_way_wakes_its_parent(app, broker, path):
    @app.workflow
    def parent():
        child = app.by_name("child").options(queue="other", unique="key", ttl=100 * LATER)
        try:
            return child.submit().result()
        except taskq.TaskError as error:
            return type(error).__name__

    handle = parent.submit()
    broker.run(app)
    end, error = RARE_ENDS[path]
    end(app, broker, child_of(app, handle, "child"))
    broker.run(app)
    assert handle.result(0) == error


def test_the_callback_runs_once_when_all_children_end_together(app, work):
    calls = []
    callback = app.task(name="callback")(lambda values: calls.append(len(values)))
    foreign = app.by_name("part").options(queue="other")
    handle = chain(group(foreign.spec() for _ in range(10)), callback).submit()
    work()
    session = app.client.worker(concurrency=10)
    session.complete_many([completed(task, b"1") for task in session.claim(["other"], 10)])
    work()
    assert (state_of(handle), calls) == ("COMPLETED", [10])


def test_a_failed_child_does_not_leave_its_parent_waiting(app, echo, work):
    @app.workflow
    def parent():
        return taskq.gather("all", [echo.spec("fail"), echo.spec("fine")])

    handles = parent.submit(), chain(group(echo.spec("fail"), echo.spec("fine")), echo).submit()
    work()
    assert all("OSError: it is broken" in error_of(one) for one in handles)


def test_many_children_wake_their_parent_once(app, echo, work):
    runs = []

    @app.workflow
    def parent():
        runs.append(1)
        return sum(taskq.gather("all", map(echo.spec, range(256))))

    handle = parent.submit()
    work()
    assert (handle.result(0), len(runs)) == (sum(range(256)), 2)


def test_nested_chords_end_and_a_group_in_a_chain_is_awaited(app, broker, echo, work):
    @app.task
    def total(numbers):
        return sum(numbers)

    def chord(depth):
        if not depth:
            return echo.options(delay=10).spec(1)
        return chain(group(chord(depth - 1), chord(depth - 1)), total)

    ran = []
    last = app.task(name="last")(lambda: ran.append(broker.elapsed))
    nested = chain(group(chord(3), chord(2).spec(), group()), echo).submit()
    chain(echo.spec(0), group(chord(1), echo.spec(0)), last.spec()).submit()
    for _ in range(2):
        work()
        broker.advance(10)
    assert (nested.result(0), ran) == ([8, 4, []], [10])


def test_empty_groups_chains_and_gathers_end_at_once(app, echo, work):
    handles = [
        group([]).submit(),
        chain().submit(),
        app.graph().submit(),
        chain(group(), echo).submit(),
        chain(echo.spec(1), group(), chain(), echo).submit(),
        app.workflow(name="gathers")(lambda: taskq.gather("none", [])).submit(),
    ]
    work()
    assert [one.result(0) for one in handles] == [[], None, None, [], None, []]


def test_results_keep_the_order_of_the_list(app, broker, echo, work):
    values = [0, None, "", False, [], "last"]

    def specs():
        return [echo.options(delay=10 - place).spec(one) for place, one in enumerate(values)]

    gathers = app.workflow(name="gathers")(lambda: taskq.gather("all", specs()))
    handles = gathers.submit(), group(specs()).submit()
    for _ in range(11):
        work()
        broker.advance(1)
    assert [repr(one.result(0)) for one in handles] == [repr(values)] * 2


def test_a_waiting_parent_leaves_its_slot_lane_and_limit_to_its_children(app, work):
    app.limits.put("one", concurrency=1)

    @app.workflow(limits=["one"], lane=lambda: "tenant", lane_concurrency=1)
    def tree(depth):
        return sum(taskq.gather("below", [tree.spec(depth - 1)] * 2)) if depth else 1

    handle = tree.submit(3)
    work()  # one task at a time
    assert handle.result(0) == 8


def test_the_wait_of_a_run_that_has_lost_its_lease_hangs_nothing(app, broker, echo, keep_working):
    runs = []

    @app.workflow
    def parent():
        runs.append(taskq.current_task().attempt)
        if len(runs) == 1:
            raise OSError("a first attempt")
        try:
            return echo.submit("done").result()
        finally:
            if len(runs) == 2:
                broker.advance(LATER)  # its report names a lease that has ended

    handle = parent.submit()
    keep_working()
    assert (handle.result(0), len(runs)) == ("done", 4)
    assert len(list(app.client.tasks(name="echo"))) == 1
