"""A workflow stops at a submit that cannot be right, and continues once its code is corrected."""

import asyncio
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.workflows.conftest import deploy, error_of


class Shop:
    """An app whose tasks and steps record their calls."""

    def __init__(self, app: taskq.App) -> None:
        self.calls: list[str] = []
        self.mail = app.task(name="mail")(self._mail)
        self._refund = app.task(name="refund")(lambda: self.calls.append("refund"))

    def _mail(self, name: str) -> None:
        self.calls.append(name)

    def charge(self) -> None:
        taskq.undo(self._refund.spec())
        taskq.step("charge", self.calls.append, "charge")

    def mail_in_pool(self) -> None:
        with ThreadPoolExecutor() as pool:
            pool.submit(self.mail.submit, "ann")  # Nobody looks at the future.
            pool.submit(self.mail.submit, "ann")


@pytest.fixture
def shop(app: taskq.App) -> Shop:
    return Shop(app)


def test_a_submit_in_a_pool_must_move_into_a_step(
    app: taskq.App, broker: Broker, shop: Shop
) -> None:
    @app.workflow(name="order")
    def order() -> None:
        shop.charge()
        shop.mail_in_pool()

    handle = order.submit()
    broker.run(app)
    assert "move the thread or pool into a step" in error_of(handle)
    assert shop.calls == ["charge"]

    @deploy(app, "order")
    def corrected() -> None:
        shop.charge()
        taskq.step("mail", shop.mail_in_pool)

    app.client.redrive([handle.id])
    broker.run(app, replay=True)
    assert handle.result(0) is None
    assert shop.calls == ["charge", "ann", "ann"]


@pytest.mark.parametrize("way", ["task", "client", "many"])
def test_a_submit_in_the_executor_of_the_loop_is_refused(
    app: taskq.App, broker: Broker, shop: Shop, way: str
) -> None:
    submit = {
        "task": lambda: shop.mail.submit("ann"),
        "client": lambda: app.client.submit("default", b'{"args":["ann"]}', name="mail"),
        "many": lambda: app.submit_many([shop.mail.spec("ann")]),
    }[way]

    @app.workflow
    async def order() -> None:
        await asyncio.get_running_loop().run_in_executor(None, submit)

    handle = order.submit()
    broker.run(app)
    assert "in a thread would submit again" in error_of(handle)
    assert shop.calls == []


def test_a_pool_that_a_workflow_has_computed_in_still_submits_for_steps(
    app: taskq.App, broker: Broker, shop: Shop
) -> None:
    with ThreadPoolExecutor(1) as pool:

        @app.workflow
        def order() -> None:
            name = pool.submit(str.lower, "ANN").result()
            taskq.step("mail", lambda: str(pool.submit(shop.mail.submit, name).result().id))

        order.submit()
        broker.run(app, replay=True)
    assert shop.calls == ["ann"]


@pytest.mark.parametrize("way", ["task", "client"])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_submit_in_a_thread_must_move_into_a_step(
    app: taskq.App, broker: Broker, shop: Shop, way: str, is_async: bool
) -> None:
    submit = {
        "task": lambda: shop.mail.submit("ann"),
        "client": lambda: app.client.submit("default", b'{"args":["ann"]}', name="mail"),
    }[way]

    def submit_quietly() -> None:
        with suppress(RuntimeError):
            submit()

    def mail_in_thread() -> None:
        thread = threading.Thread(target=submit_quietly)
        thread.start()
        thread.join()

    async def mail_in_coroutine() -> None:
        mail_in_thread()

    handle = app.workflow(name="order")(mail_in_coroutine if is_async else mail_in_thread).submit()
    broker.run(app)
    assert "move the thread or pool into a step" in error_of(handle)
    assert shop.calls == []

    @deploy(app, "order")
    def corrected() -> None:
        taskq.step("mail", mail_in_thread)

    app.client.redrive([handle.id])
    broker.run(app, replay=True)
    assert handle.result(0) is None
    assert shop.calls == ["ann"]


def test_a_background_thread_that_a_workflow_has_started_submits_for_steps_and_other_callers(
    app: taskq.App, broker: Broker, shop: Shop
) -> None:
    names: queue.Queue[str] = queue.Queue()

    def serve() -> None:
        for _ in range(2):
            try:
                shop.mail.submit(names.get())
            finally:
                names.task_done()

    def mail(name: str) -> None:
        names.put(name)
        names.join()

    @app.workflow
    def order() -> None:
        threading.Thread(target=serve, daemon=True).start()
        taskq.step("mail", mail, "ann")

    handle = order.submit()
    broker.run(app)
    mail("bob")
    broker.run(app)
    assert handle.result(0) is None
    assert shop.calls == ["ann", "bob"]


@pytest.mark.parametrize("has_submitted", [False, True])
def test_a_begun_workflow_with_a_misspelt_lane_repeats_nothing(
    app: taskq.App, broker: Broker, shop: Shop, has_submitted: bool
) -> None:
    def define_sync(lane: str | None) -> None:
        app._tasks.pop("sync", None)
        app.task(name="sync", lane=lane)(lambda **fields: shop.calls.append("sync"))

    @app.workflow(max_retries=0)
    def order() -> Any:
        shop.charge()
        taskq.sleep("before", 60)
        taskq.gather("syncs", [app.by_name("sync").spec(tenant="north")])
        taskq.sleep("after", 60)

    def pass_a_minute() -> None:
        broker.advance(60)
        broker.run(app)

    define_sync(lane=None)  # Earlier releases gave such a call no lane.
    handle = order.submit()
    broker.run(app)
    if has_submitted:
        pass_a_minute()
    define_sync(lane="tennant")
    pass_a_minute()
    assert "lane: this call has no argument 'tennant'" in error_of(handle)

    define_sync(lane="tenant")
    app.client.redrive([handle.id])
    pass_a_minute()
    pass_a_minute()
    assert handle.result(0) is None
    assert shop.calls == ["charge", "sync"]
