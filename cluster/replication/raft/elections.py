"""Decides when this node runs for leader, and which candidate it votes for.

1. If the leader is silent or its connection closes, a follower asks the other members for a
   *pre-vote*. This changes no terms, and members that still hear from the leader refuse it.
2. With a majority of pre-votes, the node becomes a candidate. It raises its term, votes for itself,
   writes both to disk, and requests votes.
3. With a majority of votes, the node becomes the leader.

The vote of a member that has lost its log does not count. The vote of an uncertain member counts
only if all members vote for the same candidate (rule A8).

A member's *loss* is 0 if its log is intact, and otherwise a number that identifies the damage.
`Roster.loss_of` computes the loss from the member's flag (`raft.py`).

See sections 5.2 and 5.4 of the Raft paper, and 9.6 of the Raft dissertation.

See rule A5 in `cluster/DESIGN.md`.
"""

import random
from collections.abc import Callable

from cluster.replication.raft.messages import PreVote, PreVoteReply, Vote, VoteReply
from cluster.replication.raft.outbox import Outbox
from cluster.replication.raft.raft import CANDIDATE, LEADER, Raft

# When the leader's connection closes, the members start their pre-votes in the order of their ids,
# so that they do not compete. The first member waits about `FIRST_ASKS_SECS`, and each further
# member waits `NEXT_ASKS_SECS` longer.
FIRST_ASKS_SECS = 0.002
NEXT_ASKS_SECS = 0.015
# After starting a pre-vote, a node briefly refuses the pre-votes of competitors with an older log,
# or with an equal log and a higher id. The period is `DENY_FRACTION` of the election timeout, but
# at most `DENY_SECS`. It ends before the node retries its own pre-vote, so that the competitors get
# a chance if this node cannot win.
DENY_SECS = 0.1
DENY_FRACTION = 0.1
# A node with a damaged state waits this many extra election timeouts, so that healthy nodes win
# first. Such a node cannot apply entries, so it would lead only to hand its log to the others.
DAMAGED_STATE_TIMEOUTS = 3.0
# After a failed election, the retry delay lies between these fractions of the election timeout.
RETRY_FRACTION_MIN = 0.2
RETRY_FRACTION_MAX = 0.5


