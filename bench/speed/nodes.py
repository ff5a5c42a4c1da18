"""Observes the processes of a system's nodes: their memory, and whether they are idle."""

import sys
import threading
import time
from collections.abc import Sequence
from typing import Self

from bench.harness.broker import rss_anon
from bench.peers.system import System, with_children
from taskq.limits import MIB

# Nodes are at rest when they use less than this share of a core during one poll.
_RESTING_SHARE = 0.12
_REST_POLL_SECS = 0.5
_REST_SECS_MAX = 10
_MEMORY_POLL_SECS = 0.1


def rest(system: System) -> None:
    """Waits until the nodes are idle, so that their background work does not slow the next turn."""
    deadline = time.monotonic() + _REST_SECS_MAX
    while time.monotonic() < deadline:
        before = system.cpu_secs()
        time.sleep(_REST_POLL_SECS)
        if system.cpu_secs() - before < _RESTING_SHARE * _REST_POLL_SECS:
            return
    print(f"{system.name} is still busy {_REST_SECS_MAX} s after its load", file=sys.stderr)


class PeakMemory:
    """A context manager that finds the most anonymous memory of any one of these nodes."""

    def __init__(self, pids: Sequence[int]) -> None:
        self.mib = 0.0
        # For each node, its process and the children of that process.
        self._families = [[process.pid for process in with_children([pid])] for pid in pids]
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._watch)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended.set()
        self._thread.join()
        self._sample()

    def _watch(self) -> None:
        while not self._has_ended.wait(_MEMORY_POLL_SECS):
            self._sample()

    def _sample(self) -> None:
        size = max(sum(map(rss_anon, family)) for family in self._families)
        self.mib = max(self.mib, size / MIB)
