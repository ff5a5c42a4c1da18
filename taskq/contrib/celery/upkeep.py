"""Deletes expired AMQP queues, and forwards expired messages to dead-letter exchanges.

RabbitMQ does this work on the server. With taskq, the kombu connections do it in the background, on
the client's event loop. Each connection handles the expiry of the queues that it uses, and of the
messages that it sends. A connection with a consumer also maintains all other queues, because their
programs may have exited. The periodic search for queues to delete is called a sweep.

Connections coordinate through the map `upkeep`, a key-value table in the cluster:

    expiring <queue>   lists a queue that has a dead-letter exchange and expiring messages
    sweep              an expiring lock, taken by the connection that performs the sweep
"""

import asyncio
import logging
import math
from collections.abc import Coroutine
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.client.identifier import new_task_id
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.commands import CancelTask, DescribeTask, ExplainQueues, ListTasks
from taskq.contrib.celery.envelope import LIFETIME_HEADER, derived_id, outgoing, unpack
from taskq.contrib.celery.exchanges import Exchanges
from taskq.contrib.celery.location import Location, Options
from taskq.contrib.celery.properties import warn_once
from taskq.contrib.celery.records import QueueRecord, QueueRecords
from taskq.errors import TaskqError
from taskq.limits import FRAME_SIZE_MAX
from taskq.results import ClaimedTask, TaskState, TaskView

# The interval between two rounds of maintenance.
ROUND_SECONDS = 5.0
# The interval between two sweeps. If a queue's `x-expires` is shorter than this, a sweep would be
# too late, so every connection that uses the queue also watches it.
SWEEP_SECONDS = 30.0
# The shortest pause between two checks for a queue's expired messages.
_PAUSE_SECONDS_MIN = 0.1
# The shortest pause between two checks of whether the queue itself has expired.
_QUEUE_PAUSE_SECONDS_MIN = 5 * _PAUSE_SECONDS_MIN
_EXPIRING = "expiring "
_SWEEP = "sweep"
_PAGE_COUNT = 100
# The length in bytes of the timestamp at the start of a task id.
_TIME_SIZE = 6

_log = logging.getLogger("taskq.celery")


