"""Builds a node's reports about itself and its cluster.

- `note` returns the status that the node sends to its peers.
- `cluster_status` returns the data for `taskq cluster status`.
- `vitals` returns the data for the health probes.

A member's problem is reported as a *condition* code and a description. The `core` argument holds
Raft and the stores, and is None while the data folder is closed. The `membership` argument is None
for a single broker, which runs without a cluster. `leading` holds the leader's view of the other
members, and is None on a node that does not lead.
"""

import asyncio
from typing import TYPE_CHECKING

from cluster.replication.core import Core
from cluster.replication.feature_level import highest_common
from cluster.replication.links.links import Links
from cluster.replication.links.note import Note, Outside
from cluster.replication.members.advice import waiting_text
from cluster.replication.membership import Membership
from cluster.replication.raft.lag import BEHIND_SECS
from cluster.replication.raft.leading import Leading
from cluster.replication.raft.progress import Progress, Stage
from cluster.replication.raft.raft import CANDIDATE, Raft
from cluster.storage.folder.recovery import Recovery
from cluster.vitals import Vitals
from taskq.compiled import BUILD
from taskq.compiled.choice import COMPILED, PURE
from taskq.levels import Build
from taskq.membership.condition import Condition
from taskq.membership.quorum import SILENT_MS
from taskq.results import ClockState, ClusterStatus, MemberRole, MemberView

if TYPE_CHECKING:
    from cluster.replication.replica import Replica

# The conditions in which a member has no vote.
_VOTELESS = (Condition.LOST_LOG, Condition.SUPERSEDED)
# The standard description of each condition, which is shown after the member's name. {own} is the
# id of the reporting node. For a condition that is not listed, the member sends a description.
_DESCRIPTIONS: dict[str, str] = {
    Condition.LOST_LOG: "lost its log: it has no vote until it has caught up",
    Condition.SUPERSEDED: (
        "has no vote, because a newer disk has replaced its present one. If that lasts, reattach"
        " the newer disk, or empty its data folder"
    ),
    Condition.DISK_FAILED: "is reopening its data folder after a disk failure",
    Condition.DISK_STUCK: "its disk is not responding",
    Condition.DISK_FULL: "its disk is full: while it is the leader, new tasks are refused",
    Condition.DIFFERS: "its state differs from that of {detail}: only a third member can show which"
    " one is right",
    Condition.SILENT: "silent for {detail} s, although its connection is open: it may be frozen",
    Condition.ONE_WAY: "is reachable, but cannot reach {own}: check its raft.peers and its log",
    Condition.STOPPING: "is about to stop",
    Condition.RECEIVING: "is being given the state",
    Condition.BEHIND: "has not applied what the others committed {detail} s ago",
    Condition.OTHER_SECRET: "it has a different raft.secret than {own}: set the same secret on"
    " all nodes",
    Condition.OTHER_CERTIFICATE: "certificates are refused in connections with {own}: {detail}",
    Condition.OTHER_CLUSTER: "it belongs to a different cluster than {own}",
    Condition.WRONG_NODE: "another node is at its address",
    Condition.UNKNOWN_NODE: "it does not know {own} as a member",
    Condition.TWICE: (
        "it is running twice: stop the duplicate, which connects from {detail} and is refused"
    ),
    Condition.COPY: "{own} is refused: it is running twice, and this process is the duplicate;"
    " stop it",
    Condition.TOO_OLD: "it has taskq {detail}, which is too old to work with {own}: upgrade it",
}
_UNREACHED = "cannot be reached"
_UNHEARD = "has not heard from the leader since it started"
_COMPARED = "its log is being compared with the leader's"
# Maps each kind of connection failure (see `peers/tally.py`) to a condition.
_OBSTACLES = {
    "secret": Condition.OTHER_SECRET,
    "certificate": Condition.OTHER_CERTIFICATE,
    "wrong_certificate": Condition.OTHER_CERTIFICATE,
    "other_cluster": Condition.OTHER_CLUSTER,
    "wrong_node": Condition.WRONG_NODE,
    "own_id": Condition.WRONG_NODE,
    "unknown_node": Condition.UNKNOWN_NODE,
    "twice": Condition.TWICE,
    "copy": Condition.COPY,
}


