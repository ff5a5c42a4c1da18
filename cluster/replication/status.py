"""What a node says about itself and its cluster: notes to the other nodes, answers to people,
and vitals for the probes.

What is wrong with a member is a code (`Condition`). The words for it are made here, if the member
did not send words of its own with the code.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from cluster.replication.core import Core
from cluster.replication.feature_level import highest_common
from cluster.replication.links.links import Links
from cluster.replication.links.note import Note, Outside
from cluster.replication.members.advice import waiting_text
from cluster.replication.membership import Membership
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

# A member is behind if it has not applied entries that were committed this long ago. A burst of
# work or a slow disk takes less. Seconds.
BEHIND_SECS = 5.0

# With these a member has no vote.
_VOTELESS = (Condition.LOST_LOG, Condition.SUPERSEDED)
# The words go on after the member's name, or begin with "its" or "it". {own} is the node that
# answers, {detail} what is known beside the code. A code that is missing here comes with words.
_WORDS: dict[str, str] = {
    Condition.LOST_LOG: "lost its log: it has no vote until it has caught up",
    Condition.SUPERSEDED: (
        "has no vote, because its id now belongs to another disk: empty its data folder, or"
        " reattach the newer disk"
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
}
_UNREACHED = "cannot be reached"
_COMPARED = "its log is being compared with the leader's"
# Kinds of obstacles between two nodes (`peers/tally.py`).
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
    """For the other nodes."""
    condition, words = _own_condition(replica, core, membership)
    build = replica.build
    return Note(
        address=replica.address,
        words=words,
        term=replica.term,
        applied=replica.applied_index,
        commit=replica.commit_index,
        free_bytes=replica.free_bytes(),
        log_bytes=0 if core is None or core.driver.stopped else core.raft.journal.size,
        version=build.version,
        level_min=build.level_min,
        level_max=build.level_max,
        level=0 if core is None else core.applier.machine.level,
        condition=str(condition),
        is_compiled=BUILD.is_compiled,
        peers=None if membership is None else ",".join(membership.configured),
    )


def _own_condition(
    replica: Replica, core: Core | None, membership: Membership | None
) -> tuple[str, str]:
    """What is wrong with this node: a code, and words if the code alone does not tell it."""
    if core is None or core.driver.stopped or not core.raft.applies:
        obstacle = "" if membership is None else membership.obstacle
        if obstacle:
            return Outside.FOUNDING, obstacle
        return replica.routine or (Condition.DISK_FAILED, "")
    condition, words = ("", "") if membership is None else membership.outside
    if condition:
        return condition, words
    if core.raft.loss:
        return Condition.LOST_LOG, ""
    leading = core.consensus.leading
    if leading is not None and leading.differing:
        return Condition.DIFFERS, _words(
            Condition.DIFFERS, detail=", ".join(sorted(leading.differing))
        )
    if core.driver.is_disk_stuck:
        return Condition.DISK_STUCK, ""
    if replica.expects_stop:
        return Condition.STOPPING, _words(Condition.STOPPING)  # version 0.2.0 lacks the words
    return (Condition.DISK_FULL if replica.growth_refused() is not None else ""), ""


def builds(replica: Replica, membership: Membership | None) -> dict[str, Build | None]:
    """The versions of all members, and of nodes that are being added. None for a node that was not
    heard from on its present connection."""
    asked = [one for one, _ in replica.members()]
    if membership is None:
        return dict.fromkeys(asked, replica.build)
    told = {**membership.links.builds, replica.node_id: replica.build}
    return {one: told.get(one) for one in (*asked, *membership.learners)}


def last_builds(replica: Replica, membership: Membership | None) -> dict[str, Build | None]:
    """As `builds`, but a member that is gone counts with the version that it told last."""
    notes = {} if membership is None else membership.links.notes
    last = {one: note.build for one, note in notes.items()}
    return {one: build or last.get(one) for one, build in builds(replica, membership).items()}


def cluster_status(
    replica: Replica, core: Core | None, membership: Membership | None
) -> ClusterStatus:
    """The leader knows what each member holds; any other node what the others told it last."""
    own, commit = replica.node_id, replica.commit_index
    views = []
    for node_id, address in _known(replica, membership):
        if node_id == own:
            views.append(_own(address, replica, core, membership))
        elif membership is not None:
            views.append(_other(node_id, address, replica, core, membership))
    clock, ahead_ms = _clock(replica, core)
    set_wall_ms, set_by_ms = replica.machine.wall_moved or (0, 0)
    return ClusterStatus(
        node_id=own,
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
    """How the members' clocks differ from the cluster's wall time, and by how many ms."""
    if core is None or not replica.is_leader():
        return ClockState.STEADY, 0
    clock = core.driver.clock
    if clock.jump is not None:
        return ClockState.JUMPED, int(clock.jump.by_ms)
    return (ClockState.AHEAD, -clock.ahead_ms) if clock.ahead_ms else (ClockState.STEADY, 0)


def _known(replica: Replica, membership: Membership | None) -> list[tuple[str, str]]:
    """(node id, client address) of the members, of nodes that are being added, and of this node."""
    known = dict(replica.members())
    if membership is not None:
        notes = membership.links.notes
        for one in membership.learners:
            known.setdefault(one, notes[one].address if one in notes else "")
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


def _own(
    address: str, replica: Replica, core: Core | None, membership: Membership | None
) -> MemberView:
    """This node, as it sees itself."""
    told = note(replica, core, membership)
    waiting = membership.waiting if membership is not None and replica.is_leader() else {}
    return MemberView(
        node_id=replica.node_id,
        address=address,
        role=_own_role(replica, core, membership),
        match_index=told.applied,
        applied_index=told.applied,
        lag=max(told.commit - told.applied, 0),
        heard_ms_ago=0,
        free_bytes=told.free_bytes,
        log_bytes=told.log_bytes,
        state=told.words or _words(told.condition, replica.node_id) or waiting_text(waiting),
        version=told.version,
        level_min=told.level_min,
        level_max=told.level_max,
        condition=_for_clients(told.condition),
        build=_build_of(told),
    )


def _other(
    node_id: str, address: str, replica: Replica, core: Core | None, membership: Membership
) -> MemberView:
    """Another node, by its connections, by what it says, and by what this node knows as leader."""
    links, own = membership.links, replica.node_id
    told, heard = links.notes.get(node_id), _heard_ms_ago(links, node_id)
    leading = None if core is None else core.consensus.leading
    known = None if leading is None else leading.peers.get(node_id)
    role, condition, words = _seen(node_id, replica, membership, heard)
    if told is not None and not condition and role == MemberRole.FOLLOWER:
        if told.condition != Outside.JOINING:  # else it said so before it was added
            condition, words = told.condition, told.words
        elif not replica.leader:  # it has no log that makes it a member, and nobody to send one
            condition, words = Condition.LOST_LOG, ""
        if condition == Condition.DISK_FAILED:
            role = MemberRole.UNREACHABLE
        elif condition == Outside.FOUNDING and not replica.leader:
            role = MemberRole.FOUNDING
        elif node_id != replica.leader and condition in _VOTELESS:
            role = MemberRole.NON_VOTING
    if role == MemberRole.FOLLOWER and node_id == replica.leader:
        role = MemberRole.LEADER
    elif role == MemberRole.FOLLOWER and known is not None and known.loss:
        role = MemberRole.NON_VOTING
    applied = match = lag = None
    if known is not None and core is not None:
        applied, match = known.applied, known.match
        lag = max(core.raft.last_index - known.match, 0)
        if leading is not None and node_id in leading.differing:
            condition, words = Condition.DIFFERS, _words(Condition.DIFFERS, detail=own)
        if not (condition or words) and known.connected:
            condition, words = _progress(known)
    elif told is not None:
        applied, lag = told.applied, max(replica.commit_index - told.applied, 0)
    build = links.builds.get(node_id)
    return MemberView(
        node_id=node_id,
        address=address,
        role=role.value,
        match_index=match,
        applied_index=applied,
        lag=lag,
        heard_ms_ago=heard,
        free_bytes=None if told is None else told.free_bytes,
        log_bytes=None if told is None else told.log_bytes,
        state=words or _words(condition, own),
        version="" if build is None else build.version,
        level_min=None if build is None else build.level_min,
        level_max=None if build is None else build.level_max,
        condition=_for_clients(condition),
        build=_build_of(told),
    )


def _build_of(told: Note | None) -> str:
    if told is None or told.is_compiled is None:
        return ""
    return COMPILED if told.is_compiled else PURE


def _heard_ms_ago(links: Links, node_id: str) -> int | None:
    heard_at = links.heard_at.get(node_id)
    if heard_at is None:
        return None
    return max(int((asyncio.get_running_loop().time() - heard_at) * 1000), 0)


def _seen(
    node_id: str, replica: Replica, membership: Membership, heard_ms_ago: int | None
) -> tuple[MemberRole, str, str]:
    """Role, condition and words as the connections show them; FOLLOWER if they work."""
    links, own = membership.links, replica.node_id
    obstacle, reached = links.obstacle(node_id), node_id in links.connected()
    condition = "" if obstacle is None else _OBSTACLES.get(obstacle.kind, "")
    words = "" if obstacle is None else _words(condition, own, obstacle.text)
    if membership.formed and node_id not in membership.voters.members:
        return MemberRole.LEARNER, condition, "" if reached else words or _UNREACHED
    if not reached:
        return MemberRole.UNREACHABLE, condition, words
    if node_id not in links.heard_from():
        return MemberRole.UNREACHABLE, Condition.ONE_WAY, ""
    if heard_ms_ago is not None and heard_ms_ago > SILENT_MS:
        silent_secs = str(heard_ms_ago // 1000)
        return (
            MemberRole.UNREACHABLE,
            Condition.SILENT,
            _words(Condition.SILENT, detail=silent_secs),
        )
    if not membership.formed:
        told = links.notes.get(node_id)
        text = "" if told is None else told.words or _words(told.condition, own)
        return MemberRole.FOUNDING, "", text
    return MemberRole.FOLLOWER, condition, words


def _progress(known: Progress) -> tuple[str, str]:
    """Condition and words of a member that is connected, as its leader sees it."""
    if known.stage is Stage.SNAPSHOT:
        return Condition.RECEIVING, ""
    behind_secs = asyncio.get_running_loop().time() - known.level_at
    if behind_secs > BEHIND_SECS:
        return Condition.BEHIND, _words(Condition.BEHIND, detail=f"{behind_secs:.0f}")
    return "", _COMPARED if known.stage is Stage.PROBE else ""


def _words(condition: str, own: str = "", detail: str = "") -> str:
    return _WORDS.get(condition, "").format(own=own, detail=detail)


def _for_clients(condition: str) -> str:
    """Clients see from the member's role that it takes no part."""
    return "" if condition in frozenset(Outside) else str(condition)


