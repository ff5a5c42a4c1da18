"""Prevents a deadlock when all of a worker's running tasks are waiting for other tasks.

Each run occupies one of the worker's slots. If every run is waiting, the worker is at a standstill:
no slot is free for the awaited tasks. The worker then:

1. asks the cluster for a task that the runs need,
2. creates an extra slot, and
3. claims that task by its id and runs it there.

Each further extra slot requires another standstill. A run in an extra slot is called an extra run.

A short delay before step 2 gives other workers a chance to claim the needed task. After an extra
run, more standstills are likely. The worker then skips the delay for a while (urgent mode).
"""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from taskq.client.leases.contact import FAILURES, is_temporary
from taskq.client.leases.keeper import Keeper
from taskq.client.leases.link import SessionLink
from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.functions.target import WorkerError
from taskq.messages.needed import AWAITED_COUNT_MAX, FindNeededTask
from taskq.results import ClaimedTask
from taskq.worker.executors.blocked_runs import EXTRA_SLOTS_MAX
from taskq.worker.executors.executor import Executor
from taskq.worker.executors.pace import Pace

_log = logging.getLogger("taskq.worker")

# The interval between polls during a standstill. Outside urgent mode, it takes three polls to start
# an extra run. The first notices the standstill, the second finds the needed task, and the third
# confirms that the task is still unclaimed.
POLL_SECS = 0.5
# How long urgent mode lasts after an extra run.
URGENT_SECS = 5.0
# The initial interval between polls in urgent mode.
URGENT_POLL_SECS = 0.01
# The delay after the cluster has refused a request, or a slot could not be created.
RETRY_SECS = 60.0
# The worker warns if a standstill continues for this long after the last extra run.
UNRESOLVED_SECS = 30.0
# The minimum interval between identical warnings.
WARNING_SECS = 60.0

_ADVICE = (
    "Start more workers or give this one more --concurrency, or make the waiting task a workflow"
    " (@app.workflow), which waits without a slot."
)
_IN_USE = (
    "Every slot of the worker is taken by a task that waits, so the tasks that they wait for run in"
    f" extra slots, one at a time. {_ADVICE}"
)
_UNRESOLVED = (
    "Every slot of the worker is still taken by a task that waits, and no task that they are known"
    f" to need can start. Other tasks get no extra slot, such as the sender of a signal. {_ADVICE}"
)
_USED_UP = f"All {EXTRA_SLOTS_MAX} extra slots are taken by tasks that wait, too. {_ADVICE}"


