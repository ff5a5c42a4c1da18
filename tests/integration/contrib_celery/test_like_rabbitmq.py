"""Small programs of kombu that behave the same on RabbitMQ and on taskq. To run them there:

    RABBITMQ_URL=amqp://127.0.0.1:5672 pytest tests/integration/contrib_celery/test_like_rabbitmq.py

RabbitMQ 4.2.5 passes all of them.
"""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any

import pytest
from amqp.exceptions import ChannelError, NotFound, ResourceLocked
from kombu import Connection, Exchange, Queue

from tests.integration.contrib_celery.programs import PATIENCE
from tests.waiting import until

Connect = Callable[[], Any]


@pytest.fixture
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    url = os.environ.get("RABBITMQ_URL") or request.getfixturevalue("url")
    options = {"confirm_publish": True}
    with ExitStack() as stack:
        yield lambda: stack.enter_context(
            Connection(url, connect_timeout=PATIENCE, transport_options=options)
        )


def declared(connection: Any, name: str, *route: Any, **properties: Any) -> Any:
    queue = Queue(name, *route, **properties)(connection)
    queue.declare()
    return queue


def send(connection: Any, name: str, *bodies: Any, **how: Any) -> None:
    for body in bodies:
        connection.Producer().publish(body, routing_key=name, **how)


def bodies(queue: Any) -> list[Any]:
    return [message.payload for message in iter(lambda: queue.get(no_ack=True), None)]


def count(connection: Any, name: str) -> int | None:
    """None if the queue is gone. Asking counts as a use."""
    with suppress(NotFound), connection.channel() as channel:
        return int(channel.queue_declare(name, passive=True).message_count)
    return None


def drain(connection: Any, done: Callable[[], Any]) -> None:
    while not done():
        connection.drain_events(timeout=PATIENCE)


def test_auto_delete_ends_a_queue_after_its_last_consumer(connect: Connect, prefix: str) -> None:
    exchange, sender = Exchange(prefix, "topic"), connect()
    queue = Queue(prefix, exchange, "#", auto_delete=True)
    with connect() as first:
        queue(first).declare()
    send(sender, "key", 1, 2, 3, exchange=prefix)
    assert count(sender, prefix) == 3  # it has had no consumer yet
    one, two = (connect().Consumer(queue, on_message=id, prefetch_count=1) for _ in range(2))
    one.consume()
    two.consume()
    one.cancel()
    assert count(sender, prefix)
    two.cancel()
    until(lambda: count(sender, prefix) is None)
    again = declared(sender, prefix, auto_delete=True)
    send(sender, "key", 4, exchange=prefix)  # the binding went with the queue
    assert bodies(again) == []


@pytest.mark.parametrize("kind", ["direct", "topic", "fanout"])
def test_consumers_share_a_temporary_queue(connect: Connect, prefix: str, kind: str) -> None:
    queue = Queue(prefix, Exchange(prefix, kind), "key", durable=False, auto_delete=True)
    got: list[Any] = []
    connections = [connect(), connect()]
    for connection in connections:
        connection.Consumer(queue, on_message=got.append, prefetch_count=1).consume()
    send(connect(), "key", 1, 2, exchange=prefix)
    for connection in connections:
        connection.drain_events(timeout=PATIENCE)
    assert sorted(message.payload for message in got) == [1, 2]


def test_an_exclusive_queue_belongs_to_its_connection(connect: Connect, prefix: str) -> None:
    owner, other = connect(), connect()
    queue = declared(owner, prefix, Exchange(prefix, "fanout"), exclusive=True)
    send(other, prefix, "by name")
    send(other, "", "by exchange", "left", exchange=prefix)
    queue.get().requeue()
    assert {until(queue.get).payload for _ in range(3)} == {"by name", "by exchange", "left"}
    for use in (
        lambda channel: Queue(prefix, exclusive=True)(channel).declare(),
        lambda channel: channel.basic_get(prefix),
        lambda channel: channel.basic_consume(prefix, no_ack=True, callback=id, consumer_tag="t"),
        lambda channel: channel.queue_purge(prefix),
    ):
        with pytest.raises(ResourceLocked):
            use(other.channel())
    send(other, prefix, "unread")
    owner.close()
    time.sleep(0.2)  # RabbitMQ deletes it after it has answered
    send(other, prefix, "too late")
    assert bodies(declared(other, prefix, exclusive=True)) == []


@pytest.mark.slow
def test_x_expires_counts_from_the_last_use(connect: Connect, prefix: str) -> None:
    connection = connect()
    names = [f"{prefix}.{word}" for word in ("unused", "declared", "fetched", "consumed")]
    queues = [declared(connection, name, expires=2) for name in names]
    consumer = connection.Consumer(queues[3], prefetch_count=1, on_message=id)
    consumer.consume()
    for number in range(12):
        for queue in queues:
            queue.declare()  # Filling the queues may take longer than their period.
            send(connection, queue.name, number)
    for _ in range(10):
        time.sleep(0.3)
        send(connection, names[0], "publishing is no use")
        queues[1].declare()
        queues[2].get(no_ack=True)
    consumer.cancel()
    unused, *used = (count(connect(), name) for name in names)
    assert (unused, used[:2]) == (None, [12, 2])
    assert used[2] in (11, 12)
    time.sleep(3)
    assert [count(connect(), name) for name in names] == [None] * 4


