"""The memory that the node holds for one requester, in bytes, and the sum over all requesters.

    held = requests in flight + reserved (answers that are expected) + unread (answers on their way)

Each `ClientSession` and each `RemoteSession` has one `Account`. All accounts of a node share one
`Total`.
"""

from __future__ import annotations

from cluster.server.requests.backlog import Backlog
from cluster.server.requests.quota import REQUEST_COST
from taskq.protocol.codec import Request

UNLIMITED = 1 << 62


class Total:
    """The sum of all accounts of a node."""

    __slots__ = ("reserved", "size")

    def __init__(self) -> None:
        self.size = 0  # held now, without what is reserved
        self.reserved = 0  # what the answers to claims on their way through the log may take


class Account:
    """See the module. `held` and `in_flight` may pass their limits by one request."""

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

    def end(self, request: Request) -> None:
        """A request has ended; its answer counts apart (`add_unread`)."""
        self.in_flight -= 1
        self.held -= request.size + REQUEST_COST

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
