"""A claim that waits gets a new task in the log entry of its submit."""

import asyncio
from pathlib import Path

import pytest

from taskq import AsyncClient
from tests.nodes import serving_node


@pytest.mark.slow
async def test_submit_and_claim_share_an_entry(tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        async with AsyncClient(node.url) as client:
            await client.create_queue("paused")
            await client.pause_queue("paused")
            worker, entry_counts = client.worker(), []
            for _ in range(5):
                claim = asyncio.create_task(worker.claim(["paused", "q"], wait=60))
                await client.ping()  # meanwhile the claim is sent
                await client.submit("paused")  # it finds nothing behind this, and waits again
                before = (await client.stats()).applied_index
                _, high = await asyncio.gather(
                    client.submit("q", priority="low"), client.submit("q", priority="high")
                )
                assert [task.task_id for task in await claim] == [high.id.bytes]
                entry_counts.append((await client.stats()).applied_index - before)
                await client.purge_queue("q")
    assert min(entry_counts) == 1  # the leader's duties may add one now and then
