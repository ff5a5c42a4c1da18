"""Logs when other nodes become unreachable and when they return.

Two nodes have one connection for each direction. A peer is *away* while either connection is
missing. Short absences are normal during restarts, so they are logged only as information. A
warning follows if the peer stays away. The warning comes later for a peer that has announced its
stop or is not a member.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum

import structlog

log = structlog.get_logger(__name__)

# The time before the first warning, which is longer than a normal restart.
STAYS_AWAY_SECS = 5.0
# The time before the first warning if the absence is expected. It is long enough for a node to move
# to another host.
ANNOUNCED_AWAY_SECS = 60.0
# The interval between warnings starts at `AGAIN_SECS`, and doubles up to `AGAIN_SECS_MAX`.
AGAIN_SECS = 60.0
AGAIN_SECS_MAX = 3600.0


class Way(Enum):
    """The direction of a connection with a peer: this node sends on it, or the peer does."""

    TO = "to"
    FROM = "from"


@dataclass
class _Absence:
    since: float
    reason: str  # describes the last failure
    missing: set[Way] = field(default_factory=set)  # the directions without a connection
    warn_at: float = 0.0  # when the next warning is due
    pause_secs: float = AGAIN_SECS  # between that warning and the one after it


class Absences:
    """Tracks how long each peer has been away, and when to warn about it.

    `clock` returns the time in seconds. To keep memory bounded, callers must pass only the ids of
    members and authenticated nodes.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.is_member: Callable[[str], bool] = lambda _: True
        self._clock = clock
        self._away: dict[str, _Absence] = {}
        self._stopping: set[str] = set()  # peers that have announced a stop
        self._ended = False

    def lost(self, peer: str, way: Way, reason: str) -> None:
        """Records that a connection has closed or could not be opened."""
        if self._ended:
            return
        absence = self._away.get(peer)
        if absence is None:
            now = self._clock()
            is_unexpected = self.is_member(peer) and peer not in self._stopping
            secs = STAYS_AWAY_SECS if is_unexpected else ANNOUNCED_AWAY_SECS
            self._stopping.discard(peer)  # an announcement covers only one absence
            absence = _Absence(now, reason, warn_at=now + secs)
            self._away[peer] = absence
            log.info(f"{self._who(peer)} is unreachable", member=peer, reason=reason)
        absence.reason = reason
        absence.missing.add(way)

    def expect(self, peer: str, stops: bool) -> None:
        """Records whether a peer has announced that it is about to stop."""
        if stops:
            self._stopping.add(peer)
        else:
            self._stopping.discard(peer)

    def explain(self, peer: str, reason: str) -> None:
        """Updates the reason that is logged for a peer, if the peer is away."""
        absence = self._away.get(peer)
        if absence is not None:
            absence.reason = reason

    def back(self, peer: str, way: Way) -> None:
        """Records that a connection has opened. The absence ends once no direction is missing."""
        absence = self._away.get(peer)
        if absence is None:
            return
        absence.missing.discard(way)
        if not absence.missing:
            del self._away[peer]
            secs = round(self._clock() - absence.since, 1)
            log.info(f"{self._who(peer)} is reachable again", member=peer, after_secs=secs)

    def review(self) -> None:
        """Logs the warnings that are due. Call this regularly."""
        now = self._clock()
        for peer, absence in self._away.items():
            if now >= absence.warn_at:
                absence.warn_at = now + absence.pause_secs
                absence.pause_secs = min(absence.pause_secs * 2, AGAIN_SECS_MAX)
                ways = sorted(way.value for way in absence.missing)
                log.warning(
                    f"{self._who(peer)} is still unreachable",
                    member=peer,
                    for_secs=round(now - absence.since, 1),
                    no_connection=" and ".join(ways),
                    reason=absence.reason,
                )

    def _who(self, peer: str) -> str:
        return "a member" if self.is_member(peer) else "a node"

    def forget(self, peer: str) -> None:
        """Stops tracking a node that is no longer a peer."""
        self._away.pop(peer, None)
        self._stopping.discard(peer)

    def end(self) -> None:
        """Stops all logging, because this node is shutting down and closing its connections."""
        self._ended = True
        self._away.clear()
