"""Claims messages for one kombu channel, and holds them until they are acknowledged.

To the cluster, a channel is a worker and a message is a task. Claiming a task gives the worker a
lease on it, identified by a token. A message passes through these states:

    claimed --> in `inbox` --> delivered by the channel --> acknowledged or rejected

A `Keeper` sends the claims, and extends the leases with heartbeats. With a prefetch count, that
many messages are claimed in advance. Without one, a single message is claimed while the program
waits for it.

The keeper and the methods of `Leases` run on the taskq client's event loop, so heartbeats continue
while the program's thread is busy. Other threads may use only these attributes of `Leases`:
`inbox`, `acks`, `error`, `asked` and `is_halted`.
"""

import asyncio
import itertools
import logging
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING
from uuid import UUID

from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.client.leases.held import Holding
from taskq.client.leases.holder import Answer, Holder, Report
from taskq.client.leases.keeper import Keeper, Queues
from taskq.client.leases.link import SessionLink
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.client.worker_session import completed
from taskq.commands import Ack, Nack, TaskResult
from taskq.contrib.celery.internals import begin_warm_shutdown, is_stopping
from taskq.contrib.celery.location import Location, Options
from taskq.contrib.celery.members import Members
from taskq.errors import TaskqError
from taskq.limits import CLAIM_QUEUE_COUNT_MAX, LEASES_PER_WORKER_MAX
from taskq.results import ClaimedTask

if TYPE_CHECKING:
    from celery.worker.request import Request

# This is twice as many heartbeats as `taskq worker` sends. Celery tasks may run in the same
# interpreter as the client's event loop, and can then delay the heartbeats.
HEARTBEATS_PER_LEASE = 6
# A requeued task takes a moment to become ready. The next `get` waits at most this long for it.
RETRY_SECONDS = 1.0
# How long a claim stays open after the program stops waiting for a message. Most programs start
# another wait at once, and can then reuse the claim.
LINGER_SECONDS = 0.5

_log = logging.getLogger("taskq.celery")

_channel_numbers = itertools.count(1)


# The maximum delay of a batched acknowledgement. If the worker is killed during that time, the
# task runs again.
HOLD_SECONDS = 0.025


