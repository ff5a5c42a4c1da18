"""kombu's channel. It runs in the program's threads and hands the work to the client's loop.

A delivery tag is the token of a lease. A message that is not acknowledged is never published
again, as other virtual transports do it: its lease ends, and it is back at its place.
"""

from __future__ import annotations

import logging
import time
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple
from uuid import uuid4

from amqp.exceptions import NotFound as NoSuchEntity
from amqp.exceptions import error_for_code
from amqp.protocol import queue_declare_ok_t
from kombu.exceptions import ChannelError, OperationalError
from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments

from taskq.client.runtime.loop_thread import loop_thread
from taskq.commands import Ack, ExplainQueues, ListQueues, Nack, TaskResult
from taskq.contrib.celery import properties
from taskq.contrib.celery.bindings import Bindings, Exchange
from taskq.contrib.celery.envelope import (
    HEADER,
    LIFETIME_HEADER,
    Outgoing,
    eta_of,
    publishing,
    unpack,
)
from taskq.contrib.celery.internals import is_sent_to_fanout, may_hold_ack, reserved_count
from taskq.contrib.celery.leases import Leases
from taskq.contrib.celery.location import OUTAGES, Reply, wait_for
from taskq.contrib.celery.members import running_member
from taskq.contrib.celery.records import QueueRecords
from taskq.contrib.celery.session import Session
from taskq.errors import NotFound, QueueFull, TaskqError
from taskq.results import ClaimedTask, QueueView

# What a close waits for a cluster that does not answer.
CLOSE_SECONDS = 5.0
# The tag of messages of streams, which need no acknowledgement. Tokens begin at 1.
_NO_TAG = 0
# A `drain_events` that has just asked for a message waits this long, whatever its time-out.
_ANSWER_SECONDS = 0.1
# The cluster is not asked about a task whose `eta` is so near.
_EARLY_SECONDS = 1.0
# RabbitMQ's name for "the replies to this channel".
_DIRECT_REPLY = "amq.rabbitmq.reply-to"
# A message that could not be sent on is not claimed again at once.
_RETURN_DELAY_MS = 1_000
_NO_ROUTE, _BASIC_RETURN = 312, (60, 50)  # a reply code and a method of AMQP

_log = logging.getLogger("taskq.celery")


class Unroutable(OperationalError):
    """No queue is bound for a task, so nobody would run it."""


class Consumer(NamedTuple):
    """What `basic_consume` was given."""

    queue: str
    no_ack: bool
    callback: Callable[[Any], Any]


