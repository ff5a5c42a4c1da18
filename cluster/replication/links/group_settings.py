"""The configuration of a member of a cluster."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from cluster.replication.peers.trust import Trust


@dataclass(frozen=True)
class GroupSettings:
    """What replication needs of the group `raft`: who the members are, and how to reach them."""

    node_id: str
    # `raft.peers`: node id -> "host:port" of the Raft port, with this node.
    members: Mapping[str, str]
    # Where this node listens for the others. Port 0: a free one.
    host: str
    port: int
    trust: Trust
    # A leader that was silent for this long is replaced.
    election_timeout_secs: float = 1.0
    # A leader sends a heartbeat this often.
    heartbeat_secs: float = 0.3
    # `raft.discovery`: "host:port" that leads to any node, or empty.
    discovery: str = ""
    # Where the IP addresses of the other nodes are kept for the next start.
    peers_file: Path | None = None
