"""Once a cancellation is raised, only shielded work may begin. Anything else stops the workflow."""

import asyncio
from contextlib import asynccontextmanager, nullcontext, suppress

import pytest

import taskq
from tests.integration.workflows.conftest import error_of
from tests.integration.workflows.scene import go

MONTH = 30 * 86_400


def cancel(scene):
    scene.handle.cancel()
    return scene.run()


def shield_once_deployed(scene):
    return taskq.shield() if scene.is_deployed else nullcontext()


def deploy_and_redrive(scene):
    scene.is_deployed = True
    return scene.redrive()


def plain_subscription(scene):
    def subscription():
        for month in range(1, 4):
            try:
                scene.step(f"charge {month}")
                taskq.sleep(f"month {month}", MONTH)
            except Exception as error:
                if scene.is_deployed and isinstance(error, taskq.CancelRequested):
                    raise

    return subscription


def async_subscription(scene):
    async def subscription():
        for month in range(1, 4):
            try:
                await scene.step_async(f"charge {month}")
                await taskq.sleep_async(f"month {month}", MONTH)
            except Exception as error:
                if scene.is_deployed and isinstance(error, taskq.CancelRequested):
                    raise

    return subscription


def subscription_with_listener(scene):
    async def subscription():
        with taskq.shield():
            listener = asyncio.create_task(go.wait_async())
        await async_subscription(scene)()
        listener.cancel()

    return subscription


def subscription_in_task_group(scene):
    async def subscription():
        async with asyncio.TaskGroup() as group:
            group.create_task(async_subscription(scene)())
            with taskq.shield():
                group.create_task(taskq.sleep_async("report", 0))

    return subscription


SUBSCRIPTIONS = [
    plain_subscription,
    async_subscription,
    subscription_with_listener,
    subscription_in_task_group,
]


@pytest.mark.parametrize("make", SUBSCRIPTIONS)
def test_a_loop_that_catches_its_cancellation_stops_until_it_raises_it(scene, make):
    scene.start(make(scene))
    assert cancel(scene) == "DEAD: charge 1"
    assert "'charge 2'" in error_of(scene.handle)
    assert scene.redrive() == "DEAD: charge 1"
    assert deploy_and_redrive(scene) == "CANCELLED: charge 1"


@pytest.mark.parametrize("make", [plain_subscription, async_subscription])
def test_a_loop_that_catches_its_total_timeout_stops_and_can_be_resumed(scene, broker, make):
    scene.start(make(scene), total_timeout=60)
    broker.advance(60)
    assert scene.run() == "DEAD: charge 1"
    assert "'charge 2'" in error_of(scene.handle)

    assert deploy_and_redrive(scene) == "DEAD: charge 1"
    assert error_of(scene.handle).startswith("total_timeout")

    assert scene.redrive() == "SCHEDULED: charge 1"
    broker.advance(MONTH)
    assert scene.run() == "SCHEDULED: charge 1 charge 2"


def commit_refund(scene):
    with taskq.commit():
        scene.step("refund")


def sleep_and_refund(scene):
    taskq.sleep("refund", 5)
    scene.step("refund")


REFUNDS = {
    "step": lambda scene: scene.step("refund"),
    "child": lambda scene: scene.child("refund").result(),
    "gather": lambda scene: taskq.gather("refund", [scene.task.spec("refund")]),
    "commit": commit_refund,
    "sleep": sleep_and_refund,
}


@pytest.mark.parametrize("kind", REFUNDS)
def test_a_refund_after_the_handler_runs_once_it_is_shielded(scene, broker, kind):
    def order():
        scene.step("charge")
        with suppress(taskq.CancelRequested):
            go.wait()
        with shield_once_deployed(scene):
            REFUNDS[kind](scene)

    scene.start(order)
    assert cancel(scene) == "DEAD: charge"
    assert "refund" in error_of(scene.handle)
    assert "taskq.shield()" in error_of(scene.handle)
    deploy_and_redrive(scene)
    broker.advance(5)
    assert scene.run() == "COMPLETED: charge refund"


def test_a_restart_does_not_escape_a_cancellation(scene):
    def poll():
        scene.step("poll")
        with suppress(Exception):
            go.wait()
        taskq.restart()

    scene.start(poll)
    assert cancel(scene) == "DEAD: poll"
    assert "restart" in error_of(scene.handle)


@pytest.mark.parametrize("block", ["except", "finally"])
def test_a_restart_in_a_handler_of_any_error_does_not_withdraw_a_cancellation(scene, block):
    def subscription(month=1):
        try:
            scene.step(f"charge {month}")
            go.wait()
        except Exception:
            if scene.is_deployed:
                raise
            if block == "except":
                taskq.restart(month + 1)
        finally:
            if block == "finally" and not scene.is_deployed:
                taskq.restart(month + 1)

    scene.start(subscription)
    assert cancel(scene) == "DEAD: charge 1"
    assert "restart" in error_of(scene.handle)
    assert deploy_and_redrive(scene) == "CANCELLED: charge 1"


