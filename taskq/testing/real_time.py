"""Defines the variant of the test broker that `taskq dev` serves where no node can run."""

import time

from taskq.client.runtime.loop_thread import loop_thread
from taskq.testing.broker import Broker
from taskq.testing.port import LoopbackPort
from taskq.testing.session import MemorySession

# How often the clock moves while no request arrives. A task becomes ready at most this late.
_TICK_SECS = 0.05


class RealTimeBroker(Broker):
    """An in-memory broker whose clock follows real time.

    It listens on `port` of 127.0.0.1, or on any free port if that is 0. Raises OSError if the port
    cannot be opened.
    """

    def __init__(self, port: int) -> None:
        super().__init__()
        self._started_at = time.monotonic()
        self._port = LoopbackPort(self.connect, port)
        loop_thread().call_soon(self._tick)

    def receive(self, session: MemorySession, data: bytes) -> None:
        """Handles bytes that a client has sent, at the current time."""
        self._catch_up()  # Otherwise a delay would count from the last tick, and end too early.
        super().receive(session, data)

    def _tick(self) -> None:
        if not self._closed:
            loop_thread().loop.call_later(_TICK_SECS, self._tick)
            self._catch_up()

    def _catch_up(self) -> None:
        elapsed_ms = int((time.monotonic() - self._started_at) * 1000)
        with self._lock:
            if elapsed_ms > self._engine.elapsed_ms:
                # Jump to the present, as a node does after the laptop has slept. Advancing through
                # the gap would submit every run that a schedule has missed.
                self._engine.elapsed_ms = elapsed_ms
                self._engine.advance(0)
