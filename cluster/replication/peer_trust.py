"""Which messages of a peer this node accepts (A10).

    member      everything. A peer is a member if it is in the newest known set, in a later set of
                this node's log, or if this node as leader sends it its log (it is being added or
                removed).
    named       what it tells about the cluster: the members and the feature level. A peer is named
                if it is in `raft.peers` and was never a member that left.
    non-member  its address, and its request to found a cluster. This is any other peer that proved
                itself to the port.

The newest known set is the newest committed one in this node's log, or a later one that a peer
tells whose word about the cluster is accepted. So a node that was away learns of members that its
log does not name, and of its own removal. A node without a vote also believes former members,
because they may be members again. `Membership` asks this module.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from cluster.replication.core import Core
from cluster.replication.members.voters import Voters, founders


class PeerTrust:
    """Decides from the sets of members that it knows which peers are listened to.

    `named`: the ids in `raft.peers`.
    `founding()`: the set that founded the cluster, or will found it.
    `core`: None while the data folder is closed.
    """

    def __init__(self, node_id: str, named: Iterable[str], founding: Callable[[], Voters]) -> None:
        self._node_id = node_id
        self._named = {*named} - {node_id}
        self._founding = founding
        self._told_by: dict[str, Voters] = {}  # the set that each peer told last
        # The newest set that was believed, or that an earlier core knew.
        self._told: Voters | None = None
        self._met: set[str] = set()  # nodes that were in any believed set
        self.core: Core | None = None

    # --- the newest set ---------------------------------------------------------------------------

    @property
    def known(self) -> Voters:
        """The newest committed set that this node knows."""
        committed, told = self._committed, self._told
        return committed if told is None or told.entry <= committed.entry else told

    @property
    def _committed(self) -> Voters:
        if self.core is None:
            return self._told or self._founding()
        raft = self.core.raft
        return raft.roster.at(raft.applied_index)

    def leave(self) -> None:
        """The core is closed for a while. The set that it knew is kept."""
        self._told, self.core = self.known, None

    def hear(self, peer_id: str, entry: int, members: Iterable[str]) -> None:
        """A peer tells the newest committed set that it knows."""
        told = founders(members)._replace(entry=entry)
        if told.members:
            self._told_by[peer_id] = told
            self.update()

    def forget(self, peer_id: str) -> None:
        """The connection on which the peer sent is closed."""
        self._told_by.pop(peer_id, None)

    def update(self) -> None:
        """Accepts newer sets from peers that are believed. A newer set may name peers that are then
        believed, too."""
        while news := [
            told
            for peer_id, told in self._told_by.items()
            if told.entry > self.known.entry and self.believes(peer_id)
        ]:
            self._told = max(news, key=lambda told: told.entry)
            self._met |= {*self._told.members}

    # --- which messages are accepted --------------------------------------------------------------

    def trusts(self, peer_id: str) -> bool:
        """Whether all its messages are accepted."""
        known, core = self.known, self.core
        if peer_id in known.members:
            return True
        if core is None:
            return False
        leading = core.consensus.leading
        followed = leading is not None and peer_id in leading.peers
        return followed or core.raft.roster.names(peer_id, known.entry)

    def believes(self, peer_id: str) -> bool:
        """Whether it is believed what the members and the feature level are."""
        if self.trusts(peer_id):
            return True
        named, was = peer_id in self._named, self._was_member(peer_id)
        if self._has_vote():
            return named and not was
        return named or was or self._knows_nobody()

    def _was_member(self, peer_id: str) -> bool:
        core = self.core
        was = core is not None and core.raft.roster.was_member(peer_id)
        return was or peer_id in self._met or peer_id in self._founding().members

    def _has_vote(self) -> bool:
        """Whether this node votes, as far as it knows."""
        own, known, core = self._node_id, self.known, self.core
        if core is None:
            return own in known.members
        lost = bool(core.raft.loss) and not core.raft.uncertain
        return not lost and (own in known.members or core.raft.roster.names(own, known.entry))

    def _knows_nobody(self) -> bool:
        """Whether neither its log nor `raft.peers` names another node, as with an empty disk. Then
        it can only believe the nodes that connect to it."""
        return not self._named and self.known.members.keys() <= {self._node_id}
