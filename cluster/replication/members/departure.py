"""Decides how long a node keeps serving clients after its removal from the cluster.

A load balancer needs several seconds to notice that a node is not ready. So the leader may grant a
removed node a *grace* period. During that time the node has no vote, but it still receives the log
and can forward requests.

Shortly before the grace period ends, the node closes its REST and gRPC connections, and then starts
refusing requests. Without a grace period, it refuses them immediately.

See rule A10 in `cluster/DESIGN.md`.
"""

from collections.abc import Callable

# REST and gRPC connections are closed this long before the grace period ends, because their
# clients do not switch to another node by themselves.
CLOSING_SECS = 5.0
# The node starts to refuse requests this long before the grace period ends.
REFUSING_SECS = 1.0


class Departure:
    """Tracks this node's grace period. All times are in seconds, from the same clock."""

    def __init__(self) -> None:
        # Called once when it is time to close connections, but only if there was a grace period.
        self.on_closing: Callable[[], None] = lambda: None
        # Called once when it is time to refuse requests.
        self.on_refusing: Callable[[], None] = lambda: None
        self._granted: dict[str, float] = {}  # leader's id -> end of the grace period it granted
        self._closed = False
        self._refuses = False

    def grant(self, peer_id: str, secs: float, now: float) -> None:
        """Records that a peer grants `secs` more seconds of grace. 0 ends its earlier grant."""
        if secs:
            self._granted[peer_id] = now + secs
        elif peer_id in self._granted:
            # Keep the expired grant, so that `look` still knows that there was a grace period.
            self._granted[peer_id] = min(self._granted[peer_id], now)

    def serves(self, leader: str, now: float) -> bool:
        """Returns whether this removed node still serves.

        Only the current leader's grant counts.
        """
        return not self._refuses and self._left_secs(leader, now) > REFUSING_SECS

    def _left_secs(self, leader: str, now: float) -> float:
        """Returns the time until the leader's grant ends, or 0 if the leader has granted none."""
        ends_at = self._granted.get(leader, now)
        return ends_at - now

    def look(self, is_removed: bool, leader: str, now: float) -> None:
        """Calls the callbacks that are due. Call this twice a second, and after member changes."""
        if not is_removed:
            self._closed = False
            self._refuses = False
            # Keep unexpired grants, which may arrive before this node learns of its removal.
            self._granted = {peer_id: end for peer_id, end in self._granted.items() if end > now}
            return
        if self._granted and not self._closed and self._left_secs(leader, now) <= CLOSING_SECS:
            self._closed = True
            self.on_closing()
        if not self._refuses and not self.serves(leader, now):
            self._refuses = True
            self.on_refusing()
