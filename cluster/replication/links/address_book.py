"""Decides which nodes this node dials, and at which addresses.

Connections between nodes are one-way. So a node dials the members of its cluster, and also each
non-member that is connected to it, such as a node that is being added or was removed.
"""

from collections.abc import Collection, Mapping

from cluster.replication.links.environment import Network
from cluster.replication.peers.network import NOWHERE


class AddressBook:
    """Stores the addresses of other nodes, and tells the network which of them to dial."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.announced: dict[str, str] = {}  # the Raft address that each peer has reported
        # The arguments of the last `set_members` call.
        self._members: dict[str, str] = {}
        self._spare: dict[str, str] = {}
        self._learners: set[str] = set()
        # The addresses of connected non-members, which are dialled so that they can get replies.
        self._non_members: dict[str, str] = {}

    def set_members(
        self,
        addresses: Mapping[str, str],
        spare: Mapping[str, str] = NOWHERE,
        learners: Collection[str] = (),
    ) -> None:
        """Sets the nodes that this node dials.

        - `addresses`: maps node ids to the "host:port" of their Raft ports. Empty addresses are
          skipped.
        - `spare`: fallback addresses for some of the nodes.
        - `learners`: the nodes that are being added. They must be reached at exactly their given
          address, so a connection to another address is closed.

        A removed member stays connected. It may lead until its removal is committed, and it has to
        learn of the removal.
        """
        members = {node_id: address for node_id, address in addresses.items() if address}
        # Do nothing if all three arguments are the same as in the last call.
        if (members, spare, {*learners}) != (self._members, self._spare, self._learners):
            # Connected nodes that are no longer in the list continue to be dialled as non-members.
            connected = self._network.heard_from()
            previous_members = {
                node_id: self.announced.get(node_id) or address
                for node_id, address in self._members.items()
                if node_id in connected
            }
            self._non_members = {
                node_id: address
                for node_id, address in {**self._non_members, **previous_members}.items()
                if node_id not in members
            }
            self._members = members
            self._spare = dict(spare)
            self._learners = {*learners}
            self._set_peers()

    def welcome(self, peer_id: str, address: str) -> None:
        """Records the address that a connected peer has reported.

        A non-member is dialled at that address, so that this node can send replies to it.
        """
        self.announced[peer_id] = address
        if peer_id not in self._members and self._non_members.get(peer_id) != address:
            self._non_members[peer_id] = address
            self._set_peers()

    def is_member(self, peer_id: str) -> bool:
        """Returns whether the last `set_members` call gave an address for the peer."""
        return peer_id in self._members

    def drop_non_member(self, peer_id: str) -> None:
        """Stops dialling a peer that has disconnected, unless it is a member."""
        if self._non_members.pop(peer_id, None) is not None:
            self._set_peers()

    def _set_peers(self) -> None:
        self._network.set_peers({**self._non_members, **self._members}, self._spare, self._learners)
