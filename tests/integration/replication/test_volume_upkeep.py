"""A running node puts large payloads into volumes, and gives their space back."""

import asyncio
from pathlib import Path

import pytest

from cluster.replication import upkeep
from cluster.storage.errors import DataDamaged
from taskq.commands import PurgeQueue
from taskq.errors import Refusal
from taskq.limits import MIB
from taskq.machine.records import keys
from tests.integration.replication.node import running
from tests.integration.replication.test_space import COUNT, SIZE, core_of, fill, written
from tests.integration.storage.damage import flip
from tests.integration.storage.volumes import volume_paths
from tests.waiting import until_async

pytestmark = pytest.mark.slow


def volumes_size(folder: Path) -> int:
    size = 0
    for path in volume_paths(folder):
        try:
            size += path.stat().st_size
        except FileNotFoundError:
            continue
    return size


async def test_an_idle_node_keeps_only_the_payload_of_its_one_waiting_task(tmp_path: Path) -> None:
    async with running(tmp_path, compact_secs=0.1) as (replica, client):
        await fill(client, 1)
        await written(replica)
        disk_size, live_size = replica.state_sizes()
        assert volumes_size(tmp_path) >= COUNT * SIZE
        assert disk_size >= COUNT * SIZE
        assert live_size >= COUNT * SIZE

        await client.propose(PurgeQueue("q", COUNT - 1))
        await until_async(lambda: volumes_size(tmp_path) < 2 * SIZE, within_secs=10)
    async with running(tmp_path) as (replica, _):
        [(_key, record)] = core_of(replica).state.iterate(keys.PAYLOAD)
        assert record.endswith(bytes(SIZE))


async def test_unused_volumes_are_deleted_without_compaction(tmp_path: Path) -> None:
    async with running(tmp_path, compact_secs=None) as (replica, client):
        volumes = core_of(replica).state.volumes
        volumes.limits = volumes.limits._replace(full_size=MIB)
        await fill(client, 1)
        await written(replica)
        await client.submit(COUNT + 1, SIZE)
        await written(replica)
        await client.propose(PurgeQueue("q", COUNT))
        await until_async(lambda: volumes_size(tmp_path) < 2 * SIZE, within_secs=10)


async def test_the_scrub_stops_a_single_node_with_a_damaged_payload(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(tmp_path) as (_, client):
        assert not isinstance(await client.submit(1, SIZE), Refusal)
    [volume] = volume_paths(tmp_path)
    flip(volume, SIZE // 2)
    monkeypatch.setattr(upkeep, "SCRUB_FIRST_SECS", 0.2)
    async with running(tmp_path) as (replica, _):
        await asyncio.wait_for(replica.stopped.wait(), 10)
        assert isinstance(replica.fatal, DataDamaged)
        assert replica.fatal.path == volume
