"""Where a node listens: `::` is every address of the machine, by IPv6 and by IPv4."""

import asyncio
import socket
from pathlib import Path

import pytest

from chaos.ports import free_ports
from cluster.listening import has_ipv6_alone, listen
from taskq import AsyncClient
from tests.integration.config.live_node import running
from tests.integration.config.test_raft_keys import A_SECRET, leads
from tests.waiting import until_async


async def answers(host: str, port: int) -> bool:
    """Whether the probes are answered there."""
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(b"GET /livez HTTP/1.1\r\n\r\n")
    found = await reader.read()
    writer.close()
    return found.startswith(b"HTTP/1.1 200")


@pytest.mark.slow
async def test_every_port_is_reached_by_ipv4_and_by_ipv6(tmp_path: Path) -> None:
    (raft_port,) = free_ports(1)
    settings = {
        "broker.host": "::",
        "raft.enabled": "true",
        "raft.port": raft_port,
        "raft.peers": f"node1=[::1]:{raft_port}",
        "raft.secret": A_SECRET,
    }
    async with running(tmp_path, settings) as node:
        await until_async(lambda: leads(node), "the only member leads")
        ports = [int(one.rpartition(":")[2]) for one in node.addresses if one]
        for address in ("127.0.0.1", "[::1]"):
            async with AsyncClient(f"taskq://{address}:{ports[0]}") as client:
                await client.submit("q", b"x")
            plain = address.strip("[]")
            assert await answers(plain, ports[1])
            socket.create_connection((plain, raft_port), 5).close()


async def test_an_ipv4_client_is_seen_under_its_own_address() -> None:
    listeners = listen([(socket.AF_INET6, ("::", 0, 0, 0))], 0, 5)
    try:
        port = listeners[0].getsockname()[1]
        assert {one.getsockname()[:2] for one in listeners} == {("::", port), ("0.0.0.0", port)}
    finally:
        for one in listeners:
            one.close()


ROUTE = "Iface\tDestination\tGateway\n"
IPV4 = "eth0\t00000000\t0101A8C0\n"
LOOPBACK = "00000000000000000000000000000001 01 80 10 80       lo\n"
GLOBAL = "fd000000000000000000000000000005 02 40 00 80     eth0\n"


@pytest.mark.parametrize(
    ("routes", "addresses", "expected"),
    [
        (ROUTE, LOOPBACK + GLOBAL, True),
        (ROUTE, LOOPBACK, False),
        (ROUTE + IPV4, LOOPBACK + GLOBAL, False),
    ],
)
def test_a_machine_that_has_ipv6_alone(
    tmp_path: Path, routes: str, addresses: str, expected: bool
) -> None:
    (tmp_path / "route").write_text(routes)
    (tmp_path / "if_inet6").write_text(addresses)
    assert has_ipv6_alone(tmp_path) is expected
    assert not has_ipv6_alone(tmp_path / "none")
