"""A workflow stops instead of skipping the steps of an `except` or `finally` block."""

import asyncio
import shlex
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress

import pytest

import taskq
from taskq.functions.interruption import await_within
from tests.integration.workflows.conftest import error_of
from tests.integration.workflows.scene import go


def have_bug(scene):
    """Raises an exception until the scene is deployed."""
    if not scene.is_deployed:
        raise KeyError("city")


def redrive_with_fix(scene):
    scene.is_deployed = True
    return scene.redrive()


def follow_advice(scene):
    """Carries out the command in the reason of the dead workflow."""
    status = scene.handle.status()
    (command,) = [part for part in status.reason.split("`") if part.startswith("taskq dead")]
    match shlex.split(command):
        case ["taskq", "dead", "redrive", task_id, "--from", step]:
            assert task_id == str(status.id)
            assert step == status.redrive_from
            return scene.redrive_from(step)
        case words:
            assert words == ["taskq", "dead", "redrive", str(status.id)]
            return scene.redrive()


# --- skipped by a later run -----------------------------------------------------------------------

AFTER_THE_BUG = {
    "step": (lambda scene: scene.step("ship"), " ship"),
    "child": (lambda scene: scene.child("ship").result(), " ship"),
    "gather": (lambda scene: taskq.gather("parcels", [scene.task.spec("ship")]), " ship"),
    "return": (lambda scene: None, ""),
}
HANDLERS = {
    "step": lambda scene: scene.step("mark"),
    "child": lambda scene: scene.child("mark").result(),
    "unawaited child": lambda scene: scene.child("mark"),
    "time and step": lambda scene: (taskq.now("failed at"), scene.step("mark")),
}


@pytest.mark.parametrize("handler", HANDLERS)
@pytest.mark.parametrize("rest", AFTER_THE_BUG)
def test_a_redrive_that_skips_a_handler_stops_and_continues_as_advised(scene, handler, rest):
    go_on, effects = AFTER_THE_BUG[rest]

    def order():
        scene.step("charge")
        try:
            have_bug(scene)
            go_on(scene)
        except Exception:
            HANDLERS[handler](scene)
            raise

    assert scene.start(order) == "DEAD: charge mark"
    assert redrive_with_fix(scene) == "DEAD: charge mark"
    assert scene.redrive() == "DEAD: charge mark"
    assert follow_advice(scene) == f"COMPLETED: charge mark{effects}"


def test_a_redrive_from_the_reversed_step_charges_again(scene):
    def order():
        scene.step("reserve")
        scene.step("charge")
        try:
            have_bug(scene)
            scene.step("ship")
        except Exception:
            scene.step("refund")
            raise

    scene.start(order)
    redrive_with_fix(scene)
    assert scene.redrive_from("charge") == "COMPLETED: reserve charge refund charge ship"


def test_a_restart_that_skips_a_handler_stops(scene):
    def order(is_done=False):
        if is_done:
            return
        try:
            have_bug(scene)
        except Exception:
            scene.step("mark")
            raise
        taskq.restart(True)

    scene.start(order)
    assert redrive_with_fix(scene) == "DEAD: mark"
    assert follow_advice(scene) == "COMPLETED: mark"


def test_a_retry_does_not_run_a_finally_block_twice(scene):
    def job():
        minutes = 3
        try:
            if taskq.current_task().attempt == 1:
                raise taskq.Retry(after=0, counts=True)
            scene.step("render")
            minutes += 7
        finally:
            scene.step("bill", detail=minutes)

    scene.handle = scene.app.workflow(name="job")(job).submit()
    assert scene.run() == "DEAD: bill+3"
    assert scene.handle.status().redrive_from == "bill"


def test_a_run_that_reaches_the_same_finally_block_without_new_work_continues(scene):
    def job():
        try:
            have_bug(scene)
        finally:
            scene.step("unlock")
            scene.step("log")
        scene.step("ship")

    scene.start(job)
    assert redrive_with_fix(scene) == "COMPLETED: unlock log ship"