class Channel(virtual.Channel):
    """The methods of an AMQP channel, carried out with tasks, leases and maps of the cluster."""

    supports_fanout = True
    do_restore = False

    def __init__(self, connection: Any, **kwargs: Any) -> None:
        super().__init__(connection, **kwargs)
        session: Session = connection.session
        # kombu's producers put their `on_return` here.
        self.events: defaultdict[str, set[Callable[..., Any]]] = defaultdict(set)
        self.answer_due_at = 0.0  # monotonic; see `_ANSWER_SECONDS`
        self._session = session
        self._location = session.location
        self._declarations = session.declarations
        self._leases = Leases(session.location, session.options, session.wake)
        self._by_tag: dict[str, Consumer] = {}
        self._by_queue: dict[str, Consumer] = {}  # by the name in the cluster; without listeners
        self._unacknowledged: dict[int, tuple[str, ClaimedTask]] = {}  # with kombu's queue
        self._returned: deque[Outgoing] = deque()
        self._reply_queue = f"{_DIRECT_REPLY}.{uuid4().hex}"
        self._has_asked = False  # since the last `stop_waiting`
        self._prefetch = 0
        self._changed = False  # consumers or prefetch differ from what `_leases` was told
        self._has_claimed = False

    # --- declaring -------------------------------------------------------------------------------

    def prepare_queue_arguments(self, arguments: Any, **kwargs: Any) -> Any:
        return to_rabbitmq_queue_arguments(arguments, **kwargs)

    def exchange_declare(
        self, exchange: str | None = None, type: str = "direct", **given: Any
    ) -> None:
        kind = type or "direct"
        exchange, seconds = exchange or f"amq.{kind}", self._session.seconds()
        if given.get("passive"):
            bindings = Bindings(self._location, seconds)
            known = self._declarations.kind_of(exchange) or self._wait(bindings.exchange(exchange))
            if not known and not self._wait(bindings.of_exchange(exchange)):
                raise NoSuchEntity(f"NOT_FOUND - no exchange {exchange!r}")
            return
        if kind not in ("direct", "topic", "fanout"):
            raise NotImplementedError(f"exchange {exchange}: type {kind} is not supported")
        declared = Exchange(kind, properties.read_exchange(exchange, given))
        self._wait(self._declarations.declare_exchange(exchange, declared, seconds))

    def exchange_delete(self, exchange: str, if_unused: bool = False, **_: Any) -> None:
        seconds = self._session.seconds()
        if not (if_unused and self._wait(Bindings(self._location, seconds).of_exchange(exchange))):
            self._wait(self._declarations.delete_exchange(exchange, seconds))
            self._forget_declared()

    def queue_declare(self, queue: str | None = None, passive: bool = False, **given: Any) -> Any:
        """A queue comes into being with its first message, so every name counts as known, except
        that of a queue which has ended."""
        queue, seconds = queue or f"amq.gen-{uuid4()}", self._session.seconds()
        if queue == _DIRECT_REPLY:
            return queue_declare_ok_t(queue, 0, 1)
        if passive:
            state, size = self._wait(self._declarations.look(queue, seconds)), self._size(queue)
            if state.record is not None and state.record.ended and not size:
                raise NoSuchEntity(f"NOT_FOUND - no queue {queue!r}")
            self._wait(self._declarations.use(queue, seconds))
            return queue_declare_ok_t(queue, size, state.consumer_count)
        declared = properties.read_queue(queue, given)
        try:
            consumer_count = self._wait(self._declarations.declare(queue, declared, seconds))
        except OUTAGES:
            if not properties.is_for_results(queue, declared):
                raise
            # Celery would try this again for ever. The publish that follows obeys the settings.
            _soon(self._declarations.owe, queue, declared)
            return queue_declare_ok_t(queue, 0, 0)
        return queue_declare_ok_t(queue, self._size(queue), consumer_count)

    def queue_bind(
        self,
        queue: str,
        exchange: str | None = None,
        routing_key: str = "",
        arguments: Any = None,
        **_: Any,
    ) -> None:
        properties.warn_arguments(f"binding of queue {queue!r}", arguments)
        if exchange:
            self._wait(
                self._declarations.bind(queue, exchange, routing_key, self._session.seconds())
            )

    def queue_unbind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", *_: Any, **__: Any
    ) -> None:
        if exchange:
            seconds = self._session.seconds()
            self._wait(self._declarations.unbind(queue, exchange, routing_key, seconds))

    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any
    ) -> int:
        seconds = self._session.seconds()
        if (if_empty and self._size(queue)) or (if_unused and self._is_used(queue)):
            return 0
        count = self._purge(queue)
        self._wait(self._declarations.delete(queue, seconds))
        self._forget_declared()
        return count

    def _is_used(self, queue: str) -> bool:
        claimants = self._wait(
            QueueRecords(self._location, self._session.seconds()).claimants(queue)
        )
        is_own = any(consumer.queue == queue for consumer in self._by_tag.values())
        return is_own or any(name != self._leases.name for name in claimants)

    def _forget_declared(self) -> None:
        """Otherwise kombu would not declare again what was deleted."""
        if self.connection is not None and self.connection.client is not None:
            self.connection.client.declared_entities.clear()

    def _view(self, queue: str) -> QueueView | None:
        name = self._location.name(queue).encode()
        question = ListQueues(name[:-1] + bytes((name[-1] - 1, 0x7F)), 1)  # just before the name
        page = self._wait(self._location.client.call(question, self._session.seconds()))
        return next((view for view in page.queues if view.name.encode() == name), None)

    def _size(self, queue: str) -> int:
        view = None if self._declarations.listens(queue) else self._view(queue)
        return 0 if view is None else view.ready_high + view.ready_normal + view.ready_low

    def _purge(self, queue: str) -> int:
        if self._declarations.listens(queue):
            return 0
        self._wait(self._declarations.look(queue, self._session.seconds()))
        try:
            return self._wait(self._location.client.purge_queue(self._location.name(queue)))
        except NotFound:
            return 0

    # --- publishing ------------------------------------------------------------------------------

    def basic_publish(
        self, message: dict[str, Any], exchange: str, routing_key: str, **how: Any
    ) -> None:
        """When it returns, the message is on the disks of a majority. Events are the exception.
        Raises Unroutable for a task that no queue gets, unless it is a broadcast."""
        session, exchange, routing_key = self._session, exchange or "", routing_key or ""
        if how.get("immediate"):
            properties.warn_ignored("publish", "immediate=True", "a message waits for a consumer")
        if message["properties"].get("reply_to") == _DIRECT_REPLY:
            message["properties"]["reply_to"] = self._reply_queue
        seconds = how.get("timeout") or how.get("confirm_timeout") or session.seconds()
        mandatory = how.get("mandatory")
        with publishing(message, exchange, routing_key, session.options) as sent:
            is_event = sent.is_transient and "hostname" in message["headers"]
            if is_event and not mandatory and self._declarations.kind_of(exchange) == "topic":
                _soon(session.exchanges.publish_event, sent)
                return
            is_unknown = mandatory and not exchange and not self._exists(routing_key)
            if not is_unknown and self._publish(sent, seconds):
                return
        if mandatory:
            self._return(sent)
        elif not sent.is_transient and not properties.is_mailbox(exchange):
            self._report_unroutable(sent)

    def _publish(self, sent: Outgoing, seconds: float) -> bool:
        exchanges = self._session.exchanges
        if (task := exchanges.direct_task(sent)) is not None:
            with suppress(QueueFull):  # `publish` decides whether to wait for room
                self._location.call(task, seconds)
                return True
        return wait_for(exchanges.publish(sent, seconds), seconds)

    def _wait(self, request: Coroutine[Any, Any, Reply]) -> Reply:
        return wait_for(request, self._session.seconds())

    def _exists(self, queue: str) -> bool:
        if not queue:
            return False
        record = self._wait(self._declarations.record_of(queue, self._session.seconds()))
        return self._view(queue) is not None if record is None else not record.ended

    def _report_unroutable(self, sent: Outgoing) -> None:
        why = (
            f"no queue is bound to exchange {sent.exchange!r} with routing key {sent.routing_key!r}"
        )
        wanted = self._session.options.unroutable
        if not sent.is_task:
            properties.warn_once(f"messages are dropped: {why}")
        elif wanted == "warn" or (wanted is None and self._is_broadcast(sent)):
            _log.warning("task %s was dropped: %s", sent.task.name, why)
        else:
            remedy = "Start a worker for it, or add its queue to task_queues."
            raise Unroutable(f"task {sent.task.name} was not sent: {why}. {remedy}")

    def _is_broadcast(self, sent: Outgoing) -> bool:
        """Whether a task goes to a fanout exchange, which need not have a queue."""
        if not sent.exchange:
            return False
        bindings = Bindings(self._location, self._session.seconds())
        stored = self._wait(bindings.exchange(sent.exchange))
        kind = stored.kind if stored else self._declarations.kind_of(sent.exchange)
        return kind == "fanout" if kind else is_sent_to_fanout(sent.exchange)

    def _return(self, sent: Outgoing) -> None:
        """As with py-amqp, `on_return` is called in `drain_events`, or at once with confirms."""
        if not self.events["basic_return"]:
            raise _no_route()
        self._returned.append(sent)
        if self.connection.client.transport_options.get("confirm_publish"):
            self._deliver_returned()
        else:
            self._session.wake()

    def _deliver_returned(self) -> None:
        sent = self._returned.popleft()
        message = self._heard(sent.task.payload)
        for callback in list(self.events["basic_return"]):
            callback(_no_route(), sent.exchange, sent.routing_key, message)

    # --- consuming -------------------------------------------------------------------------------

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **how: Any
    ) -> None:
        """Claiming begins at the next `deliver`, when all queues of a consumer are known."""
        what = f"consumer of queue {queue!r}"
        properties.warn_arguments(what, how.get("arguments"))
        if how.get("exclusive"):
            properties.warn_ignored(what, "exclusive=True", "other consumers get messages, too")
        if queue == _DIRECT_REPLY:
            queue = self._reply_queue
            self.queue_declare(queue, exclusive=True)
        self._wait(self._declarations.add_consumer(queue, self._session.seconds()))
        if not self._declarations.listens(queue):
            _soon(self._session.upkeep.look_after_all)
        self._by_tag[consumer_tag] = Consumer(queue, no_ack, callback)
        self._changed = True
        self._session.wake()

    def basic_cancel(self, consumer_tag: str) -> None:
        consumer, session = self._by_tag.pop(consumer_tag, None), self._session
        if consumer is None or session.is_inherited:
            return
        seconds = min(CLOSE_SECONDS, session.seconds())
        for listener in list(self._declarations.listeners.get(consumer.queue, {}).values()):
            listener.pause()
        if self._by_queue:
            # The other queues of the consumer are usually cancelled next.
            self._by_queue, self._changed = {}, True
            _soon(self._leases.consume, (), self._prefetch)
            session.tidy(self._leases.flush(seconds))
            session.wake()
        session.tidy(self._declarations.remove_consumer(consumer.queue, seconds))

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False
    ) -> None:
        self._prefetch = self.qos.prefetch_count = prefetch_count
        self._changed = True
        self._session.wake()

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        if self._declarations.listens(queue):
            for listener in list(self._declarations.listeners.get(queue, {}).values()):
                if (payload := listener.get()) is not None:
                    return self._heard(payload)
            return None
        self._wait(self._declarations.use(queue, self._session.seconds()))
        _soon(self._session.upkeep.look_after_all)
        self._has_claimed = True
        while (task := self._wait(self._leases.get(self._location.name(queue)))) is not None:
            if (message := self._claimed(queue, task, no_ack)) is not None:
                return message
        return None

    def deliver_heard(self) -> bool:
        """Gives a returned message to its producer, or one of a stream to its consumer. False if
        none has arrived."""
        if self._returned:
            self._deliver_returned()
            return True
        for consumer in list(self._by_tag.values()):
            for listener in list(self._declarations.listeners.get(consumer.queue, {}).values()):
                while (payload := listener.take()) is not None:
                    if (message := self._heard(payload)) is not None:
                        consumer.callback(message)
                        return True
        return False

    def deliver(self) -> bool:
        """Gives a claimed message to its consumer. False if none has arrived. Raises the error
        for which the cluster has refused a claim."""
        leases = self._leases
        if leases.error is not None:
            error, leases.error, self._changed = leases.error, None, True
            raise error
        if self._changed:
            self._consume()
        while not leases.is_halted:
            try:
                task = leases.inbox.popleft()
            except IndexError:
                self._ask()
                break
            consumer = self._by_queue.get(task.queue)
            if consumer is None:
                _soon(leases.settle, Nack(task.task_id, task.token))
            elif (message := self._claimed(consumer.queue, task, consumer.no_ack)) is not None:
                consumer.callback(message)
                return True
        return False

    def _ask(self) -> None:
        if self._by_queue and not self._prefetch:
            if not self._leases.asked and not self._has_asked:
                self.answer_due_at = time.monotonic() + _ANSWER_SECONDS
            self._has_asked = True
            _soon(self._leases.ask)

    def stop_waiting(self) -> None:
        """The program has left `drain_events`."""
        if self._has_asked:
            self._has_asked, self.answer_due_at = False, 0.0
            _soon(self._leases.stop_waiting)

    def _consume(self) -> None:
        self._changed = False
        listens = self._declarations.listens
        consumers = [one for one in self._by_tag.values() if not listens(one.queue)]
        self._by_queue = {self._location.name(one.queue): one for one in consumers}
        if consumers:
            self._has_claimed = True
            _soon(self._leases.consume, tuple(self._by_queue), self._prefetch)

    def _claimed(self, queue: str, task: ClaimedTask, no_ack: bool) -> Any:
        """The message of a task, or None if no consumer is to get it."""
        if HEADER not in task.headers:  # it is for a worker of `taskq.App`
            _soon(self._leases.settle, Nack(task.task_id, task.token, unknown_task=True))
            return None
        try:
            fields = unpack(task.payload)
        except ValueError as error:
            self._dead_letter(task, str(error))
            return None
        if LIFETIME_HEADER in task.headers and self._has_expired(queue, task):
            return None
        if self._is_early(task, eta_of(fields)):
            fields["headers"]["eta"] = datetime.now(UTC).isoformat()
        fields["properties"]["delivery_tag"] = task.token
        fields["properties"]["delivery_info"]["redelivered"] = task.attempt > 1
        message = self.Message(fields, channel=self)
        lost = task.attempt > 1 and self._leases.members.report_if_lost(task, message)
        if lost or no_ack:
            _soon(self._leases.settle, Ack(task.task_id, task.token))
        else:
            self._unacknowledged[task.token] = queue, task
        return None if lost else message

    def _is_early(self, task: ClaimedTask, eta_wall_ms: int | None) -> bool:
        """Whether an operator has made a task ready before its `eta`, until which Celery would hold
        it. The cluster's clock decides, because this machine's may be behind."""
        if eta_wall_ms is None or eta_wall_ms <= (time.time() + _EARLY_SECONDS) * 1000:
            return False
        question = ExplainQueues([task.queue])
        try:
            answer = self._wait(self._location.client.call(question, self._session.seconds()))
        except (TaskqError, OperationalError) as error:
            _log.warning("%s was delivered before its eta, and waits for it: %s", task.name, error)
            return False
        return bool(answer.wall_ms < eta_wall_ms)

    def _has_expired(self, queue: str, task: ClaimedTask) -> bool:
        """Whether the lifetime of a message is over. Then it is sent on."""
        dead_letters, seconds = self._session.dead_letters, self._session.seconds()
        try:
            if not self._wait(dead_letters.has_expired(task, seconds)):
                return False
            record = self._wait(self._declarations.record_of(queue, seconds))
            if record and self._wait(dead_letters.expire(record, task, task.payload, seconds)):
                _soon(self._leases.settle, Ack(task.task_id, task.token))
            else:
                self._dead_letter(task, "expired, and its x-dead-letter-exchange has no queue")
        except TaskqError as error:
            _log.warning("a message of %r may have expired, and is released: %s", queue, error)
            _soon(self._leases.settle, Nack(task.task_id, task.token, _RETURN_DELAY_MS))
        return True

    def _heard(self, payload: bytes) -> Any:
        try:
            fields = unpack(payload)
        except ValueError as error:
            _log.warning("a value in a stream was skipped: %s", error)
            return None
        fields["properties"]["delivery_tag"] = _NO_TAG
        return self.Message(fields, channel=self)

    # --- acknowledging ---------------------------------------------------------------------------

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        earlier = list(self._unacknowledged) if multiple else []
        tags = earlier[: earlier.index(delivery_tag)] if delivery_tag in earlier else []
        for tag in (*tags, delivery_tag):
            if (delivered := self._unacknowledged.pop(tag, None)) is None:
                continue
            _, task = delivered
            if (request := running_member(task.headers[HEADER])) is not None:
                _soon(self._leases.settle_member, task, request)
            elif may_hold_ack(task.name):
                waiting_count = len(self._leases.inbox) + reserved_count()
                self._leases.acks.add(Ack(task.task_id, task.token), waiting_count)
            else:  # at once: without `acks_late`, a task that has started must not run again
                _soon(self._leases.settle, Ack(task.task_id, task.token))

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """Without `requeue` the message goes to its queue's dead-letter exchange. If there is
        none, it becomes a dead letter of the cluster, which can be redriven."""
        if (delivered := self._unacknowledged.pop(delivery_tag, None)) is None:
            return
        queue, task = delivered
        if requeue:
            _soon(self._leases.requeue, task)
            return
        why, seconds = "rejected by the consumer; see its log", self._session.seconds()
        declared = self._declarations.queues.get(queue)
        if declared is not None and declared.dead_letter_exchange is None:
            self._dead_letter(task, why)
            return
        try:
            record = self._wait(self._declarations.record_of(queue, seconds))
            if record and self._wait(self._session.dead_letters.reject(record, task, seconds)):
                _soon(self._leases.settle, Ack(task.task_id, task.token))
                return
        except TaskqError as error:
            why = f"{why}. It was not sent to a dead-letter exchange: {error}"
        self._dead_letter(task, why)

    def is_cut_off(self) -> bool:
        """Whether the cluster is unreachable now."""
        return wait_for(self._leases.is_cut_off())

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in list(self._unacknowledged):
            self.basic_reject(tag, requeue=True)

    def _dead_letter(self, task: ClaimedTask, why: str) -> None:
        outcome = TaskResult(task.task_id, task.token, ok=False, error=why, retry=False)
        _soon(self._leases.settle, outcome)

    def close(self) -> None:
        """Sends the last acknowledgements, and gives back the other messages."""
        for tag in list(self._by_tag):
            self.basic_cancel(tag)
        self._unacknowledged.clear()
        while self._returned:
            self._deliver_returned()
        if self._has_claimed and not self._session.is_inherited:
            self._has_claimed = False
            wait_for(self._leases.close(CLOSE_SECONDS))
        super().close()


def _no_route() -> Exception:
    error: Exception = error_for_code(_NO_ROUTE, "NO_ROUTE", _BASIC_RETURN, ChannelError)
    return error


def _soon(function: Callable[..., None], *arguments: Any) -> None:
    loop_thread().loop.call_soon_threadsafe(function, *arguments)
