"""No cancellation ends a workflow whose `shield()` block a bug has left unfinished."""

import asyncio
from contextlib import nullcontext, suppress

import pytest

import taskq
from taskq.cli.tasks import redrive_advice
from tests.integration.workflows.conftest import error_of
from tests.integration.workflows.scene import go


def bug_at(scene, place):
    if place in scene.broken:
        raise KeyError(place)


def plain_order(scene, declare_earlier):
    def order():
        bug_at(scene, "start")
        declare_earlier()
        with taskq.shield():
            scene.step("charge")
            taskq.sleep("settle", 60)
            bug_at(scene, "block")
            taskq.undo(scene.task.spec("refund"))
        bug_at(scene, "end")
        go.wait()

    return order


def async_order(scene, declare_earlier):
    async def pay():
        with taskq.shield():
            await scene.step_async("charge")
            await taskq.sleep_async("settle", 60)
            bug_at(scene, "block")
            taskq.undo(scene.task.spec("refund"))

    async def order():
        bug_at(scene, "start")
        declare_earlier()
        async with asyncio.TaskGroup() as group:
            group.create_task(pay())
        bug_at(scene, "end")
        await go.wait_async()

    return order


@pytest.fixture(params=[plain_order, async_order])
def start(request, scene):
    """Starts an order, which is then suspended in its block. `earlier` is an undo before that."""

    def start(earlier="ordinary"):
        def declare_earlier():
            if earlier:
                taskq.undo(scene.task.spec("release"), always=earlier == "always")

        scene.start(request.param(scene, declare_earlier))

    return start


def settle(scene, bug=None):
    scene.broken = {bug}
    scene.broker.advance(60)
    return scene.run()


def cancel(scene):
    scene.handle.cancel()
    return scene.run()


@pytest.mark.parametrize("earlier", ["ordinary", "always"])
@pytest.mark.parametrize("bug", ["block", "start"])
@pytest.mark.parametrize("is_cancelled_first", [False, True])
def test_a_cancellation_waits_for_the_fix_and_then_refunds(
    scene, start, earlier, bug, is_cancelled_first
):
    start(earlier)
    if is_cancelled_first:
        cancel(scene)
    settle(scene, bug)
    assert cancel(scene) == "DEAD: charge"
    assert "block of 'charge'" in error_of(scene.handle)
    assert "taskq.shield()" in scene.handle.status().cancel_note
    assert scene.redrive(broken=["start"]) == "DEAD: charge"
    assert cancel(scene) == "DEAD: charge"
    assert scene.redrive() == "CANCELLED: charge refund release"


def test_the_status_and_the_web_ui_advise_a_plain_redrive(scene, start):
    start()
    settle(scene, "block")
    (advice,) = redrive_advice.read_all(scene.app.client, [scene.handle.status()]).values()
    assert "block of 'charge'" in advice.stop
    assert advice.choices == []


def test_the_first_undo_of_a_workflow_is_not_lost_either(scene, start):
    start(earlier=None)
    cancel(scene)
    assert settle(scene, "block") == "DEAD: charge"
    assert scene.redrive() == "CANCELLED: charge refund"


def test_a_fixed_workflow_can_be_cancelled_or_complete(scene, start):
    start()
    settle(scene, "block")
    assert scene.redrive() == "SCHEDULED: charge"
    scene.broken = {"start"}
    assert scene.wake() == "DEAD: charge"
    assert cancel(scene) == "CANCELLED: charge refund release"


@pytest.mark.parametrize("bug", ["start", "end"])
def test_a_bug_after_the_block_has_ended_leaves_no_doubt(scene, start, bug):
    start()
    settle(scene)
    scene.broken = {bug}
    assert scene.wake() == "DEAD: charge"
    assert cancel(scene) == "CANCELLED: charge refund release"


def test_a_forced_cancellation_ends_the_workflow(scene, start):
    start()
    settle(scene, "block")
    scene.handle.cancel(force=True)
    assert scene.run() == "CANCELLED: charge"


def test_a_bug_that_meets_the_retry_of_a_later_step_leaves_the_block_in_doubt(scene, app, broker):
    @app.workflow(max_retries=1, backoff=1)
    def order():
        bug_at(scene, "start")
        taskq.undo(scene.task.spec("release"))
        with taskq.shield():
            scene.step("charge")
            scene.step("look up")
            taskq.undo(scene.task.spec("refund"))
        go.wait()

    scene.broken = {"look up"}
    scene.handle = order.submit()
    assert scene.run() == "RETRYING: charge"
    settle(scene, "start")
    assert cancel(scene) == "DEAD: charge"
    assert scene.redrive() == "CANCELLED: charge look up refund release"


