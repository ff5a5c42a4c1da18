"""Collects the frames for one client, so that they share a single write to its socket."""

import asyncio

from cluster.server.requests.counters import Counters


class AnswerBuffer:
    """The frames that wait for a session's next flush. Writing them updates the metrics."""

    __slots__ = ("_arrivals", "_frames")

    def __init__(self) -> None:
        self._frames: list[bytes] = []
        # The number of buffered answers by their requests' arrival time, for latency metrics.
        self._arrivals: dict[float, int] = {}

    def is_empty(self) -> bool:
        """Returns whether no frame is waiting."""
        return not self._frames

    def add(self, frame: bytes) -> None:
        """Queues a frame."""
        self._frames.append(frame)

    def measure_from(self, arrival: float) -> None:
        """Makes the next write record the latency of a request that arrived at this loop time."""
        self._arrivals[arrival] = self._arrivals.get(arrival, 0) + 1

    def discard(self) -> None:
        """Drops the frames, because the connection is lost."""
        self._frames.clear()

    def write_to(self, transport: asyncio.Transport, counters: Counters, now: float) -> None:
        """Writes all frames, and adds their size and their latencies to `counters`."""
        data = self._frames[0] if len(self._frames) == 1 else b"".join(self._frames)
        self._frames.clear()
        transport.write(data)
        counters.bytes_out += len(data)
        for arrival, count in self._arrivals.items():
            counters.observe(now - arrival, count)
        self._arrivals.clear()
