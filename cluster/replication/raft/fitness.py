"""Ranks the members by how well they would lead (rule A7 in `cluster/DESIGN.md`).

Every choice of a successor uses this ranking. An election does not: it compares only the logs.
"""

from collections.abc import Callable
from enum import IntEnum

from cluster.replication.links.note import Note
from cluster.replication.raft.lag import BEHIND_SECS
from cluster.replication.raft.leading import Leading
from cluster.replication.raft.progress import Stage
from cluster.replication.raft.raft import Raft
from taskq.membership.condition import Condition

_OUT_OF_SERVICE = frozenset({Condition.STOPPING, Condition.DISK_FAILED, Condition.DISK_STUCK})


class Fitness(IntEnum):
    """How well a member would lead. A member with several problems has the lowest value."""

    OUT_OF_SERVICE = 0  # it is about to stop, or its disk fails or hangs
    BEHIND = 1  # it serves nothing until it has applied its log
    FULL = 2  # it lets the queues drain, but refuses new work
    DAMAGED = 3  # it accepts work, but cannot send a snapshot
    HEALTHY = 4


def fitness_of_disk(*, is_full: bool, is_damaged: bool) -> Fitness:
    """Returns the fitness of a member that runs and is not behind."""
    if is_full:
        return Fitness.FULL
    return Fitness.DAMAGED if is_damaged else Fitness.HEALTHY


def reported_fitness(note: Note | None) -> Fitness:
    """Returns the fitness of a note's sender. Without a note, no problem is known."""
    if note is None:
        return Fitness.HEALTHY
    if note.condition in _OUT_OF_SERVICE:
        return Fitness.OUT_OF_SERVICE
    if (note.behind_ms or 0) > BEHIND_SECS * 1000:
        return Fitness.BEHIND
    return fitness_of_disk(is_full=note.lacks_space, is_damaged=note.is_damaged)


class Ranking:
    """Tells a leader its own fitness and that of its peers.

    - `own_disk`: returns the fitness of this node's disk.
    - `reported`: returns the fitness that a peer has last reported.
    """

    def __init__(
        self, raft: Raft, own_disk: Callable[[], Fitness], reported: Callable[[str], Fitness]
    ) -> None:
        self._raft = raft
        self._own_disk = own_disk
        self.reported = reported
        # Until this loop time, no member counts as behind for entries from before the election.
        self.applying_until = 0.0

    def own(self, now: float) -> Fitness:
        """Returns the fitness of this leader.

        A leader that has begun to serve is never behind. Its lag comes from its load, which would
        follow the leadership from member to member.
        """
        raft = self._raft
        if raft.applied_index < raft.noop_index - 1 and now >= self.applying_until:
            return Fitness.BEHIND
        return self._own_disk()

    def of_peer(self, peer_id: str, leading: Leading, now: float) -> Fitness:
        """Returns the fitness of a peer, by its report and by its progress in this term."""
        reported = self.reported(peer_id)
        if leading.peers[peer_id].applied < self._raft.noop_index and now >= self.applying_until:
            return min(reported, Fitness.BEHIND)
        return reported

    def successors(self, leading: Leading, now: float) -> list[str]:
        """Returns the peers that could take over, the fittest first.

        Among equally fit peers, the one that has applied most comes first.
        """
        voting = leading.voting()
        # `match` is the peer's last stored entry. `loss` is not 0 if it may have lost entries.
        ranked = [
            (self.of_peer(peer_id, leading, now), peer.applied, peer.match, peer_id)
            for peer_id, peer in leading.peers.items()
            if peer_id in voting and not peer.loss and peer.stage is Stage.REPLICATE
        ]
        return [peer_id for *_, peer_id in sorted(ranked, reverse=True)]