def test_x_message_ttl_holds_for_every_sender(connect: Connect, prefix: str) -> None:
    reader, sender = connect(), connect()
    queue = declared(reader, prefix, Exchange(prefix), "key", message_ttl=0.2)
    for connection in (reader, sender):
        send(connection, prefix, "by name", headers={"task": "a"})
        send(connection, "key", "by exchange", exchange=prefix, expiration=60)
    until(lambda: count(reader, prefix) == 0)
    assert bodies(queue) == []


def test_x_max_priority_caps_priorities(connect: Connect, prefix: str) -> None:
    queue = declared(connect(), prefix, max_priority=3)
    for priority in (1, 3, 9):
        send(connect(), prefix, priority, priority=priority)
    assert bodies(queue) == [3, 9, 1]


@pytest.mark.parametrize("key", [None, "other"])
def test_a_rejected_message_goes_to_the_dead_letter_exchange(
    connect: Connect, prefix: str, key: str | None
) -> None:
    connection = connect()
    dead = declared(connection, f"{prefix}.dead", Exchange(prefix), key or prefix)
    onward = {"x-dead-letter-exchange": prefix} | (
        {"x-dead-letter-routing-key": key} if key else {}
    )
    declared(connection, prefix, queue_arguments=onward)
    send(connect(), prefix, "job", headers={"own": 1}, expiration=60)
    Queue(prefix)(connect()).get().reject()
    message = until(dead.get)
    (death,) = message.headers.pop("x-death")
    assert death.pop("time")
    assert death == {
        "count": 1,
        "reason": "rejected",
        "queue": prefix,
        "exchange": "",
        "routing-keys": [prefix],
        "original-expiration": "60000",
    }
    last = {"reason": "rejected", "queue": prefix, "exchange": ""}
    expected = {f"x-{end}-death-{name}": last[name] for end in ("first", "last") for name in last}
    assert message.headers == {"own": 1, **expected}
    assert (message.payload, message.delivery_info["routing_key"]) == ("job", key or prefix)
    assert "expiration" not in message.properties


def leading_to(name: str) -> dict[str, str]:
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name}


def test_a_retry_loop_through_a_waiting_queue(connect: Connect, prefix: str) -> None:
    connection, wait = connect(), f"{prefix}.wait"
    work = declared(connection, prefix, queue_arguments=leading_to(wait))
    declared(connection, wait, message_ttl=0.2, queue_arguments=leading_to(prefix))
    send(connection, prefix, "job")
    began = time.monotonic()
    for _ in range(2):
        until(work.get).reject()
    deaths = until(work.get).headers["x-death"]
    assert time.monotonic() - began >= 0.39
    assert [(one["reason"], one["count"]) for one in deaths] == [("expired", 2), ("rejected", 2)]


def test_messages_expire_onward_after_their_sender_is_gone(connect: Connect, prefix: str) -> None:
    with connect() as sender:
        declared(sender, prefix)
        declared(sender, f"{prefix}.wait", queue_arguments=leading_to(prefix))
        send(sender, f"{prefix}.wait", "job", expiration=0.3)
    connection, got = connect(), []
    with connection.Consumer(Queue(prefix), on_message=got.append):
        drain(connection, lambda: got)
    assert got[0].headers["x-first-death-reason"] == "expired"
    until(lambda: count(connection, f"{prefix}.wait") == 0)


def test_an_expired_message_is_not_delivered_and_does_not_circle(
    connect: Connect, prefix: str
) -> None:
    with connect() as sender:
        exchange = Exchange(prefix, "fanout")
        onward = {"x-dead-letter-exchange": prefix}
        declared(sender, f"{prefix}.dead", exchange)
        declared(sender, prefix, exchange, message_ttl=0.2, queue_arguments=onward)
        send(sender, prefix, "job")
    time.sleep(0.3)
    connection = connect()
    assert Queue(prefix)(connection).get() is None
    until(lambda: count(connection, f"{prefix}.dead"))
    time.sleep(0.4)
    assert bodies(Queue(f"{prefix}.dead")(connection)) == ["job"]


def test_an_alternate_exchange_gets_what_no_binding_matches(connect: Connect, prefix: str) -> None:
    connection = connect()
    rest = declared(connection, f"{prefix}.rest", Exchange(f"{prefix}.rest", "fanout"))
    exchange = Exchange(prefix, arguments={"alternate-exchange": f"{prefix}.rest"})
    known = declared(connection, prefix, exchange, "known")
    for key in ("known", "unknown"):
        send(connect(), key, key, exchange=prefix, mandatory=True)
    assert (bodies(known), bodies(rest)) == (["known"], ["unknown"])


