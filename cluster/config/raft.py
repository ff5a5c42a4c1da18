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
    """The group of brokers that agree. Without it a broker is a group of one."""

    enabled: Flag = flag(
        False, "Be a member of the cluster of peers; without it a durable group of one."
    )
    node_id: Name = text(
        "node1", "Name of this node; never given to another.", "1 to 64 of A-Z a-z 0-9 . _ -"
    )
    port: Whole = port(6380, "Port for the other nodes.")
    advertise: Address | None = text(
        None, "Address told to the other nodes, where it differs from host and port.", AN_ADDRESS
    )
    peers: Annotated[
        tuple[Annotated[Peer, BeforeValidator(_as_peer)], ...], BeforeValidator(as_list)
    ] = text(
        (),
        "All members, or those that found the cluster; this node may be listed, too.",
        f"a list of {A_PEER}, such as node2=10.0.0.2:6380",
    )
    secret: Annotated[SecretStr, Field(min_length=16)] | None = text(
        None, "Shared by all nodes, where there are no certificates.", "at least 16 characters"
    )
    previous_secret: Annotated[SecretStr, Field(min_length=16)] | None = text(
        None, "Accepted beside the secret, while that is being changed.", "at least 16 characters"
    )
    cert_file: FilePath | None = text(None, "Certificate of this node for the Raft port.", A_FILE)
    key_file: FilePath | None = text(None, "Private key of that certificate.", A_FILE)
    ca_file: FilePath | None = text(None, "Authority that signed all nodes' certificates.", A_FILE)
    election_timeout_ms: Whole = count(
        1000, "Silence of the leader after which another is elected.", 100, 60_000, "milliseconds"
    )
    heartbeat_interval_ms: Whole = count(
        300, "Time between two signs of life of the leader.", 10, 30_000, "milliseconds"
    )
    snapshot_interval_secs: Number = span(
        300, "Time between two checkpoints, if the log was written.", 1, DAY_SECS, "seconds"
    )

    @property
    def others(self) -> tuple[Peer, ...]:
        """The peers but for this node."""
        return tuple(peer for peer in self.peers if peer.node_id != self.node_id)
