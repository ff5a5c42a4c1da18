"""Keeps a leader with free space from filling the disks that its majority depends on.

A follower stores every entry, even below its reserve. If the disks of a majority ran out
completely, the cluster could not even drain its queues. So the leader refuses commands that need
space while it cannot commit without an *exhausted* member: one that has used half of the reserve
(rule L6 in `cluster/DESIGN.md`).
"""

from collections.abc import Mapping

import structlog

from cluster.replication.disk_space import HYSTERESIS, RETRY_MS
from taskq.errors import ErrorCode, Refusal, refuse

log = structlog.get_logger(__name__)


class MajoritySpace:
    """Tracks whether enough followers have space. `reserve_bytes` is this node's reserve."""

    def __init__(self, reserve_bytes: int) -> None:
        self._exhausted_below = reserve_bytes / 2
        # The answer to commands that need space, or None while a majority has enough.
        self.refusal: Refusal | None = None

    def look(self, full_peers: Mapping[str, int], dispensable_count: int) -> None:
        """Sets `refusal`. A node that does not lead passes no peers.

        - `full_peers`: the free bytes of each voting peer that is below its reserve.
        - `dispensable_count`: how many voting peers the leader has beyond those of a majority.
        """
        limit = self._exhausted_below * (1 if self.refusal is None else HYSTERESIS)
        exhausted = sorted(peer_id for peer_id, free in full_peers.items() if free < limit)
        if len(exhausted) <= max(dispensable_count, 0):
            self.refusal = None
            return
        names = ", ".join(exhausted)
        if self.refusal is None:
            log.error(
                "the disks of other members are nearly full, and there is no majority without"
                " them: submits and large results are refused. Free some space there",
                members=names,
            )
        text = (
            f"the cluster depends on {names}, where less than half of the reserve is free"
            " (persistence.disk_reserve_bytes)"
        )
        self.refusal = refuse(ErrorCode.DISK_FULL, text, RETRY_MS)
