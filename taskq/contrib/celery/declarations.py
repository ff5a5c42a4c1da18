"""Tracks the queues, exchanges, bindings and consumers of one kombu connection.

The cluster stores a record for each declared queue. A temporary queue (`exclusive`, `auto_delete`
or `x-expires`) also has marks, which are expiring keys that show who owns or uses the queue (see
`records.py`). This module renews the connection's marks, which keeps those queues alive.

When a queue is deleted, its record is kept and gets the flag `ended`. A `QueueState` holds a
queue's record and marks. `state.alive` returns the record, or None for an unknown or deleted queue.

Queues for events, broadcasts and remote control hold no messages. They listen to streams, which are
short-lived logs of messages (see `streams.py`). Remote control queues and exchanges are also called
mailboxes.

kombu repeats its declarations after a lost connection, but the taskq client reconnects without
telling kombu. If the client finds a new cluster at the old address, this module therefore repeats
the declarations itself.

All changes run on the client's event loop. Other threads only read. A parameter named `seconds` is
the timeout of each request.
"""

import asyncio
import logging
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from uuid import uuid4

from amqp.exceptions import ResourceLocked

from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.contrib.celery.bindings import Binding, Bindings, Exchange
from taskq.contrib.celery.location import Location
from taskq.contrib.celery.properties import (
    Properties,
    is_broadcast,
    is_mailbox,
    only_listens,
    warn_once,
)
from taskq.contrib.celery.records import (
    CONSUMER,
    OWNER,
    USED,
    QueueRecord,
    QueueRecords,
    QueueState,
)
from taskq.contrib.celery.streams import StreamListener
from taskq.errors import TaskqError

# A mark is renewed this many times within its lifetime, which is called the lease.
_RENEWALS_PER_LEASE = 3
# The bindings of streams also expire, and are renewed this often.
_STREAM_RENEW_SECONDS = 30.0
# How often a consumer checks whether the client has connected to a different cluster.
_POLL_SECONDS = 1.0
# How long to cache the records of permanent queues that other connections have declared.
_CACHE_SECONDS = 1.0
_PREDECLARED = {f"amq.{kind}": Exchange(kind, None) for kind in ("direct", "topic", "fanout")}

_log = logging.getLogger("taskq.celery")


