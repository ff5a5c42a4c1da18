"""kombu's channel. It runs in the program's threads and hands the work to the client's loop.

A delivery tag is the token of a lease. A message that is not acknowledged is never published
again, as other virtual transports do it: its lease ends, and it is back at its place.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import uuid4

from amqp.protocol import queue_declare_ok_t
from kombu.transport import virtual
from kombu.transport.base import to_rabbitmq_queue_arguments

from taskq.client.loop_thread import loop_thread
from taskq.commands import Ack, ListQueues, Nack, TaskResult
from taskq.contrib.celery.declarations import declaration_of, is_mailbox
from taskq.contrib.celery.envelope import HEADER, TRANSIENT, as_task, is_task, unpack
from taskq.contrib.celery.leases import Leases
from taskq.contrib.celery.location import patience, wait_for
from taskq.contrib.celery.members import running_member
from taskq.errors import NotFound
from taskq.results import ClaimedTask

if TYPE_CHECKING:
    from taskq.contrib.celery.session import Session

# What a close waits for a cluster that does not answer.
CLOSE_SECONDS = 5.0
# The tag of messages of streams, which need no acknowledgement. Tokens begin at 1.
_NO_TAG = 0

_log = logging.getLogger("taskq.celery")


class Consumer(NamedTuple):
    """What `basic_consume` was given."""

    queue: str
    no_ack: bool
    callback: Callable[[Any], Any]


class Channel(virtual.Channel):
    """See the module."""

    supports_fanout = True
    do_restore = False

    def __init__(self, connection: Any, **kwargs: Any) -> None:
        super().__init__(connection, **kwargs)
        session: Session = connection.session
        self._session = session
        self._location = session.location
        self._declarations = session.declarations
        self._leases = Leases(session.location, session.options, session.wake)
        self._by_tag: dict[str, Consumer] = {}
        self._by_queue: dict[str, Consumer] = {}  # by the name in the cluster; without listeners
        self._unacknowledged: dict[int, ClaimedTask] = {}
        self._prefetch = 0
        self._changed = False  # consumers or prefetch differ from what `_leases` was told
        self._has_claimed = False

    # --- declaring -------------------------------------------------------------------------------

    def prepare_queue_arguments(self, arguments: Any, **kwargs: Any) -> Any:
        return to_rabbitmq_queue_arguments(arguments, **kwargs)

    def queue_declare(self, queue: str | None = None, passive: bool = False, **kwargs: Any) -> Any:
        """A queue comes into being with its first message, so every name counts as known."""
        queue = queue or f"amq.gen-{uuid4()}"
        if not passive:
            self._declarations.queues[queue] = declaration_of(queue, kwargs)
        return queue_declare_ok_t(queue, self._size(queue), 0)

    def queue_bind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", *_: Any, **__: Any
    ) -> None:
        if exchange:
            self._declarations.bind(queue, exchange, self._kind(exchange) or "direct", routing_key)

    def queue_unbind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", *_: Any, **__: Any
    ) -> None:
        if exchange:
            kind = self._kind(exchange) or "direct"
            self._declarations.unbind(queue, exchange, kind, routing_key)

    def queue_delete(
        self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any
    ) -> int:
        if if_empty and self._size(queue):
            return 0
        count = self._purge(queue)
        self._declarations.forget(queue)
        if self.connection is not None and self.connection.client is not None:
            self.connection.client.declared_entities.clear()  # or kombu would not bind it again
        return count

    def exchange_delete(self, exchange: str, *_: Any, **__: Any) -> None:
        wait_for(self._location.map(f"exchange.{exchange}").clear())
        self.state.exchanges.pop(exchange, None)

    def _kind(self, exchange: str) -> str:
        """Empty if this connection has not declared the exchange."""
        kind: str = self._session.exchange_declarations.get(exchange, {}).get("type", "")
        if kind not in ("", "direct", "topic", "fanout"):
            raise NotImplementedError(f"exchange {exchange}: direct, topic or fanout, not {kind}")
        return kind

    def _listens(self, queue: str) -> bool:
        return is_mailbox(queue) or queue in self._declarations.listeners

    def _size(self, queue: str) -> int:
        if self._listens(queue):
            return 0
        name = self._location.name(queue).encode()
        just_before = name[:-1] + bytes((name[-1] - 1, 0x7F))
        page = wait_for(self._location.client.call(ListQueues(just_before, 1), patience()))
        found = (view for view in page.queues if view.name.encode() == name)
        return sum(view.ready_high + view.ready_normal + view.ready_low for view in found)

    def _purge(self, queue: str) -> int:
        if self._listens(queue):
            return 0
        try:
            return wait_for(self._location.client.purge_queue(self._location.name(queue)))
        except NotFound:
            return 0

    # --- publishing ------------------------------------------------------------------------------

    def basic_publish(
        self, message: dict[str, Any], exchange: str, routing_key: str, **kwargs: Any
    ) -> None:
        """When it returns, the message is on the disks of a majority. Events are the exception."""
        properties, exchanges = message["properties"], self._session.exchanges
        properties["delivery_info"] = {"exchange": exchange, "routing_key": routing_key}
        queue = "" if exchange else self._location.name(routing_key)
        task = as_task(message, queue, self._session.options)
        seconds = kwargs.get("timeout") or patience()
        if not exchange:
            wait_for(exchanges.submit(task, seconds))
            return
        kind = self._kind(exchange)
        transient = properties.get("delivery_mode") == TRANSIENT and not is_task(message)
        if kind == "topic" and transient:
            _soon(exchanges.publish_event, exchange, routing_key, task)
        else:
            wait_for(exchanges.publish(exchange, kind, routing_key, task, seconds))

    # --- consuming -------------------------------------------------------------------------------

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Any, consumer_tag: str, **_: Any
    ) -> None:
        """Claiming begins at the next `deliver`, when all queues of a consumer are known."""
        self._by_tag[consumer_tag] = Consumer(queue, no_ack, callback)
        self._changed = True
        self._session.wake()

    def basic_cancel(self, consumer_tag: str) -> None:
        consumer = self._by_tag.pop(consumer_tag, None)
        if consumer is None or self._session.is_inherited:
            return
        for listener in self._declarations.listeners.get(consumer.queue, {}).values():
            listener.pause()
        if self._by_queue:
            # The other queues of the consumer are usually cancelled next.
            _soon(self._leases.consume, (), self._prefetch)
            self._changed = True
            self._session.wake()

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False
    ) -> None:
        self._prefetch = self.qos.prefetch_count = prefetch_count
        self._changed = True
        self._session.wake()

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        if self._listens(queue):
            for listener in self._declarations.listeners.get(queue, {}).values():
                if (payload := listener.get()) is not None:
                    return self._heard(payload)
            return None
        self._has_claimed = True
        while (task := wait_for(self._leases.get(self._location.name(queue)))) is not None:
            if (message := self._claimed(task, no_ack)) is not None:
                return message
        return None

    def deliver_heard(self) -> bool:
        """Gives a message of a stream to its consumer. False if none has arrived."""
        for consumer in list(self._by_tag.values()):
            for listener in list(self._declarations.listeners.get(consumer.queue, {}).values()):
                while (payload := listener.take()) is not None:
                    if (message := self._heard(payload)) is not None:
                        consumer.callback(message)
                        return True
        return False

    def deliver(self, count_max: int) -> bool:
        """Gives claimed messages to their consumers. False if none has arrived. Raises the error
        for which the cluster has refused a claim."""
        leases, count = self._leases, 0
        if leases.error is not None:
            error, leases.error, self._changed = leases.error, None, True
            raise error
        while count < count_max:
            if self._changed:
                self._consume()
            try:
                task = leases.inbox.popleft()
            except IndexError:
                break
            if not self._prefetch and not leases.inbox:
                _soon(leases.claim_more)
            consumer = self._by_queue.get(task.queue)
            if consumer is None:
                _soon(leases.settle, Nack(task.task_id, task.token))
            elif (message := self._claimed(task, consumer.no_ack)) is not None:
                count += 1
                consumer.callback(message)
        return count > 0

    def _consume(self) -> None:
        self._changed = False
        consumers = [one for one in self._by_tag.values() if not self._listens(one.queue)]
        self._by_queue = {self._location.name(one.queue): one for one in consumers}
        if consumers:
            self._has_claimed = True
            _soon(self._leases.consume, tuple(self._by_queue), self._prefetch)

    def _claimed(self, task: ClaimedTask, no_ack: bool) -> Any:
        """The message of a task, or None if no consumer is to get it."""
        if HEADER not in task.headers:  # it is for a worker of `taskq.App`
            _soon(self._leases.settle, Nack(task.task_id, task.token, unknown_task=True))
            return None
        try:
            fields = unpack(task.payload)
        except ValueError as error:
            self._bury(task, str(error))
            return None
        fields["properties"]["delivery_tag"] = task.token
        fields["properties"]["delivery_info"]["redelivered"] = task.attempt > 1
        message = self.Message(fields, channel=self)
        lost = task.attempt > 1 and self._leases.members.report_if_lost(task, message)
        if lost or no_ack:
            _soon(self._leases.settle, Ack(task.task_id, task.token))
        else:
            self._unacknowledged[task.token] = task
        return None if lost else message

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
            if (task := self._unacknowledged.pop(tag, None)) is None:
                continue
            if (request := running_member(task.headers[HEADER])) is not None:
                _soon(self._leases.settle_member, task, request)
            else:
                _soon(self._leases.settle, Ack(task.task_id, task.token))

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """Without `requeue` the message becomes a dead letter, which can be redriven."""
        task = self._unacknowledged.pop(delivery_tag, None)
        if task is not None and requeue:
            _soon(self._leases.requeue, task)
        elif task is not None:
            self._bury(task, "rejected by the consumer; its log says why")

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in list(self._unacknowledged):
            self.basic_reject(tag, requeue=True)

    def _bury(self, task: ClaimedTask, why: str) -> None:
        outcome = TaskResult(task.task_id, task.token, ok=False, error=why, retry=False)
        _soon(self._leases.settle, outcome)

    def close(self) -> None:
        """Sends the last acknowledgements, and gives back the other messages."""
        for tag in list(self._by_tag):
            self.basic_cancel(tag)
        self._unacknowledged.clear()
        if self._has_claimed and not self._session.is_inherited:
            self._has_claimed = False
            wait_for(self._leases.close(CLOSE_SECONDS))
        super().close()


def _soon(function: Callable[..., None], *arguments: Any) -> None:
    loop_thread().loop.call_soon_threadsafe(function, *arguments)
