"""The health probes of a worker."""

import asyncio
import os
import signal
import socket
import threading
from pathlib import Path

import httpx
import pytest

import taskq
from chaos.ports import free_port
from tests.nodes import serving_node
from tests.waiting import until_async


@pytest.mark.slow
async def test_through_a_busy_slot_an_outage_and_a_stop(tmp_path: Path) -> None:
    port, began, may_end = free_port(), threading.Event(), threading.Event()

    async def shows(status: int, text: str) -> bool:
        async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as http:
            assert (await http.head("/livez")).status_code == 200
            assert (await http.get("/")).status_code == 404
            ready = await http.get("/readyz")
        return ready.status_code == status and text in ready.text

    with serving_node(tmp_path) as node, taskq.App(node.url) as app:
        await app.task(name="busy")(lambda: began.set() or may_end.wait(50)).submit_async()
        worker = taskq.Worker(
            None, app, executor="thread", concurrency=1, heartbeat_interval=1, health=port
        )
        serving = asyncio.create_task(worker.serve())
        await until_async(began.is_set)
        await until_async(lambda: shows(200, "ok"))
        os.kill(node.pid, signal.SIGSTOP)
        await until_async(lambda: shows(503, "cluster"))
        os.kill(node.pid, signal.SIGCONT)
        await until_async(lambda: shows(200, "ok"))
        worker.stop()
        assert await shows(503, "stopping")
        may_end.set()
        await serving


async def test_a_port_that_cannot_be_used_is_named() -> None:
    with pytest.raises(taskq.WorkerError, match="health must be"):
        taskq.Worker(None, print, "q", health="yes")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        worker = taskq.Worker(
            f"taskq://127.0.0.1:{port}", lambda: 1, "q", executor="thread", health=port
        )
        with pytest.raises(taskq.WorkerError, match="health: cannot listen"):
            await worker.serve()
