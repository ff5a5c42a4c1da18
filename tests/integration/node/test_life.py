"""Starts and stops of a real node: alone on its folder, on its port, quickly, with nothing lost."""

import asyncio
import random
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from chaos.live.node import LiveNode
from cluster.storage.leveldb.batches import FORMAT, batch_key, newest_batch
from cluster.storage.leveldb.database import Database
from cluster.storage.state.state_records import VOLUMES_FORMAT
from taskq import AsyncClient, TaskqError
from tests.integration.node.filled import (
    Filled,
    assert_everything_is_there,
    assert_refused,
    assert_served,
    start,
)
from tests.nodes import serving_node

# "SIGTERM stops within 2 s", with room for a machine that is busy with other tests.
STOP_SECS = 4.0


@pytest.mark.slow
async def test_a_second_process_on_the_folder_is_refused(filled: Filled) -> None:
    with serving_node(filled.home) as first, LiveNode(filled.home) as second:
        second.log = filled.home / "second.log"
        # A ready file of its own, too: the first one's must not be taken for it.
        second._ready = filled.home / "second.json"
        ended = await start(second)
        assert ended is not None, "two nodes serve one folder"
        assert ended.returncode == 1
        assert ended.secs < 10
        assert f"in use by process {first.pid}" in ended.why
        assert "persistence.data_dir" in ended.why
        assert first.running
        await assert_everything_is_there(first.url, filled)
        first.kill()
        await assert_served(filled)


@pytest.mark.lengthy
def test_a_node_does_not_load_what_only_terminals_need() -> None:
    command = [sys.executable, "-X", "importtime", "-m", "cluster", "--help"]
    imported = subprocess.run(command, capture_output=True, text=True, check=True).stderr.split()
    assert "structlog.dev" in imported
    assert not {"rich.console", "pygments"} & set(imported)


@pytest.mark.slow
async def test_a_taken_port_is_named_with_its_setting(filled: Filled) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        with LiveNode(filled.home, port=port) as node:
            ended = await start(node)
            assert ended is not None
            assert ended.returncode == 1
            assert f"port {port} on 127.0.0.1 is in use" in ended.why
            assert "broker.port" in ended.why
            assert "Traceback" not in node.log_tail()
        settings = {"monitoring.prometheus_port": port}
        with LiveNode(filled.home, settings) as node:
            ended = await start(node)
            assert ended is not None
            assert "monitoring.prometheus_port" in ended.why
    await assert_served(filled)


@pytest.mark.lengthy
@pytest.mark.parametrize(("name", "newer"), [("log", FORMAT + 1), ("state", VOLUMES_FORMAT + 1)])
async def test_records_of_a_newer_version_are_refused(
    filled: Filled, name: str, newer: int
) -> None:
    folder = filled.data / name
    database = Database.open(folder, create=False)
    number, record = newest_batch(database, newer - 1)
    database.write([(batch_key(number + 1), bytes([newer]) + record[1:])])
    database.close()
    ended = await assert_refused(filled, str(folder), f"format {newer}", "Start the newer version")
    assert "repair" not in ended.why, "what is newer is not damaged"


@pytest.mark.slow
async def test_sigterm_under_load_stops_soon_and_loses_nothing(tmp_path: Path) -> None:
    acknowledged: set[str] = set()

    async def producer(client: AsyncClient) -> None:
        while True:
            try:
                handle = await client.submit("q", b"x" * 100, timeout=1)
            except TaskqError:
                return  # the node is gone
            acknowledged.add(str(handle.id))

    with LiveNode(tmp_path) as node:
        for _ in range(3):
            node.spawn()
            await node.serving()
            async with AsyncClient(node.url) as client:
                parked = asyncio.create_task(client.worker().claim(["none"], wait=60, timeout=1))
                producers = [asyncio.create_task(producer(client)) for _ in range(30)]
                await asyncio.sleep(0.7)
                before = len(acknowledged)
                stopping = asyncio.create_task(asyncio.to_thread(node.terminate))
                assert await stopping < STOP_SECS
                assert node.returncode == 0, node.log_tail()
                parked.cancel()
                await asyncio.gather(*producers)
            assert before > 30
            assert "Traceback" not in node.log_tail(100_000)
        node.spawn()
        await node.serving()
        async with AsyncClient(node.url) as client:
            found = {str(view.id) async for view in client.tasks()}
            assert acknowledged <= found


@pytest.mark.slow
async def test_a_start_that_is_killed_again_and_again_loses_nothing(filled: Filled) -> None:
    """At moments from before the folder is locked to just before it serves."""
    chance = random.Random(1)
    with LiveNode(filled.home) as node:
        for _ in range(12):
            node.spawn()
            while not node.has_folder() and node.running:  # noqa: ASYNC110  # a file
                await asyncio.sleep(0.0005)
            await asyncio.sleep(chance.uniform(0, 0.06))
            node.kill()
    await assert_served(filled)


async def test_it_serves_soon_after_a_kill(filled: Filled) -> None:
    """Python's own start included; on a machine that is busy with other tests."""
    with LiveNode(filled.home) as node:
        node.spawn()
        assert await node.serving() < 10
        async with AsyncClient(node.url) as client:
            await client.submit("q", b"x")
            assert time.monotonic() - node.spawned_at < 10
