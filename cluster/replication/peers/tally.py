"""Counts the failures of connections between nodes, and logs them at a limited rate.

An unauthenticated client or a wrong configuration can fail a hundred times a second, and the log
must stay readable. A peer that is merely unreachable or disconnected is logged by `absences.py`.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import structlog

from cluster.replication.peers.absences import Absences, Way

log = structlog.get_logger(__name__)

UNAUTHENTICATED = "unauthenticated"  # used as the id of a peer that has not authenticated
# The kinds of failure that mean a missing connection, each with that connection's direction.
_ABSENCES = {"unreachable": Way.TO, "lost": Way.TO, "left": Way.FROM}
# Harmless kinds, which are not logged. The peer either retries in a moment or has given up.
_HARMLESS = frozenset({"superseded", "hung_up"})
# The log message for each other kind. Kinds that are not listed use `_REFUSED`.
_TEXTS = {
    "secret": "a node has a different raft.secret and cannot connect: set the same raft.secret on"
    " all nodes",
    "certificate": "the certificate of this node or another one was refused: check raft.cert_file"
    " and raft.ca_file on both",
    "twice": "a node is running twice: two processes have its id, and one of them is refused."
    " Stop the duplicate. To run it as a separate node, give it another raft.node_id and an empty"
    " data folder",
    "copy": "this node is running twice: the other nodes are connected to another process with"
    " its id and refuse this one. Stop the duplicate",
    "protocol": "a connection to the Raft port was closed: it did not use the node protocol."
    " Check which program connects there",
    "slow": "a connection to the Raft port was closed: it did not authenticate in time",
    "crowded": "a connection to the Raft port was closed: there are too many unauthenticated ones."
    " Check which programs connect there",
    "attach": "the TLS handshake of a connection to the Raft port failed",
    "misdirected": "a connection to the Raft port was closed: it was meant for another node or"
    " another cluster",
    "accept": "the Raft port cannot accept a connection: check the open file limit",
    "full": "a message to a member was dropped, because the send buffer is full: check the"
    " network and that node",
    "bug": "connecting to a node failed because of a bug and will be retried",
}
_REFUSED = "a connection between nodes was refused"
# Kinds that persist until an operator fixes them. Their messages are repeated less often.
_LASTING = frozenset({"secret", "certificate", "twice", "copy"})

# The first pause between messages about the same kind and peer. It doubles up to `LOG_SECS_MAX`.
LOG_SECS = 10.0
LASTING_LOG_SECS = 600.0  # the first pause for the kinds in `_LASTING`, if the peer's id is known
LOG_SECS_MAX = 3600.0
# The most (kind, peer) pairs to remember. An authenticated node can use any number of ids.
REMEMBERED_MAX = 1_000


@dataclass(slots=True)
class _RateLimit:
    """The rate limit for log messages about one kind of failure with one peer."""

    until: float  # no message is logged before this time
    pause_secs: float  # the pause after the next message
    suppressed_count: int = 0  # the number of failures since the last message


class Tally:
    """Counts failures by kind, and keeps repeated failures from filling the log.

    `clock` returns the time in seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.counts: Counter[str] = Counter()
        self.absences = Absences(clock)
        self._clock = clock
        self._logged: dict[tuple[str, str], _RateLimit] = {}

    def note(self, kind: str, peer: str, text: str) -> None:
        """Counts a failure, and logs it unless it is harmless or was logged recently.

        `peer` is a node id or `UNAUTHENTICATED`. `text` describes the cause.
        """
        self.counts[kind] += 1
        way = _ABSENCES.get(kind)
        if way is not None:
            self.absences.lost(peer, way, text)
            return
        if kind in _HARMLESS:
            return
        self.absences.explain(peer, text)
        now = self._clock()
        limit = self._logged.get((kind, peer))
        if limit is not None and now < limit.until:
            limit.suppressed_count += 1
            return
        if limit is None:
            if len(self._logged) >= REMEMBERED_MAX:
                self._logged.clear()
            lasting = kind in _LASTING and peer != UNAUTHENTICATED
            limit = _RateLimit(now, LASTING_LOG_SECS if lasting else LOG_SECS)
            self._logged[kind, peer] = limit
        suppressed_count = limit.suppressed_count
        limit.suppressed_count = 0
        limit.until = now + limit.pause_secs
        limit.pause_secs = min(limit.pause_secs * 2, LOG_SECS_MAX)
        log.warning(
            _TEXTS.get(kind, _REFUSED), kind=kind, peer=peer, reason=text, more=suppressed_count
        )

    def reset_limits(self, peer: str) -> None:
        """Resets the rate limits of the `_LASTING` kinds for a peer that is reachable again."""
        # Keep the limit for "twice". Reaching the real peer does not mean that its duplicate ended.
        for kind in _LASTING - {"twice"}:
            self._logged.pop((kind, peer), None)
