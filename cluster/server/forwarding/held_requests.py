"""Requests of clients that wait on this node until they can be sent to the leader, in order.

Most wait for one round of the loop. A clock watches the deadlines of those that wait longer.
"""

from __future__ import annotations

import asyncio
from collections import deque

from cluster.server.forwarding.forward_stream import Forwarded
from cluster.server.waiting.wait_clock import WaitClock

# Ended requests are removed from the queue only if there are more than this.
PRUNE_COUNT = 64


class HeldRequests:
    """See the module. `Stream.send` takes requests from the left of `queue`. `clock` watches at
    most `count_max` of them."""

    def __init__(self, loop: asyncio.AbstractEventLoop, count_max: int) -> None:
        self.clock = WaitClock(loop, count_max)
        self.queue: deque[Forwarded] = deque()
        self._ended_count = 0  # since the queue was last cleaned

    def __len__(self) -> int:
        return len(self.queue)

    @property
    def full(self) -> bool:
        """Whether no more can wait."""
        return self.clock.full

    def add(self, one: Forwarded) -> None:
        """The request waits from now on."""
        one.session.forwarded.add(one)
        self.queue.append(one)

    def end(self, one: Forwarded) -> None:
        """The request waits no more. The caller answers it or carries it out."""
        self._ended_count += 1
        self.clock.remove(one)
        one.session.forwarded.discard(one)

    def watch(self) -> None:
        """Called at the end of a round: requests that are still here are watched from now on. All
        in front of a watched one are watched already."""
        for one in reversed(self.queue):
            if one.timed:
                break
            if not one.answered:
                self.clock.add(one)

    def take_next(self) -> Forwarded | None:
        """Takes out the request that has waited longest. None if there is none."""
        while self.queue:
            one = self.queue.popleft()
            if not one.answered:
                self.end(one)
                return one
        return None

    def take_remote(self) -> list[Forwarded]:
        """Takes out the requests of other nodes."""
        found = [one for one in self.queue if one.session.remote and not one.answered]
        for one in found:
            self.end(one)
        self.prune()
        return found

    def prune(self) -> None:
        """Removes requests that have ended: there may be no leader for long."""
        queue = self.queue
        while queue and queue[0].answered:
            queue.popleft()
        if 2 * self._ended_count > len(queue) + PRUNE_COUNT:
            self._ended_count = 0
            left = [one for one in queue if not one.answered]
            queue.clear()
            queue.extend(left)

    def stop(self) -> None:
        """Cancels all timers."""
        self.clock.stop()
