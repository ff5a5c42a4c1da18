"""For the node a client of REST is that client: its key, its address, its certificate."""

from concurrent.futures import ThreadPoolExecutor, wait
from hashlib import sha256
from pathlib import Path
from typing import Any

import httpx
import pytest

from chaos.live.node import LiveNode
from tests.integration.gateway.rest_node import rest_node
from tests.integration.tls.files import Files
from tests.waiting import until

KEYS = {"boss": ("admin", "*"), "mailer": ("producer", "mail.*")}


def auth(keys: dict[str, tuple[str, str]] = KEYS) -> dict[str, str]:
    """Settings with a key for each name; the key is the name."""
    entries = [
        f"{{name: {name}, role: {role}, queues: '{queues}',"
        f" hash: 'sha256:{sha256(name.encode()).hexdigest()}'}}"
        for name, (role, queues) in keys.items()
    ]
    return {"auth.enabled": "true", "auth.api_keys": f"[{', '.join(entries)}]"}


def bearer(key: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {key}"}


def lines(node: LiveNode, message: str) -> list[dict[str, Any]]:
    """The lines of the log with this message."""
    return [line for line in node.log_lines() if line.get("message") == message]


@pytest.mark.slow
def test_keys_are_those_of_the_node_and_its_log_names_the_client(tmp_path: Path) -> None:
    with rest_node(tmp_path, auth()) as (node, client):
        assert client.get("/v1/cluster").status_code == 401
        with httpx.Client(
            base_url=client.base_url,
            transport=httpx.HTTPTransport(local_address="127.0.0.7"),
            timeout=20,
        ) as stranger:
            answer = stranger.get("/v1/cluster", headers=bearer("wrong"))
            assert answer.status_code == 401
            assert answer.headers["WWW-Authenticate"] == "Bearer"
            assert answer.json()["type"] == "UNAUTHENTICATED"
        told = "a client was refused: it sent no valid API key"
        until(lambda: lines(node, told), "the node logs it")
        assert lines(node, told)[0]["address"].startswith("127.0.0.1:")
        assert client.get("/v1/cluster", headers=bearer("boss")).status_code == 200
        assert client.get("/v1/cluster", headers={"Authorization": "Basic x"}).status_code == 401


@pytest.mark.slow
@pytest.mark.thorough
def test_a_crowd_of_wrong_keys_keeps_nobody_out(tmp_path: Path) -> None:
    # One client for the crowd: each new one loads the trusted certificates, and 80 threads that
    # do so starve every test beside this one. Each request still has a connection of its own.
    with (
        rest_node(tmp_path, auth()) as (_, client),
        httpx.Client(
            base_url=client.base_url, timeout=40, limits=httpx.Limits(max_keepalive_connections=0)
        ) as strangers,
        ThreadPoolExecutor(80) as pool,
    ):
        assert client.get("/v1/stats", headers=bearer("boss")).status_code == 200

        def refused(number: int) -> int:
            return strangers.get("/v1/stats", headers=bearer(f"wrong{number}")).status_code

        crowd = [pool.submit(refused, number) for number in range(160)]
        while wait(crowd, timeout=0.02).not_done:
            assert client.get("/v1/stats", headers=bearer("boss")).status_code == 200
        assert {one.result() for one in crowd} <= {401, 503}


@pytest.mark.slow
def test_certificates_are_those_of_the_port_for_clients(tmp_path: Path) -> None:
    files = Files(tmp_path / "tls")
    given = {**files.api("node1"), "api.client_ca_file": files.ca}
    with rest_node(tmp_path, given) as (node, _):
        url = f"https://{node.addresses()['rest']}/v1/cluster"
        context = files.context()
        context.load_cert_chain(*files.client())
        assert httpx.get(url, verify=context, timeout=20).status_code == 200
        try:
            httpx.get(url, verify=files.context(), timeout=20)
            raise AssertionError("a client without a certificate got in")
        except httpx.TransportError:
            pass
        # A new certificate is taken over, and the port stays open.
        files.node("node1", "127.0.0.1", "other.test")
        until(
            lambda: "other.test" in names_at(node.addresses()["rest"]),
            "the new certificate is shown",
        )
        assert httpx.get(url, verify=context, timeout=20).status_code == 200


def names_at(address: str) -> tuple[str, ...]:
    """Names in the certificate that a port shows."""
    from cluster.certificates.certificate import certificate_at

    host, _, port = address.rpartition(":")
    return tuple(certificate_at(host, int(port), 5).names)
