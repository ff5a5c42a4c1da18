"""An undo to which a deploy only adds arguments is the stored undo."""

import pytest

import taskq
from tests.integration.workflows.scene import go


def roll_back_after_deploy(scene, old_calls, new_calls):
    """Returns the undos that run. The workflow is replayed twice with the new code."""

    def order():
        for call in new_calls if scene.is_deployed else old_calls:
            taskq.undo(scene.task.spec(*call))
            scene.step("charge")
        go.wait()
        go.wait()
        taskq.rollback()

    scene.start(order)
    assert scene.deploy(wakes=2).startswith("COMPLETED")
    return " ".join(effect for effect in scene.effects if effect != "charge")


@pytest.mark.parametrize(
    ("old_calls", "new_calls", "undos"),
    [
        pytest.param(["a"], ["a1"], "a", id="added"),
        pytest.param(["a", "a", "b"], ["a1", "a1", "b1", "c1"], "c+1 b a a", id="added in a loop"),
        pytest.param(["a", "a"], ["a1", "a2"], "a a", id="different additions"),
        pytest.param(["a"], ["a1", "a1"], "a+1 a", id="added, and one more"),
        pytest.param(["a", "a"], ["a1", "a"], "a a", id="added to the first of two"),
        pytest.param(["a"], ["a1", "a"], "a+1 a", id="longer call inserted before"),
        pytest.param(["a"], ["a", "a1"], "a+1 a", id="longer call inserted after"),
        pytest.param(["a"], ["b"], "a", id="other customer of a stored step"),
        pytest.param(["a1"], ["a2"], "a+1", id="changed value"),
        pytest.param(["a1"], ["a"], "a+1", id="removed"),
    ],
)
def test_which_undos_run_after_a_deploy_has_changed_their_arguments(
    scene, old_calls, new_calls, undos
):
    assert roll_back_after_deploy(scene, old_calls, new_calls) == undos


@pytest.mark.parametrize("always", [False, True])
@pytest.mark.parametrize(
    ("old", "added"),
    [
        ({}, {"reason": "late"}),
        ({}, {"notify": True, "amount": 5}),
        ({"amount": 5}, {"reason": "late"}),
        ({"amount": 5, "notify": True}, {"reason": "late", "source": "shop"}),
    ],
)
def test_added_keywords_keep_the_stored_undo_of_an_async_workflow(scene, old, added, always):
    refunds = []

    @scene.app.task(name="refund")
    def refund(number, reason="", amount=0, *, notify=False, source=""):
        refunds.append((number, reason, amount, notify, source))

    async def order():
        keywords = old | added if scene.is_deployed else old
        taskq.undo(refund.spec(17, **keywords), always=always)
        await go.wait_async()
        taskq.rollback()

    scene.start(order)
    assert scene.deploy() == "COMPLETED:"
    assert refunds == [(17, "", old.get("amount", 0), old.get("notify", False), "")]


def test_a_commit_drops_an_undo_with_added_arguments(scene):
    def order():
        taskq.undo(scene.task.spec("refund", *(["late"] if scene.is_deployed else [])))
        go.wait()
        with taskq.commit():
            scene.step("ship")
        go.wait()
        taskq.rollback()

    scene.start(order)
    assert scene.deploy(wakes=2) == "COMPLETED: ship"


def test_a_longer_call_before_a_commit_does_not_drop_the_stored_undo_after_it(scene):
    def order():
        if scene.is_deployed:
            taskq.undo(scene.task.spec("release", "deposit"))
        with taskq.commit():
            scene.step("ship")
        taskq.undo(scene.task.spec("release"))
        go.wait()
        taskq.rollback()

    scene.start(order)
    assert scene.deploy() == "COMPLETED: ship release"
