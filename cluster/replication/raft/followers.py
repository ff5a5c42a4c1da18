"""Tracks the nodes to which a Raft leader sends its log.

These are the other members, and two kinds of nodes without a vote:

- A *learner* is being added, or was removed but still serves clients for a grace period.
- A *leaving* node was removed, but may not know that yet. It receives the log until it has applied
  its removal, or is disconnected.

See rule A10 in `cluster/DESIGN.md`.
"""

from collections.abc import Callable, Iterable

from cluster.replication.raft.progress import Progress
from cluster.replication.raft.raft import Raft


class Followers:
    """Keeps a `Progress` record in `peers` for each node that receives the log.

    It exists only while this node leads.

    - `learners`: returns the ids of the current learners.
    - `connected`: the ids of the peers that are connected at the start.
    """

    def __init__(
        self,
        raft: Raft,
        learners: Callable[[], Iterable[str]],
        connected: Iterable[str],
        now: float,
    ) -> None:
        self._raft = raft
        self._learners = learners
        self._connected = set(connected)
        # The version of the member list that `peers` reflects.
        self._roster_number = raft.roster.number
        self._leaving: dict[str, int] = {}  # node id -> index of the entry that removed the node
        # Sending starts at `noop_index`, the first entry of this leader's term.
        self.peers = {
            peer_id: self._new_progress(raft.noop_index, peer_id, now) for peer_id in raft.others
        }

    def _new_progress(self, next_index: int, peer_id: str, now: float) -> Progress:
        return Progress(next_index, now, connected=peer_id in self._connected)

    def follow(self, now: float) -> list[str]:
        """Updates `peers` to match the current membership. Returns the ids that were dropped."""
        raft = self._raft
        if raft.roster.number != self._roster_number:
            # The member list has changed. Every peer that is not in the new list is leaving.
            self._roster_number = raft.roster.number
            index = raft.roster.newest.entry
            self._leaving |= {
                peer_id: index for peer_id in self.peers if peer_id not in raft.others
            }
        departed = [
            peer_id for peer_id, index in self._leaving.items() if self._has_left(peer_id, index)
        ]
        for peer_id in departed:
            del self._leaving[peer_id]
        wanted = {*raft.others, *self._learners(), *self._leaving}
        if wanted == self.peers.keys():
            return []
        dropped = sorted(set(self.peers) - wanted)
        for peer_id in dropped:
            del self.peers[peer_id]
        for peer_id in sorted(wanted - set(self.peers)):
            self.peers[peer_id] = self._new_progress(raft.last_index, peer_id, now)
        return dropped

    def _has_left(self, peer_id: str, removal_index: int) -> bool:
        """Returns whether a node can be dropped from `_leaving`."""
        peer = self.peers[peer_id]
        raft = self._raft
        if peer_id in raft.others or not peer.connected:
            return True  # the node was added again, or is disconnected
        return raft.commit_index >= removal_index and peer.applied >= removal_index

    def link_up(self, peer_id: str) -> None:
        """Marks a peer as connected. Entries sent on an earlier connection may have been lost."""
        self._connected.add(peer_id)
        peer = self.peers.get(peer_id)
        if peer is not None:
            peer.lost()
            peer.connected = True

    def link_down(self, peer_id: str) -> None:
        """Marks a peer as disconnected. Entries that were in flight may have been lost."""
        self._connected.discard(peer_id)
        peer = self.peers.get(peer_id)
        if peer is not None:
            peer.connected = False
            peer.lost()