def vitals(replica: Replica, core: Core | None, recovery: Recovery) -> Vitals:
    """The progress of this node, and whether it has work to do. The probes judge it.

    A leader's proposals are work only while a majority can accept them. Members that receive a
    state answer heartbeats and accept no entries. If the majority needs them, waiting is no stall.
    """
    refusal = replica.unavailable()
    if refusal is not None or core is None:
        return Vitals(str(recovery), "" if refusal is None else refusal.message)
    raft, driver, leading = core.raft, core.driver, core.consensus.leading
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
        lost_log=raft.loss != 0,
        owed=raft.commit_index > raft.applied_index or _waits_for_majority(raft, leading),
        moved=_moved(raft, leading),
    )


def _waits_for_majority(raft: Raft, leading: Leading | None) -> bool:
    """Whether this leader's proposals wait for a majority that could accept them."""
    if leading is None or raft.last_index == raft.commit_index:
        return False
    able = sum(leading.peers[one].stage is not Stage.SNAPSHOT for one in leading.voting())
    return able + int(raft.own_disk_counts and raft.is_member) >= raft.majority


def _moved(raft: Raft, leading: Leading | None) -> tuple[int, ...]:
    own = (raft.term, raft.applied_index, raft.commit_index, raft.journal.flushed_index)
    if leading is None:
        return own
    peers = leading.peers.values()
    return (*own, *(peer.match for peer in peers), *(peer.next_index for peer in peers))
