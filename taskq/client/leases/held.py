"""Tracks the leases that a worker holds, and calculates when its next heartbeat is due.

A worker ends a lease with a report, which either states the task's outcome or gives the task back.
A lease goes through these phases:

    claimed --> OPEN <--> SENDING --> removed when the report is answered
                  |
                  +--> LOST --> removed when the run has ended

This module has no clock and does no I/O. Callers pass in times, as seconds on a monotonic clock.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto

from taskq.client.worker_session import HEARTBEAT_SECONDS
from taskq.limits import HEARTBEAT_TOKEN_COUNT_MAX
from taskq.results import ClaimedTask

# The cluster enforces a run's time limit by ending the lease, and the worker learns of that from a
# heartbeat. An extra heartbeat is sent this long after the limit, so that the limit has also passed
# on the cluster's clock.
TIMEOUT_MARGIN_SECS = 0.25
# At least this many heartbeats are sent within the length of a lease.
_HEARTBEATS_PER_LEASE = 3


class LeasePhase(Enum):
    """Whether a lease is in use, being given up, or no longer valid."""

    OPEN = auto()  # The task is running, or waiting in the worker.
    SENDING = auto()  # The report has not been answered yet.
    LOST = auto()  # The token is no longer valid.


@dataclass(slots=True)
class Holding:
    """A claimed task, and the state of its lease."""

    task: ClaimedTask
    phase: LeasePhase
    # When to ask the cluster whether the run has timed out. None if the run has no time limit.
    timeout_at: float | None
    cancel_requested: bool = False
    # Whether the report was resent. If so, the cluster may have accepted an earlier copy.
    was_repeated: bool = False
    # How long the run took, if the worker has measured it.
    run_secs: float = 0.0
    # For a workflow: whether the run has sent any request about its stored steps.
    has_asked: bool = False


class Held(dict[int, Holding]):
    """Maps tokens to the tasks that one worker holds.

    `interval_secs` is the longest time between two heartbeats.
    """

    def __init__(self, interval_secs: float, now: float) -> None:
        self.sending_count = 0  # The number of holdings in the phase SENDING.
        self._interval_secs = interval_secs
        self._limited_count = 0  # The number of holdings whose run has a time limit.
        self._heartbeat_at = now + interval_secs  # When the next regular heartbeat is due.

    def unfinished(self) -> list[Holding]:
        """Returns the holdings whose runs have not ended, even if their leases are lost."""
        return [holding for holding in self.values() if holding.phase is not LeasePhase.SENDING]

    def unfinished_count(self) -> int:
        """Returns the length of `unfinished()` without building the list."""
        return len(self) - self.sending_count

    def claimed(self, tasks: Iterable[ClaimedTask], now: float) -> list[ClaimedTask]:
        """Adds the tasks from a claim. Returns the tasks that were not already held."""
        new = [task for task in tasks if task.token not in self]
        for task in new:
            timeout_at = None
            if task.timeout_ms is not None:
                timeout_at = now + task.timeout_ms / 1000
                self._limited_count += 1
            self[task.token] = Holding(task, LeasePhase.OPEN, timeout_at)
            # A short lease may need a heartbeat earlier than planned.
            heartbeat_secs = task.lease_ms / (1000 * _HEARTBEATS_PER_LEASE)
            self._heartbeat_at = min(self._heartbeat_at, now + heartbeat_secs)
        return new

    def ended(self, token: int) -> bool:
        """Records that the worker is done with a task, and returns whether to send a report.

        If the lease is lost, the task is removed and needs no report.
        """
        holding = self.get(token)
        if holding is None or holding.phase is LeasePhase.SENDING:
            return False
        if holding.phase is LeasePhase.LOST:
            self.forget(token)
            return False
        holding.phase = LeasePhase.SENDING
        self.sending_count += 1
        return True

    def resume(self, token: int) -> Holding:
        """Reopens a lease because its report was refused and the run continues."""
        holding = self[token]
        holding.phase = LeasePhase.OPEN
        holding.was_repeated = False
        self.sending_count -= 1
        return holding

    def forget(self, token: int) -> None:
        """Removes a task, so that heartbeats no longer extend its lease."""
        holding = self.pop(token, None)
        if holding is None:
            return
        if holding.phase is LeasePhase.SENDING:
            self.sending_count -= 1
        if holding.timeout_at is not None:
            self._limited_count -= 1

    def tokens(self) -> list[int]:
        """Returns the tokens to send in a heartbeat. Lost leases are left out."""
        tokens = [token for token, holding in self.items() if holding.phase is not LeasePhase.LOST]
        return tokens[:HEARTBEAT_TOKEN_COUNT_MAX]

    def interval_secs(self) -> float:
        """Returns the time between heartbeats, which is at most a third of the shortest lease."""
        if not self:
            return self._interval_secs
        shortest_lease_ms = min(holding.task.lease_ms for holding in self.values())
        return min(self._interval_secs, shortest_lease_ms / (1000 * _HEARTBEATS_PER_LEASE))

    def heartbeat_due(self) -> float:
        """Returns the time at which the next heartbeat must be sent.

        An extra heartbeat is due just after a run's timeout, so that a hung run is noticed
        promptly.
        """
        if not self._limited_count:
            return self._heartbeat_at
        timeouts = [
            holding.timeout_at + TIMEOUT_MARGIN_SECS
            for holding in self.values()
            if holding.timeout_at is not None and holding.phase is LeasePhase.OPEN
        ]
        return min([self._heartbeat_at, *timeouts])

    def heartbeat_sent(self, now: float) -> None:
        """Records a sent heartbeat, and schedules a retry in case it is not answered."""
        self._heartbeat_at = now + min(HEARTBEAT_SECONDS, self.interval_secs())
        for holding in self.values():
            if holding.timeout_at is not None and holding.timeout_at + TIMEOUT_MARGIN_SECS <= now:
                # The reply will show whether the cluster has ended this run. Schedule another
                # check in case the lease is still valid.
                holding.timeout_at = now + HEARTBEAT_SECONDS

    def heartbeat_answered(self, sent_at: float) -> None:
        """Schedules the next regular heartbeat, after the heartbeat from `sent_at` was answered."""
        self._heartbeat_at = sent_at + self.interval_secs()

    def lose(self, token: int) -> ClaimedTask | None:
        """Marks a lease as lost. Returns the task if its run must now be stopped, or else None."""
        holding = self.get(token)
        # Ignore a lease in the phase SENDING. An accepted report also makes the token invalid, so
        # only the answer to the report can show whether the lease was lost.
        if holding is None or holding.phase is not LeasePhase.OPEN:
            return None
        holding.phase = LeasePhase.LOST
        return holding.task

    def cancel(self, token: int) -> ClaimedTask | None:
        """Records a cancellation. Returns the task if its run must now be stopped, or else None."""
        holding = self.get(token)
        if holding is None or holding.cancel_requested:
            return None
        holding.cancel_requested = True
        return holding.task if holding.phase is LeasePhase.OPEN else None
