"""Exchanges: each is a map of its bindings, which the publisher reads. Runs on the client's loop.

A binding leads to a queue of the cluster, or to a stream. A stream is a map to which messages are
appended with a TTL; all listeners with the same binding read it (`listener.py`). So an event is
stored once however many workers hear it, and is no task: it is in no statistics, passes when the
queues are full, and leaves nothing behind if a listener is killed.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections import deque
from collections.abc import Awaitable
from typing import Any, NamedTuple

from taskq.commands import SubmitTask
from taskq.contrib.celery.envelope import derived_id
from taskq.contrib.celery.location import Location
from taskq.errors import TaskqError
from taskq.messages.maps import SetKey

# A temporary binding ends this long after its connection has renewed it last. Other connections
# may share it, so it is not deleted.
BINDING_SECONDS = 300.0
RENEW_SECONDS = 30.0
# Messages stay in a stream at least this long: a listener misses none in a change of leader.
STREAM_TTL_MS = 60_000
# Events that wait to be sent. If the cluster is away for long, the oldest are dropped.
EVENT_COUNT_MAX = 10_000
_EVENT_ROUND_COUNT = 200

_log = logging.getLogger("taskq.celery")


class Binding(NamedTuple):
    """`kind`: direct, topic or fanout. `queue`: kombu's name, or empty for a stream. `ttl_ms`: of
    the messages that take this way."""

    exchange: str
    kind: str
    routing_key: str
    queue: str
    ttl_ms: int | None

    @property
    def key(self) -> str:
        return f"{self.routing_key}\n{self.queue}"

    @property
    def stream(self) -> str:
        return f"stream.{self.exchange}:{self.routing_key}"

    def matches(self, routing_key: str) -> bool:
        if self.kind == "topic":
            return matches_topic(self.routing_key, routing_key)
        return self.kind == "fanout" or self.routing_key == routing_key


def matches_topic(pattern: str, routing_key: str) -> bool:
    """As in AMQP: `*` stands for one word, `#` for any number of words."""
    words = routing_key.split(".") if routing_key else []
    counts = {0}  # how many words the pattern so far can stand for
    for part in pattern.split(".") if pattern else ():
        if part == "#" and counts:
            counts = set(range(min(counts), len(words) + 1))
        else:
            counts = {n + 1 for n in counts if n < len(words) and part in ("*", words[n])}
    return len(words) in counts


class Exchanges:
    """What one of kombu's connections binds and publishes."""

    def __init__(self, location: Location) -> None:
        self._location = location
        self._temporary: dict[tuple[str, Binding], None] = {}  # with the name of their queue
        self._renewing: asyncio.Task[None] | None = None
        self._events: deque[tuple[str, str, SubmitTask]] = deque(maxlen=EVENT_COUNT_MAX)
        self._sending: asyncio.Task[None] | None = None

    async def bind(self, binding: Binding, ttl: float | None = None) -> int:
        """Stores a binding. Every message that it leads to has a greater version than this
        returns."""
        table = self._location.map(f"exchange.{binding.exchange}")
        value = json.dumps(binding).encode()
        if ttl is None and (known := await table.pair(binding.key)) and known.value == value:
            return known.version  # every new connection declares its queues again
        return await table.set(binding.key, value, ttl=ttl) or 0

    async def bind_temporary(self, queue: str, binding: Binding) -> int:
        """As `bind`, for as long as this connection has the queue."""
        version = await self.bind(binding, BINDING_SECONDS)
        self._temporary[queue, binding] = None
        if self._renewing is None or self._renewing.done():
            self._renewing = asyncio.create_task(self._renew())
        return version

    async def unbind(self, queue: str, binding: Binding) -> None:
        """Ends a binding. That of a stream ends with its TTL."""
        self._temporary.pop((queue, binding), None)
        if binding.queue:
            await self._location.map(f"exchange.{binding.exchange}").delete(binding.key)

    async def submit(self, task: SubmitTask, seconds: float) -> None:
        """Puts a message into the queue that it names."""
        await self._location.client.send(task, seconds, retry_full=True)

    async def publish(
        self, exchange: str, kind: str, routing_key: str, task: SubmitTask, seconds: float
    ) -> None:
        """Sends a message wherever the exchange's bindings lead. `kind` is empty if unknown."""
        prefix = f"{routing_key}\n" if kind == "direct" else ""
        bindings = await self._bindings(exchange, prefix, seconds)
        sent = await asyncio.gather(*self._send(bindings, routing_key, task, seconds))
        if task.name and not sent:
            text = "task %s was dropped: no queue is bound to exchange %r with routing key %r"
            _log.warning(text, task.name, exchange, routing_key)

    def publish_event(self, exchange: str, routing_key: str, task: SubmitTask) -> None:
        """As `publish`, in order, but nobody waits: a worker sends three events for each task."""
        self._events.append((exchange, routing_key, task))
        if self._sending is None or self._sending.done():
            self._sending = asyncio.create_task(self._send_events())

    async def close(self, seconds: float) -> None:
        """Stops renewing, and gives the last events some time."""
        self._temporary.clear()
        if self._renewing is not None:
            self._renewing.cancel()
        if self._sending is not None:
            await asyncio.wait([self._sending], timeout=seconds)
            self._sending.cancel()
        self._renewing = self._sending = None

    async def _bindings(self, exchange: str, prefix: str, seconds: float | None) -> list[Binding]:
        pairs = self._location.map(f"exchange.{exchange}").pairs(prefix=prefix, timeout=seconds)
        return [Binding(*json.loads(pair.value)) async for pair in pairs]

    def _send(
        self, bindings: list[Binding], routing_key: str, task: SubmitTask, seconds: float | None
    ) -> list[Awaitable[Any]]:
        assert task.id is not None
        location = self._location
        commands: list[SubmitTask | SetKey] = []
        for binding in bindings:
            if not binding.matches(routing_key):
                continue
            if binding.queue:
                # The same id if two bindings lead to one queue: it gets the message once.
                task_id, queue = derived_id(task.id, binding.queue), location.name(binding.queue)
                ttl_ms = min(filter(None, (task.ttl_ms, binding.ttl_ms)), default=None)
                commands.append(task._replace(id=task_id, queue=queue, ttl_ms=ttl_ms))
            else:
                stream = location.map(binding.stream).name
                ttl_ms = max(binding.ttl_ms or 0, STREAM_TTL_MS)
                commands.append(SetKey(stream, None, task.payload, ttl_ms, change_id=task.id))
        return [location.client.send(one, seconds, retry_full=True) for one in commands]

    async def _send_events(self) -> None:
        while self._events:
            count = min(len(self._events), _EVENT_ROUND_COUNT)
            events = [self._events.popleft() for _ in range(count)]
            try:
                names = {exchange for exchange, _, _ in events}
                tables = {name: await self._bindings(name, "", None) for name in names}
                sent = [self._send(tables[name], key, task, None) for name, key, task in events]
                await asyncio.gather(*(one for some in sent for one in some))
            except TaskqError as error:
                _log.warning("up to %d events were not sent: %s", count, error)

    async def _renew(self) -> None:
        while self._temporary:
            await asyncio.sleep(RENEW_SECONDS)
            for queue, binding in list(self._temporary):
                try:
                    if (queue, binding) in self._temporary:
                        await self.bind(binding, BINDING_SECONDS)
                except TaskqError as error:
                    _log.warning("the binding of %s was not renewed: %s", queue, error)
