"""Implements the protocol by which nodes with empty disks agree to form one cluster.

The *founding members* are the nodes in the setting `raft.peers`. The one with the lowest id is the
*coordinator*. Each data folder has a unique *disk id*, so a node that loses its disk gets a new id.

1. The coordinator creates a cluster id, and sends it to the others in a `Prepare` message.
2. Each node saves the cluster id, and answers with its disk id. The cluster id is not final yet: a
   later `Prepare` may replace it.
3. When all have answered, the coordinator saves the list of disks and sends it in a `Formed`
   message.

From then on, the Raft log defines the members. A node votes only after it has saved the `Formed`
data. A node without a cluster sends `Ask`, and members answer with `Formed`, even much later. Such
a node adopts the cluster id, but may vote immediately only if its disk is on the list. This keeps
the protocol safe if nodes crash or lose their disks (see the model in `chaos/models/founding.py`).

A node that has only itself in `raft.peers` cannot ask anyone. Yet it may have founded a cluster
earlier, and lost its disk after other members were added. So it listens briefly for a `Formed`
message from any node. If the network is down during that time, it founds a second cluster. Listing
the other nodes in `raft.peers` prevents that.

This module does no I/O. It returns steps, which `founder.py` carries out.

See rule A9 in `cluster/DESIGN.md`.
"""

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

# How long a node that has only itself in `raft.peers` listens before it founds a cluster. Members
# of an existing cluster dial it at least every 1.75 s (see `peers/timings.py`).
LISTEN_SECS = 2.0


@dataclass(frozen=True, slots=True)
class Save:
    """A step that writes the record. It must be synced to disk before the next step."""

    record: FoundingRecord


@dataclass(frozen=True, slots=True)
class Send:
    """A step that sends a message to a peer. The message may be lost."""

    peer_id: str
    message: bytes


Step = Save | Send


