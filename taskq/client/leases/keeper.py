"""Claims tasks for a holder, keeps their leases, and reports how they ended.

    claims --take--> holder --report--> reports --> cluster
                       ^                               |
                       +-- stop: lost, cancelled <-- heartbeats

`docs/internals/leases.md` says what happens in each kind of failure.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from taskq.client.leases.claims import WAIT_SECS, ClaimPlan, Claims
from taskq.client.leases.contact import FAILURES, Contact, is_dismissal
from taskq.client.leases.heartbeats import Heartbeats
from taskq.client.leases.held import Held
from taskq.client.leases.holder import Holder, Report
from taskq.client.leases.link import WorkerLink
from taskq.client.leases.reports import Reports
from taskq.client.worker_session import CLAIM_SIZE_DEFAULT, HEARTBEAT_SECONDS
from taskq.commands import Nack
from taskq.errors import TaskqError
from taskq.results import ClaimedTask

# So many unanswered reports stop further claims: a cluster that accepts none must not fill the
# worker's memory.
REPORTS_AHEAD_MAX = 1_000

Queues = tuple[str, ...]
SendClaim = Callable[[], Awaitable[list[ClaimedTask]]]

_log = logging.getLogger("taskq.client")


class Keeper:
    """The leases of one worker, from its making until `close` or `abandon`, on one event loop.

    `interval_secs`: the longest time between heartbeats. After `silence_secs_max` without an
    answer the holder gets WorkerLost. `name` is the worker's, for traces.
    """

    def __init__(
        self,
        link: WorkerLink,
        holder: Holder,
        name: str,
        interval_secs: float,
        silence_secs_max: float = math.inf,
    ) -> None:
        now = asyncio.get_running_loop().time
        self._contact = contact = Contact(now, holder.warn, interval_secs + HEARTBEAT_SECONDS)
        # For the holder to read.
        self.held = Held(interval_secs, contact.now())
        self.registered = asyncio.Event()
        # Set when there may be more room, or a report was answered.
        self.changed = asyncio.Event()
        self._link = link
        self._holder = holder
        self._wait_secs = min(WAIT_SECS, silence_secs_max / 2)
        self._registering = asyncio.Lock()
        self._heartbeats = Heartbeats(link, holder, self.held, contact, self._dismiss)
        self._reports = Reports(link, holder, self.held, contact, self.changed, self.spawn, name)
        self._claims: dict[Queues, tuple[Claims, asyncio.Task[None]]] = {}
        self._withdrawal_count = 0  # of those that the cluster has not been told of
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._is_closed = False
        self._is_dismissed = False
        link.on_cancel = self._heartbeats.cancel
        self.spawn(self._heartbeats.send_all(silence_secs_max))
        self.spawn(self._reports.send_outcomes())

    @property
    def is_in_contact(self) -> bool:
        """Whether the worker is registered, and the cluster answers it."""
        return self.registered.is_set() and not self._contact.is_lost

    async def is_cut_off(self) -> bool:
        """Whether the cluster leaves a heartbeat unanswered now."""
        contact, now = self._contact, self._contact.now()
        await self._heartbeats.send_one()
        return contact.answered_at < now

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs a coroutine until the keeper ends. If it raises, the holder's `failed` is called."""
        task = asyncio.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._task_ended)
        return task

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        if task.cancelled() or (error := task.exception()) is None:
            return
        if not isinstance(error, TaskqError):
            _log.error("Internal error in a worker.", exc_info=error)
            error = TaskqError(f"Internal error in the worker: {error!r}")
        self._holder.failed(error)

    async def until(self, done: Callable[[], bool], timeout_secs: float | None) -> None:
        """Waits until `done()`, which is checked whenever `changed` is set, or the time-out."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_secs):
                while not done():
                    self.changed.clear()
                    await self.changed.wait()

    # --- claims -----------------------------------------------------------------------------------

    async def register(self) -> None:
        """Registers the worker unless it is registered. Raises TaskqError, temporary ones too."""
        async with self._registering:
            if not self.registered.is_set():
                await self._link.register()
                self.registered.set()

    def claim_from(self, *groups: Queues, rotate: bool = False) -> None:
        """From now on claims from these lists of queues, and from no others, while the holder has
        room. Each list asks for all of the room. With `rotate`, its queues take turns to be first.

        If a claim is refused for good, its list rests until the next call.
        """
        cancelled: list[asyncio.Task[None]] = []
        for queues, (claims, loop) in tuple(self._claims.items()):
            if queues not in groups or loop.done():
                del self._claims[queues]
                loop.cancel()
                cancelled += claims.cancel()
        self._withdraw(cancelled)
        for queues in groups:
            if queues not in self._claims and not self._is_closed:
                claims = self._new_claims(queues, rotate=rotate)
                self._claims[queues] = claims, self.spawn(self._claim_all(claims))
        self.changed.set()

    def _new_claims(self, queues: Queues, *, rotate: bool) -> Claims:
        order = deque(queues)

        def in_order(count: int, _wait_secs: float) -> ClaimPlan:
            if rotate:
                order.rotate(-1)
            return ClaimPlan(list(order), count)

        # A link that was written for version 0.1.0 has no such method.
        size = getattr(self._link, "claim_size", lambda: CLAIM_SIZE_DEFAULT)
        hungry, plan = self._holder.hungry, self._holder.plan or in_order
        return Claims(
            self._claim, self._take, self._room, hungry, self.changed, self._wait_secs, size, plan
        )

    async def _claim(self, queues: list[str], count: int, wait_secs: float) -> list[ClaimedTask]:
        return await self._valid_tasks(partial(self._link.claim, queues, count, wait_secs))

    async def claim_with(self, claim: SendClaim) -> list[ClaimedTask]:
        """Sends a claim of the caller's, whatever the holder's room, and keeps the leases of its
        tasks. Repeats it after temporary errors, and raises the others."""
        return self._hold(await self._valid_tasks(claim))

    async def _valid_tasks(self, claim: SendClaim) -> list[ClaimedTask]:
        """The tasks that a claim brings, without those whose leases have ended on the way."""
        began = self._contact.now()
        try:
            tasks = await self._contact.repeat(claim)
        except TaskqError as error:
            if not is_dismissal(error):
                raise
            self._dismiss()
            return []
        if not tasks or began >= self._contact.resumed_at:
            return tasks
        # The answer may be old, and its tasks with other workers. A heartbeat tells.
        tokens = [task.token for task in tasks]
        try:
            reply = await self._contact.repeat(self._link.heartbeat, tokens, *self._holder.usage())
        except asyncio.CancelledError:
            if not self._is_closed:
                for task in tasks:
                    self.spawn(self._release_unseen(task))
            raise
        self._holder.delayed()
        return [task for task in tasks if task.token not in reply.invalid]

    async def _release_unseen(self, task: ClaimedTask) -> None:
        """Releases a task that the holder never got."""
        with suppress(*FAILURES):  # the lease has ended, or will expire
            await self._link.release([Nack(task.task_id, task.token)])

    async def _claim_all(self, claims: Claims) -> None:
        if not self.registered.is_set():
            await self._contact.repeat(self.register)
        await claims.claim_all()

    async def claim_once(
        self, queue: str, wait_secs: float, timeout_secs: float
    ) -> ClaimedTask | None:
        """Claims one task, whatever the holder's room. Raises TaskqError, temporary ones too."""
        await self.register()
        tasks = self._hold(await self._link.claim([queue], 1, wait_secs, timeout_secs))
        return tasks[0] if tasks else None

    def _dismiss(self) -> None:
        """An operator has stopped the worker. The holder is told once."""
        if self._is_dismissed:
            return
        self._is_dismissed = True
        if self._holder.dismissed is None:
            self._holder.warn("An operator has stopped this worker; it gets no more tasks.")
        else:
            self._holder.dismissed()

    @property
    def is_releasing(self) -> bool:
        """Whether the cluster has yet to confirm the pause of a limit, or the return of a task."""
        return self._reports.barrier_count > 0

    def _room(self) -> int:
        is_behind = self.held.sending_count >= REPORTS_AHEAD_MAX
        if is_behind or self.is_releasing or self._is_dismissed:
            return 0
        return self._holder.room()

    def _take(self, tasks: list[ClaimedTask]) -> None:
        self._holder.take(self._hold(tasks))

    def _hold(self, tasks: list[ClaimedTask]) -> list[ClaimedTask]:
        due = self.held.heartbeat_due()
        new = self.held.claimed(tasks, self._contact.now())
        if self.held.heartbeat_due() < due:
            self._heartbeats.sooner.set()
        if len(new) < len(tasks):
            self._release_clashing(tasks)
        return new

    def _release_clashing(self, tasks: list[ClaimedTask]) -> None:
        """A new cluster at the old address counts its tokens from the start. If one is that of an
        old lease, the old lease is lost, and the new task goes back to get another token."""
        for task in tasks:
            if self.held[task.token].task.task_id != task.task_id:
                if (old := self.held.lose(task.token)) is not None:
                    self._holder.stop(old, True)
                self.spawn(self._release_unseen(task))

    def withdraw_if_full(self) -> None:
        """Withdraws the claims that wait, if the holder has no room for their tasks any more."""
        self._withdraw([one for claims, _ in self._claims.values() for one in claims.withdraw()])

    def _withdraw(self, cancelled: list[asyncio.Task[None]]) -> None:
        if cancelled:
            self._withdrawal_count += 1
            self.spawn(self._tell_withdrawn(cancelled))

    async def _tell_withdrawn(self, cancelled: list[asyncio.Task[None]]) -> None:
        """The session withdraws cancelled claims. The node has read that when it answers the
        heartbeat that follows."""
        try:
            await asyncio.wait(cancelled)
            await self._heartbeats.send_one()
        finally:
            self._withdrawal_count -= 1
            self.changed.set()

    # --- the end of a lease -----------------------------------------------------------------------

    def report(self, report: Report, after: asyncio.Future[None] | None = None) -> bool:
        """Ends a lease. The holder's `answered` is called when the cluster has decided. The report
        is not sent before `after` is done.

        Returns False, and sends nothing, if the lease is lost, unknown or already reported.
        """
        self.changed.set()
        if self._is_closed or not self.held.ended(report.token):
            return False
        self._reports.put(report, after)
        return True

    def resume(self, token: int) -> None:
        """Keeps the lease of a task whose report was refused, so that the holder can report again.
        Only the holder's `answered` may call it."""
        holding = self.held.resume(token)
        if holding.cancel_requested:
            self._holder.stop(holding.task, False)

    def forget(self, token: int) -> None:
        """Drops an unreported task. If its lease is still valid, it will expire."""
        self.held.forget(token)
        self.changed.set()

    async def flush(self, timeout_secs: float | None) -> None:
        """Waits until all reports are answered and withdrawn claims can get nothing more."""
        await self.until(
            lambda: self._is_closed or not (self.held.sending_count or self._withdrawal_count),
            timeout_secs,
        )

    async def close(self, flush_secs: float, deregister_secs: float) -> None:
        """Stops claiming, waits for the answers to reports, and deregisters the worker, which
        releases all other tasks. Each step has its time-out. The link stays open."""
        try:
            self.claim_from()
            await self.until(lambda: not self.held.sending_count, flush_secs)
        finally:
            # First: a claim or heartbeat after the deregistration would register the worker again.
            await self.abandon()
        if count := self.held.sending_count:
            self._holder.warn(f"{count} outcome(s) or release(s) were not confirmed in time.")
        try:
            async with asyncio.timeout(deregister_secs):
                await self._link.deregister()
        except FAILURES as error:
            reason = str(error) or "timed out"
            self._holder.warn(f"The worker could not deregister; its leases will expire: {reason}")

    async def abandon(self) -> None:
        """Sends nothing more. The leases that are left will expire."""
        self._is_closed = True
        self._link.on_cancel = None
        self.claim_from()
        tasks = [task for task in tuple(self._tasks) if task.cancel()]
        await asyncio.gather(*tasks, return_exceptions=True)
