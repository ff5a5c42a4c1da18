"""Starts a real node with its gateway, and provides a client for its REST port."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
import psutil

from chaos.live.node import LiveNode
from tests.integration.config.live_node import PATIENCE_SECS
from tests.nodes import serving_node

REST = {"api.enable_rest": "true", "api.rest_port": 0}


@contextmanager
def rest_node(
    folder: Path, given: Mapping[str, Any] | None = None
) -> Iterator[tuple[LiveNode, httpx.Client]]:
    """The node and a client that knows its address."""
    with serving_node(folder, {**REST, **(given or {})}) as node:
        url = f"http://{node.addresses()['rest']}"
        with httpx.Client(base_url=url, timeout=PATIENCE_SECS) as client:
            yield node, client


def gateway_of(node: LiveNode) -> psutil.Process | None:
    """The process of the gateway; None while there is none."""
    for child in psutil.Process(node.pid).children():
        with suppress(psutil.NoSuchProcess):  # one that was killed a moment ago
            if "cluster.gateway.server" in child.cmdline():
                return child
    return None