@pytest.mark.parametrize("block", ["except", "shield"])
def test_code_that_names_or_shields_its_cancellation_may_withdraw_it_by_a_restart(scene, block):
    def poll(number=1):
        scene.step(f"poll {number}")
        try:
            go.wait()
        except taskq.CancelRequested:
            if block == "except":
                taskq.restart(number + 1)
        with taskq.shield():
            taskq.restart(number + 1)

    scene.start(poll)
    assert cancel(scene) == "SCHEDULED: poll 1 poll 2"


def test_a_shielded_listener_does_not_let_another_loop_continue(scene, broker):
    async def subscribe(plan):
        with suppress(taskq.CancelRequested):
            for month in (1, 2):
                await scene.step_async(f"{plan} {month}")
                await taskq.sleep_async(f"{plan} month {month}", MONTH)

    async def account():
        with taskq.shield():
            listener = asyncio.create_task(go.wait_async())
        await asyncio.gather(subscribe("music"), subscribe("films"))
        listener.cancel()

    scene.start(account)
    cancel(scene)
    broker.advance(MONTH)
    assert scene.run().startswith("DEAD")
    assert sorted(scene.effects) == ["films 1", "music 1"]


def test_a_wait_beside_a_shielded_listener_does_not_escape_a_cancellation(scene):
    async def order():
        with taskq.shield():
            listener = asyncio.create_task(go.wait_async())
        with suppress(Exception):
            await taskq.sleep_async("first", MONTH)
        await taskq.sleep_async("second", MONTH)
        listener.cancel()

    scene.start(order)
    assert cancel(scene) == "DEAD:"
    assert '"second"' in error_of(scene.handle)


def test_a_stop_waits_for_the_shielded_work_of_another_asyncio_task(scene, broker):
    async def transfer():
        with taskq.shield():
            await taskq.sleep_async("settle", 60)
            await scene.step_async("credit")

    async def account():
        await asyncio.gather(async_subscription(scene)(), transfer())

    scene.start(account)
    assert cancel(scene) == "SCHEDULED: charge 1"
    broker.advance(60)
    assert scene.run() == "DEAD: charge 1 credit"


def test_the_rest_of_a_gather_pauses_during_a_shielded_refund(scene, broker):
    async def book():
        await go.wait_async()
        await scene.step_async("book")

    async def trip():
        with suppress(taskq.CancelRequested):
            await asyncio.gather(taskq.sleep_async("flight", MONTH), book())
        with taskq.shield():
            await taskq.sleep_async("settle", 60)
            await scene.step_async("refund")

    scene.start(trip)
    cancel(scene)
    scene.wake()
    broker.advance(60)
    assert scene.run() == "COMPLETED: refund"


def test_the_child_of_a_handler_may_be_awaited_after_the_block(scene):
    def order():
        try:
            go.wait()
        except taskq.CancelRequested:
            refund = scene.child("refund")
        refund.result()

    scene.start(order)
    assert cancel(scene) == "COMPLETED: refund"


@pytest.mark.parametrize("is_async", [False, True])
def test_a_finally_block_runs_after_a_handler_that_returns(scene, is_async):
    def plain_order():
        try:
            go.wait()
        except taskq.CancelRequested:
            return scene.step("refund")
        finally:
            scene.step("unlock")
            scene.child("report").result()

    async def async_order():
        try:
            await go.wait_async()
        except taskq.CancelRequested:
            return await scene.step_async("refund")
        finally:
            await scene.step_async("unlock")
            await (await scene.task.submit_async("report"))

    scene.start(async_order if is_async else plain_order)
    assert cancel(scene) == "COMPLETED: refund unlock report"


@pytest.mark.parametrize("is_async", [False, True])
def test_a_finally_block_may_wait_after_a_handler_that_returns(scene, broker, is_async):
    def plain_order():
        try:
            go.wait()
        except taskq.CancelRequested:
            return
        finally:
            taskq.sleep("settle", 60)
            go.wait()
            scene.step("unlock")

    async def async_order():
        try:
            await go.wait_async()
        except taskq.CancelRequested:
            return
        finally:
            await taskq.sleep_async("settle", 60)
            await go.wait_async()
            await scene.step_async("unlock")

    scene.start(async_order if is_async else plain_order)
    assert cancel(scene) == "SCHEDULED:"
    broker.advance(60)
    assert scene.run() == "SCHEDULED:"
    assert scene.wake() == "COMPLETED: unlock"


def test_a_loop_stops_after_its_finally_block_and_before_a_context_manager(scene):
    @asynccontextmanager
    async def paid(month):
        await scene.step_async(f"charge {month}")
        yield

    async def subscription():
        for month in (1, 2):
            try:
                async with paid(month):
                    await taskq.sleep_async(f"month {month}", MONTH)
            except taskq.TaskqError:
                continue
            finally:
                await scene.step_async(f"audit {month}")

    scene.start(subscription)
    assert cancel(scene) == "DEAD: charge 1 audit 1"


def test_a_parent_rolls_back_although_its_child_catches_the_cancellation(scene, app):
    subscription = app.workflow(name="subscription")(plain_subscription(scene))

    def account():
        taskq.undo(scene.task.spec("close"))
        subscription.submit().result()

    scene.start(account)
    assert cancel(scene) == "CANCELLED: charge 1 close"
