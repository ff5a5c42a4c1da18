"""`Keeper` claims tasks, keeps their leases alive, and reports how they ended.

The keeper does not run tasks. It works for a holder, such as a worker or a gRPC stream, and
coordinates three parts:

- `Claims` fetches tasks while the holder has capacity.
- `Heartbeats` extends the leases, and stops runs that were cancelled or have lost their leases.
- `Reports` ends the leases, by sending each task's outcome or by releasing the task.

`docs/internals/leases.md` describes what happens in each kind of failure.
"""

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
from taskq.client.leases.holder import CANCEL_REQUESTED, LEASE_LOST, Holder, Report
from taskq.client.leases.link import WorkerLink
from taskq.client.leases.reports import Reports
from taskq.client.worker_session import HEARTBEAT_SECONDS, release_to_run
from taskq.errors import TaskqError
from taskq.results import ClaimedTask

# Claiming pauses while this many reports are unanswered. This limits the worker's memory use if the
# cluster stops accepting reports.
REPORTS_AHEAD_MAX = 1_000

Queues = tuple[str, ...]
SendClaim = Callable[[], Awaitable[list[ClaimedTask]]]

_log = logging.getLogger("taskq.client")


class Keeper:
    """Manages the leases of one worker. It runs on the current loop until `close` or `abandon`.

    - `link`: sends the requests to the cluster.
    - `holder`: the callbacks of the component that runs the tasks.
    - `name`: the worker's name, for traces.
    - `interval_secs`: the longest time between two heartbeats.
    - `silence_secs_max`: if the cluster is silent for longer, `holder.failed` gets WorkerLost.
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
        contact = Contact(now, holder.warn, gap_secs=interval_secs + HEARTBEAT_SECONDS)
        self._contact = contact
        # The claimed tasks by token. The holder may read this.
        self.held = Held(interval_secs, contact.now())
        self.registered = asyncio.Event()
        # Set when the holder may have more capacity, or when a report has been answered.
        self.changed = asyncio.Event()
        self._link = link
        self._holder = holder
        # How long a claim waits at the broker if no task is ready. The wait ends well within the
        # longest silence that the worker tolerates.
        self._wait_secs = min(WAIT_SECS, silence_secs_max / 2)
        self._registering = asyncio.Lock()
        self._heartbeats = Heartbeats(link, holder, self.held, contact, self._dismiss, self.spawn)
        self._reports = Reports(link, holder, self.held, contact, self.changed, self.spawn, name)
        # For each list of queues, its claim loop and the asyncio task that runs the loop.
        self._claims: dict[Queues, tuple[Claims, asyncio.Task[None]]] = {}
        # The number of unfinished `_confirm_withdrawal` calls. Each waits until the node has
        # learned that some claims were cancelled.
        self._withdrawal_count = 0
        # The asyncio tasks that `spawn` has started, as an ordered set.
        self._background: dict[asyncio.Task[None], None] = {}
        self._is_closed = False
        self._is_dismissed = False  # Whether an operator has stopped the worker.
        link.on_cancel = self._heartbeats.cancel
        self.spawn(self._heartbeats.send_all(silence_secs_max))
        self.spawn(self._reports.send_outcomes())

    @property
    def is_in_contact(self) -> bool:
        """Whether the worker is registered, and the cluster answers it."""
        return self.registered.is_set() and not self._contact.is_lost

    async def is_cut_off(self) -> bool:
        """Sends a heartbeat now, and returns True if the cluster does not answer."""
        sent_at = self._contact.now()
        await self._heartbeats.send_one()
        return self._contact.answered_at < sent_at

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs a coroutine in the background, and cancels it when the keeper closes.

        If it raises an error, the error is passed to `holder.failed`.
        """
        task = asyncio.create_task(work)
        self._background[task] = None
        task.add_done_callback(self._task_ended)
        return task

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        del self._background[task]
        if task.cancelled():
            return
        error = task.exception()
        if error is None:
            return
        if not isinstance(error, TaskqError):
            _log.error("Internal error in a worker.", exc_info=error)
            error = TaskqError(f"Internal error in the worker: {error!r}")
        self._holder.failed(error)

    async def until(self, done: Callable[[], bool], timeout_secs: float | None) -> None:
        """Waits until `done()` is true, or the timeout passes. Checks whenever `changed` is set."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_secs):
                while not done():
                    self.changed.clear()
                    await self.changed.wait()

    # --- claims -----------------------------------------------------------------------------------

    async def register(self) -> None:
        """Registers the worker if necessary. Raises TaskqError even if the error is temporary."""
        async with self._registering:
            if not self.registered.is_set():
                await self._link.register()
                self.registered.set()

    def claim_from(self, *groups: Queues, rotate: bool = False) -> None:
        """Sets the queues to claim from, replacing the previous setting.

        Each group of queues gets its own claim loop, which may ask for the holder's whole capacity.
        Without groups, claiming stops. With `rotate`, the queues of a group take turns at being
        first.

        If a claim is refused permanently, its loop stops until this method is called again.
        """
        cancelled: list[asyncio.Task[None]] = []
        for queues, (claims, loop_task) in tuple(self._claims.items()):
            if queues not in groups or loop_task.done():
                del self._claims[queues]
                loop_task.cancel()
                cancelled += claims.cancel()
        self._withdraw(cancelled)
        for queues in groups:
            if queues not in self._claims and not self._is_closed:
                claims = self._new_claims(queues, rotate=rotate)
                loop_task = self.spawn(self._claim_all(claims))
                self._claims[queues] = (claims, loop_task)
        self.changed.set()

    def _new_claims(self, queues: Queues, *, rotate: bool) -> Claims:
        order = deque(queues)

        def in_order(count: int, _wait_secs: float) -> ClaimPlan:
            if rotate:
                order.rotate(-1)
            return ClaimPlan(list(order), count)

        return Claims(
            claim=self._claim,
            take=self._take,
            room=self._capacity,
            hungry=self._holder.hungry,
            changed=self.changed,
            wait_secs=self._wait_secs,
            size=self._link.claim_size,
            plan=self._holder.plan or in_order,
        )

    async def _claim(self, queues: list[str], count: int, wait_secs: float) -> list[ClaimedTask]:
        return await self._valid_tasks(partial(self._link.claim, queues, count, wait_secs))

    async def claim_with(self, claim: SendClaim) -> list[ClaimedTask]:
        """Claims tasks with the caller's own function, and keeps their leases.

        This ignores the holder's capacity. Temporary errors are retried, and other errors are
        raised.
        """
        return self._hold(await self._valid_tasks(claim))

    async def _valid_tasks(self, claim: SendClaim) -> list[ClaimedTask]:
        """Sends a claim, and returns the tasks whose leases are still valid on arrival."""
        began = self._contact.now()
        try:
            tasks = await self._contact.repeat(claim)
        except TaskqError as error:
            if not is_dismissal(error):
                raise
            self._dismiss()
            return []
        if not tasks:
            return tasks
        last_outage_ended_at = self._contact.resumed_at
        if last_outage_ended_at <= began:
            return tasks
        # Contact was interrupted during the claim. The leases may have expired since, and the
        # tasks may have gone to other workers. Check them with a heartbeat.
        tokens = [task.token for task in tasks]
        heartbeat = self._heartbeats.send_patiently
        try:
            reply = await self._contact.repeat(heartbeat, tokens, *self._holder.usage())
        except asyncio.CancelledError:
            if not self._is_closed:
                for task in tasks:
                    self.spawn(self._release_undelivered(task))
            raise
        self._holder.delayed()
        return [task for task in tasks if task.token not in reply.invalid]

    async def _release_undelivered(self, task: ClaimedTask) -> None:
        """Releases a task that the holder never got."""
        with suppress(*FAILURES):  # the lease has ended, or will expire
            await self._link.release([release_to_run(task)])

    async def _claim_all(self, claims: Claims) -> None:
        if not self.registered.is_set():
            await self._contact.repeat(self.register)
        await claims.claim_all()

    async def claim_once(
        self, queue: str, wait_secs: float, timeout_secs: float
    ) -> ClaimedTask | None:
        """Claims a single task regardless of the holder's capacity. Returns None if none is ready.

        Raises TaskqError even if the error is temporary.
        """
        await self.register()
        tasks = self._hold(await self._link.claim([queue], 1, wait_secs, timeout_secs))
        return tasks[0] if tasks else None

    def _dismiss(self) -> None:
        """Stops claiming because an operator has stopped the worker, and tells the holder once."""
        if self._is_dismissed:
            return
        self._is_dismissed = True
        if self._holder.dismissed is None:
            self._holder.warn("An operator has stopped this worker; it gets no more tasks.")
        else:
            self._holder.dismissed()

    @property
    def is_releasing(self) -> bool:
        """Whether claiming is on hold until the cluster has answered a report.

        Two kinds of report have this effect:

        - `PauseRun` tells the cluster to stop starting the tasks under a rate or concurrency limit.
          An immediate claim could still get such tasks.
        - `Unstarted` gives back a task. An immediate claim could get a newer task ahead of it.
        """
        return self._reports.barrier_count > 0

    def _capacity(self) -> int:
        """Returns how many more tasks may be claimed now."""
        is_behind = self.held.sending_count >= REPORTS_AHEAD_MAX
        if is_behind or self.is_releasing or self._is_dismissed:
            return 0
        return self._holder.room()

    def _take(self, tasks: list[ClaimedTask]) -> None:
        self._holder.take(self._hold(tasks))

    def _hold(self, tasks: list[ClaimedTask]) -> list[ClaimedTask]:
        """Starts keeping the leases of claimed tasks. Returns the tasks that were not yet held."""
        due = self.held.heartbeat_due()
        new = self.held.claimed(tasks, self._contact.now())
        if self.held.heartbeat_due() < due:
            self._heartbeats.sooner.set()
        if len(new) < len(tasks):
            self._release_clashing(tasks)
        return new

    def _release_clashing(self, tasks: list[ClaimedTask]) -> None:
        """Handles claimed tasks whose tokens are already in use for other tasks.

        This happens if a new cluster has replaced the old cluster, and issues the same token
        numbers again. The old task's lease is treated as lost. The new task is released, and gets a
        different token when it is claimed again.
        """
        for task in tasks:
            if self.held[task.token].task.task_id != task.task_id:
                old_task = self.held.lose(task.token)
                if old_task is not None:
                    self._holder.stop(old_task, LEASE_LOST)
                self.spawn(self._release_undelivered(task))

    def withdraw_if_full(self) -> None:
        """Cancels the claims that wait at the broker, if the holder has no capacity left."""
        cancelled: list[asyncio.Task[None]] = []
        for claims, _ in self._claims.values():
            cancelled += claims.withdraw()
        self._withdraw(cancelled)

    def _withdraw(self, cancelled: list[asyncio.Task[None]]) -> None:
        if cancelled:
            self._withdrawal_count += 1
            self.spawn(self._confirm_withdrawal(cancelled))

    async def _confirm_withdrawal(self, cancelled: list[asyncio.Task[None]]) -> None:
        """Waits until the node knows that some claims were cancelled.

        Cancelling a claim sends a withdrawal to the node. Once the node has answered a later
        heartbeat, it must also have read the withdrawal.
        """
        try:
            await asyncio.wait(cancelled)
            await self._heartbeats.send_one()
        finally:
            self._withdrawal_count -= 1
            self.changed.set()

    # --- the end of a lease -----------------------------------------------------------------------

    def report(self, report: Report, after: asyncio.Future[None] | None = None) -> bool:
        """Sends the report that ends a lease. `holder.answered` later receives the answer.

        If `after` is set, the report is delayed until that future is done. Returns False, and sends
        nothing, if the lease is lost, unknown or already reported.
        """
        self.changed.set()
        if self._is_closed or not self.held.ended(report.token):
            return False
        self._reports.put(report, after)
        return True

    def resume(self, token: int) -> None:
        """Keeps the lease of a task whose report was refused, so that the holder can report again.

        Call this only from `holder.answered`.
        """
        holding = self.held.resume(token)
        if holding.cancel_requested:
            self._holder.stop(holding.task, CANCEL_REQUESTED)

    def forget(self, token: int) -> None:
        """Drops an unreported task, so that heartbeats no longer extend its lease."""
        self.held.forget(token)
        self.changed.set()

    async def flush(self, timeout_secs: float | None) -> None:
        """Waits until all reports are answered, and cancelled claims can get no more tasks."""

        def is_flushed() -> bool:
            pending_count = self.held.sending_count + self._withdrawal_count
            return self._is_closed or pending_count == 0

        await self.until(is_flushed, timeout_secs)

    async def close(self, flush_secs: float, deregister_secs: float) -> None:
        """Stops claiming, and shuts down in an orderly way. The link stays open.

        It waits up to `flush_secs` for the answers to reports. Then it waits up to
        `deregister_secs` to deregister the worker, which releases the remaining tasks.
        """
        try:
            self.claim_from()  # Stops claiming.
            await self.until(lambda: not self.held.sending_count, flush_secs)
        finally:
            # Stop sending first. A later claim or heartbeat would register the worker again.
            await self.abandon()
        count = self.held.sending_count
        if count:
            self._holder.warn(f"{count} outcome(s) or release(s) were not confirmed in time.")
        try:
            async with asyncio.timeout(deregister_secs):
                await self._link.deregister()
        except FAILURES as error:
            reason = str(error) or "timed out"
            self._holder.warn(f"The worker could not deregister; its leases will expire: {reason}")

    async def abandon(self) -> None:
        """Stops all requests immediately. The remaining leases will expire."""
        self._is_closed = True
        self._link.on_cancel = None
        self.claim_from()  # Stops claiming.
        tasks = [task for task in tuple(self._background) if task.cancel()]
        await asyncio.gather(*tasks, return_exceptions=True)
