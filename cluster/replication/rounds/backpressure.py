"""Pauses the applying of log entries while the disk cannot keep up with the resulting changes.

Applying entries changes the *state*. The changes stay in memory until `StateWriter` writes them.
"""

import asyncio

from cluster.replication.raft.consensus import Consensus
from cluster.replication.rounds.leadership import Leadership
from cluster.replication.state.applier import Applier
from cluster.replication.state.state_writer import StateWriter
from taskq.limits import MIB

# To save memory, a follower may pause applying entries while its state is being written. It resumes
# when it is this far behind the leader, because it must stay able to take over quickly.
LAG_MS_MAX = 3_000
# With this many bytes of unwritten state, a follower pauses even beyond `LAG_MS_MAX`. With twice as
# many bytes, a leader pauses too.
UNWRITTEN_SIZE_MAX = 48 * MIB
# A state write that takes longer than this is reported, and a leader that waits for it steps down.
# This is well above the election timeout, because a new leader's disk may be just as slow.
STATE_STUCK_SECS = 10.0


class StateBackpressure:
    """Tells the driver when to wait for a write of the state. A stopping node never waits."""

    def __init__(
        self,
        consensus: Consensus,
        applier: Applier,
        state_writer: StateWriter,
        leadership: Leadership,
    ) -> None:
        self._consensus = consensus
        self._raft = consensus.raft
        self._applier = applier
        self._state_writer = state_writer
        self._leadership = leadership
        self._loop = asyncio.get_running_loop()
        # When this leader began to wait for a write of its state.
        self._waited_from: float | None = None

    def must_wait(self, *, is_stopping: bool) -> bool:
        """Returns whether to stop applying entries until the current state write has finished.

        This keeps a slow disk from filling the memory with unwritten changes. The entries stay in
        the log meanwhile. The limit is higher if this node leads or there is no leader, because
        waiting then also delays clients.
        """
        # `is_full` means that enough changes have accumulated for the next write.
        if self._state_writer.write is None or not self._applier.is_full or is_stopping:
            return False
        if self._leadership.leader in ("", self._raft.node_id):  # "" means that there is no leader
            return self._applier.unwritten_size >= 2 * UNWRITTEN_SIZE_MAX
        if self._applier.unwritten_size >= UNWRITTEN_SIZE_MAX:
            return True
        # A follower waits only while it is not too far behind the leader's latest timestamp.
        lag_ms = self._consensus.following.heard.elapsed_ms - self._applier.machine.elapsed_ms
        return lag_ms < LAG_MS_MAX

    def held_up_secs(self, *, is_stopping: bool) -> float:
        """Returns how long slow state writes have kept this leader from catching up with its log.

        Returns 0 until that time exceeds `STATE_STUCK_SECS`.
        """
        is_waiting = self.must_wait(is_stopping=is_stopping)
        # The time counts from the first wait until this node catches up or stops leading. `behind`
        # means that committed entries have yet to be applied.
        if not self._consensus.leads or not (is_waiting or self._raft.behind):
            self._waited_from = None
        elif is_waiting and self._waited_from is None:
            self._waited_from = self._loop.time()
        if self._waited_from is None:
            return 0.0
        secs = self._loop.time() - self._waited_from
        return secs if secs > STATE_STUCK_SECS else 0.0
