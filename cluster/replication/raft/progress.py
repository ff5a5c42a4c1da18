"""Tracks what a Raft leader knows about one peer's log, and what it has sent.

A peer is in one of three stages:

- PROBE: the leader sends one *append* (a message with entries) at a time, to find where the two
  logs match. Such an append is called a *probe*.
- REPLICATE: the peer has accepted a probe, so the leader streams entries, sending each once. A
  rejection or a lost connection returns the peer to PROBE.
- SNAPSHOT: the log no longer has the entries that the peer needs, so the peer receives the whole
  state (rule A11).

See rule A3 in `cluster/DESIGN.md`.
"""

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
        "_goal",
        "_probe_round",
        "_sent_round",
        "applied",
        "caught_up_at",
        "clear_index",
        "connected",
        "disk",
        "flag",
        "heard_at",
        "in_flight",
        "in_flight_size",
        "loss",
        "match",
        "next_index",
        "probe_prev",
        "round",
        "sent_count",
        "stage",
        "told_commit",
        "wall_ms",
    )

    def __init__(self, next_index: int, now: float, *, connected: bool) -> None:
        # --- Entries ---
        self.stage = Stage.PROBE
        # The next entry to send.
        self.next_index = next_index
        # The peer holds the leader's entries up to this index on disk.
        self.match = 0
        # The index just before the entries of the probe in flight, or None without such a probe.
        self.probe_prev: int | None = None
        # Appends without an acknowledgement: (last index, bytes).
        self.in_flight: deque[tuple[int, int]] = deque()
        self.in_flight_size = 0
        # How many entries were ever handed to the peer's connection.
        self.sent_count = 0
        self.connected = connected
        # --- Heartbeats ---
        # The number of the last heartbeat that the peer answered.
        self.round = 0
        # The number of the last heartbeat that was sent.
        self._sent_round = 0
        # The number of the first heartbeat after probing began. Earlier replies are outdated.
        self._probe_round = 0
        # When any message of the peer arrived last.
        self.heard_at = now
        # The peer has applied everything that was committed before this time.
        self.caught_up_at = now
        # (commit index, time at which it was noted). Once the peer has applied that index,
        # `caught_up_at` advances to that time.
        self._goal = (0, now)
        # --- Data loss (rule A8) ---
        # A node that loses entries stores a random number, its *flag*, until it has caught up.
        # This is the flag in the peer's last reply.
        self.flag = 0
        # The disk from which that reply came, or "" before the first reply.
        self.disk = ""
        # Identifies the loss that keeps the peer from voting, or 0. See `Roster.loss_of`.
        self.loss = 0
        # The index of the entry that the peer must have before it may clear its flag.
        self.clear_index = 0
        # --- Reports to and from the peer ---
        # The index of the last entry that the peer has applied.
        self.applied = 0
        # The commit index that the peer was last told.
        self.told_commit = 0
        # The system time that the peer last reported.
        self.wall_ms: int | None = None

    def may_send(self, last_index: int) -> bool:
        """Returns whether an append may be sent now.

        `last_index` is the end of the leader's log.
        """
        if not self.connected or self.stage is Stage.SNAPSHOT:
            return False
        if self.stage is Stage.PROBE:  # a probe is sent even if it has no entries
            return self.probe_prev is None
        return self.next_index <= last_index and self.in_flight_size < IN_FLIGHT_SIZE_MAX

    @property
    def sent_index(self) -> int:
        """The index of the last entry that was sent since probing began, or 0 if there is none."""
        awaits_probe = self.stage is Stage.PROBE and self.probe_prev is None
        if awaits_probe or self.stage is Stage.SNAPSHOT:
            return 0
        return self.next_index - 1

    def sent(self, last_index: int, size: int) -> None:
        """Records that the entries up to `last_index` were sent, with `size` bytes in total."""
        if self.stage is Stage.PROBE:
            self.probe_prev = self.next_index - 1
        self.sent_count += last_index + 1 - self.next_index
        self.next_index = last_index + 1
        self.in_flight.append((last_index, size))
        self.in_flight_size += size

    def acknowledged(self, match: int) -> bool:
        """Records that the peer has stored the log up to `match`. Returns whether that is new."""
        if self.stage is Stage.PROBE and self.probe_prev is not None and match >= self.probe_prev:
            self.stage = Stage.REPLICATE
            self.probe_prev = None
        # Drop the appends that are now acknowledged. Each is (last index, bytes).
        while self.in_flight and self.in_flight[0][0] <= match:
            _last_index, size = self.in_flight.popleft()
            self.in_flight_size -= size
        if match <= self.match:
            return False
        self.match = match
        # An acknowledgement never lowers `next_index`, because later entries may be in flight.
        self.next_index = max(self.next_index, match + 1)
        return True

    def update_caught_up_at(self, commit_index: int, now: float) -> None:
        """Updates `caught_up_at` after `applied` has changed. `commit_index` is the leader's."""
        index, moment = self._goal
        if self.applied >= index:
            self.caught_up_at = moment
            self._goal = (commit_index, now)

    def rejected(self, prev_index: int, hint: int) -> None:
        """Probes further back, because the peer has rejected an append.

        - `prev_index`: the index just before the rejected entries.
        - `hint`: the peer's guess at the last index where the logs match.

        The rejection is ignored if it concerns acknowledged entries or an abandoned probe.
        """
        if prev_index <= self.match or self.stage is Stage.SNAPSHOT:
            return
        if self.stage is Stage.PROBE and prev_index != self.probe_prev:
            return
        # The logs differ at `prev_index`, so they match at most up to `prev_index - 1`. The probe
        # starts one entry after the presumed match.
        self.probe(min(hint, prev_index - 1) + 1)

    def asked(self, number: int) -> None:
        """Records the number of a heartbeat that was sent."""
        self._sent_round = number

    def missed(self, sent: int, verified: int, last: int, *, answers: int) -> None:
        """Probes again if a heartbeat reply shows that the peer has missed entries.

        - `sent`: the last entry that was sent before the heartbeat.
        - `verified`: the index up to which the peer knows that its log matches.
        - `last`: the end of the peer's log.
        - `answers`: the number of the heartbeat that the reply answers.

        If `verified` is below `sent`, either an append was lost, or the peer has reopened its data
        folder and forgotten what it had verified. A new probe repairs both cases.
        """
        if verified >= sent or self.stage is Stage.SNAPSHOT:
            return
        if answers < self._probe_round or sent >= self.next_index:
            return  # the reply is outdated, because probing has restarted since
        current_prev_index = self.next_index - 1 if self.probe_prev is None else self.probe_prev
        # Continue after the verified entries. If `verified` is 0, continue from the current
        # position or from the end of the peer's log, whichever comes first.
        prev_index = verified or min(current_prev_index, last)
        self.probe(prev_index + 1)

    def lost(self) -> None:
        """Probes again, because the appends in flight may have been lost."""
        if self.stage is Stage.SNAPSHOT:
            return
        if self.match:
            self.probe(self.match + 1)
        elif self.probe_prev is not None:
            self.probe(self.probe_prev + 1)  # repeat the probe that was in flight
        else:
            self.probe(self.next_index)

    def probe(self, next_index: int) -> None:
        """Restarts the search for the last matching entry, beginning at `next_index`."""
        self.stage = Stage.PROBE
        # Entry 1 is the same in all logs, so it is never sent.
        self.next_index = max(next_index, self.match + 1, 2)
        self.probe_prev = None
        self._probe_round = self._sent_round + 1
        self.in_flight.clear()
        self.in_flight_size = 0

    def forget(self, next_index: int) -> None:
        """Discards the peer's acknowledgements and probes again, because it has lost entries."""
        self.match = 0
        self.probe(next_index)
