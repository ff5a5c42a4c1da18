"""A workflow's rows and boxes are the steps of its code, whatever else is stored for them."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.gateway.page.test_workflow_views import asking, shown
from tests.unit.gateway.page.rig import view

PATIENT = taskq.step.options(max_retries=3, backoff=10)
amount = taskq.Signal("amount", int)


@pytest.fixture
def shop():
    with Broker() as broker, taskq.App(broker.url) as app:
        shop = SimpleNamespace(app=app, broker=broker, work=lambda: broker.run(app), jam_count=99)

        def label():
            shop.jam_count -= 1
            if shop.jam_count >= 0:
                raise OSError("paper jam")

        shop.label = label
        yield shop


def play(shop):
    """Runs the tasks, and lets their retries and timeouts come due."""
    for _ in range(6):
        shop.work()
        shop.broker.advance(100)


def rows_of(workflow):
    return [(row["name"], row["state"], row["attempts"]) for row in workflow["rows"]]


def submit_order(shop, step=PATIENT, max_retries=0):
    @shop.app.workflow(max_retries=max_retries)
    def order():
        taskq.step("charge", int)
        step("label", shop.label)

    return order.submit()


@pytest.mark.parametrize("retried", [{}, {"step": taskq.step, "max_retries": 3}])
def test_a_retried_step_has_one_row_and_one_box_from_its_first_failure_to_its_redrive(
    shop, retried
):
    handle = submit_order(shop, **retried)
    workflow = shown(shop, handle)
    assert rows_of(workflow) == [("charge", "completed", 1), ("label", "retrying", 1)]
    assert workflow["rows"][1]["text"] == "OSError: paper jam"
    assert workflow["step_count"] == 2

    play(shop)
    workflow = shown(shop, handle)
    assert rows_of(workflow) == [("charge", "completed", 1), ("label", "failed", 4)]
    assert [box["state"] for box in workflow["graph"]["boxes"]] == ["completed", "failed"]
    assert workflow["step_count"] == 2

    shop.jam_count = 0
    shop.app.client.redrive([handle.id])
    assert rows_of(shown(shop, handle))[1] == ("label", "completed", 5)


@pytest.mark.parametrize(("force", "state"), [(False, "cancelled"), (True, "unfinished")])
def test_a_step_that_is_cancelled_between_its_attempts_is_not_completed(shop, force, state):
    handle = submit_order(shop)
    shop.work()
    handle.cancel(force=force)
    workflow = shown(shop, handle)
    assert rows_of(workflow)[1] == ("label", state, 1)
    assert workflow["step_count"] == 2


def test_notes_of_deadlines_shields_handlers_and_patches_are_neither_drawn_nor_counted(shop):
    @shop.app.workflow(max_retries=0)
    async def order():
        with suppress(TimeoutError):
            async with asyncio.timeout(50):
                await taskq.sleep_async("pause", 10)
        taskq.patched("gift wrap")
        with taskq.shield():
            await taskq.step_async("charge", int)
        try:
            raise KeyError("a bug")
        except KeyError:
            await taskq.step_async("report", int)
            raise

    handle = order.submit()
    play(shop)
    workflow = shown(shop, handle)
    names = ["pause", "charge", "report"]
    assert [row["name"] for row in workflow["rows"]] == names
    assert [box["name"] for box in workflow["graph"]["boxes"]] == names
    assert workflow["step_count"] == len(names)
    assert shop.app.client.steps.read(handle.id).count > len(names)


def test_an_invalid_signal_is_one_row_and_no_step(shop):
    @shop.app.workflow
    def order():
        amount.wait()

    handle = order.submit()
    taskq.Signal("amount", str).send(handle, "five")
    workflow = shown(shop, handle)
    assert rows_of(workflow) == [("amount", "invalid", 0)]
    assert "not an int" in workflow["rows"][0]["answer"]
    assert workflow["step_count"] == 0


def test_the_timeout_of_a_signal_loop_has_the_name_of_the_signal(shop):
    @shop.app.workflow
    def order():
        with suppress(TimeoutError):
            list(taskq.each(amount, timeout=50))

    handle = order.submit()
    assert rows_of(shown(shop, handle)) == [("amount", "waiting", 0)]
    play(shop)
    assert rows_of(shown(shop, handle)) == [("amount", "timed out", 0)]


def test_the_pieces_of_a_large_value_are_no_steps_but_similar_names_are(shop):
    @shop.app.workflow
    def order():
        for name in ("model, part 1 0a1b2c3d", "model", "upload, part 1 20270110"):
            taskq.step(name, int)

    names = [row["name"] for row in shown(shop, order.submit())["rows"]]
    assert names == ["model", "upload, part 1 20270110"]


def test_a_workflow_that_waits_for_fitting_code_is_stopped_and_not_unknown(shop):
    is_patched = True

    @shop.app.workflow(name="order")
    def order():
        wraps = is_patched and taskq.patched("gift wrap")
        taskq.step("wrap" if wraps else "pack", int)
        amount.wait()

    handle = order.submit()
    shop.work()
    is_patched = False
    amount.send(handle, 5)
    shop.work()
    for _ in ("while it is delayed", "when it is ready again"):
        overview = asking(shop, lambda client: view(client, "overview"))
        assert overview["head"]["stopped"] == 1
        assert overview["head"]["unknown"] == 0
        assert [row["task"] for row in overview["stopped"]] == [str(handle.id)]
        task_view = asking(shop, lambda client: view(client, "task", id=str(handle.id)))
        assert "patch" in task_view["redrives"]["stop"]
        shop.broker.advance(5)
