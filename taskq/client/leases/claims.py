"""Decides when a worker sends claims, and how many tasks each claim asks for.

A claim takes a few milliseconds, and the broker limits the number of tasks in its reply. A worker
with short tasks therefore needs several claims in progress at once. There are two modes:

- Idle: a few claims wait at the broker until a task arrives.
- Backlog: many claims are sent concurrently, and none of them waits.

A reply is full if it has as many tasks as the claim asked for, or as the broker allows. A full
reply switches to backlog mode, and any other reply switches back to idle mode.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from taskq.results import ClaimedTask

# How long a claim waits at the broker in idle mode.
WAIT_SECS = 20.0
# The maximum number of concurrent claims in idle mode. While tasks trickle in, this lets one claim
# wait at the broker while the others are being answered.
WAITING_MAX = 3
# The maximum number of concurrent claims in backlog mode.
CLAIMS_MAX = 48
# Each consecutive full reply allows this many more concurrent claims. Starting with CLAIMS_MAX
# would waste most of the claims if the backlog is short.
CLAIMS_STEP = 8
# A claim is small if it asks for fewer tasks than the broker allows. By default, such a claim is
# sent only while fewer than this many claims are in progress.
SMALL_CLAIMS_MAX = 4
# The maximum number of tasks that one claim asks for.
SIZE_MAX = 1_000
# One in this many claims asks for twice the usual number, to find out if the broker allows more.
PROBE_EVERY = 16

# Sends a claim. It takes the queues, the number of tasks and the seconds to wait.
Claim = Callable[[list[str], int, float], Awaitable[list[ClaimedTask]]]


class ClaimPlan(NamedTuple):
    """The queues and the number of tasks that one claim asks for."""

    queues: list[str]
    max_tasks: int
    # Called once with the claimed tasks, or with None if the claim was cancelled or failed.
    answered: Callable[[list[ClaimedTask] | None], None] = lambda _: None


class Claims:
    """The claim loop for one list of queues.

    - `claim`: sends one claim, and returns its tasks.
    - `take(tasks)`: hands claimed tasks to the worker.
    - `room()`: returns how many more tasks the worker can accept, ignoring claims in progress.
    - `hungry(requested)`: returns whether the worker is about to run out of tasks, so that even a
      small claim is worthwhile. `requested` is the number of tasks that claims in progress ask for.
    - `changed`: is set when the result of `room` or `hungry` may have changed.
    - `wait_secs`: how long a claim waits at the broker in idle mode.
    - `size()`: returns the broker's limit on the tasks in one reply, as far as it is known.
    - `plan(count, wait_secs)`: plans a claim for at most `count` tasks. A plan for 0 tasks is not
      sent.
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
        self._hungry = hungry or (lambda _: len(self._in_progress) < SMALL_CLAIMS_MAX)
        self._changed = changed
        self._wait_secs = wait_secs
        self._size = size
        self._plan = plan
        self._backlog_claims = 0  # How many concurrent claims the backlog allows. 0 in idle mode.
        self._got_tasks = False  # Whether the last claim returned a task.
        self._requested_count = 0  # The total number of tasks that the claims in progress ask for.
        self._started_count = 0  # The number of claims started so far.
        self._in_progress: dict[asyncio.Task[None], ClaimPlan] = {}
        self._waiting: list[asyncio.Task[None]] = []  # The claims that may wait at the broker.
        self._error: BaseException | None = None  # A claim's error, for `claim_all` to raise.

    async def claim_all(self) -> None:
        """Claims tasks until this coroutine is cancelled or a claim raises an error.

        On exit, the claims in progress are cancelled and awaited. So no claim is sent and no task
        is delivered afterwards.
        """
        try:
            while self._error is None:
                if not self._claim_more():
                    self._changed.clear()
                    await self._changed.wait()
            raise self._error
        finally:
            await asyncio.gather(*self.cancel(), return_exceptions=True)

    def cancel(self) -> list[asyncio.Task[None]]:
        """Cancels all claims in progress, and returns their asyncio tasks.

        If the broker has already assigned tasks to a cancelled claim, the client gives them back.
        """
        return [claim for claim in tuple(self._in_progress) if claim.cancel()]

    def _claim_more(self) -> bool:
        """Starts another claim if one is needed, and returns whether it did."""
        capacity = self._room() - self._requested_count
        if capacity <= 0:
            return False
        size = self._size()
        if not self._backlog_claims:
            # Idle mode. Several claims may wait only while tasks keep arriving.
            allows_several = self._got_tasks and capacity >= size
            claims_max = WAITING_MAX if allows_several else 1
            if len(self._in_progress) >= claims_max:
                return False
            if self._got_tasks:
                # Leave capacity for other claims. Asking for twice the known limit still reveals
                # whether the broker allows more.
                count = min(capacity, 2 * size)
            else:
                count = capacity
            return self._begin(count, self._wait_secs)
        # Backlog mode.
        if len(self._in_progress) >= self._backlog_claims:
            return False
        if capacity < size and not self._hungry(self._requested_count):
            return False
        # Occasionally ask for more than the known limit, to find out if the broker allows more.
        is_probe = self._started_count % PROBE_EVERY == 0
        count = 2 * size if is_probe else size
        return self._begin(min(capacity, count), wait_secs=0.0)

    def withdraw(self) -> list[asyncio.Task[None]]:
        """Cancels the waiting claims if the worker is full, and returns their asyncio tasks."""
        if not self._waiting or self._room() > 0:
            return []
        return [claim for claim in tuple(self._waiting) if claim.cancel()]

    def _begin(self, count: int, wait_secs: float) -> bool:
        plan = self._plan(min(count, SIZE_MAX), wait_secs)
        if not plan.max_tasks:
            return False
        self._requested_count += plan.max_tasks
        self._started_count += 1
        claim = asyncio.create_task(self._run_claim(plan, wait_secs))
        self._in_progress[claim] = plan
        if wait_secs:
            self._waiting.append(claim)
        # `_run_claim` calls `_close` only on success. The callback covers errors and cancellations.
        claim.add_done_callback(self._close)
        return True

    def _close(self, claim: asyncio.Task[None], tasks: list[ClaimedTask] | None = None) -> None:
        """Records the end of a claim. A second call for the same claim does nothing."""
        if claim in self._waiting:
            self._waiting.remove(claim)
        plan = self._in_progress.pop(claim, None)
        if plan is not None:
            self._requested_count -= plan.max_tasks
            plan.answered(tasks)
            self._changed.set()

    async def _run_claim(self, plan: ClaimPlan, wait_secs: float) -> None:
        claim = asyncio.current_task()
        assert claim is not None, "a claim is a task of its own"
        try:
            tasks = await self._claim(plan.queues, plan.max_tasks, wait_secs)
            self._close(claim, tasks)
            is_full = len(tasks) >= min(plan.max_tasks, self._size())
            if is_full:
                self._backlog_claims = min(self._backlog_claims + CLAIMS_STEP, CLAIMS_MAX)
            else:
                self._backlog_claims = 0
            self._got_tasks = bool(tasks)
            if tasks:
                self._take(tasks)
        except Exception as error:  # noqa: BLE001 - `claim_all` raises it
            self._error = error
            self._changed.set()
