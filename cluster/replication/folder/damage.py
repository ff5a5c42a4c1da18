"""Tracks damaged data that this node cannot discard yet, because the cluster still needs its log.

A node that discards its data loses its vote. The log may also hold the only copy of some entries.
So `Keeper` discards the data only once the other members have a majority without this node.
"""

import structlog

from cluster.replication.core import Core
from cluster.storage.errors import DataDamaged

# The name of a logger appears in its lines, so all parts of the keeper share one name.
log = structlog.get_logger("cluster.replication.keeper")


class DeferredDamage:
    """The damage with which this node continues to run, if there is any."""

    def __init__(self) -> None:
        self.error: DataDamaged | None = None
        self.reads_state = True  # false if the state is damaged, so that only the log is used
        self._marked_core: Core | None = None  # the core that was last marked as damaged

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

    def mark(self, core: Core) -> None:
        """Ranks this node as damaged, so that it hands over if it leads."""
        self._marked_core = core
        core.set_damaged(True)

    def clear(self) -> None:
        """Forgets the damage, because it has passed or the data is being replaced."""
        self.error = None
        self.reads_state = True
        if self._marked_core is not None:
            self._marked_core.set_damaged(False)
            self._marked_core = None
