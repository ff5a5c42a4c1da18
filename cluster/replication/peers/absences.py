"""Logs which members are away: quietly when one is lost, as a warning when it stays away, and again
when it is back.

Connections come and go when a cluster is founded and when a node restarts. A peer is away while a
connection that was open, or was dialled, is missing in one direction or both. A peer that is not
a member may be about to start, or gone for good: it is not called one, and may stay away longer.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum

import structlog

log = structlog.get_logger(__name__)

# A restart takes less. An election does not wait for it. Seconds.
STAYS_AWAY_SECS = 5.0
# A pod whose stop was announced is made anew, perhaps on another machine. Seconds.
ANNOUNCED_AWAY_SECS = 60.0
# The warning is repeated after this time, then after twice the time, and so on. Seconds.
AGAIN_SECS = 60.0
AGAIN_SECS_MAX = 3600.0


class Way(Enum):
    """The direction of a connection with a peer: this node sends on it, or the peer does."""

    TO = "to"
    FROM = "from"


@dataclass
class _Absence:
    since: float
    reason: str  # of the last failure
    missing: set[Way] = field(default_factory=set)
    say_at: float = 0.0  # when the next warning is due
    pause_secs: float = AGAIN_SECS  # between that warning and the one after it


class Absences:
    """Remembers since when each member is away, and what was logged about it.

    `clock()`: seconds. The caller limits the number of peers: it only names members, and nodes that
    have proved their id.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.is_member: Callable[[str], bool] = lambda _: True
        self._clock = clock
        self._away: dict[str, _Absence] = {}
        self._stopping: set[str] = set()
        self._ended = False

    def lost(self, peer: str, way: Way, reason: str) -> None:
        """A connection was closed, or could not be made."""
        if self._ended:
            return
        absence = self._away.get(peer)
        if absence is None:
            now = self._clock()
            is_missed = self.is_member(peer) and peer not in self._stopping
            secs = STAYS_AWAY_SECS if is_missed else ANNOUNCED_AWAY_SECS
            self._stopping.discard(peer)
            absence = self._away[peer] = _Absence(now, reason, say_at=now + secs)
            log.info(f"{self._who(peer)} is unreachable", member=peer, reason=reason)
        absence.reason = reason
        absence.missing.add(way)

    def expect(self, peer: str, stops: bool) -> None:
        """A peer tells whether it is about to be stopped."""
        (self._stopping.add if stops else self._stopping.discard)(peer)

    def explain(self, peer: str, reason: str) -> None:
        """Why a peer that is away cannot come back."""
        absence = self._away.get(peer)
        if absence is not None:
            absence.reason = reason

    def back(self, peer: str, way: Way) -> None:
        """A connection was made."""
        absence = self._away.get(peer)
        if absence is None:
            return
        absence.missing.discard(way)
        if not absence.missing:
            del self._away[peer]
            secs = round(self._clock() - absence.since, 1)
            log.info(f"{self._who(peer)} is reachable again", member=peer, after_secs=secs)

    def review(self) -> None:
        """Called regularly: warns of members that stay away."""
        now = self._clock()
        for peer, absence in self._away.items():
            if now >= absence.say_at:
                absence.say_at = now + absence.pause_secs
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
        """The node is not a peer any more."""
        self._away.pop(peer, None)
        self._stopping.discard(peer)

    def end(self) -> None:
        """This node stops: it loses all connections, and does not log that."""
        self._ended = True
        self._away.clear()
