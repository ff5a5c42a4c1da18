"""Codes for what may be wrong with a member of a cluster."""

from __future__ import annotations

from enum import StrEnum


class Condition(StrEnum):
    """What is wrong with a member, as a code for programs. Codes are on the wire and are never
    reused. A later version may add some."""

    LOST_LOG = "lost_log"  # it has no vote until it has caught up
    SUPERSEDED = "superseded"  # its name was given to another disk
    DISK_FAILED = "disk_failed"  # writes to its disk fail; it tries again
    DISK_STUCK = "disk_stuck"  # a write does not end
    DISK_FULL = "disk_full"  # free space is below the reserve: as leader it would refuse new tasks
    DIFFERS = "differs"  # its state differs from that of another member
    SILENT = "silent"  # its connection is open, but nothing arrives: it may be frozen
    ONE_WAY = "one_way"  # the answering node reaches it, but it does not reach that node
    RECEIVING = "receiving"  # another member is sending it the state
    BEHIND = "behind"  # it has not applied entries that were committed seconds ago
    OTHER_SECRET = "other_secret"  # its raft.secret differs
    OTHER_CERTIFICATE = "other_certificate"  # one of the two sides refuses the other's certificate
    OTHER_CLUSTER = "other_cluster"  # the node at its address belongs to another cluster
    WRONG_NODE = "wrong_node"  # another node is at its address
    UNKNOWN_NODE = "unknown_node"  # it does not know the node that answered as a member
    TWICE = "twice"  # two processes have its id; one of them is refused
    COPY = "copy"  # the answering node has the id of another process, and is refused
    STOPPING = "stopping"  # it still serves, and will be stopped in a moment
