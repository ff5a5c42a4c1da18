"""A plain redrive retries all that has failed, with the same idempotency keys."""

import asyncio
from contextlib import suppress
from uuid import UUID

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.workflows.shop import Shop


@pytest.fixture
def shop(app, broker):
    return Shop(app, broker)


async def by_gather(handles):
    await asyncio.gather(*handles)


async def by_task_group(handles):
    async with asyncio.TaskGroup() as group:
        for handle in handles:
            group.create_task(handle.result())


async def one_by_one(handles):
    for handle in handles:
        await handle


@pytest.mark.parametrize("await_all", [by_gather, by_task_group, one_by_one])
def test_one_redrive_retries_every_failed_child(shop, app, await_all):
    @app.workflow
    async def batches():
        await await_all([await shop.do.submit_async(name) for name in "abcd"])

    shop.broken = set("abd")
    handle = batches.submit()
    assert shop.play(handle) == "DEAD: c"
    assert handle.status().redrive_from == ""
    assert shop.redrive(handle) == "COMPLETED: c a b d"


def test_a_child_whose_failure_was_handled_is_not_retried(shop, app):
    @app.workflow
    def delivery():
        with suppress(taskq.TaskFailed):
            shop.do.submit("express").result()
        shop.do.submit("post").result()

    shop.broken = {"express", "post"}
    handle = delivery.submit()
    shop.play(handle)
    assert shop.redrive(handle) == "COMPLETED: post"


def test_the_status_names_the_step_if_a_redrive_would_only_raise_its_error(shop, app):
    @app.workflow
    def job():
        try:
            shop.do.options(step="copy").submit("copy").result()
        except taskq.TaskFailed:
            taskq.step("report", shop.call, "report")
            raise

    shop.broken = {"copy"}
    handle = job.submit()
    assert shop.play(handle) == shop.redrive(handle) == "DEAD: report"
    assert handle.status().redrive_from == "copy"


@pytest.mark.parametrize("place", ["step", "child", "step of a child"])
def test_only_a_redrive_from_a_step_changes_the_key(shop, app, place):
    @app.workflow(max_retries=1)
    def renewal(place):
        if place == "step":
            return taskq.step("charge", shop.call, "charge")
        child = shop.do.submit("charge") if place == "child" else renewal.submit("step")
        return child.result()

    shop.broken = {"charge"}
    handle = renewal.submit(place)
    shop.play(handle)
    app.client.redrive([handle.id])
    assert shop.play(handle) == "DEAD:"
    assert len(shop.keys) > len(shop.keys_of("charge")) == 1
    app.client.steps.redrive(handle.id)
    shop.play(handle)
    assert len(shop.keys_of("charge")) == 2


def test_a_child_that_is_made_again_from_the_same_state_has_the_same_key():
    keys = set()
    for _ in range(2):  # as before and after a restore
        with taskq.testing.Broker() as broker, taskq.App(broker.url) as app:
            shop = Shop(app, broker)
            parent = app.workflow(name="parent")(lambda do=shop.do: do.submit("ship").result())
            shop.play(parent.options(task_id=bytes(range(16))).submit())
            keys |= shop.keys_of("ship")
    assert len(keys) == 1


@pytest.mark.parametrize("bound", [1, 2])
@pytest.mark.parametrize("kind", ["child", "step"])
@pytest.mark.parametrize("joins", ["gather", "TaskGroup"])
def test_a_sibling_that_gets_the_semaphore_has_not_acted_on_the_error(
    shop, app, bound, kind, joins
):
    @app.workflow(max_retries=0)
    async def snapshot():
        semaphore = asyncio.Semaphore(bound)

        async def copy(table):
            async with semaphore:
                if kind == "step":
                    await taskq.step_async(table, shop.call, table)
                else:
                    await (await shop.do.options(step=table).submit_async(table))

        if joins == "gather":
            await asyncio.gather(*map(copy, "abcdef"))
            return
        async with asyncio.TaskGroup() as group:
            for table in "abcdef":
                group.create_task(copy(table))

    shop.broken = {"a"}
    handle = snapshot.submit()
    assert shop.play(handle).startswith("DEAD")
    assert shop.redrive(handle).startswith("COMPLETED")
    assert sorted(shop.effects) == list("abcdef")


def test_tasks_that_begin_after_an_error_have_acted_on_it(shop, app):
    @app.workflow(max_retries=0)
    async def trip():
        booking = taskq.step_async("book", shop.call, "book")
        (error,) = await asyncio.gather(booking, return_exceptions=True)
        await asyncio.gather(taskq.step_async("refund", shop.call, "refund"))
        raise error

    shop.broken = {"book"}
    handle = trip.submit()
    shop.play(handle)
    assert shop.redrive(handle) == "DEAD: refund"


def test_the_keys_of_gathered_children_and_undos_do_not_depend_on_their_order():
    def keys_for(customers):
        with Broker() as broker, taskq.App(broker.url) as app:
            shop = Shop(app, broker)

            @app.workflow
            def billing():
                for customer in customers:
                    taskq.undo(shop.do.spec(f"refund {customer}"))
                taskq.gather("fees", [shop.do.spec(customer) for customer in customers])
                taskq.rollback()

            shop.play(billing.options(task_id=UUID(int=17)).submit())
            return sorted(shop.keys)

    keys = keys_for(["ann", "bob", "ann"])
    assert keys == keys_for(["bob", "ann", "ann"])
    assert len({key for _, key in keys}) == 6
