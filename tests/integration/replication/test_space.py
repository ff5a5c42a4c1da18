"""L7: space comes back to the disk."""

import asyncio
import itertools
import threading
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from chaos.live.gauges import folder_bytes
from cluster.replication.replica import Replica
from cluster.storage.leveldb.compaction import Compactor
from taskq.commands import PurgeQueue, Retain, SubmitTask, SubmitTasks
from taskq.errors import Refusal
from tests.integration.replication.node import Client, holds, running
from tests.waiting import until_async

COUNT, SIZE = 400, 20_000  # 8 MB of payloads


async def fill(client: Client, first: int) -> None:
    for start in range(first, first + COUNT, 100):
        tasks = [
            SubmitTask(number.to_bytes(16, "big"), "q", "", bytes(SIZE), keep_result=False)
            for number in range(start, start + 100)
        ]
        assert not isinstance(await client.propose(SubmitTasks(tasks)), Refusal)


def core_of(replica: Replica) -> Any:
    assert replica._core is not None
    return replica._core


async def written(replica: Replica) -> None:
    """The state on disk is at the applied index."""
    await until_async(lambda: not core_of(replica).applier.unwritten, within_secs=10)


@pytest.mark.slow
async def test_retention_and_checkpoints_empty_the_folder(tmp_path: Path) -> None:
    """A queue that is used and drained does not grow for ever."""
    settings = {"retention_size_max": 0, "dedup_window_ms": 1}
    policy = {"checkpoint_interval_secs": 0.0, "checkpoint_size": 100_000}
    async with running(tmp_path / "d", compact_secs=0.1, **settings, **policy) as (replica, client):
        for number in range(COUNT):  # far more entries than an ordinary batch deletes
            await client.submit(10**6 + number, SIZE)
        await client.propose(PurgeQueue("q"))
        await client.propose(Retain(100_000))
        await written(replica)
        await until_async(lambda: folder_bytes(tmp_path / "d") < COUNT * SIZE / 2, within_secs=10)
        assert replica.machine is core_of(replica).applier.machine
        core_of(replica).applier.machine.check()


@pytest.mark.slow
async def test_compaction_runs_by_itself_and_a_stop_waits_for_it(tmp_path: Path) -> None:
    async with running(tmp_path / "d") as (_, client):
        await fill(client, 1)
    for _ in range(3):
        async with running(tmp_path / "d", compact_secs=0.02) as (_, client):
            await asyncio.sleep(0.03)
            assert not isinstance(await client.submit(10**6), Refusal)
    async with running(tmp_path / "d", compact_secs=0.02) as (replica, _):
        upkeep = [task for task in asyncio.all_tasks() if "Upkeep.run" in repr(task)]
        assert len(upkeep) == 1
        await asyncio.sleep(0.3)
        assert not upkeep[0].done()
        assert holds(replica, 10**6)


async def test_a_stop_ends_a_compaction_after_its_present_step(tmp_path: Path) -> None:
    has_begun = threading.Event()

    def endless(*_: Any) -> Any:
        has_begun.set()
        return itertools.repeat(None)

    with mock.patch.object(Compactor, "steps", endless):
        async with running(tmp_path / "d", compact_secs=0.01) as (replica, _):
            await until_async(has_begun.is_set, within_secs=10)
    assert replica._core is None
