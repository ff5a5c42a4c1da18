"""The worker that delivers webhooks, which runs in each node's gateway process.

When a task with a webhook ends, the cluster adds a delivery to an internal queue. This worker
claims the delivery, posts it to the receiving server, and reports the outcome. The body and its
signature follow the Standard Webhooks specification.

A delivery is an ordinary task, with retries and a lease. If a node dies, another node therefore
takes over its deliveries. A `Keeper` from the client library claims the deliveries and renews their
leases.
"""

import asyncio
import base64
import hmac
import math
import os
import time
from collections.abc import Sequence
from uuid import UUID

import structlog
from pydantic import BaseModel, ValidationError

from cluster.config.webhooks import key_of
from cluster.gateway.rest.contents import write_content
from cluster.gateway.rest.json_text import write_json
from cluster.gateway.upstream.broker import GATEWAY
from cluster.gateway.upstream.context import Context
from cluster.gateway.upstream.node_client import NodeClient
from cluster.gateway.webhooks.receivers import PARKED_COUNT_MAX, Later, Receivers
from cluster.gateway.webhooks.sender import (
    Declined,
    Gone,
    NotDelivered,
    Resolver,
    Sender,
    new_transport,
)
from taskq.client.display.notation import time_text
from taskq.client.leases.held import Holding
from taskq.client.leases.holder import Answer, Holder, Report
from taskq.client.leases.keeper import Keeper
from taskq.client.leases.link import SessionLink
from taskq.client.worker_session import completed, failed
from taskq.commands import Nack, QueryStatus
from taskq.errors import NotFound, TaskqError
from taskq.limits import GATEWAY_WORKER_MARK, KIB, RECEIVER_CONCURRENCY, WEBHOOK_QUEUE
from taskq.messages.flow import RetryAfter
from taskq.messages.webhook_url import NotAllowed
from taskq.results import ClaimedTask, TaskView

log = structlog.get_logger(__name__)

# If this worker misses two heartbeats, other nodes take over its deliveries.
HEARTBEAT_SECS = 5.0
# Deliveries have a fixed lease, so that a short default lease cannot cause duplicates.
LEASE_SECS = 30.0
# The pause before claiming again after the cluster has refused a claim.
PAUSE_SECS = 1.0
# Stopping has two steps, which must fit into two seconds together. First the deliveries in progress
# may finish, and then the remaining deliveries are released.
STOP_STEP_SECS = 0.9
# Up to this many deliveries to slow receivers do not count against the worker's concurrency, so
# that they cannot block the rest of the queue. `receivers.py` lets `PARKED_COUNT_MAX` deliveries
# wait a long time to be sent. The other 500 wait only briefly.
SLOW_COUNT_MAX = PARKED_COUNT_MAX + 500
# With these statuses, `Retry-After` applies to all deliveries to the receiver.
OVERLOADED = (429, 503)
# Larger results are left out of the event, and the receiver must fetch them. Some web frameworks
# refuse bodies above 100 kB by default.
RESULT_SIZE_MAX = 64 * KIB
# The minimum delay of a retry starts at one second, and doubles at most this many times.
_DOUBLINGS_MAX = 11


class _EndedTask(BaseModel):
    """The payload of a delivery, which describes the task that has ended."""

    url: str
    task_id: UUID
    queue: str
    name: str
    state: str
    attempt: int
    ended_wall_ms: int
    reason: str