class Upkeep:
    """Runs one connection's background jobs, which delete queues and expire messages."""

    def __init__(self, location: Location, dead_letters: DeadLetters) -> None:
        self._location = location
        self._dead_letters = dead_letters
        # The running jobs, by the kind of job and the queue.
        self._running: dict[tuple[str, str], asyncio.Task[None]] = {}
        # For each queue, the timer of the next check for expired messages.
        self._alarms: dict[str, asyncio.TimerHandle] = {}
        # For each queue, the event through which that timer starts the check.
        self._woken: dict[str, asyncio.Event] = {}
        # The cluster id and the queue of each `expiring` key that this connection has written.
        self._listed: set[tuple[str, str]] = set()
        self._closed = False

    def watch(self, record: QueueRecord) -> None:
        """Starts watching a queue that the connection uses, if its `x-expires` is short."""
        expires_ms = record.properties.expires_ms
        if expires_ms is not None and expires_ms <= SWEEP_SECONDS * 1000:
            self._start("end", record.queue, self._end_when_due(record.queue))

    async def expect(self, queue: str, lifetime: float, seconds: float) -> None:
        """Schedules a check for a message that will expire in `lifetime` seconds.

        Called before the message is sent to a queue with a dead-letter exchange. `seconds` is the
        request timeout.
        """
        listed = self._location.client.channel.cluster_id, queue
        if listed not in self._listed:
            key = _EXPIRING + self._location.name(queue)
            await self._location.map("upkeep").set(key, queue.encode(), timeout=seconds)
            self._listed.add(listed)
        self._start("expire", queue, self._expire_messages(queue))
        self._wake_in(queue, lifetime)

    def maintain_all_queues(self) -> None:
        """Starts the periodic maintenance of all queues. Called when the connection consumes."""
        self._start("rounds", "", self._make_rounds())

    def close(self) -> None:
        """Cancels all jobs. The next connection that checks a queue completes unfinished work."""
        self._closed = True
        for task in self._running.values():
            task.cancel()
        for alarm in self._alarms.values():
            alarm.cancel()

    def _start(self, kind: str, queue: str, work: Coroutine[Any, Any, None]) -> None:
        """Starts a background job, unless one of the same kind is running for the queue."""
        if self._closed or (kind, queue) in self._running:
            work.close()  # avoids Python's warning about a coroutine that was never awaited
            return
        task = asyncio.create_task(work)
        self._running[kind, queue] = task
        task.add_done_callback(lambda _: self._running.pop((kind, queue)))

    def _wake_in(self, queue: str, seconds: float) -> None:
        """Schedules a check for expired messages, unless an earlier check is already scheduled."""
        loop = asyncio.get_running_loop()
        alarm = self._alarms.get(queue)
        when = loop.time() + max(seconds, _PAUSE_SECONDS_MIN)
        # An alarm whose time is in the past has already fired, so it does not count.
        has_earlier_check = alarm is not None and loop.time() < alarm.when() <= when
        if self._closed or has_earlier_check:
            return
        if alarm is not None:
            alarm.cancel()
        woken = self._woken.setdefault(queue, asyncio.Event())
        self._alarms[queue] = loop.call_at(when, woken.set)

    async def _end_when_due(self, queue: str) -> None:
        """Checks a queue twice in each `x-expires` period, until the queue is deleted."""
        records = QueueRecords(self._location, TIMEOUT_SECONDS)
        with suppress(TaskqError):  # after an error, a sweep will delete the queue
            while True:
                state = await records.current(queue)  # deletes the queue if it has expired
                record = state.alive
                if record is None or record.properties.expires_ms is None:
                    return
                period = record.properties.expires_ms / 1000
                await real_sleep_async(max(period / 2, _QUEUE_PAUSE_SECONDS_MIN))

    async def _expire_messages(self, queue: str) -> None:
        """Forwards a queue's expired messages for as long as it has a dead-letter exchange."""
        records = QueueRecords(self._location, TIMEOUT_SECONDS)
        woken = self._woken.setdefault(queue, asyncio.Event())
        while True:
            woken.clear()
            pause = ROUND_SECONDS
            try:
                record = (await records.current(queue)).alive
                if record is None or record.properties.dead_letter_exchange is None:
                    await self._unlist(queue)
                    return
                soonest = await self._dead_letters.expire_waiting(record, TIMEOUT_SECONDS)
                pause = min(pause, soonest)
                if record.properties.ttl_ms:
                    # A message that arrives right now will expire after the queue's TTL.
                    pause = min(pause, record.properties.ttl_ms / 1000)
            except (TaskqError, ValueError) as error:
                _log.warning("could not dead-letter expired messages of %r: %s", queue, error)
            self._wake_in(queue, pause)
            await woken.wait()

    async def _unlist(self, queue: str) -> None:
        """Deletes a queue's `expiring` key, so that other connections stop checking the queue."""
        self._listed.discard((self._location.client.channel.cluster_id, queue))
        await self._location.map("upkeep").delete(_EXPIRING + self._location.name(queue))

    async def _make_rounds(self) -> None:
        while True:
            try:
                await self._make_round()
            except TaskqError as error:
                _log.debug("queue maintenance failed: %s", error)
            await real_sleep_async(ROUND_SECONDS)

    async def _make_round(self) -> None:
        """Starts a job for each `expiring` key, and sweeps if the lock is free."""
        table = self._location.map("upkeep")
        entries = {pair.key: pair.value async for pair in table.pairs()}
        for key, value in entries.items():
            if key.startswith(_EXPIRING):
                self._start("expire", value.decode(), self._expire_messages(value.decode()))
        if _SWEEP in entries:
            return  # the lock is taken
        # With `if_version=0`, the write succeeds only if the key does not exist.
        has_lock = await table.set(_SWEEP, b"", ttl=SWEEP_SECONDS, if_version=0)
        if has_lock:
            records = QueueRecords(self._location, TIMEOUT_SECONDS)
            for queue in await records.due():
                await records.current(queue)  # deletes the queue


