"""Tracks how much memory the node uses for each session, and for all sessions together.

A session serves either a client or another node that forwards requests. Each session has one
`Account`, and all accounts of a node share one `Total`. Sizes are in bytes.
"""

from collections import deque
from collections.abc import Sequence
from typing import Any

from cluster.server.requests.quota import LARGE_REQUEST_SIZE, REQUEST_COST
from taskq.limits import DEADLINE_MS_DEFAULT, FRAME_SIZE_MAX
from taskq.protocol.codec import Rejected, Request
from taskq.registry import Role

UNLIMITED = 1 << 62

_PRODUCER = Role.PRODUCER


class Total:
    """The sum of all accounts of a node. `connection_size_max` is the limit of one connection."""

    __slots__ = (
        "connection_size_max",
        "large_size",
        "overdrawn",
        "producer_size",
        "reserved",
        "size",
    )

    def __init__(self, connection_size_max: int) -> None:
        self.connection_size_max = connection_size_max
        # The accounts whose requests take more than `connection_size_max`, and by how much.
        self.overdrawn: dict[Account, int] = {}
        self.size = 0  # bytes in memory now, excluding reservations
        self.reserved = 0  # bytes reserved for future answers that hand tasks to workers
        self.large_size = 0  # bytes of the large requests in progress
        self.producer_size = 0  # bytes of the producers' requests in progress, such as submits

    def limited_size(self) -> int:
        """Returns the part of `size` that counts against the node's limit.

        The requests of one connection may exceed its limit by a frame, which is not counted.
        Otherwise a request above the node's limit would stop the node from reading the rest of it.
        """
        if not self.overdrawn:
            return self.size
        return self.size - min(max(self.overdrawn.values()), FRAME_SIZE_MAX)


class Account:
    """The memory use of one session.

    The limits are checked before a request starts, so the last request may take `held` above
    `size_max`.
    """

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
        "weights",
    )

    def __init__(self, total: Total, size_max: int, request_count_max: int = UNLIMITED) -> None:
        self._total = total
        self.size_max = size_max  # no request is started while `held` is at least this
        self.request_count_max = request_count_max  # the upper limit of `in_flight`
        self.backlog = Backlog()  # requests that have arrived and are not started
        self.in_flight = 0  # requests that are started and not answered
        self.held = 0  # bytes of the requests in flight, plus `reserved` and `unread`
        self.reserved = 0  # the part of `held` for answers that do not exist yet
        self.unread = 0  # the part of `held` for answers that the peer has not read
        self.incomplete = 0  # bytes of a partly received frame
        self.counted = 0  # this account's share of `Total.size`, as of the last `update`
        # The pool and the weight of each command in flight, by request id. See `admission.py`.
        self.weights: dict[int, tuple[Any, int]] = {}

    def begin(self, request: Request) -> None:
        """Charges the account for a request that is being started."""
        self.in_flight += 1
        self.held += request.size + REQUEST_COST
        if request.size > LARGE_REQUEST_SIZE:
            self._total.large_size += request.size
        if request.message.role is _PRODUCER:
            self._total.producer_size += request.size

    def end(self, request: Request) -> None:
        """Releases the charge for a request. `add_unread` counts its answer separately."""
        self.in_flight -= 1
        self.held -= request.size + REQUEST_COST
        if request.size > LARGE_REQUEST_SIZE:
            self._total.large_size -= request.size
        if request.message.role is _PRODUCER:
            self._total.producer_size -= request.size

    def add_unread(self, size: int) -> None:
        """Charges the account for an answer of `size` bytes that is being sent."""
        self.unread += size
        self.held += size

    def set_unread(self, size: int) -> None:
        """Records that the peer has yet to read `size` bytes of answers."""
        self.held += size - self.unread
        self.unread = size

    def clear(self) -> None:
        """Releases the backlog, the partial frame and the unread answers of a closed connection."""
        self.backlog.clear()
        self.incomplete = 0
        self.set_unread(0)

    def reserve(self, size: int) -> None:
        """Reserves `size` bytes for an expected answer. A negative size releases a reservation."""
        self.reserved += size
        self.held += size
        self._total.reserved += size

    def held_bytes(self) -> int:
        """Returns the bytes in memory now, including the backlog and excluding reservations."""
        return self.held - self.reserved + self.incomplete + self.backlog.size

    def update(self) -> None:
        """Brings the total up to date with this account."""
        size = self.held - self.reserved + self.incomplete + self.backlog.size
        total = self._total
        total.size += size - self.counted
        excess = size - self.unread - total.connection_size_max
        if excess > 0:
            total.overdrawn[self] = excess
        elif total.overdrawn:
            total.overdrawn.pop(self, None)
        self.counted = size


class Backlog:
    """The requests of one connection that have arrived but could not be started yet, in order.

    The backlog stays small, because the session stops reading when it cannot start a request.
    """

    __slots__ = ("_requests", "arrival", "size")

    def __init__(self) -> None:
        self._requests: deque[Request | Rejected] = deque()
        self.arrival = 0.0  # when the oldest request arrived, in event loop time
        self.size = 0  # the bytes charged for all requests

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
        """Empties the backlog. Returns the requests that are past their deadline, and the rest.

        All requests count as having arrived together with the oldest.
        """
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
    """Returns the bytes that are charged for a request in the backlog."""
    if isinstance(request, Request):
        return REQUEST_COST + request.size
    return REQUEST_COST
