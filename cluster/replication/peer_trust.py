"""Decides which messages this node accepts from an authenticated peer.

There are three degrees of trust:

- A *trusted* peer may send anything. A peer is trusted if it is in the newest committed member list
  that this node knows, or in any later list in this node's log. A leader also trusts the nodes that
  it is adding or removing.
- A *believed* peer may report the cluster's members and feature level (its data format version). A
  peer is believed if it is trusted, or if the setting `raft.peers` lists it and it was not removed.
- Any other peer may only report its address and ask to found a cluster.

This node learns of committed member lists from its own log and from believed peers. That is how a
node that was offline learns of new members, or of its own removal. A node without a vote also
believes former members, because they may have been added again.

See rule A10 in `cluster/DESIGN.md`.
"""

from collections.abc import Callable, Iterable

from cluster.replication.core import Core
from cluster.replication.members.voters import Voters


class PeerTrust:
    """Tracks the newest known member list, and derives each peer's degree of trust from it.

    - `named`: the node ids in `raft.peers`.
    - `founding`: returns the members that founded the cluster, or are about to.
    """

    def __init__(self, node_id: str, named: Iterable[str], founding: Callable[[], Voters]) -> None:
        self._node_id = node_id
        self._configured = {*named} - {node_id}
        self._founding = founding
        self._reported_by: dict[str, Voters] = {}  # the member list that each peer last reported
        # The newest list that a believed peer reported, or that was known when the folder closed.
        self._reported: Voters | None = None
        # The nodes in all lists that were accepted from peers.
        self._reported_members: set[str] = set()
        self.core: Core | None = None  # None while the data folder is closed

    # --- the newest set ---------------------------------------------------------------------------

    @property
    def known(self) -> Voters:
        """The newest committed member list that this node knows."""
        committed = self._committed
        reported = self._reported
        if reported is None or reported.entry <= committed.entry:
            return committed
        return reported

    @property
    def _committed(self) -> Voters:
        if self.core is None:
            return self._reported or self._founding()
        raft = self.core.raft
        return raft.roster.at(raft.applied_index)

    def leave(self) -> None:
        """Remembers the newest member list, because the data folder is about to be closed."""
        self._reported = self.known
        self.core = None

    def hear(self, peer_id: str, reported: Voters) -> None:
        """Records the committed member list that a peer reports."""
        if reported.members:
            self._reported_by[peer_id] = reported
            self.update()

    def forget(self, peer_id: str) -> None:
        """Discards a peer's report, because its connection was closed."""
        self._reported_by.pop(peer_id, None)

    def update(self) -> None:
        """Adopts the newest member list that a believed peer has reported.

        The adopted list may name further peers, whose reports then count too. So this repeats until
        there is no newer list.
        """
        while True:
            newer_lists = [
                reported
                for peer_id, reported in self._reported_by.items()
                if reported.entry > self.known.entry and self.believes(peer_id)
            ]
            if not newer_lists:
                return
            self._reported = max(newer_lists, key=lambda reported: reported.entry)
            self._reported_members |= {*self._reported.members}

    # --- which messages are accepted --------------------------------------------------------------

    def trusts(self, peer_id: str) -> bool:
        """Returns whether all messages from the peer are accepted."""
        known = self.known
        core = self.core
        if peer_id in known.members:
            return True
        if core is None:
            return False
        leading = core.consensus.leading
        receives_log = leading is not None and peer_id in leading.peers
        # `names` checks the member lists that come after the entry `known.entry` in this log.
        return receives_log or core.raft.roster.names(peer_id, known.entry)

    def believes(self, peer_id: str) -> bool:
        """Returns whether the peer's reports of the members and the feature level are accepted."""
        if self.trusts(peer_id):
            return True
        is_configured = peer_id in self._configured
        was_member = self._was_member(peer_id)
        if self._has_vote():
            return is_configured and not was_member
        return is_configured or was_member or self._knows_nobody()

    def _was_member(self, peer_id: str) -> bool:
        core = self.core
        is_in_log = core is not None and core.raft.roster.was_member(peer_id)
        return is_in_log or peer_id in self._reported_members or peer_id in self._founding().members

    def _has_vote(self) -> bool:
        """Returns whether this node votes, as far as it knows."""
        own_id = self._node_id
        known = self.known
        core = self.core
        if core is None:
            return own_id in known.members
        # `loss` is nonzero if entries may be missing. `uncertain` is the mild case, in which only
        # the log's end is in doubt. An uncertain node's vote still counts in a unanimous election.
        lost_log = bool(core.raft.loss) and not core.raft.uncertain
        if lost_log:
            return False
        return own_id in known.members or core.raft.roster.names(own_id, known.entry)

    def _knows_nobody(self) -> bool:
        """Returns whether neither the log nor `raft.peers` names another node.

        This can happen with an empty disk. The node then has to believe every node that connects.
        """
        return not self._configured and self.known.members.keys() <= {self._node_id}