class ExtraSlots:
    """Manages the extra slots of one worker. Use it only on the worker's event loop.

    - `queues`: the queues that the worker serves.
    - `take`: starts claimed tasks in extra slots.
    - `give_back`: releases the worker's prefetched tasks.
    """

    def __init__(
        self,
        keeper: Keeper,
        link: SessionLink,
        executor: Executor,
        pace: Pace,
        queues: list[str],
        take: Callable[[list[ClaimedTask]], None],
        give_back: Callable[[], None],
    ) -> None:
        self._keeper = keeper
        self._link = link
        self._executor = executor
        self._blocked = executor.blocked
        self._pace = pace
        self._queues = queues
        self._take = take
        self._give_back = give_back
        self._loop = asyncio.get_running_loop()
        # Set when a change has left all runs waiting.
        self._standstill = asyncio.Event()
        self._urgent_until = -math.inf
        self._is_needed_for_shutdown = False
        # The awaited tasks and the needed task, as of the previous poll.
        self._awaited_before: set[bytes] = set()
        self._needed_before: bytes | None = None
        # The tasks that were awaited when the last extra run started.
        self._awaited_at_start: set[bytes] = set()
        # The timer that enables prefetching again.
        self._resumption: asyncio.TimerHandle | None = None
        self._warned_at: dict[str, float] = {}
        self._blocked.on_standstill = self._wake
        self._blocked.offer_extra_slots(are_available=True)

    def left(self, token: int) -> None:
        """Records that a task has left the executor, and frees its extra slot if it had one."""
        if self._blocked.remove_extra(token):
            self._urgent_until = self._loop.time() + URGENT_SECS
        if self._is_needed_for_shutdown:
            self._standstill.set()  # the remaining runs may all be waiting

    def drain(self) -> bool:
        """Prepares for the worker's shutdown.

        Returns whether the remaining runs may need extra slots in order to finish.
        """
        self._is_needed_for_shutdown = self._is_urgent or self._blocked.depends_on_extra_slots
        if self._is_needed_for_shutdown:
            # A stopping worker leaves its free slots empty. So from now on, it is at a standstill
            # whenever all unfinished runs are waiting, even if some slots are free.
            self._blocked.run_count = self._keeper.held.unfinished_count
            self._standstill.set()
        return self._is_needed_for_shutdown

    async def serve(self) -> None:
        """Starts extra runs whenever they are needed, until it is cancelled."""
        while True:
            await self._standstill.wait()
            try:
                await self._resolve_standstill()
            except WorkerError as error:
                _log.error("An extra slot could not be made: %s", error)
                await self._back_off()
            except FAILURES as error:
                if is_temporary(error):
                    await real_sleep_async(POLL_SECS)
                    self._standstill.set()
                else:
                    await self._back_off()

    def _wake(self) -> None:
        with suppress(RuntimeError):  # the loop is closed if the worker has already exited
            self._loop.call_soon_threadsafe(self._standstill.set)

    async def _back_off(self) -> None:
        """Disables extra slots for `RETRY_SECS`.

        Meanwhile, a deadlocked run raises an error instead of waiting for an extra slot.
        """
        self._blocked.offer_extra_slots(are_available=False)
        await real_sleep_async(RETRY_SECS)
        self._blocked.offer_extra_slots(are_available=True)

    @property
    def _is_urgent(self) -> bool:
        return self._loop.time() < self._urgent_until

    async def _resolve_standstill(self) -> None:
        """Polls until a run continues, or an extra run has started."""
        pause_secs = URGENT_POLL_SECS
        while True:
            self._standstill.clear()
            awaited = self._blocked.awaited_tasks()
            if not awaited:
                if self._blocked.is_out_of_extra_slots:
                    self._warn(_USED_UP)
                return
            needed = await self._confirmed_need(awaited)
            if needed is not None and await self._start(needed):
                self._awaited_at_start = set(awaited)
                return
            self._warn_if_unresolved(awaited)
            if self._is_urgent:
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_secs):
                        await self._standstill.wait()
                pause_secs = min(2 * pause_secs, POLL_SECS)
            else:
                await real_sleep_async(POLL_SECS)

    async def _confirmed_need(self, awaited: list[bytes]) -> bytes | None:
        """Returns the id of the task that should get an extra slot now, or None."""
        # Outside urgent mode, act only if some task was already awaited at the previous poll.
        is_lasting = not self._awaited_before.isdisjoint(awaited)
        self._awaited_before = set(awaited)
        if not (is_lasting or self._is_urgent):
            return None
        needed = await self._find_needed(awaited)
        self._pause_prefetching()
        # If two polls in a row find the same task, no other worker has claimed it in between.
        is_unclaimed = needed == self._needed_before
        self._needed_before = needed
        return needed if is_unclaimed or self._is_urgent else None

    async def _find_needed(self, awaited: list[bytes]) -> bytes | None:
        for start in range(0, len(awaited), AWAITED_COUNT_MAX):
            query = FindNeededTask(awaited[start : start + AWAITED_COUNT_MAX], self._queues)
            task_id: bytes | None = (await self._link.request(query)).task_id
            if task_id is not None:
                return task_id
        return None

    def _pause_prefetching(self) -> None:
        """Pauses prefetching, and releases prefetched tasks, which may include the needed task."""
        if self._resumption is not None:
            self._resumption.cancel()
        self._resumption = self._loop.call_later(URGENT_SECS, self._resume_prefetching)
        self._pace.may_claim_ahead = False
        if self._blocked.awaited_tasks():
            self._give_back()

    def _resume_prefetching(self) -> None:
        self._pace.may_claim_ahead = True
        self._keeper.changed.set()

    async def _start(self, task_id: bytes) -> bool:
        """Starts a task in an extra slot. Returns False if that is no longer needed or possible.

        The slot is created before the claim, because the claim starts the task's time limit.
        Creating a slot may involve starting a process, which can be slow.
        """
        await self._executor.add_slot()
        if not self._blocked.awaited_tasks():
            return False
        tasks = await self._keeper.claim_with(
            partial(self._link.claim_by_id, self._queues, task_id)
        )
        if not tasks:
            return False
        self._warn(_IN_USE)
        self._urgent_until = self._loop.time() + URGENT_SECS
        self._blocked.add_extra(tasks[0].token)
        self._take(tasks)
        return True

    def _warn_if_unresolved(self, awaited: list[bytes]) -> None:
        """Warns once if the same tasks are still awaited long after the last extra run."""
        # Urgent mode was last renewed when an extra run started or ended.
        last_extra_at = self._urgent_until - URGENT_SECS
        is_overdue = self._loop.time() - last_extra_at >= UNRESOLVED_SECS
        if is_overdue and not self._awaited_at_start.isdisjoint(awaited):
            self._awaited_at_start = set()
            self._warn(_UNRESOLVED)

    def _warn(self, text: str) -> None:
        now = self._loop.time()
        if now - self._warned_at.get(text, -math.inf) >= WARNING_SECS:
            self._warned_at[text] = now
            _log.warning(text)
