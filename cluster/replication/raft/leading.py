"""Implements the Raft leader: it sends entries and heartbeats, and processes the replies.

Each entry is sent to each peer once, and the acknowledgements decide when it is committed (rule A3
in `cluster/DESIGN.md`).

Heartbeats are sent in numbered *rounds*. When a majority answers a round, this node knows that it
still leads, and can answer reads (rule A6). The replies also carry each peer's clock and a
checksum, or *digest*, of its state.

A peer reports its flag in the `loss` field of its messages. From the flag, the leader derives
`peer.loss`: 0 for an intact log, or else a number that identifies the data loss. A peer with a loss
does not count towards a majority until it has caught up (rule A8).

A peer's `match` is the last index that it has acknowledged. `raft.noop_index` is the index of the
empty entry with which this leader's term began.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from math import inf

import structlog

from cluster.replication.members.roster import OTHER_DISK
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

# The limits of one append message. A single entry may exceed the size limit.
APPEND_SIZE_MAX = 4 * MIB
APPEND_COUNT_MAX = 512
# Followers learn of a commit from the next append. If none follows within this time, a heartbeat
# is sent instead.
COMMIT_NOTICE_SECS = 0.05

# Called with true when the state may be read, with false if this node does not lead any more.
Read = Callable[[bool], None]


class StateDiverged(Exception):
    """This node's state differs from that of the other members (rule A14)."""


