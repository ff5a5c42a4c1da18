"""A worker's side of the protocol: numbered claims, outcomes, heartbeats.

    new --register/first claim--> known --deregister--> gone

The session numbers claims and knows which are unanswered, so that the cluster can forget the
others. If the cluster may have taken the worker for dead, the session registers it again. It starts
no task and no timer: `taskq/client/leases` decides when to claim and to send a heartbeat.
"""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from taskq.client.calls.batch import outcome_batches, state_of, states_in
from taskq.client.calls.moment import Duration, duration_ms, field_ms, seconds_of
from taskq.client.runtime.shield import shielded
from taskq.commands import (
    Ack,
    CancelRequested,
    ClaimTask,
    DeregisterWorker,
    ExtendLease,
    Heartbeat,
    Nack,
    RegisterWorker,
    TaskResult,
    TaskResults,
)
from taskq.errors import ConnectionFailed, TaskqError
from taskq.limits import ERROR_SIZE_MAX, LANE_HEADER, LIMITS_HEADER, WAIT_MS_MAX
from taskq.messages.flow import ReturnTasks
from taskq.messages.needed import ClaimById
from taskq.results import (
    Claimed,
    ClaimedTask,
    Extended,
    HeartbeatReply,
    Registered,
    TaskState,
)
from taskq.telemetry.points import receiving, settling

# The deadline of one heartbeat: an unanswered one is repeated within 2 s.
HEARTBEAT_SECONDS = 2.0
# The default of the broker's `max_batch_claim`.
CLAIM_SIZE_DEFAULT = 10
# How long a deregistration waits for withdrawn claims, and for the return of their tasks.
_RETURN_SECONDS = 1.0


class CancelNotice(CancelRequested):
    """What `on_cancel` of a worker session gets: the task `task_id`, which the worker holds with
    `token`, is asked to stop."""

    __slots__ = ()


class InCluster(Protocol):
    """Something that knows the cluster it speaks to."""

    @property
    def cluster_id(self) -> str: ...


class Requests(Protocol):
    """What a session needs of a client, such as `AsyncClient`."""

    @property
    def channel(self) -> InCluster: ...

    def send(
        self, command: Any, timeout: Duration | None = None, **how: Any
    ) -> asyncio.Future[Any]: ...


