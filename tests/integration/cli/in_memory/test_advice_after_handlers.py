"""The advice for a workflow that has run a handler neither revives it nor hides a refund."""

import re
import shlex
from contextlib import nullcontext

import pytest

import taskq as library
from cluster.gateway.page.actions import ACTIONS
from tests.integration.cli.in_memory.test_stops import advice_in_web_ui, one_line
from tests.integration.gateway.page.test_workflow_views import asking
from tests.integration.workflows.scene import Scene, go
from tests.unit.gateway.page.rig import asker_of

BOTH_KINDS = pytest.mark.parametrize("is_async", [False, True], ids=["plain", "async"])


@pytest.fixture
def scene(broker):
    with library.App(broker.url) as app:
        yield Scene(app, broker)


@pytest.fixture
def status_row(scene, taskq, monkeypatch):
    """Returns a row of `taskq status` by its label."""
    monkeypatch.setenv("COLUMNS", "2000")

    def read(label):
        output = taskq("status", str(scene.handle.id)).stdout
        row = re.search(rf"^{label} +(.*?) *$", output, re.MULTILINE)
        return row[1] if row else ""

    return read


@pytest.fixture
def follow(scene, taskq):
    """Runs the first command in an advice, and then the workflow."""

    def run(advice):
        command = re.findall(r"`taskq (dead redrive [^`]+)`", advice)[0]
        assert taskq(*shlex.split(command)).exit_code == 0
        return scene.run()

    return run


def have_typo(scene):
    if not scene.is_deployed:
        raise NameError("ordr")


def kill_locked_order(scene, *, is_async=False, protect=nullcontext, **options):
    """Lets a typo kill an order that holds a lock, and then corrects the typo."""

    def order():
        scene.step("lock")
        try:
            go.wait()
            have_typo(scene)
            with protect():
                scene.step("pack")
            scene.step("charge")
        except library.CancelRequested:
            scene.step("release")
            raise
        finally:
            scene.step("unlock")

    async def async_order():
        await scene.step_async("lock")
        try:
            await go.wait_async()
            have_typo(scene)
            with protect():
                await scene.step_async("pack")
            await scene.step_async("charge")
        except library.CancelRequested:
            await scene.step_async("release")
            raise
        finally:
            await scene.step_async("unlock")

    scene.start(async_order if is_async else order, **options)
    assert scene.wake() == "DEAD: lock unlock"
    scene.is_deployed = True


# --- cancellations --------------------------------------------------------------------------------


@BOTH_KINDS
def test_the_advice_for_a_cancelled_workflow_keeps_the_cancellation(
    scene, status_row, follow, is_async
):
    kill_locked_order(scene, is_async=is_async)
    scene.handle.cancel()
    assert "--from" not in status_row("caution")

    assert scene.redrive() == "DEAD: lock unlock"
    assert scene.redrive() == "DEAD: lock unlock"
    assert follow(status_row("stopped")) == "CANCELLED: lock unlock release"


@BOTH_KINDS
def test_the_advice_keeps_a_cancellation_that_a_shield_defers(scene, status_row, follow, is_async):
    kill_locked_order(scene, is_async=is_async, protect=library.shield)
    scene.handle.cancel()

    assert scene.redrive() == "DEAD: lock unlock"
    assert follow(status_row("stopped")) == "CANCELLED: lock unlock pack release"


def test_the_advice_changes_if_a_stopped_workflow_is_cancelled(scene, status_row, follow):
    kill_locked_order(scene)
    scene.redrive()
    scene.handle.cancel()

    assert advice_in_web_ui(scene, scene.handle.id)["choices"] == []
    assert follow(status_row("stopped")) == "DEAD: lock unlock"
    assert follow(status_row("stopped")) == "CANCELLED: lock unlock release"


@pytest.mark.parametrize("selection", ["dead redrive ID", "redrive --name job --yes"])
@pytest.mark.parametrize("step", ["unlock", "lock"])
def test_advice_from_before_a_cancellation_is_refused(scene, taskq, selection, step):
    kill_locked_order(scene)
    scene.redrive()
    scene.handle.cancel()

    result = taskq(*selection.replace("ID", str(scene.handle.id)).split(), "--from", step)
    assert result.exit_code == 1
    assert "needs a plain redrive" in one_line(result.stderr)
    assert scene.run() == "DEAD: lock unlock"


def redrive_in_web_ui(scene, step):
    now_ms = int(scene.broker.now.timestamp() * 1000) + 1
    params = {"task_id": str(scene.handle.id), "step": step, "as_of": now_ms, "key": "click"}
    return asking(scene, lambda client: ACTIONS["redrive_from"](asker_of(client), params))


