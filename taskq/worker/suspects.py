"""Keeps apart the tasks that may be crashing or blocking their workers.

If tasks run in the worker's own process, a task that crashes it takes all other runs with it. So
does a coroutine that blocks the event loop until the others time out. Those tasks would return
together, and be lost together again, until all of them are dead letters.

A run is *lost* if the cluster ends it without a report, because its lease or its timeout is over.
A *suspect* is a task that has lost `SUSPECT_LOSSES` runs. A worker runs one suspect at a time, so
that only the culprit goes on losing runs. It *holds back* the others by releasing them with a
delay. They cannot wait in the worker, because a crash would cost them their leases there too.

This module reads no clock. The caller passes in the time, in seconds.
"""

from collections.abc import Callable
from dataclasses import dataclass

from taskq.client.runtime.jitter import jitter
from taskq.limits import LIMITS_HEADER
from taskq.results import ClaimedTask

# One lost run is no evidence against a task, because machines fail for many other reasons.
SUSPECT_LOSSES = 2
# The longest time for which a worker holds back a task that has only just become a suspect.
HOLD_SECS = 60.0
# Each further loss multiplies that time by this factor, because the task is closer to its death.
HOLD_FACTOR = 4
# The time stops growing at this many losses. By default, no task survives one more.
HOLD_LOSSES_MAX = 5
# The average delay after which a held-back task is claimed again.
DELAY_SECS = 1.0
# With many held-back tasks, the delay grows so that at most this many return per second.
RETURNS_PER_SEC = 20
# A task that has not returned this long after its delay is probably running in another worker.
RETURN_SECS = 2.0
# A hold is forgotten this long after it has ended.
FORGET_SECS = 600.0


def is_suspect(task: ClaimedTask) -> bool:
    """Returns whether a task has lost so many runs that it may be the cause."""
    return (task.lost_runs or 0) >= SUSPECT_LOSSES


def in_turn_order(suspects: list[ClaimedTask]) -> list[ClaimedTask]:
    """Sorts the suspects of one claim, so that the likeliest culprit comes last.

    The order of equals is reversed after each loss, so that a culprit is not first every time.
    """

    def key(task: ClaimedTask) -> tuple[int, int]:
        loss_count = task.lost_runs or 0
        return loss_count, -task.token if loss_count % 2 else task.token

    return sorted(suspects, key=key)


@dataclass(slots=True)
class _Hold:
    """The time for which one suspect is held back."""

    # The task's number of lost runs when the hold began.
    loss_count: int
    # When the task may start even beside other suspects.
    ends_at: float
    # When the delay of the task's latest release ends.
    returns_at: float


class Suspects:
    """Decides which suspects may start in one worker.

    `awaits(token, task_id)` returns whether the run with this token is waiting for that task.
    """

    def __init__(self, awaits: Callable[[int, bytes], bool]) -> None:
        self._awaits = awaits
        # The tokens of the suspects that were admitted, and have not ended.
        self._admitted: set[int] = set()
        # The holds by task id, oldest first.
        self._holds: dict[bytes, _Hold] = {}

    @property
    def has_admitted(self) -> bool:
        """Whether a suspect is running, or is about to start."""
        return bool(self._admitted)

    def admit(self, task: ClaimedTask, now: float) -> bool:
        """Returns whether a claimed suspect may start. If so, call `left` when it has ended."""
        if not self._is_next(task, now) and now < self._hold_of(task, now).ends_at:
            return False
        self._holds.pop(task.task_id, None)
        self._admitted.add(task.token)
        return True

    def delay_secs(self, task: ClaimedTask, now: float) -> float:
        """Returns the delay with which to release a suspect that was not admitted."""
        hold = self._holds[task.task_id]
        if LIMITS_HEADER in task.headers:
            hold.returns_at = hold.ends_at  # each claim uses up a rate that other tasks share
        else:
            average_secs = max(DELAY_SECS, len(self._holds) / RETURNS_PER_SEC)
            # The tasks return one by one, so that a crash finds few of them in the worker.
            hold.returns_at = min(hold.ends_at, now + average_secs * jitter().uniform(0.5, 1.5))
        return hold.returns_at - now

    def left(self, token: int) -> None:
        """Records that a task, which need not be a suspect, has ended or was given back."""
        self._admitted.discard(token)

    def _is_next(self, task: ClaimedTask, now: float) -> bool:
        """Returns whether it is a task's turn. The tasks with the fewest losses go first."""
        if self._admitted:
            # A run that waits for this task cannot end before it.
            return all(self._awaits(token, task.task_id) for token in self._admitted)
        loss_count = task.lost_runs or 0
        return not any(
            hold.loss_count < loss_count and now < hold.returns_at + RETURN_SECS
            for task_id, hold in self._holds.items()
            if task_id != task.task_id
        )

    def _hold_of(self, task: ClaimedTask, now: float) -> _Hold:
        """Returns a task's hold. A new one begins after each loss."""
        loss_count = task.lost_runs or 0
        hold = self._holds.get(task.task_id)
        if hold is not None and hold.loss_count == loss_count:
            return hold
        self._forget_old_holds(now)
        further_losses = min(loss_count, HOLD_LOSSES_MAX) - SUSPECT_LOSSES
        longest_secs = HOLD_SECS * HOLD_FACTOR**further_losses
        # The holds end at different times, so that the culprit still starts beside few others.
        ends_at = now + longest_secs * jitter().uniform(0.5, 1.0)
        hold = _Hold(loss_count, ends_at, returns_at=now)
        self._holds[task.task_id] = hold
        return hold

    def _forget_old_holds(self, now: float) -> None:
        while self._holds:
            task_id, oldest = next(iter(self._holds.items()))
            if now < oldest.ends_at + FORGET_SECS:
                return
            del self._holds[task_id]
