"""Writes and parses the messages about nodes that are joining a cluster.

Nodes write these messages. Other nodes and the command line, possibly of another version, parse
them. The wording must therefore not change.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from taskq.membership.condition import Condition

_JOINING_PREFIX = "no member yet"
_WAITING_NODES_PREFIX = "nodes are waiting to be added: "


def joining_text(add_command: str) -> str:
    """Returns the status of a node that is running, but has not been added to the cluster."""
    return f"{_JOINING_PREFIX}: {add_command} makes it one"


def is_joining(status: str) -> bool:
    """Returns whether a status was written by `joining_text`."""
    return status.startswith(_JOINING_PREFIX)


def waiting_nodes_text(add_commands: Iterable[str]) -> str:
    """Returns the leader's status while nodes wait to be added.

    Each command must be enclosed in backticks.
    """
    return _WAITING_NODES_PREFIX + ", ".join(add_commands)


def parse_waiting_nodes(status: str) -> list[str]:
    """Returns the commands in a status from `waiting_nodes_text`, without their backticks.

    The list is empty for any other status.
    """
    if not status.startswith(_WAITING_NODES_PREFIX):
        return []
    # Every second part lies between a pair of backticks.
    return status.split("`")[1::2]


def other_cluster_text(peer_id: str, peer_cluster: str, own_cluster: str) -> str:
    """Returns the error for a handshake with a node of another cluster."""
    return f"{peer_id} belongs to cluster {peer_cluster}, this node to {own_cluster}"


def is_other_cluster(error: str) -> bool:
    """Returns whether a handshake failed because the nodes belong to different clusters.

    The node that notices the mismatch reports `other_cluster_text`. Its peer reports only a code.
    """
    return " belongs to cluster " in error or Condition.OTHER_CLUSTER in error


class UnreachableNode(NamedTuple):
    """The details of the leader's failure to connect to a new node."""

    # What the operator should check.
    hint: str
    # The port that the new node says it listens on. Set only if the address that the node reports
    # differs from the address that the leader tried.
    reported_port: str | None


def unreachable_text(node_id: str, address: str, hint: str) -> str:
    """Returns the message with which the leader refuses to add a node that it cannot reach."""
    return f"{node_id} cannot be reached at {address}: nothing was changed. {hint}"


def other_address_hint(reported_address: str) -> str:
    """Returns the hint for an unreachable node that has reported a different address."""
    return f"It is running, and reports that its Raft port is at {reported_address}"


def parse_unreachable(message: str) -> UnreachableNode | None:
    """Parses a message from `unreachable_text`. Returns None for any other message."""
    refusal = re.search(r"cannot be reached at \S+: nothing was changed\. (?P<hint>.*)", message)
    if refusal is None:
        return None
    address = re.search(r"reports that its Raft port is at \S+:(?P<port>\d+)", message)
    return UnreachableNode(refusal["hint"], address["port"] if address else None)
