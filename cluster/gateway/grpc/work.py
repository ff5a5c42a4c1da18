"""The stream of a worker: credits and results come up, tasks and wishes to stop go down.

    begin --registered--> open --stream ends, or the node stops--> given back, deregistered

The gateway is the worker towards the node: it numbers claims and sends heartbeats for what the
client holds. So a task keeps its lease while the stream is open, and goes back when it breaks.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any
from uuid import UUID

from cluster.gateway.broker import Broker
from cluster.gateway.grpc.caller import Context, caller_of
from cluster.gateway.grpc.messages import BadField, class_of, command_of, message_of
from cluster.gateway.grpc.statuses import abort
from cluster.gateway.worker_link import WorkerLink
from taskq.client.worker_session import AsyncWorkerSession
from taskq.commands import CancelRequested, ExtendLease, Nack, TaskResult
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
from taskq.results import ClaimedTask

# A lease lasts 30 s by default: a few heartbeats may be lost.
BEAT_SECS = 5.0
# How long a claim waits for tasks before it is made anew. Seconds.
CLAIM_SECS = 20.0
PAUSE_SECS = 0.5
# Tasks that one stream may hold.
CREDIT_MAX = 1000
# Deregistering gives back what the client held. Else the leases end by themselves. Seconds.
END_SECS = 2.0

Step = Callable[[Any], Any]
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
            text = "begin: the first message says which queues the worker serves"
            await abort(context, InvalidRequest("INVALID_REQUEST", text))
        caller = caller_of(context)
        link = WorkerLink(lambda listener: self._broker.open(caller, [listener]))
        stream = Stream(link, begin, context)
        try:
            await stream.run(requests, self._stopping)
        except TaskqError as error:
            await abort(context, error)
        finally:
            await stream.end()
            link.end()


class Stream:
    """One worker."""

    def __init__(self, link: WorkerLink, begin: Any, context: Context) -> None:
        self._queues = list(begin.queues)
        self._lease = begin.lease_ms / 1000 if begin.HasField("lease_ms") else None
        self._context = context
        self._link = link
        self._session = AsyncWorkerSession(
            link,
            name=begin.name,
            concurrency=begin.concurrency if begin.HasField("concurrency") else 1,
            heartbeat_interval=BEAT_SECS,
            on_cancel=self._cancelled,
        )
        link.listener = self._session
        self._events: asyncio.Queue[Any] = asyncio.Queue()
        self._held: dict[int, ClaimedTask] = {}  # by token
        self._told: set[int] = set()  # tokens whose end the client knows to be wanted
        self._credits = 0
        self._has_credits = asyncio.Event()
        self._steps: set[asyncio.Task[None]] = set()

    async def run(self, requests: AsyncIterator[Any], stopping: asyncio.Event) -> None:
        """Until the client ends the stream. Raises TaskqError."""
        await self._session.register()
        self._put(begun=str(UUID(bytes=self._session.worker_id)))
        ways = (self._read(requests), self._claim(), self._beat(), self._write(), stopping.wait())
        tasks = [asyncio.ensure_future(way) for way in ways]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            if stopping.is_set():
                raise Unavailable(ErrorCode.UNAVAILABLE, "the node stops", PAUSE_SECS)
            await self._finish()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _finish(self) -> None:
        """The client says no more: it hears what became of its last results."""
        if self._steps:
            await asyncio.wait(self._steps)
        while not self._events.empty():
            await self._context.write(self._events.get_nowait())

    async def end(self) -> None:
        """Gives back what the client still holds."""
        for step in self._steps:
            step.cancel()
        try:
            await self._session.deregister(END_SECS)
        except TaskqError:
            pass  # the worker counts as dead soon

    def _put(self, **event: Any) -> None:
        self._events.put_nowait(class_of("WorkEvent")(**event))

    async def _write(self) -> None:
        while True:
            await self._context.write(await self._events.get())

    # --- down ---------------------------------------------------------------------------------

    async def _claim(self) -> None:
        while True:
            await self._has_credits.wait()
            wanted = self._credits
            tasks = await self._session.claim(
                self._queues, wanted, wait=CLAIM_SECS, lease=self._lease
            )
            self._credits -= len(tasks)
            if self._credits <= 0:
                self._has_credits.clear()
            for task in tasks:
                self._held[task.token] = task
                self._put(task=message_of(task))

    async def _beat(self) -> None:
        while True:
            await asyncio.sleep(BEAT_SECS)
            try:
                reply = await self._session.heartbeat(list(self._held))
            except RequestRefused:
                raise
            except TaskqError:
                continue  # the next one tells what is still valid
            for token in reply.invalid:
                task = self._held.pop(token, None)
                if task is not None:
                    self._stop(task, lost=True)
            for token in reply.cancel:
                if token in self._held:
                    self._stop(self._held[token], lost=False)

    def _cancelled(self, wanted: CancelRequested) -> None:
        task = self._held.get(wanted.token)
        if task is not None:
            self._stop(task, lost=False)

    def _stop(self, task: ClaimedTask, *, lost: bool) -> None:
        if task.token in self._told and not lost:
            return
        self._told.add(task.token)
        stop = class_of("WorkStop")(
            task_id=str(UUID(bytes=task.task_id)), token=task.token, lost=lost
        )
        self._put(stop=stop)

    # --- up -----------------------------------------------------------------------------------

    async def _read(self, requests: AsyncIterator[Any]) -> None:
        async for request in requests:
            step = request.WhichOneof("step")
            if step == "credits":
                self._add_credits(request.credits)
            elif step in _STEPS:
                self._begin_step(_command_of(_STEPS[step], getattr(request, step)))
            else:
                raise InvalidRequest(
                    "INVALID_REQUEST", f"step: {step or 'nothing'} is not due here"
                )

    def _add_credits(self, count: int) -> None:
        if count < 1 or self._credits + len(self._held) + count > CREDIT_MAX:
            text = f"credits: from 1 on, at most {CREDIT_MAX} with the tasks that the worker holds"
            raise InvalidRequest("INVALID_REQUEST", text)
        self._credits += count
        self._has_credits.set()

    def _begin_step(self, command: Any) -> None:
        task = asyncio.ensure_future(self._take_step(command))
        self._steps.add(task)
        task.add_done_callback(self._steps.discard)

    async def _take_step(self, command: Any) -> None:
        answer = class_of("WorkAnswer")(
            task_id=str(UUID(bytes=command.task_id)), token=command.token
        )
        try:
            reply = await self._link.send(command)
        except RequestRefused as error:
            refusal = Refusal(str(error.code), error.message, round(error.retry_after * 1000))
            answer.refusal.CopyFrom(message_of(refusal))
        except TaskqError as error:
            refusal = refuse(ErrorCode.UNAVAILABLE, str(error))._replace(unknown=True)
            answer.refusal.CopyFrom(message_of(refusal))
        else:
            answer.state = getattr(reply, "state", 3)
        if not isinstance(command, ExtendLease) and not answer.refusal.unknown:
            self._held.pop(command.token, None)
            self._told.discard(command.token)
        self._put(answer=answer)


def _command_of(shape: Any, message: Any) -> Any:
    try:
        return command_of(shape, message)
    except BadField as error:
        raise InvalidRequest("INVALID_REQUEST", str(error)) from None
