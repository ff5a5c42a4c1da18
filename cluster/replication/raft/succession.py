"""Makes a leader hand over, without being asked, to a member that is fitter (`fitness.py`).

The target must be strictly fitter, so among equals the leader stays, even if all are full. The
target must also have applied the whole log, so that it is not behind once it leads. The model
`chaos/models/succession.py` shows that leadership then comes to rest (rule A7 in
`cluster/DESIGN.md`).
"""

from functools import partial
from typing import NamedTuple

import structlog

from cluster.replication.raft.fitness import Fitness, Ranking
from cluster.replication.raft.leading import Leading
from cluster.replication.raft.raft import Raft
from cluster.replication.raft.transfer import Transfer
from taskq.errors import Refusal

log = structlog.get_logger(__name__)

# A new leader and its peers have this many election timeouts to apply the log.
APPLYING_TIMEOUTS = 0.5
# A transfer holds up all commands. So a member that did not take over is left alone for one
# election timeout. That pause doubles with each further failure, up to this many timeouts.
PAUSE_TIMEOUTS_MAX = 16


class _Pause(NamedTuple):
    """The time for which a member is not offered the leadership again."""

    secs: float
    until: float


class Succession:
    """Starts the transfers that nobody has asked for. `timeout_secs` is the election timeout."""

    def __init__(
        self, raft: Raft, ranking: Ranking, transfer: Transfer, timeout_secs: float
    ) -> None:
        self._raft = raft
        self._ranking = ranking
        self._transfer = transfer
        self._timeout_secs = timeout_secs
        self._pauses: dict[str, _Pause] = {}  # by the id of the member that did not take over

    @property
    def is_first_attempt(self) -> bool:
        """Whether a transfer is in progress, and none has failed since this leader was healthy."""
        return self._transfer.holding and not self._pauses

    def elected(self, now: float) -> None:
        """Starts afresh, because this node has won an election."""
        self._ranking.applying_until = now + APPLYING_TIMEOUTS * self._timeout_secs
        self._pauses.clear()

    def turn(self, leading: Leading, now: float) -> None:
        """Offers the leadership to a member for as long as that one is fitter than this leader."""
        own = self._ranking.own(now)
        target = self._transfer.offered_to
        if target in leading.peers and self._ranking.of_peer(target, leading, now) <= own:
            self._transfer.withdraw()
        if self._transfer.holding:
            return
        if own is Fitness.HEALTHY:
            self._pauses.clear()
            return
        successors = self._ranking.successors(leading, now)
        target = next((peer_id for peer_id in successors if not self._is_paused(peer_id, now)), "")
        if not target or self._ranking.of_peer(target, leading, now) <= own:
            return
        log.info(
            "another member is fitter to lead than this leader",
            member=target,
            this_leader=own.name.lower(),
        )
        ended = partial(self._ended, target, now)
        self._transfer.begin(target, leading, now, ended, is_offer=True)

    def _is_paused(self, peer_id: str, now: float) -> bool:
        pause = self._pauses.get(peer_id)
        return pause is not None and now < pause.until

    def _ended(self, target: str, began_at: float, refusal: Refusal | None) -> None:
        # A leader that is not ready accepts no commands anyway, so it tries again at once.
        if refusal is None or not self._raft.is_leader:
            return
        timeout_secs = self._timeout_secs
        secs = 2 * self._pauses[target].secs if target in self._pauses else timeout_secs
        secs = min(secs, PAUSE_TIMEOUTS_MAX * timeout_secs)
        self._pauses[target] = _Pause(secs, until=began_at + timeout_secs + secs)
