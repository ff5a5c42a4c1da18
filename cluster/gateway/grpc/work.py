"""Serves `Work`, the bidirectional gRPC stream through which a worker processes tasks.

The worker sends credits, each of which allows the gateway to send it one more task. It also sends
steps. A step is a command about one task, such as its result or an extension of its lease. A step
that ends the lease is called a report. The gateway sends events: tasks, answers to steps, and
requests to stop a task.

    begin --registered--> open --stream ends, or the node stops--> released, deregistered
                           |                                           ^
                           +--StopWorker--> stopping --no task held----+

Towards the node, the gateway acts as the worker. Each stream has a `Keeper`, which claims tasks and
renews their leases. A task therefore keeps its lease while the stream is open, and is released when
the stream breaks.
"""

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
from cluster.gateway.grpc.statuses import RETRY_SECS, CallContext, node_stopping_error, served
from cluster.gateway.upstream.broker import Broker, fallback_for_denied_pause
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
# The stream ends if the cluster does not answer for this long, so the worker can try another node.
SILENCE_SECS_MAX = 60.0
# The grace period after the cluster has refused a report. The lease is still renewed for this long,
# so that the worker can report again. The period is limited, because a worker that ignores its
# answers would never report again.
REPORT_AGAIN_SECS = 4.0
# The limit on the sum of a stream's unfinished tasks and unused credits.
CREDIT_MAX = 1000
# If a worker has more unread events than this, the gateway stops reading from it.
EVENTS_MAX = 4 * CREDIT_MAX
# An ending stream has this long to send its last results, and the same time again to deregister its
# worker. Any leases that remain after that simply expire.
END_SECS = 2.0
# How long a failing stream may take to send its last answers.
LAST_ANSWERS_SECS = 0.2
# The maximum number of bytes that a stream buffers in each direction. If unsent events exceed this,
# no more tasks are claimed. If unanswered steps exceed it, no more messages are read.
WAITING_SIZE_MAX = 8 * MIB
# The estimated memory overhead of one buffered message.
_OVERHEAD_SIZE = 2048

# A coroutine function that raises when the worker's API key is revoked.
Watch = Callable[[], Coroutine[Any, Any, None]]

# The field of `WorkRequest` -> the command that it contains.
_STEPS = {
    "result": TaskResult,
    "release": Nack,
    "extend": ExtendLease,
    "pause": PauseRun,
    "retry": RetryAfter,
}


class Work:
    """Handles calls of the method `Work`, by running a `_WorkerStream` for each."""

    def __init__(
        self, broker: Broker, callers: Callers, request_secs: float, stopping: asyncio.Event
    ) -> None:
        self._broker = broker
        self._callers = callers
        self._request_secs = request_secs
        self._stopping = stopping

    async def serve(self, _requests: object, context: CallContext) -> None:
        """Serves one stream, from its first message to its end."""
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
        """Reads and validates the `WorkBegin` message that must open the stream."""
        first = decode(class_of("WorkRequest"), await first_message(context, self._request_secs))
        if not first.begin.queues:
            text = "begin: the first message must name the worker's queues"
            raise InvalidRequest(ErrorCode.INVALID_REQUEST, text)
        _check(first.begin)
        return first.begin


