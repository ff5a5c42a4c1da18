"""Failures of connections between nodes: all are counted, and some are logged.

An unauthenticated client or a wrong configuration can fail a hundred times a second, and the log
must stay readable. Members that are away are logged by `absences.py`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import structlog

from cluster.replication.peers.absences import Absences, Way

log = structlog.get_logger(__name__)

UNAUTHENTICATED = "unauthenticated"  # replaces the id of a peer that has not proved one
# Kinds that mean a missing connection, and its direction.
_ABSENCES = {"unreachable": Way.TO, "lost": Way.TO, "left": Way.FROM}
# The peer connects again in a moment and is admitted then, or it has lost interest.
_PASSING = frozenset({"superseded", "hung_up"})
# Log lines of the other kinds. A verdict that is missing here has `_REFUSED`.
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
# These stay wrong until a person corrects something: they are logged once, and repeated rarely.
_LASTING = frozenset({"secret", "certificate", "twice", "copy"})

# Each kind and peer has a line, the next one after this time, then after twice the time. Seconds.
LOG_SECS = 10.0
LASTING_LOG_SECS = 600.0
LOG_SECS_MAX = 3600.0
# Any node with the secret can choose new names, so the number of remembered lines is limited.
REMEMBERED_MAX = 1_000


@dataclass(slots=True)
class _Said:
    """The last log line for one kind and peer."""

    until: float  # until then failures are only counted
    pause_secs: float
    more: int = 0  # failures since that line


class Tally:
    """Counts failures, and keeps repeated ones from filling the log.

    `counts`: failures by kind. `clock()`: seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.counts: Counter[str] = Counter()
        self.absences = Absences(clock)
        self._clock = clock
        self._logged: dict[tuple[str, str], _Said] = {}

    def note(self, kind: str, peer: str, text: str) -> None:
        """A failure of this kind with `peer`, a node id or `UNAUTHENTICATED`."""
        self.counts[kind] += 1
        way = _ABSENCES.get(kind)
        if way is not None:
            self.absences.lost(peer, way, text)
            return
        if kind in _PASSING:
            return
        self.absences.explain(peer, text)
        now = self._clock()
        said = self._logged.get((kind, peer))
        if said is not None and now < said.until:
            said.more += 1
            return
        if said is None:
            if len(self._logged) >= REMEMBERED_MAX:
                self._logged.clear()
            lasting = kind in _LASTING and peer != UNAUTHENTICATED
            said = _Said(now, LASTING_LOG_SECS if lasting else LOG_SECS)
            self._logged[kind, peer] = said
        more, said.more = said.more, 0
        said.until = now + said.pause_secs
        said.pause_secs = min(said.pause_secs * 2, LOG_SECS_MAX)
        log.warning(_TEXTS.get(kind, _REFUSED), kind=kind, peer=peer, reason=text, more=more)

    def mended(self, peer: str) -> None:
        """The peer can be reached again: the next failure is logged at once."""
        for kind in _LASTING - {"twice"}:
            self._logged.pop((kind, peer), None)
