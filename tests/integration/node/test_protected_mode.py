"""A real node in protected mode, in a network namespace that has one address outside loopback.

`chaos/attack/outside.py` tries every request of every port.
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from chaos.attack.namespace import OUTSIDE, in_namespace
from chaos.live.node import LiveNode
from tests.nodes import bring_up, line_with

pytestmark = [pytest.mark.root, pytest.mark.slow]

# Arguments: the host, the port, the path and a header's name and value. Prints status and body.
GET = """
import http.client, sys
host, port, path, name, value = sys.argv[1:]
connection = http.client.HTTPConnection(host, int(port))
connection.request("GET", path, headers={name: value})
response = connection.getresponse()
print(response.status, response.read().decode())
"""


@contextmanager
def node_with(home: Path, settings: dict[str, object]) -> Iterator[LiveNode]:
    """Runs a node that has the default host, unless `settings` has one."""
    with LiveNode(home, prefix=in_namespace()) as node:
        del node.settings["broker.host"]
        node.settings |= {"api.enable_rest": True, "broker.advertise": f"{OUTSIDE}:{node.port}"}
        node.settings |= settings
        bring_up(node)
        yield node


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveNode]:
    with node_with(tmp_path_factory.mktemp("protected"), {}) as node:
        yield node


def python(node: LiveNode, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = ["nsenter", f"--net=/proc/{node.pid}/ns/net", sys.executable, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def taskq(node: LiveNode, host: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return python(node, "-m", "taskq.cli", *arguments, f"--url=taskq://{host}:{node.port}")


def get(node: LiveNode, host: str, port_name: str, path: str, header: tuple[str, str]) -> str:
    port = node.addresses()[port_name].rpartition(":")[2]
    return python(node, "-c", GET, host, port, path, *header).stdout


@pytest.mark.parametrize("command", ["stats", "worker os:getpid --queue=q --executor=thread"])
def test_a_remote_program_exits_with_both_remedies(node: LiveNode, command: str) -> None:
    result = taskq(node, OUTSIDE, *command.split())
    assert result.returncode != 0
    assert "auth.api_keys" in result.stderr
    assert "broker.host" in result.stderr
    assert OUTSIDE in line_with(node, "protected mode")


def test_a_local_backup_works_although_the_advertised_address_refuses(
    node: LiveNode, tmp_path: Path
) -> None:
    result = taskq(node, "127.0.0.1", "backup", "create", str(tmp_path / "night.backup"))
    assert result.returncode == 0, result.stderr


def test_rest_judges_the_peer_and_not_the_forwarded_address(node: LiveNode) -> None:
    from_proxy = get(node, "127.0.0.1", "rest", "/v1/stats", ("X-Forwarded-For", OUTSIDE))
    forged = get(node, OUTSIDE, "rest", "/v1/stats", ("X-Forwarded-For", "127.0.0.1"))
    assert from_proxy.startswith("200")
    assert forged.startswith("403")
    assert "broker.host" in forged


def test_a_monitoring_port_on_all_addresses_serves_any_peer_and_name(node: LiveNode) -> None:
    assert get(node, OUTSIDE, "monitoring", "/livez", ("Host", "a.example.com")).startswith("200")


def test_a_node_with_an_explicit_host_serves_remote_clients(tmp_path: Path) -> None:
    with node_with(tmp_path, {"broker.host": "0.0.0.0"}) as node:
        assert taskq(node, OUTSIDE, "stats").returncode == 0
        assert get(node, OUTSIDE, "rest", "/v1/stats", ("Accept", "*/*")).startswith("200")
