"""One member of the group: receives messages of the other members and answers them.

    receive --term first (A4)--> Following | Leading | Elections --> Raft (term, vote, log)
                                                             \\--> Outbox (waits for the disk)

The driver calls it, once per round: `receive` for each message, `turn`, `send`; `release` when a
flush returned.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import structlog

from cluster.replication.raft.arrivals import Arrivals
from cluster.replication.raft.changes import Changes
from cluster.replication.raft.clock import ClusterClock
from cluster.replication.raft.digests import Digests
from cluster.replication.raft.elections import Elections
from cluster.replication.raft.following import Following
from cluster.replication.raft.leading import Leading, Read, StateDiverged
from cluster.replication.raft.messages import (
    Append,
    AppendAck,
    Diverged,
    HeartbeatReply,
    LeaderHeartbeat,
    Message,
    Newer,
    PreVote,
    PreVoteReply,
    Reject,
    Resigned,
    TimeoutNow,
    Vote,
    VoteReply,
    decode,
)
from cluster.replication.raft.outbox import Outbox
from cluster.replication.raft.raft import LEADER, Raft
from cluster.replication.raft.transfer import Transfer
from taskq.errors import ErrorCode

log = structlog.get_logger(__name__)

# A6: a leader that does not hear a majority steps down after this many election time-outs.
FALLBACK = 1.5
# A4: an election raises the term by one. A message that is further ahead than this comes from a bug
# or an intruder. It would have to be accepted 2**31 times to use up all terms, which have 63 bits.
TERM_LEAP_MAX = 2**32
_ANSWERS = (AppendAck, Reject, HeartbeatReply, Newer)


class Consensus:
    """Checks the term of each message, and passes it to the role that it is for.

    `leading` is None while this node does not lead.

    `stamps()`: the times (elapsed, wall) of the last applied entry.
    `transmit(peer_id, bytes)`: sends a message; returns whether there was a connection.
    `flush()`: makes the network write what it was given.
    `now()`: loop time.
    `on_lagging(peer_id)`: a follower needs a snapshot.
    `on_members()`: the members or the node to be added changed, or the newest set was committed.
    `unfit(peer_id)`, `announced(peer_id)`, `failure(peer_id)`: see `Changes`.
    """

    def __init__(
        self,
        raft: Raft,
        clock: ClusterClock,
        digests: Digests,
        *,
        stamps: Callable[[], tuple[int, int]],
        transmit: Callable[[str, bytes], bool],
        now: Callable[[], float],
        rng: random.Random,
        election_timeout_secs: float = 1.0,
        heartbeat_secs: float = 0.3,
        on_lagging: Callable[[str], None] = lambda peer_id: None,
        flush: Callable[[], None] = lambda: None,
        on_members: Callable[[], None] = lambda: None,
        unfit: Callable[[str], str | None] = lambda peer_id: "",
        announced: Callable[[str], str] = lambda peer_id: "",
        failure: Callable[[str], str] = lambda peer_id: "",
    ) -> None:
        self.raft = raft
        self._clock = clock
        self._stamps = stamps
        self._digests = digests
        self._now = now
        self._timeout_secs = election_timeout_secs
        self._heartbeat_secs = heartbeat_secs
        self._on_lagging = on_lagging
        self._connected: set[str] = set()
        self._arrivals = Arrivals(election_timeout_secs, heartbeat_secs)
        self.outbox = Outbox(raft.journal, transmit, flush)
        self.following = Following(raft, self.outbox, digests, clock.own_wall_ms)
        self.elections = Elections(
            raft, self.outbox, rng, election_timeout_secs, now, self._elected
        )
        self.leading: Leading | None = None
        self.on_leading_ended: Callable[[], None] = lambda: None
        self.on_term: Callable[[int], None] = lambda term: None
        self.transfer = Transfer(raft, self.outbox, election_timeout_secs)
        self.changes = Changes(raft, self.transfer, on_members, unfit, announced, failure)
        self._on_members = on_members
        self._told = (0, False)  # the number of the newest set, and whether it was applied

    # --- the inbox --------------------------------------------------------------------------------

    def receive(self, peer_id: str, data: bytes | memoryview) -> bool:
        """A message of an authenticated node of this cluster. True if it was only an append, a
        heartbeat or an answer to one that shows nothing amiss, in the present term."""
        try:
            message = decode(data)
        except ValueError as error:
            log.error(
                "an invalid Raft message was ignored: check the version of that node",
                member=peer_id,
                error=str(error),
            )
            return False
        raft = self.raft
        if not _plausible(message, raft.term):
            log.error(
                "a Raft message with impossible terms was ignored: that node has a bug, or another"
                " program uses its name",
                member=peer_id,
                own_term=raft.term,
                term=message.term,
            )
            return False
        is_routine = type(message) in (Append, AppendAck, LeaderHeartbeat, HeartbeatReply)
        if message.term > raft.term:
            is_routine = False
            self._adopt(message.term)
        elif message.term < raft.term:
            self._answer_older(peer_id, message)
            return False
        self._take(peer_id, message)
        return is_routine and (self.leading is None or not self.leading.probes(peer_id))

    def receive_part(self, peer_id: str) -> None:
        """Takes a part of a message for a sign that its sender is alive (A5, A6). It confirms no
        entry and no read."""
        now = self._now()
        if self.leading is not None:
            if peer_id in self.leading.peers and self._arrivals.note_part(peer_id, now):
                self.leading.hear(peer_id, now)
            return
        # A leader that has resigned may still be sending answers to forwarded requests.
        if peer_id != self.raft.leader or self.elections.has_lost_sight:
            return
        if self._arrivals.note_part(peer_id, now):
            self.elections.heard_leader()
            if self._arrivals.take_turn_for_sign(now):
                self.following.show_life(peer_id)

    def _adopt(self, term: int) -> None:
        self.raft.adopt_term(term)
        self._begin_term()

    def _begin_term(self) -> None:
        self.elections.stop_asking()
        self._end_leading()
        self.on_term(self.raft.term)

    def _answer_older(self, peer_id: str, message: Message) -> None:
        """A4: a request of a lower term is answered with the higher term. An answer is dropped."""
        raft = self.raft
        if isinstance(message, Append | LeaderHeartbeat | TimeoutNow | Diverged):
            self.outbox.send(peer_id, Newer(raft.term, raft.flag))
        elif isinstance(message, Vote):
            self.outbox.send(peer_id, VoteReply(raft.term, raft.flag, False, raft.uncertain))
        elif isinstance(message, PreVote):
            reply = PreVoteReply(raft.term, raft.flag, message.proposed, False, raft.uncertain)
            self.outbox.send(peer_id, reply)

    def _take(self, peer_id: str, message: Message) -> None:
        elections = self.elections
        if isinstance(message, Append):
            self._follow(peer_id)
            self.following.append(peer_id, message)
        elif isinstance(message, _ANSWERS):
            if self.leading is not None:
                self._arrivals.note_message(peer_id)
                self.leading.receive(peer_id, message, self._now())
        elif isinstance(message, LeaderHeartbeat):
            self._follow(peer_id)
            self.following.heartbeat(peer_id, message)
        elif isinstance(message, PreVote):
            elections.pre_vote(peer_id, message)
        elif isinstance(message, PreVoteReply):
            elections.pre_vote_reply(peer_id, message)
        elif isinstance(message, Vote):
            elections.vote(peer_id, message)
        elif isinstance(message, VoteReply):
            elections.vote_reply(peer_id, message)
        elif isinstance(message, TimeoutNow):
            self._campaign_now(peer_id, message)
        elif isinstance(message, Diverged):
            if peer_id == self.raft.leader:
                text = (
                    f"this node's state at entry {message.at} differs from that of the other"
                    " members"
                )
                raise StateDiverged(text)
        elif isinstance(message, Resigned):
            elections.lost_sight(peer_id)

    def _follow(self, leader: str) -> None:
        self._arrivals.note_message(leader)
        self.raft.follow(leader)
        self.transfer.led(leader)
        self.elections.heard_leader()

    def leader_lives(self) -> None:
        """The leader was heard without a Raft message: it sent a part of a snapshot."""
        if self.raft.leader:
            self.elections.heard_leader()

    # --- leadership -------------------------------------------------------------------------------

    def _elected(self, uncertain: dict[str, int] | None) -> None:
        raft = self.raft
        raft.lead()
        elapsed_ms, wall_ms = self._stamps()
        # What this node counted by itself before is discarded (DESIGN.md, "Time").
        self._clock.lead(max(elapsed_ms, self.following.heard.elapsed_ms), wall_ms)
        self.leading = Leading(
            raft,
            self.outbox,
            self._clock,
            self._digests,
            heartbeat_secs=self._heartbeat_secs,
            fallback_secs=self._timeout_secs * FALLBACK,
            uncertain=uncertain,
            connected=self._connected,
            now=self._now(),
            on_lagging=self._on_lagging,
            learners=self.changes.learners,
        )
        self.transfer.led(raft.node_id)
        log.info("this node was elected leader", term=raft.term, index=raft.noop_index)

    def _end_leading(self) -> None:
        if self.leading is not None:
            leading, self.leading = self.leading, None
            self.transfer.deposed()
            self.on_leading_ended()
            leading.end()
            self.changes.end()
            self.elections.heard_leader()  # the other members have time to elect a leader first

    def step_down(self) -> None:
        """No majority answers. Clients must not take this node for the leader any more (A6)."""
        self.transfer.give_up(ErrorCode.NO_LEADER, "this node cannot reach a majority")
        self.raft.step_down()
        self._end_leading()

    def judge_disk(self, stuck_secs: float) -> None:
        """A leader whose disk does not answer gives up its leadership. The other members still hear
        it, and yet nothing would be acknowledged while it leads."""
        if self.leading is not None and self.raft.others and stuck_secs > self._timeout_secs:
            log.warning(
                "this leader's disk is not responding: it steps down so that another member can"
                " take over. Check the disk",
                secs=round(stuck_secs, 1),
            )
            self._resign()
            self.step_down()

    def _resign(self) -> None:
        """Tells the other members, so that they need not wait for the election time-out."""
        if self.leading is not None:
            for peer_id in self.raft.others:
                self.outbox.send(peer_id, Resigned(self.raft.term, self.raft.flag))
            self.outbox.flush()

    def end(self) -> None:
        """The driver stopped."""
        self._resign()
        self.transfer.give_up(ErrorCode.UNAVAILABLE, "this node stopped")
        self._end_leading()

    def _campaign_now(self, leader: str, message: TimeoutNow) -> None:
        """A7: the leader hands over to this node, if its log is the leader's."""
        raft = self.raft
        alike = leader == raft.leader and message.last_index == raft.last_index
        if alike and raft.is_member and not raft.loss:
            self.elections.campaign()

    def read(self, reader: Read) -> None:
        """See `Leading.read`."""
        if self.leading is None:
            reader(False)
        else:
            self.leading.read(reader)

    # --- links ------------------------------------------------------------------------------------

    def link_up(self, peer_id: str) -> None:
        """Messages to the peer arrive from now on."""
        self._connected.add(peer_id)
        if self.leading is not None:
            self.leading.link_up(peer_id)

    def link_down(self, peer_id: str) -> None:
        """Messages to the peer do not arrive any more."""
        self._connected.discard(peer_id)
        if self.leading is not None:
            self.leading.link_down(peer_id)
        self.elections.lost_sight(peer_id)

    def silence(self, peer_id: str) -> None:
        """The peer closed the connection on which it speaks."""
        self.elections.lost_sight(peer_id)

    # --- rounds -----------------------------------------------------------------------------------

    def turn(self) -> None:
        """Timers, after the inbox."""
        now = self._now()
        self.transfer.turn(now)
        self.elections.turn()
        leading = self.leading
        if leading is None:
            return
        if not leading.turn(now):
            log.warning(
                "this leader cannot reach a majority of the members: it steps down. Check the"
                " network and the other nodes",
                term=self.raft.term,
            )
            self._resign()  # the others may still hear this node, though it does not hear them
            self.step_down()
            return
        if not self.raft.applies and self.raft.commit_index >= self.raft.noop_index:
            log.warning(
                "the state of this leader is damaged. A majority now has its log, so it steps down,"
                " and another member can take over",
                term=self.raft.term,
            )
            self._resign()
            self.step_down()
            return
        self._become_whole()
        self.changes.turn(leading, now)

    def _become_whole(self) -> None:
        """L4: a majority of certain members, or all members, voted for this log, and its no-op is
        committed. This node did not count for that, unless all members voted."""
        raft = self.raft
        if raft.uncertain and raft.is_leader:
            self.following.clear_flag()
        elif not raft.loss:
            raft.own_disk_counts = True

    def send(self) -> None:
        """Sends the other members the entries that they lack."""
        if self.leading is not None:
            self.leading.send_appends()

    def applied(self) -> None:
        """After entries were applied."""
        self._follow_members()
        if self.leading is not None:
            self.leading.answer_reads(self._now())
            self.transfer.tell(self.leading, self._now())

    def _follow_members(self) -> None:
        """A10: a leader whose removal is committed steps down. A node whose addition is committed
        votes. It keeps the flag that it was added with, but only as the name of its disk."""
        raft = self.raft
        newest = raft.roster.newest
        now = raft.roster.number, newest.entry <= raft.applied_index
        if now != self._told:
            self._told = now
            self._on_members()
            if now[1] and raft.leader in raft.roster.left():
                self.elections.lost_sight(raft.leader)  # it is not heard any more
        if newest.entry > raft.commit_index:
            return
        if raft.journal.flag and not raft.loss:
            self.following.clear_flag()
        if self.leading is not None and not raft.is_member:
            log.info(
                "this leader was removed from the cluster: another member takes over",
                term=raft.term,
            )
            self.leading.beat(self._now())  # tells the other members what is committed
            self._resign()
            self.step_down()

    def release(self) -> None:
        """Sends the messages that waited for the disk, and acknowledges the entries on it."""
        self.outbox.release()
        self.following.acknowledge()

    def is_steady(self) -> bool:
        """Whether the members are settled and up to date, and no leader is about to hand over."""
        if self.leading is not None and self.leading.is_catching_up():
            return False
        settled = self.raft.roster.newest.entry <= self.raft.applied_index
        return settled and not self.transfer.holding and self.outbox.is_empty

    def due(self) -> float:
        """When `turn` has something to do, in loop time."""
        timer = self.elections.deadline if self.leading is None else self.leading.due()
        return min(timer, self.transfer.due())

    @property
    def leads(self) -> bool:
        """Whether this node was elected for the current term; it may not be ready yet."""
        return self.raft.role == LEADER


def _plausible(message: Message, own_term: int) -> bool:
    """A4: whether the message's terms are near this node's, and those of its entries in order (Raft
    5.3). A term that was accepted lasts, and after the highest possible term there could be no more
    elections."""
    if message.term > own_term + TERM_LEAP_MAX:
        return False
    if not isinstance(message, Append):
        return True
    entries: list[Any] = message.entries  # lists, as they came
    terms = [message.prev_term, *[entry[0] for entry in entries], message.term]
    return terms == sorted(terms)
