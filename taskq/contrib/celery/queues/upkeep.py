"""What RabbitMQ does when a time is over: it ends queues, and sends expired messages to dead-letter
exchanges. Runs on the client's loop.

A connection watches the queues that it uses, if they need prompt action. A connection that
consumes also looks after those of others, whose processes may be gone.

    map upkeep    expiring <queue>    a queue that has a dead-letter exchange and expiring messages
                  sweep               taken for a while by the one that looks for due queues
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.contrib.celery.location import Location
from taskq.contrib.celery.queues.dead_letters import DeadLetters
from taskq.contrib.celery.queues.records import Record, Records
from taskq.errors import TaskqError

ROUND_SECONDS = 5.0
# A queue that expires sooner is watched by all that use it; others are found by the sweep.
SWEEP_SECONDS = 30.0
_PAUSE_SECONDS_MIN = 0.1
_EXPIRING, _SWEEP = "expiring ", "sweep"

_log = logging.getLogger("taskq.celery")


class Upkeep:
    """See the module."""

    def __init__(self, location: Location, dead_letters: DeadLetters) -> None:
        self._location = location
        self._dead_letters = dead_letters
        self._running: dict[tuple[str, str], asyncio.Task[None]] = {}  # by duty and queue
        self._alarms: dict[str, asyncio.TimerHandle] = {}
        self._woken: dict[str, asyncio.Event] = {}
        self._listed: set[tuple[str, str]] = set()  # cluster id and queue
        self._closed = False

    def watch(self, record: Record) -> None:
        """The connection uses this queue."""
        expires_ms = record.properties.expires_ms
        if expires_ms is not None and expires_ms <= SWEEP_SECONDS * 1000:
            self._start("end", record.queue, self._end_when_due(record.queue))

    async def expect(self, queue: str, lifetime: float, seconds: float) -> None:
        """A message is about to go to a queue with a dead-letter exchange, for `lifetime`
        seconds."""
        listed = self._location.client.channel.cluster_id, queue
        if listed not in self._listed:
            key = _EXPIRING + self._location.name(queue)
            await self._location.map("upkeep").set(key, queue.encode(), timeout=seconds)
            self._listed.add(listed)
        self._start("expire", queue, self._expire_messages(queue))
        self._wake_in(queue, lifetime)

    def look_after_all(self) -> None:
        """The connection consumes."""
        self._start("rounds", "", self._make_rounds())

    def close(self) -> None:
        """Stops. What is half done is finished by the next one that looks."""
        self._closed = True
        for task in self._running.values():
            task.cancel()
        for alarm in self._alarms.values():
            alarm.cancel()

    def _start(self, duty: str, queue: str, work: Coroutine[Any, Any, None]) -> None:
        if self._closed or (duty, queue) in self._running:
            work.close()
            return
        task = self._running[duty, queue] = asyncio.create_task(work)
        task.add_done_callback(lambda _: self._running.pop((duty, queue)))

    def _wake_in(self, queue: str, seconds: float) -> None:
        loop, alarm = asyncio.get_running_loop(), self._alarms.get(queue)
        when = loop.time() + max(seconds, _PAUSE_SECONDS_MIN)
        if self._closed or (alarm is not None and loop.time() < alarm.when() <= when):
            return
        if alarm is not None:
            alarm.cancel()
        self._alarms[queue] = loop.call_at(when, self._woken.setdefault(queue, asyncio.Event()).set)

    async def _end_when_due(self, queue: str) -> None:
        records = Records(self._location, TIMEOUT_SECONDS)
        with suppress(TaskqError):  # then it is left to the sweep
            while (record := (await records.current(queue)).alive) is not None:
                if (expires_ms := record.properties.expires_ms) is None:
                    return
                await asyncio.sleep(max(expires_ms / 2000, 5 * _PAUSE_SECONDS_MIN))

    async def _expire_messages(self, queue: str) -> None:
        records = Records(self._location, TIMEOUT_SECONDS)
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
                # A message that comes just now expires after the queue's TTL.
                pause = min(pause, soonest, (record.properties.ttl_ms or pause * 1000) / 1000)
            except (TaskqError, ValueError) as error:
                _log.warning("could not dead-letter expired messages of %r: %s", queue, error)
            self._wake_in(queue, pause)
            await woken.wait()

    async def _unlist(self, queue: str) -> None:
        self._listed.discard((self._location.client.channel.cluster_id, queue))
        await self._location.map("upkeep").delete(_EXPIRING + self._location.name(queue))

    async def _make_rounds(self) -> None:
        while True:
            try:
                await self._make_round()
            except TaskqError as error:
                _log.debug("queue maintenance failed: %s", error)
            await asyncio.sleep(ROUND_SECONDS)

    async def _make_round(self) -> None:
        table = self._location.map("upkeep")
        found = {pair.key: pair.value async for pair in table.pairs()}
        for key, value in found.items():
            if key.startswith(_EXPIRING):
                self._start("expire", value.decode(), self._expire_messages(value.decode()))
        if _SWEEP not in found and await table.set(_SWEEP, b"", ttl=SWEEP_SECONDS, if_version=0):
            records = Records(self._location, TIMEOUT_SECONDS)
            for queue in await records.due():
                await records.current(queue)
