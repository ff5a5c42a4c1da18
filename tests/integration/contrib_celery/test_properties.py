"""Properties of queues where taskq differs from RabbitMQ, or where a process is killed."""

import subprocess
import sys
from typing import Any

import pytest
from kombu import Exchange, Queue

from taskq import Client, warning
from tests.integration.contrib_celery.programs import make_app
from tests.waiting import until


@pytest.mark.parametrize(
    ("named", "queue", "exchange"),
    [
        ("durable", {"durable": False}, {}),
        ("x-max-length", {"max_length": 5}, {}),
        ("x-max-length-bytes", {"max_length_bytes": 5}, {}),
        ("x-message-ttl", {"queue_arguments": {"x-message-ttl": 0}}, {}),
        ("x-queue-type", {"queue_arguments": {"x-queue-type": "stream"}}, {}),
        ("x-dead-letter-routing-key", {"queue_arguments": {"x-dead-letter-routing-key": "a"}}, {}),
        ("x-unheard-of", {"queue_arguments": {"x-unheard-of": 1}}, {}),
        ("x-match", {"binding_arguments": {"x-match": "all"}}, {}),
        ("x-priority", {"consumer_arguments": {"x-priority": 1}}, {}),
        ("durable", {}, {"durable": False}),
        ("auto_delete", {}, {"auto_delete": True}),
        ("x-unheard-of", {}, {"arguments": {"x-unheard-of": 1}}),
    ],
)
def test_a_property_without_effect_is_named_once(
    connection: Any, prefix: str, caplog: Any, named: str, queue: Any, exchange: Any
) -> None:
    for _ in range(2):
        with connection.Consumer(Queue(prefix, Exchange(prefix, **exchange), **queue)):
            pass
    (warning,) = caplog.messages
    assert named in warning
    assert prefix in warning


def test_what_celery_declares_itself_gives_no_warning(app: Any, caplog: Any) -> None:

    warning._warned.clear()
    app.conf.task_default_queue_type = "quorum"
    app.send_task("a")
    app.control.ping(timeout=0)
    with app.connection_for_read() as connection:
        app.events.Receiver(connection).queue(connection).declare()
        app.control.mailbox.get_queue("worker")(connection).declare()
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("name", "value"), [("x-expires", 0), ("x-message-ttl", "5"), ("x-dead-letter-exchange", 1)]
)
def test_an_invalid_property_is_named(connection: Any, name: str, value: Any) -> None:
    with pytest.raises(ValueError, match=name):
        Queue("a", queue_arguments={name: value})(connection).declare()


def test_a_declaration_that_differs_replaces_the_first(
    connection: Any, prefix: str, caplog: Any
) -> None:
    for seconds in (600, 0.01):
        Queue(prefix, message_ttl=seconds)(connection).declare()
    assert "x-message-ttl" in caplog.text
    connection.Producer().publish("a", routing_key=prefix)
    until(lambda: not Queue(prefix)(connection).queue_declare(passive=True).message_count)


def test_a_rejected_message_that_no_queue_gets_is_a_dead_letter(
    connection: Any, client: Client, prefix: str
) -> None:
    queue = Queue("a", queue_arguments={"x-dead-letter-exchange": "nowhere"})(connection)
    queue.declare()
    connection.Producer().publish("a", routing_key="a")
    queue.get().reject()
    until(lambda: list(client.tasks(queue=f"{prefix}.a", state="dead")))


def waiting(client: Client, prefix: str) -> int:
    return sum(one.ready + one.leased for one in client.queues() if one.name.startswith(prefix))


def test_unread_results_go_with_their_queue(url: str, client: Client, prefix: str) -> None:
    from celery.app.task import Context

    with make_app(url) as caller:
        caller.conf.update(result_backend="rpc://", result_expires=1)
        request = Context(reply_to=caller.backend.oid, correlation_id="id")
        caller.backend.binding(caller.producer_pool.acquire().connection).declare()
        caller.backend.store_result("id", 1, "SUCCESS", request=request)
        until(lambda: not waiting(client, prefix))
        until(lambda: b'"ended": true' in next(client.maps[f"{prefix}.celery.queues"].pairs())[1])
        caller.backend.store_result("id", 2, "SUCCESS", request=request)
        assert not waiting(client, prefix)


KILLED = """
import os, sys
import taskq.contrib.celery
from kombu import Connection, Exchange, Queue
connection = Connection(sys.argv[1])
queues = [
    Queue("exclusive", Exchange("all", "fanout"), exclusive=True),
    Queue("auto_delete", Exchange("all", "fanout"), auto_delete=True),
    Queue("expires", Exchange("all", "fanout"), expires=1),
]
connection.Consumer(queues).consume()
connection.Producer().publish("a", exchange="all")
print("sent", flush=True)
sys.stdin.read()
os._exit(0)
"""


@pytest.mark.slow
def test_the_queues_of_a_killed_program_are_ended_by_another(
    url: str, connection: Any, client: Client, prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("taskq.contrib.celery.upkeep.ROUND_SECONDS", 0.2)
    command = [sys.executable, "-c", KILLED, f"{url}?lease=3"]
    upkeep, bindings = (client.maps[f"{prefix}.celery.{one}"] for one in ("upkeep", "exchange.all"))
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program,
        connection.Consumer(Queue("other")),
    ):
        assert program.stdout.readline() == b"sent\n"
        for _ in range(20):  # sweeps for longer than a lease
            until(lambda: upkeep.delete("sweep"))
        assert waiting(client, prefix) == 3
        program.stdin.close()
        until(lambda: upkeep.delete("sweep") and not list(bindings.pairs()))
    assert not waiting(client, prefix)
