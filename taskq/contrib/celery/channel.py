"""Implements kombu's AMQP channel on a taskq cluster.

A message in a queue is a taskq task. A consumer claims the task, and then holds a lease on it. The
lease's token serves as the AMQP delivery tag. If a message is not acknowledged, its lease ends and
the message returns to its old position in the queue. This transport therefore never has to publish
such a message again.

Events, broadcasts and remote control use streams instead of queues. A stream is a short-lived log
of messages that many listeners can read (see `streams.py`).

The methods run in the program's threads, and pass the work to the taskq client's event loop.
"""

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

from taskq.client.runtime.current_run import refuse_in_workflow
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
from taskq.contrib.celery.location import OUTAGES, wait_for
from taskq.contrib.celery.members import running_member
from taskq.contrib.celery.records import QueueRecords
from taskq.contrib.celery.session import Session
from taskq.errors import NotFound, QueueFull, TaskqError
from taskq.results import ClaimedTask, QueueView

# How long closing waits for a cluster that does not answer.
CLOSE_SECONDS = 5.0
# The delivery tag of messages that need no acknowledgement. Real tokens begin at 1.
_NO_TAG = 0
# Without a prefetch count, kombu's `drain_events` requests one message at a time. It waits at least
# this long for the cluster's answer, even if the caller has passed a shorter timeout.
_ANSWER_SECONDS = 0.1
# A task that is delivered at most this long before its `eta` counts as on time.
_EARLY_SECONDS = 1.0
# RabbitMQ's pseudo-queue for direct replies to the publishing channel.
_DIRECT_REPLY = "amq.rabbitmq.reply-to"
# If an expired message cannot be forwarded to its dead-letter exchange, it returns to its queue
# after this delay.
_RETURN_DELAY_MS = 1_000
# The AMQP reply code and method id with which an unroutable message is returned.
_NO_ROUTE = 312
_BASIC_RETURN = (60, 50)

_log = logging.getLogger("taskq.celery")


class Unroutable(OperationalError):
    """Raised when a task is published but no queue is bound to receive it."""


class Consumer(NamedTuple):
    """The arguments of a `basic_consume` call."""

    queue: str
    no_ack: bool
    callback: Callable[[virtual.Message], object]