def note(replica: Replica, core: Core | None, membership: Membership | None) -> Note:
    """Returns the status that this node sends to its peers."""
    condition, description = _own_condition(replica, core, membership)
    build = replica.build
    running = None if core is None or core.driver.stopped else core
    return Note(
        address=replica.address,
        words=description,
        term=replica.term,
        applied=replica.applied_index,
        commit=replica.commit_index,
        free_bytes=replica.free_bytes(),
        log_bytes=0 if running is None else running.raft.journal.size,
        version=build.version,
        level_min=build.level_min,
        level_max=build.level_max,
        level=0 if core is None else core.applier.machine.level,
        condition=str(condition),
        is_compiled=BUILD.is_compiled,
        peers=None if membership is None else ",".join(membership.configured),
        behind_ms=None if running is None else running.consensus.lag.behind_ms,
        is_behind=running is not None and running.consensus.lag.is_behind,
        wants_snapshot=running is not None and running.wants_snapshot(),
        is_full=replica.is_full(),
        is_damaged=running is not None and running.is_damaged,
    )


def _own_condition(
    replica: Replica, core: Core | None, membership: Membership | None
) -> tuple[str, str]:
    """Returns this node's (condition, description).

    The description is empty if the standard one applies. Both are empty for a healthy node.
    """
    if core is None or core.driver.stopped or not core.raft.applies:
        # The state is unusable: the cluster is not founded yet, the folder is closed for a routine
        # reason such as a snapshot, or the disk has failed.
        obstacle = "" if membership is None else membership.obstacle
        if obstacle:
            return Outside.FOUNDING, obstacle
        routine_reason = replica.routine  # a (condition, description), or None
        return routine_reason or (Condition.DISK_FAILED, "")
    if membership is not None:
        condition, description = membership.outside  # why this node is not a voting member
        if condition:
            return condition, description
    if core.raft.loss:  # nonzero while the node has no vote because entries may be missing
        return Condition.LOST_LOG, ""
    leading = core.consensus.leading
    if leading is not None and leading.differing:
        differing_ids = ", ".join(sorted(leading.differing))
        return Condition.DIFFERS, _describe(Condition.DIFFERS, detail=differing_ids)
    if core.driver.is_disk_stuck:
        return Condition.DISK_STUCK, ""
    if replica.expects_stop:
        return Condition.STOPPING, ""
    if replica.is_full():
        return Condition.DISK_FULL, ""
    return "", ""


def builds(replica: Replica, membership: Membership | None) -> dict[str, Build | None]:
    """Returns the version of each member, and of each node that is being added.

    The value is None for a node that has not reported on its current connection.
    """
    member_ids = [node_id for node_id, _ in replica.members()]
    if membership is None:
        return dict.fromkeys(member_ids, replica.build)
    reported = {**membership.links.notes.builds, replica.node_id: replica.build}
    return {node_id: reported.get(node_id) for node_id in (*member_ids, *membership.learners)}


def last_builds(replica: Replica, membership: Membership | None) -> dict[str, Build | None]:
    """Returns the same as `builds`, but a disconnected node keeps its last reported version."""
    notes = {} if membership is None else membership.links.notes.latest
    last = {node_id: note.build for node_id, note in notes.items()}
    return {
        node_id: build or last.get(node_id)
        for node_id, build in builds(replica, membership).items()
    }


def cluster_status(
    replica: Replica, core: Core | None, membership: Membership | None
) -> ClusterStatus:
    """Returns this node's view of the cluster.

    A leader knows each member's replication progress. Other nodes rely on the members' last
    reports.
    """
    own_id = replica.node_id
    commit = replica.commit_index
    views = []
    for node_id, address in _listed_nodes(replica, membership):
        if node_id == own_id:
            views.append(_own_view(address, replica, core, membership))
        elif membership is not None:
            views.append(_peer_view(node_id, address, replica, core, membership))
    clock, ahead_ms = _clock(replica, core)
    # When the cluster's wall time was last moved, and by how much.
    set_wall_ms, set_by_ms = replica.machine.wall_moved or (0, 0)
    return ClusterStatus(
        node_id=own_id,
        leader=replica.leader,
        term=replica.term,
        commit_index=commit,
        applied_index=replica.applied_index,
        cluster_id=replica.cluster_id,
        elapsed_ms=replica.cluster_time_ms(),
        members=views,
        level=replica.machine.level,
        level_possible=highest_common(builds(replica, membership)),
        clock=clock,
        clock_ahead_ms=ahead_ms,
        wall_set_wall_ms=set_wall_ms,
        wall_set_by_ms=set_by_ms,
    )


