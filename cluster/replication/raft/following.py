"""Implements the follower's side of log replication.

This is the receiver of AppendEntries in figure 2 of the Raft paper. An entry is *verified* once it
is known to match the current leader's log. A follower commits and acknowledges only verified
entries.

Every reply carries the number of this node's flag (`raft.py`), and the leader's heartbeat says when
the flag may be cleared.

See rule A3 in `cluster/DESIGN.md`.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from cluster.replication.raft.digests import Digests
from cluster.replication.raft.messages import (
    Append,
    AppendAck,
    HeartbeatReply,
    LeaderHeartbeat,
    Reject,
)
from cluster.replication.raft.outbox import Outbox
from cluster.replication.raft.raft import Raft
from cluster.storage.log.flags import MEMBER_FLAG, NON_VOTING_FLAG, UNCERTAIN_FLAG, is_kept


class Heard(NamedTuple):
    """The latest timestamp that was received from a leader, and that leader's term."""

    term: int
    elapsed_ms: int


class Following:
    """Appends the leader's entries, and acknowledges them once they are on disk.

    `wall_ms` returns this machine's system time, which is reported to the leader in replies.
    """

    def __init__(
        self, raft: Raft, outbox: Outbox, digests: Digests, wall_ms: Callable[[], int]
    ) -> None:
        self._raft = raft
        self._journal = raft.journal
        self._outbox = outbox
        self._digests = digests
        self._wall_ms = wall_ms
        self._term = 0  # the term for which `_verified` is valid
        self._verified = 0
        self.heard = Heard(0, 0)
        # The highest commit index that a leader has reported. This log may not reach it yet.
        self.told_commit = 0
        self._ack_due = False  # whether the leader is still owed an acknowledgement
        self._acked = 0  # the index in the last acknowledgement
        self._clearing = False  # whether `clear_flag` has already run

    @property
    def verified(self) -> int:
        """The index up to which this log matches the current leader's log, or 0 if unknown."""
        return self._verified if self._term == self._raft.term else 0

    def _enter_term(self, term: int) -> None:
        """Resets the verified index if `term` is new."""
        if self._term != term:
            self._term = term
            self._verified = 0
            self._acked = 0
            self._ack_due = False

    def append(self, leader: str, append: Append) -> None:
        """Appends the entries that this log lacks. They are acknowledged when they are on disk."""
        self._enter_term(append.term)
        self._note_leader_time(append.term, append.elapsed_ms)
        self.told_commit = max(self.told_commit, append.commit)
        prev_index = append.prev_index
        if prev_index > self._journal.last_index:
            self._reject(leader, prev_index, self._journal.last_index)
            return
        committed = self._raft.commit_index
        if not self._holds(prev_index, append.prev_term, committed):
            # Suggest continuing after the committed entries, which always match the leader's.
            self._reject(leader, prev_index, committed)
            return
        self._store_entries(prev_index, append.entries, committed)
        self._verified = max(self._verified, prev_index + len(append.entries))
        self._ack_due = True
        self._commit(append.commit)

    def _holds(self, index: int, term: int, committed: int) -> bool:
        """Returns whether this log's entry at `index` has the term `term`.

        An entry before the start of this log was committed, so it must match the leader's (Raft
        paper, 5.4). Raises `AssertionError` if a committed entry differs, because that can only be
        a bug.
        """
        if index < self._journal.first_index:
            return True
        own_term = self._raft.term_at(index)
        if own_term != term and index <= committed:
            text = (
                f"entry {index} is committed with term {own_term}, and the leader has term {term}"
            )
            raise AssertionError(text)
        return own_term == term

    def _store_entries(self, prev_index: int, entries: list[Any], committed: int) -> None:
        """Skips the entries that the log already has, and appends the rest.

        Each entry is a pair of term and command.
        """
        journal = self._journal
        present_count = 0
        for position in range(len(entries)):
            index = prev_index + 1 + position
            term = entries[position][0]
            if index > journal.last_index:
                break
            if not self._holds(index, term, committed):
                # Drop the conflicting entries; the argument is an offset from the log's start. The
                # deletion reaches the disk in one batch with the new entries.
                journal.deleteEntriesFrom(index - journal.first_index)
                break
            present_count = position + 1
        for position in range(present_count, len(entries)):
            term, command = entries[position]
            journal.add(command, prev_index + 1 + position, term)

    def _reject(self, leader: str, prev_index: int, hint: int) -> None:
        """Rejects an append. `hint` is a guess at the last index where the two logs match."""
        raft = self._raft
        self._outbox.send(leader, Reject(raft.term, raft.flag, prev_index, hint))

    def _note_leader_time(self, term: int, elapsed_ms: int) -> None:
        if term > self.heard.term or elapsed_ms > self.heard.elapsed_ms:
            self.heard = Heard(term, elapsed_ms)

    def _commit(self, committed: int) -> None:
        """Adopts the leader's commit index, but not beyond the verified entries."""
        self._raft.commit_to(min(committed, self.verified))

    def heartbeat(self, leader: str, beat: LeaderHeartbeat) -> None:
        """Answers a heartbeat, and clears this node's non-voting flag if the leader allows it."""
        raft = self._raft
        self._enter_term(beat.term)
        self._note_leader_time(beat.term, beat.elapsed_ms)
        self.told_commit = max(self.told_commit, beat.commit)
        self._commit(beat.commit)
        # `beat.clear` is the number of the flag that may be cleared, or 0 for none. This node must
        # first have the entries up to `beat.clear_index`.
        if beat.clear and beat.clear == self._journal.flag and self.verified >= beat.clear_index:
            self.clear_flag()
        digest_index, digest = self._digests.latest
        reply = HeartbeatReply(
            term=raft.term,
            loss=raft.flag,
            round=beat.round,
            sent=beat.sent,
            verified=self.verified,
            match=self.match,
            last=self._journal.last_index,
            applied=raft.applied_index,
            wall_ms=self._wall_ms(),
            digest_index=digest_index,
            digest=digest,
        )
        self._outbox.send(leader, reply)

    def send_keepalive(self, leader: str) -> None:
        """Tells the leader that this node is alive, while heartbeats wait behind a large message.

        The keepalive is an acknowledgement of index 0, which leaders of every version understand.
        """
        raft = self._raft
        self._outbox.send(leader, AppendAck(raft.term, raft.flag, 0, self._wall_ms()))

    def clear_flag(self) -> None:
        """Clears the flag that keeps a node with an incomplete log from voting (rule A8).

        The journal writes all pending entries before it removes the flag. So the flag stays on disk
        until the log is complete.

        The member list may record the flag number with which this node joined, to recognize the
        node's disk. That number is kept as `MEMBER_FLAG`, which restricts nothing (rule A10).
        """
        if self._clearing:
            return
        flags = dict(self._journal.flags)
        for flag_name in (NON_VOTING_FLAG, UNCERTAIN_FLAG, MEMBER_FLAG):
            flags.pop(flag_name, None)
        voter = self._raft.roster.newest.members.get(self._raft.node_id)
        if voter is not None and is_kept(voter.flag):
            flags[MEMBER_FLAG] = voter.flag
        self._journal.set_flags(flags)
        self._clearing = True

    @property
    def match(self) -> int:
        """The index of the last entry that is both verified and on disk."""
        return min(self.verified, self._journal.flushed_index)

    def acknowledge(self) -> None:
        """Tells the leader up to which index the verified entries have reached the disk."""
        raft = self._raft
        if not self._ack_due or not raft.leader or raft.leader == raft.node_id:
            return
        match = self.match
        if match < self.verified and match == self._acked:
            return  # entries are still being written, and there is no progress to report
        self._ack_due = match < self.verified  # unwritten entries need another acknowledgement
        self._acked = match
        self._outbox.send(raft.leader, AppendAck(raft.term, raft.flag, match, self._wall_ms()))
