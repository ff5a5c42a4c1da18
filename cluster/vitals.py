"""The progress of a node at one moment. `replication` reports it, `server` judges it for probes."""

from __future__ import annotations

from typing import NamedTuple


class Vitals(NamedTuple):
    """What one look at the node shows. Indices are those of the log."""

    # Why the node has not started yet; empty once its log is replayed.
    recovery: str = ""
    # Why the state cannot be read now (founding, a failed disk, removed from the cluster), or
    # empty. If it is set, the other fields mean nothing.
    obstacle: str = ""
    # Node id of the leader, or empty if none is known.
    leader: str = ""
    # Whether this node leads.
    leads: bool = False
    # How often the driver has run.
    rounds: int = 0
    # For the log and the state: (a write is under way, how many writes have ended).
    writes: tuple[tuple[bool, int], tuple[bool, int]] = ((False, 0), (False, 0))
    applied: int = 0
    # The leader's commit index, as far as this node knows.
    target: int = 0
    # The node has no vote: it lost its log (A8), or is not a member yet (A10).
    lost_log: bool = False
    # Entries wait that could be applied: committed ones, and proposed ones on a leader with a
    # majority.
    owed: bool = False
    # Numbers that change while entries make progress.
    moved: tuple[int, ...] = ()
