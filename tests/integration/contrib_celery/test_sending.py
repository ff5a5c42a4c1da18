"""`delay()` either stores its task or raises, and raises as soon as the settings say."""

import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from kombu import Exchange, Queue
from kombu.common import Broadcast
from kombu.exceptions import OperationalError

from chaos.live.node import LiveNode
from taskq import App, Client, TaskFailed, TaskqError, step
from taskq.testing import Broker
from tests.integration.contrib_celery.programs import PATIENCE, make_app
from tests.nodes import bring_up, serving_node
from tests.waiting import until

JOBS = {"queue": "jobs", "routing_key": "job.mail"}


def with_jobs(app: Any, **properties: Any) -> Any:
    app.conf.task_queues = [Queue("jobs", Exchange("jobs", "topic"), "job.#", **properties)]
    return app.conf.task_queues[0]


def taken(connection: Any) -> list[str]:
    messages = iter(lambda: connection.default_channel.basic_get("jobs", no_ack=True), None)
    return [message.headers["task"] for message in messages]


@pytest.mark.parametrize("protocol", [1, 2])
def test_a_task_that_no_queue_gets_raises(app: Any, protocol: int) -> None:
    with_jobs(app)
    app.conf.task_protocol = protocol
    with pytest.raises(OperationalError, match="exchange 'jobs' with routing key 'typo'"):
        app.send_task("a", queue="jobs", routing_key="typo")


def test_it_may_be_dropped_with_a_warning(url: str, caplog: Any) -> None:
    with make_app(f"{url}?unroutable=warn") as app:
        with_jobs(app)
        app.send_task("a", queue="jobs", routing_key="typo")
    assert "task a was dropped" in caplog.text


@pytest.mark.parametrize("way", ["settings", "queue", "exchange", "type", "declared elsewhere"])
def test_a_broadcast_needs_no_listener(app: Any, connection: Any, way: str, caplog: Any) -> None:
    name = f"caches.{way[0]}"
    route: dict[str, Any] = {"exchange": name, "routing_key": "all"}
    if way == "settings":
        app.amqp.queues.add(Broadcast(name))
        route["queue"] = name
    elif way == "queue":
        route = {"queue": Broadcast(name)}
    elif way == "exchange":
        route["exchange"] = Exchange(name, "fanout")
    elif way == "type":
        route["exchange_type"] = "fanout"
    else:
        Exchange(name, "fanout")(connection).declare()
    app.send_task("a", **route)
    assert "task a was dropped" in caplog.text


def test_a_broadcast_raises_if_the_url_says_so(url: str) -> None:
    with make_app(f"{url}?unroutable=error") as app, pytest.raises(OperationalError):
        app.send_task("a", queue=Broadcast("caches"))


def test_a_workflow_may_send_a_task_only_in_a_step() -> None:
    with Broker() as broker, App(broker.url) as workflows, make_app(broker.url) as celery:

        @workflows.workflow
        def order() -> None:
            step("send", lambda: celery.send_task("in a step").id)
            celery.send_task("outside")

        handle = order.submit()
        broker.run(workflows)
        with pytest.raises(TaskFailed, match="would submit again"):
            handle.result(timeout=0)
        assert [task.name for task in broker.client().tasks(queue="celery")] == ["in a step"]


def test_a_misspelled_exchange_raises(app: Any) -> None:
    with pytest.raises(OperationalError, match="exchange 'jbos'"):
        app.send_task("a", exchange="jbos", routing_key=app.conf.task_default_routing_key)


def test_a_sender_declares_a_deleted_queue_again(app: Any, connection: Any) -> None:
    queue = with_jobs(app)
    app.send_task("before", **JOBS)
    assert queue(connection).delete() == 1
    app.send_task("after", **JOBS)
    assert taken(connection) == ["after"]


@pytest.mark.parametrize("kind", ["direct", "topic"])
def test_a_sender_declares_an_expired_queue_again(kind: str) -> None:
    with Broker() as broker, make_app(broker.url) as app, app.connection_for_read() as connection:
        app.conf.task_queues = [Queue("jobs", Exchange("jobs", kind), "job", expires=3600)]
        app.send_task("before", queue="jobs")
        broker.advance(3601)
        app.send_task("after", queue="jobs")
        assert taken(connection) == ["after"]