def test_a_call_that_equals_the_first_step_of_a_handler_does_not_hide_the_skip(scene):
    def order():
        try:
            have_bug(scene)
        except Exception:
            scene.step("notify")
            scene.step("refund")
            raise
        scene.step("notify")
        scene.step("ship")

    scene.start(order)
    assert redrive_with_fix(scene) == "DEAD: notify refund"


def test_the_stop_names_a_refund_that_follows_a_harmless_step(scene):
    def order():
        try:
            try:
                have_bug(scene)
            finally:
                scene.step("unlock")
        except Exception:
            scene.step("refund")
            raise

    scene.start(order)
    assert redrive_with_fix(scene) == "DEAD: unlock refund"
    assert "skips 'unlock', 'refund'" in error_of(scene.handle)


def test_a_bug_in_the_handler_of_a_stored_error_is_not_stored(scene):
    def order():
        try:
            try:
                scene.step("ship")
            except taskq.StepFailed:
                have_bug(scene)
                scene.step("ship slowly")
        except Exception:
            scene.step("refund")
            raise

    scene.start(order, broken=["ship"])
    assert redrive_with_fix(scene) == "DEAD: refund"


def test_a_fix_that_is_deployed_while_the_handler_waits_stops_the_workflow(scene):
    def order():
        try:
            have_bug(scene)
            scene.step("ship")
        except Exception:
            scene.step("refund")
            go.wait()
            raise

    scene.start(order)
    assert scene.deploy() == "DEAD: refund"


class Crash(BaseException):
    """Ends a run without letting it store anything more, as the loss of its worker does."""


def test_a_run_that_is_lost_during_the_first_step_of_a_handler_leaves_it_open(scene):
    def mark_and_crash():
        scene.do("mark")
        raise Crash

    def order():
        scene.step("charge")
        try:
            have_bug(scene)
            scene.step("ship")
        except Exception:
            taskq.step("mark", mark_and_crash)
            raise

    assert scene.start(order) == "DEAD: charge mark"
    assert redrive_with_fix(scene) == "DEAD: charge mark"
    assert follow_advice(scene) == "COMPLETED: charge mark ship"


@pytest.mark.parametrize("is_async", [False, True])
def test_a_run_that_its_worker_stops_leaves_the_finally_block_to_the_next_run(scene, is_async):
    def copy():
        if taskq.current_task().attempt == 1:
            raise taskq.RunStopped("the time limit is over")
        scene.do("copy")

    def job():
        try:
            taskq.step("copy", copy)
        finally:
            scene.step("unlock")

    async def async_job():
        try:
            if taskq.current_task().attempt == 1:
                taskq.current_task().cancel("the time limit is over")
                asyncio.current_task().cancel()
                await asyncio.sleep(0)
            await scene.step_async("copy")
        finally:
            await scene.step_async("unlock")

    workflow = scene.app.workflow(name="job", backoff=0)(async_job if is_async else job)
    scene.handle = workflow.submit()
    assert scene.run() == "COMPLETED: copy unlock"


def test_a_handler_whose_skip_was_accepted_is_protected_when_it_runs_again(scene):
    def order():
        try:
            have_bug(scene)
            scene.step("ship")
        except Exception:
            taskq.step("refund", refund)
            raise

    def refund():
        if "refund" in scene.broken:
            raise Crash
        scene.do("refund")

    scene.start(order, broken=["refund"])
    assert redrive_with_fix(scene) == "DEAD:"
    scene.is_deployed = False
    assert follow_advice(scene) == "DEAD: refund"
    assert redrive_with_fix(scene) == "DEAD: refund"


def test_a_redrive_repeats_the_failed_step_of_a_handler(scene):
    def order():
        try:
            int("many")
        except ValueError:
            scene.step("default")
        scene.step("ship")

    assert scene.start(order, broken=["default"]) == "DEAD:"
    assert scene.redrive() == "COMPLETED: default ship"


