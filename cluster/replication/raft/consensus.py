"""Receives Raft messages from other nodes, and routes them to the part that handles them.

Each message's term is checked first (rule A4 in `cluster/DESIGN.md`). The message then goes to
`Following`, `Leading` or `Elections`. Those update the term, the vote and the log in `Raft`. They
send their replies through the `Outbox`, which waits for the disk where necessary.

Nothing here has its own timer. In each round, the driver (`driver.py`) calls `receive` for every
message, and then `turn`, `send`, `release` and `applied`.

`raft.loss` is the number of this node's flag while the flag restricts its vote, and 0 otherwise.
The vote of an uncertain node counts only in unanimous elections. See `raft.py`.
"""

import random
from collections.abc import Callable
from typing import Any

import structlog

from cluster.replication.raft.arrivals import Arrivals
from cluster.replication.raft.changes import Changes
from cluster.replication.raft.clock import ClusterClock
from cluster.replication.raft.digests import Digests
from cluster.replication.raft.elections import Elections
from cluster.replication.raft.fitness import Fitness, Ranking
from cluster.replication.raft.following import Following
from cluster.replication.raft.lag import Lag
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
from cluster.replication.raft.succession import Succession
from cluster.replication.raft.transfer import Transfer
from taskq.errors import ErrorCode

log = structlog.get_logger(__name__)

# A leader steps down after this many election timeouts without hearing from a majority (rule A6).
FALLBACK = 1.5
# Messages whose term is further ahead than this are ignored. An election raises the term only by
# one, so they come from a bug or an intruder. With this limit, an intruder would need 2**31
# messages to reach the highest 63-bit term.
TERM_LEAP_MAX = 2**32
# The messages that followers send to a leader.
_ANSWERS = (AppendAck, Reject, HeartbeatReply, Newer)


