"""A cancellation is raised where it skips no clean-up, and begins no needless work."""

import asyncio
import threading
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress

import pytest

import taskq
from tests.integration.workflows.conftest import error_of
from tests.integration.workflows.scene import go


def cancel(scene):
    scene.handle.cancel()
    return scene.run()


def cancelling(scene, what):
    """The function of a step during which the workflow is cancelled."""
    thread = threading.Thread(target=scene.handle.cancel)
    thread.start()
    thread.join()
    return scene.do(what)


# --- finally blocks and exit methods --------------------------------------------------------------


class Lock:
    def __init__(self, scene):
        self.scene = scene

    def __enter__(self):
        self.scene.step("lock")

    def __exit__(self, *_):
        self.scene.step("unlock")
        self.scene.child("report").result()

    async def __aenter__(self):
        await self.scene.step_async("lock")

    async def __aexit__(self, *_):
        await self.scene.step_async("unlock")
        await report_async(self.scene)


async def report_async(scene):
    child = await scene.task.options(step="report").submit_async("report")
    await child.result()


@contextmanager
def locked(scene):
    scene.step("lock")
    try:
        yield
    finally:
        scene.step("unlock")
        scene.child("report").result()


@contextmanager
def stacked(scene):
    with ExitStack() as stack:
        scene.step("lock")
        stack.callback(lambda: scene.child("report").result())
        stack.callback(scene.step, "unlock")
        yield


@asynccontextmanager
async def locked_async(scene):
    await scene.step_async("lock")
    try:
        yield
    finally:
        await asyncio.gather(scene.step_async("unlock"))
        await report_async(scene)


@pytest.mark.parametrize("lock", [Lock, locked, stacked])
def test_a_cancellation_during_the_last_step_does_not_skip_the_clean_up(scene, lock):
    def deploy():
        with lock(scene):
            taskq.step("deploy", cancelling, scene, "deploy")
        scene.step("announce")

    assert scene.start(deploy) == "CANCELLED: lock deploy unlock report"


@pytest.mark.parametrize("lock", [Lock, locked_async])
def test_a_cancellation_during_the_last_async_step_does_not_skip_the_clean_up(scene, lock):
    async def deploy():
        async with lock(scene):
            await taskq.step_async("deploy", cancelling, scene, "deploy")
        await scene.step_async("announce")

    assert scene.start(deploy) == "CANCELLED: lock deploy unlock report"


def test_a_later_cancellation_does_not_stop_the_child_of_a_finally_block(scene, broker):
    def deploy():
        try:
            scene.step("deploy")
        finally:
            scene.task.options(step="unlock", delay=60).submit("unlock").result()
        scene.step("announce")

    scene.start(deploy)
    cancel(scene)
    broker.advance(60)
    assert scene.run() == "CANCELLED: deploy unlock"


def test_a_step_of_a_finally_block_is_not_told_to_stop(scene):
    def unlock():
        cancelling(scene, "unlock")
        return taskq.current_task().is_cancelled

    def deploy():
        try:
            scene.step("deploy")
        finally:
            was_told = taskq.step("unlock", unlock)
        return was_told

    scene.start(deploy)
    assert scene.handle.result(timeout=0) is False


def test_the_code_after_a_bare_yield_can_be_cancelled(scene):
    @contextmanager
    def published():
        yield
        scene.step("publish")

    def deploy():
        with published():
            taskq.step("deploy", cancelling, scene, "deploy")

    assert scene.start(deploy) == "CANCELLED: deploy"


# --- consecutive shields --------------------------------------------------------------------------


def pay(scene, seller):
    return cancelling(scene, "pay-a") if seller == "a" else scene.do(f"pay-{seller}")


def pay_shielded(scene, seller):
    with taskq.shield():
        taskq.step(f"pay {seller}", pay, scene, seller)
        taskq.undo(scene.task.spec(f"reverse-{seller}"))


