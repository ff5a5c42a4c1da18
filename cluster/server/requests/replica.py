"""Defines the interface through which the server uses the replicated state.

`cluster/replication` implements it. All methods are called on the node's event loop. A method that
takes a `sink` and a `tag` *delivers* its result by calling `sink.deliver(tag, result)`.
"""

from collections.abc import Callable
from typing import Any, Protocol

from cluster.sinks import Sink
from taskq.commands import AddMember, RemoveMember
from taskq.errors import Refusal
from taskq.machine.machine import Applied, Machine
from taskq.results import ClusterStatus, MemberChange


class Export(Protocol):
    """A snapshot of the state on disk that is open for reading."""

    index: int  # the last log entry that the snapshot includes
    terms: tuple[int, int]  # the Raft terms of the last two entries
    digest: int  # the state's checksum
    size: int  # the approximate size in bytes


class Exports(Protocol):
    """Reads snapshots of the state for backups, while the node keeps applying entries."""

    def begin(self, least_index: int, deadline: float, done: Callable[[Any], None], /) -> None:
        """Calls `done` with an `Export` once the state on disk includes entry `least_index`.

        Calls `done` with a `Refusal` on failure, or at `deadline` (in event loop time).
        """

    def read(self, export: Any, done: Callable[[bytes | Refusal], None], /) -> None:
        """Calls `done` with the next chunk of encoded keys and values.

        An empty chunk or a `Refusal` ends the export. Only one read of an export may be in
        progress.
        """

    def end(self, export: Any, /) -> None:
        """Closes an export."""


class Level(Protocol):
    """Manages the feature level, a number that selects the rules which all members follow."""

    def raise_to(self, level: int, sink: Sink, tag: object, /) -> None:
        """Raises the feature level. Only the leader may call this.

        A `level` of 0 means the highest level that all members support. Delivers the pair (old
        level, new level), or a `Refusal`.
        """

    def too_new_for(self, node_id: str, command: object, /) -> Refusal | None:
        """Returns a refusal if the node `node_id` runs a version that does not know the command."""


class ReplicaPort(Protocol):
    """One node's replica of the state machine."""

    @property
    def machine(self) -> Machine:
        """The state machine. It may be read whenever `unavailable` returns None."""

    @property
    def node_id(self) -> str:
        """The id of this node."""

    @property
    def cluster_id(self) -> str:
        """The cluster that the node belongs to."""

    @property
    def leader(self) -> str:
        """Node id of the leader, or "" if there is none."""

    def on_leader(self, listener: Callable[[str], None]) -> None:
        """Registers a listener that receives each new value of `leader`, even an empty one."""

    @property
    def term(self) -> int:
        """The current term."""

    @property
    def applied_index(self) -> int:
        """Index of the last applied entry."""

    @property
    def commit_index(self) -> int:
        """Index of the last committed entry."""

    def unavailable(self) -> Refusal | None:
        """Returns a refusal if the state cannot be read now, as after a disk failure."""

    def removed(self) -> Refusal | None:
        """Returns a refusal if this node was removed from the cluster."""

    def on_removed(self, listener: Callable[[], None]) -> None:
        """Registers a listener that is called when this node is removed from the cluster."""

    def is_leader(self) -> bool:
        """Returns whether this node is the leader and has applied the first entry of its term."""

    def propose(self, command: object, sink: Sink, tag: object) -> None:
        """Adds a command to the log, and delivers its reply or a `Refusal`.

        A refusal has `unknown=True` if the command may have been executed. After a NO_LEADER
        refusal with `unknown=False`, it is safe to forward the command to the leader.
        """

    def propose_with_next(self, command: object, sink: Sink, tag: object) -> None:
        """Proposes a command, but waits briefly to share the log entry of the next `propose`.

        The order of commands is preserved.
        """

    def is_settled(self) -> bool:
        """Returns whether this node is the leader and has applied every proposed command."""

    def unanswered(self) -> list[tuple[Any, Sink]]:
        """Returns each command that this leader has proposed but not applied, with its sink."""

    def read_barrier(self, sink: Sink, tag: object) -> None:
        """Delivers None as soon as reading `machine` is linearizable, or delivers a `Refusal`."""

    def cluster_time_ms(self) -> int:
        """Returns the cluster's monotonic time, which is at least `machine.elapsed_ms`."""

    def wall_ms(self) -> int:
        """Returns the wall-clock timestamp that a new log entry would get."""

    def subscribe(self, listener: Callable[[Applied], None]) -> None:
        """Registers a listener that is called after each entry's results have been delivered."""

    def on_packing(self, listener: Callable[[list[Any]], None]) -> None:
        """Registers a listener that receives the commands about to be written to the log.

        Any commands that the listener proposes are appended to the same write.
        """

    def on_leadership(self, listener: Callable[[bool], None]) -> None:
        """Registers a listener for when this node gains (True) or loses (False) leadership."""

    def members(self) -> list[tuple[str, str]]:
        """Returns each member's node id and client address ("host:port", or "" if unknown)."""

    def send(self, peer_id: str, payload: bytes) -> bool:
        """Sends forwarded requests or answers to another node. Returns whether they were sent."""

    def trusts(self, peer_id: str) -> bool:
        """Returns whether this node accepts forwarded requests from the given node."""

    def on_forward(self, listener: Callable[[str, bytes], None]) -> None:
        """Registers a listener for the payloads that other nodes pass to `send`.

        The listener receives the sender's node id and the payload.
        """

    def on_peer_lost(self, listener: Callable[[str], None]) -> None:
        """Registers a listener that receives a node's id when a connection to it is lost.

        Messages in both directions may have been lost. The node may already have reconnected.
        """

    def cluster_status(self) -> ClusterStatus:
        """Returns this node's current view of the cluster."""

    def transfer(self, target: str, sink: Sink, tag: object) -> None:
        """Transfers leadership to `target`. Only the leader may call this.

        An empty `target` means the member with the longest log. Delivers None once this node has
        stepped down, or a `Refusal`.
        """

    def change_members(self, change: AddMember | RemoveMember) -> MemberChange | Refusal:
        """Starts to add or remove a node, or reports progress. Only the leader may call this."""

    @property
    def level(self) -> Level:
        """The object that manages the feature level. `machine.level` is the current value."""

    def growth_refused(self) -> Refusal | None:
        """Returns a refusal for commands that need more space, if the disk is nearly full."""

    def entries_sent(self) -> int:
        """Returns how many entries this leader has sent in its term, or 0 on a follower.

        An entry that was sent twice counts twice.
        """

    def state_sizes(self) -> tuple[int, int]:
        """Returns the size of the state on disk and the size of its live records, in bytes."""

    def in_flight_bytes(self) -> int:
        """Returns the size of the proposed commands whose results are not delivered yet."""

    @property
    def exports(self) -> Exports:
        """The object that reads the state for backups."""
