"""What a leader does: sends entries and heartbeats, counts what the others hold (A3, A6, A8).

    propose --> append to each peer (each entry once) --> acknowledgements --> commit (Raft)
    heartbeat n --> answers n: still the leader (reads), clocks, non-voting flags, digests

Exists only while this node leads; a new term makes a new one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from math import inf

import structlog

from cluster.replication.raft.clock import ClusterClock
from cluster.replication.raft.digests import Digests
from cluster.replication.raft.followers import Followers
from cluster.replication.raft.majority import reached_by
from cluster.replication.raft.messages import (
    Append,
    AppendAck,
    Diverged,
    HeartbeatReply,
    LeaderHeartbeat,
    Message,
    Reject,
    encode,
)
from cluster.replication.raft.outbox import Outbox
from cluster.replication.raft.progress import Progress, Stage
from cluster.replication.raft.raft import Raft
from taskq.limits import MIB

log = structlog.get_logger(__name__)

# One append, at most (a single entry may be larger).
APPEND_SIZE_MAX = 4 * MIB
APPEND_COUNT_MAX = 512
# The next append tells what was committed. If there is none, a heartbeat does after this time.
# Seconds.
TELL_SECS = 0.05

# Called with true when the state may be read, with false if this node does not lead any more.
Read = Callable[[bool], None]


class StateDiverged(Exception):
    """This node's state differs from that of the other members (A14)."""


