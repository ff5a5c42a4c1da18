"""Decides whether a certificate is shared by all nodes or belongs to a single node.

A shared certificate has a wildcard for the nodes' hosts, such as `*.taskq-peers`. The difference
determines which peers a node accepts:

- A node with a shared certificate accepts any peer whose certificate has the same wildcards.
- A node with its own certificate requires the peer's node id in the peer's certificate. This
  applies even if its own certificate also has a wildcard.
"""

from collections.abc import Collection
from typing import NamedTuple


class Sharing(NamedTuple):
    """The facts about a node that are needed to recognise a shared certificate."""

    hosts: tuple[str, ...] = ()  # the hosts at which this node is reached
    node_ids: frozenset[str] = frozenset()  # this node's id, and the ids in `raft.peers`

    @property
    def wildcards(self) -> list[str]:
        """The wildcards that match the hosts, such as `*.example.com` for `a.example.com`."""
        domains = (host.lower().rstrip(".").partition(".")[2] for host in self.hosts)
        return sorted({f"*.{domain}" for domain in domains if domain and not _is_address(domain)})

    def shared_names(self, names: Collection[str]) -> frozenset[str]:
        """Returns the entries of `self.wildcards` that appear in a certificate's `names`.

        An empty result means that the certificate is not shared. A certificate with exactly one
        node id belongs to that node, and never counts as shared. A shared certificate lists either
        no node ids or several.
        """
        if len(self.node_ids.intersection(names)) == 1:
            return frozenset()
        return frozenset(self.wildcards).intersection(names)


def _is_address(domain: str) -> bool:
    """Returns whether `domain` ends in a number, and so is really part of an IPv4 address."""
    return domain.rpartition(".")[2].isdigit()


NOT_SHARED = Sharing()
