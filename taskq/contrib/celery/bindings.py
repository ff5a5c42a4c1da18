"""Stores AMQP exchanges and bindings in the cluster, for the Celery transport.

A binding routes an exchange's messages to a queue or to a stream. A stream is a short-lived log of
messages that many listeners can read (see `streams.py`).

The data is kept in maps, the cluster's key-value tables:

    map               key                       value
    exchanges         <exchange>                the type and the alternate exchange
    exchange.<name>   <routing key>\\n<queue>    a binding, for publishers to look up
    bindings          <queue> <hash>            the same binding, indexed by its queue

Each write to a map gets a version number, which is greater than that of all earlier writes.

The coroutines run on the taskq client's event loop.
"""

import asyncio
import json
from hashlib import sha256
from typing import NamedTuple

from taskq.contrib.celery.location import Location

# A stream's binding expires this long after a listener last renewed it. A listener never deletes
# the binding, because other listeners may share it.
STREAM_BINDING_SECONDS = 300.0


class Binding(NamedTuple):
    """A route from an exchange to a queue or stream.

    It is stored as a JSON list. Do not change the fields: stored bindings have exactly these.
    """

    exchange: str
    kind: str  # the exchange's type: "direct", "topic" or "fanout"
    routing_key: str
    queue: str  # kombu's name for the queue, or "" if the target is a stream
    ttl_ms: int | None  # the TTL of the messages that are routed through this binding

    @property
    def key(self) -> str:
        """The binding's key in the map of its exchange."""
        return f"{self.routing_key}\n{self.queue}"

    @property
    def stream(self) -> str:
        """The name of the target stream, if `queue` is empty."""
        return f"stream.{self.exchange}:{self.routing_key}"

    def matches(self, routing_key: str) -> bool:
        """Returns whether a message with this routing key is routed through the binding."""
        if self.kind == "topic":
            return matches_topic(self.routing_key, routing_key)
        return self.kind == "fanout" or self.routing_key == routing_key


class Exchange(NamedTuple):
    """The stored properties of an exchange."""

    kind: str  # "direct", "topic" or "fanout"
    alternate: str | None  # the exchange that receives the messages that match no binding


def matches_topic(pattern: str, routing_key: str) -> bool:
    """Returns whether a routing key matches an AMQP topic pattern.

    Words are separated by dots. `*` matches one word, and `#` matches any number of words.
    """
    words = routing_key.split(".") if routing_key else []
    parts = pattern.split(".") if pattern else []
    # Because of "#", the pattern so far may match in several ways. `counts` holds the number of
    # words that each of those ways has consumed.
    counts = {0}
    for part in parts:
        if not counts:
            return False
        if part == "#":
            # "#" consumes any number of the remaining words, including none.
            counts = set(range(min(counts), len(words) + 1))
        else:
            # Any other part consumes the next word, if it matches.
            counts = {
                count + 1 for count in counts if count < len(words) and part in ("*", words[count])
            }
    return len(words) in counts


class Bindings:
    """Reads and writes exchanges and bindings. `seconds` is the timeout of each request."""

    def __init__(self, location: Location, seconds: float) -> None:
        self._location = location
        self._seconds = seconds
        self._exchanges = location.map("exchanges")
        self._by_queue = location.map("bindings")

    async def exchange(self, name: str) -> Exchange | None:
        """Returns an exchange, or None if it was not declared."""
        value = await self._exchanges.get(self._location.name(name), timeout=self._seconds)
        if value is None:
            return None
        fields = json.loads(value)
        return Exchange(*fields[: len(Exchange._fields)])  # Ignores any unknown extra fields.

    async def store_exchange(self, name: str, exchange: Exchange) -> None:
        """Stores an exchange."""
        value = json.dumps(exchange).encode()
        await self._exchanges.set(self._location.name(name), value, timeout=self._seconds)

    async def delete_exchange(self, name: str) -> None:
        """Deletes an exchange with its bindings."""
        await asyncio.gather(*map(self.remove, await self.of_exchange(name)))
        await self._exchanges.delete(self._location.name(name), timeout=self._seconds)

    async def add(self, binding: Binding) -> None:
        """Stores the binding of a queue.

        Every new connection repeats its bindings, so an unchanged binding is not written again.
        """
        value = json.dumps(binding).encode()
        seconds = self._seconds
        places = (
            (self._by_queue, self._key_by_queue(binding)),
            (self._location.map(f"exchange.{binding.exchange}"), binding.key),
        )
        stored = await asyncio.gather(*(table.get(key, timeout=seconds) for table, key in places))
        if stored != [value, value]:
            await asyncio.gather(*(table.set(key, value, timeout=seconds) for table, key in places))

    async def add_stream(self, binding: Binding) -> int:
        """Stores or renews the binding of a stream, and returns the version of that write.

        Streams are maps too, so any message that is appended later gets a greater version. A
        listener can therefore start reading at the returned version.
        """
        table = self._location.map(f"exchange.{binding.exchange}")
        value = json.dumps(binding)
        version = await table.set(
            binding.key, value.encode(), ttl=STREAM_BINDING_SECONDS, timeout=self._seconds
        )
        return version or 0  # Only a conditional write can return None.

    async def remove(self, binding: Binding, version: int | None = None) -> None:
        """Deletes a binding.

        If `version` is given, the binding is deleted only if it still has that version. `of_queue`
        returns the versions.
        """
        # The binding has one copy in the exchange's map, and one in `_by_queue`. `version` refers
        # to the copy in `_by_queue`.
        table = self._location.map(f"exchange.{binding.exchange}")
        stored = await table.pair(binding.key, timeout=self._seconds)
        key = self._key_by_queue(binding)
        deleted = await self._by_queue.delete(key, if_version=version, timeout=self._seconds)
        if version is not None and not deleted:
            return  # The binding no longer has the given version.
        if stored is not None:
            # `if_version` protects a copy that another process has written since the read above.
            await table.delete(binding.key, if_version=stored.version, timeout=self._seconds)

    async def of_exchange(self, name: str, prefix: str = "") -> list[Binding]:
        """Returns an exchange's bindings whose keys begin with `prefix`."""
        pairs = self._location.map(f"exchange.{name}").pairs(prefix=prefix, timeout=self._seconds)
        return [Binding(*json.loads(pair.value)) async for pair in pairs]

    async def of_queue(self, queue: str) -> list[tuple[Binding, int]]:
        """Returns a queue's bindings, each with its version."""
        pairs = self._by_queue.pairs(prefix=f"{self._location.name(queue)} ", timeout=self._seconds)
        return [(Binding(*json.loads(pair.value)), pair.version) async for pair in pairs]

    def _key_by_queue(self, binding: Binding) -> str:
        digest = sha256(f"{binding.exchange}\n{binding.routing_key}".encode()).hexdigest()
        return f"{self._location.name(binding.queue)} {digest[:32]}"
