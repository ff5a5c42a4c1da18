"""Sets up a real cluster with REST, a worker and varied tasks, for tests of the web UI."""

import asyncio
import os
import sys
from collections.abc import Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import httpx

from chaos.live.cluster import LiveCluster
from chaos.ports import free_ports
from taskq.results import TaskState
from tests.integration import warm
from tests.integration.gateway.page import shop
from tests.waiting import until

ROOT = Path(__file__).parents[4]


def alone[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine in another thread, because Playwright occupies this thread's event loop."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(asyncio.run, coroutine).result()


class Stage:
    """A running cluster. `pages` has the address of each node's web UI."""

    def __init__(self, cluster: LiveCluster, pages: dict[str, str]) -> None:
        self.cluster = cluster
        self.pages = pages

    @property
    def leader(self) -> str:
        """The id of the current leader."""
        return alone(self.cluster.leader())


@contextmanager
def staged(folder: Path, count: int = 3) -> Iterator[Stage]:
    """Starts an empty cluster of `count` nodes that serve REST."""
    with LiveCluster(folder, count) as cluster:
        ports = free_ports(count)
        for node, port in zip(cluster.nodes.values(), ports, strict=True):
            node.settings |= {"api.enable_rest": True, "api.rest_port": port}
        cluster.start()
        alone(cluster.whole())
        pages = [f"http://127.0.0.1:{port}/" for port in ports]
        yield Stage(cluster, dict(zip(cluster.nodes, pages, strict=True)))


@contextmanager
def working(cluster: LiveCluster, folder: Path, *arguments: str) -> Iterator[None]:
    """Runs `taskq worker` for the shop during the block."""
    log = folder / "worker.log"
    environment = {**os.environ, "TASKQ_URL": cluster.url, "PYTHONPATH": str(ROOT)}
    target = "tests.integration.gateway.page.shop:app"
    queues = [f"--queue={name}" for name in ("orders", "images", "mails", "billing")]
    command = [sys.executable, "-P", "-m", "taskq.cli", "worker", target, *queues, *arguments]
    with log.open("wb") as stream:
        worker = warm.Popen(command, env=environment, stdout=stream, stderr=stream)
    try:
        until(lambda: b" at a time." in log.read_bytes(), "the worker is there")
        yield
    finally:
        worker.kill()
        worker.wait()


def bad_day(url: str) -> None:
    """Submits tasks that complete, fail, or wait for a date, a worker or a paused queue.

    A worker must be running.
    """
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    with patch.dict(os.environ, TASKQ_URL=url), shop.app:
        shop.bill.submit("Ann")
        shop.app.client.pause_queue("billing")
        for number in range(40):
            shop.confirm.submit(number)
            shop.bill.options(priority="low").submit(f"customer {number}")
            shop.thumbnail.submit(f"/srv/upload/{number}.png")
        for number in range(7):
            shop.send.submit(f"ann{number}@example.org")
            shop.remind.submit(f"bob{number}@example.org")
            shop.report.submit("2026-11")
            shop.report.options(priority="high").submit("2026-12")
            shop.confirm.options(at=tomorrow).submit(1000 + number)
        last = [shop.extract.submit(number) for number in range(3)]
        for handle in last:
            until(lambda: handle.status().state is TaskState.DEAD, "it is dead")  # noqa: B023


def held_back(page: str) -> None:
    """Creates schedules that have run, and tasks that a limit or a block holds back."""
    with httpx.Client(base_url=f"{page}v1/", timeout=30) as client:

        def ask(method: str, path: str, /, **body: Any) -> None:
            client.request(method, path, json=body).raise_for_status()

        confirm = {"queue": "orders", "task": shop.confirm.name, "args": [1]}
        ask("PUT", "schedules/stock", **confirm, every=600)
        ask("PUT", "schedules/night", **confirm, cron="30 2 * * *", timezone="Europe/Berlin")
        send = {"queue": "mails", "task": shop.send.name, "args": ["all@example.org"]}
        ask("PUT", "schedules/newsletter", **send, cron="0 9 * * MON", max_retries=0)
        for name in ["night"] * 10 + ["stock", "newsletter"] * 2:
            ask("POST", f"schedules/{name}/trigger")
        ask("POST", "schedules/stock/pause", note="stocktaking")
        ask("PUT", "limits/printer", rate="2/h", concurrency=20)
        ask("POST", "blocks", name="shop.refund", note="refund bug")
        limited = {"name": shop.confirm.name, "args": [1], "limits": ["printer"]}
        tasks = [{**limited, "lane": lane} for lane in ["acme"] * 30 + ["globex"] * 4]
        ask("POST", "queues/orders/tasks", tasks=tasks)
        ask("POST", "queues/billing/tasks", name="shop.refund", lane="acme")