class Declarations:
    """The declarations of one connection. Queues are identified by kombu's names.

    - `location`: the cluster, and the prefix of the names in it.
    - `lease`: how many seconds the connection's marks last if they are not renewed.
    - `wake`: called when a stream has a new message.
    - `on_use`: called with the record of each queue that the connection uses.
    """

    def __init__(
        self,
        location: Location,
        lease: float,
        wake: Callable[[], None],
        on_use: Callable[[QueueRecord], None],
    ) -> None:
        self.queues: dict[str, Properties] = {}
        # For each queue that listens to streams, the listener of each of its bindings.
        self.listeners: dict[str, dict[Binding, StreamListener]] = {}
        self._exchanges: dict[str, Exchange] = {}
        self._bindings: defaultdict[str, set[Binding]] = defaultdict(set)
        # The number of this connection's consumers of each temporary queue.
        self._consumers: Counter[str] = Counter()
        # The temporary queues that this connection owns or consumes.
        self._held: dict[str, Properties] = {}
        # The queues whose declarations have not reached the cluster yet.
        self._pending: set[str] = set()
        # The records of permanent queues that other connections have declared.
        self._cached: dict[str, QueueRecord] = {}
        self._cached_until = 0.0
        # The cluster that received the declarations, or "" before the first declaration.
        self._cluster_id = ""
        # Identifies this connection in marks.
        self._id = uuid4().hex
        self._location = location
        self._lease = lease
        self._wake = wake
        self._on_queue_use = on_use
        # Prevents a renewal from restoring a mark or binding that is being removed.
        self._change_lock = asyncio.Lock()
        self._renewal_task: asyncio.Task[None] | None = None

    def listens(self, queue: str) -> bool:
        """Returns whether a queue listens to streams instead of holding messages."""
        return is_mailbox(queue) or bool(self.listeners.get(queue))

    def kind_of(self, exchange: str) -> str:
        """Returns an exchange's type, or "" if this connection has not declared the exchange."""
        known = self._exchanges.get(exchange) or _PREDECLARED.get(exchange)
        return "" if known is None else known.kind

    # --- declaring -------------------------------------------------------------------------------

    async def declare_exchange(self, name: str, exchange: Exchange, seconds: float) -> None:
        """Declares an exchange, replacing any earlier declaration."""
        if not is_mailbox(name):
            bindings = Bindings(self._location, seconds)
            stored = await bindings.exchange(name)
            if stored is not None and stored != exchange:
                setting = "type" if stored.kind != exchange.kind else "alternate-exchange"
                warn_once(f"exchange {name!r} had another {setting}; this declaration replaces it")
            if stored != exchange:
                await bindings.store_exchange(name, exchange)
            self._note_cluster()
        self._exchanges[name] = exchange

    async def delete_exchange(self, name: str, seconds: float) -> None:
        """Deletes an exchange with its bindings."""
        await Bindings(self._location, seconds).delete_exchange(name)
        self._exchanges.pop(name, None)
        for bindings in self._bindings.values():
            bindings -= {binding for binding in bindings if binding.exchange == name}

    async def declare(self, queue: str, properties: Properties, seconds: float) -> int:
        """Declares a queue, replacing any earlier declaration.

        Returns the number of consuming connections, which is counted only for temporary queues.
        Raises `ResourceLocked` if the declaration conflicts with the exclusive use of the queue.
        """
        count = 0
        if not only_listens(queue, properties):
            count = await self._declare(queue, properties, QueueRecords(self._location, seconds))
            if properties.exclusive:
                self._held[queue] = properties
                self._start_renewing()
        self.queues[queue] = properties
        self._pending.discard(queue)
        return count

    def declare_later(self, queue: str, properties: Properties) -> None:
        """Postpones a queue's declaration until just before the next message is sent."""
        self.queues[queue] = properties
        self._pending.add(queue)

    async def _declare(self, queue: str, properties: Properties, records: QueueRecords) -> int:
        """Stores a queue's marks and record. Returns the number of consuming connections."""
        # The writes below succeed only if the state is unchanged since it was read. If a mark has
        # expired, or another connection has changed the queue, the loop reads the state again.
        while True:
            state = await self._checked_state(queue, records)
            stored = state.alive
            if stored is not None and properties.exclusive and not stored.properties.exclusive:
                raise ResourceLocked(
                    f"RESOURCE_LOCKED - queue {queue!r} exists and is not exclusive"
                )
            changed = [] if stored is None else stored.properties.differences(properties)
            if changed:
                text = f"had other values of {', '.join(changed)}; this declaration replaces them"
                warn_once(f"queue {queue!r} {text}")
            if not await self._mark(queue, properties, state, records):
                continue
            has_consumers = stored is not None and state.consumer_count > 0
            record = QueueRecord(queue, properties, has_consumers)
            is_stored = stored is not None and stored.properties == properties
            if is_stored or await records.store(record, state.version):
                self._note_cluster()
                self._on_queue_use(record)
                return state.consumer_count

    async def _mark(
        self, queue: str, properties: Properties, state: QueueState, records: QueueRecords
    ) -> bool:
        """Marks a queue as owned and as used, if needed. Returns False if `state` is outdated."""
        versions = {mark: pair.version for mark, pair in state.marks.items()}
        if properties.exclusive:
            owner_version = versions.get(OWNER, 0)  # Version 0 requires that no mark exists.
            if not await records.mark(queue, OWNER, self._lease, self._id, owner_version):
                return False
        # The mark `USED` implements `x-expires`. If the queue has consumers, they renew that mark.
        if properties.expires_ms is None or state.consumer_count:
            return True
        return await records.use(queue, properties.expires_ms / 1000, versions.get(USED))

    async def _checked_state(self, queue: str, records: QueueRecords) -> QueueState:
        """Returns a queue's state. Raises `ResourceLocked` if another connection owns the queue."""
        state = await records.current(queue)
        owner = state.marks.get(OWNER)
        if owner is not None and owner.value.decode() != self._id:
            text = f"RESOURCE_LOCKED - queue {queue!r} is exclusive to another connection"
            raise ResourceLocked(f"{text}, until that closes or its lease ends")
        return state

    async def checked_state(self, queue: str, seconds: float) -> QueueState:
        """Returns a queue's state. Raises `ResourceLocked` if another connection owns the queue."""
        return await self._checked_state(queue, QueueRecords(self._location, seconds))

    async def use(self, queue: str, seconds: float) -> None:
        """Restarts a queue's `x-expires` period, because a message is about to be fetched.

        Raises `ResourceLocked` if another connection owns the queue.
        """
        if self._permanent_record(queue) is None:
            records = QueueRecords(self._location, seconds)
            state = await self._checked_state(queue, records)
            if (record := state.alive) is not None:
                self._remember(record)
                # Renew only the mark for `x-expires`, without taking ownership of the queue.
                await self._mark(queue, record.properties._replace(exclusive=False), state, records)

    async def delete(self, queue: str, seconds: float) -> None:
        """Deletes a queue and all its bindings. The caller has already purged its messages."""
        async with self._change_lock:
            properties = self.queues.pop(queue, Properties())
            own_bindings = self._bindings.pop(queue, set())
            self._held.pop(queue, None)
            self._cached.pop(queue, None)
            self._pending.discard(queue)
            for listener in self.listeners.pop(queue, {}).values():
                listener.pause()
            if only_listens(queue, properties):
                return
            bindings = Bindings(self._location, seconds)
            records = QueueRecords(self._location, seconds)
            stored_bindings = [binding for binding, _ in await bindings.of_queue(queue)]
            bound = {*own_bindings, *stored_bindings}
            # The bindings of streams are left to expire, because other listeners may share them.
            await asyncio.gather(*(bindings.remove(binding) for binding in bound if binding.queue))
            state = await records.read(queue)
            if (record := state.alive) is not None:
                await records.store(record._replace(ended=True), version=None)
            await asyncio.gather(*(records.unmark(queue, mark) for mark in state.marks))

    # --- binding ---------------------------------------------------------------------------------

    async def bind(self, queue: str, exchange: str, routing_key: str, seconds: float) -> None:
        """Binds a queue to an exchange, so that it receives the messages that match the key."""
        bindings = Bindings(self._location, seconds)
        binding = await self._binding(queue, exchange, routing_key, bindings)
        if binding.queue:
            await bindings.add(binding)
        elif binding not in self.listeners.get(queue, ()):
            # A binding without a queue leads to a stream, which needs a listener.
            version = await bindings.add_stream(binding)
            listener = StreamListener(self._location, binding.stream, version, self._wake)
            self.listeners.setdefault(queue, {})[binding] = listener
            self._start_renewing()
        self._bindings[queue].add(binding)
        self._note_cluster()

    async def unbind(self, queue: str, exchange: str, routing_key: str, seconds: float) -> None:
        """Removes a binding, even if another connection created it."""
        bindings = Bindings(self._location, seconds)
        binding = await self._binding(queue, exchange, routing_key, bindings)
        async with self._change_lock:
            self._bindings[queue].discard(binding)
            if listener := self.listeners.get(queue, {}).pop(binding, None):
                listener.pause()
            if binding.queue:
                await bindings.remove(binding)

    async def _binding(
        self, queue: str, exchange: str, routing_key: str, bindings: Bindings
    ) -> Binding:
        """Builds a binding. Its field `queue` is empty if the queue listens to a stream."""
        kind = self.kind_of(exchange)
        if not kind:
            known = await bindings.exchange(exchange)
            kind = "direct" if known is None else known.kind
        properties = self.queues.get(queue, Properties())
        if only_listens(queue, properties):
            uses_stream = True
        else:
            uses_stream = kind == "fanout" and is_broadcast(queue, properties)
        key = "" if kind == "fanout" else routing_key
        target_queue = "" if uses_stream else queue
        return Binding(exchange, kind, key, target_queue, properties.ttl_ms)

    # --- publishing ------------------------------------------------------------------------------

    def known_record(self, queue: str) -> QueueRecord | None:
        """Returns the record of a permanent queue that this connection has declared.

        Returns None for other queues, and whenever declarations still have to be sent. Any thread
        may call this method.
        """
        properties = self.queues.get(queue)
        if (
            properties is None
            or properties.is_temporary
            or self._pending
            or self._has_cluster_changed()
        ):
            return None
        return QueueRecord(queue, properties)

    async def record_of(self, queue: str, seconds: float) -> QueueRecord | None:
        """Returns a queue's record, or None. The record may belong to a deleted queue."""
        if (record := self._permanent_record(queue)) is None:
            record = (await QueueRecords(self._location, seconds).current(queue)).record
            if record is not None and not record.ended:
                self._remember(record)
        return record

    def _permanent_record(self, queue: str) -> QueueRecord | None:
        """Returns a queue's record if the queue is known to be permanent. Sends no request."""
        if (properties := self.queues.get(queue)) is not None:
            return None if properties.is_temporary else QueueRecord(queue, properties)
        if time.monotonic() > self._cached_until:
            self._cached.clear()
            self._cached_until = time.monotonic() + _CACHE_SECONDS
        return self._cached.get(queue)

    def _remember(self, record: QueueRecord) -> None:
        """Caches the record of a permanent queue, and reports the use of any queue to `on_use`."""
        if not record.properties.is_temporary:
            self._cached[record.queue] = record
        self._on_queue_use(record)

    async def restore(self, seconds: float) -> bool:
        """Sends the declarations that the cluster lacks. Returns whether any queue was declared."""
        if self._has_cluster_changed():
            cluster_id = self._location.client.channel.cluster_id
            for name, exchange in list(self._exchanges.items()):
                await self.declare_exchange(name, exchange, seconds)
            for queue in {*self.queues, *self._bindings}:
                is_temporary = self.queues.get(queue, Properties()).is_temporary
                # Leave out temporary queues that this connection no longer uses.
                if not is_temporary or queue in self._held or self.listens(queue):
                    self._pending.add(queue)
            self._cluster_id = cluster_id
        pending = list(self._pending)
        for queue in pending:
            await self._declare_again(queue, seconds)
        return bool(pending)

    async def restore_route(self, exchange: str, routing_key: str, seconds: float) -> None:
        """Repeats the declarations of this connection's queues that match a routing key.

        The queues may have expired, or another connection may have deleted them.
        """
        if not exchange:  # On the default exchange, the routing key is the name of the queue.
            await self._declare_again(routing_key, seconds)
        for queue, bindings in list(self._bindings.items()):
            if any(
                binding.exchange == exchange and binding.matches(routing_key)
                for binding in bindings
            ):
                await self._declare_again(queue, seconds)

    async def _declare_again(self, queue: str, seconds: float) -> None:
        properties = self.queues.get(queue) or self._held.get(queue)
        if properties is not None and not only_listens(queue, properties):
            await self._declare(queue, properties, QueueRecords(self._location, seconds))
        bindings = Bindings(self._location, seconds)
        for binding in list(self._bindings.get(queue, ())):
            if binding.queue:
                await bindings.add(binding)
            else:
                await bindings.add_stream(binding)
        self._pending.discard(queue)

    def _has_cluster_changed(self) -> bool:
        """Returns whether the client has connected to a new cluster since the declarations."""
        return self._cluster_id not in ("", self._location.client.channel.cluster_id)

    def _note_cluster(self) -> None:
        """Remembers which cluster has received the connection's first declaration."""
        self._cluster_id = self._cluster_id or self._location.client.channel.cluster_id

    # --- consuming -------------------------------------------------------------------------------

    async def add_consumer(self, queue: str, seconds: float) -> None:
        """Registers a consumer, which keeps a temporary queue alive.

        Raises `ResourceLocked` if another connection owns the queue.
        """
        self._start_renewing()
        properties = self.queues.get(queue, Properties())
        if only_listens(queue, properties) or self._permanent_record(queue) is not None:
            return
        records = QueueRecords(self._location, seconds)
        async with self._change_lock:
            state = await self._checked_state(queue, records)
            if state.alive is not None:
                properties = state.alive.properties
            if properties.is_temporary:
                self._held[queue] = properties
                await self._renew(queue, seconds, consumes=True)
                self._consumers[queue] += 1

    async def remove_consumer(self, queue: str, seconds: float) -> None:
        """Unregisters a consumer.

        When the last consumer leaves, an `auto_delete` queue is deleted, and the `x-expires` period
        of an expiring queue begins.
        """
        async with self._change_lock:
            self._consumers -= Counter([queue])  # subtracts one, but never goes below zero
            properties = self._held.get(queue)
            if self._consumers[queue] or properties is None:
                return
            if not properties.exclusive:
                del self._held[queue]
            records = QueueRecords(self._location, seconds)
            if properties.expires_ms is not None:
                await records.mark(queue, USED, properties.expires_ms / 1000)
            await records.unmark(queue, CONSUMER + self._id)
            state = await records.current(queue)  # Deletes the queue if nothing keeps it alive.
            if state.alive is not None:
                self._on_queue_use(state.alive)
            elif self._held.pop(queue, None) is not None:
                await self._disown(queue, records)

    async def close(self, seconds: float) -> None:
        """Stops all renewals, and deletes the connection's exclusive queues."""
        if self._renewal_task is not None:
            self._renewal_task.cancel()
        records = QueueRecords(self._location, seconds)
        async with self._change_lock:
            held = self._held
            self._held = {}
            self._renewal_task = None
            self._consumers.clear()
            for queue in held:
                await records.unmark(queue, CONSUMER + self._id)
                await self._disown(queue, records)
                await records.current(queue)  # deletes the queue if nothing keeps it alive

    async def _disown(self, queue: str, records: QueueRecords) -> None:
        """Removes a queue's owner mark if the mark belongs to this connection."""
        owner = (await records.read(queue)).marks.get(OWNER)
        if owner is not None and owner.value.decode() == self._id:
            await records.unmark(queue, OWNER, owner.version)

    # --- renewing --------------------------------------------------------------------------------

    def _start_renewing(self) -> None:
        if self._renewal_task is None:
            self._renewal_task = asyncio.create_task(self._keep_alive())

    async def _keep_alive(self) -> None:
        """Renews marks and stream bindings periodically, until the connection closes."""
        interval = self._lease / _RENEWALS_PER_LEASE
        marks_renewed_at = time.monotonic()
        streams_renewed_at = marks_renewed_at
        while True:
            await real_sleep_async(min(interval, _POLL_SECONDS))
            now = time.monotonic()
            try:
                was_restored = await self.restore(TIMEOUT_SECONDS)
                if was_restored or now >= marks_renewed_at + interval:
                    for queue in list(self._held):
                        await self._renew_if_held(queue)
                    marks_renewed_at = now
                if now >= streams_renewed_at + _STREAM_RENEW_SECONDS:
                    bindings = Bindings(self._location, TIMEOUT_SECONDS)
                    stream_bindings: set[Binding] = set().union(*self.listeners.values())
                    for binding in stream_bindings:
                        await bindings.add_stream(binding)
                    streams_renewed_at = now
            except (TaskqError, ResourceLocked) as error:
                _log.warning("temporary queues and bindings were not renewed: %s", error)
                await real_sleep_async(interval)

    async def _renew_if_held(self, queue: str) -> None:
        async with self._change_lock:
            if queue not in self._held:
                return
            try:
                await self._renew(queue, TIMEOUT_SECONDS, consumes=self._consumers[queue] > 0)
            except ResourceLocked as error:
                del self._held[queue]
                _log.warning("this connection was out of contact for too long: %s", error)

    async def _renew(self, queue: str, seconds: float, *, consumes: bool) -> None:
        """Renews a temporary queue's marks, and declares the queue again if it was deleted.

        The marks are written before the record is checked. Expired marks do not delete a queue
        until some process notices them, so a late renewal can still save the queue's messages.
        """
        properties = self._held[queue]
        records = QueueRecords(self._location, seconds)
        if consumes:
            await records.mark(queue, CONSUMER + self._id, self._lease)
            if properties.expires_ms is not None:
                # If this process dies, the `x-expires` period starts when its consumer mark ends.
                await records.mark(queue, USED, self._lease + properties.expires_ms / 1000)
        state = await records.read(queue)
        owner = state.marks.get(OWNER)
        if properties.exclusive and (owner is None or owner.value.decode() == self._id):
            owner_version = owner.version if owner else 0
            await records.mark(queue, OWNER, self._lease, self._id, owner_version)
        # A queue with `x-expires` is meant to expire while unused, so it stays deleted.
        may_expire = not consumes and properties.expires_ms is not None
        if state.alive is None and not may_expire:
            await self._declare_again(queue, seconds)
            state = await records.read(queue)
        record = state.alive
        # An `auto_delete` queue is deleted only after it has had a consumer, so record that it has.
        if consumes and record is not None and not record.consumed:
            await records.store(record._replace(consumed=True), state.version)
