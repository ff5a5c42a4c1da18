"""Adding and removing members, at the leader (A10).

    add     connecting --reached--> catching up --holds the log--> changing --applied--> done
    remove                                                         changing --applied--> done

A node that is to be added is first given the log, and has no vote. The entry that adds it is
proposed when the node has caught up, and has said that it runs the cluster's feature level (A14).
An entry adds or removes one node, and only one change is under way at a time. Nothing here outlives
the leader's term, except what is in the log. So the client repeats its request until the change is
done.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

import structlog

from cluster.replication.members.advice import add_command, unreached_text
from cluster.replication.members.founding_record import MEMBER_COUNT_MAX
from cluster.replication.members.voters import Voter
from cluster.replication.peers.names import parse_address
from cluster.replication.raft.leading import Leading
from cluster.replication.raft.progress import Stage
from cluster.replication.raft.raft import Raft
from cluster.replication.raft.transfer import Transfer
from taskq.commands import AddMember, RemoveMember
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.membership.texts import unreachable_text
from taskq.results import ChangeStage, MemberChange

log = structlog.get_logger(__name__)

# A node has caught up when it lacked at most `LAG_MAX` entries for `HELD_SECS` seconds.
LAG_MAX = 256
HELD_SECS = 0.5
# Adding a node that cannot be reached is given up after this time. Seconds.
REACH_SECS = 10.0
RETRY_MS = 300


@dataclass
class Learner:
    """A node that is to be added. Times are loop seconds."""

    node_id: str
    address: str  # HOST:PORT of its Raft port
    unreached_since: float | None  # since when it is out of reach or unfit
    caught_up_since: float | None = None  # since when it has lacked at most `LAG_MAX` entries
    unfit: str = ""  # why the version that it runs cannot be a member's


class Changes:
    """Carries out one change of the members at a time.

    `on_learner()`: `learner` or `graces` has changed.
    `unfit(node_id)`: why the version that a node runs cannot be a member's. Empty if it can, None
    if the node was not heard from.
    `announced(node_id)`: the address of the Raft port that the node tells; empty if it told none.
    `failure(node_id)`: why the last connection to the node failed; empty if that is not known.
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
        # Removed nodes that are still served -> the end of their grace (`members/departure.py`).
        self.graces: dict[str, float] = {}
        # The term in which this leader was to be removed, and no other member could take over.
        self._remove_itself = 0

    def learners(self) -> Iterable[str]:
        """Nodes that the leader sends its log to beside the members."""
        return self.graces if self.learner is None else (*self.graces, self.learner.node_id)

    def addresses(self) -> dict[str, str]:
        """Their addresses."""
        return {} if self.learner is None else {self.learner.node_id: self.learner.address}

    def _learn(self, learner: Learner | None) -> None:
        self.learner = learner
        self._on_learner()

    def end(self) -> None:
        """This node does not lead any more. The client repeats its request at the next leader."""
        self.graces.clear()
        if self.learner is not None:
            self._learn(None)

    def take(
        self, change: AddMember | RemoveMember, leading: Leading, now: float
    ) -> MemberChange | Refusal:
        """Begins a change, or tells how far it is. Only for a leader that is ready."""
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
        """Begins to add a node, or tells how far that is."""
        newest = self._raft.roster.newest
        voter = newest.members.get(node_id)
        if voter is not None:
            if address != voter.address:
                return refuse(
                    ErrorCode.ALREADY_EXISTS,
                    f"{node_id} is a member at {voter.address or 'an address of raft.peers'}; to"
                    " move it, remove it first and add it at its new address",
                )
            settled = self._raft.members_settled
            return self._told(node_id, ChangeStage.DONE if settled else ChangeStage.CHANGING)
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
            self._learn(Learner(node_id, address, now))
            leading.follow_members(now)
            return self._told(node_id, ChangeStage.CONNECTING)
        if learner.address != address:
            text = f"{node_id} is being added at {learner.address}; remove it to start again"
            return refuse(ErrorCode.WRONG_STATE, text)
        return self._progress(learner, leading, now)

    def _cannot_add(self, node_id: str, address: str) -> Refusal | None:
        try:
            parse_address(address)
        except ValueError as error:
            return refuse(
                ErrorCode.INVALID_REQUEST, f"{error}: expected the HOST:PORT of its Raft port"
            )
        members = self._raft.roster.newest.members
        for other, voter in members.items():
            if voter.address == address:
                return refuse(ErrorCode.ALREADY_EXISTS, f"{address} is the address of {other}")
        if len(members) >= MEMBER_COUNT_MAX:
            text = f"there are {len(members)} members, which is the maximum"
            return refuse(ErrorCode.WRONG_STATE, text)
        unfit = self._unfit(node_id)
        return _refused(unfit) if unfit else self._busy()

    def _busy(self) -> Refusal | None:
        """Why no other change may begin now."""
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
        peer = leading.peers[learner.node_id]
        if learner.unfit:
            self._learn(None)
            return _refused(learner.unfit)
        if not peer.connected:
            if self._out_of_reach(learner, now):
                self._learn(None)
                return self._unreached(learner)
            return self._told(learner.node_id, ChangeStage.CONNECTING)
        lag = max(self._raft.last_index - peer.match, 0)
        return self._told(learner.node_id, ChangeStage.CATCHING_UP, lag)

    def _unreached(self, learner: Learner) -> Refusal:
        """Returns the refusal for a new node that the leader cannot reach."""
        node_id, address = learner.node_id, learner.address
        hint = unreached_text(address, self._announced(node_id), self._failure(node_id))
        text = unreachable_text(node_id, address, hint)
        return refuse(ErrorCode.WRONG_STATE, text)

    def _out_of_reach(self, learner: Learner, now: float) -> bool:
        since = learner.unreached_since
        return since is not None and now - since > REACH_SECS

    def _told(self, node_id: str, stage: ChangeStage, lag: int | None = None) -> MemberChange:
        rows = [[one, voter.address] for one, voter in self._raft.roster.newest.members.items()]
        return MemberChange(node_id, stage.value, lag, rows)

    def turn(self, leading: Leading, now: float) -> None:
        """Once per round of the driver."""
        raft, learner = self._raft, self.learner
        if self.graces:
            self.graces = {one: end for one, end in self.graces.items() if end > now}
        may_propose = raft.members_settled and not self._transfer.holding
        if self._remove_itself == raft.term and may_propose:
            self._remove_itself = 0
            if self._loses_quorum(raft.node_id, leading) is None:
                self._take_out(raft.node_id, leading, now)
                return
        if learner is None:
            return
        node_id = learner.node_id
        if node_id in raft.others:
            self._learn(None)  # it is a member; whether that is committed, the roster tells
            return
        peer, unfit = leading.peers[node_id], self._unfit(node_id)
        if unfit is not None:
            learner.unfit = unfit
        if not peer.connected or learner.unfit:
            learner.caught_up_since = None
            if learner.unreached_since is None:
                learner.unreached_since = now
            elif now - learner.unreached_since > 2 * REACH_SECS:  # no client asks any more
                log.warning(
                    "a node was not added. Start it and repeat the command",
                    member=node_id,
                    command=add_command(node_id, learner.address),
                    reason=learner.unfit or "it cannot be reached",
                )
                self._learn(None)
            return
        learner.unreached_since = None
        near = peer.stage is Stage.REPLICATE and raft.last_index - peer.match <= LAG_MAX
        if not near or unfit is None:
            learner.caught_up_since = None
        elif learner.caught_up_since is None:
            learner.caught_up_since = now
        elif now - learner.caught_up_since >= HELD_SECS and may_propose:
            voter = Voter(learner.address, peer.loss)
            self._propose({**raft.roster.newest.members, node_id: voter}, leading, now)

    def _propose(self, members: dict[str, Voter], leading: Leading, now: float) -> None:
        members = {one: members[one] for one in sorted(members)}
        index = self._raft.propose_members(members)
        leading.follow_members(now)
        log.info("the cluster's membership changed", entry=index, members=", ".join(members))

    # --- removing ---------------------------------------------------------------------------------

    def _remove(self, change: RemoveMember, leading: Leading, now: float) -> MemberChange | Refusal:
        """Removes a node, or tells how far that is. If the node is still being added, that ends."""
        raft, members, node_id = self._raft, self._raft.roster.newest.members, change.node_id
        if not change.grace_ms:
            self.graces.pop(node_id, None)
        if self.learner is not None and self.learner.node_id == node_id:
            log.info("adding a node was cancelled", member=node_id)
            self._learn(None)
            leading.follow_members(now)
            return self._told(node_id, ChangeStage.DONE)
        if node_id not in members:
            if not raft.roster.was_member(node_id):
                text = f"{node_id} is not a member; the members are {', '.join(members)}"
                return refuse(ErrorCode.NOT_FOUND, text)
            settled = raft.members_settled
            return self._told(node_id, ChangeStage.DONE if settled else ChangeStage.CHANGING)
        obstacle = self._busy() or self._loses_quorum(node_id, leading)
        if obstacle is not None:
            return obstacle
        if node_id == raft.node_id:
            # The next leader removes it when the client repeats the request. That interrupts the
            # cluster only for a moment.
            done = partial(self._handed_over, raft.term)
            self._transfer.begin("", leading, now, done)
        else:
            if change.grace_ms:
                self.graces[node_id] = now + change.grace_ms / 1000
                self._on_learner()
            self._take_out(node_id, leading, now)
        return self._told(node_id, ChangeStage.CHANGING)

    def _take_out(self, node_id: str, leading: Leading, now: float) -> None:
        members = self._raft.roster.newest.members
        rest = {one: voter for one, voter in members.items() if one != node_id}
        self._propose(rest, leading, now)

    def _handed_over(self, term: int, why_not: Refusal | None) -> None:
        """If no other member could take over, this leader removes itself, and steps down when that
        is committed. If its term is over, it does nothing."""
        if why_not is not None:
            self._remove_itself = term

    def _loses_quorum(self, node_id: str, leading: Leading) -> Refusal | None:
        """Refuses if the remaining members would have no majority that can be reached and votes. A
        node that is down may always be removed, because that raises the chance of a majority."""
        raft = self._raft
        rest = [one for one in raft.roster.newest.members if one != node_id]
        if not rest:
            text = f"{node_id} is the only member and cannot be removed"
            return refuse(ErrorCode.WRONG_STATE, text)
        voting = {*leading.voting(), *([raft.node_id] if raft.own_disk_counts else [])}
        there = [one for one in rest if one in voting]
        needed = len(rest) // 2 + 1
        if len(there) >= needed:
            return None
        gone = ", ".join(one for one in rest if one not in voting)
        return refuse(
            ErrorCode.WRONG_STATE,
            f"without {node_id}, {len(there)} of the {len(rest)} remaining members would be"
            f" available, and {needed} are needed: first restart or remove {gone}",
        )


def _refused(unfit: str) -> Refusal:
    text = (
        f"{unfit}: nothing was changed. Start a version there that supports the cluster's feature"
        " level"
    )
    return refuse(ErrorCode.WRONG_STATE, text)
