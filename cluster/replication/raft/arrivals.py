"""Decides for how long the bytes of incomplete messages show that a peer is alive (A5, A6). Pure.

Two nodes have one connection for each direction, so heartbeats and their answers wait behind a
large entry, a forwarded value or a chunk of a snapshot. On a slow link that takes longer than the
election time-out. `chaos/models/arrivals.py` has the rule.
"""

from __future__ import annotations

from math import inf

# Parts of messages count for this many election time-outs, unless a whole Raft message arrives. A
# leader whose links are slower than that commits nothing, and another member may do better. With
# the default settings it is replaced before /livez reports a stall.
PATIENCE = 25


class Arrivals:
    """Tracks the peers from which only parts of messages have arrived lately.

    Times are those of the loop's clock, in seconds.
    """

    def __init__(self, election_timeout_secs: float, heartbeat_secs: float) -> None:
        self._patience_secs = PATIENCE * election_timeout_secs
        self._heartbeat_secs = heartbeat_secs
        # Peer -> when the first part arrived since its last whole Raft message.
        self._first_part_at: dict[str, float] = {}
        # When this node last sent its leader a sign of life.
        self._sign_sent_at = -inf

    def note_message(self, peer_id: str) -> None:
        """Records that a whole Raft message of a leader, or an answer to one, has arrived."""
        self._first_part_at.pop(peer_id, None)

    def note_part(self, peer_id: str, now: float) -> bool:
        """Records that a part of a message has arrived. Returns whether it shows life."""
        first_part_at = self._first_part_at.setdefault(peer_id, now)
        return now - first_part_at <= self._patience_secs

    def take_turn_for_sign(self, now: float) -> bool:
        """Returns whether to send a sign of life now: at most once in each heartbeat interval."""
        if now - self._sign_sent_at < self._heartbeat_secs:
            return False
        self._sign_sent_at = now
        return True
