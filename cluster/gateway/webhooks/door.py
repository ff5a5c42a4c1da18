"""The worker for deliveries, one in each gateway: claims them, posts them, reports the outcomes.

Retries, leases and dead letters are those of any task. So another node takes over the deliveries of
one that dies.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from uuid import UUID

import structlog
from pydantic import ValidationError

from cluster.config.webhooks import key_of
from cluster.gateway.broker import GATEWAY
from cluster.gateway.door import Context
from cluster.gateway.rest.contents import write_json
from cluster.gateway.webhooks.event import Ended, body_of, signed
from cluster.gateway.webhooks.guard import NotAllowed
from cluster.gateway.webhooks.sender import Gone, NotDelivered, Sender, addresses_of, new_transport
from cluster.gateway.worker_link import WorkerLink
from taskq.client.worker_session import AsyncWorkerSession, completed, failed
from taskq.commands import QueryStatus, TaskResult
from taskq.errors import NotFound, TaskqError
from taskq.limits import WEBHOOK_QUEUE
from taskq.results import ClaimedTask, TaskView

log = structlog.get_logger(__name__)

# After two of them without a heartbeat, other nodes get this one's deliveries.
BEAT_SECS = 5.0
# Its own, because that of the broker may be shorter than the time between heartbeats.
LEASE_SECS = 30.0
# How long a claim waits for deliveries before it is made anew.
CLAIM_SECS = 60.0
# After a request that the cluster did not answer.
PAUSE_SECS = 1.0
# A door has two seconds to stop: for what is under way, and then to give back the rest.
STOP_STEP_SECS = 0.9


class WebhookDoor:
    """See the module."""

    def __init__(self, context: Context) -> None:
        settings = context.settings.webhooks
        self._keys = [key_of(one) for one in (settings.secret, settings.previous_secret) if one]
        self._headers = {
            "content-type": "application/json",
            "user-agent": f"taskq/{context.settings.version}",
        }
        self._sender = Sender(settings, addresses_of, new_transport())
        self._concurrency = settings.concurrency
        self._link = WorkerLink(lambda listener: context.broker.open(GATEWAY, [listener]))
        self._session = AsyncWorkerSession(
            self._link,
            name=f"webhooks@{context.settings.node_id}",
            concurrency=settings.concurrency,
            heartbeat_interval=BEAT_SECS,
        )
        self._registered = False
        self._loops: list[asyncio.Task[None]] = []
        self._running: dict[int, asyncio.Task[None]] = {}  # by token

    async def start(self) -> None:
        """Delivers from now on, as soon as the cluster has a leader."""
        self._loops = [asyncio.create_task(_for_ever(step)) for step in (self._claim, self._beat)]

    async def stop(self) -> None:
        """Deliveries that do not end at once go back to the queue."""
        await _cancel(self._loops)
        if self._running:
            await asyncio.wait(self._running.values(), timeout=STOP_STEP_SECS)
        await _cancel(list(self._running.values()))
        with suppress(TaskqError):  # the worker counts as dead soon
            await self._session.deregister(STOP_STEP_SECS)
        self._link.end()

    async def _claim(self) -> None:
        if not self._registered:
            await self._session.register()
            self._registered = True
        room = self._concurrency - len(self._running)
        if not room:
            await asyncio.wait(self._running.values(), return_when=asyncio.FIRST_COMPLETED)
            return
        tasks = await self._session.claim([WEBHOOK_QUEUE], room, wait=CLAIM_SECS, lease=LEASE_SECS)
        for task in tasks:
            self._running[task.token] = asyncio.create_task(self._run(task))

    async def _beat(self) -> None:
        await asyncio.sleep(BEAT_SECS)
        if self._registered:
            await self._session.heartbeat(self._running)

    async def _run(self, task: ClaimedTask) -> None:
        try:
            with suppress(TaskqError):  # the lease ends, and the delivery is made again
                await self._link.send(await self._attempt(task))
        finally:
            del self._running[task.token]

    async def _attempt(self, task: ClaimedTask) -> TaskResult:
        delivery_id = str(UUID(bytes=task.task_id))
        try:
            ended = Ended.model_validate_json(task.payload)
            body = body_of(ended, await self._completed_task(ended))
            headers = self._headers | signed(self._keys, delivery_id, int(time.time()), body)
            status = await self._sender.post(ended.url, headers, body)
        except ValidationError:
            return failed(task, "ValueError: the payload is not that of a webhook", retry=False)
        except Exception as error:
            if not isinstance(error, NotAllowed | Gone | NotDelivered | TaskqError):
                log.exception("a webhook failed by a bug of taskq", delivery=delivery_id)
            # NotAllowed is retried: the next node may have newer settings.
            retry = not isinstance(error, Gone)
            return failed(task, f"{type(error).__name__}: {error}", retry=retry)
        return completed(task, write_json({"status": status}))

    async def _completed_task(self, ended: Ended) -> TaskView | None:
        if ended.state != "completed":
            return None
        try:
            view: TaskView = await self._link.send(QueryStatus(ended.task_id.bytes))
        except NotFound:
            return None
        return view


async def _for_ever(step: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            await step()
        except TaskqError as error:
            log.debug("webhooks wait for the cluster", why=str(error))
            await asyncio.sleep(PAUSE_SECS)


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