def test_undos_run_after_a_handler_has_failed_the_workflow(scene):
    def order():
        taskq.undo(scene.task.spec("refund"))
        try:
            have_bug(scene)
        except KeyError as error:
            scene.step("mark")
            raise taskq.NoRetry("no city") from error

    assert scene.start(order) == "DEAD: mark refund"


@pytest.mark.parametrize("wait", ["signal", "child"])
@pytest.mark.parametrize("change", ["add", "remove"])
def test_a_deploy_may_change_a_fallback_that_the_workflow_has_left(scene, change, wait):
    @scene.app.workflow
    def approval():
        go.wait()

    approvals = []

    def order():
        if wait == "child":
            approvals.append(approval.submit())
        if scene.is_deployed and change == "add":
            scene.step("check")
        try:
            int("many")
        except ValueError:
            if not (scene.is_deployed and change == "remove"):
                scene.step("default")
        approvals[-1].result() if approvals else go.wait()
        scene.step("ship")

    scene.start(order)
    scene.is_deployed = True
    go.send(approvals[0].id if approvals else scene.handle.id, app=scene.app)
    added = " check" if change == "add" else ""
    assert scene.run() == f"COMPLETED: default{added} ship"


def test_fallbacks_do_not_count_as_further_steps(scene):
    def order():
        for row in "ab":
            try:
                int(row)
            except ValueError:
                scene.step(f"reject {row}")
            scene.step(f"count {row}")
        go.wait()

    scene.start(order)
    steps = scene.app.client.steps.read(scene.handle.id).steps
    assert [step.name for step in steps] == ["reject a", "count a", "reject b", "count b"]


# --- skipped by a later run, in coroutines --------------------------------------------------------


async def in_other_task(awaitable):
    await asyncio.gather(awaitable)


async def directly(awaitable):
    await awaitable


@pytest.mark.parametrize("run", [directly, in_other_task])
@pytest.mark.parametrize("is_child", [False, True])
def test_a_coroutine_that_skips_a_handler_stops_and_continues_as_advised(scene, run, is_child):
    async def work(what):
        if is_child:
            await (await scene.task.options(step=what).submit_async(what))
        else:
            await scene.step_async(what)

    async def order():
        await work("charge")
        try:
            have_bug(scene)
            await run(work("ship"))
        except* KeyError:
            await run(work("mark"))
            raise

    assert scene.start(order) == "DEAD: charge mark"
    assert redrive_with_fix(scene) == "DEAD: charge mark"
    assert follow_advice(scene) == "COMPLETED: charge mark ship"


def test_the_advice_does_not_repeat_what_another_asyncio_task_has_done_since(scene):
    async def order():
        is_marked = asyncio.Event()

        async def ship():
            try:
                have_bug(scene)
                await scene.step_async("ship")
            except Exception:
                await scene.step_async("mark")
                raise
            finally:
                is_marked.set()

        async def charge():
            await is_marked.wait()
            await scene.step_async("charge")

        shipping = asyncio.create_task(ship())
        await charge()
        await shipping

    assert scene.start(order) == "DEAD: mark charge"
    assert redrive_with_fix(scene) == "DEAD: mark charge"
    assert scene.redrive() == "DEAD: mark charge"
    assert follow_advice(scene) == "COMPLETED: mark charge ship"


@pytest.mark.parametrize("owner", ["task group", "finally block"])
def test_a_run_may_not_skip_the_handler_of_an_asyncio_task_that_a_bug_has_cancelled(scene, owner):
    async def order():
        is_charged = asyncio.Event()

        async def ship():
            await scene.step_async("charge")
            is_charged.set()
            try:
                await go.wait_async()
                await scene.step_async("ship")
            except asyncio.CancelledError:
                await scene.step_async("refund")
                raise

        async def check():
            await is_charged.wait()
            have_bug(scene)

        if owner == "task group":
            async with asyncio.TaskGroup() as group:
                group.create_task(ship())
                group.create_task(check())
            return
        shipping = asyncio.create_task(ship())
        try:
            await check()
            await shipping
        finally:
            shipping.cancel()
            await asyncio.wait([shipping])

    assert scene.start(order) == "DEAD: charge refund"
    redrive_with_fix(scene)
    assert scene.wake() == "DEAD: charge refund"
    assert scene.handle.status().redrive_from == "refund"


