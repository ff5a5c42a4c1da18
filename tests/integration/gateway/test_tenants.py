"""Clients of one gateway do not stop each other, and neither does a gateway that freezes."""

import json
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple

import httpx
import psutil
import pytest

import taskq
from chaos.live.node import LiveNode
from taskq.limits import WEBHOOK_QUEUE
from tests.integration.config.receiver import Receiver, receiving
from tests.integration.config.tested_keys import acts
from tests.integration.gateway.rest_node import gateway_of, rest_node
from tests.integration.gateway.test_callers import auth, bearer, lines
from tests.nodes import line_with
from tests.waiting import until

pytestmark = pytest.mark.slow

PER_KEY, IN_ALL = 12, 14


class Site(NamedTuple):
    node: LiveNode
    rest: httpx.Client
    client: taskq.Client
    receiver: Receiver

    def monitoring(self, path: str) -> httpx.Response:
        return self.rest.get(f"http://{self.node.addresses()['monitoring']}{path}")

    def metric(self, name: str) -> float:
        text = self.monitoring("/metrics").text
        return float(text.partition(f"\n{name} ")[2].partition("\n")[0])

    def parked(self) -> float:
        return self.metric("tq_parked_claims") + self.metric("tq_parked_queries")

    def claim(self, queue: str, **fields: Any) -> list[dict[str, Any]]:
        """On a connection of its own, as curl does."""
        path = f"/v1/queues/{queue}/claims"
        return self.rest.post(path, json=fields, headers={"Connection": "close"}).json()["tasks"]

    @contextmanager
    def waiting(self, key: str, *requests: tuple[str, object]) -> Iterator[None]:
        """Sends the requests, and hangs up at the end."""
        before = self.parked()
        with ExitStack() as stack:
            for line, body in requests:
                place = self.rest.base_url.host, self.rest.base_url.port
                content = json.dumps(body) if body else ""
                stack.enter_context(socket.create_connection(place)).sendall(
                    f"{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {key}\r\n"
                    f"Content-Type: application/json\r\nContent-Length: {len(content)}\r\n\r\n"
                    f"{content}".encode()
                )
                before += 1
                until(lambda count=before: self.parked() == count, "it waits in the node")
            yield
        until(lambda: self.parked() == before - len(requests), "they have left the node")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with receiving() as receiver:
        given = auth() | {
            "api.max_waiting_calls": IN_ALL,
            "api.max_waiting_calls_per_key": PER_KEY,
            "api.max_connections": 6,
            "broker.max_requests_in_flight": 8,
            "broker.queue_depth_threshold": 8,
            "monitoring.stall_limit_secs": 4,
            "webhooks.allowed_hosts": f"http://127.0.0.1:{receiver.server_port}",
            "webhooks.own_networks": "127.0.0.1",
            "webhooks.secret": "sixteen characters",
        }
        with (
            rest_node(tmp_path_factory.mktemp("tenants"), given) as (node, rest),
            taskq.Client(f"taskq://boss@{node.addresses()['broker']}") as client,
        ):
            rest.headers.update(bearer("boss"))
            assert rest.get("/v1/cluster").status_code == 200
            yield Site(node, rest, client, receiver)


def test_each_script_is_a_worker_and_the_gateway_is_none(site: Site) -> None:
    before = len(site.client.workers())
    assert all(one.name.startswith("rest@") for one in site.client.workers())
    for _ in range(4):
        site.client.submit("scripts")
    runs = [*site.claim("scripts"), *site.claim("scripts")]
    for _ in range(2):  # the second script goes on
        site.rest.post(f"/v1/claims/{runs.pop()['claim']}/complete")
        runs += site.claim("scripts")
    assert [one.leased for one in site.client.workers() if one.leased] == [1, 1]
    assert len(site.client.workers()) == site.metric("tq_workers_connected") == before + 2
    for run in runs:
        site.rest.post(f"/v1/claims/{run['claim']}/complete")


