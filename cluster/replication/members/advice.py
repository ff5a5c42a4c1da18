"""What operators are told about adding nodes, with addresses that they can use. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

from taskq.membership.texts import is_other_cluster, other_address_hint, waiting_nodes_text

# A node reports these if it listens on all addresses and was given none to advertise.
_EVERYWHERE = ("", "0.0.0.0", "[::]")
# People paste the command into a shell, and the address comes from a node that is not a member.
_ADDRESS = re.compile(r"[\w.:\[\]-]{1,255}:\d{1,5}", re.ASCII)
# Keeps the text short: it is part of every status.
_COMMAND_COUNT_MAX = 8


def first_usable(*addresses: str) -> str:
    """The first address that another machine can connect to; empty if there is none."""
    return next((one for one in addresses if one.rpartition(":")[0] not in _EVERYWHERE), "")


def add_command(node_id: str, address: str) -> str:
    """The command that adds a node, in backticks. `address`: what the node reports."""
    if not _ADDRESS.fullmatch(address):
        address = "HOST:PORT"
    elif not first_usable(address):
        address = f"HOST:{address.rpartition(':')[2]}"
    return f"`taskq cluster add {node_id} {address}`"


def waiting_text(waiting: Mapping[str, str]) -> str:
    """For the leader's status. `waiting`: id -> address of nodes that run and are no members."""
    commands = [add_command(*one) for one in sorted(waiting.items())]
    return waiting_nodes_text(commands[:_COMMAND_COUNT_MAX]) if commands else ""


def unreached_text(address: str, announced: str, failure: str) -> str:
    """What to check if a node was not found at `address`. `announced`: the address that it reports,
    if it has connected. `failure`: why the last connection to it failed, if that is known."""
    if first_usable(announced) not in ("", address):
        return other_address_hint(announced)
    if is_other_cluster(failure):
        return (
            "The node there belongs to another cluster. If that is the cluster from before a"
            " restore or recovery, stop all of its nodes, empty their data folders, and start them"
            " again"
        )
    return (
        "Check that it is running, with its own id, members of this cluster in raft.peers, and the"
        " same raft.secret or certificates. "
        + (f"The last attempt: {failure}" if failure else "See the leader's log for details")
    )
