"""Builds the hints and commands that help operators add a node to the cluster."""

import re
from collections.abc import Mapping

from taskq.membership.texts import is_other_cluster, other_address_hint, waiting_nodes_text

# The hosts that a node reports if it listens on all interfaces and has no advertised address.
_EVERYWHERE = ("", "0.0.0.0", "[::]")
# Addresses are validated, because they come from non-members and get pasted into a shell.
_ADDRESS = re.compile(r"[\w.:\[\]-]{1,255}:\d{1,5}", re.ASCII)
# The most commands to suggest at once. The text is part of every status, so it must stay short.
_COMMAND_COUNT_MAX = 8


def first_usable(*addresses: str) -> str:
    """Returns the first address that another machine can connect to, or "" if there is none."""
    for address in addresses:
        host, _, _ = address.rpartition(":")
        if host not in _EVERYWHERE:
            return address
    return ""


def add_command(node_id: str, address: str) -> str:
    """Returns the command that adds a node, in backticks.

    `address` is the address that the node reports. Its unusable parts are replaced by placeholders.
    """
    if not _ADDRESS.fullmatch(address):
        address = "HOST:PORT"
    elif not first_usable(address):
        _, _, port = address.rpartition(":")
        address = f"HOST:{port}"
    return f"`taskq cluster add {node_id} {address}`"


def waiting_text(waiting: Mapping[str, str]) -> str:
    """Returns instructions for adding the waiting nodes, or "" if there are none.

    `waiting` maps each node's id to its address.
    """
    commands = [add_command(node_id, address) for node_id, address in sorted(waiting.items())]
    return waiting_nodes_text(commands[:_COMMAND_COUNT_MAX]) if commands else ""


def unreached_text(address: str, announced: str, failure: str) -> str:
    """Returns advice for a new node that the leader could not reach at `address`.

    - `announced`: the address that the node itself has reported, or "".
    - `failure`: why the last connection to the node failed, or "".
    """
    usable_address = first_usable(announced)
    if usable_address and usable_address != address:
        return other_address_hint(announced)
    if is_other_cluster(failure):
        return (
            "The node there belongs to another cluster. If that is the cluster from before a"
            " restore or recovery, stop all of its nodes, empty their data folders, and start them"
            " again"
        )
    details = f"The last attempt: {failure}" if failure else "See the leader's log for details"
    return (
        "Check that it is running, with its own id, members of this cluster in raft.peers, and the"
        f" same raft.secret or certificates. {details}"
    )