class Leases:
    """Claims messages for one channel, and keeps their leases alive.

    `wake` is called when a task is added to `inbox`, or when `error` is set.
    """

    def __init__(self, location: Location, options: Options, wake: Callable[[], None]) -> None:
        # The worker's name in the cluster. The number tells the channels of one process apart.
        self.name = f"celery@{socket.gethostname()[:150]}-{os.getpid()}.{next(_channel_numbers)}"
        self._client = location.client
        self._options = options
        self._wake = wake
        self._keeper: Keeper | None = None  # exists from the first claim until `close`

        # Claiming and acknowledging.
        self.inbox: deque[ClaimedTask] = deque()  # claimed tasks that are not delivered yet
        self.acks = _HeldAcks(self.settle)
        self.error: TaskqError | None = None  # the error that has stopped the claiming
        self._prefetch = 0  # the limit on unacknowledged messages, or 0 for no limit
        self._prefetched: set[int] = set()  # the tokens that count towards that limit
        self._has_seen_celery_task = False  # stays False if there are only plain kombu messages
        self._retried: set[str] = set()  # the queues with a requeue since their last `get`

        # Claiming without a prefetch count.
        self.asked = False  # whether the program is waiting for a message
        self._linger = LINGER_SECONDS  # how long the claim stays open after `stop_waiting`
        self._lingering: asyncio.TimerHandle | None = None  # withdraws the claim after that time

        # A Celery chord is a group of tasks (its members) with a callback. A member's lease is kept
        # until the member ends. See `members.py`.
        self.members = Members(location)
        self._member_leases = _MemberLeases(self.members)

    @property
    def is_halted(self) -> bool:
        """Whether this channel feeds a Celery worker that is stopping and starts no more tasks."""
        return self._has_seen_celery_task and is_stopping()

    def _ensure_keeper(self) -> Keeper:
        """Returns the keeper, and starts it on first use."""
        if self._keeper is None:
            lease = self._options.lease
            # The cluster declares a worker dead after two intervals without a heartbeat. With this
            # interval, that takes as long as the expiry of a lease.
            interval = lease / 2
            link = SessionLink(self._client, self.name, self._prefetch or 1, interval, lease)
            holder = Holder(
                room=self._capacity,
                take=self._take,
                stop=self._stop,
                answered=self._answered,
                failed=self._failed,
                warn=_log.warning,
                dismissed=self._dismissed,
            )
            self._keeper = Keeper(link, holder, self.name, lease / HEARTBEATS_PER_LEASE)
            self._keeper.spawn(self._release_when_halted())
        return self._keeper

    def consume(self, queues: Queues, prefetch: int) -> None:
        """Sets the queues to claim from, and releases the undelivered tasks of other queues."""
        self._prefetch = min(prefetch, LEASES_PER_WORKER_MAX)
        order = self._options.queue_order
        if order == "sorted":
            queues = tuple(sorted(queues))
        # A claim can name only a limited number of queues, so split them into groups.
        starts = range(0, len(queues), CLAIM_QUEUE_COUNT_MAX)
        groups = [queues[start : start + CLAIM_QUEUE_COUNT_MAX] for start in starts]
        self._release([task for task in self.inbox.copy() if task.queue not in queues])
        # If there are no groups, an existing keeper must still be told to stop claiming.
        if groups or self._keeper is not None:
            is_round_robin = order not in ("priority", "sorted")
            self._ensure_keeper().claim_from(*groups, rotate=is_round_robin)

    async def flush(self, seconds: float = TIMEOUT_SECONDS) -> None:
        """Waits until the cluster has received all outcomes and all withdrawals of claims."""
        self.acks.send()
        if self._keeper is not None:
            await self._keeper.flush(seconds)

    async def is_cut_off(self) -> bool:
        """Sends a heartbeat, and returns whether the cluster failed to answer it."""
        return self._keeper is not None and await self._keeper.is_cut_off()

    def ask(self) -> None:
        """Requests one message, for a channel without a prefetch count."""
        if self._lingering is not None:
            self._lingering.cancel()
        self.asked = not self.inbox  # a message in the inbox already satisfies the request
        if self._keeper is not None:
            self._keeper.changed.set()  # makes the keeper check whether to claim

    def stop_waiting(self) -> None:
        """Withdraws the request for a message, unless the program calls `ask` again soon."""
        if self._lingering is not None:
            self._lingering.cancel()
        self._lingering = asyncio.get_running_loop().call_later(self._linger, self._stop_asking)

    def _stop_asking(self) -> None:
        """Ends the request for a message, and releases a message that was claimed for it."""
        self.asked = False
        if self._prefetch:
            return  # prefetched messages are kept even while the program is not waiting
        if self.inbox:
            # The program did not collect its message in time. Wait longer next time, so that even
            # a program that polls slowly receives the message eventually.
            self._linger *= 2
        self._release_all()

    async def _release_when_halted(self) -> None:
        """Releases the undelivered tasks once the Celery worker is stopping.

        Releasing them in `close` would be too late. With Celery's `solo` pool, `close` is called
        only after the running task has ended, which may take a long time.
        """
        while True:
            await real_sleep_async(self._options.lease / HEARTBEATS_PER_LEASE)
            if self.is_halted:
                self._release_all()

    def _release_all(self) -> None:
        """Releases the undelivered tasks. If `_capacity()` is 0, also cancels the open claims."""
        if self._keeper is not None:
            self._keeper.withdraw_if_full()
        self._release(list(self.inbox.copy()))

    def _release(self, tasks: list[ClaimedTask]) -> None:
        for task in tasks:
            if self._take_back(task):
                self.settle(Nack(task.task_id, task.token))

    def _take_back(self, task: ClaimedTask) -> bool:
        """Removes a task from the inbox. Returns False if the channel has already taken it."""
        try:
            self.inbox.remove(task)
        except ValueError:
            return False
        return True

    async def get(self, queue: str) -> ClaimedTask | None:
        """Claims the next task of a queue. Returns None if the queue is empty."""
        await self.flush()  # a message that was just requeued must reach its queue first
        wait = RETRY_SECONDS if queue in self._retried else 0
        self._retried.discard(queue)
        return await self._ensure_keeper().claim_once(queue, wait, TIMEOUT_SECONDS)

    def settle(self, outcome: Ack | Nack | TaskResult) -> None:
        """Ends a lease by reporting its outcome to the cluster."""
        self._prefetched.discard(outcome.token)
        if self._keeper is not None:
            if isinstance(outcome, Ack):
                outcome = TaskResult(outcome.task_id, outcome.token, ok=True)
            self._keeper.report(outcome)

    def requeue(self, task: ClaimedTask) -> None:
        """Returns a task to its queue, so that the next consumer sees it as `redelivered`.

        A message counts as `redelivered` if its attempt number is above 1. A `Nack` does not
        increase that number. The first requeue is therefore reported as a failure, so that the
        cluster starts a second attempt.
        """
        if task.attempt > 1:
            self.settle(Nack(task.task_id, task.token))
        else:
            self._retried.add(task.queue)
            self.settle(TaskResult(task.task_id, task.token, ok=False, error="requeued"))

    def settle_member(self, task: ClaimedTask, request: Request) -> None:
        """Frees a chord member's prefetch slot now, and acknowledges the member when it ends.

        `request` is Celery's request for the running member.
        """
        self._prefetched.discard(task.token)
        if self._keeper is not None:
            self._keeper.changed.set()
            self._member_leases.keep_until_end(self._keeper, task, request)

    async def close(self, seconds: float) -> None:
        """Stops claiming, and releases the messages that were not acknowledged."""
        self.consume(queues=(), prefetch=0)
        self.acks.send()
        await self._member_leases.wait(seconds)
        keeper = self._keeper
        self._keeper = None
        self._prefetched.clear()
        if keeper is None:
            return
        if self._member_leases.has_unfinished:
            await self._member_leases.close_keeper(keeper)
        else:
            await keeper.close(TIMEOUT_SECONDS, seconds)

    # --- callbacks of the keeper ------------------------------------------------------------------

    def _capacity(self) -> int:
        """Returns how many more tasks may be claimed now."""
        if self.is_halted:
            return 0
        if self._prefetch:
            return max(0, self._prefetch - len(self._prefetched))
        needs_message = self.asked and not self.inbox
        return 1 if needs_message else 0

    def _take(self, tasks: list[ClaimedTask]) -> None:
        """Puts newly claimed tasks into the inbox, and releases those that exceed the capacity.

        Since the claim was sent, the prefetch count may have been lowered, or tasks from other
        queues may have used the capacity.
        """
        # Calls of Celery tasks have a name. Plain kombu messages have none.
        if not self._has_seen_celery_task:
            self._has_seen_celery_task = any(task.name for task in tasks)
        capacity = self._capacity()
        for task in tasks[capacity:]:
            self.settle(Nack(task.task_id, task.token))
        if taken := tasks[:capacity]:
            self._prefetched.update(task.token for task in taken)
            self.inbox.extend(taken)
            self.asked = False
            self._wake()

    def _stop(self, task: ClaimedTask, is_lost: bool) -> None:
        """Gives up a task at the keeper's request, unless the task was already delivered."""
        if self._take_back(task):
            self.settle(Nack(task.task_id, task.token))
        elif is_lost:
            _log.warning("The lease of %s was lost; another worker may run it.", _describe(task))

    def _answered(self, holding: Holding, report: Report, answer: Answer) -> None:
        """Handles the cluster's reply to a reported outcome."""
        self._member_leases.receive_answer(report.token, answer)
        if isinstance(answer, TaskqError) and not isinstance(report, Nack):
            label = _describe(holding.task)
            _log.warning("%s was not acknowledged, and may run again: %s", label, answer)

    def _dismissed(self) -> None:
        _log.warning("An operator has stopped this worker; it gets no more messages.")
        begin_warm_shutdown()
        self._release_all()
        self._wake()

    def _failed(self, error: TaskqError) -> None:
        self.error = error
        self._wake()


