"""Tracks the requests that a `Connection` has sent, and that the node has not answered yet.

A call is one command of the program. A long poll is a request that the node holds ("parks") until
there is something to return. All other requests are urgent.
"""

from taskq.client.calls.call import Call
from taskq.limits import KIB

# A frame of this size counts as large. On a slow network, it delays the frames behind it.
LARGE_SIZE = 256 * KIB


class InFlight:
    """The unanswered requests of one connection."""

    def __init__(self) -> None:
        # Maps each request's id to its calls. A batch has several calls. The list is empty for a
        # ping, and for a request that withdraws a long poll.
        self.requests: dict[int, list[Call]] = {}
        self.count_max = 1  # No calls are sent while this many requests are in flight.
        self.parked_count = 0  # The number of long polls.
        self.large_ids: set[int] = set()  # The ids of the large requests.

    def has_urgent(self) -> bool:
        """Returns whether any urgent request is in flight."""
        return len(self.requests) > self.parked_count

    def calls(self) -> list[Call]:
        """Returns the calls of all requests."""
        return [call for batch in self.requests.values() for call in batch]

    def take_calls(self) -> list[Call]:
        """Forgets all requests, and returns their calls."""
        calls = self.calls()
        self.requests.clear()
        self.large_ids.clear()
        return calls

    def is_awaited(self, *, counts_long_polls: bool) -> bool:
        """Returns whether any call still waits for its reply.

        Long polls are included only if `counts_long_polls` is true.
        """
        for calls in self.requests.values():
            for call in calls:
                if not call.future.done() and (counts_long_polls or not call.is_long_poll):
                    return True
        return False

    def awaited_size(self) -> int:
        """Returns the total size of the requests for whose replies a call still waits."""
        size = 0
        for calls in self.requests.values():
            if not all(call.future.done() for call in calls):
                size += calls[0].frame_size
        return size

    def has_resent_call(self) -> bool:
        """Returns whether a waiting call has already lost the answer to an earlier attempt."""
        return any(call.unknown and not call.future.done() for call in self.calls())