class Leading:
    """The state of a leader for one term: its peers, its heartbeats and its waiting reads.

    `peers`: the other members of the newest set, by id, and nodes without a vote (A10): those of
    `learners()`, which are to be added, and removed nodes until they have applied their removal.
    `connected`: peers with a connection.
    `uncertain`: None unless all members voted for this node. If all did: the flags of uncertain
    members, by id. Their acknowledgements count in this term although they have a flag (L4).
    `on_lagging(peer_id)`: the log no longer has the entries that the peer needs.
    """

    def __init__(
        self,
        raft: Raft,
        outbox: Outbox,
        clock: ClusterClock,
        digests: Digests,
        *,
        heartbeat_secs: float,
        fallback_secs: float,
        uncertain: Mapping[str, int] | None,
        connected: Iterable[str],
        now: float,
        on_lagging: Callable[[str], None],
        learners: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        self._raft = raft
        self._journal = raft.journal
        self._outbox = outbox
        self._clock = clock
        self._digests = digests
        self._heartbeat_secs = heartbeat_secs
        self._fallback_secs = fallback_secs
        self._uncertain = uncertain or {}
        self._on_lagging = on_lagging
        self._followers = Followers(raft, learners, connected, now)
        self.peers = self._followers.peers
        self._heard_at = now
        self._round = 0
        self._round_of_all = 0  # the last round that went to every peer
        self._beat_at = now  # when the next heartbeat is due
        self._committed = (raft.commit_index, now)  # and when it was found so
        self._reads: deque[tuple[int, int, Read]] = deque()  # (round, commit index, reader)
        self._confirmed: deque[tuple[int, Read]] = deque()  # (commit index, reader)
        self.differing: dict[str, int] = {}  # peer -> the index at which its state first differed
        self._agreeing: set[str] = set()  # peers whose state is the same as this node's
        raft.own_disk_counts = uncertain is not None or not raft.loss
        raft.held_by_others = self._held
        clock.reached = self._wall_reached

    # --- which peers count ------------------------------------------------------------------------

    def _counts(self, peer_id: str) -> bool:
        """Whether the peer's acknowledgements count. A10: only a member's do. A8: not those of a
        member with a flag. L4: if all members voted for this leader, its log has every entry that
        any of them had, so those of uncertain members count, too."""
        if peer_id not in self._raft.others:
            return False
        loss = self.peers[peer_id].loss
        return not loss or loss == self._uncertain.get(peer_id)

    def _is_just_added(self, peer_id: str) -> bool:
        """Whether the peer has become a member since its last answer. It counts from its next one
        on, and a leader that needs it for a majority must wait for that."""
        raft, peer = self._raft, self.peers[peer_id]
        return peer_id in raft.others and not raft.roster.loss_of(peer_id, peer.flag)

    def _counting(self) -> list[Progress]:
        return [peer for one, peer in self.peers.items() if self._counts(one)]

    def _held(self) -> list[int]:
        return [peer.match for peer in self._counting()]

    def may_advance(self) -> bool:
        """False if a tick would do nothing, because no other member has the next entry."""
        applied: int = self._raft.applied_index
        if self._raft.majority == 1 and applied < self._journal.flushed_index:
            return True
        return any(peer.match > applied for peer in self.peers.values())

    def voting(self) -> list[str]:
        """Other members that count and were heard lately."""
        now = self._heard_at
        near = [one for one, peer in self.peers.items() if peer.connected and self._counts(one)]
        return [one for one in near if now - self.peers[one].heard_at <= self._fallback_secs]

    def _wall_reached(self, own_ms: float) -> float:
        """The wall time that the clocks of a majority of all members have reached."""
        raft = self._raft
        walls = [self.peers[one].wall_ms for one in raft.others]
        reached = [float(one) for one in walls if one is not None]
        return reached_by(raft.majority, [*reached, own_ms] if raft.is_member else reached, -inf)

    def follow_members(self, now: float) -> None:
        """Once per round, and after every change: `peers` are those of the newest set."""
        for one in self._followers.follow(now):
            self._forget(one)

    def _forget(self, peer_id: str) -> None:
        self.differing.pop(peer_id, None)
        self._agreeing.discard(peer_id)

    def _answered(self) -> int:
        """The newest round that a majority has answered, this node included."""
        rounds = [peer.round for peer in self._counting()]
        if self._raft.own_disk_counts and self._raft.is_member:
            rounds.append(self._round)
        return int(reached_by(self._raft.majority, rounds, 0))

    # --- sending ----------------------------------------------------------------------------------

    def send_appends(self) -> None:
        """Sends all peers the entries that they lack, up to the bytes that may be in flight."""
        self._send_to(list(self.peers))

    def send_to_majority(self) -> None:
        """The same for just enough members to commit."""
        self._send_to(self._fastest())

    def _fastest(self) -> list[str]:
        """Just enough members for a majority: those that were first to answer."""
        ranked = [
            (-peer.match, -peer.round, peer.heard_at, one)
            for one, peer in self.peers.items()
            if peer.connected and peer.stage is Stage.REPLICATE and self._counts(one)
        ]
        ranked.sort()
        needed = self._raft.majority - self._raft.own_disk_counts
        return [one for _, _, _, one in ranked[:needed]]

    def _send_to(self, peer_ids: list[str]) -> None:
        if not self._outbox.clear:
            return
        last = self._raft.tellable_index
        encoded: dict[int, tuple[bytes, int, int]] = {}
        for peer_id in peer_ids:
            peer = self.peers[peer_id]
            while peer.may_send(last) and peer.next_index <= last + 1:
                start = peer.next_index
                if start <= self._journal.base_index:
                    peer.stage = Stage.SNAPSHOT
                    self._on_lagging(peer_id)
                    break
                if start not in encoded:
                    encoded[start] = self._encode(start, last)
                data, end, size = encoded[start]
                if not self._outbox.send_encoded(peer_id, data):
                    break
                peer.sent(end, size)
                peer.told_commit = self._raft.commit_index

    def probes(self, peer_id: str) -> bool:
        """Whether it is still to be found where that peer's log agrees with this one."""
        peer = self.peers.get(peer_id)
        return peer is not None and peer.stage is Stage.PROBE

    def is_catching_up(self) -> bool:
        """Whether a peer is to get more of the log as soon as it acknowledges."""
        last = self._journal.last_index
        return any(
            peer.connected and (peer.stage is Stage.PROBE or peer.next_index <= last)
            for peer in self.peers.values()
        )

    def _encode(self, start: int, last: int) -> tuple[bytes, int, int]:
        raft = self._raft
        count = min(APPEND_COUNT_MAX, last + 1 - start)
        held = self._journal.entries(start - 1, count + 1, APPEND_SIZE_MAX)
        (_, prev, prev_term), *found = held
        if count and not found:  # the entry before it fills an append by itself
            found = self._journal.entries(start, 1)
        append = Append(
            term=raft.term,
            loss=raft.flag,
            prev_index=prev,
            prev_term=prev_term,
            commit=raft.commit_index,
            elapsed_ms=self._clock.elapsed_ms,
            entries=[(term, command) for command, _, term in found],
        )
        return encode(append), prev + len(found), sum(len(command) for command, _, _ in found)

    def beat(self, now: float) -> None:
        """Sends a heartbeat to every peer with a connection."""
        self._beat_at = now + self._heartbeat_secs
        self._beat_to(list(self.peers))
        self._round_of_all = self._round

    def beat_majority(self) -> None:
        """The same for just enough members to confirm reads. If one of them does not answer, the
        next `turn` asks all."""
        self._beat_to(self._fastest())

    def _beat_to(self, peer_ids: list[str]) -> None:
        raft = self._raft
        self._round += 1
        for peer_id in peer_ids:
            peer = self.peers[peer_id]
            if not peer.connected:
                continue
            named = peer.named if peer.loss and raft.commit_index >= peer.named else 0
            if peer_id not in raft.others:
                named = 0
            beat = LeaderHeartbeat(
                term=raft.term,
                loss=raft.flag,
                round=self._round,
                sent=peer.sent_index,
                commit=raft.commit_index,
                elapsed_ms=self._clock.elapsed_ms,
                clear=peer.loss if named else 0,
                clear_index=named,
            )
            self._outbox.send(peer_id, beat)
            peer.asked(self._round)
            peer.told_commit = raft.commit_index

    def turn(self, now: float) -> bool:
        """Once per round of the driver, after the inbox: sends heartbeats that are due. Returns
        false if no majority was heard for too long: this node must then step down (A6)."""
        self._heard_at = now
        self.follow_members(now)
        if now >= self.due() or self._reads_wait_beyond(self._round_of_all):
            self.beat(now)
        heard = [
            peer.heard_at
            for one, peer in self.peers.items()
            if self._counts(one) or self._is_just_added(one)
        ]
        if self._raft.is_member:
            heard.append(now)
        return now - reached_by(self._raft.majority, heard, 0.0) <= self._fallback_secs

    def due(self) -> float:
        """When `turn` has something to do, in loop time."""
        commit, since = self._committed
        told = min(
            (one.told_commit for one in self.peers.values() if one.connected), default=commit
        )
        if told < self._raft.noop_index <= commit:
            return since  # at once: from now on the others may send it their requests
        return min(since + TELL_SECS, self._beat_at) if told < commit else self._beat_at

    # --- answers ----------------------------------------------------------------------------------

    def receive(self, peer_id: str, message: Message, now: float) -> None:
        """An answer of the current term."""
        peer = self.peers.get(peer_id)
        if peer is None:
            return  # not followed: it was answered (A4), and does not count
        peer.heard_at = now
        self._note_loss(peer_id, peer, message.loss)
        if isinstance(message, AppendAck):
            peer.wall_ms = message.wall_ms
            peer.acknowledged(message.match)
        elif isinstance(message, Reject):
            peer.rejected(message.prev_index, message.hint)
        elif isinstance(message, HeartbeatReply):
            peer.wall_ms = message.wall_ms
            peer.round = max(peer.round, message.round)
            peer.applied = message.applied
            self._note_end(peer_id, peer, message.last)
            peer.acknowledged(message.match)
            peer.missed(message.sent, message.verified, message.last, answers=message.round)
            peer.keeps_up(self._raft.commit_index, now)
            self._compare(peer_id, message)

    def hear(self, peer_id: str, now: float) -> None:
        """Counts a peer as alive, although its answers wait behind a large message."""
        self.peers[peer_id].heard_at = now

    def _note_loss(self, peer_id: str, peer: Progress, flag: int) -> None:
        """A8: a peer with a new flag lost its log. Its earlier acknowledgements do not count any
        more. It counts again when it holds an entry that is proposed now. An older disk of a member
        (A10) never counts again, because it has no flag that could be cleared."""
        peer.flag = flag
        loss = self._raft.roster.loss_of(peer_id, flag)
        if loss == peer.loss:
            return
        peer.loss = loss
        if peer_id not in self._raft.others:
            # Not a member: only its log has to be sent again (A10).
            if loss:
                peer.forget(self._journal.last_index + 1)
        elif loss and not flag:
            log.error(
                "a member is running with an older disk than the one it was added with, so it has"
                " no vote: empty its data folder, or reattach the newer disk",
                member=peer_id,
            )
            peer.forget(self._journal.last_index + 1)
            peer.named = 0
        elif loss:
            log.warning(
                "a member lost its log: it has no vote until it has caught up. Do not stop another"
                " member until then",
                member=peer_id,
            )
            peer.forget(self._journal.last_index + 1)
            peer.named = self._raft.propose_no_op()
        elif peer.named:  # else it has just been added, or has its newer disk again
            log.info("a member that had lost its log has caught up and votes again", member=peer_id)

    def _note_end(self, peer_id: str, peer: Progress, last: int) -> None:
        """Messages of a peer come in order. So a log that ends before an acknowledged entry has
        lost that entry, and the node did not notice: the end of its log went bad at rest, and then
        a power cut made its witness older (L4). All of it is sent again."""
        if last < peer.match:
            log.critical(
                "a member's disk lost entries that it had synced. They are sent again. Check that"
                " disk",
                member=peer_id,
                acknowledged=peer.match,
                ends_at=last,
            )
            peer.forget(last + 1)

    def _compare(self, peer_id: str, reply: HeartbeatReply) -> None:
        """A14: the same entries must have written the same data on every node. If the states
        differ, it may be this node that is wrong. So a node is told to stop only if a majority
        agrees against it. A node that stops gives up its state, so only members that count are
        asked: they can go on without it."""
        index = reply.digest_index
        own = self._digests.of(index)
        if own is None:
            return
        if own == reply.digest:
            self._agreeing.add(peer_id)
            self.differing.pop(peer_id, None)
            return
        self._agreeing.discard(peer_id)
        if peer_id not in self.differing:
            self.differing[peer_id] = index
            log.critical(
                "the state of a member differs from the state of this node. If a majority agrees"
                " on which one is wrong, that node stops and receives a snapshot",
                member=peer_id,
                index=index,
            )
        if sum(map(self._counts, self.differing)) >= self._raft.majority:
            text = f"this node's state at entry {index} differs from that of most members"
            raise StateDiverged(text)
        if self._raft.is_member + sum(map(self._counts, self._agreeing)) >= self._raft.majority:
            self._outbox.send(peer_id, Diverged(self._raft.term, self._raft.flag, index))

    # --- links ------------------------------------------------------------------------------------

    def link_up(self, peer_id: str) -> None:
        """Messages reach the peer from now on; what was sent before may be lost."""
        self._followers.link_up(peer_id)
        self._forget(peer_id)

    def link_down(self, peer_id: str) -> None:
        """Messages on their way may be lost. The peer may come back as another process, with a
        state that it was given meanwhile."""
        self._followers.link_down(peer_id)
        self._forget(peer_id)

    # --- snapshots --------------------------------------------------------------------------------

    def installed(self, peer_id: str, index: int) -> None:
        """The peer has a state at `index`. 0: it was given none, and its log is compared again."""
        peer = self.peers.get(peer_id)
        if peer is not None and peer.stage is Stage.SNAPSHOT:
            peer.probe(index + 1 if index else peer.match + 1)

    # --- reads (A6) -------------------------------------------------------------------------------

    def read(self, reader: Read) -> None:
        """Calls the reader when the state shows everything that was acknowledged before now."""
        raft = self._raft
        if raft.is_leader and raft.is_member and not raft.others:
            reader(True)
            return
        index = max(raft.commit_index, raft.noop_index)
        self._reads.append((self._round + 1, index, reader))

    @property
    def has_new_reads(self) -> bool:
        """Whether reads wait for a heartbeat to be sent."""
        return self._reads_wait_beyond(self._round)

    def _reads_wait_beyond(self, number: int) -> bool:
        return bool(self._reads) and self._reads[-1][0] > number

    def answer_reads(self, now: float) -> None:
        """After a tick: calls the readers that may read the state now."""
        if self._raft.commit_index > self._committed[0]:
            self._committed = (self._raft.commit_index, now)
        if self._reads:
            answered = self._answered()
            while self._reads and self._reads[0][0] <= answered:
                _, index, reader = self._reads.popleft()
                self._confirmed.append((index, reader))
        while self._confirmed and self._confirmed[0][0] <= self._raft.applied_index:
            self._confirmed.popleft()[1](True)

    def end(self) -> None:
        """This node does not lead any more."""
        self._raft.held_by_others = list
        self._clock.reached = lambda own_ms: -inf
        readers = [reader for _, reader in self._confirmed]
        readers += [reader for _, _, reader in self._reads]
        self._confirmed.clear()
        self._reads.clear()
        for reader in readers:
            reader(False)
