"""Sends rejected and expired messages to their queue's dead-letter exchange. Runs on the client's
loop.

The cluster forgets the payload of a task whose TTL ends. So a message of such a queue has no TTL
there, but a header with its lifetime. The process that first sees it expired sends it on: a
consumer that claims it, or one that looks after the queue (`upkeep.py`). All use the same id for
that, so it arrives once.
"""

from __future__ import annotations

import asyncio
import logging
import math
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from taskq.client.identifier import new_task_id
from taskq.commands import CancelTask, DescribeTask, ExplainQueues, ListTasks
from taskq.contrib.celery.envelope import LIFETIME_HEADER, derived_id, outgoing, unpack
from taskq.contrib.celery.exchanges import Exchanges
from taskq.contrib.celery.location import Location
from taskq.contrib.celery.options import Options
from taskq.contrib.celery.queues.properties import warn_once
from taskq.contrib.celery.queues.records import Record
from taskq.limits import FRAME_SIZE_MAX
from taskq.results import ClaimedTask, TaskState, TaskView

_PAGE_COUNT = 100
_TIME_SIZE = 6  # the first bytes of a task id

_log = logging.getLogger("taskq.celery")


class DeadLetters:
    """See the module. `seconds` is the deadline of each request."""

    def __init__(self, location: Location, options: Options, exchanges: Exchanges) -> None:
        self._location = location
        self._options = options
        self._exchanges = exchanges

    async def reject(self, record: Record, task: ClaimedTask, seconds: float) -> bool:
        """Sends a rejected message on. False if no queue has taken it."""
        return await self._send(record, task.payload, "rejected", new_task_id(), seconds)

    async def has_expired(self, task: ClaimedTask, seconds: float) -> bool:
        """Whether the lifetime of a message is over, by the cluster's clock."""
        return _end_wall_ms(task) <= await self._now(task.queue, seconds)

    async def expire(
        self, record: Record, task: ClaimedTask | TaskView, payload: bytes, seconds: float
    ) -> bool:
        """Sends an expired message on. False if no queue has taken it."""
        # Queues are looked through in the order of ids, so the id tells when the message came.
        time = int(_end_wall_ms(task)).to_bytes(_TIME_SIZE)
        task_id = time + derived_id(task.task_id, "expired")[_TIME_SIZE:]
        return await self._send(record, payload, "expired", task_id, seconds)

    async def expire_waiting(self, record: Record, seconds: float) -> float:
        """Sends on the expired messages at the front of a queue. Returns the seconds until the
        next one expires; infinity if none is known."""
        name, soonest = self._location.name(record.queue), math.inf
        question = ListTasks(name, TaskState.READY, limit=_PAGE_COUNT)
        while True:
            page = await self._location.client.send(question, seconds)
            if not page.tasks:
                return soonest
            now = await self._now(name, seconds)
            ends = [(_end_wall_ms(task) - now) / 1000 for task in page.tasks]
            soonest = min([soonest, *(end for end in ends if end > 0)])
            expired = [task for task, end in zip(page.tasks, ends, strict=True) if end <= 0]
            await asyncio.gather(*(self._take_out(record, task, seconds) for task in expired))
            if not expired or page.after is None:
                return soonest
            question = question._replace(after=page.after)

    async def _take_out(self, record: Record, task: TaskView, seconds: float) -> None:
        client = self._location.client
        details = await client.send(DescribeTask(task.task_id, FRAME_SIZE_MAX // 2), seconds)
        if details.tasks[0].state != TaskState.READY:
            return
        if len(details.payload or b"") != task.size:
            text = "only a consumer can send hidden messages to its x-dead-letter-exchange"
            warn_once(f"queue {record.queue!r}: {text}")
            return
        if not await self.expire(record, task, details.payload, seconds):
            text = "message %s has expired in %r, and its x-dead-letter-exchange has no queue"
            _log.warning(text, UUID(bytes=task.task_id), record.queue)
        await client.send(CancelTask(task.task_id), seconds)

    async def _now(self, name: str, seconds: float) -> int:
        return int((await self._location.client.send(ExplainQueues([name]), seconds)).wall_ms)

    async def _send(
        self, record: Record, payload: bytes, reason: str, task_id: bytes, seconds: float
    ) -> bool:
        exchange, key = (
            record.properties.dead_letter_exchange,
            record.properties.dead_letter_routing_key,
        )
        if exchange is None:
            return False
        message = unpack(payload)
        if key is None:
            key = message["properties"]["delivery_info"].get("routing_key") or ""
        deaths = _note_death(message, record.queue, reason)
        sent = outgoing(message, exchange, key, self._options, task_id)
        return await self._exchanges.publish(sent._replace(avoided=_circle(deaths)), seconds)


def _end_wall_ms(task: ClaimedTask | TaskView) -> float:
    lifetime = task.headers.get(LIFETIME_HEADER, "")
    return task.submitted_wall_ms + int(lifetime) if lifetime.isdecimal() else math.inf


def _note_death(message: dict[str, Any], queue: str, reason: str) -> list[dict[str, Any]]:
    """Writes RabbitMQ's headers. Returns `x-death`, which has the last death first."""
    headers, properties = message["headers"], message["properties"]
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
    deaths = [death]
    for one in earlier if isinstance(earlier, list) else ():
        if not isinstance(one, dict):
            continue
        if (one.get("queue"), one.get("reason")) != (queue, reason):
            deaths.append(one)
        elif isinstance(one.get("count"), int):
            deaths[0] = {**one, "count": one["count"] + 1}
    headers["x-death"] = deaths
    for name in ("reason", "queue", "exchange"):
        headers.setdefault(f"x-first-death-{name}", death[name])
        headers[f"x-last-death-{name}"] = death[name]
    return deaths


def _circle(deaths: list[dict[str, Any]]) -> frozenset[str]:
    """The queues in which a message has expired since it was last rejected. If it went back to
    one of them, it would go round for ever."""
    queues = set()
    for death in deaths:
        if death.get("reason") == "rejected":
            break
        queues.add(str(death.get("queue")))
    return frozenset(queues)
