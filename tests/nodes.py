"""Starts real node processes for tests.

These functions are shortcuts for `LiveNode` and `LiveCluster` in `chaos.live`. Use those classes
directly to prepare a node before it starts, or to keep an event loop running meanwhile.

There are two faster alternatives. `taskq.testing.Broker` is enough if the test is not about the
node itself. `tests.integration.config.live_node` runs a node on the test's own event loop.
"""

import asyncio
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from chaos.live.cluster import LiveCluster
from chaos.live.node import START_SECS, STOP_SECS, LiveNode
from tests.integration import warm
from tests.waiting import until

ROOT = Path(__file__).parents[1]


@contextmanager
def serving_node(
    home: Path, settings: Mapping[str, Any] | None = None, **node_options: Any
) -> Iterator[LiveNode]:
    """Starts a node, and yields it once it serves requests. Kills it when the block ends.

    `node_options` are passed to `LiveNode`.
    """
    with LiveNode(home, settings, **node_options) as node:
        bring_up(node)
        yield node


@contextmanager
def whole_cluster(
    home: Path, count: int = 3, settings: Mapping[str, Any] | None = None
) -> Iterator[LiveCluster]:
    """Starts a cluster of `count` nodes, and yields it once all of them serve requests.

    This calls `asyncio.run`, so it cannot be used in a coroutine.
    """
    with LiveCluster(home, count, settings) as cluster:
        cluster.start()
        asyncio.run(cluster.whole())
        yield cluster


def bring_up(*nodes: LiveNode) -> None:
    """Starts the nodes, and blocks until all of them serve. Raises NodeDied."""
    for node in nodes:
        node.spawn()
    for node in nodes:
        until(node.is_serving, "the node serves", within_secs=START_SECS, seen=node.log_tail)


def line_with(node: LiveNode, text: str) -> str:
    """Waits until a line of the node's log contains `text`, and returns the first such line.

    Waiting is necessary because the node writes its log in a background thread.
    """

    def find_line() -> str | None:
        for line in node.log.read_text("utf-8").splitlines():
            if text in line:
                return line
        return None

    return until(find_line, f"{text} is logged", seen=node.log_tail)


def outcome(
    *arguments: str, env: Mapping[str, str] | None = None, folder: Path | None = None
) -> tuple[int, str]:
    """Runs `tq-broker` until it exits, and returns its exit code and its output.

    Fails the test if the output contains a traceback.
    """
    process = warm.run(
        "cluster",
        *arguments,
        environment=clean_environment(env),
        folder=folder,
        timeout=STOP_SECS,
    )
    output = process.stdout + process.stderr
    assert "Traceback" not in output, output
    return process.returncode, output


def options(settings: Mapping[str, Any]) -> list[str]:
    """Converts settings to `--set` arguments for `tq-broker`."""
    return [f"--set={path}={value}" for path, value in settings.items()]


def clean_environment(given: Mapping[str, str] | None = None) -> dict[str, str]:
    """Returns an environment for a subprocess, with the variables in `given` added.

    Inherited variables that configure taskq are removed, except those that disable the gateway.
    """
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("TASKQ") or name.startswith("TASKQ_API__ENABLE_")
    }
    return {**inherited, "PYTHONPATH": str(ROOT), **(given or {})}
