"""Signals during a node's start: SIGHUP never ends it, SIGTERM is a stop that ends with 0."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.live.node import LiveNode
from taskq import Client
from tests.integration.node.filled import Filled

POLL_SECS = 0.001


@pytest.fixture(autouse=True)
def hang_up() -> Iterator[None]:
    """Nodes have SIGHUP as from a terminal, also where the tests run under `nohup`."""
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.fixture(autouse=True)
def not_forked(monkeypatch: pytest.MonkeyPatch) -> None:
    """The imports are the longest part of a start, and a forked node has none."""
    monkeypatch.setattr("chaos.live.node.start", subprocess.Popen)


def answers_signals(pid: int) -> bool:
    """Whether the process has handlers of its own. Before that it is Python that starts."""
    lines = Path(f"/proc/{pid}/status").read_text("utf-8").splitlines()
    caught = next(int(line.split()[1], 16) for line in lines if line.startswith("SigCgt"))
    return bool(caught >> (signal.SIGHUP - 1) & caught >> (signal.SIGTERM - 1) & 1)


def spawned(home: Path) -> LiveNode:
    """A node that has just begun to import its parts."""
    node = LiveNode(home)
    node.spawn()
    while not answers_signals(node.pid):
        time.sleep(POLL_SECS)
    return node


@pytest.mark.slow
def test_hang_ups_from_the_first_moment_on_end_no_node(tmp_path: Path) -> None:
    with spawned(tmp_path) as node:
        count = 0
        while not node.is_serving():  # raises where it has ended
            os.kill(node.pid, signal.SIGHUP)
            count += 1
            time.sleep(0.01)
        assert count > 3
        with Client(node.url, timeout=10) as client:
            client.submit("q")
        node.terminate()
        assert node.returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("after_secs", [0.0, 0.3, 0.6, 0.9, 1.2])
def test_a_stop_at_any_moment_of_the_start_ends_with_0(filled: Filled, after_secs: float) -> None:
    with spawned(filled.home) as node:
        time.sleep(after_secs)
        node.terminate()
        assert node.returncode == 0, node.log_tail()
        assert "Traceback" not in node.log_tail()