def _describe(task: ClaimedTask) -> str:
    return f"{task.name or 'message'} {UUID(bytes=task.task_id)}"


class _MemberLeases:
    """Keeps the leases of running chord members, and acknowledges each member when it ends.

    A chord runs a callback after all its member tasks have ended. If a worker is killed, the
    expired lease lets another worker report the lost member to its chord.
    """

    def __init__(self, members: Members) -> None:
        self._members = members
        # The calls of `_watch` in progress, by lease token.
        self._watched: dict[int, asyncio.Task[None]] = {}
        # The cluster's pending replies to acknowledgements, by lease token.
        self._answers: dict[int, asyncio.Future[Answer]] = {}
        # Whether an interrupted member's lease was left to expire.
        self._abandoned = False
        # The asyncio task that stops the keeper after the last member.
        self._closing: asyncio.Task[None] | None = None

    @property
    def has_unfinished(self) -> bool:
        """Whether any member is still running or was interrupted."""
        return bool(self._watched) or self._abandoned

    def keep_until_end(self, keeper: Keeper, task: ClaimedTask, request: Request) -> None:
        """Starts watching a running member. `request` is Celery's request for it."""
        self._watched[task.token] = asyncio.create_task(self._watch(keeper, task, request))

    async def _watch(self, keeper: Keeper, task: ClaimedTask, request: Request) -> None:
        """Acknowledges a member when it ends, or abandons its lease if it is interrupted."""
        try:
            should_acknowledge = await self._members.watch(task, request)
            if not should_acknowledge:
                self._abandoned = True
                keeper.forget(task.token)
            elif keeper.report(completed(task)):
                answer: asyncio.Future[Answer] = asyncio.Future()
                self._answers[task.token] = answer
                if not isinstance(await answer, TaskqError):
                    # `Members.watch` has marked the member as started, in case of a redelivery.
                    # An acknowledged member cannot be redelivered, so delete the mark.
                    await self._members.unmark(task)
        finally:
            del self._watched[task.token]

    def receive_answer(self, token: int, answer: Answer) -> None:
        """Passes the cluster's reply to `_watch`, if the lease belongs to a member."""
        waiter = self._answers.pop(token, None)
        if waiter is not None:
            waiter.set_result(answer)

    async def wait(self, seconds: float) -> None:
        """Waits up to `seconds` for the running members to end."""
        if self._watched:
            await asyncio.wait(self._watched.values(), timeout=seconds)

    async def close_keeper(self, keeper: Keeper) -> None:
        """Releases all tasks except the members, and stops the keeper after the last member.

        `Keeper.close` would also release the members, as if they had never started.
        """
        for holding in keeper.held.unfinished():
            if holding.task.token not in self._watched:
                keeper.report(Nack(holding.task.task_id, holding.task.token))
        await keeper.flush(TIMEOUT_SECONDS)
        self._closing = asyncio.create_task(self._abandon_after_members(keeper))

    async def _abandon_after_members(self, keeper: Keeper) -> None:
        await asyncio.gather(*self._watched.values(), return_exceptions=True)
        await keeper.abandon()


