"""A plain redrive repeats every failed step on which no code can have acted."""

import asyncio
from contextlib import suppress

import pytest

import taskq
from tests.integration.workflows.scene import go


async def by_gather(calls):
    await asyncio.gather(*calls)


async def by_task_group(calls):
    async with asyncio.TaskGroup() as group:
        for call in calls:
            group.create_task(call)


async def by_awaiting_each(calls):
    for task in [asyncio.create_task(call) for call in calls]:
        await task


async def by_raising_the_first_result(calls):
    for result in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


async def by_counting_errors(calls):
    results = await asyncio.gather(*calls, return_exceptions=True)
    if any(isinstance(result, BaseException) for result in results):
        raise taskq.NoRetry("some calls have failed")


JOINS = [by_gather, by_task_group, by_raising_the_first_result, by_counting_errors]


def assert_one_redrive_completes(scene, names):
    assert scene.redrive().startswith("COMPLETED")
    assert sorted(scene.effects) == sorted(names)
    assert {len(keys) for keys in scene.keys.values()} == {1}


@pytest.mark.parametrize("join", [*JOINS, by_awaiting_each])
def test_one_redrive_repeats_all_parallel_steps_with_their_keys(scene, join):
    async def batches():
        await join([scene.step_async(name) for name in "abcdefgh"])

    assert scene.start(batches, broken="abcdefgh") == "DEAD:"
    assert_one_redrive_completes(scene, "abcdefgh")


@pytest.mark.parametrize("join", [by_gather, by_raising_the_first_result, by_counting_errors])
@pytest.mark.parametrize("timeout", [None, 60])
def test_steps_of_siblings_behind_a_semaphore_do_not_act_on_an_error(scene, join, timeout):
    async def batches():
        semaphore = asyncio.Semaphore(2)

        async def process(name):
            async with semaphore:
                await asyncio.wait_for(scene.step_async(name), timeout)

        await join([process(name) for name in "abcdef"])

    assert scene.start(batches, broken="abcdef") == "DEAD:"
    assert_one_redrive_completes(scene, "abcdef")


def test_one_redrive_repeats_failed_steps_and_children_together(scene):
    async def submit(name):
        await (await scene.task.options(step=name).submit_async(name))

    async def batches():
        await by_raising_the_first_result([submit("a"), scene.step_async("b"), submit("c")])

    assert scene.start(batches, broken="abc") == "DEAD:"
    assert_one_redrive_completes(scene, "abc")


def test_one_redrive_repeats_the_children_whose_errors_a_gather_has_returned(scene):
    def batches():
        results = taskq.gather("all", map(scene.task.spec, "abc"), errors="return")
        if results != list("abc"):
            raise taskq.NoRetry("some children have failed")

    assert scene.start(batches, broken="ac") == "DEAD: b"
    assert_one_redrive_completes(scene, "abc")


def test_an_error_that_a_sibling_has_only_ignored_is_repeated(scene):
    async def optional_mail():
        with suppress(taskq.StepFailed):
            await scene.step_async("mail")

    async def order():
        await by_raising_the_first_result([optional_mail(), scene.step_async("bill")])

    assert scene.start(order, broken={"mail", "bill"}) == "DEAD:"
    assert_one_redrive_completes(scene, ["mail", "bill"])


def test_a_step_is_not_repeated_after_its_handler_has_refunded(scene):
    def order():
        scene.step("charge")
        try:
            scene.step("ship")
        except taskq.StepFailed:
            scene.step("refund")
            raise

    assert scene.start(order, broken={"ship"}) == "DEAD: charge refund"
    assert scene.redrive() == "DEAD: charge refund"


def test_a_failure_that_is_recorded_without_a_step_is_repeated_with_its_key(scene):
    def order():
        try:
            for name in ("charge", "paid", "ship"):
                scene.step(name)
        except taskq.StepFailed:
            scene.effects.append("failed")
            raise

    assert scene.start(order, broken={"charge"}) == "DEAD: failed"
    assert scene.redrive(broken={"ship"}) == "DEAD: failed charge paid failed"
    assert scene.redrive() == "COMPLETED: failed charge paid failed ship"
    assert len(scene.keys["charge"]) == 1


def test_a_failure_that_is_recorded_in_a_thread_keeps_the_finished_sibling(scene):
    async def order():
        try:
            await by_raising_the_first_result(map(scene.step_async, ["charge", "courier"]))
        except taskq.StepFailed:
            await asyncio.to_thread(scene.effects.append, "failed")
            raise

    assert scene.start(order, broken={"charge"}) == "DEAD: courier failed"
    assert scene.redrive() == "COMPLETED: courier failed charge"
    assert len(scene.keys["charge"]) == 1


def test_a_step_with_a_fallback_in_a_sibling_is_not_repeated(scene):
    async def send():
        try:
            await scene.step_async("express")
        except taskq.StepFailed:
            await scene.step_async("post")

    async def bill():
        await go.wait_async()
        await scene.step_async("bill")

    async def order():
        await asyncio.gather(send(), bill())

    scene.start(order, broken={"express", "bill"})
    assert scene.wake() == "DEAD: post"
    assert scene.redrive() == "COMPLETED: post bill"


@pytest.mark.parametrize("reads_error", [False, True])
@pytest.mark.parametrize("place", ["main task", "sibling"])
def test_a_step_with_a_fallback_after_asyncio_wait_is_not_repeated(scene, reads_error, place):
    async def fall_back(express):
        await asyncio.wait([express])
        if reads_error:
            express.exception()
        await scene.step_async("post")
        await scene.step_async("bill")

    async def order():
        fallback = fall_back(asyncio.create_task(scene.step_async("express")))
        await (asyncio.create_task(fallback) if place == "sibling" else fallback)

    assert scene.start(order, broken={"express", "bill"}) == "DEAD: post"
    assert scene.redrive() == "COMPLETED: post bill"


def test_a_step_whose_handler_has_woken_a_fallback_is_not_repeated(scene):
    async def send(has_failed):
        try:
            await scene.step_async("express")
        except taskq.StepFailed:
            has_failed.set()

    async def fall_back(has_failed):
        await has_failed.wait()
        await scene.step_async("post")
        await scene.step_async("bill")

    async def order():
        has_failed = asyncio.Event()
        await asyncio.gather(send(has_failed), fall_back(has_failed))

    assert scene.start(order, broken={"express", "bill"}) == "DEAD: post"
    assert scene.redrive() == "COMPLETED: post bill"


@pytest.mark.parametrize("kind", ["step", "child"])
def test_a_bug_before_a_stored_fallback_does_not_repeat_the_failure(scene, kind):
    def order():
        with suppress(taskq.StepFailed, taskq.TaskFailed):
            return scene.step("express") if kind == "step" else scene.child("express").result()
        assert not scene.is_deployed, "a bug"
        scene.step("post")
        return go.wait()

    scene.start(order, broken={"express"})
    assert scene.deploy() == "DEAD: post"
    scene.is_deployed = False
    assert scene.redrive() == "COMPLETED: post"
