"""A child workflow that has stopped or failed is continued, and repeats nothing."""

import asyncio
from contextlib import suppress

import pytest

import taskq
from tests.integration.workflows.scene import go


def stopping_child(scene):
    """Returns a workflow that pays two people, and stops while the deploy reverses their order."""

    @scene.app.workflow(name="payouts", max_retries=0)
    def payouts():
        for person in "ba" if scene.is_deployed else "ab":
            scene.step(person, "pay")
        go.wait()
        scene.step("report")

    return payouts


def stop_child(scene):
    """Deploys the change that stops the child, and returns the child's id."""
    (child,) = scene.app.client.search(name="payouts")
    scene.is_deployed = True
    go.send(child.id, app=scene.app)
    scene.run()
    assert scene.app.client.status(child.id).state is taskq.TaskState.DEAD
    return child.id


def retrying_parent(scene, child):
    for _ in range(3):
        with suppress(taskq.TaskFailed):
            return child.submit().result()
    return None


def refunding_parent(scene, child):
    taskq.undo(scene.task.spec("refund"))
    child.submit().result()


def gathering_parent(scene, child):
    taskq.gather("all", [child.spec()], errors="return")


@pytest.mark.parametrize("parent", [retrying_parent, refunding_parent, gathering_parent])
def test_a_parent_waits_until_its_stopped_child_is_continued(scene, parent):
    child = stopping_child(scene)
    scene.start(lambda: parent(scene, child))
    stop_child(scene)
    assert scene.run() == "SCHEDULED: a b"

    scene.is_deployed = False
    assert scene.app.client.actions.redrive(state="dead").done == 1
    assert scene.run() == "COMPLETED: a b report"


def test_a_graph_waits_until_its_stopped_part_is_continued(scene):
    scene.handle = taskq.chain(stopping_child(scene).spec()).submit()
    scene.run()
    child_id = stop_child(scene)

    scene.is_deployed = False
    assert scene.app.client.redrive([child_id]) == [None]
    assert scene.run() == "COMPLETED: a b report"


@pytest.mark.parametrize("verb", ["cancel", "delete"])
def test_a_parent_gets_the_failure_of_a_stopped_child_that_is_given_up(scene, verb):
    child = stopping_child(scene)
    scene.start(lambda: refunding_parent(scene, child))
    child_id = stop_child(scene)

    if verb == "cancel":
        scene.app.client.cancel(child_id)
    else:
        scene.app.client.actions.delete([child_id])
    assert scene.run() == "DEAD: a b refund"


def test_a_parent_can_be_cancelled_while_its_child_is_stopped(scene):
    child = stopping_child(scene)
    scene.start(lambda: refunding_parent(scene, child))
    stop_child(scene)

    scene.handle.cancel()
    assert scene.run() == "CANCELLED: a b refund"
    scene.is_deployed = False
    scene.app.client.actions.redrive(state="dead")
    assert scene.run() == "CANCELLED: a b refund"


def test_a_stopped_child_is_not_redriven_after_its_parent_has_replaced_it(scene):
    child = stopping_child(scene)

    def parent():
        child.submit()
        go.wait()
        scene.step("audit")

    scene.start(parent, broken={"audit"})
    child_id = stop_child(scene)
    scene.wake()
    assert scene.redrive_from("payouts") == "COMPLETED: a b audit b a"

    (refusal,) = scene.app.client.redrive([child_id])
    assert "would repeat work" in str(refusal)


def test_a_child_that_fails_after_its_stop_fails_its_parent(scene):
    child = stopping_child(scene)
    scene.start(lambda: refunding_parent(scene, child))
    child_id = stop_child(scene)

    scene.is_deployed = False
    scene.broken = {"report"}
    scene.app.client.redrive([child_id])
    assert scene.run() == "DEAD: a b refund"


@pytest.fixture
def fulfil(scene):
    @scene.app.workflow(name="fulfil", max_retries=0)
    def fulfil(order, carrier="post"):
        scene.step("charge", detail=order)
        scene.step(carrier, "book")
        return order

    return fulfil


def parent_of(scene, fulfil, style):
    """Returns a workflow that gives its child another carrier after the deploy."""

    def keywords():
        return {"carrier": "courier"} if scene.is_deployed else {}

    middle = scene.app.workflow(name="middle", max_retries=0)(
        lambda **options: fulfil.submit("a", **options).result()
    )

    async def concurrent():
        handle = await fulfil.submit_async("a", **keywords())
        await asyncio.gather(handle.result())

    def restarting(is_first=True):
        if is_first:
            taskq.restart(is_first=False)
        fulfil.submit("a", **keywords()).result()

    return {
        "plain": lambda: fulfil.submit("a", **keywords()).result(),
        "async": concurrent,
        "gather": lambda: taskq.gather("all", [fulfil.spec("a", **keywords())]),
        "by name": lambda: scene.app.submit("fulfil", "a", **keywords()).result(),
        "grandchild": lambda: middle.submit(**keywords()).result(),
        "restarted": restarting,
    }[style]


STYLES = ["plain", "async", "gather", "by name", "grandchild", "restarted"]


@pytest.mark.parametrize("style", STYLES)
def test_a_plain_redrive_resumes_the_child_after_a_deploy(scene, fulfil, style):
    assert scene.start(parent_of(scene, fulfil, style), broken={"post"}) == "DEAD: charge+a"
    scene.is_deployed = True
    assert scene.redrive() == "COMPLETED: charge+a post"


@pytest.mark.parametrize("style", STYLES)
def test_the_error_of_a_resumed_child_says_how_to_pass_the_new_arguments(scene, fulfil, style):
    scene.start(parent_of(scene, fulfil, style), broken={"post"})
    scene.redrive(broken={"post"})
    assert "--from" not in scene.handle.status().attempts[-1].error

    scene.is_deployed = True
    scene.redrive(broken={"post"})
    step = {"gather": "all/0", "grandchild": "middle"}.get(style, "fulfil")
    command = f"`taskq dead redrive {scene.handle.id} --from {step}`"
    assert command in scene.handle.status().attempts[-1].error
    assert scene.redrive_from(step) == "COMPLETED: charge+a charge+a courier"


def test_a_gather_does_not_resume_a_failed_child_in_place_of_another_item(scene, fulfil):
    def parent():
        second = "c" if scene.is_deployed else "b"
        return taskq.gather("all", [fulfil.spec("a"), fulfil.spec(second, "van")])

    scene.start(parent, broken={"van"})
    scene.is_deployed = True
    assert scene.redrive() == "DEAD: charge+a post charge+b"

    scene.is_deployed = False
    assert scene.redrive() == "COMPLETED: charge+a post charge+b van"
    assert scene.handle.result(0) == ["a", "b"]