class Channel(virtual.Channel):
    """An AMQP channel that declares, publishes, consumes and acknowledges through the cluster."""

    supports_fanout = True
    do_restore = False

    def __init__(self, connection: Any, **kwargs: Any) -> None:
        super().__init__(connection, **kwargs)
        session: Session = connection.session
        # kombu's producers register their `on_return` callbacks here.
        self.events: defaultdict[str, set[Callable[..., Any]]] = defaultdict(set)
        # `drain_events` waits at least until this monotonic time. See `_ANSWER_SECONDS`.
        self.answer_due_at = 0.0
        self._session = session
        self._location = session.location
        self._declarations = session.declarations
        self._leases = Leases(session.location, session.options, session.wake)
        # All consumers, by consumer tag.
        self._by_tag: dict[str, Consumer] = {}
        # The consumers that claim tasks, by the queue's name in the cluster.
        self._by_queue: dict[str, Consumer] = {}
        # Maps a delivery tag to kombu's queue name and the task.
        self._unacknowledged: dict[int, tuple[str, ClaimedTask]] = {}
        # Unroutable mandatory messages that have not been passed to `on_return` yet.
        self._returned: deque[Outgoing] = deque()
        self._reply_queue = f"{_DIRECT_REPLY}.{uuid4().hex}"
        # Whether a message was requested since the last call of `stop_waiting`.
        self._has_asked = False
        self._prefetch = 0
        # Whether `_leases` must be updated with new consumers or a new prefetch count.
        self._changed = False
        # Whether the channel has started claiming, so that `close` must close `_leases`.
        self._has_claimed = False

    # --- declaring -------------------------------------------------------------------------------

    def prepare_queue_arguments(self, arguments: Any, **kwargs: Any) -> Any:
        return to_rabbitmq_queue_arguments(arguments, **kwargs)

    def exchange_declare(
        self, exchange: str | None = None, type: str = "direct", **options: Any
    ) -> None:
        kind = type or "direct"
        exchange = exchange or f"amq.{kind}"
        seconds = self._session.seconds()
        if options.get("passive"):
            bindings = Bindings(self._location, seconds)
            known = self._declarations.kind_of(exchange) or self._wait(bindings.exchange(exchange))
            if not known and not self._wait(bindings.of_exchange(exchange)):
                raise NoSuchEntity(f"NOT_FOUND - no exchange {exchange!r}")
            return
        if kind not in ("direct", "topic", "fanout"):
            raise NotImplementedError(f"exchange {exchange}: type {kind} is not supported")
        declared = Exchange(kind, properties.read_exchange(exchange, options))
        self._wait(self._declarations.declare_exchange(exchange, declared, seconds))

    def exchange_delete(self, exchange: str, if_unused: bool = False, **_: object) -> None:
        seconds = self._session.seconds()
        if if_unused and self._wait(Bindings(self._location, seconds).of_exchange(exchange)):
            return
        self._wait(self._declarations.delete_exchange(exchange, seconds))
        self._forget_declared()

    def queue_declare(
        self, queue: str | None = None, passive: bool = False, **options: Any
    ) -> queue_declare_ok_t:
        """Declares a queue, and returns its name, message count and consumer count.

        taskq creates a queue when its first message arrives. A passive declaration therefore
        accepts any name, unless that queue was deleted or has expired.
        """
        queue = queue or f"amq.gen-{uuid4()}"
        seconds = self._session.seconds()
        if queue == _DIRECT_REPLY:
            return queue_declare_ok_t(queue, message_count=0, consumer_count=1)
        if passive:
            state = self._wait(self._declarations.checked_state(queue, seconds))
            size = self._size(queue)
            if state.record is not None and state.record.ended and not size:
                raise NoSuchEntity(f"NOT_FOUND - no queue {queue!r}")
            self._wait(self._declarations.use(queue, seconds))  # Restarts the `x-expires` period.
            return queue_declare_ok_t(queue, size, state.consumer_count)
        declared = properties.read_queue(queue, options)
        try:
            consumer_count = self._wait(self._declarations.declare(queue, declared, seconds))
        except OUTAGES:
            if not properties.is_for_results(queue, declared):
                raise
            # Celery would retry the declaration of a result queue forever. Postpone it until the
            # next publish, which obeys the retry settings.
            _call_soon(self._declarations.declare_later, queue, declared)
            return queue_declare_ok_t(queue, message_count=0, consumer_count=0)
        return queue_declare_ok_t(queue, self._size(queue), consumer_count)

    def queue_bind(
        self,
        queue: str,
        exchange: str | None = None,
        routing_key: str = "",
        arguments: dict[str, Any] | None = None,
        **_: object,
    ) -> None:
        properties.warn_arguments(f"binding of queue {queue!r}", arguments)
        if exchange:
            self._wait(
                self._declarations.bind(queue, exchange, routing_key, self._session.seconds())
            )

    def queue_unbind(
        self,
        queue: str,
        exchange: str | None = None,
        routing_key: str = "",
        *_: object,
        **__: object,
    ) -> None:
        if exchange:
            seconds = self._session.seconds()
            self._wait(self._declarations.unbind(queue, exchange, routing_key, seconds))

    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: object
    ) -> int:
        seconds = self._session.seconds()
        if (if_empty and self._size(queue)) or (if_unused and self._is_used(queue)):
            return 0
        count = self._purge(queue)
        self._wait(self._declarations.delete(queue, seconds))
        self._forget_declared()
        return count

    def _is_used(self, queue: str) -> bool:
        """Returns whether this channel or any other worker consumes the queue."""
        claimants = self._wait(
            QueueRecords(self._location, self._session.seconds()).claimants(queue)
        )
        is_consumed_here = any(consumer.queue == queue for consumer in self._by_tag.values())
        return is_consumed_here or any(name != self._leases.name for name in claimants)

    def _forget_declared(self) -> None:
        """Clears kombu's cache of declarations, so that a deleted entity can be declared again."""
        if self.connection is not None and self.connection.client is not None:
            self.connection.client.declared_entities.clear()

    def _view(self, queue: str) -> QueueView | None:
        """Returns the cluster's statistics for a queue, or None if it has no such queue."""
        name = self._location.name(queue).encode()
        # The listing starts after a given name, so build one that sorts just before this queue.
        # For example, b"mail" becomes b"maik\x7f".
        preceding_name = name[:-1] + bytes((name[-1] - 1, 0x7F))
        query = ListQueues(preceding_name, limit=1)
        page = self._wait(self._location.client.call(query, self._session.seconds()))
        return next((view for view in page.queues if view.name.encode() == name), None)

    def _size(self, queue: str) -> int:
        """Returns the number of ready messages. It is 0 for a queue that listens to streams."""
        view = None if self._declarations.listens(queue) else self._view(queue)
        return 0 if view is None else view.ready_high + view.ready_normal + view.ready_low

    def _purge(self, queue: str) -> int:
        if self._declarations.listens(queue):
            return 0
        # This raises `ResourceLocked` if the queue is exclusive to another connection.
        self._wait(self._declarations.checked_state(queue, self._session.seconds()))
        try:
            return self._wait(self._location.client.purge_queue(self._location.name(queue)))
        except NotFound:
            return 0

    # --- publishing ------------------------------------------------------------------------------

    def basic_publish(
        self, message: dict[str, Any], exchange: str, routing_key: str, **options: Any
    ) -> None:
        """Publishes a message, and waits until a majority of the nodes has it on disk.

        Celery's events are sent in the background instead. Raises `Unroutable` if a task reaches no
        queue and is not a broadcast.
        """
        session = self._session
        exchange = exchange or ""
        routing_key = routing_key or ""
        if options.get("immediate"):
            properties.warn_ignored("publish", "immediate=True", "a message waits for a consumer")
        if message["properties"].get("reply_to") == _DIRECT_REPLY:
            message["properties"]["reply_to"] = self._reply_queue
        seconds = options.get("timeout") or options.get("confirm_timeout") or session.seconds()
        mandatory = options.get("mandatory")
        with publishing(message, exchange, routing_key, session.options) as outgoing:
            if outgoing.is_task:
                refuse_in_workflow("Celery's apply_async")
            is_event = outgoing.is_transient and "hostname" in message["headers"]
            if is_event and not mandatory and self._declarations.kind_of(exchange) == "topic":
                _call_soon(session.exchanges.publish_event, outgoing)
                return
            # On the default exchange, the routing key names a queue. A mandatory message must not
            # create that queue.
            lacks_queue = mandatory and not exchange and not self._exists(routing_key)
            if not lacks_queue and self._publish(outgoing, seconds):
                return
        # The message has reached no queue. A mandatory message is always returned. Other messages
        # are reported, except for transient ones and remote control commands (`is_mailbox`).
        if mandatory:
            self._return_to_producer(outgoing)
        elif not outgoing.is_transient and not properties.is_mailbox(exchange):
            self._report_unroutable(outgoing)

    def _publish(self, outgoing: Outgoing, seconds: float) -> bool:
        """Sends a message, and returns whether any queue or stream received it."""
        exchanges = self._session.exchanges
        if (task := exchanges.direct_task(outgoing)) is not None:
            # The message names its queue, so it can be submitted without routing.
            with suppress(QueueFull):  # `publish` below decides whether to wait for capacity
                self._location.call(task, seconds)
                return True
        return wait_for(exchanges.publish(outgoing, seconds), seconds)

    def _wait[Reply](self, request: Coroutine[Any, Any, Reply]) -> Reply:
        """Runs a request on the client's event loop, and returns its result."""
        return wait_for(request, self._session.seconds())

    def _exists(self, queue: str) -> bool:
        if not queue:
            return False
        record = self._wait(self._declarations.record_of(queue, self._session.seconds()))
        if record is None:
            return self._view(queue) is not None
        return not record.ended  # The record of a deleted queue is kept, and marked as ended.

    def _report_unroutable(self, outgoing: Outgoing) -> None:
        """Logs a warning or raises `Unroutable` for a message that reached no queue."""
        reason = (
            f"no queue is bound to exchange {outgoing.exchange!r} "
            f"with routing key {outgoing.routing_key!r}"
        )
        policy = self._session.options.unroutable
        if not outgoing.is_task:
            properties.warn_once(f"messages are dropped: {reason}")
        elif policy == "warn" or (policy is None and self._is_broadcast(outgoing)):
            _log.warning("task %s was dropped: %s", outgoing.task.name, reason)
        else:
            remedy = "Start a worker for it, or add its queue to task_queues."
            raise Unroutable(f"task {outgoing.task.name} was not sent: {reason}. {remedy}")

    def _is_broadcast(self, outgoing: Outgoing) -> bool:
        """Returns whether a task goes to a fanout exchange, which may have no queues."""
        if not outgoing.exchange:
            return False
        bindings = Bindings(self._location, self._session.seconds())
        stored = self._wait(bindings.exchange(outgoing.exchange))
        kind = stored.kind if stored else self._declarations.kind_of(outgoing.exchange)
        if kind:
            return kind == "fanout"
        return is_sent_to_fanout(outgoing.exchange)

    def _return_to_producer(self, outgoing: Outgoing) -> None:
        """Hands an unroutable mandatory message back to its producer.

        As in py-amqp, `on_return` is called during `drain_events`. With publisher confirms, it is
        called immediately.
        """
        if not self.events["basic_return"]:
            raise _no_route()
        self._returned.append(outgoing)
        if self.connection.client.transport_options.get("confirm_publish"):
            self._deliver_returned()
        else:
            self._session.wake()

    def _deliver_returned(self) -> None:
        outgoing = self._returned.popleft()
        message = self._unleased_message(outgoing.task.payload)
        for callback in list(self.events["basic_return"]):
            callback(_no_route(), outgoing.exchange, outgoing.routing_key, message)

    # --- consuming -------------------------------------------------------------------------------

    def basic_consume(
        self,
        queue: str,
        no_ack: bool,
        callback: Callable[[virtual.Message], object],
        consumer_tag: str,
        **options: Any,
    ) -> None:
        """Registers a consumer.

        Claiming begins only at the next call of `deliver`. kombu calls this method once per queue,
        so all queues are known by then.
        """
        subject = f"consumer of queue {queue!r}"
        properties.warn_arguments(subject, options.get("arguments"))
        if options.get("exclusive"):
            properties.warn_ignored(subject, "exclusive=True", "other consumers get messages, too")
        if queue == _DIRECT_REPLY:
            queue = self._reply_queue
            self.queue_declare(queue, exclusive=True)
        self._wait(self._declarations.add_consumer(queue, self._session.seconds()))
        if not self._declarations.listens(queue):
            _call_soon(self._session.upkeep.maintain_all_queues)
        self._by_tag[consumer_tag] = Consumer(queue, no_ack, callback)
        self._changed = True
        self._session.wake()

    def basic_cancel(self, consumer_tag: str) -> None:
        consumer = self._by_tag.pop(consumer_tag, None)
        session = self._session
        if consumer is None or session.is_inherited:  # A forked child must leave its parent alone.
            return
        seconds = min(CLOSE_SECONDS, session.seconds())
        for listener in list(self._declarations.listeners.get(consumer.queue, {}).values()):
            listener.pause()
        if self._by_queue:
            # Stop claiming from all queues, because the other consumers are usually cancelled next.
            # If any consumers remain, `deliver` resumes claiming for them.
            self._by_queue = {}
            self._changed = True
            _call_soon(self._leases.consume, (), self._prefetch)
            session.clean_up(self._leases.flush(seconds))
            session.wake()
        session.clean_up(self._declarations.remove_consumer(consumer.queue, seconds))

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False
    ) -> None:
        self._prefetch = prefetch_count
        self.qos.prefetch_count = prefetch_count
        self._changed = True
        self._session.wake()

    def basic_get(self, queue: str, no_ack: bool = False, **_: object) -> virtual.Message | None:
        if self._declarations.listens(queue):
            for listener in list(self._declarations.listeners.get(queue, {}).values()):
                if (payload := listener.get()) is not None:
                    return self._unleased_message(payload)
            return None
        self._wait(self._declarations.use(queue, self._session.seconds()))
        _call_soon(self._session.upkeep.maintain_all_queues)
        self._has_claimed = True
        while True:  # Skips tasks that must not be delivered, such as expired messages.
            task = self._wait(self._leases.get(self._location.name(queue)))
            if task is None:
                return None
            message = self._leased_message(queue, task, no_ack)
            if message is not None:
                return message

    def deliver_unleased(self) -> bool:
        """Delivers one message that has no lease. Returns False if there is none.

        That is either an unroutable message for its producer, or a stream's message for a consumer.
        """
        if self._returned:
            self._deliver_returned()
            return True
        for consumer in list(self._by_tag.values()):
            for listener in list(self._declarations.listeners.get(consumer.queue, {}).values()):
                while (payload := listener.take()) is not None:
                    if (message := self._unleased_message(payload)) is not None:
                        consumer.callback(message)
                        return True
        return False

    def deliver(self) -> bool:
        """Delivers one claimed message to its consumer. Returns False if there is none.

        If the cluster has refused a claim, that error is raised here.
        """
        leases = self._leases
        if leases.error is not None:
            error = leases.error
            leases.error = None
            self._changed = True  # Makes the next call start claiming again.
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
            if consumer is None:  # The consumer was cancelled, so give the task back.
                _call_soon(leases.settle, Nack(task.task_id, task.token))
                continue
            message = self._leased_message(consumer.queue, task, consumer.no_ack)
            if message is not None:
                consumer.callback(message)
                return True
        return False

    def _ask(self) -> None:
        """Requests a single message if the channel has no prefetch count."""
        if self._by_queue and not self._prefetch:
            has_open_request = self._leases.asked or self._has_asked
            if not has_open_request:
                # This is a new request, so give the cluster time to answer it.
                self.answer_due_at = time.monotonic() + _ANSWER_SECONDS
            self._has_asked = True
            _call_soon(self._leases.ask)

    def stop_waiting(self) -> None:
        """Withdraws the request for a message when the program leaves `drain_events`."""
        if self._has_asked:
            self._has_asked = False
            self.answer_due_at = 0.0
            _call_soon(self._leases.stop_waiting)

    def _consume(self) -> None:
        """Passes the current queues and prefetch count to `_leases`."""
        self._changed = False
        listens = self._declarations.listens
        consumers = [consumer for consumer in self._by_tag.values() if not listens(consumer.queue)]
        self._by_queue = {self._location.name(consumer.queue): consumer for consumer in consumers}
        if consumers:
            self._has_claimed = True
            _call_soon(self._leases.consume, tuple(self._by_queue), self._prefetch)

    def _leased_message(
        self, queue: str, task: ClaimedTask, no_ack: bool
    ) -> virtual.Message | None:
        """Converts a claimed task to a kombu message.

        If the task must not be delivered, this method ends its lease and returns None.
        """
        if HEADER not in task.headers:  # a native taskq task, which is left to other workers
            _call_soon(self._leases.settle, Nack(task.task_id, task.token, unknown_task=True))
            return None
        try:
            fields = unpack(task.payload)
        except ValueError as error:
            self._dead_letter(task, str(error))
            return None
        if LIFETIME_HEADER in task.headers and self._forward_if_expired(queue, task):
            return None
        if self._is_early(task, eta_of(fields)):
            # An operator has started the task early. Keep Celery from waiting for the old `eta`.
            fields["headers"]["eta"] = datetime.now(UTC).isoformat()
        fields["properties"]["delivery_tag"] = task.token
        fields["properties"]["delivery_info"]["redelivered"] = task.attempt > 1
        message = self.Message(fields, channel=self)
        # A Celery chord is a group of tasks (its members) with a callback. If a member's worker has
        # died, `report_if_lost` notifies the chord, and the member must not run again.
        lost = task.attempt > 1 and self._leases.members.report_if_lost(task, message)
        if lost or no_ack:
            _call_soon(self._leases.settle, Ack(task.task_id, task.token))
        else:
            self._unacknowledged[task.token] = queue, task
        return None if lost else message

    def _is_early(self, task: ClaimedTask, eta_wall_ms: int | None) -> bool:
        """Returns whether an operator has made a task ready before its `eta`.

        Celery would still hold such a task until the `eta`. The check uses the cluster's clock,
        because this machine's clock may be behind.
        """
        if eta_wall_ms is None or eta_wall_ms <= (time.time() + _EARLY_SECONDS) * 1000:
            return False
        query = ExplainQueues([task.queue])
        try:
            answer = self._wait(self._location.client.call(query, self._session.seconds()))
        except (TaskqError, OperationalError) as error:
            _log.warning("%s was delivered before its eta, and waits for it: %s", task.name, error)
            return False
        return bool(answer.wall_ms < eta_wall_ms)

    def _forward_if_expired(self, queue: str, task: ClaimedTask) -> bool:
        """Forwards a message to its queue's dead-letter exchange if the message has expired.

        Returns whether the lease was ended, in which case the message must not be delivered.
        """
        dead_letters = self._session.dead_letters
        seconds = self._session.seconds()
        try:
            if not self._wait(dead_letters.has_expired(task, seconds)):
                return False
            record = self._wait(self._declarations.record_of(queue, seconds))
            if record and self._wait(dead_letters.expire(record, task, task.payload, seconds)):
                _call_soon(self._leases.settle, Ack(task.task_id, task.token))
            else:
                self._dead_letter(task, "expired, and its x-dead-letter-exchange has no queue")
        except TaskqError as error:
            _log.warning("a message of %r may have expired, and is released: %s", queue, error)
            _call_soon(self._leases.settle, Nack(task.task_id, task.token, _RETURN_DELAY_MS))
        return True

    def _unleased_message(self, payload: bytes) -> virtual.Message | None:
        """Returns a kombu message that needs no acknowledgement, or None for an invalid payload."""
        try:
            fields = unpack(payload)
        except ValueError as error:
            _log.warning("a value in a stream was skipped: %s", error)
            return None
        fields["properties"]["delivery_tag"] = _NO_TAG
        return self.Message(fields, channel=self)

    # --- acknowledging ---------------------------------------------------------------------------

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        earlier_tags: list[int] = []
        if multiple:
            tags = list(self._unacknowledged)
            if delivery_tag in tags:
                earlier_tags = tags[: tags.index(delivery_tag)]
        for tag in (*earlier_tags, delivery_tag):
            if (delivered := self._unacknowledged.pop(tag, None)) is None:
                continue
            _, task = delivered
            if (request := running_member(task.headers[HEADER])) is not None:
                # A running chord member is acknowledged only when it ends (see `members.py`).
                _call_soon(self._leases.settle_member, task, request)
            elif may_hold_ack(task.name):
                # The task has `acks_late`, so its acknowledgement may wait for a batch. The batch
                # size depends on how many tasks are waiting in this worker.
                waiting_count = len(self._leases.inbox) + reserved_count()
                self._leases.acks.add(Ack(task.task_id, task.token), waiting_count)
            else:
                # Acknowledge at once, so that the message is not redelivered if this process dies.
                _call_soon(self._leases.settle, Ack(task.task_id, task.token))

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """Rejects a message.

        Without `requeue`, the message goes to its queue's dead-letter exchange. If the queue has
        none, the message becomes a dead task in the cluster, which an operator can run again.
        """
        if (delivered := self._unacknowledged.pop(delivery_tag, None)) is None:
            return
        queue, task = delivered
        if requeue:
            _call_soon(self._leases.requeue, task)
            return
        reason = "rejected by the consumer; see its log"
        seconds = self._session.seconds()
        declared = self._declarations.queues.get(queue)
        if declared is not None and declared.dead_letter_exchange is None:
            self._dead_letter(task, reason)
            return
        try:
            record = self._wait(self._declarations.record_of(queue, seconds))
            if record and self._wait(self._session.dead_letters.reject(record, task, seconds)):
                _call_soon(self._leases.settle, Ack(task.task_id, task.token))
                return
        except TaskqError as error:
            reason = f"{reason}. It was not sent to a dead-letter exchange: {error}"
        self._dead_letter(task, reason)

    def is_cut_off(self) -> bool:
        """Returns whether the cluster is currently unreachable."""
        return wait_for(self._leases.is_cut_off())

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in list(self._unacknowledged):
            self.basic_reject(tag, requeue=True)

    def _dead_letter(self, task: ClaimedTask, reason: str) -> None:
        """Fails a task without a retry, so that the cluster keeps it as a dead task."""
        outcome = TaskResult(task.task_id, task.token, ok=False, error=reason, retry=False)
        _call_soon(self._leases.settle, outcome)

    def close(self) -> None:
        """Sends the pending acknowledgements, and releases all unacknowledged messages."""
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


def _call_soon(function: Callable[..., None], *arguments: object) -> None:
    """Schedules a call on the client's event loop, without waiting for it."""
    loop_thread().loop.call_soon_threadsafe(function, *arguments)
