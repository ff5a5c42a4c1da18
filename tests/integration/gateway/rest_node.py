"""Starts a real node with its gateway, and provides a client for its REST port."""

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
    """Starts a node with the settings in `given`, and yields it with a client for its REST port."""
    with serving_node(folder, {**REST, **(given or {})}) as node:
        url = f"http://{node.addresses()['rest']}"
        with httpx.Client(base_url=url, timeout=PATIENCE_SECS) as client:
            yield node, client


def gateway_of(node: LiveNode) -> psutil.Process | None:
    """Returns the node's gateway process, or None if it is not running."""
    for child in psutil.Process(node.pid).children():
        with suppress(psutil.NoSuchProcess):  # The child may just have been killed.
            if "cluster.gateway.server" in child.cmdline():
                return child
    return None
