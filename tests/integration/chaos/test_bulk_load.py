"""The load of the experiments with large backlogs and full disks notices a lost task."""

from pathlib import Path
from uuid import UUID

import pytest

from chaos.live.bulk_load import BulkLoad
from taskq import AsyncClient
from tests.nodes import serving_node

pytestmark = pytest.mark.lengthy


async def test_a_drain_reports_an_acknowledged_task_that_it_does_not_get(tmp_path: Path) -> None:
    load = BulkLoad()
    with serving_node(tmp_path) as node:
        async with AsyncClient(node.url) as client:
            assert await load.fill(client, "q", size=100, count=30) is None
            assert await load.drain(client, ["q"]) == []

            lost_id = await load.submit(client, "q", size=100)
            await client.cancel(UUID(bytes=lost_id))

            assert await load.drain(client, ["q"]) == [
                "drain: 1 acknowledged tasks are lost",
                "drain: 1 tasks have not completed",
            ]
