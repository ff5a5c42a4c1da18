"""A step, child or gather with changed arguments keeps its result only if it is the same call.

`scripts.py` explains the scripts.
"""

import asyncio

import pytest

import taskq
from tests.integration.workflows.conftest import error_of
from tests.integration.workflows.scene import go


@pytest.mark.parametrize("wait", ["wait", "each", "sleep"])
@pytest.mark.parametrize("kind", ["mail", "child", "gather"])
def test_a_call_that_would_get_the_result_of_a_removed_call_stops(script, kind, wait):
    script.start(f"{kind}:a {wait} {kind}:b")
    script.scene.broker.advance(60)
    assert script.deploy(f"{wait} {kind}:b") == "DEAD: a"
    assert "if not taskq.patched" in error_of(script.scene.handle)
    assert script.scene.redrive() == "DEAD: a"

    assert script.redrive(f"old?{kind}:a {wait} {kind}:b") == "COMPLETED: a b"


@pytest.mark.parametrize("kind", ["mail", "child"])
def test_a_call_that_has_moved_and_changed_continues_if_it_is_unchecked(script, kind):
    script.start(f"{kind}:a wait ship")
    assert script.deploy(f"wait {kind}:b ship") == "DEAD: a"
    assert "check_arguments=False" in error_of(script.scene.handle)

    assert script.redrive(f"wait {kind}:b! ship") == "COMPLETED: a ship"


def test_a_signal_that_came_before_the_removed_call_still_counts(scene):
    def trial():
        if not scene.is_deployed:
            scene.task.options(delay=60).submit("welcome").result()
        go.wait()
        scene.task.submit("invoice").result()

    scene.handle = scene.app.workflow(name="trial")(trial).submit()
    go.send(scene.handle)
    scene.run()
    scene.is_deployed = True
    scene.broker.advance(60)
    assert scene.run() == "DEAD: welcome"


@pytest.mark.parametrize(
    ("old", "new", "effects"),
    [
        pytest.param("mail:a wait", "mail:b wait", "a", id="at its place"),
        pytest.param("mail:a wait", "score mail:b wait", "a score", id="after a new step"),
        pytest.param("mail:a wait", "child:c mail:b wait", "a c", id="after a new child"),
        pytest.param("mail:a wait", "wait mail:a", "a", id="moved unchanged"),
        pytest.param("gather:ab wait", "gather:ab+ wait", "a b", id="new argument in a gather"),
        pytest.param("gather:ab wait", "gather:ba wait", "a b", id="gather in another order"),
    ],
)
def test_the_same_call_keeps_its_result(script, old, new, effects):
    script.start(old)
    assert script.deploy(new) == f"COMPLETED: {effects}"


@pytest.mark.parametrize("following", ["wait", "ship wait"])
def test_a_workflow_does_not_stop_at_a_place_that_it_has_passed(script, following):
    script.start(f"mail:a wait {following}")
    script.scene.broker.advance(1)
    script.scene.wake()
    script.scene.broker.advance(1)
    outcome = script.deploy(f"wait mail:b {following}")
    assert outcome == ("COMPLETED: a" if following == "wait" else "COMPLETED: a ship")


@pytest.mark.parametrize("in_branch", ["wait", "call"])
def test_a_wait_counts_for_the_asyncio_tasks_that_follow_it(scene, in_branch):
    async def trial():
        if not scene.is_deployed:
            await taskq.step_async("mail", scene.do, "welcome")
        waiting = go.wait_async()
        await (asyncio.gather(waiting) if in_branch == "wait" else waiting)
        mailing = taskq.step_async("mail", scene.do, "invoice")
        await (asyncio.gather(mailing) if in_branch == "call" else mailing)

    scene.start(trial)
    assert scene.deploy() == "DEAD: welcome"


def test_the_wait_of_a_sibling_does_not_count(scene):
    async def pay():
        score = await scene.step_async("score") if scene.is_deployed else None
        await taskq.step_async("charge", scene.do, "charge", score)

    async def order():
        await asyncio.gather(pay(), go.wait_async())

    scene.start(order)
    assert scene.deploy() == "COMPLETED: charge score"


@pytest.mark.parametrize("advised", ["old?gather:ab new?gather:ac", "gather:ac!"])
def test_a_gather_with_a_replaced_item_stops_until_the_advice_is_followed(script, advised):
    script.start("gather:ab wait wait")
    script.scene.wake()
    assert script.deploy("gather:ac wait wait") == "DEAD: a b"
    assert "other items" in error_of(script.scene.handle)

    assert script.redrive(f"{advised} wait wait") == "COMPLETED: a b"
    assert script.gathered == ["a", "b"]


def test_a_redrive_may_correct_the_arguments_of_a_failed_child_of_a_gather(script):
    assert script.start("gather:ab wait", broken={"b"}) == "DEAD: a"
    script.redrive("gather:ac wait")
    assert script.scene.wake() == "COMPLETED: a c"
    assert script.gathered == ["a", "c"]
