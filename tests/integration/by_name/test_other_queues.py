"""A submit by name gets its function's options outside the decorator's queue, and stays there."""

import pytest

import taskq
from taskq.limits import HIDE_ARGS_HEADER
from tests.integration.gateway.page.orders import working
from tests.integration.gateway.rest_node import rest_node
from tests.waiting import until


def define_charge(app):
    @app.task(name="charge", queue="bank", unique=True, hide_args=True, max_retries=10)
    def charge(card):
        return "paid"


def assert_has_options(status, queue):
    assert status.queue == queue
    assert status.max_retries == 10
    assert HIDE_ARGS_HEADER in status.headers


def test_the_test_broker_runs_the_task_once_with_its_options(broker, billing, shop):
    define_charge(billing)
    broker.run(billing)

    handle = shop.submit("charge", "4242")

    assert_has_options(handle.status(), "billing")
    assert shop.submit("charge", "4242").id == handle.id
    broker.run(billing)
    assert handle.result() == "paid"


@pytest.mark.slow
def test_a_node_gives_the_options_in_each_queue_that_the_app_serves(tmp_path):
    with rest_node(tmp_path, {}) as (node, rest):
        url = f"taskq://{node.addresses()['broker']}"
        with taskq.App(url, queue="shop") as app, taskq.App(url, queue="shop") as backoffice:
            define_charge(app)
            app.task(name="mail")(lambda: None)
            with working(app, queues=["shop", "urgent"]):
                until(lambda: rest.get("/v1/queues/urgent/functions/charge").is_success)
                for queue in ("shop", "urgent"):
                    handle = backoffice.by_name("charge").options(queue=queue).submit("4242")

                    assert handle.result(timeout=60) == "paid"
                    assert_has_options(handle.status(), queue)
