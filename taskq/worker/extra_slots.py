"""Runs the tasks that a worker's runs wait for, if those runs have taken all slots.

    all runs wait --> find a task that they need --> make a slot --> claim it by id --> run it
          ^                                                                              |
          +------------------------- it has ended, or waits too -------------------------+

Nothing else gets an extra slot, and a further one is made only when all runs wait again. A worker
that is merely busy makes none: the needed task must have stayed unclaimed for a moment. Once that
has happened, the backlog probably has more tasks that will wait, so the worker then acts at once.
"""

from __future__ import annotations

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

# The time between two polls. It takes three of them to start the first extra run.
POLL_SECS = 0.5
# The worker acts at once for so long after an extra run. Its first pause then is this short.
URGENT_SECS = 5.0
URGENT_POLL_SECS = 0.01
# After the cluster has refused, or a slot could not be made, the next attempt is this much later.
RETRY_SECS = 60.0
# The worker warns if all runs still wait so long after the last extra run for them.
UNRESOLVED_SECS = 30.0
# The least time between two equal warnings.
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
    """The extra slots of one worker. It lives on the worker's loop.

    - `queues`: the queues that the worker serves.
    - `take`: starts claimed tasks in extra slots.
    - `give_back`: releases the tasks that the worker has claimed ahead.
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
        self._is_draining = False
        # What the previous poll has seen: the awaited tasks, and the task that they needed.
        self._awaited_before: set[bytes] = set()
        self._needed_before: bytes | None = None
        # The tasks that were awaited when the last extra run started.
        self._awaited_at_start: set[bytes] = set()
        # Lets the worker claim ahead again.
        self._resumption: asyncio.TimerHandle | None = None
        self._warned_at: dict[str, float] = {}
        self._blocked.on_standstill = self._wake
        self._blocked.offer_extra_slots(are_available=True)

    def left(self, token: int) -> None:
        """A task has left the executor."""
        if self._blocked.remove_extra(token):
            self._urgent_until = self._loop.time() + URGENT_SECS
        if self._is_draining:
            self._standstill.set()  # the remaining runs may all be waiting

    def drain(self) -> bool:
        """The worker stops. Returns whether it should keep its extra slots for its last runs, which
        could not end without them if they have needed them so far."""
        self._is_draining = self._is_urgent or self._blocked.depends_on_extra_slots
        if self._is_draining:
            self._blocked.run_count = self._keeper.held.unfinished_count
            self._standstill.set()
        return self._is_draining

    async def serve(self) -> None:
        """Starts extra runs whenever they are needed, until it is cancelled."""
        while True:
            await self._standstill.wait()
            try:
                await self._resolve_standstill()
            except WorkerError as error:
                _log.error("An extra slot could not be made: %s", error)
                await self._rest()
            except FAILURES as error:
                if is_temporary(error):
                    await real_sleep_async(POLL_SECS)
                    self._standstill.set()
                else:  # as below feature level 5
                    await self._rest()

    def _wake(self) -> None:
        with suppress(RuntimeError):  # the loop was closed, and the worker has given its runs up
            self._loop.call_soon_threadsafe(self._standstill.set)

    async def _rest(self) -> None:
        """Offers no extra slots for a while, so that hopeless waits raise their error."""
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
        """The task that should get an extra slot now, if any."""
        is_lasting = not self._awaited_before.isdisjoint(awaited)
        self._awaited_before = set(awaited)
        if not (is_lasting or self._is_urgent):
            return None
        needed = await self._find_needed(awaited)
        self._stop_claiming_ahead()
        is_unclaimed = needed == self._needed_before
        self._needed_before = needed
        return needed if is_unclaimed or self._is_urgent else None

    async def _find_needed(self, awaited: list[bytes]) -> bytes | None:
        for start in range(0, len(awaited), AWAITED_COUNT_MAX):
            question = FindNeededTask(awaited[start : start + AWAITED_COUNT_MAX], self._queues)
            task_id: bytes | None = (await self._link.request(question)).task_id
            if task_id is not None:
                return task_id
        return None

    def _stop_claiming_ahead(self) -> None:
        """A task that is claimed ahead cannot start now, and may be the one that is needed."""
        if self._resumption is not None:
            self._resumption.cancel()
        self._resumption = self._loop.call_later(URGENT_SECS, self._resume_claiming_ahead)
        self._pace.may_claim_ahead = False
        if self._blocked.awaited_tasks():
            self._give_back()

    def _resume_claiming_ahead(self) -> None:
        self._pace.may_claim_ahead = True
        self._keeper.changed.set()

    async def _start(self, task_id: bytes) -> bool:
        """Starts a task in an extra slot. Returns False if that is no longer needed or possible.

        The slot is made first, so that a slow start hook does not use up the task's time limit.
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
        """Warns once if extra runs have not ended the waits. Those may need an unknown task."""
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
