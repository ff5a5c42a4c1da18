"""The keys of the REST port: where it is, whom it takes, and its limits."""

import socket
import time
from pathlib import Path

import httpx
import pytest

from tests.integration.config.live_node import LOCAL
from tests.integration.config.tested_keys import acts
from tests.integration.gateway.rest_node import gateway_of, rest_node
from tests.nodes import line_with, options, outcome, serving_node


@acts("api.enable_rest", "api.rest_port", "api.host")
@pytest.mark.slow
def test_a_port_that_was_set_and_is_in_use_is_an_error(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        settings = {"api.enable_rest": "true", "api.rest_port": port}
        status, said = outcome(*options(LOCAL | settings), folder=tmp_path)
        assert status == 1
        assert (
            f"port {port} on 127.0.0.1 is in use by another program: change api.rest_port" in said
        )
        with serving_node(tmp_path, {**settings, "api.enable_rest": "false"}) as node:
            assert node.addresses()["rest"] == ""
            assert gateway_of(node) is None
        with serving_node(tmp_path, {**settings, "api.host": "127.0.0.2"}) as node:
            assert node.addresses()["rest"] == f"127.0.0.2:{port}"


@pytest.mark.slow
def test_the_default_port_in_use_is_a_warning(tmp_path: Path) -> None:
    try:
        taken = socket.create_server(("127.0.0.3", 8080))  # other tests use it on 127.0.0.1
    except OSError:
        pytest.skip("another program has port 8080")
    with (
        taken,
        serving_node(tmp_path, {"api.enable_rest": "true", "api.host": "127.0.0.3"}) as node,
    ):
        assert node.addresses()["rest"] == ""
        assert "change api.rest_port" in line_with(node, "REST is not served")


@acts("api.host_names", "api.cors_origins", "api.trusted_proxies")
@pytest.mark.slow
def test_names_and_web_sites(tmp_path: Path) -> None:
    site = "https://shop.example.com"
    given = {"api.host_names": "tasks.example.com,t.example.com", "api.cors_origins": f"{site}/"}
    _, said = outcome(*options(given), folder=tmp_path)
    assert "an origin must not have a path" in said
    given |= {"api.cors_origins": site, "api.trusted_proxies": "10.0.0.0/8"}
    with rest_node(tmp_path, given) as (_, client):
        made = client.post("/v1/queues/q/tasks", headers={"X-Forwarded-Prefix": "/taskq"})
        assert made.headers["Location"].startswith("/v1/")

        def status(**headers: str) -> int:
            return client.get("/v1/cluster", headers=headers).status_code

        assert status(Host="tasks.example.com") == 200
        assert status(Host="evil.example.com") == 403
        assert status(Origin="https://evil.example.com") == 403
        answer = client.get("/v1/cluster", headers={"Origin": site})
        assert answer.headers["Access-Control-Allow-Origin"] == site
        asked = {"Origin": site, "Access-Control-Request-Method": "POST"}
        answer = client.options("/v1/cluster", headers=asked)
        assert "POST" in answer.headers["Access-Control-Allow-Methods"]


@acts(
    "api.max_connections",
    "api.header_size_max",
    "api.body_size_max",
    "api.request_timeout_secs",
)
@pytest.mark.slow
def test_limits(tmp_path: Path) -> None:
    given = {
        "api.max_connections": 3,
        "api.header_size_max": 1024,
        "api.body_size_max": 2048,
        "api.request_timeout_secs": 1,
    }
    with rest_node(tmp_path, given) as (node, client):
        assert client.get("/v1/cluster").status_code == 200
        assert client.post("/v1/cluster", content=bytes(2049)).status_code == 413
        assert (
            httpx.get(f"{client.base_url}/v1/cluster", headers={"a": "b" * 2000}).status_code == 431
        )
        host, _, port = node.addresses()["rest"].rpartition(":")
        place = host, int(port)
        began = time.monotonic()
        with socket.create_connection(place, 10) as slow:
            slow.sendall(b"GET /v1/cluster HT")
            assert slow.recv(1000).startswith(b"HTTP/1.1 408 ")
        assert 0.9 < time.monotonic() - began < 8
        held = [socket.create_connection(place, 10) for _ in range(3)]
        with socket.create_connection(place, 10) as one_more:
            assert one_more.recv(1000).startswith(b"HTTP/1.1 503 ")
        for one in held:
            one.close()