class Founding:
    """One node's side of the protocol.

    Carry out all returned steps in order, before acting on `formed`. If a `Save` fails, discard
    this object and create a new one from the disk.

    - `members`: the founding members, including this node, as {node id: address}.
    - `record`: the progress that is stored on disk.
    - `mint`: returns a new random cluster id.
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
        self._coordinator = self._members[0]
        self._disk_id = disk_id
        self._mint = mint
        self._answers: dict[str, str] = {}  # node id -> the disk id in its answer
        self._differing: dict[str, str] = {}  # node id -> how its `raft.peers` differs from ours
        self._listens_until: float | None = None

    @property
    def formed(self) -> bool:
        """Whether this node belongs to a cluster."""
        return self.record.formed

    @property
    def listed(self) -> bool:
        """Whether this node's current disk took part in founding the cluster.

        If it did not, the node has no vote until it has caught up (rule A8).
        """
        return self.formed and self.record.disks.get(self._node_id) == self._disk_id

    @property
    def obstacle(self) -> str:
        """A description of what the protocol is waiting for, or "" if the cluster is formed."""
        if self.formed:
            return ""
        if self._differing:
            return "; ".join(text for _, text in sorted(self._differing.items()))
        if not self._others:
            return (
                "a new cluster will be founded shortly, unless members of an existing one respond"
            )
        missing = [peer for peer in self._others if peer not in self._answers]
        if self._node_id != self._coordinator:
            missing = [self._coordinator]
        return f"the cluster is being founded; waiting for {', '.join(missing)}"

    # --- events -----------------------------------------------------------------------------------

    def wake(self, now: float) -> list[Step]:
        """Starts the protocol, or repeats its messages.

        Call this regularly; `now` is in seconds.
        """
        if self.formed:
            return []
        if not self._others:
            return self._listen(now)
        if self._node_id != self._coordinator:
            return [self._send(peer_id, Ask(self._members)) for peer_id in self._others]
        return self._propose()

    def _listen(self, now: float) -> list[Step]:
        """Founds a cluster with only this node, once `LISTEN_SECS` have passed."""
        if self._listens_until is None:
            self._listens_until = now + LISTEN_SECS
        if now < self._listens_until:
            return []
        return [*self._prepare(), *self._form()]

    def _prepare(self) -> list[Step]:
        """Creates and saves a cluster id, unless this node already has one."""
        if self.record.stage is FoundingStage.EMPTY:
            return self._save(FoundingStage.PREPARED, self._mint())
        return []

    def _propose(self) -> list[Step]:
        """Sends `Prepare` to all other founding members."""
        steps = self._prepare()
        return steps + [self._send(peer_id, self._proposal()) for peer_id in self._others]

    def _propose_to(self, peer_id: str) -> list[Step]:
        """Sends `Prepare` to the peer. If no cluster id was proposed yet, all peers get it."""
        if self.record.stage is FoundingStage.EMPTY:
            return self._propose()
        return [self._send(peer_id, self._proposal())]

    def connected(self, peer_id: str) -> list[Step]:
        """Returns the steps to take when a connection to a peer has opened."""
        if self.formed:
            return [self._send(peer_id, self._announcement())]
        if not self._others:
            return []  # if the peer belongs to a cluster, it sends `Formed` without being asked
        if self._node_id == self._coordinator:
            return self._propose_to(peer_id)
        return [self._send(peer_id, Ask(self._members))]

    def receive(self, peer_id: str, data: bytes) -> list[Step]:
        """Returns the steps for a peer's message. An invalid message is logged and ignored."""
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
            # Despite its name, `_receive_formed` handles every kind of message.
            return self._receive_formed(peer_id, message)
        if not self._others and not isinstance(message, Formed):
            # This node is about to found a cluster alone. The sender will repeat its message, and
            # gets an answer once that cluster exists.
            return []
        match message:
            case Ask(members):
                return self._on_ask(peer_id, members)
            case Prepare(cluster_id, members):
                return self._on_prepare(peer_id, cluster_id, members)
            case Answer():
                return self._on_answer(peer_id, message)
            case Formed():
                return self._take_over(peer_id, message)
            case Differ(members):
                self._note_difference(peer_id, members)
                return []

    def _receive_formed(self, peer_id: str, message: FoundingMessage) -> list[Step]:
        """Handles a message that arrives after this node has become part of a cluster."""
        match message:
            case Ask() | Prepare() | Answer():
                return [self._send(peer_id, self._announcement())]
            case Formed(cluster_id) if cluster_id != self.record.cluster_id:
                log.error(
                    "a peer belongs to another cluster: check raft.peers and the data folders",
                    peer=peer_id,
                    cluster_of_peer=cluster_id,
                    cluster_id=self.record.cluster_id,
                )
        return []

    # --- before it is formed ----------------------------------------------------------------------

    def _on_ask(self, peer_id: str, members: tuple[str, ...]) -> list[Step]:
        if not self._same_set(peer_id, members):
            return [self._send(peer_id, Differ(self._members))]
        return self._propose_to(peer_id) if self._node_id == self._coordinator else []

    def _on_prepare(self, peer_id: str, cluster_id: str, members: tuple[str, ...]) -> list[Step]:
        if not self._same_set(peer_id, members):
            return [self._send(peer_id, Differ(self._members))]
        if peer_id != self._coordinator or self._node_id == self._coordinator:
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

    def _on_answer(self, peer_id: str, answer: Answer) -> list[Step]:
        is_coordinator = self._node_id == self._coordinator
        has_proposed = is_coordinator and self.record.stage is FoundingStage.PREPARED
        if not has_proposed or answer.cluster_id != self.record.cluster_id:
            return []
        if peer_id not in self._others:
            return []
        # The last answer of a node counts, because its disk may have been replaced meanwhile.
        self._answers[peer_id] = answer.disk_id
        return self._form() if self._complete() else []

    def _complete(self) -> bool:
        """Returns whether all other founding members have answered."""
        return all(peer_id in self._answers for peer_id in self._others)

    def _form(self) -> list[Step]:
        """Saves the formed cluster, and then announces it.

        The order matters, because the other nodes may vote as soon as they get the announcement.
        """
        disks = {**self._answers, self._node_id: self._disk_id}
        steps = self._save(FoundingStage.FORMED, self.record.cluster_id, disks)
        return steps + [self._send(peer_id, self._announcement()) for peer_id in self._others]

    def _take_over(self, peer_id: str, formed: Formed) -> list[Step]:
        """Adopts the cluster id and the list of disks that a peer has announced."""
        # If `raft.peers` names other nodes, only their announcements are accepted.
        if self._others and peer_id not in self._others:
            return []
        is_founding_disk = formed.disks.get(self._node_id) == self._disk_id
        founders = tuple(sorted(formed.disks))
        # With a founding disk, this node votes immediately, so `raft.peers` must name exactly the
        # founders. With any other disk it has no vote yet, and `raft.peers` may name later members.
        if is_founding_disk and not self._same_set(peer_id, founders):
            return [self._send(peer_id, Differ(self._members))]
        return self._save(FoundingStage.FORMED, formed.cluster_id, formed.disks)

    # --- shared steps -----------------------------------------------------------------------------

    def _same_set(self, peer_id: str, members: tuple[str, ...]) -> bool:
        """Returns whether the peer has the same founding members, and logs it if not."""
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
            # The peer sent `Differ`, but the lists are equal now. Its message was about an earlier
            # configuration of this node.
            self._differing.pop(peer_id, None)
        elif self._differing.get(peer_id) != text:
            self._differing[peer_id] = text
            log.error("the cluster cannot be founded", reason=text)

    def _proposal(self) -> Prepare:
        return Prepare(self.record.cluster_id, self._members)

    def _announcement(self) -> Formed:
        return Formed(self.record.cluster_id, self.record.disks)

    def _save(
        self, stage: FoundingStage, cluster_id: str, disks: Mapping[str, str] | None = None
    ) -> list[Step]:
        self.record = FoundingRecord(stage, cluster_id, disks or {})
        return [Save(self.record)]

    def _send(self, peer_id: str, message: FoundingMessage) -> Step:
        return Send(peer_id, encode(message))
