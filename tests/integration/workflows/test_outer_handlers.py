"""The work of an `except` block finishes before a cancellation, whatever encloses the block."""

import asyncio
from contextlib import suppress

import pytest

import taskq
from tests.integration.workflows.scene import go


@pytest.fixture
def held(app, scene):
    """A task whose queue is paused."""
    app.client.create_queue("held")
    app.client.pause_queue("held")
    return scene.task.options(queue="held")


def cancel_and_release(scene):
    """Cancels the workflow, which must wait until the paused queue is resumed."""
    scene.handle.cancel()
    assert scene.run().startswith("SCHEDULED")
    assert "--force" in scene.handle.status().cancel_note
    scene.app.client.resume_queue("held")
    return scene.run()


@pytest.mark.parametrize("caught", [Exception, taskq.CancelRequested, KeyError])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_wrapper_that_logs_errors_does_not_lose_a_refund(scene, held, caught, is_async):
    logged = []

    def plain_order():
        try:
            scene.step("charge")
            try:
                scene.step("ship")
            except taskq.StepFailed:
                held.submit("refund").result()
                raise
        except caught as error:
            logged.append(error)
            raise

    async def async_order():
        try:
            await scene.step_async("charge")
            try:
                await scene.step_async("ship")
            except taskq.StepFailed:
                await (await held.submit_async("refund"))
                raise
        except caught as error:
            logged.append(error)
            raise

    scene.start(async_order if is_async else plain_order, broken=["ship"])
    assert cancel_and_release(scene).endswith(": charge refund")


@pytest.mark.parametrize("is_cancelled_early", [False, True])
def test_an_outer_refund_follows_a_fallback_that_nobody_awaits(scene, held, is_cancelled_early):
    def ship():
        if is_cancelled_early:
            scene.handle.cancel()
        raise taskq.NoRetry("sold out")

    def order():
        try:
            try:
                taskq.step("ship", ship)
            except taskq.StepFailed:
                held.submit("post")
            go.wait()
        except taskq.CancelRequested:
            scene.step("refund")
            raise

    scene.start(order)
    assert cancel_and_release(scene) == "CANCELLED: post refund"


def test_an_outer_refund_follows_the_gather_of_a_handler_in_the_background(scene, held):
    async def ship():
        try:
            await scene.step_async("ship")
        except taskq.StepFailed:
            await taskq.gather_async("parcels", [held.spec("post"), held.spec("post")])

    async def order():
        shipping = asyncio.create_task(ship())
        try:
            await go.wait_async()
            await shipping
        except taskq.CancelRequested:
            await scene.step_async("refund")
            raise

    scene.start(order, broken=["ship"])
    assert cancel_and_release(scene) == "CANCELLED: post post refund"


def test_an_outer_refund_follows_the_step_of_a_handler_in_the_background(scene):
    async def order():
        is_cancelled = asyncio.Event()

        async def post():
            await asyncio.to_thread(scene.handle.cancel)
            await is_cancelled.wait()
            await asyncio.sleep(0.02)  # A refund that did not wait would run meanwhile.
            scene.effects.append("post")

        async def ship():
            try:
                await scene.step_async("ship")
            except taskq.StepFailed:
                await taskq.step_async("post", post)

        shipping = asyncio.create_task(ship())
        try:
            await go.wait_async()
            await shipping
        except taskq.CancelRequested:
            is_cancelled.set()
            await scene.step_async("refund")
            raise

    assert scene.start(order, broken=["ship"]) == "CANCELLED: post refund"


def test_a_cancellation_does_not_wait_for_a_child_that_was_never_submitted(scene):
    def order():
        try:
            scene.step("ship")
        except taskq.StepFailed:
            taskq.gather("nothing", [])
            with suppress(TypeError):
                scene.task.submit(object())
        go.wait()

    scene.start(order, broken=["ship"])
    scene.handle.cancel()
    assert scene.run() == "CANCELLED:"


@pytest.mark.parametrize("moment", ["before the handler", "in the handler", "after the end"])
def test_a_failure_and_a_cancellation_refund_only_once(scene, moment):
    def cancel_at(place):
        if place == moment:
            scene.handle.cancel()

    def ship():
        cancel_at("before the handler")
        raise taskq.NoRetry("sold out")

    def refund():
        cancel_at("in the handler")
        scene.effects.append("refund")

    def order():
        try:
            try:
                taskq.step("ship", ship)
            except taskq.StepFailed:
                taskq.step("refund", refund)
                raise
        except taskq.CancelRequested:
            taskq.step("refund", refund)
            raise

    scene.start(order)
    cancel_at("after the end")
    assert scene.run() == "DEAD: refund"


def test_an_error_that_bypasses_the_handler_of_a_cancellation_says_how_to_run_it(scene, broker):
    def order():
        compensated = (taskq.CancelRequested, TimeoutError if scene.is_deployed else KeyError)
        try:
            try:
                go.wait(timeout=5)
            except TimeoutError:
                scene.step("notify")
                raise
        except compensated:
            scene.step("refund")
            raise

    scene.start(order)
    broker.advance(5)
    scene.handle.cancel()
    assert scene.run() == "DEAD: notify"
    assert "`except CancelRequested` has not run" in scene.handle.status().reason
    scene.is_deployed = True
    assert scene.redrive() == "CANCELLED: notify refund"
