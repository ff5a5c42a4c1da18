"""An undo with changed values is refunded once, or its workflow stops and can be continued.

`scripts.py` explains the scripts. The effect `-a` is the refund of `a`.
"""

import asyncio

import pytest

import taskq
from taskq.limits import UNKNOWN_RELEASES_MAX
from taskq.workflows.runs.host import Host
from tests.integration.workflows.conftest import error_of
from tests.integration.workflows.deploys.random_sagas import play
from tests.integration.workflows.scene import go

CLEAR_CHANGES = {
    "reworded": ("undo:a:x pay:a", "undo:a:y pay:a", "a -a"),
    "before a child": ("undo:a:x child:a", "undo:a:y child:a", "a -a"),
    "before a gather": ("undo:a:x gather:a", "undo:a:y gather:a", "a -a"),
    "in a shield": ("shield(pay:a,undo:a:x)", "shield(pay:a,undo:a:y)", "a -a"),
    "both of two": (
        "undo:a:x pay:a undo:b:x pay:b",
        "undo:a:y pay:a undo:b:y pay:b",
        "a b -b -a",
    ),
    "after a removed step": ("mail undo:a:x pay:a", "undo:a:y pay:a", "mail a -a"),
    "added": ("pay:a undo:b pay:b", "undo:a pay:a undo:b pay:b", "a b -a -b"),
    "added beside": ("undo:b pay:b", "undo:a undo:b pay:b", "b -a -b"),
    "added, and a later one reworded": (
        "pay:a undo:b:x pay:b",
        "undo:a pay:a undo:b:y pay:b",
        "a b -a -b",
    ),
    "removed, and a later one reworded": (
        "undo:a pay:a undo:b:x pay:b",
        "pay:a undo:b:y pay:b",
        "a b -b -a",
    ),
    "before a commit": (
        "undo:a:x pay:a commit(ship) undo:b pay:b",
        "undo:a:y pay:a commit(ship) undo:b pay:b",
        "a ship b -b",
    ),
    "before the commit of a called workflow": (
        "undo:a:x called(pay:a,undo:b:x,commit(pay:b))",
        "undo:a:y called(pay:a,undo:b:y,commit(pay:b))",
        "a b -a",
    ),
}


@pytest.mark.parametrize("ending", ["rollback", "cancel"])
@pytest.mark.parametrize(("old", "new", "effects"), CLEAR_CHANGES.values(), ids=CLEAR_CHANGES)
def test_each_payment_is_refunded_once_after_a_clear_change(script, old, new, effects, ending):
    script.start(f"{old} wait wait rollback")
    new = f"{new} wait wait rollback"
    if ending == "cancel":
        assert script.cancel(new) == f"CANCELLED: {effects}"
    else:
        assert script.deploy(new, wakes=2) == f"COMPLETED: {effects}"


@pytest.mark.parametrize(
    ("old", "new", "outcome"),
    [
        pytest.param(
            "undo:a:x pay:a wait",
            "screen undo:a:y pay:a wait wait",
            "a screen -a",
            id="new step before",
        ),
        pytest.param(
            "undo:a pay:a wait", "pay:a wait undo:b ship wait", "a ship -b -a", id="removed"
        ),
        pytest.param(
            "undo:a pay:a wait",
            "pay:a wait shield(pay:b,undo:b) ship wait",
            "a b ship -b -a",
            id="removed before a shield",
        ),
        pytest.param(
            "undo:a:x pay:a wait", "undo:a:y pay:a wait commit(ship) wait", "a ship", id="committed"
        ),
    ],
)
def test_a_workflow_goes_on_with_new_work_after_a_clear_change(script, old, new, outcome):
    script.start(old)
    assert script.deploy(f"{new} rollback", wakes=2) == f"COMPLETED: {outcome}"


def test_a_reworded_undo_with_always_runs_once_after_a_success(script):
    script.start("always:a:x pay:a wait")
    assert script.deploy("always:a:y pay:a wait") == "COMPLETED: a -a"


# The old script, the new one, the one that follows the advice, and the effects in the end.
UNCLEAR_CHANGES = {
    "a wait follows": ("pay:a undo:a:x", "pay:a undo:a:y", "pay:a undo:a:y!", "a ship -a"),
    "new work follows": (
        "undo:a:x pay:a",
        "undo:a:y screen pay:a",
        "undo:a:y! screen pay:a",
        "a screen ship -a",
    ),
    "moved ahead": ("pay:a undo:a:x", "undo:a:y pay:a", "undo:a:y! pay:a", "a ship -a"),
    "moved behind": ("undo:a:x pay:a", "pay:a undo:a:y", "pay:a undo:a:y!", "a ship -a"),
    "another is beside it": (
        "undo:a undo:b pay:a",
        "undo:a undo:c pay:a pay:c",
        "undo:a undo:b undo:c pay:a pay:c",
        "a c ship -c -b -a",
    ),
    "a new step with an undo": (
        "undo:a pay:a",
        "undo:b reserve undo:a pay:a",
        "undo:a undo:b reserve pay:a",
        "a reserve ship -b -a",
    ),
}


@pytest.mark.parametrize(
    ("old", "new", "advised", "effects"), UNCLEAR_CHANGES.values(), ids=UNCLEAR_CHANGES
)
def test_an_unclear_change_stops_the_workflow_until_the_advice_is_followed(
    script, old, new, advised, effects
):
    script.start(f"{old} wait ship wait rollback")
    assert script.deploy(f"{new} wait ship wait rollback") in ("DEAD: a", "DEAD: a ship")
    assert "check_arguments=False" in error_of(script.scene.handle)

    script.redrive(f"{advised} wait ship wait rollback")
    assert script.scene.wake() == f"COMPLETED: {effects}"