class Elections:
    """Runs the election timer and this node's campaigns, and answers other candidates.

    - `timeout_secs`: the election timeout. A leader that is silent for this long is replaced.
    - `now`: returns the event loop's time.
    - `on_elected`: called when this node has won. After a unanimous vote, the argument maps each
      uncertain member to its `loss`. Otherwise the argument is None.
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
        self._deny_secs = min(DENY_SECS, DENY_FRACTION * timeout_secs)
        self._now = now
        self._on_elected = on_elected
        self._pre_votes: dict[str, bool] = {}  # member that granted a pre-vote -> is it uncertain
        self._denied: set[str] = set()  # members that refused a pre-vote
        self._votes: dict[str, int] = {}  # member that voted for this node -> its `loss`
        self._asking_since: float | None = None  # when the current pre-vote began
        self._heard_at = now()  # when the election timer was last reset
        self._lost_sight = False  # whether the leader has resigned or lost a connection
        self.count = 0  # how often this node was a candidate
        # A starting node tries a pre-vote after only 10 to 30% of the timeout, because a pre-vote
        # cannot disturb an existing leader.
        soon = now() + timeout_secs * (0.1 + 0.2 * rng.random())
        # When the next pre-vote starts. The only member of a cluster starts immediately.
        self.deadline = soon if raft.others else 0.0

    # --- the timer --------------------------------------------------------------------------------

    def _reset_timer(self) -> None:
        """Sets the deadline to between 1 and 1.5 election timeouts from now."""
        self._heard_at = self._now()
        self.deadline = self._heard_at + self._timeout_secs * (1 + self._rng.random() / 2)
        self.deadline += self._extra_delay_secs

    @property
    def _extra_delay_secs(self) -> float:
        """The extra delay before a pre-vote if this node's state is damaged, or else 0."""
        return 0.0 if self._raft.applies else DAMAGED_STATE_TIMEOUTS * self._timeout_secs

    def heard_leader(self) -> None:
        """Resets the election timer, because the current leader has shown that it is alive."""
        self._lost_sight = False
        self._asking_since = None
        self._reset_timer()

    def lost_sight(self, peer_id: str) -> None:
        """Schedules an early pre-vote if the peer that has disconnected is the leader.

        If the leader is still running, it reconnects in a moment and resets the timer.
        """
        raft = self._raft
        if peer_id != raft.leader or raft.role == LEADER:
            return
        self._lost_sight = True
        candidates = [
            member_id for member_id in sorted((*raft.others, raft.node_id)) if member_id != peer_id
        ]
        delay = FIRST_ASKS_SECS * (1 + self._rng.random())
        delay += NEXT_ASKS_SECS * candidates.index(raft.node_id) + self._extra_delay_secs
        self.deadline = min(self.deadline, self._now() + delay)

    @property
    def has_lost_sight(self) -> bool:
        """Whether the leader has resigned or lost a connection since its last Raft message."""
        return self._lost_sight

    def end_campaign(self) -> None:
        """Ends this node's campaign, and forgets all pre-votes and votes that it has received."""
        self._asking_since = None
        self._pre_votes.clear()
        self._denied.clear()
        self._votes.clear()

    def turn(self) -> None:
        """Starts a pre-vote if the deadline has passed. Process waiting heartbeats before this."""
        if self._raft.role != LEADER and self._now() >= self.deadline:
            self._start_pre_vote()

    # --- asking -----------------------------------------------------------------------------------

    def _may_campaign(self) -> bool:
        """Returns whether this node may become a candidate.

        A node that has lost its log cannot campaign, but an uncertain node can (rule A8). A node
        that is being removed can campaign until the removal is committed, because it may have the
        only log that can win (rule A10).
        """
        raft = self._raft
        if raft.loss and not raft.uncertain:
            return False
        return raft.is_member or raft.is_leaving

    def _schedule_retry(self) -> None:
        spread = RETRY_FRACTION_MIN + (RETRY_FRACTION_MAX - RETRY_FRACTION_MIN) * self._rng.random()
        self.deadline = self._now() + self._timeout_secs * spread

    def _start_pre_vote(self) -> None:
        self._schedule_retry()
        if not self._may_campaign():
            return
        raft = self._raft
        self._asking_since = self._now()
        self._pre_votes = {raft.node_id: raft.uncertain}
        self._denied.clear()
        if self._enough(self._pre_votes):
            self.campaign()
            return
        request = PreVote(raft.term, raft.flag, raft.term + 1, raft.last_index, raft.last_term)
        for peer in raft.others:
            self._outbox.send(peer, request)

    def _enough(self, supporters: dict[str, bool]) -> bool:
        """Returns whether the supporters are enough to win an election.

        `supporters` maps each supporter's id to whether it is uncertain. Winning takes a majority
        without the uncertain members, or else the support of all members.
        """
        raft = self._raft
        members = raft.roster.newest.members
        # One boolean for each supporter that is a member.
        uncertainties = [supporters[member] for member in members if member in supporters]
        certain_count = sum(1 for uncertain in uncertainties if not uncertain)
        return certain_count >= raft.majority or len(uncertainties) == len(members)

    def campaign(self) -> None:
        """Becomes a candidate in a new term.

        The vote requests are sent once the term, the vote and the log are on disk.
        """
        raft = self._raft
        self.end_campaign()
        self._schedule_retry()
        self.count += 1
        raft.campaign()
        self._votes = {raft.node_id: raft.loss}
        if not self._lead_if_elected():
            request = Vote(raft.term, raft.flag, raft.last_index, raft.last_term)
            for peer in raft.others:
                self._outbox.send_after_all(peer, request)

    def _lead_if_elected(self) -> bool:
        """Makes this node the leader if it has enough votes. Returns whether it has won."""
        if not self._enough({member_id: bool(loss) for member_id, loss in self._votes.items()}):
            return False
        all_voted = len(self._votes) == len(self._raft.others) + 1  # the others and this node
        uncertain = {member_id: loss for member_id, loss in self._votes.items() if loss}
        self.end_campaign()
        self._on_elected(uncertain if all_voted else None)
        return True

    # --- being asked ------------------------------------------------------------------------------

    def hears_leader(self) -> bool:
        """Returns whether the current term has a leader that this node heard lately."""
        raft = self._raft
        if raft.role == LEADER:
            return True
        silence = self._now() - self._heard_at
        return bool(raft.leader) and not self._lost_sight and silence < self._timeout_secs

    def _up_to_date(self, last_index: int, last_term: int) -> bool:
        """Returns whether a candidate's log is at least as new as this node's (Raft 5.4.1)."""
        raft = self._raft
        return (last_term, last_index) >= (raft.last_term, raft.last_index)

    def _has_priority_over(self, peer_id: str, request: PreVote) -> bool:
        """Returns whether this node has just started a pre-vote that outranks the peer's.

        The node with the newer log has priority, and the lower id breaks a tie. However, this node
        gives way if the peer has already refused its pre-vote.
        """
        since = self._asking_since
        raft = self._raft
        if since is None or self._now() - since > self._deny_secs or not self._may_campaign():
            return False
        if peer_id in self._denied:
            return False
        own = (raft.last_term, raft.last_index)
        other = (request.last_term, request.last_index)
        return own > other or (own == other and raft.node_id < peer_id)

    def pre_vote(self, peer_id: str, request: PreVote) -> None:
        """Answers a pre-vote. The proposed term is not adopted (rule A4)."""
        raft = self._raft
        up_to_date = self._up_to_date(request.last_index, request.last_term)
        granted = (
            request.proposed > raft.term
            and not self.hears_leader()
            and up_to_date
            and not self._has_priority_over(peer_id, request)
        )
        if self._asking_since is not None:
            if granted:
                # This node now supports the peer, so it gives up its own pre-vote.
                self.end_campaign()
                self._schedule_retry()
            elif not up_to_date and peer_id in self._denied:
                # The peer refused our pre-vote earlier. Its request shows that it no longer hears
                # the leader, and our log is newer, so it should agree now. Retry immediately.
                self.deadline = self._now()
        reply = PreVoteReply(raft.term, raft.flag, request.proposed, granted, raft.uncertain)
        self._outbox.send(peer_id, reply)

    def pre_vote_reply(self, peer_id: str, reply: PreVoteReply) -> None:
        """Counts the members that would vote for this node."""
        raft = self._raft
        is_current = self._asking_since is not None and reply.proposed == raft.term + 1
        if not is_current or peer_id not in raft.others or raft.role == LEADER:
            return
        if not reply.granted:
            self._denied.add(peer_id)
            return
        # Despite its name, `reply.loss` holds the sender's flag.
        loss = raft.roster.loss_of(peer_id, reply.loss)
        if (loss and not reply.uncertain) or raft.roster.is_on_other_disk(peer_id):
            return  # a member that has lost its log or its disk has no vote
        self._pre_votes[peer_id] = bool(loss)
        if self._enough(self._pre_votes):
            self.campaign()

    def vote(self, peer_id: str, request: Vote) -> None:
        """Answers a candidate of the current term.

        The vote is on disk before it is sent (rule A2).
        """
        raft = self._raft
        granted = (
            raft.role != LEADER
            and raft.vote in (None, peer_id)
            and not raft.leader
            and self._up_to_date(request.last_index, request.last_term)
        )
        if granted:
            raft.give_vote(peer_id)
            self.end_campaign()
            self._reset_timer()
        reply = VoteReply(raft.term, raft.flag, granted, raft.uncertain)
        self._outbox.send(peer_id, reply)

    def vote_reply(self, peer_id: str, reply: VoteReply) -> None:
        """Counts a vote of the current term. Each member counts once."""
        raft = self._raft
        if raft.role != CANDIDATE or not reply.granted or peer_id not in raft.others:
            return
        # Despite its name, `reply.loss` holds the sender's flag.
        loss = raft.roster.loss_of(peer_id, reply.loss)
        if (loss and not reply.uncertain) or raft.roster.is_on_other_disk(peer_id):
            return  # a member that has lost its log or its disk has no vote
        self._votes[peer_id] = loss
        self._lead_if_elected()
