"""The messages that one channel holds: it is a worker of the cluster, and they are its leases.

    claimed --> in `inbox` --taken by the channel--> delivered --ack, reject--> settling --> gone

Heartbeats extend a lease in all these states. They run on the client's loop, as all methods here
do, so they go on while the program's own thread is busy. Other threads only take from `inbox`,
and read `error`, `asked` and `is_halted`.

With a prefetch count, that many messages are claimed ahead. Without one, a single message is
claimed while the program waits for it.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import socket
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any
from uuid import UUID

from taskq.client.worker_session import AsyncWorkerSession
from taskq.commands import Ack, Nack, TaskResult
from taskq.contrib.celery.internals import is_stopping
from taskq.contrib.celery.location import OUTAGES, WORKER_TIMEOUT_SECONDS, Location
from taskq.contrib.celery.members import Members
from taskq.contrib.celery.options import Options
from taskq.errors import ErrorCode, RequestRefused, TaskqError
from taskq.limits import CLAIM_QUEUE_COUNT_MAX, LEASES_PER_WORKER_MAX
from taskq.results import ClaimedTask

WAIT_SECONDS = 20.0
PAUSE_SECONDS = 0.5
# Tasks that one claim asks for: what a node gives by default.
CLAIM_SIZE = 10
# Claims under way: room that opens need not wait for the answer to the claim before.
CLAIM_COUNT_MAX = 4
HEARTBEATS_PER_LEASE = 6
# A retry without delay is ready a moment later. The next `get` waits at most this long for it.
RETRY_SECONDS = 1.0
# A program that stops waiting for a message is usually back at once. Its claim stays this long.
LINGER_SECONDS = 0.5

_log = logging.getLogger("taskq.celery")

Queues = tuple[str, ...]

_channel_numbers = itertools.count(1)


class Leases:
    """See the module. `wake` is called when `inbox` or `error` has something new."""

    def __init__(self, location: Location, options: Options, wake: Callable[[], None]) -> None:
        # The name of the worker; `queues/records.py` tells it from one of version 0.2.0.
        self.name = f"celery@{socket.gethostname()[:150]}-{os.getpid()}.{next(_channel_numbers)}"
        self.members = Members(location)
        self.inbox: deque[ClaimedTask] = deque()
        self.error: TaskqError | None = None  # why claiming has stopped
        self.asked = False  # without a prefetch count: the program waits for a message
        self._client = location.client
        self._options = options
        self._wake = wake
        self._session: AsyncWorkerSession | None = None
        self._registering = asyncio.Lock()
        self._beating: asyncio.Task[None] | None = None
        self._prefetch = 0  # how many may be unacknowledged; 0: any number
        self._linger = LINGER_SECONDS
        self._lingering: asyncio.TimerHandle | None = None
        self._withdrawing: asyncio.Task[None] | None = None
        self._has_tasks = False  # it has claimed tasks of Celery for a consumer
        # For each hundred queues: the claims under way, and how many tasks each asks for.
        self._claims: dict[Queues, dict[asyncio.Task[None], int]] = {}
        self._turn = 0
        self._retried: set[str] = set()  # queues
        self._held: dict[int, ClaimedTask] = {}  # by token: in the inbox, or delivered
        self._fetched: set[int] = set()  # those of them from `get`, which take no room
        self._lost: set[int] = set()  # those of them that are no longer valid
        self._watched: dict[int, asyncio.Task[None]] = {}  # members of chords that run
        self._abandoned = False  # a lease is meant to run out
        self._settling: dict[int, asyncio.Future[Any]] = {}

    @property
    def is_halted(self) -> bool:
        """Whether these are the tasks of a worker that was told to stop. It starts no more."""
        return self._has_tasks and is_stopping()

    def consume(self, queues: Queues, prefetch: int) -> None:
        """Claims from these queues from now on. Undelivered tasks of others go back."""
        self._prefetch = min(prefetch, LEASES_PER_WORKER_MAX)
        if self._options.queue_order == "sorted":
            queues = tuple(sorted(queues))
        starts = range(0, len(queues), CLAIM_QUEUE_COUNT_MAX)
        groups = [queues[start : start + CLAIM_QUEUE_COUNT_MAX] for start in starts]
        before = self._claims
        self._claims = {group: before.pop(group, {}) for group in groups}
        self._withdraw([claim for claims in before.values() for claim in claims])
        self._give_back([task for task in self.inbox.copy() if task.queue not in queues])
        self.claim_more()

    async def quiet(self, seconds: float) -> None:
        """Waits until withdrawn claims get nothing more, and the cluster has their tasks back."""
        if self._withdrawing is not None:
            await asyncio.wait([self._withdrawing], timeout=seconds)
        await self.flush(seconds)

    def ask(self) -> None:
        """A program without a prefetch count waits for a message."""
        if self._lingering is not None:
            self._lingering.cancel()
        self.asked = not self.inbox
        self.claim_more()

    def rest(self) -> None:
        """It waits no longer."""
        if self._lingering is not None:
            self._lingering.cancel()
        self._lingering = asyncio.get_running_loop().call_later(self._linger, self._stop_asking)

    def _stop_asking(self) -> None:
        self.asked = False
        if self._prefetch:
            return
        if self.inbox:  # a program that polls slowly must get its message in the end
            self._linger *= 2
        self._withdraw([claim for claims in self._claims.values() for claim in claims])
        self._give_back(list(self.inbox.copy()))

    def _withdraw(self, claims: list[asyncio.Task[None]]) -> None:
        for claim in claims:
            claim.cancel()
        if claims and self._session is not None:
            self._withdrawing = asyncio.create_task(self._tell_withdrawn(self._session, claims))

    async def _tell_withdrawn(
        self, session: AsyncWorkerSession, claims: list[asyncio.Task[None]]
    ) -> None:
        """Claims go on waiting at the node. After a heartbeat they get nothing."""
        await asyncio.wait(claims)
        try:
            if self._session is session:
                await session.heartbeat([])
        except TaskqError as error:
            _log.debug("withdrawn claims give their tasks back when they get them: %s", error)

    def _give_back(self, tasks: list[ClaimedTask]) -> None:
        for task in tasks:
            if self._take_back(task):
                self.settle(Nack(task.task_id, task.token))

    def _room(self) -> int:
        if self.is_halted:
            return 0
        if self._prefetch:
            return max(0, self._prefetch - len(self._held) + len(self._fetched))
        return int(self.asked and not self.inbox)

    def claim_more(self) -> None:
        """Asks for as many tasks as there is room for."""
        if self.error is not None:
            return
        room = self._room()
        for queues, claims in self._claims.items():
            while len(claims) < CLAIM_COUNT_MAX and (free := room - sum(claims.values())) > 0:
                count = min(free, CLAIM_SIZE)
                claim = asyncio.create_task(self._claim(queues, count))
                claims[claim] = count
                claim.add_done_callback(partial(self._claim_ended, claims))

    async def get(self, queue: str) -> ClaimedTask | None:
        """The next task of a queue, without waiting for one."""
        await self.flush()
        session = await self._registered()
        wait = RETRY_SECONDS if queue in self._retried else 0
        self._retried.discard(queue)
        for task in await session.claim([queue], wait=wait, lease=self._options.lease):
            self._held[task.token] = task
            self._fetched.add(task.token)
            return task
        return None

    def settle(self, outcome: Ack | Nack | TaskResult) -> None:
        """Ends a lease. The client repeats the outcome through a change of leader."""
        task = self._held.pop(outcome.token, None)
        self._fetched.discard(outcome.token)
        if outcome.token in self._lost:
            self._lost.remove(outcome.token)
        elif task is not None:
            self._send(task, outcome)
        self.claim_more()

    def requeue(self, task: ClaimedTask) -> None:
        """Gives a task back so that the next consumer sees `redelivered`. A release leaves no
        trace, so the first time it is a retry."""
        if task.attempt > 1:
            self.settle(Nack(task.task_id, task.token))
        else:
            self._retried.add(task.queue)
            self.settle(TaskResult(task.task_id, task.token, ok=False, error="requeued"))

    def settle_member(self, task: ClaimedTask, request: Any) -> None:
        """Makes room at once, but acknowledges when the request has ended; see `members.py`."""
        self._lost.discard(task.token)
        self._fetched.discard(task.token)
        if self._held.pop(task.token, None) is not None:
            self._watched[task.token] = asyncio.create_task(self._watch(task, request))
        self.claim_more()

    async def _watch(self, task: ClaimedTask, request: Any) -> None:
        try:
            if not await self.members.watch(task, request):
                self._abandoned = True
                return
            self._send(task, Ack(task.task_id, task.token))
            sent = self._settling[task.token]
            await asyncio.wait([sent])
            if sent.exception() is None:
                await self.members.unmark(task)
        finally:
            del self._watched[task.token]

    async def flush(self, seconds: float = 30.0) -> None:
        """Waits until the cluster has the outcomes so far."""
        if self._settling:
            await asyncio.wait(self._settling.values(), timeout=seconds)

    async def close(self, seconds: float) -> None:
        """Gives back what was not acknowledged."""
        self.consume((), 0)
        if self._watched:
            await asyncio.wait(self._watched.values(), timeout=seconds)
        if self._watched or self._abandoned:
            # Deregistering would give members back as if they had never started.
            for task in list(self._held.values()):
                self.settle(Nack(task.task_id, task.token))
        await self.flush()
        session, self._session = self._session, None
        if session is None or self._beating is None or self._watched or self._abandoned:
            return
        self._beating.cancel()
        self._held.clear()
        self._fetched.clear()
        try:
            await session.deregister(seconds)
        except TaskqError as error:
            _log.warning("unacknowledged messages come back when their leases end: %s", error)

    async def _registered(self) -> AsyncWorkerSession:
        async with self._registering:
            if self._session is None:
                session = self._client.worker(
                    name=self.name,
                    concurrency=self._prefetch or 1,
                    heartbeat_interval=self._options.lease / 2,  # dead after two of them
                )
                await session.register()
                self._session = session
                self._beating = asyncio.create_task(self._beat(session))
            return self._session

    async def _claim(self, queues: Queues, count: int) -> None:
        if self._options.queue_order not in ("priority", "sorted"):
            self._turn += 1
            first = self._turn % len(queues)
            queues = queues[first:] + queues[:first]
        try:
            session = await self._registered()
            tasks = await session.claim(
                queues,
                count,
                wait=WAIT_SECONDS,
                lease=self._options.lease,
                timeout=WORKER_TIMEOUT_SECONDS,
            )
        except TaskqError as error:
            full = isinstance(error, RequestRefused) and error.code == ErrorCode.TOO_MANY_CLAIMS
            if full or isinstance(error, OUTAGES):
                await asyncio.sleep(PAUSE_SECONDS)
            else:
                self.error = error
                self._wake()
            return
        # The limit may have been lowered meanwhile, or other queues have used the room.
        self._has_tasks = self._has_tasks or any(task.name for task in tasks)
        room = self._room()
        for task in tasks[room:]:
            self._send(task, Nack(task.task_id, task.token))
        self._held.update((task.token, task) for task in tasks[:room])
        self.inbox.extend(tasks[:room])
        if tasks[:room]:
            self.asked = False
            self._wake()

    def _claim_ended(
        self, claims: dict[asyncio.Task[None], int], claim: asyncio.Task[None]
    ) -> None:
        del claims[claim]
        self.claim_more()

    def _send(self, task: ClaimedTask, outcome: Ack | Nack | TaskResult) -> None:
        sent = self._settling[task.token] = self._client.send(outcome, WORKER_TIMEOUT_SECONDS)
        sent.add_done_callback(partial(self._settled, task, outcome))

    def _settled(
        self, task: ClaimedTask, outcome: Ack | Nack | TaskResult, sent: asyncio.Future[Any]
    ) -> None:
        del self._settling[task.token]
        error = sent.exception()
        if error is None or isinstance(outcome, Nack):
            return  # without heartbeats the task goes back by itself
        if isinstance(error, OUTAGES) and self._session and not self._client.channel.connected:
            # Leases do not end while the cluster is down, so the outcome still counts.
            asyncio.get_running_loop().call_later(PAUSE_SECONDS, self._send, task, outcome)
        else:
            _log.warning("%s was not acknowledged, and may run again: %s", _shown(task), error)

    async def _beat(self, session: AsyncWorkerSession) -> None:
        interval, failing = self._options.lease / HEARTBEATS_PER_LEASE, False
        while self._session is session or self._watched:
            await asyncio.sleep(min(interval, PAUSE_SECONDS) if failing else interval)
            if self.is_halted:  # a solo worker may run its last task for long
                self._give_back(list(self.inbox.copy()))
            tokens = [*(self._held.keys() - self._lost), *self._settling, *self._watched]
            try:
                reply = await session.heartbeat(tokens[:LEASES_PER_WORKER_MAX])
            except TaskqError as error:
                if not failing:
                    _log.warning("no contact with the cluster; trying again: %s", error)
                failing = True
                continue
            if failing:
                _log.warning("the cluster answers again")
            failing = False
            for token in self._held.keys() & set(reply.invalid):
                self._lose(self._held[token])

    def _lose(self, task: ClaimedTask) -> None:
        if self._take_back(task):
            del self._held[task.token]
            self.claim_more()
        else:
            self._lost.add(task.token)
            _log.warning("the lease of %s has ended; another worker may run it", _shown(task))

    def _take_back(self, task: ClaimedTask) -> bool:
        """Removes a task from the inbox. False if the channel has taken it."""
        try:
            self.inbox.remove(task)
        except ValueError:
            return False
        return True


def _shown(task: ClaimedTask) -> str:
    return f"{task.name or 'message'} {UUID(bytes=task.task_id)}"
