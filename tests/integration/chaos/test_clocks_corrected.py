"""All clocks are wrong, are believed, and are corrected: nothing is lost, and dates are kept."""

import asyncio
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from chaos.live.clock import WALL, Clock
from chaos.live.cluster import LiveCluster
from taskq import AsyncClient
from taskq.commands import ClaimTask, GetCluster, GetStats, SubmitTask, TaskResult
from taskq.results import ClockState
from tests.waiting import until_async

# `.ci/run` installs the library that tells wrong clocks.
pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(240)]

YEAR_SECS = 365 * 86_400.0
# Schedules follow a corrected calendar within so long.
FOLLOWS_SECS = 60.0


async def states(client: AsyncClient) -> dict[str, int]:
    stats = await client.call(GetStats())
    return {name: count for name, count in stats.states.items() if count}


async def status_when(client: AsyncClient, holds: Callable[[Any], bool], what: str) -> Any:
    """The cluster's status as soon as something holds for it."""

    async def status() -> Any:
        found = await client.call(GetCluster())
        return holds(found) and found

    return await until_async(status, what, within_secs=FOLLOWS_SECS)


async def followed(client: AsyncClient) -> None:
    """Waits until the cluster believes the clocks that are a year ahead."""
    await status_when(client, lambda one: one.wall_set_by_ms >= YEAR_SECS * 500, "it follows")


def dated(number: int, secs: float) -> SubmitTask:
    """A task for so long after now, by a right clock."""
    run_at_ms = round((time.time() + secs) * 1000)
    return SubmitTask(number.to_bytes(16, "big"), "dates", run_at_wall_ms=run_at_ms)


async def end_two(client: AsyncClient) -> None:
    """One task is completed, one is a dead letter."""
    worker = b"w" * 16
    for number, ok in ((1, True), (2, False)):
        await client.call(SubmitTask(number.to_bytes(16, "big"), "ended"))
        claimed = await client.call(ClaimTask(worker, number, number, ["ended"]))
        (task,) = claimed.tasks
        await client.call(TaskResult(task.task_id, task.token, ok, error="no", retry=False))


async def live_through(cluster: LiveCluster, clocks: list[Clock]) -> None:
    async with AsyncClient(cluster.url) as client:
        await end_two(client)
        for clock in clocks:
            clock.be_off(YEAR_SECS)
        jumped = await status_when(client, lambda one: one.clock == ClockState.JUMPED, "a jump")
        assert jumped.clock_ahead_ms == pytest.approx(YEAR_SECS * 1000, abs=60_000)
        await client.call(dated(3, 86_400))
        assert await states(client) == {"completed": 1, "dead": 1, "scheduled": 1}
        await followed(client)
        for clock in clocks:
            clock.be_off(0.0)
        await asyncio.sleep(1.0)  # until all have told the leader
        await client.call(dated(4, 86_400))
        await client.call(dated(5, 2.0))
        claimed = await client.call(ClaimTask(b"v" * 16, 1, 1, ["dates"], 9, 20_000))
        # What was due in the wrong year may have started while the clocks were believed.
        early = [task.task_id for task in claimed.tasks] == [dated(3, 0).id]
        if early:
            claimed = await client.call(ClaimTask(b"v" * 16, 2, 2, ["dates"], 9, 20_000))
        assert [task.task_id for task in claimed.tasks] == [dated(5, 0).id]
        found = await states(client)
        assert (found["completed"], found["dead"], found["scheduled"]) == (1, 1, 2 - early)
        status = await client.call(GetCluster())
        assert status.wall_set_by_ms == pytest.approx(-YEAR_SECS * 1000, abs=60_000)


@pytest.mark.thorough
def test_three_nodes_whose_clocks_were_a_year_ahead(tmp_path: Path) -> None:
    with LiveCluster(tmp_path) as cluster:
        clocks = [Clock(node) for node in cluster.nodes.values()]
        for clock in clocks:
            clock.put_on(WALL)
        cluster.start()
        asyncio.run(cluster.whole())
        asyncio.run(live_through(cluster, clocks))
