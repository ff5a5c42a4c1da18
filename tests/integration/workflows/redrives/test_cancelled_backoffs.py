"""A step that was cancelled while it waited for a retry stays cancelled after a redrive."""

import asyncio

import pytest

import taskq
from tests.integration.workflows.conftest import state_of

RETRIES = {"max_retries": 5, "backoff": 60}


class Shop:
    """Charges always fail, and so does the first refund. `calls` lists both."""

    def __init__(self):
        self.calls = []

    def charge(self):
        self.calls.append("charge")
        raise ConnectionError

    def refund(self):
        self.calls.append("refund")
        if self.calls.count("refund") == 1:
            raise taskq.NoRetry("the bank is closed")


def redrive(app, handle):
    assert app.client.redrive([handle.id]) == [None]


def redrive_from_refund(app, handle):
    app.client.steps.redrive(handle.id, from_step="refund")


@pytest.mark.parametrize("run_again", [redrive, redrive_from_refund])
@pytest.mark.parametrize("failure_count", [1, 2])
def test_the_same_branch_receives_the_cancellation(app, broker, work, run_again, failure_count):
    shop, cancelled = Shop(), set()

    async def pay():
        try:
            await taskq.step_async.options(**RETRIES)("charge", shop.charge)
        except taskq.CancelRequested:
            cancelled.add("pay")
            await taskq.step_async("refund", shop.refund)

    async def remind():
        await taskq.sleep_async("first reminder", 30)
        try:
            await taskq.sleep_async("second reminder", 3600)
        except taskq.CancelRequested:
            cancelled.add("remind")

    @app.workflow(max_retries=0)
    async def order():
        await asyncio.gather(pay(), remind())

    handle = order.submit()
    work()
    broker.advance(31)
    work()
    while len(shop.calls) < failure_count:
        broker.advance(31)
        work()
    handle.cancel()
    work()
    assert (state_of(handle), cancelled) == ("DEAD", {"pay"})

    run_again(app, handle)
    work()
    assert cancelled == {"pay"}
    assert shop.calls == ["charge"] * failure_count + ["refund", "refund"]


def test_a_plain_workflow_receives_it_at_the_same_step(app, work):
    shop = Shop()

    @app.workflow(max_retries=0)
    def order():
        try:
            taskq.step.options(**RETRIES)("charge", shop.charge)
        except taskq.CancelRequested:
            taskq.step("refund", shop.refund)
            raise

    handle = order.submit()
    work()
    handle.cancel()
    work()
    assert state_of(handle) == "DEAD"

    redrive(app, handle)
    work()
    assert (state_of(handle), shop.calls) == ("CANCELLED", ["charge", "refund", "refund"])
