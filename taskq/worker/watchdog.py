"""Ends a worker that cannot work any more, because runs hang in its own process.

    working --a hang outlasts cancel_grace--> stuck --nothing can run for a while--> gives up
       ^                                        |
       +--- the hang ends, or work progresses --+

`executors/in_process/hangs.py` defines a hang. A stuck worker claims no tasks, and fails its health
probes. A worker that makes progress in spite of a hang is merely slow, and only logs a warning. A
process pool needs no watchdog, because it kills a process whose run does not stop.

A call that holds the interpreter lock stops this watchdog too. `freezes/` deals with that.
"""

import logging
import math
import time
from collections.abc import Callable, Hashable

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.functions.target import WorkerError
from taskq.worker.executors.in_process.hangs import Hang
from taskq.worker.life_cycle import LifeCycle

_log = logging.getLogger("taskq.worker")

POLL_SECS = 0.2
# A stopped run gets at least this long to end, even if `cancel_grace` is shorter.
CLEAN_UP_SECS_MIN = 1.0
# A stuck worker gives up once nothing could run for twice `cancel_grace`, but at least this long.
RECOVERY_SECS_MIN = 10.0


class Watchdog:
    """Times the hangs of one worker, and records in its `life_cycle` whether it is stuck.

    - `cancel_grace_secs`: how long a stopped run may take to end.
    - `shutdown_secs`: how much longer the worker stays, at most, for runs that can still finish.
    """

    def __init__(
        self, life_cycle: LifeCycle, cancel_grace_secs: float, shutdown_secs: float
    ) -> None:
        self._life_cycle = life_cycle
        self._clean_up_secs = max(cancel_grace_secs, CLEAN_UP_SECS_MIN)
        self._recovery_secs = max(2 * cancel_grace_secs, RECOVERY_SECS_MIN)
        self._shutdown_secs = shutdown_secs
        # How long a hang lasts until a worker that can run nothing else gives up.
        self.grace_secs = self._clean_up_secs + self._recovery_secs
        # Whether the worker has abandoned runs that hang. Their threads may never end.
        self.has_given_up = False
        # The identity of the current hang, or None.
        self._identity: Hashable = None
        self._progress = 0
        # When to warn of the current hang. Infinity means that it has been logged.
        self._warn_at = math.inf
        # When the current hang makes the worker stuck, unless there is progress until then.
        self._stuck_at = math.inf
        # Since when no run has been able to finish. It is never before `_stuck_at`.
        self._idle_since = math.inf

    async def watch(
        self, find_hang: Callable[[], Hang | None], give_back: Callable[[], None]
    ) -> None:
        """Polls until the worker gives up. `give_back` releases the tasks that have not started."""
        while not self.has_given_up:
            await real_sleep_async(POLL_SECS)
            self.check(find_hang(), time.monotonic())
            if self._life_cycle.why_stuck:
                give_back()

    def check(self, hang: Hang | None, now: float) -> None:
        """Acts on the result of one poll."""
        identity = None if hang is None else hang.identity
        progress = 0 if hang is None else hang.progress
        if identity != self._identity:
            self._warn_at = now + self._clean_up_secs
        if (identity, progress) != (self._identity, self._progress):
            self._identity = identity
            self._progress = progress
            self._stuck_at = now + self._clean_up_secs
            self._idle_since = self._stuck_at
            self._recover()
        if hang is None:
            return
        if now < self._stuck_at:
            if now >= self._warn_at:
                self._warn(hang)
            return
        if not self._life_cycle.why_stuck:
            self._become_stuck(hang)
        if hang.has_working_runs:
            # The wait is limited, because those runs may need a lock that a hanging run holds.
            self._idle_since = min(now, self._stuck_at + self._shutdown_secs)
        if now >= self._idle_since + self._recovery_secs:
            self._give_up(hang)

    def _warn(self, hang: Hang) -> None:
        self._warn_at = math.inf
        _log.warning("Some tasks are held up: %s.\n%s", hang.cause, hang.stacks())

    def _become_stuck(self, hang: Hang) -> None:
        self._warn_at = math.inf
        self._life_cycle.why_stuck = f"the worker is stuck: {hang.cause}"
        _log.error(
            "The worker is stuck: %s. It claims no tasks, and stops once nothing could run for"
            " %g s.\n%s",
            hang.cause,
            self._recovery_secs,
            hang.stacks(),
        )

    def _recover(self) -> None:
        if self._life_cycle.why_stuck:
            _log.warning("The worker is no longer stuck.")
            self._life_cycle.why_stuck = ""
            self._life_cycle.wake_keeper()

    def _give_up(self, hang: Hang) -> None:
        self.has_given_up = True
        error = WorkerError(
            f"The worker has stopped because {hang.cause}. Give blocking calls a timeout of their"
            " own, or use the executor 'process', which can kill a task."
        )
        self._life_cycle.abandon_runs(error)
