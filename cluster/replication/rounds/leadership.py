"""Tracks which node accepts commands, and notifies the rest of the node when that changes.

Winning an election is not enough. A leader is *ready* for commands only after it has applied the
first entry of its term (rule A6 in `cluster/DESIGN.md`).
"""

from collections.abc import Callable

from cluster.replication.raft.clock import ClusterClock
from cluster.replication.raft.consensus import Consensus
from cluster.replication.raft.raft import LEADER
from cluster.replication.rounds.proposals import Proposals
from cluster.replication.state.applier import Applier


class Leadership:
    """Detects changes of leadership. The driver calls `update` after Raft has run.

    - `on_leadership`: called with true when this node may start proposing, and with false when it
      must stop.
    - `on_leader`: called with the id of the new leader, or with "" if none is known.
    - `wake`: asks the driver to run again.
    """

    # The term in which this node accepts commands, or 0.
    _leading_term: int
    # The id of the node that accepts commands, or "" if none is known.
    leader: str
    # The newest term of which this follower has seen a committed entry. Remembering it saves
    # reading the log in each round.
    _confirmed_term: int

    def __init__(
        self,
        consensus: Consensus,
        applier: Applier,
        clock: ClusterClock,
        proposals: Proposals,
        *,
        on_leadership: Callable[[bool], None],
        on_leader: Callable[[str], None],
        wake: Callable[[], None],
    ) -> None:
        self._consensus = consensus
        self._raft = consensus.raft
        self._applier = applier
        self._clock = clock
        self._proposals = proposals
        self._on_leadership = on_leadership
        self._on_leader = on_leader
        self._wake = wake
        self._leading_term = 0
        self.leader = ""
        self._confirmed_term = 0

    def update(self) -> None:
        """Calls `on_leadership` and `on_leader` if the leadership has changed.

        Terms are compared, because a node can lose and regain leadership between two calls.
        """
        leading_term = self._raft.term if self._raft.is_leader else 0
        if leading_term != self._leading_term:
            if self._leading_term:
                self._leading_term = 0
                self._clock.ends()
                self._proposals.answer_unknown(
                    "this node is no longer the leader; the outcome is unknown"
                )
                self._on_leadership(False)
            if leading_term:
                self._leading_term = leading_term
                self._clock.resume(self._applier.machine.elapsed_ms, self._applier.machine.wall_ms)
                self._on_leadership(True)
                self._wake()  # for commands that waited until this node was ready
        leader = self._ready_leader()
        if leader != self.leader:
            self.leader = leader
            self._on_leader(leader)

    def _ready_leader(self) -> str:
        """Returns the id of the leader if it is ready to accept commands, or else "".

        Another node counts as ready if it was heard from recently and has committed an entry of its
        term.
        """
        raft = self._raft
        if raft.role == LEADER:
            return raft.node_id if raft.is_leader else ""
        if not self._consensus.elections.hears_leader():
            return ""
        if self._confirmed_term != raft.term:
            if raft.term_at(raft.commit_index) != raft.term:
                return ""
            self._confirmed_term = raft.term
        return raft.leader

    def end(self) -> None:
        """Notifies the node that it no longer leads and no longer knows a leader."""
        self._consensus.end()
        if self._leading_term:
            self._leading_term = 0
            self._on_leadership(False)
        if self.leader:
            self.leader = ""
            self._on_leader("")
