"""The gateway lives as long as its node: started, started again, ended."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import psutil
import pytest

import taskq
from tests.integration.gateway.rest_node import REST, gateway_of, rest_node
from tests.nodes import line_with, serving_node
from tests.waiting import until

pytestmark = pytest.mark.slow


def test_it_serves_the_cluster_and_ends_with_the_node(tmp_path: Path) -> None:
    with rest_node(tmp_path) as (node, client):
        answer = client.get("/v1/cluster")
        assert answer.status_code == 200
        assert answer.json()["leader"] == "node1"
        gateway = gateway_of(node)
        assert gateway is not None
        assert node.end(signal.SIGTERM) == 0
        assert not gateway.is_running()


def test_it_ends_if_the_node_is_killed(tmp_path: Path) -> None:
    with rest_node(tmp_path) as (node, client):
        client.get("/v1/cluster")
        gateway = gateway_of(node)
        assert gateway is not None
        node.end(signal.SIGKILL)
        psutil.wait_procs([gateway], 10)
        assert not gateway.is_running()


def test_it_is_started_again_and_clients_only_wait(tmp_path: Path) -> None:
    with rest_node(tmp_path) as (node, client):
        client.get("/v1/cluster")
        first = gateway_of(node)
        assert first is not None
        first.kill()
        first.wait()
        # The port stayed open: a new connection is served by the next gateway.
        assert httpx.get(f"{client.base_url}/v1/cluster", timeout=20).status_code == 200
        second = gateway_of(node)
        assert second is not None
        assert second.pid != first.pid
        assert line_with(node, "the gateway exited and is being restarted")
        with taskq.Client(node.url) as broker:
            broker.submit("q")  # the node itself did not notice


def test_stop_signals_to_every_process_end_both_in_order(tmp_path: Path) -> None:
    with rest_node(tmp_path) as (node, client):
        client.get("/v1/cluster")
        gateway = gateway_of(node)
        assert gateway is not None
        gateway.send_signal(signal.SIGTERM)  # as systemd does
        assert client.get("/v1/cluster").status_code == 200
        assert node.end(signal.SIGTERM) == 0


def test_who_waits_when_the_node_stops_is_told_so(tmp_path: Path) -> None:
    with rest_node(tmp_path) as (node, client), ThreadPoolExecutor() as pool:
        client.get("/v1/stats")
        waiting = pool.submit(client.post, "/v1/queues/q/claims", json={"wait": 60})
        until(lambda: client.get("/v1/workers").json()["workers"], "the claim has come")
        time.sleep(0.5)
        assert node.end(signal.SIGTERM) == 0
        answer = waiting.result()
        assert (answer.status_code, answer.json()["type"]) == (503, "UNAVAILABLE")
        assert int(answer.headers["Retry-After"]) >= 1
        assert "Traceback" not in node.log.read_text("utf-8")


def test_an_idle_gateway_has_no_connection_to_the_node(tmp_path: Path) -> None:
    with serving_node(tmp_path, REST) as node:
        line_with(node, "the gateway serves")
        with httpx.Client() as client:
            page = client.get(f"http://{node.addresses()['monitoring']}/metrics").text
        assert "\ntq_connections 0" in page or "\ntq_connections 0.0" in page
