"""Defines the progress report on which a node's health probes are based.

`cluster.replication` fills in the report. `cluster.server` compares successive reports to decide
whether the node is ready, and whether it has stalled.
"""

from typing import NamedTuple


class Vitals(NamedTuple):
    """A node's progress at one moment. All indexes are positions in the Raft log."""

    # Why the node has not started yet. Empty once the log has been replayed.
    recovery: str = ""
    # Why the state cannot be read, or empty. For example, the cluster is still being formed, the
    # disk has failed, or the node was removed. If this is set, ignore the other fields.
    obstacle: str = ""
    # The leader's node id, or empty if no leader is known.
    leader: str = ""
    # Whether this node is the leader.
    leads: bool = False
    # How many times the replication driver's loop has run.
    rounds: int = 0
    # Two pairs that describe disk writes: the first for the log, and the second for the state. Each
    # pair is (whether a write is in progress, the number of finished writes).
    writes: tuple[tuple[bool, int], tuple[bool, int]] = ((False, 0), (False, 0))
    # The index of the last entry that was applied to the state.
    applied: int = 0
    # The leader's commit index, as far as this node knows.
    target: int = 0
    # True if the node is barred from voting, because it lost its log or is not a member yet. See
    # rules A8 and A10 in `cluster/DESIGN.md`.
    lost_log: bool = False
    # Whether committed entries are waiting to be applied. On a leader that is connected to a
    # majority, proposed entries also count.
    owed: bool = False
    # Progress counters. If they differ between two reports, the node has made progress.
    moved: tuple[int, ...] = ()
    # Why this node could not take over from the leader promptly, or empty.
    behind: str = ""