def plain_payout(scene):
    def payout():
        for seller in "abcd":
            pay_shielded(scene, seller)

    return payout


def async_payout(scene, is_gathered=False):
    async def pay_in_turn(turn, seller):
        async with turn:
            with taskq.shield():
                await taskq.step_async(f"pay {seller}", pay, scene, seller)
                taskq.undo(scene.task.spec(f"reverse-{seller}"))

    async def payout():
        turn = asyncio.Semaphore()
        if is_gathered:
            await asyncio.gather(*(pay_in_turn(turn, seller) for seller in "abcd"))
        else:
            for seller in "abcd":
                await pay_in_turn(turn, seller)

    return payout


def gathered_payout(scene):
    return async_payout(scene, is_gathered=True)


@pytest.mark.parametrize("make", [plain_payout, async_payout, gathered_payout])
def test_a_cancellation_is_raised_between_blocks_that_declare_undos(scene, app, work, make):
    scene.handle = app.workflow(name="job")(make(scene)).submit()
    work()
    assert scene.run() == "CANCELLED: pay-a reverse-a"


def test_a_replay_raises_the_cancellation_between_the_same_blocks(scene, broker):
    def payout():
        try:
            plain_payout(scene)()
        finally:
            scene.task.options(step="mail", delay=60).submit("mail").result()

    scene.start(payout)
    broker.advance(60)
    assert scene.run() == "CANCELLED: pay-a mail reverse-a"


def test_a_block_with_a_refund_follows_a_block_whose_step_has_failed(scene):
    def order():
        with suppress(taskq.StepFailed), taskq.shield():
            pay_shielded(scene, "a")
            scene.step("ship")
        with taskq.shield():
            scene.step("refund")
        go.wait()

    assert scene.start(order, broken=["ship"]) == "CANCELLED: pay-a refund reverse-a"


def test_a_block_follows_a_block_that_has_committed(scene):
    def order():
        with taskq.shield():
            pay_shielded(scene, "a")
            with taskq.commit():
                scene.step("ship")
        with taskq.shield():
            scene.step("dispatch")

    assert scene.start(order) == "COMPLETED: pay-a ship dispatch"


# --- the other members of a gather ----------------------------------------------------------------


async def machine(scene, name):
    await scene.step_async(f"start-{name}")
    try:
        await taskq.sleep_async(f"run {name}", 3600)
    finally:
        await scene.step_async(f"stop-{name}")


async def machine_with_except(scene, name):
    try:
        await go.wait_async(name=name)
    except taskq.CancelRequested:
        child = await scene.task.options(step=f"stop {name}").submit_async(f"stop-{name}")
        await child.result()
        raise


async def nested_machine(scene, name):
    try:
        await asyncio.gather(*(taskq.sleep_async(f"{name} {part}", 3600) for part in range(2)))
    finally:
        await scene.step_async(f"stop-{name}")


async def grouped_machine(scene, name):
    async with asyncio.TaskGroup() as group:
        group.create_task(taskq.sleep_async(f"watch {name}", 3600))
        group.create_task(machine(scene, name))


def stops(scene):
    return sorted(effect for effect in scene.effects if effect.startswith("stop"))


@pytest.mark.parametrize("member", [machine, machine_with_except, nested_machine, grouped_machine])
@pytest.mark.parametrize("is_caught", [False, True])
def test_a_cancellation_runs_the_handlers_of_all_members(scene, work, member, is_caught):
    async def load_test():
        with suppress(*[Exception] * is_caught):
            await asyncio.gather(*(member(scene, name) for name in "abc"))

    scene.start(load_test)
    scene.handle.cancel()
    work()
    assert scene.run().startswith("COMPLETED" if is_caught else "CANCELLED")
    assert stops(scene) == ["stop-a", "stop-b", "stop-c"]


