"""Runs random workflows and output streams during a soak test.

Retention soon removes ended workflows, so they run in short rounds that are checked immediately.
"""

import asyncio
import contextlib
import itertools
from collections import Counter
from collections.abc import Sequence

from chaos import cart_load, output_load
from chaos.live import backlog_load, burst_app, feature_load, order_app
from chaos.live.workflow_load import WorkflowLoad
from chaos.workflows.programs import QUEUE
from taskq import AsyncClient

ROUND_SECS = 20.0


class SoakWorkflows:
    """`start`, `finish`, and then `take_out`. Broken promises are added to `violations`, and end
    the rounds. `seen` counts what occurred."""

    def __init__(self, urls: Sequence[str], seed: int, violations: list[str]) -> None:
        self.seen: Counter[str] = Counter()
        self._urls, self._seed, self._violations = urls, seed, violations
        self._is_over = asyncio.Event()

    def start(self) -> None:
        """Begins the first round."""
        self._rounds = asyncio.create_task(self._run())

    async def finish(self) -> None:
        """Lets the last round end. Raises what has ended a client."""
        self._is_over.set()
        await self._rounds

    async def _run(self) -> None:
        for number in itertools.count():
            broken: list[str] = []
            load = WorkflowLoad(self._urls, self._seed + (number << 32), broken, are_kept=False)
            load.start()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._is_over.wait(), ROUND_SECS)
            try:
                await load.finish()
            finally:
                self.seen += load.seen
                self._violations += broken
            if broken or self._is_over.is_set():
                return

    async def take_out(self, client: AsyncClient) -> tuple[int, int]:
        """Deletes their dead letters, which would hide lost tasks of the soak. Returns how many
        tasks the loads other than `SoakLoad` and the probe have had, and how many of these have
        completed. Only those loads cancel tasks."""
        dead, completed = [], 0
        for queue in (
            QUEUE,
            output_load.QUEUE,
            cart_load.QUEUE,
            feature_load.QUEUE,
            order_app.QUEUE,
            burst_app.QUEUE,
            backlog_load.IDLE_QUEUE,
            backlog_load.BUSY_QUEUE,
        ):
            dead += [task.id async for task in client.tasks(queue=queue, state="dead")]
            names = (await client.task_names(queue=queue)).names
            completed += sum(one.completed_runs for one in names)
        if dead:
            await client.delete_dead(dead)
        cancelled = (await client.stats()).totals["cancelled"]
        return completed + cancelled + len(dead), completed