def _check(begin: Any) -> None:
    """Raises InvalidRequest if a field of a `WorkBegin` message is invalid.

    Each field is validated like the field of `ClaimTask` or `RegisterWorker` that it becomes.
    """
    command_of_field = {"queues": ClaimTask, "lease_ms": ClaimTask}
    for field, raw_value in begin.ListFields():
        command_class = command_of_field.get(field.name, RegisterWorker)
        kind = kinds_of(command_class)[field.name]
        value = list(raw_value) if field.name == "queues" else raw_value
        is_valid = compile_kind(kind)
        if not is_valid(value):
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
            room=self._capacity,
            take=self._take,
            stop=self._stop,
            answered=self._answered,
            failed=self._failed,
            dismissed=self._dismissed,
            warn=lambda text: log.debug("a gRPC worker is waiting for the cluster", why=text),
        )
        self._keeper = Keeper(link, holder, begin.name, HEARTBEAT_SECS, SILENCE_SECS_MAX)

        # From the gateway to the worker.
        self._events: asyncio.Queue[bytes] = asyncio.Queue()  # encoded, and not sent yet
        self._unwritten_size = 0  # the total size of these events
        self._task_size = _OVERHEAD_SIZE  # the size of the largest task in the latest claim
        self._credits = 0  # how many more tasks the worker will accept

        # From the worker to the cluster.
        self._unanswered: dict[int, int] = {}  # id(step) -> size, until the cluster answers
        self._unanswered_size = 0  # the total size of these steps
        self._may_read = asyncio.Event()  # set whenever a buffer has shrunk
        self._forwarded: set[asyncio.Future[Any]] = set()  # steps that bypass the keeper
        # Token -> the timer that limits the grace period after a refused report.
        self._grace_timers: dict[int, asyncio.TimerHandle] = {}

        # Reasons to end the stream.
        self._is_dismissed = asyncio.Event()  # set when an operator stops the worker
        self._failure: asyncio.Future[TaskqError] = asyncio.Future()

    async def run(self, stopping: asyncio.Event, watch_key: Watch) -> None:
        """Serves the stream until it ends, and then releases the worker's tasks.

        Raises TaskqError if the stream must end with an error.
        """
        writing = asyncio.create_task(self._write())
        try:
            await self._work(writing, stopping, watch_key)
        except TaskqError:
            # Give `writing` a moment to send the queued events before the error ends the stream.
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
        """Registers the worker, waits for a reason to end the stream, and cleans up."""
        waiters: list[asyncio.Future[Any]] = []
        try:
            await self._keeper.register()
            self._put(begun=str(UUID(bytes=self._worker_id)))
            self._keeper.claim_from(self._queues)
            end_conditions = (
                self._read(),
                self._finish_if_dismissed(),
                stopping.wait(),
                watch_key(),
            )
            waiters += [*map(asyncio.ensure_future, end_conditions), self._failure]
            done, _ = await asyncio.wait([*waiters, writing], return_when=asyncio.FIRST_COMPLETED)
            if self._failure.done():
                raise self._failure.result()
            for waiter in done:
                waiter.result()  # raises the waiter's exception, if any
            if stopping.is_set():
                raise node_stopping_error()
        finally:
            for waiter in (*waiters, *self._forwarded):
                waiter.cancel()
            await self._keeper.close(END_SECS, END_SECS)
            for timer in self._grace_timers.values():
                timer.cancel()
            await asyncio.gather(*waiters, return_exceptions=True)

    def _dismissed(self) -> None:
        self._put(stopping=True)
        self._is_dismissed.set()

    async def _finish_if_dismissed(self) -> None:
        """Waits until an operator has stopped the worker, and its tasks have finished."""
        await self._is_dismissed.wait()
        await self._keeper.until(lambda: not self._keeper.held, None)
        await self._events.join()

    def _failed(self, error: TaskqError) -> None:
        """Ends the stream with an error from the keeper."""
        if isinstance(error, WorkerLost):
            text = f"the cluster has not answered this node for {SILENCE_SECS_MAX:g} s"
            error = Unavailable(ErrorCode.UNAVAILABLE, text, RETRY_SECS)
        if not self._failure.done():
            self._failure.set_result(error)

    # --- events to the worker -----------------------------------------------------------------

    def _put(self, **event: Any) -> None:
        """Queues a `WorkEvent` with these fields for sending."""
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
                self._keeper.changed.set()  # wakes the keeper, which may now claim more tasks

    def _capacity(self) -> int:
        """Returns how many tasks may be claimed now, given the credits and the buffer space."""
        free_size = WAITING_SIZE_MAX - self._unwritten_size
        fitting_count = (free_size + self._task_size - 1) // self._task_size  # rounded up
        return max(0, min(self._credits, fitting_count))

    def _take(self, tasks: list[ClaimedTask]) -> None:
        """Passes claimed tasks on to the worker."""
        self._credits -= len(tasks)
        self._task_size = max((len(task.payload) for task in tasks), default=0) + _OVERHEAD_SIZE
        for task in tasks:
            self._put(task=message_of(task))
            # The gateway no longer needs the payload, so free its memory.
            self._keeper.held[task.token].task = task._replace(payload=b"")

    def _stop(self, task: ClaimedTask, is_lost: bool) -> None:
        """Tells the worker to stop a task that is being cancelled, or whose lease is lost."""
        if is_lost:
            self._end_grace(task.token)
            self._keeper.forget(task.token)
        task_id = str(UUID(bytes=task.task_id))
        self._put(stop=class_of("WorkStop")(task_id=task_id, token=task.token, lost=is_lost))

    def _answered(self, holding: Holding, report: Report, answer: Answer) -> Report | None:
        """Passes the cluster's answer to a report on to the worker.

        Returns None, or a replacement report that the keeper must send.
        """
        # If the API key may not send a `PauseRun`, the task is released with a delay instead.
        release = fallback_for_denied_pause(report, answer)
        if release is not None:
            self._unanswered[id(release)] = self._unanswered.pop(id(report))
            return release
        self._answer(report, answer, was_repeated=holding.was_repeated)
        if isinstance(answer, TaskqError) and not isinstance(answer, StaleToken):
            # StaleToken means that the lease has ended. After any other error, such as
            # RESULT_TOO_LARGE, the worker still holds the task, so its grace period begins.
            self._keeper.resume(report.token)
            self._unless_reported(holding.task, REPORT_AGAIN_SECS, self._stop_renewing)
        return None

    def _unless_reported(
        self, task: ClaimedTask, secs: float, callback: Callable[[ClaimedTask], None]
    ) -> None:
        """Calls `callback(task)` after `secs` seconds, unless the worker reports the task first."""
        self._grace_timers[task.token] = asyncio.get_running_loop().call_later(secs, callback, task)

    def _stop_renewing(self, task: ClaimedTask) -> None:
        """Stops renewing a lease.

        Until the lease expires, the worker can still report the task or extend the lease.
        """
        self._keeper.forget(task.token)
        self._unless_reported(task, task.lease_ms / 1000, partial(self._stop, is_lost=True))

    def _end_grace(self, token: int) -> None:
        """Cancels the timer that was started when a report for this lease was refused."""
        timer = self._grace_timers.pop(token, None)
        if timer is not None:
            timer.cancel()

    def _answer(self, step: Report | ExtendLease, answer: Answer, *, was_repeated: bool) -> None:
        """Queues the `WorkAnswer` for a step.

        `was_repeated` says that the gateway sent the step more than once. An earlier attempt may
        then have succeeded, so `doubted` marks an inconclusive refusal as "outcome unknown".
        """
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

    # --- messages from the worker -------------------------------------------------------------

    async def _read(self) -> None:
        """Handles the worker's messages until it stops sending and all its steps are answered."""
        while (data := await next_message(self._context)) is not None:
            self._take_request(decode(class_of("WorkRequest"), data), len(data))
            del data  # free the memory before waiting
            # Pause while too much is buffered. `_unwritten_size` is deliberately ignored: a few
            # large unsent tasks would deadlock a worker that sends before it receives.
            while self._unanswered_size > WAITING_SIZE_MAX or self._events.qsize() > EVENTS_MAX:
                self._may_read.clear()
                await self._may_read.wait()
        self._keeper.claim_from()  # without queues, this stops claiming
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
        """Sends a step to the cluster.

        A report for a lease that the keeper holds goes through the keeper. All other steps are
        forwarded directly.
        """
        holding = self._keeper.held.get(step.token)
        is_held = holding is not None and holding.task.task_id == step.task_id
        is_taken_by_keeper = False
        if is_held and not isinstance(step, ExtendLease):
            is_taken_by_keeper = self._keeper.report(step)
        if not is_taken_by_keeper:
            sent = self._client.send(step)
            self._forwarded.add(sent)
            sent.add_done_callback(partial(self._forward_answer, step))
        # After a refused report, a timer may still be waiting for the worker to report again.
        if holding is None:
            # The keeper has dropped the lease (see `_stop_renewing`). Any step cancels the timer.
            self._end_grace(step.token)
        elif is_held and not isinstance(step, ExtendLease):
            # This step is the report for which the timer was waiting.
            self._end_grace(step.token)

    def _forward_answer(self, step: Report | ExtendLease, sent: asyncio.Future[Any]) -> None:
        """Passes the cluster's answer to a directly forwarded step on to the worker."""
        self._forwarded.discard(sent)
        if not sent.cancelled():
            # The reply to a lease extension has no state, and means that the task is still leased.
            answer: Any = sent.exception() or getattr(sent.result(), "state", TaskState.LEASED)
            self._answer(step, answer, was_repeated=False)
