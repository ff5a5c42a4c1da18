"""The interface to the replicated state, as the server and the monitors see it.

Implemented by `cluster/replication`; everything here is called on the node's one loop.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from cluster.sinks import Sink
from taskq.commands import AddMember, RemoveMember
from taskq.errors import Refusal
from taskq.machine.machine import Applied, Machine
from taskq.results import ClusterStatus, MemberChange


class Export(Protocol):
    """The state on disk, open to be read. `size`: bytes, about."""

    index: int
    terms: tuple[int, int]
    digest: int
    size: int


class Exports(Protocol):
    """Opens the state on disk, as it is at one index, and reads it while it goes on."""

    def begin(self, least_index: int, deadline: float, done: Callable[[Any], None], /) -> None:
        """Calls `done(export)` as soon as the disk has entry `least_index`. Calls it with a
        `Refusal` if that fails, or is not so by `deadline` (loop time)."""

    def read(self, export: Any, done: Callable[[bytes | Refusal], None], /) -> None:
        """Calls `done(chunk)` with the next packed pairs. An empty chunk is the end. After a
        `Refusal` the export is over. One call at a time for an export."""

    def end(self, export: Any, /) -> None:
        """Closes an export."""


class Level(Protocol):
    """The cluster's feature level."""

    def raise_to(self, level: int, sink: Sink, tag: Any, /) -> None:
        """On the leader: raises it to `level`, 0: to the highest that all members can run. Delivers
        (the level before, the level), or a `Refusal`."""

    def too_new_for(self, node_id: str, command: Any, /) -> Refusal | None:
        """Refuses a command that the version of that member does not know."""


class ReplicaPort(Protocol):
    """One node's replica of the state machine."""

    @property
    def machine(self) -> Machine:
        """The applied state; read it freely on the loop, unless `unavailable` says why not."""

    @property
    def node_id(self) -> str:
        """This node."""

    @property
    def cluster_id(self) -> str:
        """The cluster that the node belongs to."""

    @property
    def leader(self) -> str:
        """Node id of the leader, or "" if there is none."""

    def on_leader(self, listener: Callable[[str], None]) -> None:
        """Calls with the node id when `leader` has changed, also to ""."""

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
        """Why the state cannot be read just now (the disk failed), or None."""

    def removed(self) -> Refusal | None:
        """Why this node was removed from the cluster and serves no clients, or None."""

    def on_removed(self, listener: Callable[[], None]) -> None:
        """Calls when `removed` has begun to refuse."""

    def is_leader(self) -> bool:
        """Leader, and its own no-op is applied."""

    def propose(self, command: Any, sink: Sink, tag: Any) -> None:
        """Puts a command into the log. Delivers its reply, ready for the wire, or a `Refusal`. If
        the outcome is not known, the refusal has `unknown=True`. After NO_LEADER without it, the
        command was certainly not carried out, and can go to the leader."""

    def propose_with_next(self, command: Any, sink: Sink, tag: Any) -> None:
        """As `propose`, but the command waits a moment for another one to share its entry. The
        order of commands stays."""

    def is_settled(self) -> bool:
        """Whether this node leads, and has applied everything that was proposed."""

    def read_barrier(self, sink: Sink, tag: Any) -> None:
        """Delivers None when a linearizable read may look at `machine`, or a `Refusal`."""

    def cluster_time_ms(self) -> int:
        """The leader's cluster time now; not less than `machine.elapsed_ms`."""

    def wall_ms(self) -> int:
        """The wall time that an entry would be stamped with now."""

    def subscribe(self, listener: Callable[[Applied], None]) -> None:
        """Calls after each applied entry, after its results were delivered."""

    def on_packing(self, listener: Callable[[list[Any]], None]) -> None:
        """Calls `listener` with the commands that are about to be written to the log. Commands
        that it proposes follow them in the same write."""

    def on_leadership(self, listener: Callable[[bool], None]) -> None:
        """Calls when this node became leader (true) or stopped leading (false)."""

    def members(self) -> list[tuple[str, str]]:
        """(node id, "host:port" for clients) of every member. The address is "" if it is not known
        yet."""

    def send(self, peer_id: str, payload: bytes) -> bool:
        """Sends a message about requests to another node. False if it was not sent."""

    def trusts(self, peer_id: str) -> bool:
        """Whether what that node passes on is carried out."""

    def on_forward(self, listener: Callable[[str, bytes], None]) -> None:
        """Calls with (node id, payload) when another node sent one."""

    def on_peer_lost(self, listener: Callable[[str], None]) -> None:
        """Calls with the node id when a connection with that node was lost. Messages in both
        directions may be lost with it. The node may be connected again already."""

    def cluster_status(self) -> ClusterStatus:
        """The cluster as this node knows it now."""

    def transfer(self, target: str, sink: Sink, tag: Any) -> None:
        """On the leader: hands the lead to `target`. If that is empty, to the member with the
        longest log. Delivers None when this node does not lead any more, or a `Refusal`."""

    def change_members(self, change: AddMember | RemoveMember) -> MemberChange | Refusal:
        """On the leader: begins to add or remove a node, or says how far that is."""

    @property
    def level(self) -> Level:
        """Raises the cluster's feature level. `machine.level` has its present value."""

    def growth_refused(self) -> Refusal | None:
        """The refusal for commands that make the state grow, while the disk is nearly full; else
        None."""

    def entries_sent(self) -> int:
        """Entries that this node has sent to the others as leader of the present term. An entry
        that was sent twice counts twice. 0 if it does not lead."""

    def state_sizes(self) -> tuple[int, int]:
        """Bytes of the state on disk, and of its live records."""

    def in_flight_bytes(self) -> int:
        """Bytes of commands that were proposed and not delivered yet."""

    @property
    def exports(self) -> Exports:
        """The state on disk, to be read for backups."""