def test_a_fix_may_remove_the_block(scene):
    def order():
        taskq.undo(scene.task.spec("release"))
        if scene.is_deployed:
            taskq.undo(scene.task.spec("refund"))
            scene.step("charge")
        else:
            with taskq.shield():
                scene.step("charge")
                raise KeyError("id")
        with suppress(Exception):
            go.wait()
        scene.step("ship")

    scene.start(order)
    assert cancel(scene) == "DEAD: charge"
    scene.is_deployed = True
    assert scene.redrive() == "CANCELLED: charge refund release"


def test_a_parent_waits_for_a_child_whose_block_follows_a_commit(scene, app):
    @app.workflow(max_retries=0)
    def payment():
        with taskq.commit():
            scene.step("sign")
        plain_order(scene, lambda: None)()

    def order():
        taskq.undo(scene.task.spec("release"))
        payment.submit().result()

    scene.start(order)
    settle(scene, "block")
    assert cancel(scene) == "SCHEDULED: sign charge"
    scene.broken = set()
    (child,) = app.client.tasks(name=payment.name)
    app.client.redrive([child.id])
    assert scene.run() == "CANCELLED: sign charge refund release"


def test_a_failed_step_in_the_block_rolls_back(scene):
    def order():
        taskq.undo(scene.task.spec("refund"))
        with taskq.shield():
            scene.step("charge")
            scene.step("ship")

    assert scene.start(order, broken=["ship"]) == "DEAD: charge refund"


@pytest.mark.parametrize("is_waiting_in_handler", [False, True])
def test_an_exception_that_the_code_handles_is_no_bug(scene, is_waiting_in_handler):
    def order():
        taskq.undo(scene.task.spec("refund"))
        try:
            with taskq.shield():
                scene.step("charge")
                raise ValueError("declined")
        except ValueError:
            if is_waiting_in_handler:
                go.wait()
        go.wait()

    scene.start(order)
    assert cancel(scene) == "CANCELLED: charge refund"


def test_a_bug_before_the_first_step_of_the_block_leaves_no_doubt(scene):
    def order():
        taskq.undo(scene.task.spec("release"))
        with taskq.shield():
            raise KeyError("id")

    scene.start(order)
    assert cancel(scene) == "CANCELLED: release"


@pytest.mark.parametrize("change", ["insert a child", "remove the block"])
def test_a_deploy_that_keeps_a_cancellation_from_an_open_block_can_be_corrected(scene, change):
    changes = set()

    def order():
        taskq.undo(scene.task.spec("release"))
        if "insert a child" in changes:
            scene.child("check").result()
        if "remove the block" not in changes:
            with taskq.shield():
                scene.step("charge")
                taskq.sleep("settle", 60)
                taskq.undo(scene.task.spec("refund"))
        go.wait()

    scene.start(order)
    changes.add(change)
    assert cancel(scene) == "DEAD: charge"
    changes.clear()
    scene.redrive()
    assert settle(scene) == "CANCELLED: charge refund release"


def test_blocks_that_wait_do_not_count_as_further_steps(scene, app):
    def order(has_shield):
        taskq.undo(scene.task.spec("release"))
        with taskq.shield() if has_shield else nullcontext():
            scene.child("charge").result()
        go.wait()

    workflow = app.workflow(order)
    scene.handle = workflow.submit(has_shield=True)
    unshielded = workflow.submit(has_shield=False)
    scene.run()
    read = app.client.steps.read
    assert read(scene.handle.id).count == read(unshielded.id).count


def test_a_stop_at_the_undo_of_a_block_leaves_the_block_in_doubt(scene):
    removed = set()

    async def book(item):
        if item not in removed:
            taskq.undo(scene.task.spec(f"release {item}"))
        await scene.step_async(item)
        await go.wait_async()

    async def pay():
        with taskq.shield():
            await scene.step_async("charge")
            await taskq.sleep_async("settle", 60)
            taskq.undo(scene.task.spec("refund"))

    async def order():
        await asyncio.gather(pay(), book("room"), book("car"))

    scene.start(order)
    removed.update(["room", "car"])
    assert settle(scene).startswith("DEAD")
    assert "other arguments" in error_of(scene.handle)
    assert cancel(scene).startswith("DEAD")
    removed.clear()
    assert scene.redrive().startswith("CANCELLED")
    assert scene.effects.count("refund") == 1
