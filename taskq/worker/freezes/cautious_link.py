"""Keeps the cluster from giving a frozen worker tasks that would die of it.

A claim normally waits at the cluster for many seconds. If a run freezes the worker meanwhile, the
claim still takes the next tasks, and their runs are lost without having begun. Most tasks then run
again. A *fragile* task does not: it has `at_most_once`, or a time limit and no retries.

So while a worker that expects fragile tasks has runs, it polls with claims that hardly wait. It
also does so while it runs a suspect, or the suspects that it holds back would lose a run each time.
"""

import asyncio
from collections.abc import Sequence

from taskq.client.leases.keeper import Keeper
from taskq.client.leases.link import CLAIM_TIMEOUT_SECS, SessionLink
from taskq.results import ClaimedTask
from taskq.worker.suspects import Suspects

# The pause before each poll. It ends early when the last run does.
POLL_SECS = 0.025
# How long a poll waits at the cluster. With 0, even a poll without a result would be a log entry.
_BRIEF_WAIT_SECS = 0.001


def is_fragile(task: ClaimedTask) -> bool:
    """Returns whether losing its first run makes a task a dead letter."""
    if task.at_most_once:
        return True
    return task.timeout_ms is not None and task.retries_left == 0 and task.attempt == 1


class CautiousLink(SessionLink):
    """The link of a worker that runs tasks in its own process. Call `open` before any claim."""

    def open(self, keeper: Keeper, suspects: Suspects, *, expects_fragile: bool) -> None:
        """Connects the link to its keeper. It also expects fragile tasks once it has seen one."""
        self._keeper = keeper
        self._suspects = suspects
        self._expects_fragile = expects_fragile
        # Only one claim may wait, because a second would go on waiting beside the first one's runs.
        self._turn = asyncio.Lock()

    async def claim(
        self,
        queues: Sequence[str],
        max_tasks: int,
        wait_secs: float,
        timeout_secs: float = CLAIM_TIMEOUT_SECS,
    ) -> list[ClaimedTask]:
        """Claims tasks. It may return none before `wait_secs` are over."""
        is_cautious = self._expects_fragile or self._suspects.has_admitted
        if not (wait_secs and is_cautious):
            return self._noted(await super().claim(queues, max_tasks, wait_secs, timeout_secs))
        async with self._turn:
            await self._keeper.until(self._is_idle, POLL_SECS)
            if not self._is_idle():
                wait_secs = _BRIEF_WAIT_SECS
            return self._noted(await super().claim(queues, max_tasks, wait_secs, timeout_secs))

    def _noted(self, tasks: list[ClaimedTask]) -> list[ClaimedTask]:
        self._expects_fragile = self._expects_fragile or any(map(is_fragile, tasks))
        return tasks

    def _is_idle(self) -> bool:
        return not self._keeper.held.unfinished_count()
