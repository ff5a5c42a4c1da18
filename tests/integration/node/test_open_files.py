"""File descriptors: clients never take those that the disk needs, and a want of them passes."""

import asyncio
import os
import resource
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from taskq import AsyncClient, TaskqError
from tests.integration.probes import asked
from tests.nodes import serving_node
from tests.waiting import until_async

LIMIT = 640
LIMITED = ("prlimit", f"--nofile={LIMIT}:{LIMIT}")
SAID = "the open file limit is too low for broker.max_connections"


async def submit_much(client: AsyncClient) -> None:
    """So much that the log begins new files and writes tables."""
    for _ in range(300):
        await client.submit("q", b"x" * 50_000, timeout=5)


def warnings(node: LiveNode) -> list[str]:
    return [one["message"] for one in node.log_lines() if one.get("level") in ("warning", "error")]


@pytest.mark.slow
async def test_more_clients_than_files_are_told_so_and_the_disk_goes_on(tmp_path: Path) -> None:
    with serving_node(tmp_path, prefix=LIMITED) as node:
        await until_async(lambda: SAID in node.log.read_text(), seen=node.log_tail)
        (said,) = [one for one in node.log_lines() if one["message"].startswith(SAID)]
        assert (said["limit"], said["max_connections"]) == (LIMIT, 1000)
        async with AsyncClient(node.url) as first:
            await first.submit("q")
            room = said["connections_taken"] - 1
            clients = [AsyncClient(node.url, timeout=10) for _ in range(room)]
            for start in range(0, room, 40):
                await asyncio.gather(*(one.ping() for one in clients[start : start + 40]))
            async with AsyncClient(node.url, timeout=2) as one_more:
                with pytest.raises(TaskqError, match="TOO_MANY_CONNECTIONS"):
                    await one_more.ping()
            await submit_much(first)
            assert (await asked(node.addresses()["monitoring"], "/readyz"))[0] == 200
            await asyncio.gather(*(one.close() for one in clients))
        assert not [one for one in warnings(node) if "disk" in one]


@pytest.mark.slow
async def test_silent_connections_do_not_take_them_either(tmp_path: Path) -> None:
    with serving_node(tmp_path, prefix=LIMITED) as node, ExitStack() as connections:
        monitoring = node.addresses()["monitoring"]
        async with AsyncClient(node.url) as client:
            await client.submit("q")
            for port in (node.port, int(monitoring.rpartition(":")[2])):
                for _ in range(LIMIT):
                    connection = socket.socket()
                    connection.setblocking(False)
                    connection.connect_ex((node.host, port))
                    connections.enter_context(connection)
            await submit_much(client)
        assert not [one for one in warnings(node) if "disk" in one]


@contextmanager
def no_descriptor_left(pid: int) -> Iterator[None]:
    """As if somebody else in the process had taken all the rest."""
    _, hard = before = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    taken = max(int(number) for number in os.listdir(f"/proc/{pid}/fd"))
    # A few are free: so it fails here and there, not always at the first file.
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (taken + 1, hard))
    try:
        yield
    finally:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, before)


async def fail_for_a_while(client: AsyncClient, nodes: list[LiveNode]) -> None:
    with ExitStack() as limits:
        for node in nodes:
            limits.enter_context(no_descriptor_left(node.pid))
        with pytest.raises(TaskqError):
            await asyncio.wait_for(submit_much(client), 40)
        await asyncio.sleep(5)  # the disk is tried again and again
        assert all(node.running for node in nodes), nodes[0].log_tail()


@pytest.mark.slow
async def test_a_node_without_a_free_descriptor_goes_on_when_there_is_one(tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        async with AsyncClient(node.url, timeout=20) as client:
            taken = {str((await client.submit("q")).id) for _ in range(20)}
            await fail_for_a_while(client, [node])
            await client.submit("q")
            assert taken <= {str(view.id) async for view in client.tasks()}


@pytest.mark.slow
async def test_three_nodes_without_one_set_nothing_aside(tmp_path: Path) -> None:
    with LiveCluster(tmp_path) as cluster:
        cluster.start()
        await cluster.whole()
        async with AsyncClient(cluster.url, timeout=20) as client:
            taken = {str((await client.submit("q")).id) for _ in range(20)}
            await fail_for_a_while(client, list(cluster.nodes.values()))
            await cluster.whole()
            assert taken <= {str(view.id) async for view in client.tasks()}
        for node in cluster.nodes.values():
            assert "set-aside" not in os.listdir(node.folder)
