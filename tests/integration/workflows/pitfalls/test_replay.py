"""A function that runs again from the top behaves as it did the first time."""

import asyncio
from contextlib import suppress
from datetime import date

import pytest

import taskq
from tests.integration.workflows.conftest import error_of, state_of
from tests.integration.workflows.pitfalls.conftest import go


def test_the_first_run_gets_the_decoded_copy_too(app, work):
    original, seen = {"days": [date(2031, 1, 1)]}, []

    def typed() -> dict[str, list[date]]:
        return original

    @app.workflow
    def annotated():
        seen.append(taskq.step("days", typed))
        go.wait()

    annotated.submit()
    bare = app.workflow(name="bare")(lambda: taskq.step("days", lambda: {1, 2})).submit()
    work()
    assert all(one == original and one["days"] is not original["days"] for one in seen)
    assert seen
    assert "step 'days': its result is a set" in error_of(bare)


def test_a_test_with_replays_shows_a_step_that_changes_its_argument(app, broker):
    @app.workflow
    def careless():
        cart = []
        taskq.step("add", cart.append, "book")
        return cart

    once = careless.submit()
    broker.run(app)
    replayed = careless.submit()
    broker.run(app, replay=True)
    assert (once.result(0), replayed.result(0)) == (["book"], [])


def test_a_change_after_the_step_is_not_stored(app, work):
    shared = ["book"]

    @app.workflow
    def order():
        cart = taskq.step("cart", lambda: shared)
        found = list(cart)
        cart.append("changed by the workflow")
        shared.append("changed by the step's module")
        go.wait()
        return found

    handle = order.submit()
    work()
    go.send(handle)
    work()
    assert handle.result(0) == ["book"]


def test_a_suspension_runs_no_step_in_finally_and_cannot_be_swallowed(app, work):
    effects = []

    @app.workflow
    def careful():
        try:
            go.wait()
        except Exception:  # noqa: BLE001
            taskq.step("undo", effects.append, "undo")
        finally:
            taskq.step("unlock", effects.append, "unlock")

    @app.workflow
    def greedy():
        with suppress(BaseException):
            return go.wait()
        return "too early"

    handles = careful.submit(), greedy.submit()
    work()
    assert ([state_of(one) for one in handles], effects) == (["SCHEDULED"] * 2, [])
    for handle in handles:
        go.send(handle, "in time")
    work()
    assert (handles[1].result(0), effects) == ("in time", ["unlock"])


def test_a_suspension_that_is_wrapped_is_no_failure(app, work):
    failures = []
    app.on_failure(lambda run, error: failures.append(error))

    @app.workflow(max_retries=0)
    def wrapping():
        try:
            return go.wait()
        except BaseException as error:
            raise RuntimeError("the framework has caught something") from error

    handle = wrapping.submit()
    work()
    go.send(handle, 7)
    work()
    assert (handle.result(0), failures) == (7, [])


def test_a_branch_that_waits_does_not_cut_off_the_step_of_another(app, work):
    effects = []

    async def slow(name):
        effects.append(f"{name} begins")
        for _ in range(20):
            await asyncio.sleep(0)
        effects.append(f"{name} ends")

    async def two_steps():
        await taskq.step_async("a", slow, "a")
        await taskq.step_async("b", slow, "b")

    @app.workflow
    async def branches():
        await asyncio.gather(go.wait_async(), two_steps())

    handle = branches.submit()
    work()
    assert effects == ["a begins", "a ends", "b begins", "b ends"]
    go.send(handle)
    work()
    assert (state_of(handle), len(effects)) == ("COMPLETED", 4)


def with_history(count):
    """Makes `count` steps at once, and then waits three times."""
    for number in range(count):
        taskq.uuid(f"step {number}")
    for number in range(3):
        go.wait(name=f"wait {number}")


@pytest.fixture
def requests_of_a_wake(broker, monkeypatch):
    """Signals a task, and counts what the app's worker then sends to the broker."""
    sent, receive = [], broker.receive
    monkeypatch.setattr(broker, "receive", lambda *args: (sent.append(1), receive(*args)))

    def count(app, handle):
        go.send(handle)
        sent.clear()
        assert broker.run(app) == 1
        return len(sent)

    return count


@pytest.mark.lengthy
def test_a_wake_after_thousands_of_steps_asks_no_more_than_after_one(
    app, broker, requests_of_a_wake
):
    workflow = app.workflow(with_history)
    short, long = workflow.submit(1), workflow.submit(6_000)
    broker.run(app)
    for handle in short, long:
        requests_of_a_wake(app, handle)
    assert requests_of_a_wake(app, long) == requests_of_a_wake(app, short)
    requests_of_a_wake(app, long)
    assert state_of(long) == "COMPLETED"


def test_a_worker_that_is_new_to_a_task_reads_its_steps_together(app, broker, requests_of_a_wake):
    workflow = app.workflow(with_history)
    short, long = workflow.submit(1), workflow.submit(500)
    broker.run(app)
    with taskq.App(broker.url) as other:
        other.workflow(with_history)
        broker.run(other)
        assert requests_of_a_wake(other, long) == requests_of_a_wake(other, short)
