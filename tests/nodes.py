"""Nodes as processes of their own, for tests.

The one launcher is `LiveNode`, with `LiveCluster` for several, which the fault campaigns use as
well. This module has the forms of it that most tests need. A test that must prepare a node before
its start, or keep its event loop running meanwhile, uses those classes directly.

Two cheaper things often do: `taskq.testing.Broker` if the test is not about the node, and
`tests.integration.config.live_node`, which runs a node on the test's own event loop.
"""

from __future__ import annotations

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
    home: Path, settings: Mapping[str, Any] | None = None, **how: Any
) -> Iterator[LiveNode]:
    """A node that serves when the block begins, and is killed at its end if it still runs.
    `how`: further arguments of `LiveNode`."""
    with LiveNode(home, settings, **how) as node:
        bring_up(node)
        yield node


@contextmanager
def whole_cluster(
    home: Path, count: int = 3, settings: Mapping[str, Any] | None = None
) -> Iterator[LiveCluster]:
    """Members that all serve when the block begins. A coroutine cannot use it."""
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
    """The first line of the log that has this text. It waits, because a thread writes the log."""

    def line() -> str | None:
        return next((one for one in node.log.read_text("utf-8").splitlines() if text in one), None)

    return until(line, f"{text} is logged", seen=node.log_tail)


def outcome(
    *arguments: str, env: Mapping[str, str] | None = None, folder: Path | None = None
) -> tuple[int, str]:
    """Runs `tq-broker` with arguments that make it end by itself. Returns the exit code and what
    it said, which must not be a traceback."""
    done = warm.run(
        "cluster",
        *arguments,
        environment=clean_environment(env),
        folder=folder,
        timeout=STOP_SECS,
    )
    said = done.stdout + done.stderr
    assert "Traceback" not in said, said
    return done.returncode, said


def options(settings: Mapping[str, Any]) -> list[str]:
    """Settings by path as arguments of `tq-broker`."""
    return [f"--set={path}={value}" for path, value in settings.items()]


def clean_environment(given: Mapping[str, str] | None = None) -> dict[str, str]:
    """Our environment plus `given`, without the variables that would configure a program of taskq.
    Those that switch the gateway off stay."""
    ours = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("TASKQ") or name.startswith("TASKQ_API__ENABLE_")
    }
    return {**ours, "PYTHONPATH": str(ROOT), **(given or {})}
