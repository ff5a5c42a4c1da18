"""Remembers which cluster a client belongs to, and rejects the nodes of other clusters.

An address does not identify a cluster. Another cluster may take over the port. A cluster also gets
a new id when it is restored from a backup or restarted with empty disks.

The client adopts the cluster of the first node that answers. It ignores other clusters for as long
as any node of its own cluster is reachable. If only another cluster answers, the client eventually
switches to that cluster and logs a warning.
"""

import logging
from collections.abc import Sequence

from taskq.client.network.address import Address
from taskq.errors import ConnectionFailed

_log = logging.getLogger("taskq.client")

# How long the client waits for its cluster to return before it switches to another. This is longer
# than a restart, and shorter than a call's default timeout of 30 s.
LOYAL_SECONDS = 10.0


class OtherCluster(ConnectionFailed):
    """The node that answered belongs to a different cluster."""


class KnownCluster:
    """Accepts or rejects nodes by their cluster id."""

    def __init__(self) -> None:
        self.id = ""  # The id of the client's cluster. It is empty until a node has reported it.
        # The id of each other cluster that has answered, by address.
        self._others: dict[Address, str] = {}
        # When another cluster first answered. Contact with the client's cluster resets it to None.
        self._others_since: float | None = None
        # The pairs of address and cluster id for which a warning has been logged.
        self._reported: set[tuple[Address, str]] = set()

    def met(self, cluster_id: str) -> None:
        """Records contact with the client's cluster. The first contact sets `id`.

        `cluster_id` is empty if the node's cluster is still being formed.
        """
        self.id = self.id or cluster_id
        self._others.clear()
        self._others_since = None

    def is_other(self, cluster_id: str) -> bool:
        """Returns whether an id is known to belong to a different cluster."""
        return bool(cluster_id and self.id and cluster_id != self.id)

    def check(self, address: Address, cluster_id: str, now: float) -> None:
        """Raises OtherCluster if the node at `address` has reported a different cluster id."""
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
        """Switches to another cluster if it is time to, and returns whether it did.

        Call this when no node of the client's cluster answers. `configured` has the addresses from
        the client's URL. The switch is immediate if every such address now leads to another
        cluster. Otherwise the client waits for `LOYAL_SECONDS`.
        """
        if self._others_since is None or not self._others:
            return False
        all_replaced = all(address in self._others for address in configured)
        if not all_replaced and now - self._others_since < LOYAL_SECONDS:
            return False
        # Prefer a cluster that answered at a configured address.
        preferred = [address for address in configured if address in self._others]
        address = preferred[0] if preferred else next(iter(self._others))
        old_id = self.id
        self.id = self._others[address]
        _log.warning(
            "No node of cluster %s is reachable. This client now uses cluster %s at %s: it may be"
            " the same cluster, restored from a backup, or another one. Requests that cluster %s"
            " did not answer are not resent.",
            old_id,
            self.id,
            address,
            old_id,
        )
        self._reported.clear()
        self.met(self.id)
        return True