class _HeldAcks:
    """Batches the acknowledgements of finished tasks while a worker has a backlog.

    Each acknowledgement is followed by a claim. Both requests cost the cluster about as much for
    one task as for several, so batching saves work.

    The backlog is the tasks that the worker has received but not started. A batch is sent as soon
    as it is as large as the backlog, so new tasks are claimed before the backlog runs out. A worker
    without a backlog acknowledges immediately.

    `settle` sends one acknowledgement. It is called on the client's event loop.
    """

    def __init__(self, settle: Callable[[Ack], None]) -> None:
        self._settle = settle
        self._acks: deque[Ack] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._is_timed = False  # whether the timer is running or about to be started

    def add(self, ack: Ack, waiting_count: int) -> None:
        """Adds an acknowledgement to the batch. Any thread may call this method.

        `waiting_count` is the number of tasks that the worker has received but not started.
        """
        self._acks.append(ack)
        if len(self._acks) >= waiting_count:
            loop_thread().loop.call_soon_threadsafe(self.send)
        elif not self._is_timed:
            self._is_timed = True
            loop_thread().loop.call_soon_threadsafe(self._start_timer)

    def _start_timer(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(HOLD_SECONDS, self.send)

    def send(self) -> None:
        """Sends the batch. Must be called on the client's event loop."""
        if self._timer is not None:
            self._timer.cancel()
        # Reset the timer before sending, because another thread may call `add` meanwhile.
        self._timer = None
        self._is_timed = False
        while self._acks:
            self._settle(self._acks.popleft())
