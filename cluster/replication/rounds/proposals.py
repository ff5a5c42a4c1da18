"""Packs proposed commands into Raft log entries, and answers each command exactly once.

A *proposal* is a command, a sink that receives its result, and a tag that identifies it to that
sink. It first waits in a queue, then joins a log entry, and is answered when that entry is applied.

The driver (`driver.py`) packs the queue during its rounds.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from cluster.replication.log.log_writer import LogWriter
from cluster.replication.raft.clock import ClusterClock
from cluster.replication.raft.consensus import Consensus
from cluster.replication.rounds.submit_queue import SubmitQueue
from cluster.replication.state.applier import Applier
from cluster.replication.state.packing import Overtaking, Proposal, count_for_round, pack
from cluster.replication.state.state_writer import StateWriter
from cluster.sinks import Sink
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import SIZE_PER_WEIGHT
from taskq.machine.machine import Applied

# How long `add_lingering` holds commands back while they wait for one from `add`.
LINGER_SECS = 0.003
# Commits count as quick up to this duration. While they are quick, new commands wait for a *shared*
# entry to be applied, so that they can share the next entry.
QUICK_COMMIT_SECS = 0.005
# A small entry with at least this many commands counts as shared by several callers.
SHARED_ENTRY_COUNT_MIN = 3
# Entries count as small up to this many bytes, which is one disk page.
SMALL_SIZE = 4_096
NOT_LEADER_RETRY_MS = 200


def not_leading() -> Refusal:
    """Returns the refusal for a request that only the leader can carry out."""
    return refuse(ErrorCode.NO_LEADER, "this node is not the leader", NOT_LEADER_RETRY_MS)


class Proposals:
    """The commands that this node has accepted, but has not answered yet.

    - `schedule_round`: asks the driver for another round.
    """

    # Commands that are not in the log yet. If this node stops leading, they were certainly not
    # carried out, so they can be sent to another leader.
    _waiting: list[Proposal]
    # Commands that are in the log but not applied, by entry index. If this node stops leading,
    # their outcome is unknown, because another leader may still commit them.
    _unapplied: dict[int, list[Proposal]]

    # This timer runs while only commands from `add_lingering` are waiting.
    _linger_timer: asyncio.TimerHandle | None
    # The index of the shared entry for which new commands wait, or 0. See `may_pack`.
    _shared_entry_index: int
    # How long the last entry took from being proposed to being applied.
    _commit_secs: float
    # Defers large commands while submits of single tasks arrive, so that those submits stay fast.
    _overtaking: Overtaking
    # Under overload, submits wait here before they join `_waiting`.
    _submits: SubmitQueue

    def __init__(
        self,
        consensus: Consensus,
        applier: Applier,
        clock: ClusterClock,
        log_writer: LogWriter,
        state_writer: StateWriter,
        schedule_round: Callable[[], None],
    ) -> None:
        self._consensus = consensus
        self._raft = consensus.raft
        self._applier = applier
        self._clock = clock
        self._journal = self._raft.journal
        self._log_writer = log_writer
        self._state_writer = state_writer
        self._schedule_round = schedule_round
        self._loop = asyncio.get_running_loop()
        # Called with the commands that are about to be packed. It may propose more to join them.
        self.on_packing: Callable[[list[Any]], None] = lambda commands: None
        self._waiting = []
        self._unapplied = {}
        self._linger_timer = None
        self._shared_entry_index = 0
        self._commit_secs = 0.0
        self._overtaking = Overtaking()
        self._submits = SubmitQueue(self._backlog_weight, self._take_submits)
        self.unapplied_bytes = 0  # bytes that this node has proposed but not applied yet
        self.unchecked_bytes = 0  # bytes proposed since the free disk space was last checked

    def add(self, proposal: Proposal) -> None:
        """Queues a proposal. The caller must schedule a round."""
        if not self._submits.offer(proposal):
            return
        self._waiting.append(proposal)
        if self._linger_timer is not None:
            self._linger_timer.cancel()
            self._linger_timer = None

    def add_lingering(self, proposal: Proposal) -> None:
        """Queues a proposal, and lets it wait up to `LINGER_SECS` for one from `add`."""
        if not self._submits.offer(proposal):
            return
        self._waiting.append(proposal)
        if self._linger_timer is None:
            self._linger_timer = self._loop.call_later(LINGER_SECS, self._linger_expired)

    def _backlog_weight(self) -> int:
        counters = self._applier.machine.state.counters
        due_size = counters.waiting_size - counters.delayed_size
        return counters.by_state.ready + due_size // SIZE_PER_WEIGHT

    def _take_submits(self) -> None:
        """Queues the submits whose turn has come."""
        taken = self._submits.take()
        if taken:
            self._waiting += taken
            self._schedule_round()

    def _linger_expired(self) -> None:
        self._linger_timer = None
        self._schedule_round()

    def has_waiting(self) -> bool:
        """Returns whether any command is not in the log yet."""
        return bool(self._waiting or self._submits.waiting)

    def are_lingering(self) -> bool:
        """Returns whether the queued commands are waiting for one from `add`."""
        return self._linger_timer is not None

    def has_unanswered(self) -> bool:
        """Returns whether any command is waiting, or is in the log but not applied."""
        return self.has_waiting() or bool(self._unapplied)

    def unanswered(self) -> list[tuple[Any, Sink]]:
        """Returns the command and the sink of each unanswered proposal, oldest first."""
        batches = [*self._unapplied.values(), self._waiting, list(self._submits.waiting)]
        return [(command, sink) for batch in batches for command, sink, _tag in batch]

    def may_pack(self) -> bool:
        """Returns whether a short round should pack the waiting commands now.

        The fixed cost of a small entry exceeds the cost of its commands. So while an entry from
        several callers is in progress, new commands are collected to share the next entry.
        """
        if not self._waiting or self._linger_timer is not None or self._log_writer.busy:
            return False
        # An entry leaves `_unapplied` when it is applied.
        return self._shared_entry_index not in self._unapplied

    def pack(self, *, is_stopping: bool) -> None:
        """Packs the waiting commands into as few entries as the limits allow (group commit).

        Nothing is packed during a flush, because the new entry could not be written yet anyway.
        A node that is stopping defers no command to a later round.
        """
        if is_stopping or not self._consensus.leads:
            self._waiting += self._submits.take(everything=True)
        if not self._waiting or self._log_writer.busy:
            return
        if not self._consensus.leads:
            self.refuse_waiting(not_leading())
            return
        # This node is elected, but `is_leader` becomes true only once it is ready for commands.
        # `holding` is true during a leadership transfer.
        if not self._raft.is_leader or self._consensus.transfer.holding:
            return
        deferred: list[Proposal] = []
        if not is_stopping:
            # A state write competes for the GIL at its start, so `split` then defers more commands.
            is_writing = self._state_writer.has_just_begun()
            self._waiting, deferred = self._overtaking.split(
                self._waiting, self._unapplied, is_writing
            )
            if not self._waiting:
                self._waiting = deferred
                return
            # Pack only about one full entry per round, so that heartbeats can go out in between.
            count = count_for_round(self._waiting)
            if count < len(self._waiting):
                deferred = self._waiting[count:] + deferred
                self._waiting = self._waiting[:count]
                self._schedule_round()
            self.on_packing([command for command, _sink, _tag in self._waiting])
        elapsed = self._clock.elapsed_ms
        wall = self._clock.wall_ms
        parts = pack(elapsed, wall, self._waiting, self._applier.machine.level)
        self._waiting = deferred
        for part, entry in parts:
            self._append(part, entry)

    def _append(self, batch: list[Proposal], entry: bytes) -> None:
        """Appends an entry to the journal. Its commands are answered when it is applied."""
        index = self._journal.last_index + 1
        self._unapplied[index] = batch
        size = len(entry)
        self.unchecked_bytes += size
        self.unapplied_bytes += size
        proposed_at = self._loop.time()
        is_shared = len(batch) >= SHARED_ENTRY_COUNT_MIN and size <= SMALL_SIZE
        if is_shared and self._commit_secs <= QUICK_COMMIT_SECS:
            self._shared_entry_index = index
        else:
            self._shared_entry_index = 0

        def done(result: Applied, applied: bool) -> None:
            assert applied, "a leader's own entry was replaced"
            del self._unapplied[index]
            applied_at = self._loop.time()
            self._commit_secs = applied_at - proposed_at
            self.unapplied_bytes -= size
            leased_count = self._applier.machine.state.counters.by_state.leased
            self._submits.note_commit(proposed_at, applied_at, leased_count)
            self._submits.end(batch)
            reply = self._applier.machine.small_reply
            answered_count = 0
            try:
                for (_, sink, tag), value in zip(batch, result.results, strict=True):
                    answer = reply(value)  # reads the disk, which may fail
                    answered_count += 1
                    sink.deliver(tag, answer)
            except BaseException:
                # `fail` reports an unknown outcome for the commands that are still unanswered.
                self._unapplied[index] = batch[answered_count:]
                raise
            if self._submits.waiting:
                self._take_submits()
            if self._overtaking.holds:
                # `pack` has deferred large commands. Pack them in a new round, which runs after
                # the answers above have been sent.
                self._schedule_round()

        self._raft.propose(entry, done)

    def refuse_waiting(self, refusal: Refusal) -> None:
        """Refuses every command that is not in the log yet."""
        waiting = self._waiting + self._submits.take(everything=True)
        self._waiting = []
        self._submits.end(waiting)
        _refuse_all(waiting, refusal)

    def answer_unknown(self, text: str) -> None:
        """Reports an unknown outcome for every command that is in the log but not applied."""
        unknown = Refusal(ErrorCode.NO_LEADER.value, text, 0, unknown=True)
        self._raft.forget_proposals()
        self.unapplied_bytes = 0
        proposed = self._unapplied
        self._unapplied = {}
        for batch in proposed.values():
            self._submits.end(batch)
            _refuse_all(batch, unknown)

    def fail(self) -> None:
        """Answers all commands after a failure. Those in the log get an unknown outcome."""
        unknown = Refusal(
            ErrorCode.UNAVAILABLE.value,
            "the node's disk failed; the outcome is unknown",
            0,
            unknown=True,
        )
        for batch in self._unapplied.values():
            _refuse_all(batch, unknown)
        self._unapplied.clear()
        text = "the node's disk failed; nothing was changed"
        self.refuse_waiting(refuse(ErrorCode.UNAVAILABLE, text, NOT_LEADER_RETRY_MS))


def _refuse_all(batch: list[Proposal], refusal: Refusal) -> None:
    for _, sink, tag in batch:
        sink.deliver(tag, refusal)
