"""Decides when the driver may run a short round, and to which members such a round sends.

A *whole* round checks timers, members and leadership. A *short* round skips these checks, which is
safe while the cluster is *steady*: it has a leader, and its members exchange only entries,
heartbeats and replies. `driver.py` has the details.
"""

import asyncio

from cluster.replication.raft.consensus import Consensus
from cluster.replication.raft.leading import Leading
from cluster.replication.rounds.proposals import SMALL_SIZE
from cluster.replication.rounds.timer import RoundTimer

# After a short round, a whole round follows within this time.
SHORT_ROUNDS_SECS = 0.05


class ShortRounds:
    """Tracks the series of short rounds since the last whole round."""

    # Whether the cluster has been steady since the last whole round.
    _is_steady: bool
    # The version of the member list at the last whole round. A different version shows that a
    # received entry has changed the members, which requires a whole round.
    _roster_number: int
    # Whether a short round has set the timer for the next whole round.
    _is_whole_round_armed: bool
    # Whether an entry was sent to all members since the last whole round.
    _has_sent_to_all: bool
    # Whether a heartbeat for reads was sent to all members since the last whole round.
    _has_asked_all: bool

    def __init__(self, consensus: Consensus, timer: RoundTimer) -> None:
        self._consensus = consensus
        self._raft = consensus.raft
        self._journal = self._raft.journal
        self._timer = timer
        self._loop = asyncio.get_running_loop()
        self._is_steady = False
        self._roster_number = 0
        self._is_whole_round_armed = False
        self._has_sent_to_all = False
        self._has_asked_all = False

    def are_allowed(self) -> bool:
        """Returns whether this round may skip the checks of timers, members and leadership."""
        if not self._is_steady or self._raft.roster.number != self._roster_number:
            return False
        # A follower applies entries only in whole rounds. That work can wait if a whole round is
        # already scheduled, if new entries must be flushed first, or if there is nothing to apply.
        return self._is_whole_round_armed or self._journal.dirty or not self._raft.behind

    def interrupt(self) -> None:
        """Makes the next round a whole round."""
        self._is_steady = False

    def begin_whole_round(self) -> None:
        """Forgets the previous series of short rounds."""
        self._is_steady = True  # unless `interrupt` is called during the round
        self._is_whole_round_armed = False
        self._has_sent_to_all = False
        self._has_asked_all = False

    def end_whole_round(self, *, has_leader: bool) -> None:
        """Allows short rounds from now on if the cluster is steady."""
        self._roster_number = self._raft.roster.number
        self._is_steady = self._is_steady and has_leader and self._consensus.is_steady()

    def begin_short_round(self) -> None:
        """Ensures that a whole round follows within `SHORT_ROUNDS_SECS`."""
        if not self._is_whole_round_armed:
            self._is_whole_round_armed = True
            self._timer.fire_by(self._loop.time() + SHORT_ROUNDS_SECS)

    def send_entries(self, leading: Leading) -> None:
        """Sends a leader's new entries to the members.

        The first entry after a whole round goes to all members, and their replies show which are
        fastest. Further small entries go only to the fastest majority. The other members receive
        them together in the next whole round, which saves them most disk syncs.
        """
        if self._has_sent_to_all and self._journal.pending_size <= SMALL_SIZE:
            leading.send_to_majority()
        else:
            self._has_sent_to_all = True
            leading.send_appends()

    def confirm_reads(self, leading: Leading) -> None:
        """Sends the heartbeat that waiting reads need to confirm that this node still leads.

        The first such heartbeat after a whole round goes to all members. Further heartbeats go only
        to the fastest majority.
        """
        if self._has_asked_all:
            leading.beat_majority()
        else:
            self._has_asked_all = True
            leading.beat(self._loop.time())