def test_members_that_wait_for_their_turn_do_not_begin(scene):
    async def limited(turn, name):
        async with turn:
            await machine(scene, name)

    async def load_test():
        turn = asyncio.Semaphore(2)
        await asyncio.gather(*(limited(turn, name) for name in "abcde"))

    scene.start(load_test)
    assert cancel(scene).startswith("CANCELLED")
    assert sorted(scene.effects) == ["start-a", "start-b", "stop-a", "stop-b"]


def test_a_failed_handler_of_another_member_can_be_redriven(scene):
    async def load_test():
        await asyncio.gather(*(machine_with_except(scene, name) for name in "ab"))

    scene.start(load_test, broken=["stop-b"])
    assert cancel(scene) == "DEAD: stop-a"
    assert scene.redrive() == "CANCELLED: stop-a stop-b"


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_member_that_ignores_errors_does_not_keep_the_workflow_alive(scene, is_caught):
    async def poll():
        while True:
            with suppress(Exception):
                await scene.step_async("poll")
                await taskq.sleep_async("pause", 60)

    async def watched():
        with suppress(*[Exception] * is_caught):
            await asyncio.gather(go.wait_async(), poll())

    scene.start(watched)
    assert cancel(scene) == ("COMPLETED: poll" if is_caught else "CANCELLED: poll")


def test_a_member_cleans_up_after_its_running_step_and_submits_nothing(scene):
    has_failed = asyncio.Event()

    async def pack():
        await has_failed.wait()
        scene.do("pack")

    async def approve():
        await taskq.step_async("ask", cancelling, scene, "ask")
        await go.wait_async()

    async def ship():
        try:
            await taskq.step_async("pack", pack)
            await scene.task.submit_async("ship")
        finally:
            await scene.step_async("unpack")

    async def order():
        try:
            await asyncio.gather(asyncio.create_task(ship()), approve())
        finally:
            has_failed.set()

    assert scene.start(order) == "CANCELLED: ask pack unpack"


# --- a step that a deploy has added ---------------------------------------------------------------


def plain_order(scene, has_audit):
    def order():
        if has_audit():
            scene.step("audit")
        try:
            scene.step("charge")
            go.wait()
        except taskq.CancelRequested:
            scene.step("refund")
            raise

    return order


def async_order(scene, has_audit):
    async def order():
        if has_audit():
            await scene.step_async("audit")
        try:
            await scene.step_async("charge")
            await go.wait_async()
        finally:
            await scene.step_async("refund")

    return order


def gathered_order(scene, has_audit):
    async def order():
        await asyncio.gather(taskq.sleep_async("remind", 60), async_order(scene, has_audit)())

    return order


@pytest.mark.parametrize("make", [plain_order, async_order, gathered_order])
def test_a_cancellation_at_an_added_step_stops_until_that_is_patched(scene, make):
    is_patched = False

    def has_audit():
        return taskq.patched("audit") if is_patched else scene.is_deployed

    scene.start(make(scene, has_audit))
    scene.is_deployed = True
    assert cancel(scene) == "DEAD: charge"
    assert "taskq.patched" in error_of(scene.handle)
    is_patched = True
    assert scene.redrive() == "CANCELLED: charge refund"


def test_a_cancellation_at_an_added_step_does_not_stop_unless_it_skips_a_handler(scene):
    def order():
        try:
            if scene.is_deployed:
                scene.step("audit")
            with suppress(KeyError):
                scene.step("charge")
            try:
                go.wait()
            except TimeoutError:
                scene.step("remind")
        finally:
            scene.step("refund")

    scene.start(order)
    scene.is_deployed = True
    assert cancel(scene) == "CANCELLED: charge refund"


def test_a_cancellation_after_a_removed_step_does_not_stop(scene):
    def order():
        if not scene.is_deployed:
            scene.step("audit")
        go.wait()
        try:
            scene.step("charge")
        finally:
            scene.step("refund")

    scene.start(order)
    scene.is_deployed = True
    assert cancel(scene) == "CANCELLED: audit"
