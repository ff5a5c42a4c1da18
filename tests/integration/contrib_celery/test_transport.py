"""The transport through kombu's own classes."""

import json
import random
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from taskq import Client
from taskq.testing import Broker
from tests.integration.contrib_celery.programs import PATIENCE, make_app
from tests.nodes import serving_node
from tests.waiting import until


def take(connection: Any, queue: str = "celery") -> list[Any]:
    return list(iter(lambda: connection.default_channel.basic_get(queue), None))


def names(messages: list[Any]) -> str:
    return "".join(message.headers["task"] for message in messages)


@pytest.mark.parametrize(
    ("query", "options", "order"),
    [("", {}, "bdac"), ("?priorities=redis", {}, "cabd"), ("", {"priority_steps": [0]}, "cabd")],
)
def test_priorities(url: str, query: str, options: dict[str, Any], order: str) -> None:
    with make_app(url + query) as app:
        app.conf.broker_transport_options = options
        for name, priority in zip("abcd", (4, 5, None, 5), strict=True):
            app.send_task(name, priority=priority)
        with app.connection_for_read() as connection:
            assert names(take(connection)) == order


def test_eta_waits_in_the_broker_and_heartbeats_outlast_the_lease() -> None:
    with (
        Broker() as broker,
        make_app(f"{broker.url}?lease=1") as app,
        app.connection_for_read() as connection,
    ):
        client = broker.client()
        app.send_task("a", eta=broker.now + timedelta(days=30))
        assert take(connection) == []
        broker.advance(timedelta(days=30))
        (message,) = take(connection)
        for _ in range(4):
            broker.advance(0.3)
            until(lambda: client.workers()[0].seen == 0)
        assert take(connection) == []
        broker.advance(5)
        (again,) = take(connection)
        assert [one.delivery_info["redelivered"] for one in (message, again)] == [False, True]


def test_an_operator_finds_a_delayed_task_and_runs_it_now() -> None:
    with Broker() as broker, make_app(broker.url) as app, app.connection_for_read() as connection:
        client, eta = broker.client(), broker.now + timedelta(days=30)
        sent = app.send_task("a", (4711,), {"who": "Müller"}, eta=eta)
        app.send_task("b", ("pin",), eta=eta, argsrepr="(***,)")
        assert {one.args for one in client.search()} == {"4711, who='Müller'", "***"}
        assert [client.count(text=one).count for one in ("origin", "chord", "pin")] == [0, 0, 1]
        assert client.actions.run_now(text="4711, who='müller'").done == 1
        (early,) = take(connection)
        assert datetime.fromisoformat(early.headers["eta"]) <= datetime.now(UTC)
        early.ack()
        until(lambda: client.count(text=sent.id, state="completed").count == 1)
        broker.advance(timedelta(days=30))  # as if the cluster's clock were ahead
        (due,) = take(connection)
        assert datetime.fromisoformat(due.headers["eta"]) == eta


def test_what_becomes_of_messages(app: Any, client: Client, prefix: str) -> None:
    queue = f"{prefix}.celery"
    foreign = client.submit(queue, b"[]", name="foreign")
    client.submit(queue, b"[]", name="damaged", headers={"celery-id": ""})
    for name in "abcd":
        app.send_task(name, task_id="the same")
    with app.connection_for_read() as connection:
        a, b, c, _ = take(connection)
        a.ack()
        b.reject()
        c.requeue()
    foreign.cancel()
    until(lambda: not list(client.tasks(queue=queue, state="retrying")))
    assert {task.name: task.state.name for task in client.tasks(queue=queue)} == {
        "foreign": "CANCELLED",
        "damaged": "DEAD",
        "a": "COMPLETED",
        "b": "DEAD",
        "c": "READY",
        "d": "READY",
    }
    assert app.control.purge() == 2


def test_a_message_can_be_requeued_again_and_again(app: Any, connection: Any) -> None:
    app.send_task("a", unknown_to_kombu=object())
    for number in range(4):
        (message,) = until(lambda: take(connection))
        assert message.delivery_info["redelivered"] == (number > 0)
        message.requeue()


def test_prefetch_holds_over_many_queues_of_any_name(connection: Any, client: Client) -> None:
    from kombu import Queue

    queues = [Queue(f"größe {number}@host") for number in range(102)]
    for queue in (*queues[:3], *queues[-2:]):
        connection.Producer().publish(queue.name, routing_key=queue.name)
    held, seen = [], set()
    with connection.Consumer(queues, on_message=held.append, prefetch_count=2):
        while len(seen) < 5:
            while len(held) < min(2, 5 - len(seen)):
                connection.drain_events(timeout=PATIENCE)
            assert len(held) <= 2
            seen.add(held[0].payload)
            held.pop(0).ack()


