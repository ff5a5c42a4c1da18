"""How empty nodes become one cluster, even if some crash or lose their disks meanwhile (A9). Pure.

    empty --> prepared --> formed      the node with the lowest id makes a cluster id and sends
      |                      ^         *prepare*; each answer has the disk id; with all answers it
      +----------------------+         saves *formed*, which lists the disks, and then sends it

A node votes only after it is formed. A prepared node accepts a newer *prepare*. An unformed node
that meets a formed one from its `raft.peers` takes over the cluster id, and votes only if its own
disk is listed. A formed node answers every unformed node, at any time of its life. The model is
`chaos/models/founding.py`. The replica carries out the steps. From then on the log names the
members.

A node whose `raft.peers` names no other node has no node to ask. A cluster may have grown from it,
and its disk may have been replaced since. So it first listens for a while, and believes any node
that says that there is a cluster. If the network is cut meanwhile, it founds a second cluster. A
node that names the others in `raft.peers` never does: it needs an answer of each.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import structlog

from cluster.replication.members.founding_messages import (
    Answer,
    Ask,
    Differ,
    Formed,
    FoundingMessage,
    Prepare,
    decode,
    encode,
)
from cluster.replication.members.founding_record import FoundingRecord, FoundingStage

log = structlog.get_logger(__name__)

# How long a node that names no others listens. Members of a cluster dial it again after the
# time-out of a dial and the pause after it, 1.75 s at most (`peers/timings.py`).
LISTEN_SECS = 2.0


@dataclass(frozen=True, slots=True)
class Save:
    """The record must be on disk, synced, before the next step is taken."""

    record: FoundingRecord


@dataclass(frozen=True, slots=True)
class Send:
    """A message on the channel FOUNDING. It may be lost."""

    peer_id: str
    message: bytes


Step = Save | Send


class Founding:
    """One node's part. The steps of all calls are one queue, and must be carried out in order.

    `record`: the record on disk after all steps so far. Do not act on `formed` before that. If a
    Save fails, throw this object away and make a new one from the disk.
    `members`: the configured founding set, node id -> address, with this node.
    `mint()`: makes a random cluster id.
    """

    def __init__(
        self,
        node_id: str,
        members: Mapping[str, str],
        disk_id: str,
        record: FoundingRecord,
        mint: Callable[[], str],
    ) -> None:
        assert node_id in members, f"{node_id} is not in its own founding set"
        self.record = record
        self._node_id = node_id
        self._members = tuple(sorted(members))
        self._others = [member for member in self._members if member != node_id]
        self._minter = self._members[0]
        self._disk_id = disk_id
        self._mint = mint
        self._answers: dict[str, str] = {}
        self._differing: dict[str, str] = {}
        self._listens_until: float | None = None

    @property
    def formed(self) -> bool:
        """This node belongs to a cluster."""
        return self.record.formed

    @property
    def listed(self) -> bool:
        """Whether the node's disk is one of those that founded the cluster. If not, the node has no
        vote until it has caught up (A8)."""
        return self.formed and self.record.disks.get(self._node_id) == self._disk_id

    @property
    def obstacle(self) -> str:
        """What the founding waits for, in words; empty if the cluster is formed."""
        if self.formed:
            return ""
        if self._differing:
            return "; ".join(text for _, text in sorted(self._differing.items()))
        if not self._others:
            return (
                "a new cluster will be founded shortly, unless members of an existing one respond"
            )
        missing = [peer for peer in self._others if peer not in self._answers]
        if self._node_id != self._minter:
            missing = [self._minter]
        return f"the cluster is being founded; waiting for {', '.join(missing)}"

    # --- what happens -----------------------------------------------------------------------------

    def wake(self, now: float) -> list[Step]:
        """At the start and about every second: repeats messages that may have been lost. `now`:
        seconds of any clock."""
        if self.formed:
            return []
        if not self._others:
            return self._listen(now)
        if self._node_id != self._minter:
            return [self._send(peer_id, Ask(self._members)) for peer_id in self._others]
        return self._propose()

    def _listen(self, now: float) -> list[Step]:
        if self._listens_until is None:
            self._listens_until = now + LISTEN_SECS
        if now < self._listens_until:
            return []
        return [*self._prepare(), *self._form()]

    def _prepare(self) -> list[Step]:
        if self.record.stage is FoundingStage.EMPTY:
            return self._save(FoundingStage.PREPARED, self._mint())
        return []

    def _propose(self) -> list[Step]:
        steps = self._prepare()
        return steps + [self._send(peer_id, self._proposal()) for peer_id in self._others]

    def _propose_to(self, peer_id: str) -> list[Step]:
        """Sends the proposal. The first one goes to all nodes."""
        if self.record.stage is FoundingStage.EMPTY:
            return self._propose()
        return [self._send(peer_id, self._proposal())]

    def connected(self, peer_id: str) -> list[Step]:
        """Messages can be sent to this peer from now on."""
        if self.formed:
            return [self._send(peer_id, self._news())]
        if not self._others:
            return []  # it listens: a member of a cluster tells it
        if self._node_id == self._minter:
            return self._propose_to(peer_id)
        return [self._send(peer_id, Ask(self._members))]

    def receive(self, peer_id: str, data: bytes) -> list[Step]:
        """A message of an authenticated peer. An invalid one is logged and ignored."""
        try:
            message = decode(data)
        except ValueError as error:
            log.warning(
                "an invalid founding message was ignored: check the version of that node",
                peer=peer_id,
                reason=str(error),
            )
            return []
        if self.formed:
            return self._receive_formed(peer_id, message)
        if not self._others and not isinstance(message, Formed):
            return []  # a new node: it is answered when there is a cluster
        match message:
            case Ask(members):
                return self._asked(peer_id, members)
            case Prepare(cluster_id, members):
                return self._prepared(peer_id, cluster_id, members)
            case Answer():
                return self._answered(peer_id, message)
            case Formed():
                return self._take_over(peer_id, message)
            case Differ(members):
                self._note_difference(peer_id, members)
                return []

    def _receive_formed(self, peer_id: str, message: FoundingMessage) -> list[Step]:
        match message:
            case Ask() | Prepare() | Answer():
                return [self._send(peer_id, self._news())]
            case Formed(cluster_id) if cluster_id != self.record.cluster_id:
                log.error(
                    "a peer belongs to another cluster: check raft.peers and the data folders",
                    peer=peer_id,
                    cluster_of_peer=cluster_id,
                    cluster_id=self.record.cluster_id,
                )
        return []

    # --- before it is formed ----------------------------------------------------------------------

    def _asked(self, peer_id: str, members: tuple[str, ...]) -> list[Step]:
        if not self._same_set(peer_id, members):
            return [self._send(peer_id, Differ(self._members))]
        return self._propose_to(peer_id) if self._node_id == self._minter else []

    def _prepared(self, peer_id: str, cluster_id: str, members: tuple[str, ...]) -> list[Step]:
        if not self._same_set(peer_id, members):
            return [self._send(peer_id, Differ(self._members))]
        if peer_id != self._minter or self._node_id == self._minter:
            log.error(
                "a node other than the one with the lowest id is trying to found the cluster:"
                " check that raft.peers is the same on all nodes",
                peer=peer_id,
            )
            return []
        steps: list[Step] = []
        if self.record != FoundingRecord(FoundingStage.PREPARED, cluster_id):
            steps = self._save(FoundingStage.PREPARED, cluster_id)
        return [*steps, self._send(peer_id, Answer(cluster_id, self._disk_id))]

    def _answered(self, peer_id: str, answer: Answer) -> list[Step]:
        proposed = self._node_id == self._minter and self.record.stage is FoundingStage.PREPARED
        if not proposed or answer.cluster_id != self.record.cluster_id:
            return []
        if peer_id not in self._others:
            return []
        # The last answer of a node counts, because its disk may have been replaced meanwhile.
        self._answers[peer_id] = answer.disk_id
        return self._form() if self._complete() else []

    def _complete(self) -> bool:
        return all(peer_id in self._answers for peer_id in self._others)

    def _form(self) -> list[Step]:
        """The record must be on this node's disk before it is sent: the other nodes may vote as
        soon as they have it."""
        disks = {**self._answers, self._node_id: self._disk_id}
        steps = self._save(FoundingStage.FORMED, self.record.cluster_id, disks)
        return steps + [self._send(peer_id, self._news()) for peer_id in self._others]

    def _take_over(self, peer_id: str, formed: Formed) -> list[Step]:
        if self._others and peer_id not in self._others:
            return []  # only the nodes that `raft.peers` names are believed
        listed = formed.disks.get(self._node_id) == self._disk_id
        founders = tuple(sorted(formed.disks))
        # The members may have changed since the founding: that does not matter for an empty disk,
        # which has no vote yet. A node that votes at once must have the same founding set.
        if listed and not self._same_set(peer_id, founders):
            return [self._send(peer_id, Differ(self._members))]
        return self._save(FoundingStage.FORMED, formed.cluster_id, formed.disks)

    # --- parts ------------------------------------------------------------------------------------

    def _same_set(self, peer_id: str, members: tuple[str, ...]) -> bool:
        if members == self._members:
            self._differing.pop(peer_id, None)
            return True
        self._note_difference(peer_id, members)
        return False

    def _note_difference(self, peer_id: str, members: tuple[str, ...]) -> None:
        text = (
            f"{peer_id} has the founding members {', '.join(members)}, this node"
            f" {', '.join(self._members)}: raft.peers must list the same nodes on all of them"
        )
        if members == self._members:
            # It is this node that differed before.
            self._differing.pop(peer_id, None)
        elif self._differing.get(peer_id) != text:
            self._differing[peer_id] = text
            log.error("the cluster cannot be founded", reason=text)

    def _proposal(self) -> Prepare:
        return Prepare(self.record.cluster_id, self._members)

    def _news(self) -> Formed:
        return Formed(self.record.cluster_id, self.record.disks)

    def _save(
        self, stage: FoundingStage, cluster_id: str, disks: Mapping[str, str] | None = None
    ) -> list[Step]:
        self.record = FoundingRecord(stage, cluster_id, disks or {})
        return [Save(self.record)]

    def _send(self, peer_id: str, message: FoundingMessage) -> Step:
        return Send(peer_id, encode(message))
