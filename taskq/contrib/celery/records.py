"""What the cluster knows of each declared queue, and how a temporary queue ends. Runs on the
client's loop.

    unknown --declared--> alive --its marks run out--> due --cleared--> ended --a day--> unknown

The map `queues` has a record for each queue. Beside it are marks with a TTL, which those renew who
keep the queue alive. So a queue also becomes due if their processes are killed.

    <queue> record            name and properties
    <queue> owner             the connection that has declared it `exclusive`
    <queue> used              lasts `x-expires` from the last use
    <queue> consumer <id>     a connection that consumes
"""

from __future__ import annotations

import asyncio
import json
import re
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from taskq.commands import CancelTask, ListTasks, ListWorkers
from taskq.contrib.celery.bindings import Bindings
from taskq.contrib.celery.location import Location
from taskq.contrib.celery.properties import Properties, is_for_results
from taskq.errors import NotFound
from taskq.limits import DURATION_MS_MAX
from taskq.messages.maps import Pair
from taskq.results import TaskState

OWNER, USED, CONSUMER = "owner", "used", "consumer "
# Replies to a queue that has ended are dropped for this long. Later they wait, with a TTL.
_ENDED_SECONDS = 86_400
_RECORD = "record"
# In the order in which a task passes them when its consumer goes away.
_UNFINISHED = (TaskState.LEASED, TaskState.RETRYING, TaskState.SCHEDULED, TaskState.READY)
_PAGE_COUNT = 500
# Consumers of version 0.2.0 set no marks. Their names lack the number of the channel.
_is_unmarked_consumer = re.compile(r"celery@.*-\d+").fullmatch


class QueueRecord(NamedTuple):
    """`queue` is kombu's name. `consumed`: it has had a consumer."""

    queue: str
    properties: Properties
    consumed: bool = False
    ended: bool = False


class QueueState(NamedTuple):
    """A queue at one moment. `version` is that of its record, 0 without one."""

    record: QueueRecord | None
    version: int
    marks: dict[str, Pair]

    @property
    def alive(self) -> QueueRecord | None:
        """The record, unless the queue has ended."""
        return None if self.record is None or self.record.ended else self.record

    @property
    def consumer_count(self) -> int:
        """Connections that consume; only temporary queues count them."""
        return sum(mark.startswith(CONSUMER) for mark in self.marks)

    @property
    def is_due(self) -> bool:
        """Whether RabbitMQ would have deleted the queue by now."""
        if (record := self.alive) is None or self.consumer_count:
            return False
        properties = record.properties
        return (
            (properties.exclusive and OWNER not in self.marks)
            or (properties.auto_delete and record.consumed)
            or (properties.expires_ms is not None and USED not in self.marks)
        )


