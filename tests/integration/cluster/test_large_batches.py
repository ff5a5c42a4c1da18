"""The batches of one client do not hold back the single submit of another."""

import asyncio

import pytest

from taskq import AsyncClient, commands
from taskq.limits import BATCH_COUNT_MAX
from tests.nodes import serving_node

pytestmark = pytest.mark.slow


@pytest.fixture
def node(tmp_path):
    with serving_node(tmp_path, {"broker.max_batch_claim": BATCH_COUNT_MAX}) as made:
        yield made


async def test_a_submit_passes_batches_that_were_sent_before_it(node):
    batch = commands.SubmitTasks([commands.SubmitTask(None, "q")] * BATCH_COUNT_MAX)
    async with AsyncClient(node.url) as bulk, AsyncClient(node.url) as other:
        await other.ping()
        await bulk.ping()
        node.pause()  # so that it finds all requests at once
        try:
            sent = [bulk.send(batch) for _ in range(6)]
            sent.append(other.send(commands.SubmitTask(None, "q", "single")))
            await asyncio.sleep(0.1)
        finally:
            node.resume()
        await asyncio.gather(*sent)
        claims = [commands.ClaimTask(b"w" * 16, n, n, ["q"], BATCH_COUNT_MAX) for n in (1, 2, 3)]
        assert "single" in [task.name for one in claims for task in (await other.call(one)).tasks]
