"""The leases that a worker holds, and when its next heartbeat is due; without a clock or I/O.

    claimed --> OPEN <--> SENDING --> (answered: gone)
                  |
                  +--> LOST --> (its run has ended: gone)

OPEN: the task waits or runs. SENDING: its outcome or release is not answered yet. LOST: the token
is no longer valid. Times are seconds of any monotonic clock.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto

from taskq.client.worker_session import HEARTBEAT_SECONDS
from taskq.limits import HEARTBEAT_TOKEN_COUNT_MAX
from taskq.results import ClaimedTask

# A run is checked this long after its time-out: the cluster's clock decides, not ours.
TIMEOUT_MARGIN_SECS = 0.25


class LeasePhase(Enum):
    """Whether a lease is in use, being given up, or no longer valid."""

    OPEN = auto()
    SENDING = auto()
    LOST = auto()


@dataclass(slots=True)
class Holding:
    """A claimed task."""

    task: ClaimedTask
    phase: LeasePhase
    # When to ask whether the run has timed out; None without a limit.
    timeout_at: float | None
    cancel_requested: bool = False
    # Whether its report was sent again, so that an earlier attempt may have been carried out.
    was_repeated: bool = False
    # How long the run took, if the holder has measured it.
    run_secs: float = 0.0
    # Whether its run has sent a request about its steps.
    has_asked: bool = False


class Held(dict[int, Holding]):
    """The tasks of one worker by token. `interval_secs`: the longest time between heartbeats."""

    def __init__(self, interval_secs: float, now: float) -> None:
        self.sending_count = 0
        self._interval_secs = interval_secs
        self._limited_count = 0  # of holdings with a time-out
        self._heartbeat_at = now + interval_secs

    def unfinished(self) -> list[Holding]:
        """The holdings whose run has not ended, lost ones included."""
        return [held for held in self.values() if held.phase is not LeasePhase.SENDING]

    def unfinished_count(self) -> int:
        """How many those are."""
        return len(self) - self.sending_count

    def claimed(self, tasks: Iterable[ClaimedTask], now: float) -> list[ClaimedTask]:
        """Records the answer to a claim. Returns the tasks that are new."""
        new = [task for task in tasks if task.token not in self]
        for task in new:
            timeout = None if task.timeout_ms is None else now + task.timeout_ms / 1000
            self._limited_count += timeout is not None
            self[task.token] = Holding(task, LeasePhase.OPEN, timeout)
            # A shorter lease than any before makes the next heartbeat due earlier.
            self._heartbeat_at = min(self._heartbeat_at, now + task.lease_ms / 3000)
        return new

    def ended(self, token: int) -> bool:
        """A run has ended, or was not started. Returns whether that is to be reported. A lost
        task is forgotten."""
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
        """A report was refused, and the run goes on."""
        holding = self[token]
        holding.phase, holding.was_repeated = LeasePhase.OPEN, False
        self.sending_count -= 1
        return holding

    def forget(self, token: int) -> None:
        """The task is no longer the worker's. If its lease is still valid, it will expire."""
        holding = self.pop(token, None)
        if holding is not None:
            self.sending_count -= holding.phase is LeasePhase.SENDING
            self._limited_count -= holding.timeout_at is not None

    def tokens(self) -> list[int]:
        """The tokens for a heartbeat: all but the lost ones."""
        tokens = [token for token, held in self.items() if held.phase is not LeasePhase.LOST]
        return tokens[:HEARTBEAT_TOKEN_COUNT_MAX]

    def interval_secs(self) -> float:
        """The time between heartbeats: as configured, or a third of the shortest lease held."""
        return min([self._interval_secs, *(held.task.lease_ms / 3000 for held in self.values())])

    def heartbeat_due(self) -> float:
        """When the next heartbeat must be sent: also right after a run's time-out, so that a hung
        run is noticed then and not an interval later."""
        if not self._limited_count:
            return self._heartbeat_at
        timeouts = [
            held.timeout_at + TIMEOUT_MARGIN_SECS
            for held in self.values()
            if held.timeout_at is not None and held.phase is LeasePhase.OPEN
        ]
        return min([self._heartbeat_at, *timeouts])

    def heartbeat_sent(self, now: float) -> None:
        """A heartbeat is sent now; unless it is answered, the next one follows soon."""
        self._heartbeat_at = now + min(HEARTBEAT_SECONDS, self.interval_secs())
        for held in self.values():
            if held.timeout_at is not None and held.timeout_at + TIMEOUT_MARGIN_SECS <= now:
                held.timeout_at = now + HEARTBEAT_SECONDS

    def heartbeat_answered(self, sent_at: float) -> None:
        """The heartbeat of that time was answered."""
        self._heartbeat_at = sent_at + self.interval_secs()

    def lose(self, token: int) -> ClaimedTask | None:
        """Marks a token as invalid. Returns its task the first time, if the run goes on."""
        holding = self.get(token)
        # The report of a SENDING task may have been accepted already, which also ends the token.
        # Its own answer says what became of it.
        if holding is None or holding.phase is not LeasePhase.OPEN:
            return None
        holding.phase = LeasePhase.LOST
        return holding.task

    def cancel(self, token: int) -> ClaimedTask | None:
        """Notes a request to cancel. Returns its task the first time, if the run goes on."""
        holding = self.get(token)
        if holding is None or holding.cancel_requested:
            return None
        holding.cancel_requested = True
        return holding.task if holding.phase is LeasePhase.OPEN else None
