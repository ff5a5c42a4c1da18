"""The stream of a worker: credits and results come up, tasks and requests to stop go down.

    begin --registered--> open --stream ends, or the node stops--> released, deregistered
                           |                                           ^
                           +--StopWorker--> stopping --no task held----+

Towards the node the gateway is the worker, with one keeper for each stream. So a task keeps its
lease while the stream is open, and is released when it breaks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any
from uuid import UUID

import structlog

from cluster.gateway.grpc.caller import Callers
from cluster.gateway.grpc.messages import class_of, command_of, message_of
from cluster.gateway.grpc.requests import decode, first_message, next_message
from cluster.gateway.grpc.statuses import RETRY_SECS, CallContext, node_stops, served
from cluster.gateway.upstream.broker import Broker, instead_of
from cluster.gateway.upstream.node_client import NodeClient
from taskq.client.calls.refusals import doubted
from taskq.client.leases.heartbeats import WorkerLost
from taskq.client.leases.held import Holding
from taskq.client.leases.holder import Answer, Holder, Report
from taskq.client.leases.keeper import Keeper
from taskq.client.leases.link import SessionLink
from taskq.commands import ClaimTask, ExtendLease, Nack, RegisterWorker, TaskResult
from taskq.errors import (
    ErrorCode,
    InvalidRequest,
    Refusal,
    RequestRefused,
    StaleToken,
    TaskqError,
    Unavailable,
    refuse,
)
from taskq.fields import compile_kind, kinds_of
from taskq.limits import MIB
from taskq.messages.flow import PauseRun, RetryAfter
from taskq.results import ClaimedTask, TaskState

log = structlog.get_logger(__name__)

# If the gateway dies, other workers get its tasks after two of these intervals.
HEARTBEAT_SECS = 5.0
# If the node gets no answer from the cluster for so long, the stream ends: another node may work.
SILENCE_SECS_MAX = 60.0
# After a refused report, the lease is renewed for so long. Not every worker reads its answers.
REPORT_AGAIN_SECS = 4.0
# Tasks that one stream may hold.
CREDIT_MAX = 1000
# Events that a worker may leave unread before its own messages are left unread, too.
EVENTS_MAX = 4 * CREDIT_MAX
# For the last results, and then for deregistering. After that the leases expire.
END_SECS = 2.0
# For the last answers of a stream that ends with an error.
LAST_ANSWERS_SECS = 0.2
# Bytes that wait in the gateway, in each direction. Above it no task is claimed for a worker that
# does not read, and no message is read while the cluster has not answered the ones before.
WAITING_SIZE_MAX = 8 * MIB
# What a waiting message costs beside its own bytes.
_OVERHEAD_SIZE = 2048

# Raises when the worker's key is revoked.
Watch = Callable[[], Coroutine[Any, Any, None]]

_STEPS = {
    "result": TaskResult,
    "release": Nack,
    "extend": ExtendLease,
    "pause": PauseRun,
    "retry": RetryAfter,
}


class Work:
    """Makes a `_WorkerStream` for each call."""

    def __init__(
        self, broker: Broker, callers: Callers, request_secs: float, stopping: asyncio.Event
    ) -> None:
        self._broker = broker
        self._callers = callers
        self._request_secs = request_secs
        self._stopping = stopping

    async def serve(self, _requests: Any, context: CallContext) -> None:
        """One stream, from its first message to its end."""
        await served(context, self._serve(context))

    async def _serve(self, context: CallContext) -> None:
        caller, _ = await self._callers.admit(context)
        with self._broker.worker_stream(caller):
            client = NodeClient(self._broker, caller)
            try:
                stream = _WorkerStream(client, await self._begin(context), context)
                await stream.run(self._stopping, partial(self._callers.watch, caller))
            finally:
                await client.close()

    async def _begin(self, context: CallContext) -> Any:
        first = decode(class_of("WorkRequest"), await first_message(context, self._request_secs))
        if not first.begin.queues:
            text = "begin: the first message must name the worker's queues"
            raise InvalidRequest(ErrorCode.INVALID_REQUEST, text)
        _check(first.begin)
        return first.begin


def _check(begin: Any) -> None:
    """Its fields go into a registration and into claims. Raises InvalidRequest."""
    shapes = {"queues": ClaimTask, "lease_ms": ClaimTask}
    for field, given in begin.ListFields():
        kind = kinds_of(shapes.get(field.name, RegisterWorker))[field.name]
        if not compile_kind(kind)(list(given) if field.name == "queues" else given):
            text = f"begin: {field.name}: must be {kind.allowed().removeprefix('nil or ')}"
            raise InvalidRequest(ErrorCode.INVALID_REQUEST, text)


class _WorkerStream:
    """Translates between the messages of one worker and the keeper of its leases."""

    def __init__(self, client: NodeClient, begin: Any, context: CallContext) -> None:
        self._queues = tuple(begin.queues)
        self._context = context
        self._client = client
        concurrency = begin.concurrency if begin.HasField("concurrency") else 1
        lease_secs = begin.lease_ms / 1000 if begin.HasField("lease_ms") else None
        link = SessionLink(client, begin.name, concurrency, HEARTBEAT_SECS, lease_secs)
        self._worker_id = link.session.worker_id
        holder = Holder(
            room=self._room,
            take=self._take,
            stop=self._stop,
            answered=self._answered,
            failed=self._failed,
            dismissed=self._dismissed,
            warn=lambda text: log.debug("a gRPC worker is waiting for the cluster", why=text),
        )
        self._keeper = Keeper(link, holder, begin.name, HEARTBEAT_SECS, SILENCE_SECS_MAX)
        self._events: asyncio.Queue[bytes] = asyncio.Queue()
        self._unwritten_size = 0
        self._task_size = _OVERHEAD_SIZE  # of the largest task of the last claim
        # The sizes of the steps that the cluster has not answered, by the identity of the step.
        self._unanswered: dict[int, int] = {}
        self._unanswered_size = 0
        self._may_read = asyncio.Event()
        self._is_dismissed = asyncio.Event()
        self._credits = 0
        self._refused: dict[int, asyncio.TimerHandle] = {}  # by token, until it is reported again
        self._forwarded: set[asyncio.Future[Any]] = set()
        self._failure: asyncio.Future[TaskqError] = asyncio.Future()

    async def run(self, stopping: asyncio.Event, watch_key: Watch) -> None:
        """Until the client ends the stream. Then releases what it holds. Raises TaskqError."""
        writing = asyncio.create_task(self._write())
        try:
            await self._work(writing, stopping, watch_key)
        except TaskqError:
            with suppress(TimeoutError):
                async with asyncio.timeout(LAST_ANSWERS_SECS):
                    await self._events.join()
            raise
        finally:
            writing.cancel()
            await asyncio.gather(writing, return_exceptions=True)

    async def _work(
        self, writing: asyncio.Task[None], stopping: asyncio.Event, watch_key: Watch
    ) -> None:
        tasks: list[asyncio.Future[Any]] = []
        try:
            await self._keeper.register()
            self._put(begun=str(UUID(bytes=self._worker_id)))
            self._keeper.claim_from(self._queues)
            ends = (self._read(), self._finish_if_dismissed(), stopping.wait(), watch_key())
            tasks += [*map(asyncio.ensure_future, ends), self._failure]
            done, _ = await asyncio.wait([*tasks, writing], return_when=asyncio.FIRST_COMPLETED)
            if self._failure.done():
                raise self._failure.result()
            for task in done:
                task.result()
            if stopping.is_set():
                raise node_stops()
        finally:
            for task in (*tasks, *self._forwarded):
                task.cancel()
            await self._keeper.close(END_SECS, END_SECS)
            for timer in self._refused.values():
                timer.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _dismissed(self) -> None:
        self._put(stopping=True)
        self._is_dismissed.set()

    async def _finish_if_dismissed(self) -> None:
        """Returns when an operator has stopped the worker, and it has finished its tasks."""
        await self._is_dismissed.wait()
        await self._keeper.until(lambda: not self._keeper.held, None)
        await self._events.join()

    def _failed(self, error: TaskqError) -> None:
        if isinstance(error, WorkerLost):
            text = f"the cluster has not answered this node for {SILENCE_SECS_MAX:g} s"
            error = Unavailable(ErrorCode.UNAVAILABLE, text, RETRY_SECS)
        if not self._failure.done():
            self._failure.set_result(error)

    # --- down ---------------------------------------------------------------------------------

    def _put(self, **event: Any) -> None:
        data = class_of("WorkEvent")(**event).SerializeToString()
        self._unwritten_size += len(data) + _OVERHEAD_SIZE
        self._events.put_nowait(data)

    async def _write(self) -> None:
        while True:
            data = await self._events.get()
            await self._context.write(data)
            self._events.task_done()
            self._unwritten_size -= len(data) + _OVERHEAD_SIZE
            self._may_read.set()
            if self._credits and self._events.empty():
                self._keeper.changed.set()

    def _room(self) -> int:
        free_size = WAITING_SIZE_MAX - self._unwritten_size
        return max(0, min(self._credits, -(-free_size // self._task_size)))

    def _take(self, tasks: list[ClaimedTask]) -> None:
        self._credits -= len(tasks)
        self._task_size = max((len(task.payload) for task in tasks), default=0) + _OVERHEAD_SIZE
        for task in tasks:
            self._put(task=message_of(task))
            self._keeper.held[task.token].task = task._replace(payload=b"")

    def _stop(self, task: ClaimedTask, is_lost: bool) -> None:
        if is_lost:
            self._end_grace(task.token)
            self._keeper.forget(task.token)
        task_id = str(UUID(bytes=task.task_id))
        self._put(stop=class_of("WorkStop")(task_id=task_id, token=task.token, lost=is_lost))

    def _answered(self, holding: Holding, report: Report, answer: Answer) -> Report | None:
        if (release := instead_of(report, answer)) is not None:
            self._unanswered[id(release)] = self._unanswered.pop(id(report))
            return release
        self._answer(report, answer, was_repeated=holding.was_repeated)
        if isinstance(answer, TaskqError) and not isinstance(answer, StaleToken):
            # Such as RESULT_TOO_LARGE: the task is still the worker's, which may report again.
            self._keeper.resume(report.token)
            self._unless_reported(holding.task, REPORT_AGAIN_SECS, self._lapse)
        return None

    def _unless_reported(
        self, task: ClaimedTask, secs: float, then: Callable[[ClaimedTask], None]
    ) -> None:
        self._refused[task.token] = asyncio.get_running_loop().call_later(secs, then, task)

    def _lapse(self, task: ClaimedTask) -> None:
        """Renews a lease no more. Until it ends, the worker can still report or extend it."""
        self._keeper.forget(task.token)
        self._unless_reported(task, task.lease_ms / 1000, partial(self._stop, is_lost=True))

    def _end_grace(self, token: int) -> None:
        if (timer := self._refused.pop(token, None)) is not None:
            timer.cancel()

    def _answer(self, step: Report | ExtendLease, answer: Answer, *, was_repeated: bool) -> None:
        self._unanswered_size -= self._unanswered.pop(id(step))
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
        self._may_read.set()

    # --- up -----------------------------------------------------------------------------------

    async def _read(self) -> None:
        """Until the client says no more, and has heard what became of its last steps."""
        while (data := await next_message(self._context)) is not None:
            self._take_request(decode(class_of("WorkRequest"), data), len(data))
            del data
            # Unread tasks must not stop the reading: a worker may send before it receives.
            while self._unanswered_size > WAITING_SIZE_MAX or self._events.qsize() > EVENTS_MAX:
                self._may_read.clear()
                await self._may_read.wait()
        self._keeper.claim_from()
        await self._keeper.flush(None)
        if self._forwarded:
            await asyncio.wait(self._forwarded)
        await self._events.join()

    def _take_request(self, request: Any, size: int) -> None:
        name = request.WhichOneof("step")
        if name == "credits":
            self._add_credits(request.credits)
        elif name in _STEPS:
            step = command_of(_STEPS[name], getattr(request, name))
            self._unanswered[id(step)] = size + _OVERHEAD_SIZE
            self._unanswered_size += size + _OVERHEAD_SIZE
            self._take_step(step)
        else:
            text = f"step: {name or 'an empty message'} is not allowed here"
            raise InvalidRequest(ErrorCode.INVALID_REQUEST, text)

    def _add_credits(self, count: int) -> None:
        if count < 1 or self._credits + self._keeper.held.unfinished_count() + count > CREDIT_MAX:
            text = f"credits: must be at least 1, and at most {CREDIT_MAX} with the tasks held"
            raise InvalidRequest(ErrorCode.INVALID_REQUEST, text)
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
        if holding is None or (is_held and not isinstance(step, ExtendLease)):
            self._end_grace(step.token)

    def _forward_answer(self, step: Report | ExtendLease, sent: asyncio.Future[Any]) -> None:
        self._forwarded.discard(sent)
        if not sent.cancelled():
            answer: Any = sent.exception() or getattr(sent.result(), "state", TaskState.LEASED)
            self._answer(step, answer, was_repeated=False)
