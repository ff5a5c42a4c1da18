"""Routes incoming snapshot messages to this node's snapshot sender or receiver.

Every node has both, because it sends snapshots as a leader and receives them as a follower.
"""

import structlog

from cluster.replication.snapshots.messages import Installed, Stop, Taken, decode
from cluster.replication.snapshots.receiver import SnapshotReceiver
from cluster.replication.snapshots.sender import SnapshotSender

log = structlog.get_logger(__name__)


class SnapshotExchange:
    """Decodes each message, and passes it to the sender, the receiver or both."""

    def __init__(self, sender: SnapshotSender, receiver: SnapshotReceiver) -> None:
        self.sender = sender
        self.receiver = receiver

    def receive(self, peer_id: str, data: bytes, term: int) -> None:
        """Handles a peer's message. `term` is this node's current Raft term.

        An invalid message is logged, and aborts any transfer with that peer.
        """
        try:
            message = decode(data)
        except ValueError as error:
            log.warning(
                "an invalid snapshot message was ignored: check the version of that node",
                peer=peer_id,
                error=str(error),
            )
            self.sender.on_invalid_message(peer_id)
            self.receiver.on_invalid_message(peer_id)
            return
        # `Stop` can concern a transfer in either direction, so both sides get it.
        if isinstance(message, (Taken, Installed, Stop)):
            self.sender.receive(peer_id, message)
        if not isinstance(message, (Taken, Installed)):
            self.receiver.receive(peer_id, message, term)

    def peer_lost(self, peer_id: str) -> None:
        """Notifies both sides that a connection to or from the peer was lost."""
        self.sender.peer_lost(peer_id)
        self.receiver.peer_lost(peer_id)
