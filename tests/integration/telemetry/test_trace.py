"""One trace from an HTTP request to the outcome of its task, on three nodes whose leader dies."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from opentelemetry.propagate import inject
from opentelemetry.trace import Link, SpanKind
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

import taskq
from chaos.live.cluster import LiveCluster
from tests.integration.gateway.page.stage import staged
from tests.nodes import whole_cluster
from tests.recorded import PROVIDER, Recorded, leads_to, recording
from tests.waiting import until

TRACER = PROVIDER.get_tracer("shop")


@contextmanager
def working(worker: taskq.Worker) -> Iterator[None]:
    """The worker runs in a thread of this process while the block runs."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_until_complete, args=(worker.serve(),))
    thread.start()
    try:
        yield
    finally:
        loop.call_soon_threadsafe(worker.stop)
        thread.join()
        loop.close()


async def post(site: Starlette, path: str) -> dict[str, str]:
    """The answer of a site in this process."""
    transport = httpx.ASGITransport(site)
    async with httpx.AsyncClient(transport=transport, base_url="http://shop") as client:
        answer: dict[str, str] = (await client.post(path)).json()
        return answer


class Shop:
    """An app whose task is under way while the leader of its cluster is killed."""

    def __init__(self, cluster: LiveCluster) -> None:
        self._cluster = cluster
        self._started, self._leader_died = threading.Event(), threading.Event()
        self.app = taskq.App(cluster.url, queue="orders")
        self.ship = self.app.task(name="ship")(self._ship)

    def _ship(self, order: int) -> int:
        self._started.set()
        assert self._leader_died.wait(20)
        with TRACER.start_as_current_span("pack"):
            return order + 1

    def outcome(self, recorded: Recorded, submit: Callable[[], str]) -> str:
        """Submits a task, kills the leader while it runs, and waits for its end; the task's id."""
        with self.app, working(self.app.worker(executor="thread")):
            task_id = submit()
            assert self._started.wait(20)
            self._cluster.kill(asyncio.run(self._cluster.leader()))
            self._leader_died.set()
            assert self.app.handle(task_id).result(timeout=30) == 8
            until(lambda: bool(recorded.spans("settle orders")))
        return task_id


def links_of_the_worker(recorded: Recorded, task_id: str) -> list[Link]:
    """Where the worker's spans lead to, from the claim to the outcome."""
    names = ["receive orders", "process orders", "settle orders"]
    links = {name: [link for one in recorded.spans(name) for link in one.links] for name in names}
    assert all(links.values()), links
    assert recorded.span("pack").parent == recorded.span("process orders").get_span_context()
    assert dict(links["settle orders"][-1].attributes or {}) == {
        "messaging.message.id": task_id,
        "messaging.taskq.task.state": "completed",
    }
    return [link for found in links.values() for link in found]


@pytest.mark.slow
def test_a_request_leads_to_the_outcome_of_its_task(tmp_path: Path) -> None:
    with whole_cluster(tmp_path) as cluster, recording() as recorded:
        shop = Shop(cluster)

        def order(request: Request) -> JSONResponse:
            with TRACER.start_as_current_span("POST /orders", kind=SpanKind.SERVER):
                return JSONResponse({"task": str(shop.ship.submit(7).id)})

        site = Starlette(routes=[Route("/orders", order, methods=["POST"])])
        task_id = shop.outcome(recorded, lambda: asyncio.run(post(site, "/orders"))["task"])
        request, sent = recorded.span("POST /orders"), recorded.span("send orders")
        assert sent.parent is not None
        assert sent.parent == request.get_span_context()
        assert all(leads_to(link, sent) for link in links_of_the_worker(recorded, task_id))


@pytest.mark.slow
def test_a_request_by_rest_does_the_same(tmp_path: Path) -> None:
    with staged(tmp_path) as stage, recording() as recorded:
        follower = next(name for name in stage.pages if name != stage.leader)

        def submit() -> str:
            carrier: dict[str, str] = {}
            with TRACER.start_as_current_span("order", kind=SpanKind.CLIENT):
                inject(carrier)
                url = f"{stage.pages[follower]}v1/queues/orders/tasks"
                task = {"name": "ship", "args": [7]}
                answer = httpx.post(url, json=task, headers=carrier, timeout=20)
            assert answer.status_code == 201, answer.text
            return str(answer.json()["task_id"])

        task_id = Shop(stage.cluster).outcome(recorded, submit)
        request = recorded.span("order")
        assert all(leads_to(link, request) for link in links_of_the_worker(recorded, task_id))