@acts("api.max_waiting_calls", "api.max_waiting_calls_per_key")
def test_waiting_calls_have_bounds_and_end_with_their_clients(site: Site) -> None:
    rest, slow = site.rest, site.client.submit("mail.slow")
    status = f"/v1/tasks/{slow.id}?wait=100"
    registered = {"worker_id": str(slow.id), "claim_number": 1, "lowest_unanswered": 1}
    kinds = [
        (f"GET {status}", None),
        ("GET /v1/maps/m/keys/k?wait=100", None),
        ("POST /v1/queues/empty/claims", {"wait": 100}),
        ("POST /v1/queues/empty/claims", {"wait": 100, **registered}),
    ]
    with site.waiting("boss", *kinds * 3):
        for refused in (rest.get(status), rest.get("/v1/events?queue=q")):
            assert (refused.status_code, refused.headers["Retry-After"]) == (429, "1")
            assert refused.headers["Connection"] == "close"
            assert "api.max_waiting_calls_per_key" in refused.json()["detail"]
        site.client.submit("ready")
        (run,) = site.claim("ready", wait=100)  # it need not wait
        assert rest.post(f"/v1/claims/{run['claim']}/complete").status_code == 200
        with site.waiting("mailer", kinds[0], kinds[0]):
            refused = rest.get(status, headers=bearer("mailer"))
            assert "(api.max_waiting_calls)" in refused.json()["detail"]
            assert rest.get(status, headers=bearer("wrong")).status_code == 401
            until(lambda: site.metric("tq_gateway_waiting_calls") == IN_ALL, "it is told")
    task = site.client.submit("empty")
    assert site.client.status(task.id).attempt == 0
    for one in (task, slow):
        one.cancel()


def test_idle_connections_give_way(site: Site) -> None:
    def is_served(client: httpx.Client) -> bool:
        with suppress(httpx.TransportError):  # the refusal may come before the request is sent
            return client.get(f"{site.rest.base_url}/v1/cluster").status_code == 401
        return False

    with ExitStack() as stack:
        for _ in range(8):
            client = stack.enter_context(httpx.Client())
            until(partial(is_served, client), "one of more clients than connections is served")


def test_retry_after_holds_the_receiver_back_and_a_backlog_is_told(site: Site) -> None:
    client, url = site.client, f"http://127.0.0.1:{site.receiver.server_port}"
    client.submit("told", notify=url).cancel()
    site.receiver.take(None).answer.put((429, {"Retry-After": "200"}))
    (first,) = until(lambda: list(client.tasks(queue=WEBHOOK_QUEUE, state="retrying")), "retry")
    assert first.due_at - first.attempts[0].ended_at == pytest.approx(
        timedelta(seconds=200), abs=timedelta(seconds=5)
    )
    for _ in range(9):
        client.submit("told", notify=url).cancel()
    until(lambda: site.metric('tq_webhook_deliveries{state="scheduled"}') == 7, "they are put off")
    assert len(site.receiver.seen) == 1
    assert site.metric("tq_webhook_overflows_total") == len(list(client.dead())) == 2
    assert line_with(site.node, "webhooks became dead letters")
    client.submit("others").cancel()


def test_a_frozen_gateway_is_seen_and_replaced(site: Site) -> None:
    assert site.monitoring("/gatewayz").status_code == 200
    frozen = gateway_of(site.node)
    frozen.send_signal(signal.SIGSTOP)
    until(lambda: "has not responded" in site.monitoring("/gatewayz").text, "the probe fails")
    assert site.monitoring("/readyz").status_code == 200
    until(lambda: lines(site.node, "the gateway was frozen and is being restarted"), "the restart")
    assert not frozen.is_running()
    assert site.metric("tq_gateway_up") == 0
    assert site.metric('tq_gateway_restarts_total{reason="frozen"}') == 1
    assert httpx.get(f"{site.rest.base_url}/v1/cluster", timeout=30).status_code == 401
    until(lambda: site.metric("tq_gateway_up") == 1, "it is up")


def test_a_gateway_that_keeps_exiting_is_seen(site: Site) -> None:
    def kill_and_ask() -> bool:
        if gateway := gateway_of(site.node):
            with suppress(psutil.NoSuchProcess):
                gateway.kill()
        return "restarted 3 times in a row" in site.monitoring("/gatewayz").text

    until(kill_and_ask, "the probe says so")
    assert site.metric('tq_gateway_restarts_total{reason="exited"}') >= 2