def _clock(replica: Replica, core: Core | None) -> tuple[str, int]:
    """Returns a `ClockState`, and how many ms the members' clocks are ahead of the cluster's."""
    if core is None or not replica.is_leader():
        return ClockState.STEADY, 0
    clock = core.driver.clock
    if clock.jump is not None:
        return ClockState.JUMPED, int(clock.jump.by_ms)
    return ClockState.STEADY, 0


def _listed_nodes(replica: Replica, membership: Membership | None) -> list[tuple[str, str]]:
    """Returns (node id, client address) for the members, nodes being added, and this node."""
    known = dict(replica.members())
    if membership is not None:
        notes = membership.links.notes.latest
        for node_id in membership.learners:
            known.setdefault(node_id, notes[node_id].address if node_id in notes else "")
    known.setdefault(replica.node_id, replica.address)
    return sorted(known.items())


def _own_role(replica: Replica, core: Core | None, membership: Membership | None) -> str:
    if core is None or core.driver.stopped or not core.raft.applies:
        founding = membership is not None and not membership.formed
        return (MemberRole.FOUNDING if founding else MemberRole.UNREACHABLE).value
    if replica.is_leader():
        return MemberRole.LEADER.value
    if membership is not None and membership.removed:
        return MemberRole.REMOVED.value
    if membership is not None and membership.waits:
        return MemberRole.LEARNER.value
    if core.raft.loss:
        return MemberRole.NON_VOTING.value
    candidate = core.raft.role == CANDIDATE
    return (MemberRole.CANDIDATE if candidate else MemberRole.FOLLOWER).value


def _own_view(
    address: str, replica: Replica, core: Core | None, membership: Membership | None
) -> MemberView:
    """Returns this node's row in the cluster status."""
    report = note(replica, core, membership)
    # If a leader has no problem to report, its row names the nodes that wait to be added.
    waiting = membership.waiting if membership is not None and replica.is_leader() else {}
    condition, description = _reported_status(report, replica)
    refusal = replica.majority_space.refusal
    if refusal is not None and not condition:
        description = f"refuses new tasks: {refusal.message}"
    return MemberView(
        node_id=replica.node_id,
        address=address,
        role=_own_role(replica, core, membership),
        match_index=report.applied,
        applied_index=report.applied,
        lag=max(report.commit - report.applied, 0),
        heard_ms_ago=0,
        free_bytes=report.free_bytes,
        log_bytes=report.log_bytes,
        state=description or _describe(condition, replica.node_id) or waiting_text(waiting),
        version=report.version,
        level_min=report.level_min,
        level_max=report.level_max,
        condition=_for_clients(condition),
        build=_build_of(report),
        behind_ms=report.behind_ms,
    )


def _reported_status(report: Note, replica: Replica) -> tuple[str, str]:
    """Returns the (condition, description) that a node reports about itself.

    A note has separate fields for the lag, because a member that is behind still has its data.
    Without a leader, no node can know its lag.
    """
    if report.condition or not report.is_behind or not replica.leader:
        return report.condition, report.words
    return Condition.BEHIND, behind_text(report.behind_ms)


def behind_text(behind_ms: int | None) -> str:
    """Describes a member that is behind. The text follows the member's name."""
    if behind_ms is None:
        return _UNHEARD
    return _describe(Condition.BEHIND, detail=f"{behind_ms / 1000:.0f}")


