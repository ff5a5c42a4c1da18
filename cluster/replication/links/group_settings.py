"""The configuration of a member of a cluster."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from cluster.replication.peers.trust import Trust


@dataclass(frozen=True)
class GroupSettings:
    """The settings from the configuration's `raft` section: the members, and how to reach them."""

    node_id: str
    # `raft.peers`: maps each node id to the "host:port" of its Raft port. It includes this node.
    members: Mapping[str, str]
    # The address on which this node listens for its peers. Port 0 selects a free port.
    host: str
    port: int
    # The secret or certificates with which the nodes authenticate each other.
    trust: Trust
    # A leader that was silent for this long is replaced.
    election_timeout_secs: float = 1.0
    # A leader sends a heartbeat this often.
    heartbeat_secs: float = 0.3
    # `raft.discovery`: a "host:port" that reaches an arbitrary node of the cluster, or "".
    discovery: str = ""
    # Where the IP addresses of the other nodes are kept for the next start.
    peers_file: Path | None = None
