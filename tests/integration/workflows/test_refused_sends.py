"""Sends and asks of workflows that are refused for now."""

import asyncio

import pytest

import taskq
from tests.integration.workflows.conftest import error_of, state_of

pytestmark = pytest.mark.lengthy

added = taskq.Signal("added", int, answer=int)


class Shop:
    """Carts in a queue that is paused, and whose cap is reached."""

    def __init__(self, app, broker):
        self.app = app
        self.broker = broker
        self.received = []
        self.is_broken = False

        @app.workflow(name="cart", queue="carts", unique=["name"], max_retries=0)
        def cart(name):
            for item in added.each():
                if self.is_broken:
                    raise ValueError
                taskq.step("note", self.received.append, item)
                added.answer(item)

        self.cart = cart
        app.client.create_queue("carts", max_waiting=1)
        app.client.pause_queue("carts")
        self.first = cart.submit("first")

    def open(self):
        self.app.client.resume_queue("carts")

    def run(self, rounds=6):
        for _ in range(rounds):
            self.broker.run(self.app)
            self.broker.advance(30)
        self.broker.run(self.app)


@pytest.fixture
def shop(app, broker):
    return Shop(app, broker)


@pytest.mark.parametrize("max_retries", [0, 2])
@pytest.mark.parametrize("verb", ["send", "ask"])
def test_it_waits_without_an_attempt(app, shop, verb, max_retries):
    @app.workflow(max_retries=max_retries)
    def order():
        return getattr(added, verb)(shop.cart.spec("ann"), 7, start=True)

    handle = order.submit()
    for rounds in (0, 5):
        shop.run(rounds)
        status = handle.status()
        assert (status.waits.code, list(status.attempts)) == ("suspended", [])
        assert "max_waiting" in status.waits.text
    step_count = app.client.steps.read(handle.id).count
    shop.run(3)
    assert app.client.steps.read(handle.id).count == step_count
    shop.open()
    shop.run(2)
    assert handle.result(timeout=0) == (7 if verb == "ask" else True)
    assert shop.received == [7]


@pytest.mark.parametrize(("opens", "result"), [(False, "QueueFull"), (True, "sent")])
def test_a_workflow_that_catches_it_gets_it_after_its_retries(app, shop, opens, result):
    @app.workflow(max_retries=2)
    def order():
        try:
            added.send(shop.cart.spec("ann"), 7, start=True)
        except taskq.StepFailed as error:
            return error.type
        return "sent"

    handle = order.submit()
    shop.run(0)
    if opens:
        shop.open()
    shop.run(3)
    assert handle.result(timeout=0) == result


def test_a_workflow_that_has_acted_on_it_fails(app, shop):
    @app.workflow(max_retries=0)
    def order():
        try:
            added.send(shop.cart.spec("ann"), 7, start=True)
        except taskq.StepFailed:
            taskq.step("refund", str)
            raise

    handle = order.submit()
    shop.run(1)
    assert "QueueFull" in error_of(handle)


def test_a_workflow_that_keeps_a_slot_exceeds_the_cap(app, shop):
    @app.workflow(max_retries=0, lane="name", lane_concurrency=1, until_end=True)
    def order(name):
        return added.send(shop.cart.spec(name), 7, start=True)

    handle = order.submit("ann")
    shop.run(1)
    assert handle.result(timeout=0) is True


def test_branches_wait_and_each_sends_once(app, shop):
    @app.workflow(max_retries=0)
    async def order():
        sends = [added.send_async(shop.cart.spec(str(item)), item, start=True) for item in (1, 2)]
        await asyncio.gather(*sends, taskq.step_async("other", shop.received.append, 0))

    handle = order.submit()
    shop.run(4)
    assert "max_waiting" in handle.status().waits.text
    shop.open()
    shop.run(3)
    assert state_of(handle) == "COMPLETED"
    assert sorted(shop.received) == [0, 1, 2]


def test_no_undo_runs_until_it_is_cancelled(app, shop):
    @app.task
    def refund():
        shop.received.append("refund")

    @app.workflow(max_retries=0)
    def order():
        taskq.undo(refund.spec())
        added.send(shop.cart.spec("ann"), 7, start=True)

    handle = order.submit()
    shop.run(2)
    assert shop.received == []
    handle.cancel()
    shop.run(0)
    assert (state_of(handle), shop.received) == ("CANCELLED", ["refund"])


def test_an_ask_keeps_its_timeout(app, shop):
    @app.workflow(max_retries=0)
    def order():
        return added.ask(shop.cart.spec("ann"), 7, start=True, timeout=70)

    handle = order.submit()
    shop.run(3)
    assert "timed out" in error_of(handle)
    shop.open()
    app.client.redrive([handle.id])
    shop.run(1)
    assert handle.result(timeout=0) == 7


def test_it_waits_for_the_redrive_of_a_dead_receiver(app, shop):
    @app.workflow(max_retries=0)
    def order():
        return added.ask(shop.cart.spec("first"), 7)

    shop.open()
    shop.is_broken = True
    added.send(shop.first, 1)
    shop.run(0)
    handle = order.submit()
    shop.run(2)
    assert "is dead" in handle.status().waits.text
    shop.is_broken = False
    app.client.redrive([shop.first.id])
    shop.run(1)
    assert handle.result(timeout=0) == 7


@pytest.mark.parametrize("is_child", [False, True])
def test_only_its_own_dead_child_is_not_waited_for(app, shop, is_child):
    @app.workflow(max_retries=0)
    def broken():
        raise ValueError

    @app.workflow(max_retries=0)
    def order(task_id):
        receiver = task_id or broken.submit()
        taskq.sleep("until it has died", 1)
        added.send(receiver, 7)

    handle = order.submit(None if is_child else str(broken.submit().id))
    shop.run(3)
    assert state_of(handle) == ("DEAD" if is_child else "SCHEDULED")


def test_a_send_in_the_background_waits_although_other_steps_have_followed(app, shop):
    @app.workflow(max_retries=0)
    async def order():
        sending = asyncio.create_task(added.send_async(shop.cart.spec("ann"), 7, start=True))
        await taskq.sleep_async("cool off", 5)
        await taskq.step_async("ship", int)
        return await sending

    handle = order.submit()
    shop.run(3)
    assert "max_waiting" in handle.status().waits.text
    shop.open()
    shop.run(2)
    assert handle.result(timeout=0) is True
    assert shop.received == [7]


def test_a_parent_gets_the_failure_of_a_child_whose_receiver_is_dead(app, shop):
    @app.workflow(max_retries=1)
    def bill(name):
        return added.send(shop.cart.spec(name), 7, start=True)

    @app.workflow
    def billing():
        outcomes = taskq.gather("bills", [bill.spec("first"), bill.spec("ann")], errors="return")
        return [outcome is True for outcome in outcomes]

    shop.is_broken = True
    added.send(shop.first, 1)
    shop.open()
    shop.run(0)
    shop.is_broken = False
    handle = billing.submit()
    shop.run(3)
    assert handle.result(timeout=0) == [False, True]
