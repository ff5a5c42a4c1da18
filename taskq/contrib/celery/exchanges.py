"""Routes the messages of one of kombu's connections to queues and streams. Runs on the client's
loop.

The publisher does what an exchange does: it reads the bindings, and gives each message the
properties of the queue to which it goes.
"""

from __future__ import annotations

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
from taskq.text.refusal_text import is_cap_refusal

# A transient message must not wait for ever in a queue that may never end: it counts as a waiting
# task, and its reader is probably gone.
TRANSIENT_TTL_MS = 86_400_000
# Events that wait to be sent. If the cluster is away for long, the oldest are dropped.
EVENT_COUNT_MAX = 10_000
_EVENT_ROUND_COUNT = 200

_log = logging.getLogger("taskq.celery")


class Exchanges:
    """Publishes the messages of one connection. `expect` is `Upkeep.expect`."""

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
        self._events: deque[Outgoing] = deque(maxlen=EVENT_COUNT_MAX)
        self._sending: asyncio.Task[None] | None = None

    def direct_task(self, message: Outgoing) -> SubmitTask | None:
        """The task for a message that names its queue, if `publish` would do nothing but submit it.
        That is how Celery usually sends. For any thread."""
        record = None if message.exchange else self._declarations.known_record(message.routing_key)
        if record is None:
            return None
        task = self._task_for(message, record.queue, record)
        return None if LIFETIME_HEADER in task.headers else task

    async def publish(self, message: Outgoing, seconds: float) -> bool:
        """Sends a message wherever it is routed. False if that is nowhere."""
        declarations = self._declarations
        await declarations.restore(seconds)
        bindings = await self._route(message, seconds)
        if await declarations.restore(seconds):  # the answer came from a new cluster
            bindings = await self._route(message, seconds)
        if await self._send(message, bindings, seconds):
            return True
        if message.is_task:
            await declarations.restore_route(message.exchange, message.routing_key, seconds)
        elif not (message.exchange and bindings):
            return False
        # Queues may be back now, or bindings gone so that an alternate exchange applies.
        if await self._send(message, await self._route(message, seconds), seconds):
            return True
        if message.exchange or message.avoided:
            return False
        # A task that names its queue waits there until the queue is declared again.
        await self._send_to(message, message.routing_key, None, seconds)
        return True

    async def submit(self, task: SubmitTask, seconds: float) -> None:
        """Puts a message into the queue that it names. A worker does not wait at a cap: the room
        that it needs for a retry or for the rest of a chain may be its own to make."""
        send, request = self._location.client.send, as_request(task)
        if is_worker():
            try:
                await send(task, seconds)
                return
            except QueueFull as error:
                if is_cap_refusal(error):
                    request = as_request(past_caps(task))
        await send(request, seconds, retry_full=True)

    def publish_event(self, event: Outgoing) -> None:
        """As `publish`, in order, but nobody waits: a worker sends three events for each task."""
        self._events.append(event)
        sending = self._sending  # after a fork it is that of the parent's loop
        if (
            sending is None
            or sending.done()
            or sending.get_loop() is not asyncio.get_running_loop()
        ):
            self._sending = asyncio.create_task(self._send_events())

    async def close(self, seconds: float) -> None:
        """Gives the last events some time."""
        if self._sending is not None:
            await asyncio.wait([self._sending], timeout=seconds)
            self._sending.cancel()
        self._sending = None

    async def _route(self, message: Outgoing, seconds: float) -> list[Binding]:
        """The bindings that match. If there are none, those of the alternate exchange."""
        name, key = message.exchange, message.routing_key
        if not name:
            return [Binding("", "direct", key, key, None)] if key else []
        bindings, tried = Bindings(self._location, seconds), set()
        while name not in tried:
            tried.add(name)
            prefix = f"{key}\n" if self._declarations.kind_of(name) == "direct" else ""
            if found := [
                one for one in await bindings.of_exchange(name, prefix) if one.matches(key)
            ]:
                return found
            if (exchange := await bindings.exchange(name)) is not None and exchange.alternate:
                name = exchange.alternate
        return []

    async def _send(self, message: Outgoing, bindings: list[Binding], seconds: float) -> bool:
        """A queue gets the message once, however many of its bindings match."""
        targets = {one.queue or one.stream: one for one in bindings}
        ways = [one for one in targets.values() if one.queue not in message.avoided]
        if len(ways) == 1:  # the usual case needs no task of its own
            return await self._send_by(message, ways[0], seconds)
        return any(await asyncio.gather(*(self._send_by(message, one, seconds) for one in ways)))

    async def _send_by(self, message: Outgoing, binding: Binding, seconds: float) -> bool:
        task = message.task
        assert task.id is not None
        if not binding.queue:
            ttl_ms = max(binding.ttl_ms or 0, streams.TTL_MS)
            location, change_id = self._location, derived_id(task.id, binding.stream)
            await streams.append(location, binding.stream, task.payload, change_id, ttl_ms, seconds)
            return True
        record = await self._declarations.record_of(binding.queue, seconds)
        if record is not None and record.ended:
            if record.properties.is_temporary:
                return False
            record = None  # it was deleted, and a queue comes into being with its first message
        if record is None and binding.ttl_ms:  # version 0.2.0 has declared it
            record = QueueRecord(binding.queue, Properties(ttl_ms=binding.ttl_ms))
        if binding.exchange:
            message = message._replace(task=task._replace(id=derived_id(task.id, binding.queue)))
        await self._send_to(message, binding.queue, record, seconds)
        return True

    async def _send_to(
        self, message: Outgoing, queue: str, record: QueueRecord | None, seconds: float
    ) -> None:
        task = self._task_for(message, queue, record)
        if (lifetime_ms := task.headers.get(LIFETIME_HEADER)) is not None:
            await self._expect(queue, int(lifetime_ms) / 1000, seconds)
        await self.submit(task, seconds)

    def _task_for(self, message: Outgoing, queue: str, record: QueueRecord | None) -> SubmitTask:
        """A message with the properties of its queue."""
        task = message.task
        headers, priority = task.headers, task.priority
        properties = Properties() if record is None else record.properties
        ttl_ms = min(filter(None, (task.ttl_ms, properties.ttl_ms)), default=None)
        if ttl_ms is not None and properties.dead_letter_exchange is not None:
            # As a TTL does, the lifetime of a delayed task begins when it is due.
            ttl_ms += max(0, (task.run_at_wall_ms or 0) - int(time.time() * 1000))
            headers, ttl_ms = {**headers, LIFETIME_HEADER: str(ttl_ms)}, None
        elif ttl_ms is None and message.is_transient and _may_be_forgotten(record):
            ttl_ms = TRANSIENT_TTL_MS
        if properties.max_priority is not None and self._options.priorities == "amqp":
            priority = min(priority, properties.max_priority)
        name = self._location.name(queue)
        return task._replace(queue=name, headers=headers, priority=priority, ttl_ms=ttl_ms)

    async def _send_events(self) -> None:
        bindings = Bindings(self._location, TIMEOUT_SECONDS)
        while self._events:
            count = min(len(self._events), _EVENT_ROUND_COUNT)
            events = [self._events.popleft() for _ in range(count)]
            try:
                names = {event.exchange for event in events}
                tables = {name: await bindings.of_exchange(name) for name in names}
                queues = {one.queue for table in tables.values() for one in table if one.queue}
                for queue in queues:  # or each event would ask, and they could change places
                    await self._declarations.record_of(queue, TIMEOUT_SECONDS)
                await asyncio.gather(*(self._send_event(one, tables) for one in events))
            except TaskqError as error:
                _log.warning("up to %d events were not sent: %s", count, error)

    async def _send_event(self, event: Outgoing, tables: dict[str, list[Binding]]) -> None:
        found = [one for one in tables[event.exchange] if one.matches(event.routing_key)]
        await self._send(event, found, TIMEOUT_SECONDS)


def _may_be_forgotten(record: QueueRecord | None) -> bool:
    """Whether a queue is unknown, or ends only after a consumer that may never come."""
    if record is None:
        return True
    properties = record.properties
    return properties.auto_delete and not properties.exclusive and properties.expires_ms is None