class DeadLetters:
    """Forwards rejected and expired messages to their queue's dead-letter exchange.

    The cluster discards a task's payload when its TTL ends. Messages that must be forwarded
    therefore have no TTL. A header holds their lifetime instead.

    Any process that finds an expired message forwards it, whether during a delivery or during
    maintenance. All processes derive the same id for the forwarded message, so it arrives once.

    A parameter named `seconds` is the timeout of each request.
    """

    def __init__(self, location: Location, options: Options, exchanges: Exchanges) -> None:
        self._location = location
        self._options = options
        self._exchanges = exchanges

    async def reject(self, record: QueueRecord, task: ClaimedTask, seconds: float) -> bool:
        """Forwards a rejected message. Returns whether any queue received it."""
        return await self._send(record, task.payload, "rejected", new_task_id(), seconds)

    async def has_expired(self, task: ClaimedTask, seconds: float) -> bool:
        """Returns whether a message has expired, according to the cluster's clock."""
        return _end_wall_ms(task) <= await self._now(task.queue, seconds)

    async def expire(
        self, record: QueueRecord, task: ClaimedTask | TaskView, payload: bytes, seconds: float
    ) -> bool:
        """Forwards an expired message. Returns whether any queue received it."""
        # The forwarded message needs a new id. A queue is scanned in the order of the timestamps
        # with which ids begin. The message enters its next queue on expiry, so the new id begins
        # with the expiry time.
        timestamp = int(_end_wall_ms(task)).to_bytes(_TIME_SIZE)
        task_id = timestamp + derived_id(task.task_id, "expired")[_TIME_SIZE:]
        return await self._send(record, payload, "expired", task_id, seconds)

    async def expire_waiting(self, record: QueueRecord, seconds: float) -> float:
        """Forwards the expired messages at the front of a queue.

        Returns the seconds until the next message expires, or infinity if none is known to expire.
        """
        name = self._location.name(record.queue)
        soonest = math.inf
        query = ListTasks(name, TaskState.READY, limit=_PAGE_COUNT)
        while True:
            page = await self._location.client.send(query, seconds)
            if not page.tasks:
                return soonest
            now = await self._now(name, seconds)
            expired = []
            for task in page.tasks:
                seconds_left = (_end_wall_ms(task) - now) / 1000
                if seconds_left > 0:
                    soonest = min(soonest, seconds_left)
                else:
                    expired.append(task)
            await asyncio.gather(
                *(self._forward_and_remove(record, task, seconds) for task in expired)
            )
            if not expired or page.after is None:
                return soonest
            query = query._replace(after=page.after)

    async def _forward_and_remove(
        self, record: QueueRecord, task: TaskView, seconds: float
    ) -> None:
        """Forwards an expired message that is still waiting, and removes it from its queue."""
        client = self._location.client
        # `FRAME_SIZE_MAX // 2` asks for as much of the payload as a query can return.
        details = await client.send(DescribeTask(task.task_id, FRAME_SIZE_MAX // 2), seconds)
        if details.tasks[0].state != TaskState.READY:
            return  # another process has claimed or removed the message since it was listed
        # If the message was sent with hidden arguments, the query does not return its payload.
        if len(details.payload or b"") != task.size:
            text = "only a consumer can send hidden messages to its x-dead-letter-exchange"
            warn_once(f"queue {record.queue!r}: {text}")
            return
        if not await self.expire(record, task, details.payload, seconds):
            text = "message %s has expired in %r, and its x-dead-letter-exchange has no queue"
            _log.warning(text, UUID(bytes=task.task_id), record.queue)
        await client.send(CancelTask(task.task_id), seconds)

    async def _now(self, name: str, seconds: float) -> int:
        """Returns the cluster's time in milliseconds, taken from a query about the queue `name`."""
        reply = await self._location.client.send(ExplainQueues([name]), seconds)
        return int(reply.wall_ms)

    async def _send(
        self, record: QueueRecord, payload: bytes, reason: str, task_id: bytes, seconds: float
    ) -> bool:
        """Publishes a message to the dead-letter exchange. Returns whether a queue received it."""
        exchange = record.properties.dead_letter_exchange
        key = record.properties.dead_letter_routing_key
        if exchange is None:
            return False
        message = unpack(payload)
        if key is None:
            key = message["properties"]["delivery_info"].get("routing_key") or ""
        deaths = _note_death(message, record.queue, reason)
        forwarded = outgoing(message, exchange, key, self._options, task_id)
        return await self._exchanges.publish(
            forwarded._replace(avoided=_queues_in_cycle(deaths)), seconds
        )


def _end_wall_ms(task: ClaimedTask | TaskView) -> float:
    """Returns when a message expires, in milliseconds since the epoch, or infinity for never."""
    lifetime = task.headers.get(LIFETIME_HEADER, "")
    if not lifetime.isdecimal():
        return math.inf
    return task.submitted_wall_ms + int(lifetime)


def _note_death(message: dict[str, Any], queue: str, reason: str) -> list[dict[str, Any]]:
    """Adds RabbitMQ's dead-letter headers to a message.

    Returns the header `x-death`, which lists the message's rejections and expiries, newest first.
    """
    headers = message["headers"]
    properties = message["properties"]
    route = properties["delivery_info"]
    death = {
        "count": 1,
        "reason": reason,
        "queue": queue,
        "time": datetime.now(UTC).replace(microsecond=0),
        "exchange": route.get("exchange", ""),
        "routing-keys": [route.get("routing_key", "")],
    }
    if (expiration := properties.pop("expiration", None)) is not None:
        death["original-expiration"] = expiration
    earlier = headers.get("x-death")
    if not isinstance(earlier, list):
        earlier = []
    deaths = [death]
    for entry in earlier:
        if not isinstance(entry, dict):
            continue
        if (entry.get("queue"), entry.get("reason")) != (queue, reason):
            deaths.append(entry)
        elif isinstance(entry.get("count"), int):
            # The message already has an entry for this queue and reason. Use that entry instead of
            # the new one, with its count increased.
            deaths[0] = {**entry, "count": entry["count"] + 1}
    headers["x-death"] = deaths
    for name in ("reason", "queue", "exchange"):
        headers.setdefault(f"x-first-death-{name}", death[name])
        headers[f"x-last-death-{name}"] = death[name]
    return deaths


def _queues_in_cycle(deaths: list[dict[str, Any]]) -> frozenset[str]:
    """Returns the queues in which a message has expired since it was last rejected.

    Forwarding the message to one of those queues would create an endless cycle.
    """
    queues = set()
    for death in deaths:
        if death.get("reason") == "rejected":
            break
        queues.add(str(death.get("queue")))
    return frozenset(queues)
