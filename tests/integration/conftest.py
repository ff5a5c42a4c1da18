"""What all integration tests share."""

from __future__ import annotations

import pytest

from chaos.live import node
from chaos.ports import free_port
from tests.integration import warm

# Nodes start from a process that has imported them already.
node.start = warm.Popen


@pytest.fixture
def unused_tcp_port() -> int:
    """Replaces that of pytest-asyncio, whose port an outgoing connection can take."""
    return free_port()