def test_an_undo_that_has_moved_behind_its_work_stops_a_workflow_that_is_retrying(scene):
    def order():
        if not scene.is_deployed:
            taskq.undo(scene.task.spec("refund"))
        payment = scene.step("pay")
        if scene.is_deployed:
            taskq.undo(scene.task.spec(f"refund {payment}"))
        taskq.step.options(max_retries=1)("ship", scene.do, "ship")
        taskq.rollback()

    scene.start(order, broken={"ship"})
    scene.is_deployed = True
    scene.broken.clear()
    scene.broker.advance(60)
    assert scene.run() == "DEAD: pay"


def test_a_shields_undo_is_stored_before_new_work_after_a_deploy_has_removed_another(scene):
    has_bug = False

    def order():
        if not scene.is_deployed:
            taskq.undo(scene.task.spec("refund a"))
        if has_bug:
            raise AttributeError
        scene.step("a")
        with taskq.shield():
            scene.task.options(delay=60).submit("b").result()
            taskq.undo(scene.task.spec("refund b"))
        taskq.step.options(max_retries=1, backoff=600)("ship", scene.do, "ship")

    scene.start(order, broken={"ship"})
    scene.is_deployed = True
    scene.broker.advance(60)
    assert scene.run() == "RETRYING: a b"

    has_bug = True
    scene.handle.cancel()
    assert scene.run() == "CANCELLED: a b refund b refund a"


@pytest.mark.parametrize("order", ["abc", "acb", "bac", "bca", "cab", "cba"])
def test_a_loop_whose_steps_are_named_after_its_items_may_change_its_order(script, order):
    def loop(items):
        return " ".join(f"undo:{item} pay:{item} wait" for item in items)

    script.start(loop("abc"))
    script.scene.wake()
    assert script.deploy(f"{loop(order)} rollback", wakes=2) == "COMPLETED: a b c -c -b -a"


def test_a_stop_persists_although_a_new_step_has_run_before_the_undo(script):
    script.start("undo:a:x wait pay:a")
    script.text = "screen undo:a:y pay:a rollback"
    assert script.scene.wake() == "DEAD: screen"
    assert script.scene.redrive() == "DEAD: screen"
    assert script.redrive("screen undo:a:y! pay:a rollback") == "COMPLETED: screen a -a"


@pytest.mark.parametrize("following", ["wait", "ship", "child:ship", "rollback"])
@pytest.mark.parametrize("is_helped", [False, True])
def test_a_stopped_workflow_first_waits_for_a_worker_whose_code_fits(
    script, monkeypatch, following, is_helped
):
    always_true = property(lambda _: True, lambda _host, _value: None)
    monkeypatch.setattr(Host, "has_other_workers", always_true, raising=False)
    script.start("pay:a undo:a:x wait")
    assert script.deploy(f"pay:a undo:a:y undo:b wait {following}") == "SCHEDULED: a"

    if is_helped:
        script.text = "pay:a undo:a:x wait rollback"
    for _ in range(UNKNOWN_RELEASES_MAX):
        script.scene.broker.advance(64)
        outcome = script.scene.run()
    assert outcome == ("COMPLETED: a -a" if is_helped else "DEAD: a")


def test_a_stop_does_not_leave_a_commit_in_doubt(script):
    script.start("pay:a undo:a:x wait commit(ship)")
    assert script.deploy("pay:a undo:a:y wait commit(ship)") == "DEAD: a"
    assert script.cancel("") == "CANCELLED: a -a"


@pytest.mark.parametrize("new", ["pay:a undo:a:y wait", "pay:a undo:a:y screen wait"])
def test_a_cancellation_runs_the_stored_undo_at_the_same_place(script, new):
    script.start("pay:a undo:a:x wait")
    assert script.cancel(new) == "CANCELLED: a -a"


def test_a_cancellation_stops_instead_of_dropping_an_undo_that_may_be_new(script):
    script.start("undo:a pay:a pay:b wait")
    assert script.cancel("pay:a undo:b pay:b wait") == "DEAD: a b"
    assert script.redrive("undo:a pay:a undo:b pay:b wait") == "CANCELLED: a b -b -a"


def test_a_branch_may_declare_an_undo_after_a_deploy_has_removed_that_of_another(scene):
    async def first():
        if not scene.is_deployed:
            taskq.undo(scene.task.spec("refund a"))
        await scene.step_async("a")

    async def second():
        await (await scene.task.options(delay=60).submit_async("slow"))
        taskq.undo(scene.task.spec("refund b"))
        await scene.step_async("b")

    async def order():
        await asyncio.gather(second(), first())
        taskq.rollback()

    scene.start(order)
    scene.is_deployed = True
    scene.broker.advance(60)
    assert scene.run() == "COMPLETED: a slow b refund b refund a"


def test_a_reworded_undo_belongs_to_the_work_of_the_branches_that_follow(scene):
    async def order():
        taskq.undo(scene.task.spec("refund", "new" if scene.is_deployed else "old"))
        await asyncio.gather(scene.step_async("pay"))
        await go.wait_async()
        await scene.step_async("ship")
        taskq.rollback()

    scene.start(order)
    assert scene.deploy() == "COMPLETED: pay ship refund+old"


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", range(40))
def test_a_random_deploy_never_loses_or_repeats_a_refund(broker, seed):
    outcome = play(broker, seed, change_count=1)
    assert outcome.verdict in ("right", "stopped")
    if outcome.changes in ((), ("none",), ("add undo",)):
        assert outcome.verdict == "right"
