"""The memory that the node holds for one requester, in bytes, and the sum over all requesters.

    held = requests in flight + reserved (answers that are expected) + unread (answers on their way)

Each `ClientSession` and each `RemoteSession` has one `Account`. All accounts of a node share one
`Total`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from cluster.server.requests.quota import LARGE_REQUEST_SIZE, REQUEST_COST
from taskq.limits import DEADLINE_MS_DEFAULT
from taskq.protocol.codec import Rejected, Request

UNLIMITED = 1 << 62


class Total:
    """The sum of all accounts of a node."""

    __slots__ = ("large_size", "reserved", "size")

    def __init__(self) -> None:
        self.size = 0  # held now, without what is reserved
        self.reserved = 0  # what the answers to claims on their way through the log may take
        self.large_size = 0  # of the large requests that are started and not answered


class Account:
    """What one requester holds. `held` and `in_flight` may pass their limits by one request."""

    __slots__ = (
        "_total",
        "backlog",
        "counted",
        "held",
        "in_flight",
        "incomplete",
        "request_count_max",
        "reserved",
        "size_max",
        "unread",
        "weight",
        "weights",
    )

    def __init__(self, total: Total, size_max: int, request_count_max: int = UNLIMITED) -> None:
        self._total = total
        self.size_max = size_max  # no request is started while `held` is at least this
        self.request_count_max = request_count_max  # nor while so many are in flight
        self.backlog = Backlog()  # requests that have arrived and are not started
        self.in_flight = 0  # requests that are started and not answered
        self.held = 0
        self.reserved = 0  # the part of `held` for answers that do not exist yet
        self.unread = 0  # the part of `held` for answers that the peer has not read
        self.incomplete = 0  # bytes of a frame that has not arrived whole
        self.counted = 0  # what `Total.size` has of this account
        self.weights: dict[int, int] = {}  # by request id, of what `Admission` has started
        self.weight = 0  # their sum

    def begin(self, request: Request) -> None:
        """A request is started."""
        self.in_flight += 1
        self.held += request.size + REQUEST_COST
        if request.size > LARGE_REQUEST_SIZE:
            self._total.large_size += request.size

    def end(self, request: Request) -> None:
        """A request has ended; its answer counts apart (`add_unread`)."""
        self.in_flight -= 1
        self.held -= request.size + REQUEST_COST
        if request.size > LARGE_REQUEST_SIZE:
            self._total.large_size -= request.size

    def add_unread(self, size: int) -> None:
        """An answer of `size` bytes is on its way."""
        self.unread += size
        self.held += size

    def set_unread(self, size: int) -> None:
        """The peer has yet to read `size` bytes of answers."""
        self.held += size - self.unread
        self.unread = size

    def clear(self) -> None:
        """The connection is gone: nothing more of it is started or read."""
        self.backlog.clear()
        self.incomplete = 0
        self.set_unread(0)

    def reserve(self, size: int) -> None:
        """Expects an answer of `size` bytes. A negative size takes that back."""
        self.reserved += size
        self.held += size
        self._total.reserved += size

    def held_bytes(self) -> int:
        """Bytes that are in memory now: without what is reserved, with what has not started."""
        return self.held - self.reserved + self.incomplete + self.backlog.size

    def update(self) -> None:
        """Brings the total up to date with this account."""
        size = self.held - self.reserved + self.incomplete + self.backlog.size
        self._total.size += size - self.counted
        self.counted = size


class Backlog:
    """Requests of one connection that have arrived and could not be started yet, in order.

    It stays small: when a request cannot be started, the session stops reading. `arrival` is that
    of the oldest request, in loop time. `size` is in bytes.
    """

    __slots__ = ("_requests", "arrival", "size")

    def __init__(self) -> None:
        self._requests: deque[Request | Rejected] = deque()
        self.arrival = 0.0
        self.size = 0

    def __len__(self) -> int:
        return len(self._requests)

    def append(self, requests: Sequence[Request | Rejected], arrival: float) -> None:
        """Adds requests that have just arrived, behind the others."""
        if not self._requests:
            self.arrival = arrival
        self._requests.extend(requests)
        self.size += sum(map(_cost, requests))

    def put_back(self, requests: Sequence[Request | Rejected], arrival: float) -> None:
        """Adds requests that could not be started, in front of the others."""
        self.arrival = arrival
        self._requests.extendleft(reversed(requests))
        self.size += sum(map(_cost, requests))

    def take(self, now: float) -> tuple[list[Request], list[Request | Rejected]]:
        """Takes out all: (requests whose deadline has passed, the others)."""
        waited_ms = (now - self.arrival) * 1000
        late: list[Request] = []
        fresh: list[Request | Rejected] = []
        for request in self._requests:
            if isinstance(request, Request) and waited_ms > _timeout_ms(request):
                late.append(request)
            else:
                fresh.append(request)
        self.clear()
        return late, fresh

    def clear(self) -> None:
        """Drops all requests."""
        self._requests.clear()
        self.size = 0


def _timeout_ms(request: Request) -> int:
    return request.deadline_ms or DEADLINE_MS_DEFAULT


def _cost(request: Request | Rejected) -> int:
    return REQUEST_COST + (request.size if isinstance(request, Request) else 0)
