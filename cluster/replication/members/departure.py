"""How long a removed node still serves clients (A10). Pure.

    member --removed, with a grace--> serving --> closing --> refusing
           --removed------------------------------------------^

A load balancer needs seconds to notice that a node is not ready. So a removal may come with a
grace. For that time the leader carries out what the node forwards, and keeps sending it the log.
The node has no vote meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable

# So long before the end of the grace, the node closes the connections of REST and gRPC, whose
# clients do not move on by themselves, and begins to refuse requests. Seconds.
CLOSING_SECS = 5.0
REFUSING_SECS = 1.0


class Departure:
    """Follows the grace of this node after its removal.

    `on_closing()` and `on_refusing()` are called once for each removal, the first one only after a
    grace. Times are seconds of any clock.
    """

    def __init__(self) -> None:
        self.on_closing: Callable[[], None] = lambda: None
        self.on_refusing: Callable[[], None] = lambda: None
        self._granted: dict[str, float] = {}  # node -> the end of the grace that it granted
        self._closed = self._refuses = False

    def grant(self, peer_id: str, secs: float, now: float) -> None:
        """A node says for how long it will serve this one as its leader; 0: not at all."""
        if secs:
            self._granted[peer_id] = now + secs
        elif peer_id in self._granted:
            self._granted[peer_id] = min(self._granted[peer_id], now)

    def serves(self, leader: str, now: float) -> bool:
        """Whether this node still serves, if it was removed. A new leader knows of no grace."""
        return not self._refuses and self._left_secs(leader, now) > REFUSING_SECS

    def _left_secs(self, leader: str, now: float) -> float:
        return self._granted.get(leader, now) - now

    def look(self, is_removed: bool, leader: str, now: float) -> None:
        """Call it twice a second, and when the members change."""
        if not is_removed:
            self._closed = self._refuses = False
            self._granted = {one: end for one, end in self._granted.items() if end > now}
            return
        if self._granted and not self._closed and self._left_secs(leader, now) <= CLOSING_SECS:
            self._closed = True
            self.on_closing()
        if not self._refuses and not self.serves(leader, now):
            self._refuses = True
            self.on_refusing()
