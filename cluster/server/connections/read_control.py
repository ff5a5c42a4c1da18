"""Pauses and resumes reading from a client's connection, and measures how long it is idle.

The two belong together, because a client is not idle while the node refuses to read from it.
"""

import asyncio

from cluster.server.requests.quota import PROGRESS_SIZE


class ReadControl:
    """Combines the reasons not to read from one connection. Call `apply` after changing a reason.

    All times are event loop times.
    """

    __slots__ = (
        "_active_at",
        "_has_partial_read",
        "_loop",
        "_progress",
        "awaits_turn",
        "is_paused",
        "paused_by_node",
        "paused_for_round",
    )

    def __init__(self, loop: asyncio.AbstractEventLoop, opened_at: float) -> None:
        self._loop = loop
        self.is_paused = False  # whether the transport is paused, for any reason
        self._active_at = opened_at  # when the idle timeout was last reset
        self._progress = 0  # bytes of an incomplete frame received since the idle timeout's reset
        self._has_partial_read = False  # whether a read has completed no frame since the last check

        # The reasons not to read.
        self.paused_by_node = False  # the node is at its memory limit
        self.paused_for_round = False  # enough was read for this iteration of the event loop
        self.awaits_turn = False  # a large frame must wait for the node's other large requests

    def apply(self, transport: asyncio.Transport | None, *, is_congested: bool) -> None:
        """Pauses the transport if there is any reason not to read, and otherwise resumes it.

        `is_congested` is one more reason: the session's requests or answers are piling up.
        """
        pause = is_congested or self.paused_by_node or self.paused_for_round or self.awaits_turn
        if pause == self.is_paused or transport is None or transport.is_closing():
            return
        self.is_paused = pause
        if pause:
            transport.pause_reading()
        else:
            # The pause must not count as idle time.
            self._active_at = self._loop.time()
            transport.resume_reading()

    def reset_idle_time(self, now: float) -> None:
        """Restarts the idle timeout."""
        self._active_at = now
        self._progress = 0
        self._has_partial_read = False

    def count_partial_frame(self, size: int, now: float) -> None:
        """Counts `size` received bytes that did not complete a frame.

        Only substantial progress resets the idle timeout, so that a trickle of bytes cannot keep
        the connection open.
        """
        self._progress += size
        if self._progress >= PROGRESS_SIZE:
            self.reset_idle_time(now)
        self._has_partial_read = True

    def check_holdup(self) -> bool:
        """Returns whether a ping would be held up, by a pause or by a frame that is arriving.

        A frame counts only if more of it has arrived since the previous call.
        """
        is_held_up = self.is_paused or self._has_partial_read
        self._has_partial_read = False
        return is_held_up

    def is_idle(self, now: float, idle_secs: float) -> bool:
        """Returns whether the node has waited longer than `idle_secs` for the client's data."""
        return not self.is_paused and now - self._active_at > idle_secs
