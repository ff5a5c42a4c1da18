"""The health check of docker-compose.yaml, run as Docker does: it asks the node, and no proxy."""

import os
import subprocess
import sys
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
import yaml

COMPOSE = Path(__file__).parents[2] / "docker-compose.yaml"


class Node(BaseHTTPRequestHandler):
    """Answers /readyz as a node does."""

    status = 200

    def do_GET(self) -> None:
        self.send_response(self.status if self.path == "/readyz" else 404)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Says nothing."""


@pytest.fixture
def port() -> Iterator[int]:
    with HTTPServer(("127.0.0.1", 0), Node) as server:
        Thread(target=server.serve_forever).start()
        yield server.server_port
        server.shutdown()


@pytest.mark.parametrize(("status", "code"), [(200, 0), (503, 1)])
def test_it_tells_whether_the_node_is_ready(
    port: int, status: int, code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Node, "status", status)
    services = yaml.safe_load(COMPOSE.read_text())["services"]
    kind, program, *arguments = services["node1"]["healthcheck"]["test"]
    assert (kind, program) == ("CMD", "python")
    arguments = [argument.replace("9091", str(port)) for argument in arguments]
    nowhere = "http://127.0.0.1:1"
    proxies = dict.fromkeys(("http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"), nowhere)
    env = {name: value for name, value in os.environ.items() if name.lower() != "no_proxy"}
    ended = subprocess.run([sys.executable, *arguments], env=env | proxies, timeout=60)
    assert ended.returncode == code