def test_a_deploy_may_remove_the_cleanup_of_a_race_that_the_workflow_has_left(scene):
    async def listen():
        try:
            await taskq.sleep_async("pause", 60)
        finally:
            if not scene.is_deployed:
                await scene.step_async("hang up")

    async def order():
        listener = asyncio.create_task(listen())
        await scene.step_async("charge")
        listener.cancel()
        await asyncio.wait([listener])
        await go.wait_async()
        await scene.step_async("ship")

    scene.start(order)
    assert scene.deploy() == "COMPLETED: charge hang up ship"


def test_a_soft_timeout_is_not_stored(scene):
    async def order():
        try:
            if not scene.is_deployed:
                await await_within(1, asyncio.sleep(600))
            await scene.step_async("ship")
        except taskq.SoftTimeout:
            await scene.step_async("refund")
            raise

    assert scene.start(order) == "DEAD: refund"
    assert redrive_with_fix(scene) == "DEAD: refund"
    assert scene.handle.status().redrive_from == "refund"


def test_a_failed_child_is_redriven_beside_a_handler_that_waits(scene):
    async def fall_back():
        await scene.step_async("look")
        try:
            int("many")
        except ValueError:
            await scene.step_async("default")
            await go.wait_async()

    async def ship():
        await (await scene.task.submit_async("ship"))

    async def order():
        await asyncio.gather(ship(), fall_back())

    assert scene.start(order, broken=["ship"]) == "DEAD: look default"
    scene.redrive()
    assert scene.wake() == "COMPLETED: look default ship"


def test_a_deploy_may_remove_a_handler_whose_error_the_workflow_has_received(scene):
    async def ship():
        try:
            have_bug(scene)
        except KeyError:
            await scene.step_async("mark")
            raise

    async def order():
        await asyncio.gather(ship(), return_exceptions=True)
        await go.wait_async()
        await scene.step_async("report")

    scene.start(order)
    assert scene.deploy() == "COMPLETED: mark report"


# --- skipped by a restart or a rollback -----------------------------------------------------------

ENDINGS = pytest.mark.parametrize(
    "end", [taskq.rollback, lambda: taskq.restart(True)], ids=["rollback", "restart"]
)


@ENDINGS
@pytest.mark.parametrize("fix", ["undo", "move"])
def test_an_ending_that_would_skip_finally_stops_and_continues_as_advised(scene, end, fix):
    def booking(is_done=False):
        if is_done:
            return
        applied = fix if scene.is_deployed else None
        if applied == "undo":
            taskq.undo(scene.task.spec("unlock"), always=True)
        scene.step("lock")
        try:
            if applied != "move":
                end()
        finally:
            if applied != "undo":
                scene.step("unlock")
        end()

    assert scene.start(booking) == "DEAD: lock"
    assert "would skip the step 'unlock'" in error_of(scene.handle)
    scene.is_deployed = True
    assert follow_advice(scene) == "COMPLETED: lock unlock"


def step_in_inner_handler(scene):
    try:
        int("many")
    except ValueError:
        scene.step("unlock")


def step_in_commit(scene):
    with taskq.commit():
        scene.step("unlock")


@pytest.mark.parametrize(
    "unlock",
    [
        lambda scene: scene.child("unlock"),
        lambda scene: taskq.patched("unlock") and scene.step("unlock"),
        lambda scene: taskq.undo(scene.task.spec("unlock")),
        step_in_inner_handler,
        step_in_commit,
    ],
    ids=["child", "patched", "undo", "inner handler", "commit"],
)
def test_a_rollback_runs_no_undo_if_it_would_skip_the_exit_of_a_with_block(scene, unlock):
    @contextmanager
    def locked():
        try:
            yield
        finally:
            unlock(scene)

    def booking():
        taskq.undo(scene.task.spec("refund"))
        with locked():
            taskq.rollback()

    assert scene.start(booking) == "DEAD:"
    assert "would skip" in error_of(scene.handle)
    assert scene.handle.status().undos == ("do",)


