"""The driver: it gives Raft its inputs, and carries out what Raft decides.

`Consensus` and `Raft` have no timer, thread or socket, and do nothing until they are called. The
driver collects what happens (messages of other members, commands of clients, a flush that returns,
a timer), and handles all of it together in a *round*: one callback on the event loop, which never
waits. An event only schedules a round. So whatever arrives before that round shares its entries,
its sync and its messages, and more load makes batches larger, not latency longer.

A *whole* round has these steps, in this order:

1. Read the messages of the other members. They come before the timers, so that a node which was
   busy does not take a heartbeat that waits in its inbox for silence (A5).
2. Advance the clock and run the timers: heartbeats, elections, and a leader's check that it still
   reaches a majority. This may change who leads, which must be known before the next step.
3. Pack the waiting commands into entries, and append them to the journal in memory (group commit).
4. Send the entries to the other members. A leader may do so before they are on its own disk (Raft
   dissertation, 10.2.1), because it counts itself for a majority only up to what it has flushed.
5. Begin to flush the journal: one synced batch, in the log's thread. The messages are written
   first, since that thread competes for the interpreter lock. Now all disks sync at the same time.
6. Commit what a majority has on disk, apply it, and answer the clients. These are entries of
   earlier rounds, so the state machine works while the disks are busy with the new ones. A round
   applies entries for about 2 ms, and leaves the rest to the next.
7. Flush and send what step 6 has caused, begin a write of the state if one is due, set the timer.

When the flush returns, another round begins. It sends the votes and acknowledgements that waited
for the disk: nothing is said before the flush that it depends on (A2). With `durability: interval`
entries count as flushed at once. Term, vote and truncation are always waited for.

A small entry costs less than the timers, members and leadership that a whole round looks at. So
while a group is *steady* (it has a leader, its members are settled and up to date, and only
entries, heartbeats and their answers pass), rounds are *short*:

- A follower only flushes and acknowledges, so its answer does not wait for the state machine. It
  applies the entries together, in its next whole round.
- A leader does steps 3 to 6. It sends the first entry after a whole round to all members, and
  further small ones only to the fastest majority. The same goes for heartbeats that confirm reads.

A short round only postpones work. Any other event makes the next round a whole one (`wake`), and so
does a timer, `SHORT_ROUNDS_SECS` after the first short round. That round sends the other members
what they lack, so a member of the fastest majority that stops delays a commit by at most that time.

Everything here runs on the event loop, except `LogStore.write` and `StateStore.write`, which have a
thread each. After a failed write nobody knows what is on the disk, so the driver stops for good
(L2). It answers "unknown" to everything that it had appended, and the node builds a new driver.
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

# The longest time between two rounds, so that cluster time follows the clock (A5). Seconds.
WAKE_SECS = 0.25
# After a short round a whole one follows within this time. Seconds.
SHORT_ROUNDS_SECS = 0.05
# How long a command of `propose_with_next` waits for another one. Seconds.
LINGER_SECS = 0.003
# While entries are committed within this time, a crowd of callers has one under way. Seconds.
QUICK_COMMIT_SECS = 0.005
# So many commands in a small entry come from such a crowd.
CROWD_COUNT = 3
# How far a follower falls behind to wait for its state. It has to catch up before it can lead.
# At full load on shared cores, a follower is at times two seconds behind anyway.
LAG_MS_MAX = 3_000
# With so many bytes unwritten it waits however far behind it is, as one that returns may be. With
# twice as many, every node waits.
UNWRITTEN_SIZE_MAX = 48 * MIB
# A write of the log takes milliseconds, on a busy disk a second. Longer ones are reported. Seconds.
LOG_STUCK_SECS = 3.0
# The same for the state. A leader that has waited for it so long lets another member lead. The
# others may have disks that are just as slow, so this is well above the election time-out. Seconds.
STATE_STUCK_SECS = 10.0
# Bytes of entries that one page of a disk takes.
SMALL_SIZE = 4_096
# A clean stop waits this long for the other members to acknowledge the last proposals. Seconds.
STOP_SECS = 2.0
NOT_LEADER_RETRY_MS = 200


class Driver:
    """Drives one node's Raft, from `start` until `stop` or a failure.

    `sync_interval_secs`: 0 for durability `fsync`, else how long an acknowledged entry may wait for
    the disk.
    `on_leadership(leads)`: this node may propose from now on, or not any more.
    `on_leader(node_id)`: the node that may propose has changed; empty if none is known.
    `log_thread`, `state_thread`: each runs one write at a time. `stop` ends them.

    A command is in one of two places, and that decides what its client is told if this node stops
    leading or fails:

    - `_proposals` are not in the log yet. They were certainly not carried out, so they can be sent
      to another leader.
    - `_proposed` are in the log, by the index of their entry, until that is applied. Another leader
      may still commit them, so their outcome is unknown.

    A proposal normally waits only for the flush that is under way. Three things hold it longer, so
    that there are fewer entries or single submits are quicker:

    - `_lingering` is a timer that is set while only a command of `propose_with_next` waits. The
      next proposal ends it.
    - `_crowd_index` is the last entry, if it is small and several callers share it; else 0. Short
      rounds pack nothing until it is applied. It is set only if `_commit_secs`, the time that the
      last entry took from its proposal to its answers, is short.
    - `_overtaking` keeps large commands back while single submits come.

    These decide what kind of round comes next, and every whole round sets them anew:

    - `_is_steady`: whether the group was steady after the last whole round, and nothing unusual has
      happened since. Only then may a round be short.
    - `_roster_number`: the set of members at that time. An append can bring another set, and looks
      like any other, so the number is compared.
    - `_is_whole_round_armed`: whether a short round has set the timer for the next whole one.
    - `_has_sent_to_all`, `_has_asked_all`: whether a short round has sent an entry, or the
      heartbeat of a read, to all members. Their answers show which of them are fastest.

    Raft knows of an election at once, but a leader takes commands only when the first entry of its
    term is applied (A6). So the driver keeps what it has told the rest of the node:

    - `_leading_term`: the term in which this node takes commands; 0 while it takes none.
    - `leader`: the node that takes commands; empty if none is known.
    - `_confirmed_term`: the newest term in which this node, as a follower, has seen an entry of
      that term committed. It saves reading the log again in each round.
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
        # Gets the commands of the next entries. What it proposes goes into them, too.
        self.on_packing: Callable[[list[Any]], None] = lambda commands: None
        self._inbox: list[tuple[str, bytes | memoryview]] = []  # (sender, message)
        self._proposals: list[Proposal] = []
        self._proposed: dict[int, list[Proposal]] = {}
        self._lingering: asyncio.TimerHandle | None = None
        self._crowd_index = 0
        self._commit_secs = 0.0
        self._overtaking = Overtaking()
        self._waited_from: float | None = None  # since when this leader is held up by its state
        self._is_steady = False
        self._roster_number = 0
        self._is_whole_round_armed = False
        self._has_sent_to_all = False
        self._has_asked_all = False
        self._round_scheduled = False  # whether the loop is about to call `_round`
        self.round_count = 0  # shows the probes that the driver runs
        self._timer: asyncio.TimerHandle | None = None  # for the next whole round
        self._timer_at = 0.0  # when it rings, in loop time
        self._leading_term = 0
        self.leader = ""
        self._confirmed_term = 0
        self._stopping = False  # `stop` has begun: rounds go on, but new proposals are refused
        self.stopped = False  # no round runs any more
        self.failure: BaseException | None = None  # why, if it was not a clean stop
        self._unapplied_bytes = 0  # of own entries that are not applied yet
        self.unlooked_bytes = 0  # of entries since the free disk space was last read

    # --- interface --------------------------------------------------------------------------------

    def start(self) -> None:
        """A group of one leads as soon as its no-op is on disk; a larger one elects."""
        self._arm(0.0)
        self.wake()

    def receive(self, peer_id: str, message: bytes | memoryview) -> None:
        """Takes a message of another member for the next round. While the node stops, only a leader
        still needs them: it waits for acknowledgements."""
        if not self.stopped and (self.consensus.leads or not self._stopping):
            self._inbox.append((peer_id, message))
            self._schedule()

    def receive_part(self, peer_id: str) -> None:
        """Notes that a part of a member's next message has arrived. That changes only timers, so
        it needs no round."""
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
        """As `propose`, but the command waits a moment for another one to share its entry."""
        if self._proposals or not self.consensus.leads or self.stopped or self._stopping:
            self.propose(command, sink, tag)
            return
        self._proposals.append((command, sink, tag))
        if self._lingering is None:
            self._lingering = self._loop.call_later(LINGER_SECS, self._end_lingering)

    def _end_lingering(self) -> None:
        if self._lingering is not None:
            self._lingering.cancel()
            self._lingering = None
        self._schedule()

    def is_settled(self) -> bool:
        """Whether everything that was proposed has been applied."""
        return not self._proposals and self.raft.applied_index == self._journal.last_index

    def read(self, reader: Callable[[bool], None]) -> None:
        """Calls `reader(True)` when the state includes everything that was acknowledged before now
        (A6), or `reader(False)` if this node does not lead."""
        if self.stopped:
            reader(False)
            return
        self.consensus.read(reader)
        self._schedule()

    def transfer(self, target: str, done: Done) -> None:
        """A7: hands leadership to `target`; empty: to the member with most of the log. Calls
        `done(None)`, or `done(refusal)` with the reason."""
        leading = self.consensus.leading
        if leading is None or not self.raft.is_leader or self.stopped:
            done(self._not_leading())
            return
        self.consensus.transfer.begin(target, leading, self._loop.time(), done)
        self.wake()

    def change_members(self, change: AddMember | RemoveMember) -> MemberChange | Refusal:
        """A10: begins to add or remove a member, or tells how far that is."""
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
        """For log and state: whether a write is under way, how many have ended."""
        log, state = self._log_writer, self._state_writer
        return (log.writing, log.written_count), (state.write is not None, state.written_count)

    @property
    def is_disk_stuck(self) -> bool:
        """Whether a write of the log or the state takes so long that operators should know."""
        log_secs, state_secs = self._log_writer.stuck_secs(), self._state_writer.stuck_secs()
        return log_secs > LOG_STUCK_SECS or state_secs > STATE_STUCK_SECS

    @property
    def owed_bytes(self) -> int:
        """About how many bytes log and state still have to write."""
        return self._journal.pending_size + self._unapplied_bytes + self.applier.unwritten_size

    async def stop(self) -> None:
        """Refuses new proposals, flushes the earlier ones, writes the state and ends the executors.
        After a failed write it writes nothing."""
        self._stopping = True
        until = self._loop.time() + STOP_SECS
        try:
            # A follower applies entries only in whole rounds, and in each for a bounded time.
            while self.raft.behind and not self.stopped and self._loop.time() < until:
                self._is_steady = False
                self._round()
                if self.raft.behind:
                    await asyncio.sleep(0.001)
            while self.failure is None and (
                self._proposals or self._proposed or self._journal.dirty
            ):
                if self.raft.others and self._loop.time() >= until:
                    break
                self._log_writer.hurry()
                await asyncio.sleep(0.001)
            self._answer_all("the node is stopping; the outcome is unknown")
            waiting, self._proposals = self._proposals, []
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
            # Also if this was cancelled: a database must not be closed while it is written to.
            self._log_writer.close()
            self._state_writer.close()

    # --- rounds -----------------------------------------------------------------------------------

    def _round(self) -> None:
        """Reads the inbox (step 1), which may show that the round has to be a whole one."""
        self._round_scheduled = False
        self.round_count += 1
        if self.stopped:
            return
        try:
            if self._inbox:
                inbox, self._inbox = self._inbox, []
                for peer_id, message in inbox:
                    if not self.consensus.receive(peer_id, message):
                        self._is_steady = False
            if self._may_be_short():
                self._short_round()
            else:
                self._whole_round()
        except BaseException as error:  # noqa: BLE001  # a bug or a damaged disk: the node stops
            self.fail(error)

    def _may_be_short(self) -> bool:
        if not self._is_steady or self.raft.roster.number != self._roster_number:
            return False
        # After a row of entries, a follower applies them as soon as it hears of their commit.
        return self._is_whole_round_armed or self._journal.dirty or not self.raft.behind

    def _whole_round(self) -> None:
        """Steps 2 to 7. Applying an entry can make this node a ready leader, or remove it, so
        leadership is looked at before the commands are packed, and again after step 6."""
        consensus = self.consensus
        self._is_steady = True  # unless `wake` is called meanwhile
        self._is_whole_round_armed = self._has_sent_to_all = self._has_asked_all = False
        # 2: time.
        self.clock.advance()
        consensus.turn()
        consensus.judge_disk(max(self._log_writer.overdue_secs(), self._held_up_secs()))
        self._notice_leadership()
        # 3 to 5: new entries go to the network, and then to the disk.
        self._pack()
        consensus.send()
        consensus.release()
        consensus.outbox.flush()  # before the disk's thread wants the interpreter
        self._log_writer.begin()
        # 6: earlier entries are committed and applied.
        is_waiting = self._waits_for_state()
        if is_waiting:
            self._journal.forget_applied(self.raft.applied_index)
        else:
            self.raft.doTick(0)
        consensus.applied()
        self._tell_clock()
        self._notice_leadership()
        # 7: what that has caused, and the next round.
        self._log_writer.begin()
        consensus.release()
        consensus.outbox.flush()
        self._state_writer.begin()
        self._roster_number = self.raft.roster.number
        self._is_steady = self._is_steady and bool(self.leader) and consensus.is_steady()
        self._arm(consensus.due())
        if self.raft.behind and not is_waiting:
            self.wake()

    def _waits_for_state(self) -> bool:
        """Whether to apply nothing now: the overlay is full before its last layer is written. The
        entries stay in the log meanwhile. Unless another node serves, clients wait too, so that
        is the last resort: it keeps a slow disk from filling the memory."""
        if self._state_writer.write is None or not self.applier.is_full or self._stopping:
            return False
        if self.leader in ("", self.raft.node_id):
            return self.applier.unwritten_size >= 2 * UNWRITTEN_SIZE_MAX
        if self.applier.unwritten_size >= UNWRITTEN_SIZE_MAX:
            return True
        lag_ms = self.consensus.following.heard.elapsed_ms - self.applier.machine.elapsed_ms
        return lag_ms < LAG_MS_MAX

    def _held_up_secs(self) -> float:
        """How long this leader has not caught up since it began to wait for its state, if that is
        too long; else 0."""
        is_waiting = self._waits_for_state()
        if not self.consensus.leads or not (is_waiting or self.raft.behind):
            self._waited_from = None
        elif is_waiting and self._waited_from is None:
            self._waited_from = self._loop.time()
        secs = 0.0 if self._waited_from is None else self._loop.time() - self._waited_from
        return secs if secs > STATE_STUCK_SECS else 0.0

    def _short_round(self) -> None:
        """Moves entries and reads on, and leaves everything else to the next whole round."""
        consensus = self.consensus
        if not self._is_whole_round_armed:
            self._is_whole_round_armed = True
            self._arm(self._loop.time() + SHORT_ROUNDS_SECS)
        leading = consensus.leading
        if leading is None:
            consensus.release()
            consensus.outbox.flush()
            self._log_writer.begin()
            return
        if self._may_pack():
            self._replicate(leading)
        if leading.has_new_reads:
            self._confirm(leading)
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
        """A small entry costs all nodes more than its commands do. So behind one that several
        callers share, commands gather until it is applied, unless that takes long."""
        if not self._proposals or self._lingering is not None or self._log_writer.busy:
            return False
        return self._crowd_index not in self._proposed

    def _replicate(self, leading: Leading) -> None:
        """A small entry costs a member little more than the sync. So in a row of them, members that
        no majority needs get them together, in the next whole round. The first of a row goes to
        all, and shows which members are fastest."""
        self.clock.advance()
        self._pack()
        if self._has_sent_to_all and self._journal.pending_size <= SMALL_SIZE:
            leading.send_to_majority()
        else:
            self._has_sent_to_all = True
            leading.send_appends()

    def _confirm(self, leading: Leading) -> None:
        """In a row of reads, too, only the first asks all members."""
        if self._has_asked_all:
            leading.beat_majority()
        else:
            self._has_asked_all = True
            leading.beat(self._loop.time())

    def _pack(self) -> None:
        """Group commit: packs the waiting commands into as few entries as the limits allow. During
        a flush commands wait here, because an entry would only wait in the journal."""
        if not self._proposals or self._log_writer.busy:
            return
        if not self.consensus.leads:
            waiting, self._proposals = self._proposals, []
            self._answer(waiting, self._not_leading())
            return
        if not self.raft.is_leader or self.consensus.transfer.holding:
            return  # they wait for the no-op (A6), or for the next leader (A7)
        later: list[Proposal] = []
        if not self._stopping:
            is_writing = self._state_writer.has_just_begun()
            self._proposals, later = self._overtaking.split(
                self._proposals, self._proposed, is_writing
            )
            if not self._proposals:
                self._proposals = later
                return
            count = count_for_round(self._proposals)
            if count < len(self._proposals):
                later = self._proposals[count:] + later
                self._proposals = self._proposals[:count]
                self._schedule()
            self.on_packing([proposal[0] for proposal in self._proposals])
        elapsed, wall = self.clock.elapsed_ms, self.clock.wall_ms
        parts = pack(elapsed, wall, self._proposals, self.applier.machine.level)
        self._proposals = later
        for part, entry in parts:
            self._propose(part, entry)

    def _propose(self, batch: list[Proposal], entry: bytes) -> None:
        """Appends an entry to the journal. Its commands are answered when it is applied."""
        index = self._journal.last_index + 1
        self._proposed[index] = batch
        size = len(entry)
        self.unlooked_bytes += size
        self._unapplied_bytes += size
        began = self._loop.time()
        is_crowd = len(batch) >= CROWD_COUNT and size <= SMALL_SIZE
        self._crowd_index = index if is_crowd and self._commit_secs <= QUICK_COMMIT_SECS else 0

        def done(result: Applied, applied: bool) -> None:
            assert applied, "a leader's own entry was replaced"
            del self._proposed[index]
            self._commit_secs = self._loop.time() - began
            self._unapplied_bytes -= size
            reply = self.applier.machine.small_reply
            count = 0
            try:
                for (_, sink, tag), value in zip(batch, result.results, strict=True):
                    answer = reply(value)  # reads the disk, which may fail
                    count += 1
                    sink.deliver(tag, answer)
            except BaseException:
                self._proposed[index] = batch[count:]  # `fail` answers them "unknown"
                raise
            if self._overtaking.holds:  # behind the callbacks that send those answers
                self._schedule()

        self.raft.propose(entry, done)

    @staticmethod
    def _answer(batch: list[Proposal], value: Any) -> None:
        for _, sink, tag in batch:
            sink.deliver(tag, value)

    def _flushed(self) -> None:
        """Answers wait for this round, so it runs at once, unless one is scheduled anyway."""
        if not self._round_scheduled and not self.stopped:
            self._round()

    def _arm(self, due: float) -> None:
        """Sets the timer, unless it already rings early enough."""
        due = min(due, self._loop.time() + WAKE_SECS)
        if self._timer is not None:
            if self._timer_at <= due:
                return
            self._timer.cancel()
        self._timer_at = due
        self._timer = self._loop.call_at(due, self._ring)

    def _ring(self) -> None:
        """The round must come after the messages that wait on the sockets. Otherwise a machine that
        was suspended would take its own pause for the leader's silence (A5). libuv runs timers
        before it reads sockets, and a callback of a callback afterwards."""
        self._timer = None
        self._is_steady = False
        self._loop.call_soon(self._loop.call_soon, self.wake)

    def _tell_clock(self) -> None:
        machine = self.applier.machine
        self.clock.may_go_back = machine.runs(WALL_GOES_BACK)
        self.clock.applied(machine.elapsed_ms)

    # --- leadership and failure -------------------------------------------------------------------

    def _notice_leadership(self) -> None:
        """Tells the node if it has begun or ceased to lead, or if another node takes commands.
        Terms are compared, because a node can lose and regain the lead between two looks."""
        led = self.raft.term if self.raft.is_leader else 0
        if led != self._leading_term:
            if self._leading_term:
                self._leading_term = 0
                self.clock.ends()
                self._answer_all("this node is no longer the leader; the outcome is unknown")
                self._on_leadership(False)
            if led:
                self._leading_term = led
                self.clock.goes_on(self.applier.machine.elapsed_ms, self.applier.machine.wall_ms)
                self._on_leadership(True)
                self.wake()  # for commands that waited until this node was ready
        leader = self._ready_leader()
        if leader != self.leader:
            self.leader = leader
            self._on_leader(leader)

    def _ready_leader(self) -> str:
        """The leader, if it takes commands: it is heard, and an entry of its term is committed."""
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

    def _answer_all(self, text: str) -> None:
        """Answers all proposals that the outcome is unknown."""
        unknown = Refusal(ErrorCode.NO_LEADER.value, text, 0, True)
        self.raft.forget_proposals()
        self._unapplied_bytes = 0
        proposed, self._proposed = self._proposed, {}
        for batch in proposed.values():
            self._answer(batch, unknown)

    def _not_leading(self) -> Refusal:
        return refuse(ErrorCode.NO_LEADER, "this node is not the leader", NOT_LEADER_RETRY_MS)

    def fail(self, error: BaseException) -> None:
        """L2: stops the driver after a failed write or damaged data. No waiting message goes out,
        and the outcome of all proposals is unknown."""
        if self.failure is not None:
            return
        self.stopped = True
        self.failure = error
        unknown = Refusal(
            ErrorCode.UNAVAILABLE.value, "the node's disk failed; the outcome is unknown", 0, True
        )
        try:
            for batch in self._proposed.values():
                self._answer(batch, unknown)
            self._proposed.clear()
            waiting, self._proposals = self._proposals, []
            text = "the node's disk failed; nothing was changed"
            self._answer(waiting, refuse(ErrorCode.UNAVAILABLE, text, NOT_LEADER_RETRY_MS))
            self._end_leadership()
        finally:
            self._on_failure(error)

    def _end_leadership(self) -> None:
        """Tells that this driver neither leads nor knows a leader any more."""
        self.consensus.end()
        if self._leading_term:
            self._leading_term = 0
            self._on_leadership(False)
        if self.leader:
            self.leader = ""
            self._on_leader("")