class Consensus:
    """Checks the term of each message, and passes the message to the role that handles it.

    - `stamps`: returns the (cluster time, wall time) of the last applied entry.
    - `transmit`: sends bytes to a peer, and returns whether there was a connection.
    - `now`: returns the event loop's time.
    - `on_lagging`: called with the id of a follower that needs a snapshot.
    - `flush`: makes the network write its queued messages.
    - `on_members`: called when a membership change starts, advances or is applied.
    - `unfit`, `announced`, `failure`: describe a node that is being added. They return why its
      version is incompatible, its reported address, and its last connection error. See `Changes`.
    - `own_disk`, `reported`: return the fitness of this node's disk and of a peer. See `Ranking`.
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
        own_disk: Callable[[], Fitness] = lambda: Fitness.HEALTHY,
        reported: Callable[[str], Fitness] = lambda peer_id: Fitness.HEALTHY,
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
        self.leading: Leading | None = None  # None unless this node is the leader
        self.lag = Lag()
        self.on_leading_ended: Callable[[], None] = lambda: None
        self.on_term: Callable[[int], None] = lambda term: None
        ranking = Ranking(raft, own_disk, reported)
        self.transfer = Transfer(raft, self.outbox, ranking, election_timeout_secs)
        self.succession = Succession(raft, ranking, self.transfer, election_timeout_secs)
        self.changes = Changes(raft, self.transfer, on_members, unfit, announced, failure)
        self._on_members = on_members
        # As of the last call of `on_members`: (version of the member list, whether it was applied).
        self._reported_roster = (0, False)

    # --- the inbox --------------------------------------------------------------------------------

    def receive(self, peer_id: str, data: bytes | memoryview) -> bool:
        """Handles a message from an authenticated peer. Returns whether the message was routine.

        A routine message is an append, a heartbeat or a successful reply in the current term. After
        such messages, the driver can skip its checks of timers and leadership.
        """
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
        self._dispatch(peer_id, message)
        # `probes` means that this leader is still searching for where the peer's log matches.
        # Replies during that search need the driver's full checks.
        return is_routine and (self.leading is None or not self.leading.probes(peer_id))

    def receive_part(self, peer_id: str) -> None:
        """Treats a partly received message as a sign that its sender is alive (rule A5).

        This resets timeouts, but does not confirm any entry or read.
        """
        now = self._now()
        if self.leading is not None:
            if peer_id in self.leading.peers and self._arrivals.note_part(peer_id, now):
                self.leading.hear(peer_id, now)
            return
        # Only parts from an active leader count. `has_lost_sight` excludes a leader that has
        # resigned, but is still sending other data, such as answers to clients' requests.
        if peer_id != self.raft.leader or self.elections.has_lost_sight:
            return
        if self._arrivals.note_part(peer_id, now):
            self.elections.heard_leader()
            if self._arrivals.claim_keepalive(now):  # true once per heartbeat interval
                self.following.send_keepalive(peer_id)

    def _adopt(self, term: int) -> None:
        self.raft.adopt_term(term)
        self._begin_term()

    def _begin_term(self) -> None:
        self.elections.end_campaign()
        self._end_leading()
        self.on_term(self.raft.term)

    def _answer_older(self, peer_id: str, message: Message) -> None:
        """Answers a request from an older term with the current term. Old replies are dropped."""
        raft = self.raft
        if isinstance(message, Append | LeaderHeartbeat | TimeoutNow | Diverged):
            self.outbox.send(peer_id, Newer(raft.term, raft.flag))
        elif isinstance(message, Vote):
            self.outbox.send(
                peer_id, VoteReply(raft.term, raft.flag, granted=False, uncertain=raft.uncertain)
            )
        elif isinstance(message, PreVote):
            reply = PreVoteReply(
                raft.term, raft.flag, message.proposed, granted=False, uncertain=raft.uncertain
            )
            self.outbox.send(peer_id, reply)

    def _dispatch(self, peer_id: str, message: Message) -> None:
        """Passes a message of the current term to its handler."""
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
        """Resets the election timer, because the leader has sent part of a snapshot."""
        if self.raft.leader:
            self.elections.heard_leader()

    # --- leadership -------------------------------------------------------------------------------

    def _elected(self, uncertain: dict[str, int] | None) -> None:
        """Makes this node the leader.

        After a unanimous election, `uncertain` has the flag of each member that may have lost the
        end of its log. Otherwise it is None.
        """
        raft = self.raft
        raft.lead()
        elapsed_ms, wall_ms = self._stamps()
        # Continue from the previous leader's time (see "Time" in `cluster/DESIGN.md`).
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
        self.succession.elected(self._now())
        log.info("this node was elected leader", term=raft.term, index=raft.noop_index)

    def _end_leading(self) -> None:
        if self.leading is not None:
            leading = self.leading
            self.leading = None
            self.transfer.deposed()
            self.on_leading_ended()
            leading.end()
            self.changes.end()
            # Restart the election timer, so that the other members campaign first.
            self.elections.heard_leader()

    def step_down(self) -> None:
        """Gives up leadership, and fails any leadership transfer that is in progress."""
        self.transfer.give_up(ErrorCode.NO_LEADER, "this node cannot reach a majority")
        self.raft.step_down()
        self._end_leading()

    def step_down_if_stuck(self, stuck_secs: float) -> None:
        """Steps down if this leader's disk has been stuck for longer than the election timeout.

        Otherwise its heartbeats would prevent an election, although it cannot answer any command.
        """
        if self.leading is not None and self.raft.others and stuck_secs > self._timeout_secs:
            log.warning(
                "this leader's disk is not responding: it steps down so that another member can"
                " take over. Check the disk",
                secs=round(stuck_secs, 1),
            )
            self._resign()
            self.step_down()

    def _resign(self) -> None:
        """Announces that this leader is stepping down, so that an election starts immediately."""
        if self.leading is not None:
            for peer_id in self.raft.others:
                self.outbox.send(peer_id, Resigned(self.raft.term, self.raft.flag))
            self.outbox.flush()

    def end(self) -> None:
        """Gives up any leadership, because the driver has stopped."""
        self._resign()
        self.transfer.give_up(ErrorCode.UNAVAILABLE, "this node stopped")
        self._end_leading()

    def _campaign_now(self, leader: str, message: TimeoutNow) -> None:
        """Starts an election at the leader's request, if this node has the whole log (rule A7)."""
        raft = self.raft
        has_leaders_log = leader == raft.leader and message.last_index == raft.last_index
        if has_leaders_log and raft.is_member and not raft.loss:
            self.elections.campaign()

    def read(self, reader: Read) -> None:
        """Calls `reader(True)` once the state is up to date, or `reader(False)` on a non-leader."""
        if self.leading is None:
            reader(False)
        else:
            self.leading.read(reader)

    # --- links ------------------------------------------------------------------------------------

    def link_up(self, peer_id: str) -> None:
        """Handles a new outgoing connection to a peer."""
        self._connected.add(peer_id)
        if self.leading is not None:
            self.leading.link_up(peer_id)

    def link_down(self, peer_id: str) -> None:
        """Handles the loss of the outgoing connection to a peer."""
        self._connected.discard(peer_id)
        if self.leading is not None:
            self.leading.link_down(peer_id)
        self.elections.lost_sight(peer_id)

    def silence(self, peer_id: str) -> None:
        """Handles the loss of the incoming connection from a peer."""
        self.elections.lost_sight(peer_id)

    # --- rounds -----------------------------------------------------------------------------------

    def turn(self) -> None:
        """Runs the timers. Call this after all waiting messages have been received."""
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
            self._resign()  # the outgoing connections may still work
            self.step_down()
            return
        # `applies` is false if this node's state is damaged. Such a node leads only to hand its log
        # to a majority, which is done once the first entry of its term (`noop_index`) is committed.
        if not self.raft.applies and self.raft.commit_index >= self.raft.noop_index:
            log.warning(
                "the state of this leader is damaged. A majority now has its log, so it steps down,"
                " and another member can take over",
                term=self.raft.term,
            )
            self._resign()
            self.step_down()
            return
        self.succession.turn(leading, now)
        self._clear_uncertainty()
        self.changes.turn(leading, now)

    def _clear_uncertainty(self) -> None:
        """Clears the flag of a leader with an uncertain log, once its term has a committed entry.

        The log is then known to be complete, because this leader was elected either by a majority
        of members with intact logs, or by all members (rule L4).
        """
        raft = self.raft
        if raft.uncertain and raft.is_leader:  # `is_leader` requires that committed entry
            self.following.clear_flag()
        elif not raft.loss:
            raft.own_disk_counts = True  # without a flag, this leader counts towards majorities

    def send(self) -> None:
        """Sends the other members the entries that they lack."""
        if self.leading is not None:
            self.leading.send_appends()

    def applied(self) -> None:
        """Does the work that was waiting for entries to be applied."""
        self._follow_members()
        self._update_lag()
        if self.leading is not None:
            self.leading.answer_reads(self._now())
            self.transfer.tell(self.leading, self._now())

    def _update_lag(self) -> None:
        if self.leading is not None:
            now_ms = self._clock.elapsed_ms
        elif self.following.heard.term:
            now_ms = self.following.heard.elapsed_ms
        else:
            return  # no leader has told this node what is committed
        applied_ms, _wall_ms = self._stamps()
        self.lag.update(
            commit_index=max(self.raft.commit_index, self.following.told_commit),
            applied_index=self.raft.applied_index,
            now_ms=now_ms,
            applied_ms=applied_ms,
        )

    def _follow_members(self) -> None:
        """Reacts to changes of the member list (rule A10).

        A node whose addition is committed clears its non-voting flag. A leader whose removal is
        committed steps down.
        """
        raft = self.raft
        newest = raft.roster.newest
        is_applied = newest.entry <= raft.applied_index
        roster_state = (raft.roster.number, is_applied)
        if roster_state != self._reported_roster:
            self._reported_roster = roster_state
            self._on_members()
            if is_applied and raft.leader in raft.roster.left():
                # The leader was removed from the cluster, so start an election soon.
                self.elections.lost_sight(raft.leader)
        if newest.entry > raft.commit_index:
            return  # the newest member list is not committed yet
        if raft.journal.flag and not raft.loss:
            # The node still stores the flag from when it was new, but it may vote by now.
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
        """Sends the messages and acknowledgements whose data has reached the disk."""
        self.outbox.release()
        self.following.acknowledge()

    def is_steady(self) -> bool:
        """Returns whether the members are settled and up to date, and leadership is stable."""
        if self.leading is not None and self.leading.is_catching_up():
            return False
        settled = self.raft.roster.newest.entry <= self.raft.applied_index
        return settled and not self.transfer.holding and self.outbox.is_empty

    def due(self) -> float:
        """Returns the loop time at which `turn` next has work to do."""
        timer = self.elections.deadline if self.leading is None else self.leading.due()
        return min(timer, self.transfer.due())

    @property
    def leads(self) -> bool:
        """Whether this node is the elected leader, even if it cannot accept commands yet."""
        return self.raft.role == LEADER


def _plausible(message: Message, own_term: int) -> bool:
    """Returns whether the term is at most `TERM_LEAP_MAX` ahead, and any entries' terms ascend.

    A node never lowers its term. So one message with the highest possible term would make all
    future elections impossible (rule A4).
    """
    if message.term > own_term + TERM_LEAP_MAX:
        return False
    if not isinstance(message, Append):
        return True
    entries: list[Any] = message.entries  # msgpack decodes each entry as a list: [term, command]
    terms = [message.prev_term, *[entry[0] for entry in entries], message.term]
    return terms == sorted(terms)
