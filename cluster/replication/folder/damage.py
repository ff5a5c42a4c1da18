"""Tracks damaged data that this node cannot discard yet, because the cluster still needs its log.

A node that discards its data loses its vote. The log may also hold the only copy of some entries.
So `Keeper` discards the data only once the other members have a majority without this node.
"""

import structlog

from cluster.replication.core import Core
from cluster.storage.errors import DataDamaged

# The name of a logger appears in its lines, so all parts of the keeper share one name.
log = structlog.get_logger("cluster.replication.keeper")

# A leader with a damaged state transfers leadership, because it cannot send snapshots. These are
# the first and the longest pause between two attempts. The pause grows, because the other members
# may be damaged too and may pass leadership back.
HAND_OVER_SECS_MIN = 2.0
HAND_OVER_SECS_MAX = 300.0


class DeferredDamage:
    """The damage with which this node continues to run, if there is any."""

    def __init__(self) -> None:
        self.error: DataDamaged | None = None
        self.reads_state = True  # false if the state is damaged, so that only the log is used
        # When a leader with damaged data next tries to transfer leadership, and the pause after it.
        self._hand_over_at = 0.0
        self._hand_over_secs = HAND_OVER_SECS_MIN

    def defer(self, error: DataDamaged) -> None:
        """Records and logs damage that a background task has found. Keeps only the first error."""
        if self.error is None:
            log.error(
                "data on disk is damaged. It will be set aside once the other members have a"
                " majority without this node. Restart the missing members",
                error=str(error),
            )
            self.error = error

    def use_log_only(self, error: DataDamaged) -> None:
        """Records that the state is damaged, so that the next opening does not use it."""
        self.error = error
        self.reads_state = False

    def hand_over_if_due(self, core: Core, now: float) -> None:
        """Tries to transfer leadership if this node leads. `now` is the loop's time."""
        if core.raft.is_leader and now >= self._hand_over_at:
            self._hand_over_at = now + self._hand_over_secs
            self._hand_over_secs = min(2 * self._hand_over_secs, HAND_OVER_SECS_MAX)
            # An empty target selects the most up-to-date member.
            core.driver.transfer("", lambda refusal: None)

    def clear(self) -> None:
        """Forgets the damage, because the data is being replaced."""
        self.error = None
        self.reads_state = True
        self._hand_over_at = 0.0
        self._hand_over_secs = HAND_OVER_SECS_MIN