def test_a_cancelled_workflow_stops_if_its_rollback_would_skip_finally(scene):
    def booking():
        taskq.undo(scene.task.spec("refund"))
        try:
            go.wait()
        except taskq.CancelRequested:
            taskq.rollback()
        finally:
            scene.step("unlock")

    scene.start(booking)
    scene.handle.cancel()
    assert scene.run() == "DEAD:"


@pytest.fixture(params=["plain", "async"])
def stopped_booking(request, scene):
    """Cancels a booking with an undo and a lock. It swallows that until the scene is deployed."""

    def swallowing():
        return nullcontext() if scene.is_deployed else suppress(Exception)

    def booking():
        taskq.undo(scene.task.spec("refund"))
        try:
            with swallowing():
                go.wait()
            scene.step("ship")
        finally:
            scene.step("unlock")

    async def async_booking():
        taskq.undo(scene.task.spec("refund"))
        try:
            with swallowing():
                await go.wait_async()
            await taskq.sleep_async("pause", 60)
        finally:
            await scene.step_async("unlock")

    scene.start(booking if request.param == "plain" else async_booking)
    scene.handle.cancel()
    assert scene.run() == "DEAD:"


def test_a_swallowed_cancellation_that_would_skip_finally_continues_as_advised(
    scene, stopped_booking
):
    assert "would skip the step 'unlock'" in error_of(scene.handle)
    scene.is_deployed = True
    assert follow_advice(scene) == "CANCELLED: unlock refund"


def test_a_second_cancellation_runs_the_undos_without_the_finally_block(scene, stopped_booking):
    scene.handle.cancel()
    assert scene.run() == "CANCELLED: refund"


@ENDINGS
@pytest.mark.parametrize("is_async", [False, True])
def test_an_ending_stops_at_the_wait_for_a_child_in_a_finally_block(scene, end, is_async):
    def booking(is_done=False):
        if is_done:
            return
        report = scene.child("report")
        try:
            end()
        finally:
            report.result()
            scene.step("unlock")

    async def async_booking(is_done=False):
        if is_done:
            return
        report = await scene.task.options(step="report").submit_async("report")
        try:
            end()
        finally:
            await report
            await scene.step_async("unlock")

    assert scene.start(async_booking if is_async else booking) == "DEAD: report"
    assert "would skip the wait for 'report'" in error_of(scene.handle)


@ENDINGS
@pytest.mark.parametrize("place", ["same task", "new task", "creator", "sibling"])
def test_an_ending_stops_whichever_asyncio_task_has_the_finally_block(scene, end, place):
    @asynccontextmanager
    async def locked(run=directly):
        await scene.step_async("lock")
        try:
            yield
        finally:
            await run(scene.step_async("unlock"))

    async def end_after_step():
        await scene.step_async("check")
        end()

    async def hold(is_locked):
        async with locked():
            is_locked.set()
            await go.wait_async()

    async def booking(is_done=False):
        if is_done:
            return
        if place == "sibling":
            is_locked = asyncio.Event()
            holder = asyncio.create_task(hold(is_locked))
            await is_locked.wait()
            await end_after_step()
            await holder
        async with locked(in_other_task if place == "new task" else directly):
            if place != "creator":
                await end_after_step()
            async with asyncio.TaskGroup() as group:
                group.create_task(end_after_step())

    assert scene.start(booking) == "DEAD: lock check"
    assert "would skip the step 'unlock'" in error_of(scene.handle)


@ENDINGS
def test_an_ending_may_follow_a_step_in_a_handler(scene, end):
    def booking(is_done=False):
        if is_done:
            return
        try:
            int("many")
        except ValueError:
            scene.step("mark")
            end()
        finally:
            scene.effects.append("log")

    assert scene.start(booking) == "COMPLETED: mark log"
