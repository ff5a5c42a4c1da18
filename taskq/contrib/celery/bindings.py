"""Exchanges and their bindings, as the cluster keeps them. Runs on the client's loop.

    map exchanges          <exchange>                its type and its alternate exchange
    map exchange.<name>    <routing key>\\n<queue>    a binding; publishers read these
    map bindings           <queue> <hash>            the same binding, found by its queue

A binding leads to a queue of the cluster, or to a stream (`streams.py`).
"""

from __future__ import annotations

import asyncio
import json
from hashlib import sha256
from typing import NamedTuple

from taskq.contrib.celery.location import Location

# The binding of a stream ends this long after a listener has renewed it last. Other listeners may
# share it, so it is not deleted.
STREAM_BINDING_SECONDS = 300.0


class Binding(NamedTuple):
    """`kind`: direct, topic or fanout. `queue`: kombu's name, or empty for a stream. `ttl_ms`: of
    the messages that take this way. Version 0.2.0 reads exactly these fields."""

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


class Exchange(NamedTuple):
    """`alternate` gets the messages that no binding matches."""

    kind: str
    alternate: str | None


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


class Bindings:
    """Reads and writes exchanges and bindings. `seconds`: the deadline of each request."""

    def __init__(self, location: Location, seconds: float) -> None:
        self._location = location
        self._seconds = seconds
        self._exchanges = location.map("exchanges")
        self._by_queue = location.map("bindings")

    async def exchange(self, name: str) -> Exchange | None:
        """An exchange, if it was declared."""
        value = await self._exchanges.get(self._location.name(name), timeout=self._seconds)
        return None if value is None else Exchange(*json.loads(value)[: len(Exchange._fields)])

    async def store_exchange(self, name: str, exchange: Exchange) -> None:
        """Stores an exchange."""
        value = json.dumps(exchange).encode()
        await self._exchanges.set(self._location.name(name), value, timeout=self._seconds)

    async def delete_exchange(self, name: str) -> None:
        """Deletes an exchange with its bindings."""
        await asyncio.gather(*map(self.remove, await self.of_exchange(name)))
        await self._exchanges.delete(self._location.name(name), timeout=self._seconds)

    async def add(self, binding: Binding) -> None:
        """Binds a queue. Every new connection does so again, which only reads."""
        value, seconds = json.dumps(binding).encode(), self._seconds
        places = (
            (self._by_queue, self._key_by_queue(binding)),
            (self._location.map(f"exchange.{binding.exchange}"), binding.key),
        )
        known = await asyncio.gather(*(table.get(key, timeout=seconds) for table, key in places))
        if known != [value, value]:
            await asyncio.gather(*(table.set(key, value, timeout=seconds) for table, key in places))

    async def add_stream(self, binding: Binding) -> int:
        """Binds a stream for a while. Every message that the binding leads to has a greater
        version than this returns."""
        table, value = self._location.map(f"exchange.{binding.exchange}"), json.dumps(binding)
        version = await table.set(
            binding.key, value.encode(), ttl=STREAM_BINDING_SECONDS, timeout=self._seconds
        )
        return version or 0

    async def remove(self, binding: Binding, version: int | None = None) -> None:
        """Ends a binding; with a `version` of `of_queue`, only if it was not made anew since."""
        table = self._location.map(f"exchange.{binding.exchange}")
        known = await table.pair(binding.key, timeout=self._seconds)
        key = self._key_by_queue(binding)
        deleted = await self._by_queue.delete(key, if_version=version, timeout=self._seconds)
        if known is not None and (deleted or version is None):
            await table.delete(binding.key, if_version=known.version, timeout=self._seconds)

    async def of_exchange(self, name: str, prefix: str = "") -> list[Binding]:
        """The bindings of an exchange whose keys begin with `prefix`."""
        pairs = self._location.map(f"exchange.{name}").pairs(prefix=prefix, timeout=self._seconds)
        return [Binding(*json.loads(pair.value)) async for pair in pairs]

    async def of_queue(self, queue: str) -> list[tuple[Binding, int]]:
        """The bindings of a queue, with their versions."""
        pairs = self._by_queue.pairs(prefix=f"{self._location.name(queue)} ", timeout=self._seconds)
        return [(Binding(*json.loads(pair.value)), pair.version) async for pair in pairs]

    def _key_by_queue(self, binding: Binding) -> str:
        digest = sha256(f"{binding.exchange}\n{binding.routing_key}".encode()).hexdigest()
        return f"{self._location.name(binding.queue)} {digest[:32]}"