class WebhookDispatcher:
    """Holds the leases of deliveries, and runs one asyncio task for each."""

    def __init__(self, context: Context) -> None:
        settings = context.settings.webhooks
        secrets = (settings.secret, settings.previous_secret)
        self._keys = [key_of(secret) for secret in secrets if secret]
        self._headers = {
            "content-type": "application/json",
            "user-agent": f"taskq/{context.settings.version}",
        }
        self._sender = Sender(settings, Resolver(), new_transport())
        self._client = NodeClient(context.broker, GATEWAY)
        name = f"webhooks@{context.settings.node_id}"
        link = SessionLink(self._client, name, settings.concurrency, HEARTBEAT_SECS, LEASE_SECS)
        # A worker id has 16 bytes. This prefix hides the worker from lists and counts of workers.
        link.session.worker_id = GATEWAY_WORKER_MARK + os.urandom(16 - len(GATEWAY_WORKER_MARK))
        # One receiver may use only three quarters of this node's concurrency.
        three_quarters = max(1, settings.concurrency * 3 // 4)
        per_receiver = min(RECEIVER_CONCURRENCY, three_quarters)
        self._receivers = Receivers(per_receiver, settings.concurrency, self._slowed)
        self._concurrency = settings.concurrency
        # The keeper claims deliveries and renews their leases. These are its callbacks.
        holder = Holder(
            room=self._capacity,
            take=self._take,
            stop=self._stop_delivery,
            answered=self._answered,
            failed=self._failed,
            warn=lambda text: log.debug("webhooks are waiting for the cluster", why=text),
        )
        self._keeper: Keeper = Keeper(link, holder, name, HEARTBEAT_SECS)
        self._is_stopping = False
        self._running: dict[int, asyncio.Task[None]] = {}  # by the token of the lease

    async def start(self) -> None:
        """Starts claiming deliveries, which succeeds once the cluster has a leader."""
        self._claim()

    async def stop(self) -> None:
        """Stops the worker, and returns deliveries that do not finish quickly to the queue."""
        self._is_stopping = True
        self._keeper.claim_from()  # without queues, this stops claiming
        await self._keeper.until(lambda: not self._keeper.held, STOP_STEP_SECS)
        await self._keeper.close(0.0, STOP_STEP_SECS)  # releases the remaining deliveries at once
        await self._client.close()

    def _capacity(self) -> int:
        """Returns how many more deliveries the worker may claim now."""
        slow_count = min(self._receivers.slow_count, SLOW_COUNT_MAX)
        return max(0, self._concurrency + slow_count - len(self._keeper.held))

    def _slowed(self) -> None:
        """Wakes the keeper when a receiver becomes slow, because `_capacity` may have grown."""
        self._keeper.changed.set()

    def _claim(self) -> None:
        if not self._is_stopping:
            self._keeper.claim_from((WEBHOOK_QUEUE,))

    def _failed(self, error: TaskqError) -> None:
        log.warning("the cluster refused to hand out webhooks; retrying", why=str(error))
        asyncio.get_running_loop().call_later(PAUSE_SECS, self._claim)

    def _take(self, tasks: list[ClaimedTask]) -> None:
        for task in tasks:
            self._running[task.token] = self._keeper.spawn(self._deliver(task))

    async def _deliver(self, task: ClaimedTask) -> None:
        outcome = await self._attempt(task)
        del self._running[task.token]
        self._keeper.report(outcome)

    def _stop_delivery(self, task: ClaimedTask, is_lost: bool) -> None:
        """Cancels a delivery, and reports it as failed.

        The keeper drops the report if the lease has been lost.
        """
        self._running.pop(task.token).cancel()
        self._keeper.report(failed(task, "cancelled while it was being delivered"))

    def _answered(self, holding: Holding, report: Report, answer: Answer) -> None:
        """Logs a warning if the cluster did not accept the report of a delivery."""
        if isinstance(answer, TaskqError):
            delivery_id = str(UUID(bytes=report.task_id))
            log.warning("a webhook may be delivered again", delivery=delivery_id, why=str(answer))

    async def _attempt(self, task: ClaimedTask) -> Report:
        """Attempts a delivery, and returns the report to send to the cluster."""
        delivery_id = str(UUID(bytes=task.task_id))
        try:
            status = await self._post(delivery_id, _EndedTask.model_validate_json(task.payload))
        except Later as later:
            # Return the delivery to the queue with a delay, without using up an attempt.
            return Nack(task.task_id, task.token, math.ceil(later.secs * 1000))
        except ValidationError:
            return failed(task, "ValueError: the payload is not a webhook event", retry=False)
        except Declined as error:
            # The receiver responded with an error status. `Declined` is a kind of `NotDelivered`.
            text = f"{NotDelivered.__name__}: {error}"
            if error.retry_secs is None:
                return failed(task, text)
            # Back off even if the receiver asks for short delays, which would use up the retries.
            backoff_secs = 2 ** min(task.attempt - 1, _DOUBLINGS_MAX)
            secs = max(error.retry_secs, backoff_secs)
            return RetryAfter(task.task_id, task.token, text, math.ceil(secs * 1000))
        except Exception as error:
            if not isinstance(error, NotAllowed | Gone | NotDelivered | TaskqError):
                log.exception("a webhook failed with an internal error", delivery=delivery_id)
            # Only a 410 Gone is final. Even a forbidden URL is retried, because the retry may run
            # on a node whose settings allow the URL.
            retry = not isinstance(error, Gone)
            return failed(task, f"{type(error).__name__}: {error}", retry=retry)
        return completed(task, write_json({"status": status}))

    async def _post(self, delivery_id: str, ended: _EndedTask) -> int:
        """Waits for the receiver's turn, posts the signed event, and returns the HTTP status."""
        async with self._receivers.turn(self._sender.origin_of(ended.url)) as receiver:
            body = _event_body(ended, await self._completed_task(ended))
            headers = self._headers | _signature_headers(
                self._keys, delivery_id, int(time.time()), body
            )
            try:
                status = await self._sender.post(ended.url, headers, body)
            except Declined as error:
                receiver.responded()
                if error.retry_secs and error.status in OVERLOADED:
                    receiver.pause(error.retry_secs)
                raise
            except NotDelivered:
                receiver.was_silent()
                raise
            receiver.responded()
            return status

    async def _completed_task(self, ended: _EndedTask) -> TaskView | None:
        """Fetches the task with its result, or returns None if it did not complete or is gone."""
        if ended.state != "completed":
            return None
        try:
            view: TaskView = await self._client.send(QueryStatus(ended.task_id.bytes))
        except NotFound:
            return None
        return view


def _event_body(ended: _EndedTask, task: TaskView | None) -> bytes:
    """Returns the JSON body of a webhook.

    `task` is the task that the cluster currently stores under the id. It supplies the result.
    """
    data = ended.model_dump(mode="json", exclude={"url", "ended_wall_ms"})
    if task is not None and task.result is not None:
        # The original task may have expired, and another client may have reused its id.
        is_same_task = task.queue == ended.queue and task.ended_wall_ms == ended.ended_wall_ms
        if is_same_task and len(task.result) <= RESULT_SIZE_MAX:
            data |= write_content("result", task.result, task.headers, as_bytes=False)
    moment = time_text(ended.ended_wall_ms)
    return write_json({"type": f"task.{ended.state}", "timestamp": moment, "data": data})


def _signature_headers(
    keys: Sequence[bytes], delivery_id: str, unix_secs: int, body: bytes
) -> dict[str, str]:
    """Returns the headers that authenticate a body, with one signature for each key."""
    content = f"{delivery_id}.{unix_secs}.".encode() + body
    digests = (base64.b64encode(hmac.digest(key, content, "sha256")).decode() for key in keys)
    return {
        "webhook-id": delivery_id,
        "webhook-timestamp": str(unix_secs),
        "webhook-signature": " ".join(f"v1,{digest}" for digest in digests),
    }
