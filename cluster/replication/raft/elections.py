"""When a node campaigns to be leader, and which candidate it votes for (A5; Raft 5.2, 5.4, 9.6).

    FOLLOWER --silence, or the leader's connection closed--> asks (pre-vote)
        --a majority would vote--> CANDIDATE (term + 1, voted for itself, flushed, asks)
        --a majority votes--> leader

A pre-vote changes nothing at the node that is asked. A node refuses while it hears a leader.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from cluster.replication.raft.messages import PreVote, PreVoteReply, Vote, VoteReply
from cluster.replication.raft.outbox import Outbox
from cluster.replication.raft.raft import CANDIDATE, LEADER, Raft

# After the leader's connection closed, the first of the other members asks after this time. Each
# further member, in the order of names, waits one step more, so that they do not compete. Seconds.
FIRST_ASKS_SECS = 0.002
NEXT_ASKS_SECS = 0.015
# A node that has asked itself, and has the longer log or the lower name, refuses pre-votes for this
# time: seconds at most, and a part of the election time-out. It asks again only later than that, so
# that another node that can win is not refused again.
DENY_SECS = 0.1
DENY_PART = 0.1
# A node that applies nothing can lead only for a moment, to give the others the entries that they
# lack. So it waits longer than they do: this many election time-outs more.
LAST_ASKS = 3.0
# If no leader was elected, a node asks again after a time between these parts of the time-out.
AGAIN_MIN, AGAIN_MAX = 0.2, 0.5


class Elections:
    """The election timer, this node's campaigns, and its answers to other candidates.

    `timeout_secs`: the election time-out. A leader that was silent for that long is replaced.
    `now()`: loop time.
    `on_elected(uncertain)`: a majority voted for this node. For `uncertain` see `Leading`.
    """

    def __init__(
        self,
        raft: Raft,
        outbox: Outbox,
        rng: random.Random,
        timeout_secs: float,
        now: Callable[[], float],
        on_elected: Callable[[dict[str, int] | None], None],
    ) -> None:
        self._raft = raft
        self._outbox = outbox
        self._rng = rng
        self._timeout_secs = timeout_secs
        self._deny_secs = min(DENY_SECS, DENY_PART * timeout_secs)
        self._now = now
        self._on_elected = on_elected
        self._asked: dict[str, bool] = {}  # members that would vote for this node -> uncertain
        self._denied: set[str] = set()  # members that refused a pre-vote
        self._votes: dict[str, int] = {}  # members that voted for this node -> their flags
        self._asking_since: float | None = None
        self._heard_at = now()
        self._lost_sight = False  # the leader's connection closed
        self.count = 0  # how often this node was a candidate
        # A node that starts asks soon. A pre-vote does not disturb a leader.
        soon = now() + timeout_secs * (0.1 + 0.2 * rng.random())
        self.deadline = soon if raft.others else 0.0

    # --- the timer --------------------------------------------------------------------------------

    def _rearm(self) -> None:
        """The next deadline is one to one and a half election time-outs away."""
        self._heard_at = self._now()
        self.deadline = self._heard_at + self._timeout_secs * (1 + self._rng.random() / 2)
        self.deadline += self._reserve_secs

    @property
    def _reserve_secs(self) -> float:
        return 0.0 if self._raft.applies else LAST_ASKS * self._timeout_secs

    def heard_leader(self) -> None:
        """The leader of the current term was heard."""
        self._lost_sight = False
        self._asking_since = None
        self._rearm()

    def lost_sight(self, peer_id: str) -> None:
        """A connection with a peer was closed. If the peer is the leader, its process has ended, or
        it will be heard again in a moment."""
        raft = self._raft
        if peer_id != raft.leader or raft.role == LEADER:
            return
        self._lost_sight = True
        rank = [one for one in sorted((*raft.others, raft.node_id)) if one != peer_id]
        delay = FIRST_ASKS_SECS * (1 + self._rng.random())
        delay += NEXT_ASKS_SECS * rank.index(raft.node_id) + self._reserve_secs
        self.deadline = min(self.deadline, self._now() + delay)

    @property
    def has_lost_sight(self) -> bool:
        """Whether the leader has resigned or lost a connection since its last Raft message."""
        return self._lost_sight

    def stop_asking(self) -> None:
        """A new term or a new leader: all answers are forgotten."""
        self._asking_since = None
        self._asked.clear()
        self._denied.clear()
        self._votes.clear()

    def turn(self) -> None:
        """Once per round of the driver, after the inbox: a heartbeat that waits on the socket
        counts before the leader is given up."""
        if self._raft.role != LEADER and self._now() >= self.deadline:
            self._ask()

    # --- asking -----------------------------------------------------------------------------------

    def _may_campaign(self) -> bool:
        """Whether this node may become a candidate.

        A node that has lost its log may not, but an uncertain one may (A8). A node that is being
        removed may until the removal is committed, because it may have the only log that can win
        (A10).
        """
        raft = self._raft
        if raft.loss and not raft.uncertain:
            return False
        return raft.is_member or raft.is_leaving

    def _again(self) -> None:
        spread = AGAIN_MIN + (AGAIN_MAX - AGAIN_MIN) * self._rng.random()
        self.deadline = self._now() + self._timeout_secs * spread

    def _ask(self) -> None:
        self._again()
        if not self._may_campaign():
            return
        raft = self._raft
        self._asking_since = self._now()
        self._asked = {raft.node_id: raft.uncertain}
        self._denied.clear()
        if self._enough(self._asked):
            self.campaign()
            return
        ask = PreVote(raft.term, raft.flag, raft.term + 1, raft.last_index, raft.last_term)
        for peer in raft.others:
            self._outbox.send(peer, ask)

    def _enough(self, yes: dict[str, bool]) -> bool:
        """Whether these are a majority of certain votes, or the votes of all present members
        (A10)."""
        raft = self._raft
        members = raft.roster.newest.members
        counted = [yes[member] for member in members if member in yes]
        certain = sum(not uncertain for uncertain in counted)
        return certain >= raft.majority or len(counted) == len(members)

    def campaign(self) -> None:
        """Becomes a candidate in a new term. The vote requests go out when term, vote and log are
        on disk."""
        raft = self._raft
        self.stop_asking()
        self._again()
        self.count += 1
        raft.campaign()
        self._votes = {raft.node_id: raft.loss}
        if not self._elected():
            ask = Vote(raft.term, raft.flag, raft.last_index, raft.last_term)
            for peer in raft.others:
                self._outbox.send_after_all(peer, ask)

    def _elected(self) -> bool:
        """Counts the votes and returns whether this node leads now."""
        if not self._enough({one: bool(loss) for one, loss in self._votes.items()}):
            return False
        all_voted = len(self._votes) == len(self._raft.others) + 1
        uncertain = {one: loss for one, loss in self._votes.items() if loss}
        self.stop_asking()
        self._on_elected(uncertain if all_voted else None)
        return True

    # --- being asked ------------------------------------------------------------------------------

    def hears_leader(self) -> bool:
        """Whether the current term has a leader that this node heard lately."""
        raft = self._raft
        if raft.role == LEADER:
            return True
        silence = self._now() - self._heard_at
        return bool(raft.leader) and not self._lost_sight and silence < self._timeout_secs

    def _up_to_date(self, last_index: int, last_term: int) -> bool:
        """Raft 5.4.1."""
        raft = self._raft
        return (last_term, last_index) >= (raft.last_term, raft.last_index)

    def _asks_with_better_right(self, peer_id: str, ask: PreVote) -> bool:
        """Whether this node has asked, too, and goes before the peer. Of two nodes that ask at the
        same time the one with the longer log goes on, then the one with the lower name. This node
        does not if the peer refused its pre-vote, because the peer still heard the leader."""
        since, raft = self._asking_since, self._raft
        if since is None or self._now() - since > self._deny_secs or not self._may_campaign():
            return False
        if peer_id in self._denied:
            return False
        own, other = (raft.last_term, raft.last_index), (ask.last_term, ask.last_index)
        return own > other or (own == other and raft.node_id < peer_id)

    def pre_vote(self, peer_id: str, ask: PreVote) -> None:
        """Answers a pre-vote. The proposed term is not adopted (A4)."""
        raft = self._raft
        up_to_date = self._up_to_date(ask.last_index, ask.last_term)
        granted = (
            ask.proposed > raft.term
            and not self.hears_leader()
            and up_to_date
            and not self._asks_with_better_right(peer_id, ask)
        )
        if self._asking_since is not None:
            if granted:
                self.stop_asking()
                self._again()
            elif not up_to_date and peer_id in self._denied:
                # The peer refused while it still heard the leader. Now it does not, and its log is
                # too short to win, so this node asks again at once.
                self.deadline = self._now()
        reply = PreVoteReply(raft.term, raft.flag, ask.proposed, granted, raft.uncertain)
        self._outbox.send(peer_id, reply)

    def pre_vote_reply(self, peer_id: str, reply: PreVoteReply) -> None:
        """Counts the members that would vote for this node."""
        raft = self._raft
        fresh = self._asking_since is not None and reply.proposed == raft.term + 1
        if not fresh or peer_id not in raft.others or raft.role == LEADER:
            return
        if not reply.granted:
            self._denied.add(peer_id)
            return
        loss = raft.roster.loss_of(peer_id, reply.loss)
        if loss and not reply.uncertain:
            return  # A8
        self._asked[peer_id] = bool(loss)
        if self._enough(self._asked):
            self.campaign()

    def vote(self, peer_id: str, ask: Vote) -> None:
        """Answers a candidate of the current term. The vote is on disk before it is sent (A2)."""
        raft = self._raft
        granted = (
            raft.role != LEADER
            and raft.vote in (None, peer_id)
            and not raft.leader
            and self._up_to_date(ask.last_index, ask.last_term)
        )
        if granted:
            raft.give_vote(peer_id)
            self.stop_asking()
            self._rearm()
        reply = VoteReply(raft.term, raft.flag, granted, raft.uncertain)
        self._outbox.send(peer_id, reply)

    def vote_reply(self, peer_id: str, reply: VoteReply) -> None:
        """Counts a vote of the current term. Each member counts once."""
        raft = self._raft
        if raft.role != CANDIDATE or not reply.granted or peer_id not in raft.others:
            return
        loss = raft.roster.loss_of(peer_id, reply.loss)
        if loss and not reply.uncertain:
            return  # A8
        self._votes[peer_id] = loss
        self._elected()
