"""The group `raft`: who the members are, how they trust each other, how long they wait."""

from __future__ import annotations

from typing import Annotated, Any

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
    """Another member of the group: its id and where its Raft port is."""

    node_id: Name
    host: Host
    port: Annotated[int, Field(ge=1, le=PORT_MAX)]

    def __str__(self) -> str:
        return f"{self.node_id}={join_address(self.host, self.port)}"


def _as_peer(value: Any) -> Any:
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
        False, "Run as a member of the cluster in peers. If false, the node is a single broker."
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
        " dialled while a member is not found by its host name. TASKQ_DISCOVERY sets it, too;"
        " version 0.2.0 ignores that variable.",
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
        100,
        60_000,
        "milliseconds",
    )
    heartbeat_interval_ms: Whole = count(
        300, "Time between heartbeats from the leader.", 10, 30_000, "milliseconds"
    )
    snapshot_interval_secs: Number = span(
        300,
        "Time between checkpoints. A checkpoint is skipped if the log has not changed.",
        1,
        DAY_SECS,
        "seconds",
    )

    @property
    def others(self) -> tuple[Peer, ...]:
        """The peers but for this node."""
        return tuple(peer for peer in self.peers if peer.node_id != self.node_id)
