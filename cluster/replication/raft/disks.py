"""Records each member's disk in the member list. This code runs on the leader.

A member counts only on the disk that the list names. An older disk that comes back thus has no
vote, although nothing on it shows that it has missed anything.

- A member that has no disk in the list yet gets its present one. That happens after the raise to
  the feature level, and after a node was added.
- A member with a new disk first catches up, with a non-voting flag. Then the list names the disk,
  and the flag is cleared once the other members have committed that list.

See rule A10 in `cluster/DESIGN.md`, and the model `chaos/models/older_disk.py`.
"""

import structlog

from cluster.replication.members.voters import Voter
from cluster.replication.raft.leading import Leading
from cluster.replication.raft.progress import Progress
from cluster.replication.raft.raft import Raft

log = structlog.get_logger(__name__)


def name_disks(raft: Raft, leading: Leading) -> None:
    """Proposes a member list with the disks that are due to be named, if there are any.

    Call this only if a membership change may be proposed.
    """
    roster = raft.roster
    ready_peers = {
        peer_id: peer
        for peer_id, peer in leading.peers.items()
        if raft.must_name(peer_id, peer.disk) and _has_all_it_needs(peer, raft.commit_index)
    }
    disks = {peer_id: peer.disk for peer_id, peer in ready_peers.items()}
    if raft.must_name(raft.node_id, roster.own_disk):
        disks[raft.node_id] = roster.own_disk
    if not disks:
        return
    members = dict(roster.newest.members)
    if not roster.newest.entry:
        # The founders' addresses are not stored, so that each node still uses its `raft.peers`.
        members = dict.fromkeys(members, Voter())
    for node_id, disk in disks.items():
        members[node_id] = members[node_id]._replace(disk=disk)
    index = raft.propose_members(members)
    for peer in ready_peers.values():
        if peer.loss:
            peer.clear_index = index
    log.info("the disks of members were recorded", entry=index, members=", ".join(sorted(disks)))


def _has_all_it_needs(peer: Progress, commit_index: int) -> bool:
    """Returns whether the peer has lost nothing, or has caught up after its loss.

    Until then, the previous disk stays valid. So a node that was started without its volume by
    mistake can get it back, which matters if the cluster has no majority without that node.
    """
    return not peer.loss or 0 < peer.clear_index <= min(peer.match, commit_index)