@pytest.mark.slow
def test_senders_and_consumers_bind_again_in_an_empty_cluster(tmp_path: Path) -> None:
    with serving_node(tmp_path) as node, make_app(node.url) as app, ExitStack() as stack:
        with_jobs(app)
        reader, got = stack.enter_context(app.connection_for_read()), []
        audit = Queue("audit", Exchange("jobs", "topic"), "#", auto_delete=True)
        stack.enter_context(reader.Consumer(audit, on_message=got.append, prefetch_count=9))
        app.send_task("before", **JOBS)
        reader.drain_events(timeout=PATIENCE)
        node.kill()
        shutil.rmtree(node.folder)
        bring_up(node)
        with app.connection_for_read() as other, Client(node.url) as client:
            # The consumer's binding matches, too, so the sender cannot tell by the lack of any.
            until(lambda: list(client.maps["celery.exchange.jobs"].pairs()))
            app.send_task("after", **JOBS)
            assert taken(other) == ["after"]
        reader.drain_events(timeout=PATIENCE)
        assert [message.headers["task"] for message in got] == ["before", "after"]


@pytest.fixture
def frail(tmp_path: Path) -> Iterator[LiveNode]:
    with serving_node(tmp_path) as made:
        yield made


def task(app: Any, **options: Any) -> Any:
    return app.send_task("a", **options)


def chord(app: Any) -> Any:
    from celery import chord

    return chord([app.signature("a")], app.signature("b"), app=app).delay()


AT_ONCE = {"task_publish_retry": False, "broker_connection_timeout": 0.3}
BRIEF = {"broker_connection_timeout": 0.3}
NO_RETRIES = {"max_retries": 0, "socket_timeout": 0.3, "socket_connect_timeout": 0.3}
FAILING_FAST: dict[str, tuple[dict[str, Any], Callable[[Any], Any]]] = {
    "task_publish_retry": (AT_ONCE, task),
    "retry": (BRIEF, lambda app: task(app, retry=False)),
    "retry_policy": (BRIEF, lambda app: task(app, retry_policy={"max_retries": 1})),
    "broker_connection_timeout": (BRIEF, task),
    "transport options": ({"broker_transport_options": NO_RETRIES}, task),
    "rpc": ({**AT_ONCE, "result_backend": "rpc://"}, task),
    "events": ({**AT_ONCE, "task_send_sent_event": True}, task),
    "chord": (AT_ONCE, chord),
    "result": (
        {"result_backend_transport_options": {"retry_policy": {"timeout": 0.3}}},
        lambda app: app.AsyncResult("a").state,
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_the_usual_settings_make_a_call_fail_fast(frail: LiveNode, fault: str) -> None:
    """Without the settings each call takes 4 s or more."""
    with ExitStack() as stack:
        calls = {}
        for number, (name, (settings, call)) in enumerate(FAILING_FAST.items()):
            app = stack.enter_context(make_app(f"{frail.url}/{number}"))
            app.conf.update(settings)
            until(lambda app=app, call=call: succeeds(call, app))
            calls[name] = call, app
        getattr(frail, fault)()
        seconds = {}
        for name, (call, app) in calls.items():
            began = time.monotonic()
            assert not succeeds(call, app)
            seconds[name] = time.monotonic() - began
    assert {name: took for name, took in seconds.items() if took > 3.9} == {}


def succeeds(call: Callable[[Any], Any], app: Any) -> bool:
    try:
        call(app)
    except OperationalError, TaskqError:
        return False
    return True


@pytest.mark.slow
def test_a_full_cluster_fails_as_fast(tmp_path: Path) -> None:
    with (
        serving_node(tmp_path, {"broker.queue_depth_threshold": 1}) as node,
        make_app(node.url) as app,
    ):
        task(app)
        began = time.monotonic()
        with pytest.raises(OperationalError, match="QUEUE_FULL"):
            task(app, retry=False, timeout=0.9)
        assert time.monotonic() - began < 3.9
