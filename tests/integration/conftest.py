"""Nodes of integration tests start from a process that has imported them already."""

from __future__ import annotations

from chaos.live import node
from tests.integration import warm

node.start = warm.Popen
