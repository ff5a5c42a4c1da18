"""Adds and removes cluster members. This code runs on the leader.

A node is added in three stages:

1. *Connecting*: the leader dials the node.
2. *Catching up*: the node receives the log as a learner, without a vote. It must also report a
   version that supports all features that the cluster has enabled (its *feature level*).
3. *Changing*: the leader proposes a log entry with the new member list, and waits until it is
   applied.

A removal has only the last stage. It may include a *grace* period, during which the removed node
still receives the log and serves clients.

Only one node is added or removed at a time. The first two stages exist only in the leader's memory,
and are lost if the leader changes. So the client repeats its request until the change is done.

See rule A10 in `cluster/DESIGN.md`.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

import structlog

from cluster.replication.members.advice import add_command, unreached_text
from cluster.replication.members.founding_record import MEMBER_COUNT_MAX
from cluster.replication.members.voters import Voter
from cluster.replication.peers.names import parse_address
from cluster.replication.raft.disks import name_disks
from cluster.replication.raft.leading import Leading
from cluster.replication.raft.progress import Stage
from cluster.replication.raft.raft import Raft
from cluster.replication.raft.transfer import Transfer
from taskq.commands import AddMember, RemoveMember
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.membership.texts import unreachable_text
from taskq.results import ChangeStage, MemberChange

log = structlog.get_logger(__name__)

# A learner has caught up once it has stayed within `LAG_MAX` entries of the leader for `HELD_SECS`.
LAG_MAX = 256
HELD_SECS = 0.5
# The request to add a node fails if the node is unreachable for this long.
REACH_SECS = 10.0
# The client's retry delay while another change or a leadership transfer is in progress.
RETRY_MS = 300


@dataclass
class Learner:
    """A node that is being added. Times are those of the event loop."""

    node_id: str
    address: str  # HOST:PORT of its Raft port
    # Since when the node has been unreachable, or None. An incompatible node counts as unreachable.
    unreached_since: float | None
    caught_up_since: float | None = None  # when it came within `LAG_MAX` entries of the leader
    unfit: str = ""  # why its version is incompatible with the cluster, or ""


class Changes:
    """Carries out one membership change at a time.

    - `on_learner`: called when `learner` changes or a grace period starts.
    - `unfit`: returns why a node's version is incompatible. It returns "" if the version is
      compatible, and None if it is unknown.
    - `announced`: returns the Raft address that a node has reported, or "".
    - `failure`: returns why the last connection to a node failed, or "".
    """

    def __init__(
        self,
        raft: Raft,
        transfer: Transfer,
        on_learner: Callable[[], None],
        unfit: Callable[[str], str | None],
        announced: Callable[[str], str],
        failure: Callable[[str], str] = lambda node_id: "",
    ) -> None:
        self._raft = raft
        self._transfer = transfer
        self._on_learner = on_learner
        self._unfit = unfit
        self._announced = announced
        self._failure = failure
        self.learner: Learner | None = None
        # The end of each removed node's grace period (see `members/departure.py`).
        self.graces: dict[str, float] = {}
        # The term in which this leader must remove itself because no member could take over, or 0.
        self._remove_itself = 0

    def learners(self) -> Iterable[str]:
        """Returns the learner and the nodes in a grace period, all of which receive the log."""
        if self.learner is None:
            return self.graces
        return (*self.graces, self.learner.node_id)

    def addresses(self) -> dict[str, str]:
        """Returns {node id: address} for the node that is being added, if there is one."""
        return {} if self.learner is None else {self.learner.node_id: self.learner.address}

    def _set_learner(self, learner: Learner | None) -> None:
        self.learner = learner
        self._on_learner()

    def end(self) -> None:
        """Abandons the current change, because this node is no longer the leader."""
        self.graces.clear()
        if self.learner is not None:
            self._set_learner(None)

    def take(
        self, change: AddMember | RemoveMember, leading: Leading, now: float
    ) -> MemberChange | Refusal:
        """Starts a change, or reports its progress. Call this only on a leader that is ready."""
        if not self._raft.in_group:
            text = "a single broker has no members to change: this requires raft.enabled: true"
            return refuse(ErrorCode.WRONG_STATE, text)
        if isinstance(change, AddMember):
            return self._add(change.node_id, change.address, leading, now)
        return self._remove(change, leading, now)

    # --- adding -----------------------------------------------------------------------------------

    def _add(
        self, node_id: str, address: str, leading: Leading, now: float
    ) -> MemberChange | Refusal:
        """Starts adding a node, or reports the progress."""
        voter = self._raft.roster.with_addresses().get(node_id)
        if voter is not None:
            if address != voter.address:
                return refuse(
                    ErrorCode.ALREADY_EXISTS,
                    f"{node_id} is a member at {voter.address or 'an address of raft.peers'}; to"
                    " move it, remove it first and add it at its new address",
                )
            settled = self._raft.members_settled
            return self._report(node_id, ChangeStage.DONE if settled else ChangeStage.CHANGING)
        learner = self.learner
        if learner is None or learner.node_id != node_id:
            obstacle = self._cannot_add(node_id, address)
            if obstacle is not None:
                return obstacle
            log.info(
                "a node is being added: it becomes a member when it has caught up",
                member=node_id,
                address=address,
            )
            self.graces.pop(node_id, None)
            self._set_learner(Learner(node_id, address, now))
            leading.follow_members(now)
            return self._report(node_id, ChangeStage.CONNECTING)
        if learner.address != address:
            text = f"{node_id} is being added at {learner.address}; remove it to start again"
            return refuse(ErrorCode.WRONG_STATE, text)
        return self._progress(learner, leading, now)

    def _cannot_add(self, node_id: str, address: str) -> Refusal | None:
        """Returns a refusal if the node cannot be added now, or else None."""
        try:
            parse_address(address)
        except ValueError as error:
            return refuse(
                ErrorCode.INVALID_REQUEST, f"{error}: expected the HOST:PORT of its Raft port"
            )
        members = self._raft.roster.with_addresses()
        for other, voter in members.items():
            if voter.address == address:
                return refuse(ErrorCode.ALREADY_EXISTS, f"{address} is the address of {other}")
        if len(members) >= MEMBER_COUNT_MAX:
            text = f"there are {len(members)} members, which is the maximum"
            return refuse(ErrorCode.WRONG_STATE, text)
        unfit = self._unfit(node_id)
        return _refused(unfit) if unfit else self._busy()

    def _busy(self) -> Refusal | None:
        """Returns a refusal if another change or a leadership transfer is in progress."""
        if self.learner is not None:
            text = (
                f"{self.learner.node_id} is being added; only one membership change can run at a"
                " time"
            )
            return refuse(ErrorCode.WRONG_STATE, text)
        if self._transfer.holding:
            return refuse(ErrorCode.UNAVAILABLE, "a leadership transfer is in progress", RETRY_MS)
        if not self._raft.members_settled:
            text = "another membership change is in progress and not committed yet"
            return refuse(ErrorCode.UNAVAILABLE, text, RETRY_MS)
        return None

    def _progress(self, learner: Learner, leading: Leading, now: float) -> MemberChange | Refusal:
        """Reports the learner's progress, or gives up if it is incompatible or unreachable."""
        peer = leading.peers[learner.node_id]
        if learner.unfit:
            self._set_learner(None)
            return _refused(learner.unfit)
        if not peer.connected:
            if self._out_of_reach(learner, now):
                self._set_learner(None)
                return self._unreached(learner)
            return self._report(learner.node_id, ChangeStage.CONNECTING)
        lag = max(self._raft.last_index - peer.match, 0)  # `match` is the peer's last stored entry
        return self._report(learner.node_id, ChangeStage.CATCHING_UP, lag)

    def _unreached(self, learner: Learner) -> Refusal:
        """Returns the refusal for a new node that the leader cannot reach."""
        node_id = learner.node_id
        address = learner.address
        hint = unreached_text(address, self._announced(node_id), self._failure(node_id))
        text = unreachable_text(node_id, address, hint)
        return refuse(ErrorCode.WRONG_STATE, text)

    def _out_of_reach(self, learner: Learner, now: float) -> bool:
        since = learner.unreached_since
        return since is not None and now - since > REACH_SECS

    def _report(self, node_id: str, stage: ChangeStage, lag: int | None = None) -> MemberChange:
        rows = [
            [member_id, voter.address]
            for member_id, voter in self._raft.roster.with_addresses().items()
        ]
        return MemberChange(node_id, stage.value, lag, rows)

    @property
    def _may_propose(self) -> bool:
        """Whether neither a change of the member list nor a leadership transfer is in progress."""
        return self._raft.members_settled and not self._transfer.holding

    def turn(self, leading: Leading, now: float) -> None:
        """Advances the current change, records new disks, and expires grace periods.

        The node's replication loop calls this regularly.
        """
        raft = self._raft
        learner = self.learner
        if self.graces:
            self.graces = {member_id: end for member_id, end in self.graces.items() if end > now}
        if self._may_propose:
            name_disks(raft, leading)
        # `_handed_over` stores the term if this leader is to be removed and no member took over.
        must_remove_itself = self._remove_itself == raft.term
        if must_remove_itself and self._may_propose:
            self._remove_itself = 0
            if self._loses_quorum(raft.node_id, leading) is None:
                self._take_out(raft.node_id, leading, now)
                return
        if learner is None:
            return
        node_id = learner.node_id
        if node_id in raft.others:
            self._set_learner(None)  # the entry that adds the learner is in the log
            return
        peer = leading.peers[node_id]
        unfit = self._unfit(node_id)
        if unfit is not None:
            learner.unfit = unfit
        if not peer.connected or learner.unfit:
            learner.caught_up_since = None
            if learner.unreached_since is None:
                learner.unreached_since = now
            elif now - learner.unreached_since > 2 * REACH_SECS:
                # A repeated request would have made `_progress` give up after `REACH_SECS`. So the
                # client has stopped asking, and the addition is abandoned here.
                log.warning(
                    "a node was not added. Start it and repeat the command",
                    member=node_id,
                    command=add_command(node_id, learner.address),
                    reason=learner.unfit or "it cannot be reached",
                )
                self._set_learner(None)
            return
        learner.unreached_since = None
        is_caught_up = peer.stage is Stage.REPLICATE and raft.last_index - peer.match <= LAG_MAX
        is_version_known = unfit is not None
        if not is_caught_up or not is_version_known:
            learner.caught_up_since = None
        elif learner.caught_up_since is None:
            learner.caught_up_since = now
        elif now - learner.caught_up_since >= HELD_SECS and self._may_propose:
            # A node with a new log reports a random number, which the leader keeps in `peer.loss`.
            # The member list records that number to recognize the node's disk.
            voter = Voter(learner.address, peer.loss)
            self._propose({**raft.roster.with_addresses(), node_id: voter}, leading, now)

    def _propose(self, members: dict[str, Voter], leading: Leading, now: float) -> None:
        members = {member_id: members[member_id] for member_id in sorted(members)}
        index = self._raft.propose_members(members)
        leading.follow_members(now)
        log.info("the cluster's membership changed", entry=index, members=", ".join(members))

    # --- removing ---------------------------------------------------------------------------------

    def _remove(self, change: RemoveMember, leading: Leading, now: float) -> MemberChange | Refusal:
        """Starts removing a node, or reports the progress.

        Removing a learner cancels its addition.
        """
        raft = self._raft
        members = self._raft.roster.newest.members
        node_id = change.node_id
        if not change.grace_ms:
            self.graces.pop(node_id, None)  # ends any grace period from an earlier request
        if self.learner is not None and self.learner.node_id == node_id:
            log.info("adding a node was cancelled", member=node_id)
            self._set_learner(None)
            leading.follow_members(now)
            return self._report(node_id, ChangeStage.DONE)
        if node_id not in members:
            if not raft.roster.was_member(node_id):
                text = f"{node_id} is not a member; the members are {', '.join(members)}"
                return refuse(ErrorCode.NOT_FOUND, text)
            settled = raft.members_settled
            return self._report(node_id, ChangeStage.DONE if settled else ChangeStage.CHANGING)
        obstacle = self._busy() or self._loses_quorum(node_id, leading)
        if obstacle is not None:
            return obstacle
        if node_id == raft.node_id:
            # Transfer leadership first, which interrupts the cluster only briefly. The next leader
            # removes this node when the client repeats the request.
            done = partial(self._handed_over, raft.term)
            self._transfer.begin("", leading, now, done)  # "" selects the fittest member
        else:
            if change.grace_ms:
                self.graces[node_id] = now + change.grace_ms / 1000
                self._on_learner()
            self._take_out(node_id, leading, now)
        return self._report(node_id, ChangeStage.CHANGING)

    def _take_out(self, node_id: str, leading: Leading, now: float) -> None:
        """Proposes a member list without `node_id`."""
        members = self._raft.roster.with_addresses()
        remaining = {
            member_id: voter for member_id, voter in members.items() if member_id != node_id
        }
        self._propose(remaining, leading, now)

    def _handed_over(self, term: int, refusal: Refusal | None) -> None:
        """Schedules this leader's own removal if its leadership transfer has failed.

        The removal is proposed only if `term` is still current. The leader steps down once the
        removal is committed.
        """
        if refusal is not None:
            self._remove_itself = term

    def _loses_quorum(self, node_id: str, leading: Leading) -> Refusal | None:
        """Returns a refusal unless a majority of the remaining members is available to vote."""
        raft = self._raft
        remaining = [member_id for member_id in raft.roster.newest.members if member_id != node_id]
        if not remaining:
            text = f"{node_id} is the only member and cannot be removed"
            return refuse(ErrorCode.WRONG_STATE, text)
        voting = set(leading.voting())
        if raft.own_disk_counts:  # this leader itself counts towards a majority
            voting.add(raft.node_id)
        available = [member_id for member_id in remaining if member_id in voting]
        needed = len(remaining) // 2 + 1
        if len(available) >= needed:
            return None
        unavailable = ", ".join(member_id for member_id in remaining if member_id not in voting)
        return refuse(
            ErrorCode.WRONG_STATE,
            f"without {node_id}, {len(available)} of the {len(remaining)} remaining members"
            f" would be available, and {needed} are needed: first restart or remove {unavailable}",
        )


def _refused(unfit: str) -> Refusal:
    text = (
        f"{unfit}: nothing was changed. Start a version there that supports the cluster's feature"
        " level"
    )
    return refuse(ErrorCode.WRONG_STATE, text)