def test_mandatory_returns_a_message_that_no_queue_gets(connect: Connect, prefix: str) -> None:
    connection, returned = connect(), []
    Exchange(prefix)(connection).declare()
    producer = connection.Producer(on_return=lambda *told: returned.append(told))
    for exchange in (prefix, ""):
        producer.publish("lost", exchange=exchange, routing_key=prefix, mandatory=True)
    found = [(error.reply_code, exchange, key) for error, exchange, key, _ in returned]
    assert found == [(312, prefix, prefix), (312, "", prefix)]
    with pytest.raises(ChannelError, match="NO_ROUTE"):
        send(connect(), prefix, "lost", exchange=prefix, mandatory=True)


def test_a_deleted_queue_loses_the_bindings_of_all(connect: Connect, prefix: str) -> None:
    connection = connect()
    declared(connect(), prefix, Exchange(prefix), "key")
    Queue(prefix)(connection).delete()
    assert count(connection, prefix) is None
    queue = declared(connection, prefix)
    send(connection, "key", "unrouted", exchange=prefix)
    assert bodies(queue) == []


def test_an_exchange_keeps_its_type_for_other_connections(connect: Connect, prefix: str) -> None:
    Exchange(prefix, "topic")(connect()).declare()
    queue = declared(connect(), prefix)
    for exchange in (prefix, "amq.topic"):
        queue.bind_to(exchange, f"{prefix}.*")
        send(connect(), f"{prefix}.a", exchange, exchange=exchange)
    assert bodies(queue) == [prefix, "amq.topic"]


def test_direct_replies_reach_the_channel_that_asked(connect: Connect, prefix: str) -> None:
    server, direct = connect(), "amq.rabbitmq.reply-to"
    requests = declared(server, prefix)
    clients: dict[str, tuple[Any, list[Any]]] = {name: (connect(), []) for name in "ab"}
    for name, (connection, got) in clients.items():
        connection.Consumer(Queue(direct), on_message=got.append, no_ack=True).consume()
        send(connection, prefix, name, reply_to=direct)
    for request in reversed([requests.get(), requests.get()]):
        send(server, request.properties["reply_to"], request.payload)
    for name, (connection, got) in clients.items():
        connection.drain_events(timeout=PATIENCE)
        assert [message.payload for message in got] == [name]


def test_a_message_that_is_published_twice_arrives_twice(connect: Connect, prefix: str) -> None:
    queue = declared(connect(), prefix, Exchange(prefix), "key")
    message = queue.exchange.Message("ring", content_type="text/plain", content_encoding="utf-8")
    for exchange, key in ((prefix, "key"), ("", prefix)) * 2:
        queue.channel.basic_publish(message, exchange=exchange, routing_key=key)
    assert bodies(queue) == ["ring"] * 4


def test_only_what_was_asked_for_is_taken(connect: Connect, prefix: str) -> None:
    connection, other, got = connect(), connect(), []
    queue = declared(connection, prefix)
    send(other, prefix, *range(6))
    queue.get()
    assert count(other, prefix) == 5
    with connection.Consumer(queue, on_message=got.append, prefetch_count=2):
        drain(connection, lambda: len(got) == 2)  # the fetched message takes no room
        assert count(other, prefix) == 3
    for message in got:
        message.ack()
    assert bodies(Queue(prefix)(other)) == [3, 4, 5]


def test_a_cancelled_consumer_takes_nothing(connect: Connect, prefix: str) -> None:
    connection, other = connect(), connect()
    queue = declared(other, prefix)
    with connection.Consumer(queue, on_message=id, prefetch_count=5), pytest.raises(TimeoutError):
        connection.drain_events(timeout=0.2)
    for number in range(3):
        send(other, prefix, number)
        assert queue.get(no_ack=True).payload == number


def test_a_shared_queue_cannot_be_made_exclusive(connect: Connect, prefix: str) -> None:
    queue = declared(connect(), prefix)
    send(connect(), prefix, "kept")
    with connect() as other, pytest.raises(ResourceLocked):
        declared(other, prefix, exclusive=True)
    assert bodies(queue) == ["kept"]


@pytest.mark.lengthy
def test_results_of_rpc_are_read_in_any_order(connect: Connect, prefix: str) -> None:
    from celery import Celery
    from celery.app.task import Context

    url = connect().as_uri(include_password=True)
    with Celery(broker=url, backend="rpc://", set_as_current=False, fixups=[]) as app:
        results = [app.send_task("a", queue=prefix) for _ in range(5)]
        for number, result in enumerate(results):
            request = Context(reply_to=app.backend.oid, correlation_id=result.id)
            app.backend.store_result(result.id, number, "SUCCESS", request=request)
        assert [results[number].get(PATIENCE) for number in (0, 1, 4, 2, 3)] == [0, 1, 4, 2, 3]
        app.backend.result_consumer.stop()