class AsyncWorkerSession:
    """Claims tasks and reports how they ended, for a worker of your own. Made by
    `AsyncClient.worker`.

    `on_cancel` is called on the event loop when a task that this worker holds is to stop. The
    answer to the next heartbeat says the same.
    """

    def __init__(
        self,
        client: Requests,
        *,
        name: str = "",
        concurrency: int = 1,
        heartbeat_interval: Duration = 15.0,
        on_cancel: Callable[[CancelNotice], None] | None = None,
    ) -> None:
        self._worker_id = os.urandom(16)
        self._pid = os.getpid()
        self.on_cancel = on_cancel
        # How many tasks one claim can return, as far as the answers have shown.
        self.claim_size = CLAIM_SIZE_DEFAULT
        self._client = client
        self._name = name
        self._concurrency = concurrency
        self._interval_ms = duration_ms(heartbeat_interval, "heartbeat_interval")
        # From the answer to `register`: a worker that is silent for this long counts as dead.
        self._dead_after_seconds = math.inf
        self._heard_at = _now()
        self._cluster_id = ""  # where it registered
        self._renewing: asyncio.Future[Any] | None = None
        self._last_number = 0
        self._unanswered: dict[int, None] = {}  # the lowest first
        # The answers to those of them whose callers were cancelled.
        self._withdrawn: dict[int, asyncio.Future[Claimed]] = {}
        self._returning: set[asyncio.Future[Any]] = set()
        self._has_metered = False  # whether it has ever got such a task

    @property
    def worker_id(self) -> bytes:
        """The worker's id: 16 random bytes, new for each session and in a forked child."""
        self._notice_fork()
        return self._worker_id

    @worker_id.setter
    def worker_id(self, worker_id: bytes) -> None:
        self._notice_fork()
        self._worker_id = worker_id

    def _notice_fork(self) -> None:
        """A child is another worker. Under the parent's id its claims would count as repeats of the
        parent's, and both would get the same tasks."""
        if self._pid != os.getpid():
            self._pid, self._worker_id = os.getpid(), os.urandom(16)
            self._renewing, self._unanswered, self._withdrawn = None, {}, {}
            self._returning = set()
            self._heard_at = -math.inf, -math.inf  # it registers with its next request

    @property
    def lowest_unanswered(self) -> int:
        """The lowest claim number whose answer has not come."""
        return next(iter(self._unanswered), self._last_number + 1)

    async def register(self, timeout: Duration | None = None) -> Registered:
        """Registers the worker. The reply says after how long without contact it counts as dead."""
        reply: Registered = await self._client.send(self._registration(), timeout)
        self._dead_after_seconds = reply.dead_after_ms / 1000
        self._heard_at = _now()
        self._cluster_id = self._client.channel.cluster_id
        return reply

    def _registration(self) -> RegisterWorker:
        return RegisterWorker(self.worker_id, self._name, self._concurrency, self._interval_ms)

    def _renew(self) -> None:
        """Registers again after a silence, or in another cluster, before the next request is sent.
        A claim or heartbeat alone would register an unknown worker without name and interval."""
        self._notice_fork()
        now, before = _now(), self._heard_at
        silence = max(now[0] - before[0], now[1] - before[1])
        under_way = self._renewing is not None and not self._renewing.done()
        cluster_id = self._client.channel.cluster_id
        moved = bool(self._cluster_id) and cluster_id != self._cluster_id
        if not under_way and (moved or silence >= self._dead_after_seconds):
            self._cluster_id = cluster_id
            # Not awaited: the worker works without the answer, too.
            self._renewing = self._client.send(self._registration())
            self._renewing.add_done_callback(_look)

    async def deregister(self, timeout: Duration | None = None) -> int:
        """Removes the worker. Tasks that it still held go back to their places; returns how
        many."""
        self._notice_fork()
        if self._has_metered:  # tasks that the deregistration releases would count as started
            with suppress(TimeoutError):
                async with asyncio.timeout(_RETURN_SECONDS):
                    while requests := [*self._withdrawn.values(), *self._returning]:
                        await asyncio.wait(requests)
        # Repeated later, these would make the worker known again.
        for request in (self._renewing, *self._withdrawn.values()):
            if request is not None:
                request.cancel()
        reply = await self._client.send(DeregisterWorker(self.worker_id), timeout)
        return int(reply.released)

    async def claim(
        self,
        queues: Sequence[str],
        max_tasks: int = 1,
        *,
        wait: Duration = 0.0,
        lease: Duration | None = None,
        timeout: Duration | None = None,
    ) -> list[ClaimedTask]:
        """Claims the next tasks of the queues, in the order in which `queues` names them.

        If none is ready, it waits up to `wait` for the first, at most 300 s; the deadline of the
        call is `timeout` after that. It returns at most as many tasks as the broker's
        `max_batch_claim` (default 10), even if `max_tasks` is higher: more tasks may be ready.

        Several claims may be under way. After a broken connection a claim is repeated under its
        number. Tasks that arrive after the call was cancelled or timed out are released. So are
        those of a cancelled claim whose answer is lost.
        """
        wait_ms = min(duration_ms(wait, "wait"), WAIT_MS_MAX)
        lease_ms = field_ms(lease, "lease", ClaimTask)
        command = ClaimTask(*self._next_claim(), list(queues), max_tasks, wait_ms, lease_ms)
        claimed = await self._send_claim(command, timeout, wait_ms / 1000)
        if claimed.max_tasks < max_tasks or claimed.max_tasks > self.claim_size:
            self.claim_size = claimed.max_tasks
        return claimed.tasks

    async def claim_by_id(
        self,
        queues: Sequence[str],
        task_id: bytes,
        *,
        lease: Duration | None = None,
        timeout: Duration | None = None,
    ) -> list[ClaimedTask]:
        """Claims one task of the queues out of turn. Returns no task if it cannot start now."""
        lease_ms = field_ms(lease, "lease", ClaimById)
        command = ClaimById(*self._next_claim(), list(queues), task_id, lease_ms)
        return (await self._send_claim(command, timeout, 0.0)).tasks

    def _next_claim(self) -> tuple[bytes, int, int]:
        """The first fields of a claim: the worker, its number, and the lowest unanswered one."""
        return self.worker_id, self._last_number + 1, self.lowest_unanswered

    async def _send_claim(
        self, command: ClaimTask | ClaimById, timeout: Duration | None, wait_secs: float
    ) -> Claimed:
        self._renew()
        number = command.claim_number
        withdrawal: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        future: asyncio.Future[Claimed] = self._client.send(
            command, timeout, wait=wait_secs, late=self._release_late, withdrawal=withdrawal
        )
        self._last_number = number
        self._unanswered[number] = None
        try:
            with receiving(command.queues, self._name) as observed:
                claimed = await shielded(future)
                tasks = observed(claimed.tasks)
            self._heard_at = _now()
            self._has_metered = self._has_metered or any(map(is_metered, tasks))
            return claimed if tasks is claimed.tasks else claimed._replace(tasks=tasks)
        except asyncio.CancelledError:
            # It may have been granted. Until its answer tells, the cluster must remember it.
            withdrawal.set_result(None)
            self._withdrawn[number] = future
            future.add_done_callback(partial(self._withdrawn_ended, number))
            raise
        finally:
            if not withdrawal.done():
                del self._unanswered[number]

    def _withdrawn_ended(self, number: int, future: asyncio.Future[Claimed]) -> None:
        del self._unanswered[number], self._withdrawn[number]
        if not future.cancelled() and future.exception() is None:
            self._release_late(future.result())

    async def complete(
        self, task: ClaimedTask, result: bytes | None = None, timeout: Duration | None = None
    ) -> TaskState:
        """Reports a run as completed; returns the task's state. Raises StaleToken if the lease was
        lost."""
        command = (
            Ack(task.task_id, task.token)
            if result is None
            else TaskResult(task.task_id, task.token, True, result)
        )
        return await self._settle(task, command, timeout)

    async def fail(
        self, task: ClaimedTask, error: str, retry: bool = True, timeout: Duration | None = None
    ) -> TaskState:
        """Reports a run as failed; returns the task's state. The task is retried or dead. The error
        text is cut after 64 KiB."""
        command = TaskResult(task.task_id, task.token, False, None, error[:ERROR_SIZE_MAX], retry)
        return await self._settle(task, command, timeout)

    async def _settle(
        self, task: ClaimedTask, command: Ack | TaskResult, timeout: Duration | None
    ) -> TaskState:
        with settling([task], self._name) as observed:
            (state,) = observed([state_of((await self._client.send(command, timeout)).state)])
        return state

    async def complete_many(
        self, outcomes: Iterable[TaskResult], timeout: Duration | None = None
    ) -> list[TaskState | TaskqError]:
        """Reports many outcomes in few requests. Returns, for each, the task's state or the error.

        `taskq.client.worker_session` has `completed` and `failed`, which make outcomes.
        """
        batches = [TaskResults(batch) for batch in outcome_batches(outcomes)]
        futures = [self._client.send(batch, timeout) for batch in batches]
        answers: list[TaskState | TaskqError] = []
        try:
            for batch, future in zip(batches, futures, strict=True):
                try:
                    answers += states_in(batch, await future)
                except TaskqError as error:
                    answers += [error] * len(batch.outcomes)
        finally:
            for future in futures:
                future.cancel()
        return answers

    async def release(
        self,
        task: ClaimedTask,
        delay: Duration = 0.0,
        timeout: Duration | None = None,
        *,
        unknown_task: bool = False,
    ) -> TaskState:
        """Gives a task back, to its place or after `delay`; returns the task's state. It uses up
        no retry.

        `unknown_task` says that this worker does not know the task's name. The task then waits for
        a newer worker: `delay` the first time, longer each time. The tenth such release makes it
        dead, with the reason `UNKNOWN_TASK`.
        """
        command = Nack(task.task_id, task.token, duration_ms(delay, "delay"), unknown_task)
        return TaskState((await self._client.send(command, timeout)).state)

    async def extend(
        self, task: ClaimedTask, lease: Duration | None = None, timeout: Duration | None = None
    ) -> Extended:
        """Extends a lease, counted from now. The reply has its length, and whether the task is to
        stop."""
        lease_ms = field_ms(lease, "lease", ExtendLease)
        command = ExtendLease(task.task_id, task.token, lease_ms)
        reply: Extended = await self._client.send(command, timeout)
        return reply

    async def heartbeat(
        self,
        tokens: Iterable[int],
        cpu_permille: int = 0,
        memory_size: int = 0,
        timeout: Duration | None = None,
    ) -> HeartbeatReply:
        """Extends the leases of exactly these tokens. The reply names tokens that are no longer
        valid, and those whose tasks are to stop. The default of `timeout` is 2 s: after that a
        worker sends the next heartbeat."""
        command = Heartbeat(
            self.worker_id, list(tokens), self.lowest_unanswered, cpu_permille, memory_size
        )
        seconds = HEARTBEAT_SECONDS if timeout is None else seconds_of(timeout, "timeout")
        self._renew()
        reply: HeartbeatReply = await self._client.send(command, seconds)
        self._heard_at = _now()
        return reply

    def pushed(self, command: Any) -> None:
        """Called by the link with each message that a node sends without a request."""
        if isinstance(command, CancelRequested) and self.on_cancel is not None:
            self.on_cancel(CancelNotice(*command))

    def _release_late(self, reply: Claimed) -> None:
        """Gives back tasks that nobody has seen. If that is lost, the leases end by themselves."""
        if not any(map(is_metered, reply.tasks)):
            self._release_all(reply.tasks)
            return

        def answered(future: asyncio.Future[Any]) -> None:
            self._returning.discard(future)
            if not future.cancelled() and future.exception():  # below feature level 4
                self._release_all(reply.tasks)

        with suppress(ConnectionFailed):  # the client was closed
            tokens = [task.token for task in reply.tasks]
            future = self._client.send(ReturnTasks(self.worker_id, tokens))
            self._returning.add(future)
            future.add_done_callback(answered)

    def _release_all(self, tasks: list[ClaimedTask]) -> None:
        for task in tasks:
            try:
                future = self._client.send(Nack(task.task_id, task.token))
            except ConnectionFailed:  # the client was closed
                return
            future.add_done_callback(_look)


def is_metered(task: ClaimedTask) -> bool:
    """Whether a claimed task has a lane or limits."""
    return LANE_HEADER in task.headers or LIMITS_HEADER in task.headers


def _now() -> tuple[float, float]:
    """Two clocks: the first stops while the machine is suspended, the second may be set."""
    return time.monotonic(), time.time()


def completed(task: ClaimedTask, result: bytes | None = None) -> TaskResult:
    """The outcome of a completed run, for `complete_many`."""
    # The call of a `NamedTuple` takes twice as long.
    return tuple.__new__(TaskResult, (task.task_id, task.token, True, result, "", True))


def failed(task: ClaimedTask, error: str, retry: bool = True) -> TaskResult:
    """The outcome of a failed run, for `complete_many`."""
    return TaskResult(task.task_id, task.token, False, None, error[:ERROR_SIZE_MAX], retry)


def _look(future: Any) -> None:
    if not future.cancelled():
        future.exception()  # seen: not worth a log line
