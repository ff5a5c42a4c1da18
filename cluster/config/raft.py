"""Declares the `raft` settings: the cluster's members, their authentication, and Raft's timing.

The functions that declare a setting come from `fields.py`. They take the default, the help text,
and then the valid values.
"""

from typing import Annotated

from pydantic import BeforeValidator, Field, SecretStr

from cluster.config.fields import Flag, Number, Whole, count, flag, port, span, text
from cluster.config.groups import A_FILE, AN_ADDRESS, DAY_SECS, Group, Name
from cluster.config.places import (
    PORT_MAX,
    Address,
    FilePath,
    Host,
    as_list,
    join_address,
    split_address,
)
from taskq.text.spelling import plain

A_PEER = "NODE_ID=HOST:PORT"


class Peer(Group):
    """A member of the cluster, with the address of its Raft port."""

    node_id: Name
    host: Host
    port: Annotated[int, Field(ge=1, le=PORT_MAX)]

    def __str__(self) -> str:
        return f"{self.node_id}={join_address(self.host, self.port)}"


def _as_peer(value: object) -> object:
    """Parses NODE_ID=HOST:PORT into the fields of a `Peer`."""
    if not isinstance(value, str):
        return value
    node_id, equals, address = plain(value).partition("=")
    if not equals:
        raise ValueError(f"not {A_PEER}")
    host, port_number = split_address(address)
    return {"node_id": node_id, "host": host, "port": port_number}


class Raft(Group):
    """Replication between the nodes of a cluster."""

    enabled: Flag = flag(
        False,
        "Run as a member of the cluster that peers lists. If false, the node is a single broker.",
    )
    node_id: Name = text(
        "node1",
        "Unique name of this node. Never reuse it for another node.",
        "1 to 64 characters from A-Z a-z 0-9 . _ -",
    )
    port: Whole = port(6380, "Port for connections from other nodes.")
    advertise: Address | None = text(
        None,
        "Address advertised to other nodes, if it differs from broker.host and port.",
        AN_ADDRESS,
    )
    peers: Annotated[
        tuple[Annotated[Peer, BeforeValidator(_as_peer)], ...], BeforeValidator(as_list)
    ] = text(
        (),
        "All members of the cluster; at the first start, its founding members. The list may"
        " include this node.",
        f"a list of {A_PEER}, such as node2=10.0.0.2:6380",
    )
    discovery: Address | None = text(
        None,
        "Address that leads to the Raft port of any node, such as a Kubernetes Service. It is"
        " used while a member cannot be found by its host name. You can also set it with"
        " TASKQ_DISCOVERY.",
        AN_ADDRESS,
    )
    secret: Annotated[SecretStr, Field(min_length=16)] | None = text(
        None,
        "Shared secret that authenticates nodes if no certificates are set.",
        "at least 16 characters",
    )
    previous_secret: Annotated[SecretStr, Field(min_length=16)] | None = text(
        None, "A second secret that is accepted during a rotation.", "at least 16 characters"
    )
    cert_file: FilePath | None = text(None, "Certificate of this node for the Raft port.", A_FILE)
    key_file: FilePath | None = text(None, "Private key of the node certificate.", A_FILE)
    ca_file: FilePath | None = text(
        None, "CA certificate that verifies the certificates of all nodes.", A_FILE
    )
    election_timeout_ms: Whole = count(
        1000,
        "Time without a message from the leader after which an election starts.",
        least=100,
        most=60_000,
        unit="milliseconds",
    )
    heartbeat_interval_ms: Whole = count(
        300, "Time between heartbeats from the leader.", least=10, most=30_000, unit="milliseconds"
    )
    snapshot_interval_secs: Number = span(
        300,
        "Time between checkpoints. A checkpoint is skipped if the log has not changed.",
        least=1,
        most=DAY_SECS,
        unit="seconds",
    )

    @property
    def others(self) -> tuple[Peer, ...]:
        """All peers except this node."""
        return tuple(peer for peer in self.peers if peer.node_id != self.node_id)
