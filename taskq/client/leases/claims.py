"""Claims tasks: claims that wait at the broker, or many at once while there is a backlog.

    idle: few claims wait --full answer--> backlog: claims side by side, none waits
     ^                                                        |
     +------------------- an answer that is not full ---------+

A cluster takes milliseconds to answer a claim and hands out only so many tasks with one
(`max_batch_claim`), so that a worker of short tasks needs several under way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from taskq.results import ClaimedTask

# A claim waits at the broker for this long, then asks again.
WAIT_SECS = 20.0
# Claims that wait while tasks trickle in: one is at the broker while the others are answered.
WAITING_MAX = 3
# Claims under way at once in a backlog.
CLAIMS_MAX = 48
# Each full answer in a row allows so many more. Most claims after a short burst would find nothing.
CLAIMS_STEP = 8
# Without `hungry`, a claim for less than a full answer is sent if fewer than this are under way.
SMALL_CLAIMS_MAX = 4
SIZE_MAX = 1_000
# Every so many claims ask for twice as many as ever came, to see whether they come.
PROBE_EVERY = 16

# (queues, count, seconds to wait) to tasks.
Claim = Callable[[list[str], int, float], Awaitable[list[ClaimedTask]]]


class ClaimPlan(NamedTuple):
    """What one claim asks for."""

    queues: list[str]
    max_tasks: int
    # Called once, with the tasks that came. A claim that is withdrawn or fails brings none.
    answered: Callable[[list[ClaimedTask]], None] = lambda _: None


class Claims:
    """The claim loop for one list of queues.

    `room()`: how many tasks could be taken now, without those asked for. `hungry(asked)`: whether
    runs will soon end with nothing to follow, so that even a small claim is worth sending.
    `changed` is set when either may have grown. `size()`: how many tasks one claim can return.
    `plan(count, wait_secs)`: the next claim, for at most so many tasks; for 0 none is sent.
    """

    def __init__(
        self,
        claim: Claim,
        take: Callable[[list[ClaimedTask]], None],
        room: Callable[[], int],
        hungry: Callable[[int], bool] | None,
        changed: asyncio.Event,
        wait_secs: float,
        size: Callable[[], int],
        plan: Callable[[int, float], ClaimPlan],
    ) -> None:
        self._claim = claim
        self._take = take
        self._room = room
        self._hungry = hungry or (lambda _: len(self._open) < SMALL_CLAIMS_MAX)
        self._changed = changed
        self._wait_secs = wait_secs
        self._size = size
        self._plan = plan
        self._backlog_claims = 0  # how many may be under way; 0: there is no backlog
        self._is_lively = False  # whether the last claim brought a task
        self._asked = 0
        self._begun = 0
        self._open: dict[asyncio.Task[None], ClaimPlan] = {}
        self._waiting: list[asyncio.Task[None]] = []  # those of them that may wait
        self._error: BaseException | None = None

    async def claim_all(self) -> None:
        """Claims for ever. Raises what a claim raises; its claims end before it does, so that none
        is sent, and nothing taken, after that."""
        try:
            while self._error is None:
                if not self._claim_more():
                    self._changed.clear()
                    await self._changed.wait()
            raise self._error
        finally:
            await asyncio.gather(*self.cancel(), return_exceptions=True)

    def cancel(self) -> list[asyncio.Task[None]]:
        """Cancels all claims under way, and returns them. The session releases what they bring."""
        return [claim for claim in tuple(self._open) if claim.cancel()]

    def _claim_more(self) -> bool:
        """Begins a claim if one is due."""
        room = self._room() - self._asked
        if room <= 0:
            return False
        size = self._size()
        if not self._backlog_claims:
            if len(self._open) >= (WAITING_MAX if self._is_lively and room >= size else 1):
                return False
            return self._begin(min(room, 2 * size) if self._is_lively else room, self._wait_secs)
        if len(self._open) >= self._backlog_claims:
            return False
        if room < size and not self._hungry(self._asked):
            return False
        probe = self._begun % PROBE_EVERY == 0
        return self._begin(min(room, size * 2 if probe else size), 0.0)

    def withdraw(self) -> list[asyncio.Task[None]]:
        """The same for the claims that wait, if there is no room for their tasks any more."""
        if not self._waiting or self._room() > 0:
            return []
        return [claim for claim in tuple(self._waiting) if claim.cancel()]

    def _begin(self, count: int, wait_secs: float) -> bool:
        plan = self._plan(min(count, SIZE_MAX), wait_secs)
        if not plan.max_tasks:
            return False
        self._asked += plan.max_tasks
        self._begun += 1
        claim = asyncio.create_task(self._one(plan, wait_secs))
        self._open[claim] = plan
        if wait_secs:
            self._waiting.append(claim)
        # A claim that is withdrawn before its first step runs none of its own code.
        claim.add_done_callback(self._close)
        return True

    def _close(self, claim: asyncio.Task[None], tasks: list[ClaimedTask] | None = None) -> None:
        if claim in self._waiting:
            self._waiting.remove(claim)
        if plan := self._open.pop(claim, None):
            self._asked -= plan.max_tasks
            plan.answered(tasks or [])
            self._changed.set()

    async def _one(self, plan: ClaimPlan, wait_secs: float) -> None:
        own = asyncio.current_task()
        assert own is not None, "a claim is a task of its own"
        try:
            tasks = await self._claim(plan.queues, plan.max_tasks, wait_secs)
            self._close(own, tasks)
            is_full = len(tasks) >= min(plan.max_tasks, self._size())
            more = min(self._backlog_claims + CLAIMS_STEP, CLAIMS_MAX)
            self._backlog_claims = more if is_full else 0
            self._is_lively = bool(tasks)
            if tasks:
                self._take(tasks)
        except Exception as error:  # noqa: BLE001 - handed to the loop, which raises it
            self._error = error
            self._changed.set()