def test_bindings_are_known_to_other_connections(app: Any, connection: Any) -> None:
    from kombu import Exchange, Queue

    logs = Exchange("logs", "topic")
    for name, pattern in (("all", "#"), ("all", "a.*"), ("a", "a.#"), ("two", "*.*")):
        Queue(name, logs, pattern)(connection).declare()
    with app.producer_or_acquire() as producer:
        for key in ("a", "a.b", "b.a.c"):
            producer.publish(key, exchange="logs", routing_key=key)
        Queue("all")(connection).unbind_from(logs, "#")
        producer.publish("nobody", exchange="logs", routing_key="b")
    found = {name: [one.payload for one in take(connection, name)] for name in ("all", "a", "two")}
    assert found == {"all": ["a", "a.b", "b.a.c"], "a": ["a", "a.b"], "two": ["a.b"]}


def test_a_broadcast_reaches_all_that_listen_and_is_no_task(
    app: Any, connection: Any, client: Client, prefix: str
) -> None:
    from kombu.common import Broadcast

    early, late = Broadcast("news"), Broadcast("news")
    for queue, name in ((early, "a"), (late, "b")):
        queue(connection).declare()
        app.send_task(name, queue=Broadcast("news"))
    assert [names(take(connection, queue.name)) for queue in (early, late)] == ["ab", "b"]
    assert [queue for queue in client.queues() if queue.name.startswith(prefix)] == []


