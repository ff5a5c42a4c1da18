"""Which cluster a client works with. An address alone does not tell.

    none known --first answer--> A --A is gone, only B answers--> B: a warning names both

Another cluster may take over a port. A node may also come back from a backup or with an empty disk:
then its cluster has a new id. While any node of the known cluster answers, the client ignores nodes
of other clusters.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from taskq.client.network.address import Address
from taskq.errors import ConnectionFailed

_log = logging.getLogger("taskq.client")

# If a configured address does not answer, a node of the known cluster may come back there. The
# client waits this long for it: a restart takes less, and a call has 30 s by default.
LOYAL_SECONDS = 10.0


class OtherCluster(ConnectionFailed):
    """A node answered that belongs to another cluster than this client's."""


class KnownCluster:
    """Accepts or rejects a node by its cluster. `id` is empty until a node has named one."""

    def __init__(self) -> None:
        self.id = ""
        self._others: dict[Address, str] = {}  # address -> the other cluster that answered there
        self._others_since: float | None = None
        self._reported: set[tuple[Address, str]] = set()

    def met(self, cluster_id: str) -> None:
        """A node of the known cluster has answered, or the first node ever. `cluster_id` is empty
        while the node's cluster is being founded."""
        self.id = self.id or cluster_id
        self._others.clear()
        self._others_since = None

    def is_other(self, cluster_id: str) -> bool:
        """Whether a node that names this id belongs to another cluster than the known one."""
        return bool(cluster_id and self.id and cluster_id != self.id)

    def check(self, address: Address, cluster_id: str, now: float) -> None:
        """A node at `address` named its cluster. Raises OtherCluster if it is another one."""
        if not self.is_other(cluster_id):
            self._others.pop(address, None)
            return
        self._others[address] = cluster_id
        if self._others_since is None:
            self._others_since = now
        if (address, cluster_id) not in self._reported:
            self._reported.add((address, cluster_id))
            _log.warning(
                "%s belongs to cluster %s. This client uses cluster %s and will try its other"
                " addresses.",
                address,
                cluster_id,
                self.id,
            )
        raise OtherCluster(f"belongs to cluster {cluster_id}, not to {self.id}")

    def move(self, configured: Sequence[Address], now: float) -> bool:
        """Called if no node of the known cluster answers. Returns whether the client changes to
        another cluster: at once if all configured addresses belong to others, else after
        `LOYAL_SECONDS`."""
        if self._others_since is None or not self._others:
            return False
        everywhere = all(address in self._others for address in configured)
        if not everywhere and now - self._others_since < LOYAL_SECONDS:
            return False
        found = [address for address in configured if address in self._others]
        address = next(iter(found or self._others))
        before, self.id = self.id, self._others[address]
        _log.warning(
            "No node of cluster %s is reachable. This client now uses cluster %s at %s: it may be"
            " the same cluster, restored from a backup, or another one. Requests that cluster %s"
            " did not answer are not resent.",
            before,
            self.id,
            address,
            before,
        )
        self._reported.clear()
        self.met(self.id)
        return True
