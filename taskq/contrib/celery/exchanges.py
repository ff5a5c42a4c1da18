"""Routes the messages that one kombu connection publishes.

The cluster has no AMQP exchanges, so the publisher does their work. It reads the bindings, and
applies the properties of each target queue to the message. A message for a queue is submitted as a
taskq task. A binding may also lead to a stream, which is a short-lived log of messages that many
listeners can read (see `streams.py`).

The code runs on the taskq client's event loop. A parameter named `seconds` is the timeout of each
request.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable

from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.client.submission import as_request
from taskq.client.submitting.terms import past_caps
from taskq.commands import SubmitTask
from taskq.contrib.celery import streams
from taskq.contrib.celery.bindings import Binding, Bindings
from taskq.contrib.celery.declarations import Declarations
from taskq.contrib.celery.envelope import LIFETIME_HEADER, Outgoing, derived_id
from taskq.contrib.celery.internals import is_worker
from taskq.contrib.celery.location import Location, Options
from taskq.contrib.celery.properties import Properties
from taskq.contrib.celery.records import QueueRecord
from taskq.errors import QueueFull, TaskqError

# The default TTL of a non-persistent message, if its queue could be abandoned without ever being
# deleted. Without a TTL, such a message would stay in the cluster forever.
TRANSIENT_TTL_MS = 86_400_000
# The maximum number of unsent events. In a long outage, the oldest events are dropped.
EVENT_COUNT_MAX = 10_000
_EVENT_BATCH_SIZE = 200

_log = logging.getLogger("taskq.celery")


class Exchanges:
    """Publishes the messages of one connection.

    The callback `expect(queue, lifetime, seconds)` schedules a check for expired messages in
    `lifetime` seconds. It is called before an expiring message is sent to a queue that has a
    dead-letter exchange.
    """

    def __init__(
        self,
        location: Location,
        options: Options,
        declarations: Declarations,
        expect: Callable[[str, float, float], Awaitable[None]],
    ) -> None:
        self._location = location
        self._options = options
        self._declarations = declarations
        self._expect = expect
        # The unsent events, and the asyncio task that sends them.
        self._events: deque[Outgoing] = deque(maxlen=EVENT_COUNT_MAX)
        self._sending: asyncio.Task[None] | None = None

    def direct_task(self, message: Outgoing) -> SubmitTask | None:
        """Returns the task to submit if a message needs no routing, and otherwise None.

        This is the fast path for Celery's usual messages, which name their queue directly. Any
        thread may call this method.
        """
        record = None if message.exchange else self._declarations.known_record(message.routing_key)
        if record is None:
            return None
        task = self._task_for(message, record.queue, record)
        # A message with this header needs a call of `expect`, which only `publish` makes.
        return None if LIFETIME_HEADER in task.headers else task

    async def publish(self, message: Outgoing, seconds: float) -> bool:
        """Routes and sends a message. Returns whether any queue or stream received it."""
        declarations = self._declarations
        # `restore` sends the declarations that the cluster lacks, and tells whether there were any.
        await declarations.restore(seconds)
        bindings = await self._route(message, seconds)
        # While reading the bindings, the client may have connected to a new cluster that lacks the
        # declarations. In that case, send them and route again.
        if await declarations.restore(seconds):
            bindings = await self._route(message, seconds)
        if await self._send(message, bindings, seconds):
            return True
        # No queue has received the message. Decide whether a second attempt can help.
        if message.is_task:
            # The Celery task's queues may have been deleted, so declare them again.
            await declarations.restore_route(message.exchange, message.routing_key, seconds)
        else:
            # The first attempt may have removed the bindings of deleted queues. Once no binding
            # matches, the message goes to the exchange's fallback (its alternate exchange).
            route_may_have_changed = message.exchange and bindings
            if not route_may_have_changed:
                return False
        if await self._send(message, await self._route(message, seconds), seconds):
            return True
        if message.exchange or message.avoided:  # `avoided` lists queues that must not receive it.
            return False
        # The task is addressed directly to a deleted queue. Submit it anyway, so that it can run
        # once the queue is declared again.
        await self._send_to_queue(message, message.routing_key, None, seconds)
        return True

    async def submit(self, task: SubmitTask, seconds: float) -> None:
        """Submits a task, and retries while its queue is full.

        A Celery worker asks to exceed the limits on the number of waiting tasks, because it may be
        the only process that drains the queue. It would then wait in vain, and lose a retry or the
        rest of a chain.
        """
        send = self._location.client.send
        request = as_request(task)
        if is_worker():
            try:
                await send(task, seconds)
                return
            except QueueFull:
                request = as_request(past_caps(task))
        await send(request, seconds, retry_full=True)

    def publish_event(self, event: Outgoing) -> None:
        """Publishes an event in the background, keeping the order of events.

        A worker sends three events for each task, so waiting for each event would be too slow.
        """
        self._events.append(event)
        sending = self._sending
        # Start a sender if none is running. A sender on another loop was inherited through a fork.
        if (
            sending is None
            or sending.done()
            or sending.get_loop() is not asyncio.get_running_loop()
        ):
            self._sending = asyncio.create_task(self._send_events())

    async def close(self, seconds: float) -> None:
        """Waits up to `seconds` for the remaining events to be sent, and then stops sending."""
        if self._sending is not None:
            await asyncio.wait([self._sending], timeout=seconds)
            self._sending.cancel()
        self._sending = None

    async def _route(self, message: Outgoing, seconds: float) -> list[Binding]:
        """Returns the bindings that match a message, trying alternate exchanges if none does."""
        name = message.exchange
        key = message.routing_key
        if not name:
            # On the default exchange, the routing key is the name of the queue.
            if not key:
                return []
            return [Binding(exchange="", kind="direct", routing_key=key, queue=key, ttl_ms=None)]
        bindings = Bindings(self._location, seconds)
        tried = set()
        while name not in tried:  # Alternate exchanges may form a cycle.
            tried.add(name)
            # For a direct exchange, read only the bindings that have this routing key.
            prefix = f"{key}\n" if self._declarations.kind_of(name) == "direct" else ""
            candidates = await bindings.of_exchange(name, prefix)
            matching = [binding for binding in candidates if binding.matches(key)]
            if matching:
                return matching
            exchange = await bindings.exchange(name)
            if exchange is None or not exchange.alternate:
                break
            name = exchange.alternate
        return []

    async def _send(self, message: Outgoing, bindings: list[Binding], seconds: float) -> bool:
        """Sends a message once to each target of the bindings. Returns whether any received it."""
        targets = {binding.queue or binding.stream: binding for binding in bindings}
        routes = [binding for binding in targets.values() if binding.queue not in message.avoided]
        if len(routes) == 1:  # in the usual case, avoid creating an asyncio task
            return await self._send_through_binding(message, routes[0], seconds)
        sends = (self._send_through_binding(message, binding, seconds) for binding in routes)
        return any(await asyncio.gather(*sends))

    async def _send_through_binding(
        self, message: Outgoing, binding: Binding, seconds: float
    ) -> bool:
        """Sends a message through a binding. Returns False if its temporary queue is gone."""
        task = message.task
        assert task.id is not None
        if not binding.queue:  # The binding leads to a stream.
            ttl_ms = max(binding.ttl_ms or 0, streams.TTL_MS)
            location = self._location
            change_id = derived_id(task.id, binding.stream)
            await streams.append(location, binding.stream, task.payload, change_id, ttl_ms, seconds)
            return True
        record = await self._declarations.record_of(binding.queue, seconds)
        if record is not None and record.ended:  # The queue was deleted.
            if record.properties.is_temporary:
                return False
            record = None  # a deleted permanent queue is created again by its next message
        if record is None and binding.ttl_ms:  # version 0.2.0 stored the TTL only in the binding
            record = QueueRecord(binding.queue, Properties(ttl_ms=binding.ttl_ms))
        if binding.exchange:
            # The message may go to several queues, and each copy needs its own task id.
            message = message._replace(task=task._replace(id=derived_id(task.id, binding.queue)))
        await self._send_to_queue(message, binding.queue, record, seconds)
        return True

    async def _send_to_queue(
        self, message: Outgoing, queue: str, record: QueueRecord | None, seconds: float
    ) -> None:
        task = self._task_for(message, queue, record)
        if (lifetime_ms := task.headers.get(LIFETIME_HEADER)) is not None:
            await self._expect(queue, int(lifetime_ms) / 1000, seconds)
        await self.submit(task, seconds)

    def _task_for(self, message: Outgoing, queue: str, record: QueueRecord | None) -> SubmitTask:
        """Returns the task for a message, with the queue's TTL and maximum priority applied."""
        task = message.task
        headers = task.headers
        priority = task.priority
        properties = Properties() if record is None else record.properties
        # Use the shorter of the message's TTL and the queue's TTL. Either may be missing.
        ttl_ms = min(filter(None, (task.ttl_ms, properties.ttl_ms)), default=None)
        if ttl_ms is not None and properties.dead_letter_exchange is not None:
            # An expired message must be forwarded to the dead-letter exchange, but with a TTL the
            # cluster would discard it. So the task gets a header with its lifetime instead. That
            # lifetime counts from now, and must therefore include any delay until the task is due.
            now_ms = int(time.time() * 1000)
            delay_ms = max(0, (task.run_at_wall_ms or 0) - now_ms)
            lifetime_ms = ttl_ms + delay_ms
            headers = {**headers, LIFETIME_HEADER: str(lifetime_ms)}
            ttl_ms = None
        elif ttl_ms is None and message.is_transient and _may_be_abandoned(record):
            ttl_ms = TRANSIENT_TTL_MS
        if properties.max_priority is not None and self._options.priorities == "amqp":
            priority = min(priority, properties.max_priority)
        name = self._location.name(queue)
        return task._replace(queue=name, headers=headers, priority=priority, ttl_ms=ttl_ms)

    async def _send_events(self) -> None:
        bindings = Bindings(self._location, TIMEOUT_SECONDS)
        while self._events:
            count = min(len(self._events), _EVENT_BATCH_SIZE)
            events = [self._events.popleft() for _ in range(count)]
            try:
                names = {event.exchange for event in events}
                tables = {name: await bindings.of_exchange(name) for name in names}
                queues = {
                    binding.queue for table in tables.values() for binding in table if binding.queue
                }
                # Load the queues' records into the cache first. Otherwise each event would wait for
                # its own query, and the events could be sent out of order.
                for queue in queues:
                    await self._declarations.record_of(queue, TIMEOUT_SECONDS)
                await asyncio.gather(*(self._send_event(event, tables) for event in events))
            except TaskqError as error:
                _log.warning("up to %d events were not sent: %s", count, error)

    async def _send_event(self, event: Outgoing, tables: dict[str, list[Binding]]) -> None:
        matching = [
            binding for binding in tables[event.exchange] if binding.matches(event.routing_key)
        ]
        await self._send(event, matching, TIMEOUT_SECONDS)


def _may_be_abandoned(record: QueueRecord | None) -> bool:
    """Returns whether a queue could be abandoned without ever being deleted.

    That can happen to an undeclared queue. It can also happen to a queue that relies on
    `auto_delete` alone, because such a queue is deleted only after it has had a consumer.
    """
    if record is None:
        return True
    properties = record.properties
    return properties.auto_delete and not properties.exclusive and properties.expires_ms is None