class Leading:
    """The state of a leader for one term: its peers, its heartbeats and its waiting reads.

    - `fallback_secs`: the leader steps down after this long without hearing from a majority.
    - `uncertain`: if all members voted for this node, the flags of the uncertain members by id.
      Otherwise it is None.
    - `connected`: the peers that are connected at the start.
    - `on_lagging`: called with the id of a peer that needs entries which the log no longer has.
    - `learners`: returns the non-members that should also receive the log.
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
        self.peers = self._followers.peers  # the progress of every node that receives the log
        self._last_turn_at = now  # when `turn` last ran
        self._round = 0  # the number of the last heartbeat round
        self._round_of_all = 0  # the last round that went to every peer
        self._beat_at = now  # when the next heartbeat is due
        # (commit index, time at which it was reached)
        self._committed = (raft.commit_index, now)
        # Reads that wait for a majority to answer a round: (round, commit index, reader).
        self._reads: deque[tuple[int, int, Read]] = deque()
        # Reads that only wait for their commit index to be applied: (commit index, reader).
        self._confirmed: deque[tuple[int, Read]] = deque()
        self.differing: dict[str, int] = {}  # peer -> the index at which its state first differed
        self._agreeing: set[str] = set()  # peers whose state is the same as this node's
        # A leader that may have lost entries counts towards majorities only after a unanimous vote.
        raft.own_disk_counts = uncertain is not None or not raft.loss
        raft.held_by_others = self._match_indexes
        clock.reached = self._wall_reached

    # --- which peers count ------------------------------------------------------------------------

    def _counts(self, peer_id: str) -> bool:
        """Returns whether the peer's acknowledgements count towards a majority.

        Normally only members without a flag count. If all members voted for this leader, its log
        has every entry that any of them had. Then the uncertain members count too (rule L4).
        """
        if peer_id not in self._raft.others:
            return False
        loss = self.peers[peer_id].loss
        return not loss or loss == self._uncertain.get(peer_id)

    def _has_vote_now(self, peer_id: str) -> bool:
        """Returns whether the peer may vote under the current member list.

        `_counts` relies on `peer.loss`, which is updated only when the peer replies. It therefore
        overlooks a member that was just added, which could make this leader step down needlessly.
        """
        raft = self._raft
        peer = self.peers[peer_id]
        return peer_id in raft.others and not raft.roster.loss_of(peer_id, peer.flag)

    def _counting(self) -> list[Progress]:
        """Returns the progress of the peers that count towards a majority."""
        return [peer for peer_id, peer in self.peers.items() if self._counts(peer_id)]

    def _match_indexes(self) -> list[int]:
        return [peer.match for peer in self._counting()]

    def may_advance(self) -> bool:
        """Returns whether there may be further entries to commit or apply."""
        applied: int = self._raft.applied_index
        if self._raft.majority == 1 and applied < self._journal.flushed_index:
            return True
        return any(peer.match > applied for peer in self.peers.values())

    def voting(self) -> list[str]:
        """Returns the other voting members that are connected and have replied recently."""
        now = self._last_turn_at
        connected = [
            peer_id
            for peer_id, peer in self.peers.items()
            if peer.connected and self._counts(peer_id)
        ]
        return [
            peer_id
            for peer_id in connected
            if now - self.peers[peer_id].heard_at <= self._fallback_secs
        ]

    def _wall_reached(self, own_ms: float) -> float:
        """Returns the wall time that the clocks of a majority of all members have reached."""
        raft = self._raft
        readings = [self.peers[peer_id].wall_ms for peer_id in raft.others]
        times = [float(wall_ms) for wall_ms in readings if wall_ms is not None]
        if raft.is_member:
            times.append(own_ms)
        return reached_by(raft.majority, times, -inf)

    def follow_members(self, now: float) -> None:
        """Updates `peers` to match the current membership."""
        for peer_id in self._followers.follow(now):
            self._forget_comparison(peer_id)

    def _forget_comparison(self, peer_id: str) -> None:
        self.differing.pop(peer_id, None)
        self._agreeing.discard(peer_id)

    def _confirmed_round(self) -> int:
        """Returns the newest round that a majority has answered, this node included."""
        rounds = [peer.round for peer in self._counting()]
        if self._raft.own_disk_counts and self._raft.is_member:
            rounds.append(self._round)
        return int(reached_by(self._raft.majority, rounds, 0))

    # --- sending ----------------------------------------------------------------------------------

    def send_appends(self) -> None:
        """Sends all peers the entries that they lack, up to the bytes that may be in flight."""
        self._send_to(list(self.peers))

    def send_to_majority(self) -> None:
        """Sends missing entries to just enough members for a commit."""
        self._send_to(self._fastest())

    def _fastest(self) -> list[str]:
        """Returns just enough members for a majority, preferring those that answered first."""
        # Sort by the longest log, then by the newest answered round, then by the earliest reply.
        ranked = [
            (-peer.match, -peer.round, peer.heard_at, peer_id)
            for peer_id, peer in self.peers.items()
            if peer.connected and peer.stage is Stage.REPLICATE and self._counts(peer_id)
        ]
        ranked.sort()
        needed = self._raft.majority
        if self._raft.own_disk_counts:
            needed -= 1  # this node is part of the majority
        return [peer_id for _, _, _, peer_id in ranked[:needed]]

    def _send_to(self, peer_ids: list[str]) -> None:
        """Sends these peers their missing entries, or starts a snapshot if the log lacks them."""
        if not self._outbox.clear:
            return  # the current term is not on disk yet
        last = self._raft.sendable_index
        # Results of `_encode` by first index, because peers usually need the same entries.
        encoded: dict[int, tuple[bytes, int, int]] = {}
        for peer_id in peer_ids:
            peer = self.peers[peer_id]
            # `last + 1` allows an append without entries, which tests where the two logs match.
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
        """Returns whether the leader is still searching for where the two logs match."""
        peer = self.peers.get(peer_id)
        return peer is not None and peer.stage is Stage.PROBE

    def is_catching_up(self) -> bool:
        """Returns whether a connected peer is being probed, or has not been sent the whole log."""
        last = self._journal.last_index
        return any(
            peer.connected and (peer.stage is Stage.PROBE or peer.next_index <= last)
            for peer in self.peers.values()
        )

    def _encode(self, start: int, last: int) -> tuple[bytes, int, int]:
        """Builds an append with entries from `start` to at most `last`.

        Returns (the encoded message, the index of its last entry, the total size of its entries).
        """
        raft = self._raft
        count = min(APPEND_COUNT_MAX, last + 1 - start)
        # Also read the entry before `start`, because an append states that entry's index and term.
        with_previous = self._journal.entries(start - 1, count + 1, APPEND_SIZE_MAX)
        (_, prev_index, prev_term), *entries = with_previous
        if count and not entries:  # the previous entry alone has used up the size limit
            entries = self._journal.entries(start, 1)
        append = Append(
            term=raft.term,
            loss=raft.flag,
            prev_index=prev_index,
            prev_term=prev_term,
            commit=raft.commit_index,
            elapsed_ms=self._clock.elapsed_ms,
            entries=[(term, command) for command, _, term in entries],
        )
        return (
            encode(append),
            prev_index + len(entries),
            sum(len(command) for command, _, _ in entries),
        )

    def beat(self, now: float) -> None:
        """Sends a heartbeat to every peer with a connection."""
        self._beat_at = now + self._heartbeat_secs
        self._beat_to(list(self.peers))
        self._round_of_all = self._round

    def beat_majority(self) -> None:
        """Sends a heartbeat to just enough members to confirm reads.

        If one of them does not answer, the next `turn` sends a heartbeat to all members.
        """
        self._beat_to(self._fastest())

    def _beat_to(self, peer_ids: list[str]) -> None:
        raft = self._raft
        self._round += 1
        for peer_id in peer_ids:
            peer = self.peers[peer_id]
            if not peer.connected:
                continue
            # A flagged member may clear its flag once the entry `peer.clear_index` is committed.
            clear_index = 0  # 0 tells the peer to keep its flag
            if peer.loss and raft.commit_index >= peer.clear_index:
                clear_index = peer.clear_index
            if peer_id not in raft.others or raft.must_name(peer_id, peer.disk):
                clear_index = 0  # the flag stays until the member list names the node and its disk
            beat = LeaderHeartbeat(
                term=raft.term,
                loss=raft.flag,
                round=self._round,
                sent=peer.sent_index,
                commit=raft.commit_index,
                elapsed_ms=self._clock.elapsed_ms,
                clear=peer.loss if clear_index else 0,
                clear_index=clear_index,
            )
            self._outbox.send(peer_id, beat)
            peer.asked(self._round)
            peer.told_commit = raft.commit_index

    def turn(self, now: float) -> bool:
        """Sends heartbeats if they are due. Call this after processing the waiting messages.

        Returns false if no majority was heard from for too long. This node must then step down.
        """
        self._last_turn_at = now
        self.follow_members(now)
        if now >= self.due() or self._reads_wait_beyond(self._round_of_all):
            self.beat(now)
        heard_times = [
            peer.heard_at
            for peer_id, peer in self.peers.items()
            if self._counts(peer_id) or self._has_vote_now(peer_id)
        ]
        if self._raft.is_member:
            heard_times.append(now)
        # `reached_by` gives the latest time since which a majority has been heard from.
        return now - reached_by(self._raft.majority, heard_times, 0.0) <= self._fallback_secs

    def due(self) -> float:
        """Returns the loop time at which the next heartbeat is due."""
        commit, committed_at = self._committed
        lowest_sent_commit = min(
            (peer.told_commit for peer in self.peers.values() if peer.connected), default=commit
        )
        if lowest_sent_commit < self._raft.noop_index <= commit:
            # The term's first entry is committed, and some follower has not been told. Tell it
            # immediately, because it forwards no client requests until then.
            return committed_at
        if lowest_sent_commit < commit:
            return min(committed_at + COMMIT_NOTICE_SECS, self._beat_at)
        return self._beat_at

    # --- answers ----------------------------------------------------------------------------------

    def receive(self, peer_id: str, message: Message, now: float) -> None:
        """Handles a peer's reply from the current term."""
        peer = self.peers.get(peer_id)
        if peer is None:
            return  # the sender does not receive this leader's log, so its reply is irrelevant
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
            # Resend any entries that were sent before the heartbeat, but did not arrive.
            peer.missed(message.sent, message.verified, message.last, answers=message.round)
            peer.update_caught_up_at(self._raft.commit_index, now)
            self._compare(peer_id, message)

    def hear(self, peer_id: str, now: float) -> None:
        """Counts a peer as alive, although its answers wait behind a large message."""
        self.peers[peer_id].heard_at = now

    def _note_loss(self, peer_id: str, peer: Progress, flag: int) -> None:
        """Handles the flag in a peer's reply.

        A new flag means that the peer has lost its log, so its earlier acknowledgements are void.
        The leader appends a no-op entry, and the peer counts again once it has that entry (rule
        A8).

        A member on an older disk reports no loss, but `loss_of` detects one. Such a member never
        counts again with that disk (rule A10).
        """
        roster = self._raft.roster
        disk = roster.disks.get(peer_id, "")
        loss = roster.loss_of(peer_id, flag)
        peer.flag = flag
        peer.disk = disk
        if loss == peer.loss:
            return
        peer.loss = loss
        if peer_id not in self._raft.others:
            # A non-member has no vote to lose, so it only needs the log again.
            if loss:
                peer.forget(self._journal.last_index + 1)
        elif loss == OTHER_DISK:
            log.error(
                "a member is running with an older disk, so it has no vote. Do not stop another"
                " member until it is healthy again",
                member=peer_id,
            )
            peer.forget(self._journal.last_index + 1)
            peer.clear_index = 0  # catching up cannot restore this member's vote
        elif loss:
            log.warning(
                "a member lost its log: it has no vote until it has caught up. Do not stop another"
                " member until then",
                member=peer_id,
            )
            peer.forget(self._journal.last_index + 1)
            peer.clear_index = self._raft.propose_no_op()
        elif peer.clear_index:  # the loss has ended, and the peer was catching up
            log.info("a member that had lost its log has caught up and votes again", member=peer_id)

    def _note_end(self, peer_id: str, peer: Progress, last: int) -> None:
        """Resends entries that a peer has acknowledged but no longer has.

        `last` is the end of the peer's log, from its latest reply. Replies arrive in order, so if
        the peer has acknowledged a higher index before, it has really lost entries. The peer cannot
        always detect this itself, for example after disk corruption and a power cut (rule L4).
        """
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
        """Compares the peer's state digest with this node's, and stops the node that is wrong.

        Either side may be wrong, so a node is stopped only if a majority disagrees with it (rule
        A14). Members with a loss are no part of that majority, because the majority must be able to
        continue without the stopped node. Raises `StateDiverged` if this node is the wrong one.
        """
        index = reply.digest_index
        own_digest = self._digests.of(index)
        if own_digest is None:
            return
        if own_digest == reply.digest:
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
        differing_count = sum(1 for other_id in self.differing if self._counts(other_id))
        if differing_count >= self._raft.majority:
            text = f"this node's state at entry {index} differs from that of most members"
            raise StateDiverged(text)
        agreeing_count = sum(1 for other_id in self._agreeing if self._counts(other_id))
        if self._raft.is_member:
            agreeing_count += 1  # this node itself
        if agreeing_count >= self._raft.majority:
            self._outbox.send(peer_id, Diverged(self._raft.term, self._raft.flag, index))

    # --- links ------------------------------------------------------------------------------------

    def link_up(self, peer_id: str) -> None:
        """Handles a new connection to a peer. Earlier messages may have been lost."""
        self._followers.link_up(peer_id)
        self._forget_comparison(peer_id)

    def link_down(self, peer_id: str) -> None:
        """Handles a lost connection. The peer may return with a different state."""
        self._followers.link_down(peer_id)
        self._forget_comparison(peer_id)

    # --- snapshots --------------------------------------------------------------------------------

    def offer_snapshot(self, peer_id: str) -> None:
        """Starts a snapshot for a peer that stores entries faster than it can apply them.

        The peer receives no entries meanwhile, so the other members must be a majority without it.
        """
        peer = self.peers.get(peer_id)
        if peer is None or peer.stage is not Stage.REPLICATE:
            return
        storing_count = sum(
            1
            for other_id in self.voting()
            if other_id != peer_id and self.peers[other_id].stage is Stage.REPLICATE
        )
        if self._raft.own_disk_counts and self._raft.is_member:
            storing_count += 1
        if storing_count >= self._raft.majority:
            peer.stage = Stage.SNAPSHOT
            self._on_lagging(peer_id)

    def installed(self, peer_id: str, index: int) -> None:
        """Resumes sending entries after a snapshot transfer.

        `index` is the last entry that the peer's state includes, or 0 if that is unknown.
        """
        peer = self.peers.get(peer_id)
        if peer is not None and peer.stage is Stage.SNAPSHOT:
            # Continue after the snapshot, or else after the last entry that the peer acknowledged.
            peer.probe(index + 1 if index else peer.match + 1)

    # --- reads ------------------------------------------------------------------------------------

    def read(self, reader: Read) -> None:
        """Calls the reader when the state shows everything that was acknowledged before now."""
        raft = self._raft
        if raft.is_leader and raft.is_member and not raft.others:
            reader(True)  # the only member needs no confirmation that it still leads
            return
        # A new leader's commit index may be outdated until the first entry of its term commits.
        index = max(raft.commit_index, raft.noop_index)
        # Only a round that starts after the read arrived proves that this node still leads.
        self._reads.append((self._round + 1, index, reader))

    @property
    def has_new_reads(self) -> bool:
        """Whether reads wait for a heartbeat to be sent."""
        return self._reads_wait_beyond(self._round)

    def _reads_wait_beyond(self, round_number: int) -> bool:
        """Returns whether the newest read waits for a heartbeat round after `round_number`."""
        # Each read is (round, commit index, reader).
        return bool(self._reads) and self._reads[-1][0] > round_number

    def answer_reads(self, now: float) -> None:
        """Calls the readers whose heartbeat round is confirmed and whose entries are applied."""
        previous_commit, _committed_at = self._committed
        if self._raft.commit_index > previous_commit:
            # `due` needs this time to schedule the heartbeat that announces the commit.
            self._committed = (self._raft.commit_index, now)
        if self._reads:
            confirmed_round = self._confirmed_round()
            # Each read is (round, commit index, reader), and the oldest comes first.
            while self._reads and self._reads[0][0] <= confirmed_round:
                _, index, reader = self._reads.popleft()
                self._confirmed.append((index, reader))
        # Each confirmed read is (commit index, reader).
        while self._confirmed and self._confirmed[0][0] <= self._raft.applied_index:
            _, reader = self._confirmed.popleft()
            reader(True)

    def end(self) -> None:
        """Ends this node's leadership, and fails all waiting reads."""
        # Replace the callbacks that `__init__` installed.
        self._raft.held_by_others = list  # `list()` returns [], so no peer is counted
        self._clock.reached = lambda own_ms: -inf  # -inf means that too few clocks are known
        readers = [reader for _, reader in self._confirmed]
        readers += [reader for _, _, reader in self._reads]
        self._confirmed.clear()
        self._reads.clear()
        for reader in readers:
            reader(False)
