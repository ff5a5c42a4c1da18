"""Counts a node's connections and requests. The metrics page reads these counters."""

from bisect import bisect_left

# Upper bounds in seconds of the buckets of request latency.
LATENCY_BOUNDS = (
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    30.0,
)


class Counters:
    """The totals of all sessions since the node started."""

    __slots__ = (
        "accepted",
        "answered",
        "bytes_in",
        "bytes_out",
        "dropped",
        "forwarded",
        "forwarded_lost",
        "latencies",
        "latency_sum",
        "pushed",
        "refused",
        "turned_away",
        "unauthenticated",
    )

    def __init__(self) -> None:
        self.answered = [0] * 256  # successful requests, indexed by the one-byte message code
        # Refused requests by (message code, error code). An invalid request has message code 0.
        self.refused: dict[tuple[int, str], int] = {}
        self.bytes_in = 0
        self.bytes_out = 0
        self.accepted = 0  # connections that were accepted
        self.turned_away = 0  # connections that were refused at a connection limit
        self.unauthenticated: dict[str, int] = {}  # connections without a valid key, by reason
        self.dropped: dict[str, int] = {}  # connections that the node closed, by reason
        self.pushed = 0  # messages that were sent without a request
        self.forwarded = 0  # requests that were forwarded to the leader
        self.forwarded_lost = 0  # forwarded commands whose answer was lost
        # The requests in each latency bucket. The extra bucket is for those above the last bound.
        self.latencies = [0] * (len(LATENCY_BOUNDS) + 1)
        self.latency_sum = 0.0  # in seconds

    def refuse(self, code: int, error: str) -> None:
        """Counts a refused request."""
        key = (code, error)
        self.refused[key] = self.refused.get(key, 0) + 1

    def count_unauthenticated(self, reason: str) -> None:
        """Counts a client that had no valid API key."""
        self.unauthenticated[reason] = self.unauthenticated.get(reason, 0) + 1

    def drop(self, reason: str) -> None:
        """Counts a connection that the node closed."""
        self.dropped[reason] = self.dropped.get(reason, 0) + 1

    def observe(self, seconds: float, count: int) -> None:
        """Records a latency of `seconds` for each of `count` requests."""
        self.latencies[bisect_left(LATENCY_BOUNDS, seconds)] += count
        self.latency_sum += seconds * count