def _peer_view(
    node_id: str, address: str, replica: Replica, core: Core | None, membership: Membership
) -> MemberView:
    """Returns another node's row in the cluster status.

    The row combines the state of the connections, the node's own report, and the replication
    progress if this node is the leader.
    """
    links = membership.links
    own_id = replica.node_id
    report = links.notes.latest.get(node_id)
    heard_ms_ago = _heard_ms_ago(links, node_id)
    leading = None if core is None else core.consensus.leading
    progress = None if leading is None else leading.peers.get(node_id)
    role, condition, description = _connection_status(node_id, replica, membership, heard_ms_ago)
    if report is not None and not condition and role == MemberRole.FOLLOWER:
        # The connections work, so use the peer's own report. JOINING is the exception: the peer is
        # already a member, and only has not learned of that yet.
        if report.condition != Outside.JOINING:
            condition, description = _reported_status(report, replica)
        elif not replica.leader:
            # The node lacks the entry that added it, and there is no leader to send that entry.
            condition = Condition.LOST_LOG
            description = ""
        # Some conditions also determine the role.
        if condition == Condition.DISK_FAILED:
            role = MemberRole.UNREACHABLE
        elif condition == Outside.FOUNDING and not replica.leader:
            role = MemberRole.FOUNDING
        elif node_id != replica.leader and condition in _VOTELESS:
            role = MemberRole.NON_VOTING
    if role == MemberRole.FOLLOWER and node_id == replica.leader:
        role = MemberRole.LEADER
    elif role == MemberRole.FOLLOWER and progress is not None and progress.loss:
        role = MemberRole.NON_VOTING  # the peer may have lost log entries
    applied = None
    match = None
    lag = None
    if progress is not None and core is not None:
        applied = progress.applied
        match = progress.match
        lag = max(core.raft.last_index - progress.match, 0)
        if leading is not None and node_id in leading.differing:
            condition = Condition.DIFFERS
            description = _describe(Condition.DIFFERS, detail=own_id)
        if not (condition or description) and progress.connected:
            condition, description = _replication_status(progress)
    elif report is not None:
        applied = report.applied
        # The last report of a member that is gone says nothing about what it lacks now.
        if role != MemberRole.UNREACHABLE:
            lag = max(replica.commit_index - report.applied, 0)
    build = links.notes.builds.get(node_id)
    return MemberView(
        node_id=node_id,
        address=address,
        role=role.value,
        match_index=match,
        applied_index=applied,
        lag=lag,
        heard_ms_ago=heard_ms_ago,
        free_bytes=None if report is None else report.free_bytes,
        log_bytes=None if report is None else report.log_bytes,
        state=description or _describe(condition, own_id),
        version="" if build is None else build.version,
        level_min=None if build is None else build.level_min,
        level_max=None if build is None else build.level_max,
        condition=_for_clients(condition),
        build=_build_of(report),
        behind_ms=_behind_ms(report, progress, role),
    )


def _behind_ms(report: Note | None, progress: Progress | None, role: MemberRole) -> int | None:
    """Returns a peer's lag as the peer reports it, or else as its leader estimates it."""
    if report is not None and report.behind_ms is not None and role != MemberRole.UNREACHABLE:
        return report.behind_ms
    return None if progress is None else _estimated_behind_ms(progress)


def _estimated_behind_ms(progress: Progress) -> int:
    """Returns the time since a peer was last seen to have applied what was committed."""
    return int((asyncio.get_running_loop().time() - progress.caught_up_at) * 1000)


def _build_of(report: Note | None) -> str:
    if report is None or report.is_compiled is None:
        return ""
    return COMPILED if report.is_compiled else PURE


def _heard_ms_ago(links: Links, node_id: str) -> int | None:
    heard_at = links.heard_at.get(node_id)
    if heard_at is None:
        return None
    return max(int((asyncio.get_running_loop().time() - heard_at) * 1000), 0)


