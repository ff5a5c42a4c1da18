"""Slow, broken and greedy clients of the REST port: they end soon, and others are served."""

import json
import socket
import time
from collections.abc import Iterator

import httpx
import pytest

from chaos.live.node import LiveNode
from tests.integration.gateway.rest_node import gateway_of, rest_node
from tests.waiting import until

PATIENCE_SECS = 1
BODY_SIZE_MAX = 4 * 2**20
LIMITS = {
    "api.request_timeout_secs": PATIENCE_SECS,
    "api.body_size_max": BODY_SIZE_MAX,
    "api.max_connections": 200,
}


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LiveNode, httpx.Client]]:
    with rest_node(tmp_path_factory.mktemp("rude"), LIMITS) as (node, client):
        client.get("/v1/stats")
        yield node, client


def connect(node: LiveNode) -> socket.socket:
    host, _, port = node.addresses()["rest"].rpartition(":")
    return socket.create_connection((host, int(port)), 10)


def said_by(node: LiveNode, data: bytes) -> bytes:
    """All that the port answers to these bytes until it closes."""
    with connect(node) as client:
        client.sendall(data)
        found = b""
        try:
            while part := client.recv(65_536):
                found += part
        except ConnectionResetError:
            pass
        return found


POST = b"POST /v1/queues/q/tasks HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n"


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nbad header\r\n\r\n", 400),
        (b"GET /v1/stats HTTP/1.1\r\n\r\n", 400),  # no host
        (POST + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n", 400),
        (POST + b"Content-Length: 5\r\nContent-Length: 6\r\n\r\n{}", 400),
        (POST + b"Content-Length: 10\r\n\r\n{", 408),
        (POST + b"Content-Length: 99999999999\r\n\r\n{", 413),
        (b"GET /v1/stats HTTP/1.1\r\nHost: a\r\nA: ", 408),
        (b"GET /v1/stats HTTP/1.1\r\nHost: a\r\nA: " + b"b" * 40_000, 431),
    ],
)
def test_broken_requests_end_soon(
    served: tuple[LiveNode, httpx.Client], data: bytes, status: int
) -> None:
    began = time.monotonic()
    head, _, body = said_by(served[0], data).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 %d " % status), head
    assert b"application/problem+json" in head
    assert json.loads(body)["status"] == status
    assert time.monotonic() - began < PATIENCE_SECS + 8


def test_a_body_that_drips_does_not_hold_a_connection_for_ever(
    served: tuple[LiveNode, httpx.Client],
) -> None:
    with connect(served[0]) as client:
        client.sendall(POST + b"Content-Length: 1000\r\n\r\n")
        began = time.monotonic()
        with pytest.raises(OSError):  # noqa: PT011, PT012  # reset or broken pipe
            for _ in range(200):
                client.sendall(b" ")
                time.sleep(0.1)
        assert time.monotonic() - began < PATIENCE_SECS + 8


def test_silent_connections_give_their_places_back(
    served: tuple[LiveNode, httpx.Client],
) -> None:
    node, _ = served
    crowd = [connect(node) for _ in range(210)]
    url = f"http://{node.addresses()['rest']}/v1/stats"

    def is_served() -> bool:
        try:
            return httpx.get(url, timeout=5).status_code == 200
        except httpx.TransportError:
            return False

    until(is_served, "others are served again")
    for one in crowd:
        one.close()


@pytest.mark.slow
def test_memory_stays_capped(served: tuple[LiveNode, httpx.Client]) -> None:
    node, client = served
    gateway = gateway_of(node)
    assert gateway is not None
    before = gateway.memory_info().rss
    size = BODY_SIZE_MAX - 1
    crowd = []
    for _ in range(60):
        one = connect(node)
        one.settimeout(0.2)
        try:
            one.sendall(POST + b"Content-Length: %d\r\n\r\n" % size + b" " * (size - 1))
        except OSError:
            pass  # nobody reads it any more
        crowd.append(one)
    grown = gateway.memory_info().rss - before
    assert grown < 16 * BODY_SIZE_MAX, f"{grown:,} bytes for {60 * size:,}"
    for one in crowd:
        one.close()
    until(lambda: client.get("/v1/stats").status_code == 200, "it serves")


@pytest.mark.slow
def test_answers_that_nobody_reads_end(served: tuple[LiveNode, httpx.Client]) -> None:
    node, client = served
    tasks = [{"headers": {"a": "b" * 1000}}] * 1000
    for _ in range(3):
        client.post("/v1/queues/large/tasks", json={"tasks": tasks})
    with connect(node) as reader:
        reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        reader.sendall(b"GET /v1/tasks?limit=1000 HTTP/1.1\r\nHost: a\r\n\r\n" * 20)
        gateway = gateway_of(node)
        assert gateway is not None
        port = reader.getsockname()[1]

        def is_closed() -> bool:
            there = gateway.net_connections() if gateway else []
            return all(not one.raddr or one.raddr.port != port for one in there)

        until(is_closed, "the connection ends")
