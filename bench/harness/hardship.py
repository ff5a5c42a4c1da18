"""Slow links and throttled processors for the nodes of a benchmark. Neither needs root."""

import os
import signal
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from taskq.limits import KIB

_PIECE_SIZE = 64 * KIB
# After a pause, a link may make up for this much time.
_BURST_SECS = 0.1
# As with Linux's CPU limits, a process uses up its share of a period, and then stands still.
_PERIOD_SECS = 0.1


class SlowLink:
    """Relays connections to a port on loopback, each at `bits_per_sec` in both directions. `port`
    is where it listens. Its threads end with the process."""

    def __init__(self, target_port: int, bits_per_sec: float) -> None:
        self._target = ("127.0.0.1", target_port)
        self._bytes_per_sec = bits_per_sec / 8
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            near, _ = self._listener.accept()
            try:
                far = socket.create_connection(self._target)
            except OSError:  # the node has not started yet
                near.close()
                continue
            for ends in ((near, far), (far, near)):
                threading.Thread(target=self._relay, args=ends, daemon=True).start()

    def _relay(self, source: socket.socket, target: socket.socket) -> None:
        due = 0.0
        with suppress(OSError), source, target:
            while data := source.recv(_PIECE_SIZE):
                due = max(due, time.monotonic() - _BURST_SECS) + len(data) / self._bytes_per_sec
                time.sleep(max(due - time.monotonic(), 0))
                target.sendall(data)


@contextmanager
def throttled(pids: Sequence[int], share: float) -> Iterator[None]:
    """Within the block, these processes run only for a `share` of every 100 ms."""
    ended = threading.Event()

    def alternate() -> None:
        while share < 1 and not ended.wait(_PERIOD_SECS * share):
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            time.sleep(_PERIOD_SECS * (1 - share))
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=alternate)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