def _connection_status(
    node_id: str, replica: Replica, membership: Membership, heard_ms_ago: int | None
) -> tuple[MemberRole, str, str]:
    """Returns a peer's (role, condition, description), judging only by its connections.

    The role is FOLLOWER for any member whose connections work.
    """
    links = membership.links
    own_id = replica.node_id
    obstacle = links.obstacle(node_id)
    is_connected = node_id in links.connected()
    condition = "" if obstacle is None else _OBSTACLES.get(obstacle.kind, "")
    description = "" if obstacle is None else _describe(condition, own_id, obstacle.text)
    if membership.formed and node_id not in membership.voters.members:
        # The peer is not in the member list, so it is still being added.
        if is_connected:
            return MemberRole.LEARNER, condition, ""
        return MemberRole.LEARNER, condition, description or _UNREACHED
    report = links.notes.latest.get(node_id)
    if report is not None and not report.build.runs_floor():
        # The last note counts, because such a node exits once the cluster has reached the floor.
        description = _describe(Condition.TOO_OLD, own_id, report.version)
        return MemberRole.UNREACHABLE, Condition.TOO_OLD, description
    if not is_connected:
        return MemberRole.UNREACHABLE, condition, description
    if node_id not in links.heard_from():
        return MemberRole.UNREACHABLE, Condition.ONE_WAY, ""
    if heard_ms_ago is not None and heard_ms_ago > SILENT_MS:
        silent_secs = str(heard_ms_ago // 1000)
        return (
            MemberRole.UNREACHABLE,
            Condition.SILENT,
            _describe(Condition.SILENT, detail=silent_secs),
        )
    if not membership.formed:
        text = ""
        if report is not None:
            text = report.words or _describe(report.condition, own_id)
        return MemberRole.FOUNDING, "", text
    return MemberRole.FOLLOWER, condition, description


def _replication_status(progress: Progress) -> tuple[str, str]:
    """Returns a connected member's (condition, description), as its leader sees it."""
    if progress.stage is Stage.SNAPSHOT:
        return Condition.RECEIVING, ""
    behind_ms = _estimated_behind_ms(progress)
    if behind_ms > BEHIND_SECS * 1000:
        return Condition.BEHIND, behind_text(behind_ms)
    if progress.stage is Stage.PROBE:
        return "", _COMPARED
    return "", ""


def _describe(condition: str, own: str = "", detail: str = "") -> str:
    return _DESCRIPTIONS.get(condition, "").format(own=own, detail=detail)


def _for_clients(condition: str) -> str:
    """Returns the condition to show to clients.

    An `Outside` code, such as JOINING, says why a node is not a member. It becomes "", because the
    node's role already tells clients that.
    """
    return "" if condition in frozenset(Outside) else str(condition)


def vitals(replica: Replica, core: Core | None, recovery: Recovery) -> Vitals:
    """Returns this node's progress and whether it has work, so that probes can detect a stall.

    A leader's proposals count as work only while a majority can accept them. A member cannot accept
    entries while it receives a snapshot, so waiting for such a member is not a stall.
    """
    refusal = replica.unavailable()
    if refusal is not None or core is None:
        return Vitals(str(recovery), "" if refusal is None else refusal.message)
    raft = core.raft
    driver = core.driver
    leading = core.consensus.leading
    lag = core.consensus.lag
    # The leader's commit index, as far as this node knows it.
    target = raft.commit_index if leading is not None else core.consensus.following.told_commit
    recovery.replayed(raft.applied_index, raft.commit_index)
    return Vitals(
        recovery=str(recovery),
        leader=replica.leader,
        leads=replica.is_leader(),
        rounds=driver.round_count,
        writes=driver.writes,
        applied=raft.applied_index,
        target=target,
        behind=behind_text(lag.behind_ms) if lag.is_behind else "",
        lost_log=raft.loss != 0,
        # `owed` says whether entries are waiting to be applied or committed.
        owed=raft.commit_index > raft.applied_index or _waits_for_majority(raft, leading),
        moved=_progress_marker(raft, leading),
    )


def _waits_for_majority(raft: Raft, leading: Leading | None) -> bool:
    """Returns whether this leader's proposals wait for a majority that could accept them."""
    if leading is None or raft.last_index == raft.commit_index:
        return False
    peers = [leading.peers[node_id] for node_id in leading.voting()]
    accepting_count = sum(1 for peer in peers if peer.stage is not Stage.SNAPSHOT)
    if raft.own_disk_counts and raft.is_member:
        accepting_count += 1  # the leader itself
    return accepting_count >= raft.majority


def _progress_marker(raft: Raft, leading: Leading | None) -> tuple[int, ...]:
    """Returns a tuple that changes whenever replication makes progress."""
    own = (raft.term, raft.applied_index, raft.commit_index, raft.journal.flushed_index)
    if leading is None:
        return own
    peers = leading.peers.values()
    return (*own, *(peer.match for peer in peers), *(peer.next_index for peer in peers))
