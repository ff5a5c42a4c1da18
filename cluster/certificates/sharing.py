"""Tells a certificate that all nodes share from the certificate of one node. Pure.

A shared certificate has a wildcard for the nodes' hosts, such as `*.taskq-peers`. A node that has
one accepts every certificate with the same wildcards as that of any node. A node with a certificate
of its own accepts only node ids, even if that certificate has a wildcard, too.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple


class Sharing(NamedTuple):
    """`hosts`: where this node is reached. `node_ids`: its own id, and those in `raft.peers`."""

    hosts: tuple[str, ...] = ()
    node_ids: frozenset[str] = frozenset()

    @property
    def wildcards(self) -> list[str]:
        """The wildcards that match the hosts."""
        domains = (host.lower().rstrip(".").partition(".")[2] for host in self.hosts)
        return sorted({f"*.{one}" for one in domains if one and not _is_address(one)})

    def shared_names(self, names: Collection[str]) -> frozenset[str]:
        """The wildcards that make a certificate with these names a shared one; empty if it is not.

        It may have the ids of several nodes, for nodes that still have certificates of their own.
        """
        if len(self.node_ids.intersection(names)) == 1:
            return frozenset()
        return frozenset(self.wildcards).intersection(names)


def _is_address(domain: str) -> bool:
    return domain.rpartition(".")[2].isdigit()


NOT_SHARED = Sharing()
