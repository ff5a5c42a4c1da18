"""Everything that is built from the data folder: stores, journal, Raft, applier and driver.

If the disk fails or a state was received, the whole core is thrown away, and a new one is built
from the disk (L2, A11). After a failed write none of its objects knows for certain what is on disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from concurrent.futures import Executor
from dataclasses import dataclass
from typing import Any

import structlog

from cluster.replication.driver import Driver
from cluster.replication.feature_level import unfit
from cluster.replication.links.channels import RAFT, SNAPSHOT
from cluster.replication.links.environment import Environment
from cluster.replication.links.group_settings import GroupSettings
from cluster.replication.links.links import Links
from cluster.replication.log.checkpoint import SHORT_TAIL_SIZE, Checkpoints
from cluster.replication.log.journal import LogJournal
from cluster.replication.members.roster import Roster
from cluster.replication.members.voters import Voters, founders
from cluster.replication.raft.clock import ClusterClock
from cluster.replication.raft.consensus import Consensus
from cluster.replication.raft.raft import Raft
from cluster.replication.snapshots.accounted import AccountedExport
from cluster.replication.snapshots.exchange import SnapshotExchange
from cluster.replication.snapshots.messages import Why
from cluster.replication.snapshots.receiver import SnapshotReceiver
from cluster.replication.snapshots.sender import SnapshotSender
from cluster.replication.state.applier import Applier
from cluster.replication.state.unread_state import UnreadState
from cluster.storage.log.log_store import LogStore, Opened
from cluster.storage.state.state_store import StateStore
from taskq import levels

notes = structlog.get_logger(__name__)


@dataclass(frozen=True)
class DiskPolicy:
    """How the disk is used."""

    sync_interval_secs: float  # 0: durability `fsync`
    checkpoint_interval_secs: float
    checkpoint_size: int


@dataclass(frozen=True)
class Hooks:
    """Callbacks; see `Driver`."""

    on_failure: Callable[[BaseException], None]
    # A snapshot or a compaction found data that cannot be read. Nothing else needed it yet.
    on_damage: Callable[[BaseException], None]
    on_leadership: Callable[[bool], None]
    on_leader: Callable[[str], None]


@dataclass(frozen=True)
class Others:
    """The connections with the other members. A single broker has none."""

    links: Links
    group: GroupSettings
    receiver: SnapshotReceiver
    founding: Voters  # the set that founded the cluster
    on_members: Callable[[], None]  # see `Consensus`


class Core:
    """The objects that work on an open data folder, wired together.

    `opened`: how the log was found.
    """

    def __init__(
        self,
        node_id: str,
        stores: tuple[LogStore, StateStore],
        policy: DiskPolicy,
        environment: Environment,
        hooks: Hooks,
        others: Others | None,
        skips: Mapping[int, int],
        *,
        applies: bool = True,
    ) -> None:
        """Takes over the open stores, and closes them if it raises. `skips`: see `Applier`.
        `applies`: see `Raft`."""
        self._applies = applies
        self.log, self.state = stores
        self._others = others
        self._skips = skips
        self.on_damage = hooks.on_damage
        self._snapshot_executor: Executor | None = None
        self.exchange: SnapshotExchange | None = None
        _tell_how_found(self.log, self.state)
        try:
            self._build(node_id, policy, environment, hooks)
            if others is not None:
                self._join(others, environment, hooks)
        except BaseException:
            self._close_stores()
            raise

    def _build(
        self, node_id: str, policy: DiskPolicy, environment: Environment, hooks: Hooks
    ) -> None:
        others, loop = self._others, asyncio.get_running_loop()
        state = self.state if self._applies else UnreadState(self.state)
        self.applier = Applier(state, environment.build, self._skips)
        machine = self.applier.machine
        self.log.may_use_files = lambda: machine.level >= levels.ENTRY_FILES
        self.raft = Raft(
            node_id,
            LogJournal(self.log),
            self.state.index,
            self.state.terms,
            self.applier.apply,
            self.applier.applied,
            roster=Roster(node_id, self._voters(node_id)),
            on_voters=self.applier.set_voters,
            in_group=others is not None,
            clock=environment.monotonic,
        )
        self.raft.applies = self._applies
        clock = ClusterClock(environment.monotonic, environment.wall)
        timings: dict[str, Any] = {}
        if others is not None:
            builds, announced = others.links.builds, others.links.announced
            timings["on_members"] = others.on_members
            timings["unfit"] = lambda peer_id: unfit(peer_id, machine.level, builds)
            timings["announced"] = lambda peer_id: announced.get(peer_id, "")
            timings["failure"] = others.links.failure
            timings["election_timeout_secs"] = others.group.election_timeout_secs
            timings["heartbeat_secs"] = others.group.heartbeat_secs
        self.consensus = Consensus(
            self.raft,
            clock,
            self.applier.digests,
            stamps=lambda: (machine.elapsed_ms, machine.wall_ms),
            transmit=self._transmit,
            flush=self._flush_links,
            now=loop.time,
            rng=environment.random,
            on_lagging=self._lagging,
            **timings,
        )
        self._checkpoints = Checkpoints(
            policy.checkpoint_interval_secs, policy.checkpoint_size, loop.time(), self._held_index
        )
        self.driver = Driver(
            self.consensus,
            self.log,
            self.applier,
            clock,
            sync_interval_secs=policy.sync_interval_secs,
            checkpoints=self._checkpoints,
            on_failure=hooks.on_failure,
            on_leadership=hooks.on_leadership,
            on_leader=hooks.on_leader,
            log_thread=environment.executor("log"),
            state_thread=environment.executor("state"),
        )

    def _voters(self, node_id: str) -> Voters:
        """The members in the state. A single broker is its only member, also if its state comes
        from a cluster."""
        if self._others is None:
            return founders([node_id])
        return self.applier.voters() or self._others.founding

    # --- the group --------------------------------------------------------------------------------

    def _join(self, others: Others, environment: Environment, hooks: Hooks) -> None:
        self._snapshot_executor = environment.executor("snapshot")
        sender = SnapshotSender(
            self._send_snapshot,
            self.export,
            self._snapshot_executor,
            on_installed=self._installed,
            on_ended=self._not_installed,
            on_failure=hooks.on_damage,
            thread_secs=environment.thread_secs,
        )
        self.exchange = SnapshotExchange(sender, others.receiver)
        self.consensus.on_leading_ended = sender.end_all
        self.consensus.on_term = others.receiver.new_term
        others.links.handlers[RAFT] = self.driver.receive
        for peer_id in sorted(others.links.connected()):
            self.consensus.link_up(peer_id)

    def export(self) -> AccountedExport:
        """Opens the state on disk to be read, for another node or a backup. Call it in an
        executor."""
        return AccountedExport(self.state.export(), self.state.directory)

    def _transmit(self, peer_id: str, message: bytes) -> bool:
        others = self._others
        return others is not None and others.links.send(RAFT, peer_id, message)

    def _flush_links(self) -> None:
        if self._others is not None:
            self._others.links.flush()

    def _send_snapshot(self, peer_id: str, message: bytes) -> bool:
        others = self._others
        return others is not None and others.links.send(SNAPSHOT, peer_id, message)

    def _lagging(self, peer_id: str) -> None:
        assert self.exchange is not None
        self.exchange.sender.begin(peer_id, self.raft.term)

    def _installed(self, peer_id: str, index: int) -> None:
        if self.consensus.leading is not None:
            self.consensus.leading.installed(peer_id, index)
        self.driver.wake()

    def _not_installed(self, peer_id: str, why: Why, applied: int) -> None:
        notes.warning(
            "a member did not install a snapshot. It is sent again if the member still needs it",
            member=peer_id,
            reason=why.name.lower(),
        )
        self._installed(peer_id, applied)

    def _held_index(self) -> int | None:
        """A11: entries above this index stay in the log, because a snapshot is under way."""
        if self.exchange is None:
            return None
        held = (self.exchange.sender.held_index, self.exchange.receiver.held_index)
        return min((one for one in held if one is not None), default=None)

    # --- life -------------------------------------------------------------------------------------

    @property
    def opened(self) -> Opened:
        """How the log was found at opening."""
        return self.log.opened

    def shorten_log(self, spared_size: int) -> None:
        """L6: drops entries without waiting for a checkpoint. `spared_size` bytes stay while a
        member is absent or behind, because its disk may have no room for a snapshot either."""
        journal, leading, written = self.raft.journal, self.consensus.leading, self.state.index
        tail_size = 0
        if self._others is not None:
            is_complete = self._others.links.connected().issuperset(self.raft.others)
            if leading is not None:
                start = journal.tail_start(SHORT_TAIL_SIZE)
                is_complete &= all(peer.match >= start for peer in leading.peers.values())
            tail_size = SHORT_TAIL_SIZE if is_complete else spared_size
        journal.drop_below(self._checkpoints.start(journal, written, tail_size) or 0)

    async def close(self) -> None:
        """Flushes the log and writes the state, unless the disk failed. Closes the databases."""
        try:
            await self.driver.stop()
            if self.exchange is not None:
                await self.exchange.sender.close()
        finally:
            if self._others is not None:
                self._others.links.handlers.pop(RAFT, None)
            if self._snapshot_executor is not None:
                self._snapshot_executor.shutdown(wait=True)
            self._close_stores()

    def _close_stores(self) -> None:
        self.log.close()
        self.state.close()


def _tell_how_found(log: LogStore, state: StateStore) -> None:
    if 1 < state.index > log.last_index:
        # After a repair, a restored backup or a received state. The state includes the entries.
        notes.info(
            "the log ends before the state. Nothing is lost: the state has those entries, and the"
            " log continues from there",
            log_ends_at=log.last_index,
            state_is_at=state.index,
        )
    elif state.index <= 1 < log.last_index:
        # It was lost, or the node crashed before it wrote a state. The log has everything.
        notes.warning(
            "there is no state on disk. Nothing is lost: it is rebuilt from the log",
            log_ends_at=log.last_index,
        )
