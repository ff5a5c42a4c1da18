"""A client knows its cluster again, whatever answers at its addresses."""

import asyncio
import logging
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from taskq import AsyncClient, Client, ConnectionFailed, OutcomeUnknown
from taskq import commands as c
from taskq.client.network import known_cluster
from taskq.errors import ErrorCode, refuse
from tests.integration.client.scripted_node import Drop, ScriptedNode
from tests.nodes import serving_node
from tests.waiting import until_async

TASK = b'{"args": ["x"], "kwargs": {}}'


def url_of(*nodes: ScriptedNode) -> str:
    return "taskq://" + ",".join(node.address for node in nodes)


async def replaced(node: ScriptedNode, cluster_id: str = "blue") -> ScriptedNode:
    """Another cluster's node in the place of one that stops."""
    await node.stop()
    other = ScriptedNode(node.node_id, node.port, cluster_id=cluster_id)
    await other.start()
    return other


async def test_a_new_cluster_at_the_only_address_is_used_and_told(caplog):
    async with ScriptedNode(cluster_id="red") as node, AsyncClient(node.url) as client:
        await client.submit("q")
        other = await replaced(node)
        await client.submit("q")
        assert len(other.tasks) == 1
        told = caplog.messages[-1]
        assert "red" in told
        assert "blue" in told
        assert caplog.records[-1].levelno == logging.WARNING
        await other.stop()


@pytest.mark.parametrize("request_", ["submit", "claim", "complete"])
async def test_what_the_former_cluster_may_have_done_is_not_sent_to_the_next(request_):
    async with ScriptedNode(cluster_id="red") as node, AsyncClient(node.url) as client:
        worker = client.worker()
        await client.submit("q")
        (task,) = await worker.claim(["q"])
        node.script = lambda command: (node.server.close(), Drop(carried_out=True))[1]
        call = asyncio.create_task(
            {
                "submit": lambda: client.submit("q"),
                "claim": lambda: worker.claim(["q"]),
                "complete": lambda: worker.complete(task),
            }[request_]()
        )
        await until_async(lambda: not node.server.is_serving())
        other = await replaced(node)
        with pytest.raises(OutcomeUnknown, match=r"cluster red did not answer.* only cluster blue"):
            await call
        assert other.received == []
        await client.submit("q")
        assert len(other.tasks) == 1
        await other.stop()


async def test_as_long_as_the_known_cluster_answers_anywhere_it_is_used(caplog):
    async with ScriptedNode("a", cluster_id="red") as a, ScriptedNode("b", cluster_id="red") as b:
        async with AsyncClient(url_of(a, b)) as client:
            await client.submit("q")
            other = await replaced(a)
            for _ in range(3):
                await client.submit("q")
                b.drop_all()
                await until_async(lambda: not b.peers)
            assert (len(b.tasks), other.received) == (3, [])
        told = [message for message in caplog.messages if "blue" in message]
        assert len(told) <= 1, "each connection said it again"
        await other.stop()


async def test_a_cluster_that_is_away_is_waited_for_before_another_takes_its_place(monkeypatch):
    monkeypatch.setattr(known_cluster, "LOYAL_SECONDS", 1.0)
    async with ScriptedNode("a", cluster_id="red") as a, ScriptedNode("b", cluster_id="red") as b:
        async with AsyncClient(url_of(a, b)) as client:
            await client.submit("q")
            other = await replaced(a)
            await b.stop()
            with pytest.raises(ConnectionFailed, match="belongs to cluster blue, not to red"):
                await client.submit("q", timeout=0.3)
            await b.start()  # as after a restart
            await client.submit("q")
            assert (len(b.tasks), other.received) == (1, [])
            await b.stop()
            await until_async(lambda: not client.channel.connected)
            await client.submit("q", timeout=10)
            assert len(other.tasks) == 1
        await other.stop()


async def test_a_node_of_another_cluster_that_refuses_the_key_does_not_end_calls():
    async with (
        ScriptedNode("a", cluster_id="red") as a,
        ScriptedNode("b", cluster_id="red") as b,
        AsyncClient(url_of(a, b)) as client,
    ):
        await client.submit("q")
        a.greeting = refuse(ErrorCode.UNAUTHENTICATED, "the API key is unknown")
        a.drop_all()
        await client.submit("q")
        assert len(b.tasks) == 1


async def test_a_worker_registers_in_the_new_cluster():
    async with ScriptedNode(cluster_id="red") as node, AsyncClient(node.url) as client:
        worker = client.worker(name="w")
        await worker.register()
        other = await replaced(node)
        await worker.heartbeat([])
        await worker.heartbeat([])
        assert [one.name for one in other.received if isinstance(one, c.RegisterWorker)] == ["w"]
        await other.stop()


@pytest.mark.slow
def test_client_and_worker_go_on_after_a_restore(tmp_path: Path) -> None:
    """On real processes: the cluster has a new id, and the same address."""
    (tmp_path / "doubling.py").write_text("def run(payload):\n    return payload * 2\n")
    taskq = str(Path(sys.executable).parent / "taskq")
    file, log = str(tmp_path / "backup"), tmp_path / "log"

    def run(*words: str) -> None:
        subprocess.run([taskq, *words], check=True, capture_output=True)

    with (
        serving_node(tmp_path / "node") as node,
        log.open("w") as lines,
        Client(node.url) as client,
    ):
        command = [taskq, "worker", "doubling:run", "--queue", "doubles", "--url", node.url]
        worker = subprocess.Popen(command, cwd=tmp_path, stderr=lines, stdout=lines)
        try:
            assert client.submit("doubles", TASK).result(timeout=60) == b'"xx"'
            run("backup", "create", "--url", node.url, file)
            node.kill()
            shutil.rmtree(node.folder)
            run("backup", "restore", file, "--data-dir", str(node.folder), "--form", "single")
            node.spawn()
            assert client.submit("doubles", TASK).result(timeout=60) == b'"xx"'
            assert "now uses cluster" in log.read_text()
        finally:
            worker.terminate()
            worker.wait(30)
