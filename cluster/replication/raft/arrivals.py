"""Decides for how long partly received messages count as a sign that a peer is alive.

Two nodes have one connection for each direction, so heartbeats and their replies can be queued
behind a large message. On a slow link, that message may take longer than the election timeout.
So each received part of the message counts as a sign of life, which prevents a needless election
(rule A5 in `cluster/DESIGN.md`).
`chaos/models/arrivals.py` models this rule.
"""

from math import inf

# Partly received messages keep a peer alive for at most this many election timeouts. A complete
# Raft message restarts that period. There is a limit, because a leader whose messages do not get
# through commits nothing, and should be replaced. With the default settings, the limit is reached
# before the health probe /livez reports a stall.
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
        # While a follower receives a large message, it sends keepalives instead of heartbeat
        # replies. This is when the last keepalive was sent.
        self._keepalive_sent_at = -inf

    def note_message(self, peer_id: str) -> None:
        """Records that a complete Raft message has arrived from the peer."""
        self._first_part_at.pop(peer_id, None)

    def note_part(self, peer_id: str, now: float) -> bool:
        """Records that part of a message has arrived. Returns whether the peer counts as alive."""
        first_part_at = self._first_part_at.setdefault(peer_id, now)
        return now - first_part_at <= self._patience_secs

    def claim_keepalive(self, now: float) -> bool:
        """Returns whether to send a keepalive now: at most once in each heartbeat interval."""
        if now - self._keepalive_sent_at < self._heartbeat_secs:
            return False
        self._keepalive_sent_at = now
        return True
