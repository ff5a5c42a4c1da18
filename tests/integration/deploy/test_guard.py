"""The guard's program, against a monitoring port."""

import asyncio
import runpy
import ssl
from pathlib import Path

import pytest

from cluster.certificates.folder import issue
from cluster.server.monitoring.http_port import HttpPort, probe
from tests.integration.deploy.rendering import ROOT

obstacle = runpy.run_path(str(ROOT / "base/guard.py"))["obstacle"]


@pytest.mark.parametrize("tls", [False, True])
async def test_it_says_what_a_node_says(tmp_path: Path, tls: bool) -> None:
    (node,) = issue(tmp_path / "certs", {"node1": ["elsewhere"]}, (), days=1).nodes
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(node.cert_file, node.key_file)
    port = HttpPort({})
    address = f"127.0.0.1:{await port.start('127.0.0.1', 0, (lambda: context) if tls else None)}"
    try:
        assert await asyncio.to_thread(obstacle, address) != "", "the page is missing"
        for reason in ("", "healthy members: 3 of 5"):
            port.pages["/sparez"] = probe(lambda reason=reason: reason)
            assert await asyncio.to_thread(obstacle, address) == reason
    finally:
        await port.stop()
    assert (await asyncio.to_thread(obstacle, address)).startswith("no ready node answers")