def test_the_web_ui_refuses_advice_from_before_a_cancellation(scene):
    kill_locked_order(scene)
    scene.redrive()
    scene.handle.cancel()

    with pytest.raises(library.RequestRefused, match="needs a plain redrive"):
        redrive_in_web_ui(scene, "unlock")
    assert scene.run() == "DEAD: lock unlock"


def test_the_web_ui_learns_that_a_redrive_from_the_start_withdraws_the_cancellation(scene):
    kill_locked_order(scene)
    scene.handle.cancel()

    assert redrive_in_web_ui(scene, "")["withdrew_cancel"]
    assert scene.run() == "COMPLETED: lock unlock lock pack charge unlock"


def test_a_redrive_from_the_start_says_that_it_withdraws_the_cancellation(scene, taskq):
    kill_locked_order(scene)
    scene.handle.cancel()

    result = taskq("dead", "redrive", str(scene.handle.id), "--from-start")
    assert "withdraws the workflow's cancellation" in one_line(result.stderr)
    assert scene.run() == "COMPLETED: lock unlock lock pack charge unlock"


def test_the_advice_keeps_a_total_timeout(scene, status_row, follow):
    def order():
        try:
            try:
                have_typo(scene)
                scene.step("charge")
            except NameError:
                scene.step("mark")
                go.wait()
                raise
        except library.CancelRequested:
            scene.step("release")
            raise

    scene.start(order, total_timeout=60)
    scene.is_deployed = True
    scene.broker.advance(61)

    assert scene.run() == "DEAD: mark"
    assert follow(status_row("stopped")) == "DEAD: mark release"


@BOTH_KINDS
def test_a_handler_that_a_later_run_enters_after_a_wait_is_no_moved_call(scene, is_async):
    def export():
        status = "failed"
        try:
            have_typo(scene)
            go.wait()
            scene.step("insert")
        except library.CancelRequested:
            status = "cancelled"
            raise
        finally:
            scene.step("finish", detail=status)

    async def async_export():
        status = "failed"
        try:
            have_typo(scene)
            await go.wait_async()
            await scene.step_async("insert")
        except library.CancelRequested:
            status = "cancelled"
            raise
        finally:
            await library.step_async("finish", scene.do, "finish", status)

    scene.is_deployed = True
    scene.start(async_export if is_async else export)
    scene.is_deployed = False
    scene.wake()
    scene.is_deployed = True
    scene.handle.cancel()

    assert scene.redrive() == "CANCELLED: finish+failed"


# --- refunds --------------------------------------------------------------------------------------


def refund_order(scene, *, is_async=False):
    def order():
        scene.step("mail")
        scene.step("charge")
        try:
            scene.step("ship")
        except library.StepFailed:
            scene.step("refund")
            raise

    async def async_order():
        await scene.step_async("mail")
        await scene.step_async("charge")
        try:
            await scene.step_async("ship")
        except library.StepFailed:
            await scene.step_async("refund")
            raise

    scene.start(async_order if is_async else order, broken={"ship"})
    scene.broken = set()


@BOTH_KINDS
def test_a_redrive_that_drops_a_refund_and_keeps_the_charge_says_so(
    scene, taskq, status_row, follow, is_async
):
    refund_order(scene, is_async=is_async)
    caution = "(refund) have reversed none of the earlier work (mail, charge)"
    assert caution in status_row("caution")

    first, _, *choices = taskq("dead", "redrive", str(scene.handle.id)).stderr.splitlines()
    scene.run()
    assert caution in first
    from_ship, from_charge, from_mail, with_old_keys = choices
    assert caution in from_ship
    assert caution in with_old_keys
    assert from_mail.endswith("repeats finished work: mail, charge, refund. It keeps: nothing.")
    assert follow(from_charge) == "COMPLETED: mail charge refund charge ship"


def test_each_choice_for_a_cancelled_workflow_says_that_it_withdraws_that(scene, status_row):
    refund_order(scene)
    scene.handle.cancel()

    assert "withdraws the workflow's cancellation" in status_row("caution")
    choices = advice_in_web_ui(scene, scene.handle.id)["choices"]
    assert ["withdraws" in choice["consequences"] for choice in choices] == [True] * 4


# --- bugs -----------------------------------------------------------------------------------------


@BOTH_KINDS
def test_the_first_dead_letter_has_the_advice_of_the_stop(scene, status_row, follow, is_async):
    kill_locked_order(scene, is_async=is_async)

    from_unlock, from_lock = advice_in_web_ui(scene, scene.handle.id)["choices"]
    assert "(unlock) have reversed none of the earlier work (lock)" in from_unlock["consequences"]
    assert from_lock["step"] == "lock"
    assert follow(status_row("caution")) == "COMPLETED: lock unlock pack charge unlock"


def test_the_stop_says_what_its_second_choice_repeats(scene, status_row):
    kill_locked_order(scene)
    scene.redrive()

    assert "repeats it and all later steps" in status_row("stopped")
    assert "always=True" in status_row("stopped")
