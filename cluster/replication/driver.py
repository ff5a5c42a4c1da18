"""Runs Raft on the event loop: feeds it events, and performs its disk writes and sends.

`Consensus` and `Raft` have no timer, thread or socket, and do nothing until they are called. The
driver collects events: messages from other members, commands from clients, completed disk writes
and timers. It handles them together in a *round*, which is one non-blocking callback on the event
loop. All events that arrive before a round share its log entries, its disk sync and its messages.
More load therefore makes the batches larger instead of increasing the latency.

The *journal* holds the newest part of the Raft log in memory. *Flushing* it syncs its changes to
disk. The state is written to disk separately.

A round is either *whole* or *short*. A whole round has these steps, in this order:

1. Read the messages from the other members. This comes before the timers, so that a busy node does
   not start an election while a heartbeat is waiting in its inbox (rule A5 in `cluster/DESIGN.md`).
2. Advance the clock and run the timers: heartbeats, elections, and a leader's check that it still
   reaches a majority. This may change who leads, which must be known before the next step.
3. Pack the waiting commands into entries, and append them to the journal in memory (group commit).
4. Send the entries to the other members. A leader may do so before they are on its own disk (Raft
   dissertation, 10.2.1). The leader's copy counts towards a majority only once it is flushed.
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
checks are skipped while the cluster is *steady*. A steady cluster has a leader, its members are
unchanged and up to date, and they exchange only entries, heartbeats and replies. A round without
the checks is *short*:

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

This module puts the steps in order. The package `rounds/` has the parts that they use.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor

from cluster.replication.links.write_thread import Writer
from cluster.replication.log.checkpoint import Checkpoints
from cluster.replication.log.log_writer import LogWriter
from cluster.replication.raft.clock import ClusterClock
from cluster.replication.raft.consensus import Consensus
from cluster.replication.raft.transfer import Done
from cluster.replication.rounds.backpressure import STATE_STUCK_SECS, StateBackpressure
from cluster.replication.rounds.leadership import Leadership
from cluster.replication.rounds.proposals import Proposals, not_leading
from cluster.replication.rounds.short_rounds import ShortRounds
from cluster.replication.rounds.timer import RoundTimer
from cluster.replication.state.applier import Applier
from cluster.replication.state.state_writer import StateWriter
from cluster.sinks import Sink
from cluster.storage.errors import Unreadable
from cluster.storage.log.log_store import LogStore
from taskq.commands import AddMember, RemoveMember
from taskq.errors import Refusal
from taskq.levels import WALL_GOES_BACK
from taskq.results import MemberChange

# A log write that takes longer than this is reported. Even a busy disk needs only about a second.
LOG_STUCK_SECS = 3.0
# A clean stop waits this long for the other members to acknowledge the last proposals.
STOP_SECS = 2.0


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
        log_thread: Writer,
        state_thread: Executor,
    ) -> None:
        self.consensus = consensus
        self.raft = consensus.raft
        self.applier = applier
        self.clock = clock
        self._journal = self.raft.journal
        self._on_failure = on_failure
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
        self.proposals = Proposals(
            consensus, applier, clock, self._log_writer, self._state_writer, self._schedule
        )
        self.leadership = Leadership(
            consensus,
            applier,
            clock,
            self.proposals,
            on_leadership=on_leadership,
            on_leader=on_leader,
            wake=self.wake,
        )
        self._backpressure = StateBackpressure(
            consensus, applier, self._state_writer, self.leadership
        )
        self._timer = RoundTimer(self._on_timer)  # starts the next whole round
        self._short_rounds = ShortRounds(consensus, self._timer)

        self._inbox: list[tuple[str, bytes | memoryview]] = []  # (sender, message)
        self._round_scheduled = False  # whether the loop is about to call `_round`
        self.round_count = 0  # lets health probes see that the driver is running
        self._stopping = False  # `stop` has begun: rounds continue, but new proposals are refused
        self.stopped = False  # no more rounds will run
        self.failure: BaseException | None = None  # the error that stopped the driver

    # --- interface --------------------------------------------------------------------------------

    def start(self) -> None:
        """Schedules the first round. A node without other members then elects itself."""
        self._timer.fire_by(0.0)
        self.wake()

    def receive(self, peer_id: str, message: bytes | memoryview) -> None:
        """Queues a message from another member for the next round.

        A stopping node drops messages unless it is the leader, which still needs acknowledgements.
        """
        if not self.stopped and (self.consensus.leads or not self._stopping):
            self._inbox.append((peer_id, message))
            self._schedule()

    def note_disk(self, peer_id: str, disk_id: str) -> None:
        """Records from which disk a peer's further messages come (rule A10)."""
        disks = self.raft.roster.disks
        if disks.get(peer_id) != disk_id:
            disks[peer_id] = disk_id
            # Waiting messages came from the previous disk, and must not count for this one.
            self._inbox = [waiting for waiting in self._inbox if waiting[0] != peer_id]

    def receive_part(self, peer_id: str) -> None:
        """Records that part of a message has arrived.

        This only resets timers, and needs no round.
        """
        if not self.stopped and (self.consensus.leads or not self._stopping):
            self.consensus.receive_part(peer_id)

    def propose(self, command: object, sink: Sink, tag: object) -> None:
        """Puts the command into the next entry. `sink.deliver(tag, value)` is called once."""
        if not self.consensus.leads or self.stopped or self._stopping:
            sink.deliver(tag, not_leading())
            return
        self.proposals.add((command, sink, tag))
        self._schedule()

    def propose_with_next(self, command: object, sink: Sink, tag: object) -> None:
        """Proposes a command, but waits briefly to share the entry of the next `propose`."""
        is_entry_due = self.proposals.has_waiting() and not self.proposals.are_lingering()
        if is_entry_due or not self.consensus.leads or self.stopped or self._stopping:
            self.propose(command, sink, tag)
            return
        self.proposals.add_lingering((command, sink, tag))

    def is_settled(self) -> bool:
        """Returns whether everything that was proposed has been applied."""
        if self.proposals.has_waiting():
            return False
        return self.raft.applied_index == self._journal.last_index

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
        """Transfers leadership to `target`, or to the fittest member if it is empty.

        Calls `done` with None on success, and with a `Refusal` otherwise.
        """
        leading = self.consensus.leading
        if leading is None or not self.raft.is_leader or self.stopped:
            done(not_leading())
            return
        transfer = self.consensus.transfer
        now = self._loop.time()
        refusal = transfer.refusal_of_unfit(target, leading, now)
        if refusal is not None:
            done(refusal)
            return
        transfer.begin(target, leading, now, done)
        self.wake()

    def reconsider_leading(self) -> None:
        """Starts a transfer if this node leads and another member is fitter.

        Each whole round does that too, but commands that arrive before it would not be held.
        """
        if self.consensus.leading is not None and not self.stopped:
            self.consensus.succession.turn(self.consensus.leading, self._loop.time())
            self.wake()

    def change_members(self, change: AddMember | RemoveMember) -> MemberChange | Refusal:
        """Starts adding or removing a member, or reports the progress of that change."""
        leading = self.consensus.leading
        if leading is None or not self.raft.is_leader or self.stopped:
            return not_leading()
        self.wake()
        return self.consensus.changes.take(change, leading, self._loop.time())

    def wake(self) -> None:
        """Schedules a whole round, after the messages that have already arrived on the sockets."""
        self._short_rounds.interrupt()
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
        return (
            self._journal.pending_size
            + self.proposals.unapplied_bytes
            + self.applier.unwritten_size
        )

    async def stop(self) -> None:
        """Refuses new proposals, flushes earlier ones, writes the state and stops the executors.

        After a failed read, only the log is flushed. After any other failure, nothing is written.
        """
        self._stopping = True
        deadline = self._loop.time() + STOP_SECS
        try:
            # Apply the committed entries (`raft.behind` means that some are left). This needs whole
            # rounds on a follower, and each round applies only a part.
            while self.raft.behind and not self.stopped and self._loop.time() < deadline:
                self._short_rounds.interrupt()
                self._round()
                if self.raft.behind:
                    await asyncio.sleep(0.001)
            # Wait until all proposals are flushed and applied. A node without other members waits
            # only for its own disk, and ignores the deadline.
            while self.failure is None and (self.proposals.has_unanswered() or self._journal.dirty):
                if self.raft.others and self._loop.time() >= deadline:
                    break
                self._log_writer.hurry()
                await asyncio.sleep(0.001)
            self.proposals.answer_unknown("the node is stopping; the outcome is unknown")
            self.proposals.refuse_waiting(not_leading())
            self.stopped = True
            self.leadership.end()
            if isinstance(self.failure, Unreadable):
                await self._log_writer.finish()
            await self._log_writer.settle()
            if self._state_writer.write is not None:
                await asyncio.wait([self._state_writer.write])
            if self.failure is None:
                await self._state_writer.finish()
        finally:
            self.stopped = True
            self._timer.stop()
            # This must also run on cancellation: a database must not be closed during a write.
            self._log_writer.close()
            self._state_writer.close()

    @property
    def has_kept_log(self) -> bool:
        """Whether `stop` has left the whole log on disk."""
        is_writable = self.failure is None or isinstance(self.failure, Unreadable)
        return is_writable and self._log_writer.is_finished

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
                        self._short_rounds.interrupt()
            if self._short_rounds.are_allowed():
                self._short_round()
            else:
                self._whole_round()
        except BaseException as error:  # noqa: BLE001  # a bug or a damaged disk: the node stops
            self.fail(error)

    def _whole_round(self) -> None:
        """Runs steps 2 to 7 of the list in the module's docstring.

        Leadership is checked again after step 6. An entry that is applied there can make this node
        ready to lead, or can remove this node from the cluster.
        """
        consensus = self.consensus
        self._short_rounds.begin_whole_round()
        # Step 2: advance the clock and run the timers.
        self.clock.advance()
        consensus.turn()
        log_secs = self._log_writer.overdue_secs()
        state_secs = self._backpressure.held_up_secs(is_stopping=self._stopping)
        consensus.step_down_if_stuck(max(log_secs, state_secs))
        self.leadership.update()
        # Steps 3 to 5: send new entries to the network, and then to the disk.
        self.proposals.pack(is_stopping=self._stopping)
        consensus.send()
        consensus.release()  # sends the votes and acknowledgements whose data is now on disk
        consensus.outbox.flush()  # before the log's thread competes for the interpreter lock
        self._log_writer.begin()
        # Step 6: commit and apply earlier entries.
        is_waiting = self._backpressure.must_wait(is_stopping=self._stopping)
        if is_waiting:
            # Nothing is applied in this round, but the journal's cache must still be trimmed.
            self._journal.forget_applied(self.raft.applied_index)
        else:
            self.raft.doTick(0)  # PySyncObj's method that commits and applies entries
        consensus.applied()
        self._update_clock()
        self.leadership.update()
        # Step 7: write and send the effects of step 6, and schedule the next round.
        self._log_writer.begin()
        consensus.release()
        consensus.outbox.flush()
        self._state_writer.begin()
        self._short_rounds.end_whole_round(has_leader=bool(self.leadership.leader))
        self._timer.fire_by(consensus.due())
        if self.raft.behind and not is_waiting:
            self.wake()

    def _short_round(self) -> None:
        """Processes entries and reads, and leaves everything else to the next whole round."""
        consensus = self.consensus
        self._short_rounds.begin_short_round()
        leading = consensus.leading
        if leading is None:
            # This node is a follower, so it only acknowledges and flushes.
            consensus.release()
            consensus.outbox.flush()
            self._log_writer.begin()
            return
        if self.proposals.may_pack():
            self.clock.advance()
            self.proposals.pack(is_stopping=self._stopping)
            self._short_rounds.send_entries(leading)
        if leading.has_new_reads:
            self._short_rounds.confirm_reads(leading)
        consensus.outbox.flush()
        self._log_writer.begin()
        if leading.may_advance() and not self._backpressure.must_wait(is_stopping=self._stopping):
            self.raft.doTick(0)
            if self.applier.wants_write:
                self._state_writer.begin()
            if self.raft.behind or self.proposals.may_pack():
                self._schedule()
        leading.answer_reads(self._loop.time())

    def _flushed(self) -> None:
        """Runs a round as soon as a flush ends, to send the answers that waited for the disk."""
        if not self._round_scheduled and not self.stopped:
            self._round()

    def _on_timer(self) -> None:
        """Schedules a whole round for after the loop has read its sockets.

        Otherwise a node that was suspended would start an election before it reads the leader's
        heartbeats (rule A5). libuv runs timers before it reads sockets, and the nested `call_soon`
        delays the round until after the read.
        """
        self._short_rounds.interrupt()
        self._loop.call_soon(self._loop.call_soon, self.wake)

    def _update_clock(self) -> None:
        """Tells the clock the last applied timestamp, and whether wall time may move backwards."""
        machine = self.applier.machine
        self.clock.may_go_back = machine.runs(WALL_GOES_BACK)
        self.clock.applied(machine.elapsed_ms)

    # --- failure ----------------------------------------------------------------------------------

    def fail(self, error: BaseException) -> None:
        """Stops the driver after a failed write, damaged data or a bug (rule L2).

        Waiting messages are not sent. Commands that are in the log get an unknown outcome, and the
        other commands are refused.
        """
        if self.failure is not None:
            return
        self.stopped = True
        self.failure = error
        try:
            self.proposals.fail()
            self.leadership.end()
        finally:
            self._on_failure(error)
