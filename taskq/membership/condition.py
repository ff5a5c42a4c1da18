"""Defines the problem codes that a cluster's status reports for its member nodes."""

from enum import StrEnum


class Condition(StrEnum):
    """A member's problem, as seen by the node that reports the status.

    The codes are part of the protocol, and are never reused. Later versions may add codes.
    """

    # The member has lost its log, and cannot vote until it has caught up.
    LOST_LOG = "lost_log"
    # A node with a different disk has taken over the member's name.
    SUPERSEDED = "superseded"
    # The member's disk writes are failing, and it is retrying them.
    DISK_FAILED = "disk_failed"
    # A write to the member's disk is hanging.
    DISK_STUCK = "disk_stuck"
    # The member's free disk space is below the reserve. As leader, it would refuse new tasks.
    DISK_FULL = "disk_full"
    # The member's replicated state differs from another member's.
    DIFFERS = "differs"
    # The member's connection is open, but no data arrives. Its process may be frozen.
    SILENT = "silent"
    # The reporting node can connect to the member, but the member cannot connect back.
    ONE_WAY = "one_way"
    # The member is receiving a snapshot of the state from another member.
    RECEIVING = "receiving"
    # The member has not applied log entries that were committed seconds ago.
    BEHIND = "behind"
    # The member has a different `raft.secret` setting.
    OTHER_SECRET = "other_secret"
    # Either the member or the reporting node rejects the other's certificate.
    OTHER_CERTIFICATE = "other_certificate"
    # The node at the member's address belongs to another cluster.
    OTHER_CLUSTER = "other_cluster"
    # A different node answers at the member's address.
    WRONG_NODE = "wrong_node"
    # The member does not recognize the reporting node as part of the cluster.
    UNKNOWN_NODE = "unknown_node"
    # Two processes use the member's id, and one of them is rejected.
    TWICE = "twice"
    # The reporting node is rejected, because another process uses its id.
    COPY = "copy"
    # The member is still serving, but is about to stop.
    STOPPING = "stopping"
    # The member's version of taskq does not support the lowest level that a cluster serves.
    TOO_OLD = "too_old"
