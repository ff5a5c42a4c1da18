"""What a leader knows about one peer's log, and what it has sent to that peer (A3). Pure.

PROBE --the peer agrees--> REPLICATE        one append at a time, to find where the logs agree;
  ^                            |            then as many as fit, each entry once
  +--rejected, link lost-------+
  +--> SNAPSHOT                             the log does not reach back far enough (A11)
"""

from __future__ import annotations

import enum
from collections import deque

from taskq.limits import MIB

# The most bytes that may be sent and not acknowledged. One append is always allowed.
IN_FLIGHT_SIZE_MAX = 16 * MIB


class Stage(enum.Enum):
    """How the leader sends to a peer: one probe at a time, a stream of entries, or a snapshot."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """The leader's view of one peer, from which it decides what to send next.

    Times are those of the loop's clock, in seconds.
    """

    __slots__ = (
        "_asked",
        "_goal",
        "_since",
        "applied",
        "connected",
        "flag",
        "heard_at",
        "in_flight",
        "in_flight_size",
        "level_at",
        "loss",
        "match",
        "named",
        "next_index",
        "probe_prev",
        "round",
        "sent_count",
        "stage",
        "told_commit",
        "wall_ms",
    )

    def __init__(self, next_index: int, now: float, *, connected: bool) -> None:
        self.stage = Stage.PROBE
        # The next entry to send.
        self.next_index = next_index
        # The peer holds the leader's entries up to this index on disk.
        self.match = 0
        # In PROBE: the index before the one append that is on its way. None: no append is.
        self.probe_prev: int | None = None
        # Appends without an acknowledgement: (last index, bytes).
        self.in_flight: deque[tuple[int, int]] = deque()
        self.in_flight_size = 0
        # How many entries were ever handed to the peer's connection.
        self.sent_count = 0
        self.connected = connected
        # The last heartbeat that the peer answered.
        self.round = 0
        # The last heartbeat that was sent.
        self._asked = 0
        # The first heartbeat after the last probe began. Answers to earlier ones say nothing about
        # what was sent since.
        self._since = 0
        # When any message of the peer arrived last.
        self.heard_at = now
        # The peer has applied every entry that was committed at this time.
        self.level_at = now
        # A commit index, and when it was reached.
        self._goal = (0, now)
        # The flag in the peer's last answer, and the loss that it meant then; 0 for none (A8).
        self.flag = 0
        self.loss = 0
        # The peer may clear that flag when it holds this entry (A8).
        self.named = 0
        # Index of the last entry that the peer has applied.
        self.applied = 0
        # The commit index that the peer was last told.
        self.told_commit = 0
        # The peer's wall clock, as it last told it.
        self.wall_ms: int | None = None

    def may_send(self, last_index: int) -> bool:
        """Whether an append may go out now, to a log that ends at `last_index`."""
        if not self.connected or self.stage is Stage.SNAPSHOT:
            return False
        if self.stage is Stage.PROBE:  # an empty one, too: to see that the logs agree
            return self.probe_prev is None
        return self.next_index <= last_index and self.in_flight_size < IN_FLIGHT_SIZE_MAX

    @property
    def sent_index(self) -> int:
        """The last entry that was sent since the logs were last compared; 0 if none was. A peer
        that has verified less has missed some of it."""
        waits = self.stage is Stage.PROBE and self.probe_prev is None
        return 0 if waits or self.stage is Stage.SNAPSHOT else self.next_index - 1

    def sent(self, last_index: int, size: int) -> None:
        """Entries up to `last_index` are on their way."""
        if self.stage is Stage.PROBE:
            self.probe_prev = self.next_index - 1
        self.sent_count += last_index + 1 - self.next_index
        self.next_index = last_index + 1
        self.in_flight.append((last_index, size))
        self.in_flight_size += size

    def acknowledged(self, match: int) -> bool:
        """The peer's disk agrees with the leader's log up to `match`. Returns whether that is more
        than before."""
        if self.stage is Stage.PROBE and self.probe_prev is not None and match >= self.probe_prev:
            self.stage = Stage.REPLICATE
            self.probe_prev = None
        while self.in_flight and self.in_flight[0][0] <= match:
            self.in_flight_size -= self.in_flight.popleft()[1]
        if match <= self.match:
            return False
        self.match = match
        # A3: never back on success.
        self.next_index = max(self.next_index, match + 1)
        return True

    def keeps_up(self, commit_index: int, now: float) -> None:
        """The peer told which entries it has applied. `commit_index` is the leader's."""
        index, moment = self._goal
        if self.applied >= index:
            self.level_at = moment
            self._goal = (commit_index, now)

    def rejected(self, prev_index: int, hint: int) -> None:
        """The append after `prev_index` did not fit. Acknowledged entries are never sent again. A
        late answer to an append that was given up is ignored (A3)."""
        if prev_index <= self.match or self.stage is Stage.SNAPSHOT:
            return
        if self.stage is Stage.PROBE and prev_index != self.probe_prev:
            return
        self.probe(min(hint, prev_index - 1) + 1)

    def asked(self, number: int) -> None:
        """A heartbeat goes out."""
        self._asked = number

    def missed(self, sent: int, verified: int, last: int, *, answers: int) -> None:
        """The peer answered heartbeat number `answers`, which was sent after the append up to
        `sent`. It agrees only up to `verified`, and its log ends at `last`. So the append was lost,
        unless it was sent again since, or the peer has reopened its folder. What it acknowledged
        earlier is no proof: it applies only what it has verified since."""
        if verified >= sent or self.stage is Stage.SNAPSHOT:
            return
        if answers < self._since or sent >= self.next_index:
            return
        start = self.next_index - 1 if self.probe_prev is None else self.probe_prev
        self.probe((verified or min(start, last)) + 1)

    def lost(self) -> None:
        """Appends on their way may be lost."""
        if self.stage is Stage.SNAPSHOT:
            return
        start = self.next_index if self.probe_prev is None else self.probe_prev + 1
        self.probe(self.match + 1 if self.match else start)

    def probe(self, next_index: int) -> None:
        """Starts again to find the last entry in which the logs agree. Entry 1 is the same in all
        logs."""
        self.stage = Stage.PROBE
        self.next_index = max(next_index, self.match + 1, 2)
        self.probe_prev = None
        self._since = self._asked + 1
        self.in_flight.clear()
        self.in_flight_size = 0

    def forget(self, next_index: int) -> None:
        """The peer lost its log (A8): its acknowledgements do not count any more."""
        self.match = 0
        self.probe(next_index)
