"""A client sends nothing to a node that is older than the previous release."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from taskq import AsyncClient, Client, ConnectionFailed
from tests.integration.app.lab import Lab
from tests.integration.client.scripted_node import ScriptedNode
from tests.nodes import serving_node
from tests.waiting import until, until_async

# A client with this timeout outlasts its test, unless it gives up by itself.
FOREVER = 3600
TOO_OLD = "runs taskq 0.5.0, but this client needs 0.6.0 or newer"
REMEDY = "Upgrade the nodes first"


def url_of(*nodes: ScriptedNode) -> str:
    return "taskq://" + ",".join(node.address for node in nodes)


@pytest.mark.parametrize("version", ["0.6.0", "0.7.0.dev0", "0.10.0", "1.0.0", "testing"])
async def test_the_previous_release_and_later_ones_are_used(version):
    async with ScriptedNode(server_version=version) as node, AsyncClient(node.url) as client:
        await client.submit("q")
    assert len(node.tasks) == 1


async def test_the_call_fails_at_once_if_all_nodes_are_too_old():
    async with (
        ScriptedNode("n1", server_version="0.5.0") as first,
        ScriptedNode("n2", server_version="0.1.0") as second,
        AsyncClient(url_of(first, second), timeout=FOREVER) as client,
    ):
        with pytest.raises(ConnectionFailed, match=TOO_OLD) as caught:
            await client.submit("q")
    assert "0.1.0" in str(caught.value)
    assert str(caught.value).count(REMEDY) == 1
    assert first.received == []
    assert second.received == []


async def test_a_name_with_an_old_node_and_an_unused_address_fails_at_once(monkeypatch):
    async with ScriptedNode(server_version="0.5.0") as node, ScriptedNode() as stopped:
        await stopped.stop()

        async def places(*_):
            return [(0, (stopped.host, stopped.port)), (0, (node.host, node.port))]

        monkeypatch.setattr("taskq.client.network.names.Names.places", places)
        async with AsyncClient(f"taskq://localhost:{node.port}", timeout=FOREVER) as client:
            with pytest.raises(ConnectionFailed, match=REMEDY):
                await client.ping()


async def test_a_new_node_is_used_beside_an_old_one():
    async with (
        ScriptedNode("n1", server_version="0.5.0") as old,
        ScriptedNode("n2", server_version="0.6.0") as new,
        AsyncClient(url_of(old, new)) as client,
    ):
        await client.submit("q")
    assert old.received == []
    assert len(new.tasks) == 1


async def test_a_node_that_restarts_is_awaited_beside_an_old_one():
    async with (
        ScriptedNode("n1", server_version="0.5.0") as old,
        ScriptedNode("n2", server_version="0.6.0") as new,
        AsyncClient(url_of(old, new)) as client,
    ):
        await new.stop()
        submit = asyncio.ensure_future(client.submit("q"))
        await until_async(lambda: old.connection_count >= 2)
        await new.start()
        await submit
    assert len(new.tasks) == 1


@pytest.mark.slow
def test_library_command_and_worker_name_the_remedy_for_a_node_of_0_5_0(tmp_path: Path):
    try:
        released = environment(RELEASES["0.5.0"].unpack(tmp_path / "released"))
    except NoHistory as error:
        pytest.skip(str(error))
    with serving_node(tmp_path / "node", environment=released) as node:
        client = Client(node.url, timeout=FOREVER)
        with client, pytest.raises(ConnectionFailed, match=TOO_OLD):
            client.submit("q")

        command = [sys.executable, "-m", "taskq.cli", "stats", "--url", node.url]
        stats = subprocess.run(command, capture_output=True, text=True, check=False)
        assert stats.returncode != 0
        assert REMEDY in stats.stderr
        assert "Is it running" not in stats.stderr

        lab = Lab(tmp_path, node.url)
        try:
            lab.write(shop="import taskq\napp = taskq.App()\napp.task(name='noop')(lambda: None)")
            lab.work("shop:app", "--executor=thread")
            until(lambda: REMEDY in lab.log(), seen=lab.log)
        finally:
            lab.close()
