"""The stream of a worker: credits and results come up, tasks and requests to stop go down.

    begin --registered--> open --stream ends, or the node stops--> released, deregistered

Towards the node the gateway is the worker, with one keeper for each stream. So a task keeps its
lease while the stream is open, and is released when it breaks.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Any
from uuid import UUID

import structlog

from cluster.gateway.broker import Broker
from cluster.gateway.grpc.caller import Context, caller_of
from cluster.gateway.grpc.messages import BadField, class_of, command_of, message_of
from cluster.gateway.grpc.statuses import abort
from cluster.gateway.node_client import NodeClient
from taskq.client.calls.belief import doubted
from taskq.client.leases.heartbeats import WorkerLost
from taskq.client.leases.held import Holding
from taskq.client.leases.holder import Answer, Holder, Report
from taskq.client.leases.keeper import Keeper
from taskq.client.leases.link import SessionLink
from taskq.commands import ExtendLease, Nack, TaskResult
from taskq.errors import (
    ErrorCode,
    InvalidRequest,
    Refusal,
    RequestRefused,
    TaskqError,
    Unavailable,
    refuse,
)
from taskq.messages.flow import PauseRun, RetryAfter
from taskq.results import ClaimedTask, TaskState

log = structlog.get_logger(__name__)

# If the gateway dies, other workers get its tasks after two of these intervals.
HEARTBEAT_SECS = 5.0
# If the node gets no answer from the cluster for so long, the stream ends: another node may work.
SILENCE_SECS_MAX = 60.0
# When a client whose stream was ended should try again.
RETRY_SECS = 0.5
# Tasks that one stream may hold.
CREDIT_MAX = 1000
# For the last results, and then for deregistering. After that the leases expire.
END_SECS = 2.0

_STEPS = {
    "result": TaskResult,
    "release": Nack,
    "extend": ExtendLease,
    "pause": PauseRun,
    "retry": RetryAfter,
}


class Work:
    """Makes a `Stream` for each call."""

    def __init__(self, broker: Broker, stopping: asyncio.Event) -> None:
        self._broker = broker
        self._stopping = stopping

    async def serve(self, requests: AsyncIterator[Any], context: Context) -> None:
        """One stream, from its first message to its end."""
        begin = None
        async for first in requests:
            begin = first.begin if first.WhichOneof("step") == "begin" else None
            break
        if begin is None or not begin.queues:
            text = "begin: the first message must name the worker's queues"
            await abort(context, InvalidRequest("INVALID_REQUEST", text))
        client = NodeClient(self._broker, caller_of(context))
        try:
            await Stream(client, begin, context).run(requests, self._stopping)
        except TaskqError as error:
            await abort(context, error)
        finally:
            await client.close()


class Stream:
    """One worker."""

    def __init__(self, client: NodeClient, begin: Any, context: Context) -> None:
        self._queues = tuple(begin.queues)
        self._context = context
        self._client = client
        concurrency = begin.concurrency if begin.HasField("concurrency") else 1
        lease_secs = begin.lease_ms / 1000 if begin.HasField("lease_ms") else None
        link = SessionLink(client, begin.name, concurrency, HEARTBEAT_SECS, lease_secs)
        self._worker_id = link.session.worker_id
        holder = Holder(
            room=lambda: self._credits,
            take=self._take,
            stop=self._stop,
            answered=self._answered,
            failed=self._failed,
            warn=lambda text: log.debug("a gRPC worker is waiting for the cluster", why=text),
        )
        self._keeper = Keeper(link, holder, begin.name, HEARTBEAT_SECS, SILENCE_SECS_MAX)
        self._events: asyncio.Queue[Any] = asyncio.Queue()
        self._credits = 0
        self._forwarded: set[asyncio.Future[Any]] = set()
        self._failure: asyncio.Future[TaskqError] = asyncio.Future()

    async def run(self, requests: AsyncIterator[Any], stopping: asyncio.Event) -> None:
        """Until the client ends the stream. Then releases what it holds. Raises TaskqError."""
        tasks: list[asyncio.Future[Any]] = []
        try:
            await self._keeper.register()
            self._put(begun=str(UUID(bytes=self._worker_id)))
            self._keeper.claim_from(self._queues)
            ways = (self._read(requests), self._write(), stopping.wait(), self._failure)
            tasks += map(asyncio.ensure_future, ways)
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if self._failure.done():
                raise self._failure.result()
            for task in done:
                task.result()
            if stopping.is_set():
                raise Unavailable(ErrorCode.UNAVAILABLE, "the node is stopping", RETRY_SECS)
        finally:
            for task in (*tasks, *self._forwarded):
                task.cancel()
            await self._keeper.close(END_SECS, END_SECS)
            await asyncio.gather(*tasks, return_exceptions=True)

    def _failed(self, error: TaskqError) -> None:
        if isinstance(error, WorkerLost):
            text = f"the cluster has not answered this node for {SILENCE_SECS_MAX:g} s"
            error = Unavailable(ErrorCode.UNAVAILABLE, text, RETRY_SECS)
        if not self._failure.done():
            self._failure.set_result(error)

    # --- down ---------------------------------------------------------------------------------

    def _put(self, **event: Any) -> None:
        self._events.put_nowait(class_of("WorkEvent")(**event))

    async def _write(self) -> None:
        while True:
            await self._context.write(await self._events.get())
            self._events.task_done()

    def _take(self, tasks: list[ClaimedTask]) -> None:
        self._credits -= len(tasks)
        for task in tasks:
            self._put(task=message_of(task))

    def _stop(self, task: ClaimedTask, is_lost: bool) -> None:
        if is_lost:
            self._keeper.forget(task.token)
        task_id = str(UUID(bytes=task.task_id))
        self._put(stop=class_of("WorkStop")(task_id=task_id, token=task.token, lost=is_lost))

    def _answered(self, holding: Holding, report: Report, answer: Answer) -> None:
        self._answer(report, answer, was_repeated=holding.was_repeated)

    def _answer(self, step: Report | ExtendLease, answer: Answer, *, was_repeated: bool) -> None:
        event = class_of("WorkAnswer")(task_id=str(UUID(bytes=step.task_id)), token=step.token)
        if isinstance(answer, RequestRefused):
            refusal = Refusal(str(answer.code), answer.message, round(answer.retry_after * 1000))
            event.refusal.CopyFrom(message_of(doubted(refusal, unknown=was_repeated, command=step)))
        elif isinstance(answer, TaskqError):
            refusal = refuse(ErrorCode.UNAVAILABLE, str(answer))._replace(unknown=True)
            event.refusal.CopyFrom(message_of(refusal))
        else:
            event.state = answer
        self._put(answer=event)

    # --- up -----------------------------------------------------------------------------------

    async def _read(self, requests: AsyncIterator[Any]) -> None:
        """Until the client says no more, and has heard what became of its last steps."""
        async for request in requests:
            step = request.WhichOneof("step")
            if step == "credits":
                self._add_credits(request.credits)
            elif step in _STEPS:
                self._take_step(_command_of(_STEPS[step], getattr(request, step)))
            else:
                text = f"step: {step or 'an empty message'} is not allowed here"
                raise InvalidRequest("INVALID_REQUEST", text)
        self._keeper.claim_from()
        await self._keeper.flush(None)
        if self._forwarded:
            await asyncio.wait(self._forwarded)
        await self._events.join()

    def _add_credits(self, count: int) -> None:
        if count < 1 or self._credits + self._keeper.held.unfinished_count() + count > CREDIT_MAX:
            text = f"credits: must be at least 1, and at most {CREDIT_MAX} with the tasks held"
            raise InvalidRequest("INVALID_REQUEST", text)
        self._credits += count
        self._keeper.changed.set()

    def _take_step(self, step: Report | ExtendLease) -> None:
        """The keeper takes what ends one of its leases. The cluster answers everything else."""
        holding = self._keeper.held.get(step.token)
        is_held = holding is not None and holding.task.task_id == step.task_id
        if isinstance(step, ExtendLease) or not (is_held and self._keeper.report(step)):
            sent = self._client.send(step)
            self._forwarded.add(sent)
            sent.add_done_callback(partial(self._forward_answer, step))

    def _forward_answer(self, step: Report | ExtendLease, sent: asyncio.Future[Any]) -> None:
        self._forwarded.discard(sent)
        if not sent.cancelled():
            answer: Any = sent.exception() or getattr(sent.result(), "state", TaskState.LEASED)
            self._answer(step, answer, was_repeated=False)


def _command_of(shape: Any, message: Any) -> Any:
    try:
        return command_of(shape, message)
    except BadField as error:
        raise InvalidRequest("INVALID_REQUEST", str(error)) from None