@pytest.mark.parametrize("kind", ["direct", "topic"])
def test_a_publish_that_kombu_tries_again_makes_one_task(
    app: Any, connection: Any, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """A task for a direct exchange is sent by the caller, and any other on the client's loop."""
    from kombu import Exchange, Queue

    from taskq import OutcomeUnknown
    from taskq.contrib.celery.exchanges import Exchanges
    from taskq.contrib.celery.location import Location

    submit, call, lost = Exchanges.submit, Location.call, []

    def lose_answer() -> None:
        monkeypatch.undo()
        lost.append(kind)
        raise OutcomeUnknown("no answer")

    async def submit_unanswered(*arguments: Any) -> None:
        await submit(*arguments)
        lose_answer()

    def call_unanswered(*arguments: Any, **how: Any) -> None:
        call(*arguments, **how)
        lose_answer()

    if kind == "direct":
        monkeypatch.setattr(Location, "call", call_unanswered)
    else:
        monkeypatch.setattr(Exchanges, "submit", submit_unanswered)
    app.conf.task_queues = [Queue("celery", Exchange("jobs", kind), "celery")]
    app.send_task("a")
    assert lost
    assert names(take(connection)) == "a"


@pytest.mark.parametrize(
    "form",
    [
        "taskq://s3cret@{}",
        "taskq://:s3cret@{}/0",
        "taskq://user:s3cret@{}//",
        "taskq://:s3cret@{0},{0}/shop?lease=10s",
        "taskq://:s3cret@{0};taskq://:s3cret@{0}",
    ],
)
def test_urls_connect_and_do_not_show_their_key(node: Any, form: str) -> None:
    with make_app(form.format(f"{node.host}:{node.port}")) as app:
        with app.connection_for_read().clone() as connection:
            connection.connect()
            assert connection.transport.driver_version()
            fields = connection.info()
            assert fields.pop("password") == "s3cret"
            assert "s3cret" not in f"{fields} {connection!r} {app.backend.as_uri()}"
        assert app.AsyncResult("none").state == "PENDING"


@pytest.mark.parametrize(
    ("tail", "named"),
    [("?lease=nan", "lease"), ("?priorities=1", "priorities"), ("?x=1", "lease"), ("/x", "prefix")],
)
def test_a_mistake_in_the_url_is_named(url: str, tail: str, named: str) -> None:
    with make_app(url + tail) as app, pytest.raises(ValueError, match=named):
        app.connection_for_read().connect()


@pytest.mark.lengthy
def test_moving_there_and_back(
    app: Any, connection: Any, url: str, client: Client, prefix: str
) -> None:
    from taskq.contrib.celery.move import move_queue

    eta = datetime(2100, 1, 1, tzinfo=UTC)
    app.send_task("a", ["é"], compression="zlib", queue=prefix)
    app.send_task("b", [b"\xff\n"], priority=7, serializer="msgpack", queue=prefix)
    delayed = app.send_task("c", eta=eta, queue=prefix)
    queue = app.amqp.queues[prefix]
    with app.connection_for_read("memory://") as other:
        with app.connection_for_read() as first:
            assert move_queue(first, other, queue, threading.Event()) == 3
        with app.connection_for_read(f"{url}-2") as second:
            assert move_queue(other, second, queue, threading.Event()) == 3
    command = [sys.executable, "-m", "taskq.contrib.celery.move", f"{url}-2", url, "-Q", prefix]
    printed = subprocess.check_output([*command, "--json"])
    assert json.loads(printed) == {"moved": {prefix: 3}, "left": 0}
    back = [*command[:3], url, "memory://"]
    assert (
        f"add -Q {prefix}\n"
        in subprocess.run(back, capture_output=True, text=True, check=True).stderr
    )
    b, a = take(connection, prefix)
    b.accept = {b.content_type}
    assert (a.payload[0], b.payload[0], b.properties["priority"]) == (["é"], [b"\xff\n"], 7)
    (waiting,) = client.tasks(queue=f"{prefix}.{prefix}", state="scheduled")
    assert (waiting.headers["celery-id"], waiting.due_at) == (delayed.id, eta)


def test_a_task_that_is_too_large_does_not_stop_a_move(
    app: Any, connection: Any, prefix: str, capsys: pytest.CaptureFixture[str]
) -> None:
    from taskq.contrib.celery.move import move_queue

    with app.connection_for_write("memory://") as old:
        for name, size in (("a", 1), ("b", 2**22), ("c", 1)):
            app.send_task(name, ["x" * size], queue=prefix, connection=old)
        assert move_queue(old, connection, app.amqp.queues[prefix], threading.Event()) == 2
        assert (names(take(old, prefix)), names(take(connection, prefix))) == ("b", "ac")
    assert capsys.readouterr().err.startswith("b ")


def test_without_a_prefetch_count_one_message_is_taken_when_asked_for(
    app: Any, connection: Any
) -> None:
    with app.connection_for_read() as other, connection.SimpleQueue("q") as queue:
        for number in range(3):
            queue.put(number)
        queue.get(timeout=PATIENCE).ack()
        assert [message.payload for message in take(other, "q")] == [1, 2]
        with pytest.raises(queue.Empty):
            queue.get(timeout=0.01)
        queue.put(3)  # its claim still waits, but nobody comes for the message
        assert [message.payload for message in until(lambda: take(other, "q"))] == [3]


@pytest.mark.parametrize(
    ("limit", "size"), [pytest.param(1 << 20, 17 << 20, marks=pytest.mark.slow), (10_000, 100_000)]
)
def test_remote_control_carries_large_commands_and_replies(
    tmp_path: Path, limit: int, size: int
) -> None:
    from kombu.pidbox import Mailbox

    with (
        serving_node(tmp_path, {"broker.result_size_max": limit}) as node,
        make_app(node.url) as app,
    ):
        text = random.Random(1).randbytes(size // 2).hex()
        with app.connection_for_read() as one, app.connection_for_read() as other:
            worker = Mailbox("test", "fanout")(one).Node("worker", channel=one.default_channel)
            worker.handlers["echo"] = lambda _, text: text
            worker.listen()
            with ThreadPoolExecutor(1) as pool:
                served = pool.submit(one.drain_events, timeout=PATIENCE)
                caller = Mailbox("test", "fanout")(other)
                replies = caller.call(["worker"], "echo", {"text": text}, timeout=PATIENCE)
                served.result()
    assert replies == [{"worker": text}]


@pytest.mark.lengthy
def test_a_busy_listener_misses_no_broadcast() -> None:
    from kombu.common import Broadcast

    with Broker() as broker, make_app(broker.url) as app, app.connection_for_read() as connection:
        queue, got = Broadcast("news"), []
        with connection.Consumer(queue, on_message=got.append):
            with pytest.raises(TimeoutError):
                connection.drain_events(timeout=0)
            listeners = connection.transport.session.declarations.listeners[queue.name]
            (listener,) = listeners.values()
            for count, name in enumerate("abc", 1):
                app.send_task(name, queue=Broadcast("news"))
                until(lambda count=count: len(listener._payloads) == count)
                broker.advance(61)
            for _ in range(3):
                connection.drain_events(timeout=0)
    assert names(got) == "abc"
