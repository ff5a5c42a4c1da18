"""Runs Raft on the event loop: feeds it events, and performs its disk writes and sends.

`Consensus` and `Raft` have no timer, thread or socket, and do nothing until they are called. The
driver collects events: messages from other members, commands from clients, completed disk writes
and timers. It handles them together in a *round*, which is one non-blocking callback on the event
loop. All events that arrive before a round share its log entries, its disk sync and its messages.
More load therefore makes the batches larger instead of increasing the latency.

The *journal* holds the newest part of the Raft log in memory. *Flushing* it syncs its changes to
disk. The *state* is the result of applying the log, and is written to disk separately. To *propose*
a command is to queue it for the log.

A round is either *whole* or *short*. A whole round has these steps, in this order:

1. Read the messages from the other members. This comes before the timers, so that a busy node does
   not start an election while a heartbeat is waiting in its inbox (rule A5 in `cluster/DESIGN.md`).
2. Advance the clock and run the timers: heartbeats, elections, and a leader's check that it still
   reaches a majority. This may change who leads, which must be known before the next step.
3. Pack the waiting commands into entries, and append them to the journal in memory (group commit).
4. Send the entries to the other members. A leader may do so before they are on its own disk (Raft
   dissertation, 10.2.1), because it counts itself for a majority only up to what it has flushed.
5. Begin to flush the journal, in a separate thread. This comes after step 4, because that thread
   competes for the interpreter lock and would delay the messages. All members now sync in parallel.
6. Commit what a majority has on disk, apply it, and answer the clients. These are entries of
   earlier rounds, so the state machine works while the disks are busy with the new ones. A round
   applies entries for about 2 ms, and leaves the rest to the next.
7. Flush and send what step 6 has caused, begin a write of the state if one is due, set the timer.

When the flush completes, another round begins. It sends the votes and acknowledgements that were
waiting for the disk (rule A2). With `durability: interval`, entries count as flushed immediately. A
new term, a vote or a truncation always waits for the disk.

For a small entry, most of a whole round's cost is in checking timers, members and leadership. These
checks are skipped while the cluster is *steady*. That means that it has a leader, its members are
unchanged and up to date, and they exchange only entries, heartbeats and replies. Such rounds are
*short*:

- A follower only flushes and acknowledges, so its answer does not wait for the state machine. It
  applies the entries together, in its next whole round.
- A leader does steps 3 to 6. The first entry after a whole round goes to all members. Further small
  entries go only to the *fastest majority*: the quickest members that suffice for a commit. The
  same applies to the heartbeats with which a leader confirms its leadership before a read.

A short round only postpones work. A whole round follows after any other kind of event, and at the
latest after `SHORT_ROUNDS_SECS`. It sends the slower members the entries that they lack. So if one
of the fastest members stops, a commit is delayed by at most that time.

Everything here runs on the event loop, except `LogStore.write` and `StateStore.write`, which each
have a thread. After a failed write the contents of the disk are unknown, so the driver stops
permanently (rule L2). It reports an unknown outcome for every command that it had appended, and the
node builds a new driver.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from typing import Any

import structlog

from cluster.replication.log.checkpoint import Checkpoints
from cluster.replication.log.log_writer import LogWriter
from cluster.replication.raft.clock import ClusterClock
from cluster.replication.raft.consensus import Consensus
from cluster.replication.raft.leading import Leading
from cluster.replication.raft.raft import LEADER
from cluster.replication.raft.transfer import Done
from cluster.replication.state.applier import Applier
from cluster.replication.state.packing import Overtaking, Proposal, count_for_round, pack
from cluster.replication.state.state_writer import StateWriter
from cluster.sinks import Sink
from cluster.storage.log.log_store import LogStore
from taskq.commands import AddMember, RemoveMember
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.levels import WALL_GOES_BACK
from taskq.limits import MIB
from taskq.machine.machine import Applied
from taskq.results import MemberChange

log = structlog.get_logger(__name__)

# The longest time between two rounds. Rounds advance the cluster's time, even on an idle node.
WAKE_SECS = 0.25
# After a short round, a whole round follows within this time.
SHORT_ROUNDS_SECS = 0.05
# How long `propose_with_next` holds a command back while it waits for a second command.
LINGER_SECS = 0.003
# A *shared* entry is a small entry with commands from several callers. New commands wait until it
# is applied, so that they can share the next entry. They wait only if commits take at most this
# long.
QUICK_COMMIT_SECS = 0.005
# A small entry with at least this many commands counts as shared by several callers.
SHARED_ENTRY_COUNT_MIN = 3
# To save memory, a follower may pause applying entries while its state is being written. It resumes
# when it is this far behind the leader, because it must stay able to take over quickly.
LAG_MS_MAX = 3_000
# With this many bytes of unwritten state, a follower pauses even beyond `LAG_MS_MAX`. With twice as
# many bytes, a leader pauses too.
UNWRITTEN_SIZE_MAX = 48 * MIB
# A log write that takes longer than this is reported. Even a busy disk needs only about a second.
LOG_STUCK_SECS = 3.0
# A state write that takes longer than this is reported, and a leader that waits for it steps down.
# This is well above the election timeout, because a new leader's disk may be just as slow.
STATE_STUCK_SECS = 10.0
# Entries count as small up to this many bytes, which is one disk page.
SMALL_SIZE = 4_096
# A clean stop waits this long for the other members to acknowledge the last proposals.
STOP_SECS = 2.0
NOT_LEADER_RETRY_MS = 200


class Driver:
    """Drives one node's Raft, from `start` until `stop` or a failure.

    - `sync_interval_secs`: how long an acknowledged entry may stay unsynced; 0 with `durability:
      fsync`.
    - `on_failure`: called with the error that stopped the driver.
    - `on_leadership`: called with true when this node may start proposing, and with false when it
      must stop.
    - `on_leader`: called with the id of the new leader, or with "" if none is known.
    - `log_thread`, `state_thread`: executors that each run one write at a time. `stop` shuts them
      down.
    """

    # Commands that are not in the log yet. If this node stops leading, they were certainly not
    # carried out, so they can be sent to another leader.
    _proposals: list[Proposal]
    # Commands that are in the log but not applied, by entry index. If this node stops leading,
    # their outcome is unknown, because another leader may still commit them.
    _proposed: dict[int, list[Proposal]]

    # This timer runs while a command from `propose_with_next` is the only one waiting.
    _linger_timer: asyncio.TimerHandle | None
    # The index of the shared entry for which new commands wait, or 0. See `_may_pack`.
    _shared_entry_index: int
    # How long the last entry took from being proposed to being applied.
    _commit_secs: float
    # Defers large commands while submits of single tasks arrive, so that those submits stay fast.
    _overtaking: Overtaking
    # When this leader began to wait for a write of its state.
    _waited_from: float | None

    # Whether the cluster has been steady since the last whole round.
    _is_steady: bool
    # The version of the member list at the last whole round. A different version shows that a
    # received entry has changed the members, which requires a whole round.
    _roster_number: int
    # Whether a short round has set the timer for the next whole round.
    _is_whole_round_armed: bool
    # Whether an entry was sent to all members since the last whole round.
    _has_sent_to_all: bool
    # Whether a heartbeat for reads was sent to all members since the last whole round.
    _has_asked_all: bool
    _round_scheduled: bool  # whether the loop is about to call `_round`
    round_count: int  # lets health probes see that the driver is running
    _timer: asyncio.TimerHandle | None  # starts the next whole round
    _timer_at: float  # when that timer fires, in loop time

    # The term in which this node accepts commands, or 0. A new leader accepts commands only
    # after it has applied the first entry of its term (rule A6).
    _leading_term: int
    # The id of the node that accepts commands, or "" if none is known.
    leader: str
    # The newest term of which this follower has seen a committed entry. Remembering it saves
    # reading the log in each round.
    _confirmed_term: int

    def __init__(
        self,
        consensus: Consensus,
        store: LogStore,
        applier: Applier,
        clock: ClusterClock,
        *,
        sync_interval_secs: float,
        checkpoints: Checkpoints,
        on_failure: Callable[[BaseException], None],
        on_leadership: Callable[[bool], None],
        on_leader: Callable[[str], None],
        log_thread: Executor,
        state_thread: Executor,
    ) -> None:
        self.consensus = consensus
        self.raft = consensus.raft
        self.applier = applier
        self.clock = clock
        self._journal = self.raft.journal
        self._on_failure = on_failure
        self._on_leadership = on_leadership
        self._on_leader = on_leader
        self._loop = asyncio.get_running_loop()
        self._log_writer = LogWriter(
            self._journal,
            store,
            log_thread,
            sync_interval_secs,
            on_flushed=self._flushed,
            on_failure=self.fail,
            wake=self.wake,
        )
        self._state_writer = StateWriter(
            applier,
            self._journal,
            checkpoints,
            state_thread,
            on_written=self.wake,
            on_failure=self.fail,
        )
        # Called with the commands that are about to be packed. It may propose more to join them.
        self.on_packing: Callable[[list[Any]], None] = lambda commands: None
        self._inbox: list[tuple[str, bytes | memoryview]] = []  # (sender, message)
        self._proposals = []
        self._proposed = {}
        self._linger_timer = None
        self._shared_entry_index = 0
        self._commit_secs = 0.0
        self._overtaking = Overtaking()
        self._waited_from = None
        self._is_steady = False
        self._roster_number = 0
        self._is_whole_round_armed = False
        self._has_sent_to_all = False
        self._has_asked_all = False
        self._round_scheduled = False
        self.round_count = 0
        self._timer = None
        self._timer_at = 0.0
        self._leading_term = 0
        self.leader = ""
        self._confirmed_term = 0
        self._stopping = False  # `stop` has begun: rounds continue, but new proposals are refused
        self.stopped = False  # no more rounds will run
        self.failure: BaseException | None = None  # the error that stopped the driver
        self._unapplied_bytes = 0  # bytes that this node has proposed but not applied yet
        self.unchecked_bytes = 0  # bytes proposed since the free disk space was last checked

    # --- interface --------------------------------------------------------------------------------

    def start(self) -> None:
        """Schedules the first round. A node without other members then elects itself."""
        self._set_timer(0.0)
        self.wake()

    def receive(self, peer_id: str, message: bytes | memoryview) -> None:
        """Queues a message from another member for the next round.

        A stopping node drops messages unless it is the leader, which still needs acknowledgements.
        """
        if not self.stopped and (self.consensus.leads or not self._stopping):
            self._inbox.append((peer_id, message))
            self._schedule()

    def receive_part(self, peer_id: str) -> None:
        """Records that part of a message has arrived.

        This only resets timers, and needs no round.
        """
        if not self.stopped and (self.consensus.leads or not self._stopping):
            self.consensus.receive_part(peer_id)

    def propose(self, command: Any, sink: Sink, tag: Any) -> None:
        """Puts the command into the next entry. `sink.deliver(tag, value)` is called once."""
        if not self.consensus.leads or self.stopped or self._stopping:
            sink.deliver(tag, self._not_leading())
            return
        self._proposals.append((command, sink, tag))
        self._end_lingering()

    def propose_with_next(self, command: Any, sink: Sink, tag: Any) -> None:
        """Proposes a command, but waits briefly for a second command to share its entry."""
        if self._proposals or not self.consensus.leads or self.stopped or self._stopping:
            self.propose(command, sink, tag)
            return
        self._proposals.append((command, sink, tag))
        if self._linger_timer is None:
            self._linger_timer = self._loop.call_later(LINGER_SECS, self._end_lingering)

    def _end_lingering(self) -> None:
        """Stops waiting for a second command, and schedules a round."""
        if self._linger_timer is not None:
            self._linger_timer.cancel()
            self._linger_timer = None
        self._schedule()

    def is_settled(self) -> bool:
        """Returns whether everything that was proposed has been applied."""
        return not self._proposals and self.raft.applied_index == self._journal.last_index

    def read(self, reader: Callable[[bool], None]) -> None:
        """Calls `reader(True)` once the state includes every command acknowledged so far (rule A6).

        Calls `reader(False)` instead if this node is not the leader.
        """
        if self.stopped:
            reader(False)
            return
        self.consensus.read(reader)
        self._schedule()

    def transfer(self, target: str, done: Done) -> None:
        """Transfers leadership to `target`, or to the most up-to-date member if it is empty.

        Calls `done` with None on success, and with a `Refusal` otherwise.
        """
        leading = self.consensus.leading
        if leading is None or not self.raft.is_leader or self.stopped:
            done(self._not_leading())
            return
        self.consensus.transfer.begin(target, leading, self._loop.time(), done)
        self.wake()

    def change_members(self, change: AddMember | RemoveMember) -> MemberChange | Refusal:
        """Starts adding or removing a member, or reports the progress of that change."""
        leading = self.consensus.leading
        if leading is None or not self.raft.is_leader or self.stopped:
            return self._not_leading()
        self.wake()
        return self.consensus.changes.take(change, leading, self._loop.time())

    def wake(self) -> None:
        """Schedules a whole round, after the messages that have already arrived on the sockets."""
        self._is_steady = False
        self._schedule()

    def _schedule(self) -> None:
        if not self._round_scheduled and not self.stopped:
            self._round_scheduled = True
            self._loop.call_soon(self._round)

    @property
    def in_flight_bytes(self) -> int:
        """Bytes of entries that wait for the disk."""
        return self._journal.pending_size

    @property
    def writes(self) -> tuple[tuple[bool, int], tuple[bool, int]]:
        """Two pairs of (is writing, number of finished writes): the log's, then the state's."""
        log = self._log_writer
        state = self._state_writer
        return (log.writing, log.written_count), (state.write is not None, state.written_count)

    @property
    def is_disk_stuck(self) -> bool:
        """Whether a write of the log or the state takes so long that operators should know."""
        log_secs = self._log_writer.stuck_secs()
        state_secs = self._state_writer.stuck_secs()
        return log_secs > LOG_STUCK_SECS or state_secs > STATE_STUCK_SECS

    @property
    def owed_bytes(self) -> int:
        """The approximate number of bytes that the log and the state have yet to write."""
        return self._journal.pending_size + self._unapplied_bytes + self.applier.unwritten_size

    async def stop(self) -> None:
        """Refuses new proposals, flushes earlier ones, writes the state and stops the executors.

        Nothing is written if an earlier write has failed.
        """
        self._stopping = True
        deadline = self._loop.time() + STOP_SECS
        try:
            # Apply the committed entries (`raft.behind` means that some are left). This needs whole
            # rounds on a follower, and each round applies only a part.
            while self.raft.behind and not self.stopped and self._loop.time() < deadline:
                self._is_steady = False
                self._round()
                if self.raft.behind:
                    await asyncio.sleep(0.001)
            # Wait until all proposals are flushed and applied. The deadline counts only if that
            # depends on other members.
            while self.failure is None and (
                self._proposals or self._proposed or self._journal.dirty
            ):
                if self.raft.others and self._loop.time() >= deadline:
                    break
                self._log_writer.hurry()
                await asyncio.sleep(0.001)
            self._answer_unknown("the node is stopping; the outcome is unknown")
            waiting = self._proposals
            self._proposals = []
            self._answer(waiting, self._not_leading())
            self.stopped = True
            self._end_leadership()
            await self._log_writer.settle()
            if self._state_writer.write is not None:
                await asyncio.wait([self._state_writer.write])
            if self.failure is None:
                await self._state_writer.finish()
        finally:
            self.stopped = True
            if self._timer is not None:
                self._timer.cancel()
            # This must also run on cancellation: a database must not be closed during a write.
            self._log_writer.close()
            self._state_writer.close()

    # --- rounds -----------------------------------------------------------------------------------

    def _round(self) -> None:
        """Reads the inbox (step 1), and then runs either a short or a whole round."""
        self._round_scheduled = False
        self.round_count += 1
        if self.stopped:
            return
        try:
            if self._inbox:
                inbox = self._inbox
                self._inbox = []
                for peer_id, message in inbox:
                    if not self.consensus.receive(peer_id, message):
                        # The message was not a routine entry, heartbeat or reply.
                        self._is_steady = False
            if self._may_be_short():
                self._short_round()
            else:
                self._whole_round()
        except BaseException as error:  # noqa: BLE001  # a bug or a damaged disk: the node stops
            self.fail(error)

    def _may_be_short(self) -> bool:
        """Returns whether this round may skip the checks of timers, members and leadership."""
        if not self._is_steady or self.raft.roster.number != self._roster_number:
            return False
        # A follower applies entries only in whole rounds. That work can wait if a whole round is
        # already scheduled, if new entries must be flushed first, or if there is nothing to apply.
        return self._is_whole_round_armed or self._journal.dirty or not self.raft.behind

    def _whole_round(self) -> None:
        """Runs steps 2 to 7 of the list in the module's docstring.

        Leadership is checked twice, because applying an entry in step 6 can make this node ready to
        lead or remove it from the cluster.
        """
        consensus = self.consensus
        self._is_steady = True  # unless `wake` is called meanwhile
        self._is_whole_round_armed = False
        self._has_sent_to_all = False
        self._has_asked_all = False
        # Step 2: advance the clock and run the timers.
        self.clock.advance()
        consensus.turn()
        consensus.step_down_if_stuck(max(self._log_writer.overdue_secs(), self._held_up_secs()))
        self._notice_leadership()
        # Steps 3 to 5: send new entries to the network, and then to the disk.
        self._pack()
        consensus.send()
        consensus.release()  # sends the votes and acknowledgements whose data is now on disk
        consensus.outbox.flush()  # before the log's thread competes for the interpreter lock
        self._log_writer.begin()
        # Step 6: commit and apply earlier entries.
        is_waiting = self._waits_for_state()
        if is_waiting:
            # Nothing is applied in this round, but the journal's cache must still be trimmed.
            self._journal.forget_applied(self.raft.applied_index)
        else:
            self.raft.doTick(0)  # PySyncObj's method that commits and applies entries
        consensus.applied()
        self._update_clock()
        self._notice_leadership()
        # Step 7: write and send the effects of step 6, and schedule the next round.
        self._log_writer.begin()
        consensus.release()
        consensus.outbox.flush()
        self._state_writer.begin()
        self._roster_number = self.raft.roster.number
        self._is_steady = self._is_steady and bool(self.leader) and consensus.is_steady()
        self._set_timer(consensus.due())
        if self.raft.behind and not is_waiting:
            self.wake()

    def _waits_for_state(self) -> bool:
        """Returns whether to stop applying entries until the current state write has finished.

        This keeps a slow disk from filling the memory with unwritten changes. The entries stay in
        the log meanwhile. The limit is higher if this node leads or there is no leader, because
        waiting then also delays clients.
        """
        # `is_full` means that enough changes have accumulated for the next write.
        if self._state_writer.write is None or not self.applier.is_full or self._stopping:
            return False
        if self.leader in ("", self.raft.node_id):
            return self.applier.unwritten_size >= 2 * UNWRITTEN_SIZE_MAX
        if self.applier.unwritten_size >= UNWRITTEN_SIZE_MAX:
            return True
        # A follower waits only while it is not too far behind the leader's latest timestamp.
        lag_ms = self.consensus.following.heard.elapsed_ms - self.applier.machine.elapsed_ms
        return lag_ms < LAG_MS_MAX

    def _held_up_secs(self) -> float:
        """Returns how long slow state writes have kept this leader from catching up with its log.

        Returns 0 until that time exceeds `STATE_STUCK_SECS`.
        """
        is_waiting = self._waits_for_state()
        if not self.consensus.leads or not (is_waiting or self.raft.behind):
            self._waited_from = None
        elif is_waiting and self._waited_from is None:
            self._waited_from = self._loop.time()
        if self._waited_from is None:
            return 0.0
        secs = self._loop.time() - self._waited_from
        return secs if secs > STATE_STUCK_SECS else 0.0

    def _short_round(self) -> None:
        """Processes entries and reads, and leaves everything else to the next whole round."""
        consensus = self.consensus
        if not self._is_whole_round_armed:
            self._is_whole_round_armed = True
            self._set_timer(self._loop.time() + SHORT_ROUNDS_SECS)
        leading = consensus.leading
        if leading is None:
            # This node is a follower, so it only acknowledges and flushes.
            consensus.release()
            consensus.outbox.flush()
            self._log_writer.begin()
            return
        if self._may_pack():
            self._replicate(leading)
        if leading.has_new_reads:
            self._confirm_reads(leading)
        consensus.outbox.flush()
        self._log_writer.begin()
        if leading.may_advance() and not self._waits_for_state():
            self.raft.doTick(0)
            if self.applier.wants_write:
                self._state_writer.begin()
            if self.raft.behind or self._may_pack():
                self._schedule()
        leading.answer_reads(self._loop.time())

    def _may_pack(self) -> bool:
        """Returns whether a short round should pack the waiting commands now.

        The fixed cost of a small entry exceeds the cost of its commands. So while an entry from
        several callers is in progress, new commands are collected to share the next entry.
        """
        if not self._proposals or self._linger_timer is not None or self._log_writer.busy:
            return False
        # An entry leaves `_proposed` when it is applied.
        return self._shared_entry_index not in self._proposed

    def _replicate(self, leading: Leading) -> None:
        """Packs the waiting commands, and sends the new entries to the members.

        The first entry after a whole round goes to all members, and their replies show which are
        fastest. Further small entries go only to the fastest majority. The other members receive
        them together in the next whole round, which saves them most disk syncs.
        """
        self.clock.advance()
        self._pack()
        if self._has_sent_to_all and self._journal.pending_size <= SMALL_SIZE:
            leading.send_to_majority()
        else:
            self._has_sent_to_all = True
            leading.send_appends()

    def _confirm_reads(self, leading: Leading) -> None:
        """Sends the heartbeat that waiting reads need to confirm that this node still leads.

        As with entries, only the first one after a whole round goes to all members.
        """
        if self._has_asked_all:
            leading.beat_majority()
        else:
            self._has_asked_all = True
            leading.beat(self._loop.time())

    def _pack(self) -> None:
        """Packs the waiting commands into as few entries as the limits allow (group commit).

        Nothing is packed during a flush, because the new entry could not be written yet anyway.
        """
        if not self._proposals or self._log_writer.busy:
            return
        if not self.consensus.leads:
            waiting = self._proposals
            self._proposals = []
            self._answer(waiting, self._not_leading())
            return
        if not self.raft.is_leader or self.consensus.transfer.holding:
            return  # wait until this leader is ready, or until the leadership transfer has ended
        deferred: list[Proposal] = []
        if not self._stopping:
            is_writing = self._state_writer.has_just_begun()
            self._proposals, deferred = self._overtaking.split(
                self._proposals, self._proposed, is_writing
            )
            if not self._proposals:
                self._proposals = deferred
                return
            # Pack only about one full entry per round, so that heartbeats can go out in between.
            count = count_for_round(self._proposals)
            if count < len(self._proposals):
                deferred = self._proposals[count:] + deferred
                self._proposals = self._proposals[:count]
                self._schedule()
            self.on_packing([command for command, _sink, _tag in self._proposals])
        elapsed = self.clock.elapsed_ms
        wall = self.clock.wall_ms
        parts = pack(elapsed, wall, self._proposals, self.applier.machine.level)
        self._proposals = deferred
        for part, entry in parts:
            self._propose(part, entry)

    def _propose(self, batch: list[Proposal], entry: bytes) -> None:
        """Appends an entry to the journal. Its commands are answered when it is applied."""
        index = self._journal.last_index + 1
        self._proposed[index] = batch
        size = len(entry)
        self.unchecked_bytes += size
        self._unapplied_bytes += size
        proposed_at = self._loop.time()
        is_shared = len(batch) >= SHARED_ENTRY_COUNT_MIN and size <= SMALL_SIZE
        if is_shared and self._commit_secs <= QUICK_COMMIT_SECS:
            self._shared_entry_index = index
        else:
            self._shared_entry_index = 0

        def done(result: Applied, applied: bool) -> None:
            assert applied, "a leader's own entry was replaced"
            del self._proposed[index]
            self._commit_secs = self._loop.time() - proposed_at
            self._unapplied_bytes -= size
            reply = self.applier.machine.small_reply
            answered_count = 0
            try:
                for (_, sink, tag), value in zip(batch, result.results, strict=True):
                    answer = reply(value)  # reads the disk, which may fail
                    answered_count += 1
                    sink.deliver(tag, answer)
            except BaseException:
                # `fail` reports an unknown outcome for the commands that are still unanswered.
                self._proposed[index] = batch[answered_count:]
                raise
            if self._overtaking.holds:
                # `_pack` has deferred large commands. Pack them in a new round, which runs after
                # the answers above have been sent.
                self._schedule()

        self.raft.propose(entry, done)

    @staticmethod
    def _answer(batch: list[Proposal], value: Any) -> None:
        for _, sink, tag in batch:
            sink.deliver(tag, value)

    def _flushed(self) -> None:
        """Runs a round as soon as a flush ends, to send the answers that waited for the disk."""
        if not self._round_scheduled and not self.stopped:
            self._round()

    def _set_timer(self, due: float) -> None:
        """Sets the timer for the next whole round, unless it already fires early enough."""
        due = min(due, self._loop.time() + WAKE_SECS)
        if self._timer is not None:
            if self._timer_at <= due:
                return
            self._timer.cancel()
        self._timer_at = due
        self._timer = self._loop.call_at(due, self._on_timer)

    def _on_timer(self) -> None:
        """Schedules a whole round for after the loop has read its sockets.

        Otherwise a node that was suspended would start an election before it reads the leader's
        heartbeats (rule A5). libuv runs timers before it reads sockets, and the nested `call_soon`
        delays the round until after the read.
        """
        self._timer = None
        self._is_steady = False
        self._loop.call_soon(self._loop.call_soon, self.wake)

    def _update_clock(self) -> None:
        """Tells the clock the last applied timestamp, and whether wall time may move backwards."""
        machine = self.applier.machine
        self.clock.may_go_back = machine.runs(WALL_GOES_BACK)
        self.clock.applied(machine.elapsed_ms)

    # --- leadership and failure -------------------------------------------------------------------

    def _notice_leadership(self) -> None:
        """Calls `on_leadership` and `on_leader` if the leadership has changed.

        Terms are compared, because a node can lose and regain leadership between two calls.
        """
        leading_term = self.raft.term if self.raft.is_leader else 0
        if leading_term != self._leading_term:
            if self._leading_term:
                self._leading_term = 0
                self.clock.ends()
                self._answer_unknown("this node is no longer the leader; the outcome is unknown")
                self._on_leadership(False)
            if leading_term:
                self._leading_term = leading_term
                self.clock.resume(self.applier.machine.elapsed_ms, self.applier.machine.wall_ms)
                self._on_leadership(True)
                self.wake()  # for commands that waited until this node was ready
        leader = self._ready_leader()
        if leader != self.leader:
            self.leader = leader
            self._on_leader(leader)

    def _ready_leader(self) -> str:
        """Returns the id of the leader if it is ready to accept commands, or else "".

        Another node counts as ready if it was heard from recently and has committed an entry of its
        term.
        """
        raft = self.raft
        if raft.role == LEADER:
            return raft.node_id if raft.is_leader else ""
        if not self.consensus.elections.hears_leader():
            return ""
        if self._confirmed_term != raft.term:
            if raft.term_at(raft.commit_index) != raft.term:
                return ""
            self._confirmed_term = raft.term
        return raft.leader

    def _answer_unknown(self, text: str) -> None:
        """Reports an unknown outcome for every command that is in the log but not applied."""
        unknown = Refusal(ErrorCode.NO_LEADER.value, text, 0, unknown=True)
        self.raft.forget_proposals()
        self._unapplied_bytes = 0
        proposed = self._proposed
        self._proposed = {}
        for batch in proposed.values():
            self._answer(batch, unknown)

    def _not_leading(self) -> Refusal:
        return refuse(ErrorCode.NO_LEADER, "this node is not the leader", NOT_LEADER_RETRY_MS)

    def fail(self, error: BaseException) -> None:
        """Stops the driver after a failed write, damaged data or a bug (rule L2).

        Waiting messages are not sent. Commands that are in the log get an unknown outcome, and the
        other commands are refused.
        """
        if self.failure is not None:
            return
        self.stopped = True
        self.failure = error
        unknown = Refusal(
            ErrorCode.UNAVAILABLE.value,
            "the node's disk failed; the outcome is unknown",
            0,
            unknown=True,
        )
        try:
            for batch in self._proposed.values():
                self._answer(batch, unknown)
            self._proposed.clear()
            waiting = self._proposals
            self._proposals = []
            text = "the node's disk failed; nothing was changed"
            self._answer(waiting, refuse(ErrorCode.UNAVAILABLE, text, NOT_LEADER_RETRY_MS))
            self._end_leadership()
        finally:
            self._on_failure(error)

    def _end_leadership(self) -> None:
        """Notifies the node that this driver no longer leads and no longer knows a leader."""
        self.consensus.end()
        if self._leading_term:
            self._leading_term = 0
            self._on_leadership(False)
        if self.leader:
            self.leader = ""
            self._on_leader("")