class QueueRecords:
    """Reads and writes the records and marks of queues, and ends those that are due. `seconds`:
    the deadline of each request."""

    def __init__(self, location: Location, seconds: float) -> None:
        self._location = location
        self._seconds = seconds
        self._map = location.map("queues")

    async def read(self, queue: str) -> QueueState:
        """The state of a queue, which may be due."""
        pairs = self._map.pairs(prefix=self._key(queue, ""), timeout=self._seconds)
        return _state([pair async for pair in pairs])

    async def current(self, queue: str) -> QueueState:
        """The state of a queue. If it is due, it is ended first."""
        state = await self.read(queue)
        if state.record and state.is_due and not await self._has_unmarked_consumer(state.record):
            await self._end(queue, state)
            state = await self.read(queue)
        return state

    async def due(self) -> list[str]:
        """All queues that are due."""
        by_queue = defaultdict(list)
        async for pair in self._map.pairs(timeout=self._seconds):
            by_queue[pair.key.partition(" ")[0]].append(pair)
        states = map(_state, by_queue.values())
        return [state.record.queue for state in states if state.record and state.is_due]

    async def store(self, record: QueueRecord, version: int | None) -> bool:
        """Stores a record. False if the stored one has another version."""
        fields = {**record._asdict(), "properties": record.properties._asdict()}
        stored = await self._map.set(
            self._key(record.queue, _RECORD),
            json.dumps(fields).encode(),
            ttl=_ENDED_SECONDS if record.ended else None,
            evictable=record.ended,
            if_version=version,
            timeout=self._seconds,
        )
        return stored is not None

    async def mark(
        self, queue: str, mark: str, seconds: float, value: str = "", version: int | None = None
    ) -> bool:
        """Sets a mark for some seconds. False if the stored one has another version."""
        key, ttl = self._key(queue, mark), min(seconds, DURATION_MS_MAX / 1000)
        stored = await self._map.set(
            key, value.encode(), ttl=ttl, if_version=version, timeout=self._seconds
        )
        return stored is not None

    async def use(self, queue: str, seconds: float, version: int | None) -> bool:
        """Sets the mark `USED`, unless another connection has just done so. False if the mark that
        had `version` has run out meanwhile."""
        return (
            await self.mark(queue, USED, seconds, version=version)
            or await self._map.get(self._key(queue, USED), timeout=self._seconds) is not None
        )

    async def unmark(self, queue: str, mark: str, version: int | None = None) -> None:
        """Removes a mark."""
        await self._map.delete(self._key(queue, mark), if_version=version, timeout=self._seconds)

    async def claimants(self, queue: str) -> list[str]:
        """The names of the workers whose last claim may have been for this queue."""
        name = self._location.name(queue)
        return [
            worker.name
            async for workers in self._location.client.pages(ListWorkers())
            for worker in workers
            if name in worker.queues or worker.queue_count > len(worker.queues)
        ]

    async def _end(self, queue: str, due: QueueState) -> None:
        """Removes messages and bindings. Another process may end the queue at the same time, and
        declare it anew. So only that is removed which was seen before the queue was still due."""
        bindings = Bindings(self._location, self._seconds)
        for task_state in _UNFINISHED:
            question = ListTasks(self._location.name(queue), task_state, limit=_PAGE_COUNT)
            while True:
                page = await self._location.client.send(question, self._seconds)
                if page.tasks and not await self._is_still(queue, due):
                    return
                await asyncio.gather(*(self._cancel(task.task_id) for task in page.tasks))
                if page.after is None:
                    break
                question = question._replace(after=page.after)
        bound = await bindings.of_queue(queue)
        if due.record is not None and await self._is_still(queue, due):
            await asyncio.gather(*(bindings.remove(*one) for one in bound))
            await self.store(due.record._replace(ended=True), due.version)

    async def _is_still(self, queue: str, due: QueueState) -> bool:
        state = await self.read(queue)
        return state.is_due and state.version == due.version

    async def _cancel(self, task_id: bytes) -> None:
        try:
            await self._location.client.send(CancelTask(task_id), self._seconds)
        except NotFound:
            pass  # it has ended, and is not kept

    async def _has_unmarked_consumer(self, record: QueueRecord) -> bool:
        queue, properties = record.queue, record.properties
        if properties.exclusive or is_for_results(queue, properties):
            return False  # only the program that has declared it consumes it
        return any(map(_is_unmarked_consumer, await self.claimants(queue)))

    def _key(self, queue: str, mark: str) -> str:
        return f"{self._location.name(queue)} {mark}"


def _state(pairs: Iterable[Pair]) -> QueueState:
    marks = {pair.key.partition(" ")[2]: pair for pair in pairs}
    if (stored := marks.pop(_RECORD, None)) is None:
        return QueueState(None, 0, marks)
    fields = json.loads(stored.value)
    properties = Properties(*(fields["properties"][name] for name in Properties._fields))
    record = QueueRecord(fields["queue"], properties, fields["consumed"], fields["ended"])
    return QueueState(record, stored.version, marks)
