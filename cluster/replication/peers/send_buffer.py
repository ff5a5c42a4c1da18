"""Buffers the frames that `SendingLink` sends to a peer, and detects when sending stalls.

Frames first wait here, so that many of them share one write. They then wait in the transport's own
buffer until the socket accepts them. The size limit applies to both buffers together.
"""

import asyncio

from cluster.replication.peers.timings import Timings
from taskq.limits import KIB

# Parts of this average size are not joined, which saves a copy. Smaller parts are joined, because
# TLS would make a record of each.
_LARGE_PART_SIZE = 16 * KIB


class SendBuffer:
    """Tracks the unsent bytes of one connection."""

    def __init__(self, loop: asyncio.AbstractEventLoop, timings: Timings) -> None:
        self._loop = loop
        self._timings = timings
        self._parts: list[bytes] = []  # the parts of the frames that wait for the next `write_to`
        self._frames_size = 0  # their total size
        self._written = 0  # bytes ever given to the transport
        self._unsent = 0  # bytes in the transport's buffer, as of the last check
        self._sent_size = 0  # bytes that had left that buffer at the last `check_progress`
        self._progress_at = loop.time()  # when sending last made progress

    def has_capacity(self, transport: asyncio.Transport, frame_size: int) -> bool:
        """Returns whether a frame of `frame_size` bytes fits within the limit for unsent bytes."""
        # The most bytes that may already be waiting, if this frame is to fit.
        backlog_max = self._timings.unsent_size_max - frame_size
        if self._frames_size + self._unsent > backlog_max:
            # `_unsent` may be outdated, so check again before refusing the message.
            self._unsent = transport.get_write_buffer_size()
            if self._frames_size + self._unsent > backlog_max:
                return False
        return True

    def is_empty(self) -> bool:
        """Returns whether all frames have been given to the transport."""
        return not self._parts

    def add(self, head: bytes, message: bytes, seal: bytes) -> None:
        """Queues a frame."""
        self._parts += [head, message, seal]
        self._frames_size += len(head) + len(message) + len(seal)

    def clear(self) -> None:
        """Drops the queued frames."""
        self._parts = []
        self._frames_size = 0

    def write_to(self, transport: asyncio.Transport) -> None:
        """Gives all queued frames to the transport in one write."""
        if not self._parts:
            return
        if not self._unsent:
            # Nothing was waiting to be sent, so the stall timeout starts now.
            self._progress_at = self._loop.time()
        parts = self._parts
        size = self._frames_size
        self.clear()
        self._written += size
        if size >= len(parts) * _LARGE_PART_SIZE:
            transport.writelines(parts)
        else:
            transport.write(b"".join(parts))
        self._unsent = transport.get_write_buffer_size()

    def check_progress(self, transport: asyncio.Transport, now: float) -> TimeoutError | None:
        """Returns an error if sending has stalled for too long, or else None."""
        self._unsent = transport.get_write_buffer_size()
        sent_size = self._written - self._unsent
        # Sending is healthy if the buffer is empty, or if bytes have left it since the last check.
        if not self._unsent or sent_size != self._sent_size:
            self._sent_size = sent_size
            self._progress_at = now
        elif now - self._progress_at > self._timings.stall_secs:
            text = f"{self._unsent} bytes could not be sent for {self._timings.stall_secs:g} s"
            return TimeoutError(text)
        return None
