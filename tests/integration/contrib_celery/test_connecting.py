"""How long a task waits to connect: long on its app's connections, and as it says on its own."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import kombu
import kombu.pools
import pytest
from kombu.exceptions import OperationalError

from tests.integration.contrib_celery.programs import PATIENCE, make_app
from tests.nodes import bring_up, serving_node
from tests.waiting import until

TIMEOUT = 0.05
NO_RETRIES = {"max_retries": 0}
AT_ONCE = {
    "broker_connection_timeout": TIMEOUT,
    "broker_transport_options": NO_RETRIES,
    "task_publish_retry": False,
}


@pytest.fixture
def in_worker(monkeypatch):
    monkeypatch.setattr("taskq.contrib.celery.internals.is_worker", lambda: True)


@pytest.fixture
def unreachable():
    """A URL whose port is ours, and refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"taskq://127.0.0.1:{reserved.getsockname()[1]}"


def outer_task(app, function):
    @app.task(name=f"outer.{function.__name__}", shared=False, ignore_result=True)
    def outer():
        function()

    return outer


def run_as_task(app, function):
    outer_task(app, function).apply(throw=True)


def with_kombu(app, url):
    with kombu.Connection(url, connect_timeout=TIMEOUT) as connection:
        connection.ensure_connection(max_retries=0)


def with_the_settings_of_the_app(app, url):
    with app.connection_for_read() as connection:
        connection.ensure_connection(max_retries=0)


def with_a_connection_to_send_on(app, url):
    with app.connection_for_write(connect_timeout=TIMEOUT) as connection:
        app.send_task("inner", connection=connection, ignore_result=True)


def with_a_pool_of_its_own(app, url):
    own = kombu.Connection(f"{url}/own", connect_timeout=TIMEOUT, transport_options=NO_RETRIES)
    with kombu.pools.producers[own].acquire() as producer:
        producer.publish("text", routing_key="inner")


def with_another_app(app, url):
    with make_app(f"{url}/other") as other:
        other.conf.update(AT_ONCE)
        other.send_task("inner", ignore_result=True)


def with_a_health_check(app, url):
    with app.connection_or_acquire() as connection:
        connection.ensure_connection(max_retries=0)


@pytest.mark.usefixtures("in_worker")
@pytest.mark.parametrize(
    "connect",
    [
        with_kombu,
        with_the_settings_of_the_app,
        with_a_connection_to_send_on,
        with_a_pool_of_its_own,
        with_another_app,
        with_a_health_check,
    ],
)
def test_a_connection_that_a_task_opens_keeps_its_timeout(connect, unreachable):
    with make_app(unreachable) as app:
        app.conf.update(AT_ONCE)
        with pytest.raises(OperationalError, match=f"within {TIMEOUT} s"):
            run_as_task(app, lambda: connect(app, unreachable))


@pytest.mark.slow
def test_a_real_worker_keeps_the_timeout_too(programs, url, app, unreachable):
    programs.start(url, "worker -c 1 --without-mingle --without-gossip")
    assert app.send_task("shop.can_connect", [unreachable]).get(PATIENCE) is False


@pytest.mark.slow
@pytest.mark.usefixtures("in_worker")
@pytest.mark.parametrize("pool_limit", [10, 0])
def test_the_first_send_of_a_pool_process_outlasts_an_outage(tmp_path, pool_limit, monkeypatch):
    monkeypatch.setattr("kombu.pools._limit", [pool_limit])
    is_sending = threading.Event()

    def send():
        is_sending.set()
        app.send_task("inner", ignore_result=True)

    with serving_node(tmp_path) as node, make_app(node.url) as app, ThreadPoolExecutor() as pool:
        app.conf.update(AT_ONCE, broker_pool_limit=pool_limit)
        node.kill()
        sent = pool.submit(run_as_task, app, send)
        assert is_sending.wait(PATIENCE)
        bring_up(node)  # which takes much longer than the time-out
        sent.result(PATIENCE)


@pytest.mark.slow
@pytest.mark.usefixtures("in_worker")
def test_a_task_keeps_its_message_and_its_result_through_a_long_outage(
    tmp_path, monkeypatch, caplog
):
    def send():
        app.send_task("inner", ignore_result=True)

    def store():
        app.backend.mark_as_done("id", 42)

    def waiting_threads():
        return {record.thread for record in caplog.records if "keeps waiting" in record.message}

    with serving_node(tmp_path) as node, make_app(node.url) as app, ThreadPoolExecutor() as pool:
        tasks = [outer_task(app, send), outer_task(app, store)]
        tasks[0].apply(throw=True)  # opens the connection
        node.kill()
        with monkeypatch.context() as patch:
            patch.setattr("taskq.contrib.celery.location.WORKER_TIMEOUT_SECONDS", TIMEOUT)
            runs = [pool.submit(task.apply, throw=True) for task in tasks]
            try:
                until(lambda: len(waiting_threads()) == 2, within_secs=PATIENCE)
            finally:
                patch.undo()
                bring_up(node)
        for run in runs:
            run.result(PATIENCE)
        assert app.AsyncResult("id").result == 42
        with app.connection_for_read() as connection:
            assert connection.default_channel.queue_declare("celery").message_count == 2
