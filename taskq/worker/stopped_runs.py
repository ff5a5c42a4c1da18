"""Follows the runs that were told to stop, and records where they were.

    told to stop --+--> ends by itself, or is killed: its error has its stack
                   +--> nears its time limit: the worker fails it, with its stack
                   +--> outlasts its grace periods: only the log has its stack

At a run's time limit, the cluster ends the lease with an error that knows no stack, and may start a
retry. Just before that, the worker therefore kills the run's programs and reports the failure
itself. The run then goes on like any other that has lost its lease.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from uuid import UUID

from taskq.client.calls.batch import outcome_batches
from taskq.client.leases.contact import FAILURES
from taskq.client.leases.held import TIMEOUT_MARGIN_SECS, Holding
from taskq.client.leases.keeper import Keeper
from taskq.client.leases.link import WorkerLink
from taskq.commands import TaskResult
from taskq.errors import TaskqError
from taskq.functions.failure import describe_stacks, stacks_in
from taskq.functions.interruption import CANCELLED_REASON
from taskq.worker.executors.executor import Executor
from taskq.worker.intake import LIMIT_MARGIN_FRACTION
from taskq.worker.outcomes import answered, report_of_overdue

_log = logging.getLogger("taskq.worker")

# The failure of a run is reported this long before its time limit, so that it arrives in time.
REPORT_SECS_MAX = 0.25
# With a short limit, the report may use half of the margin by which the run was stopped early.
REPORT_FRACTION = LIMIT_MARGIN_FRACTION / 2
# The first pause before asking again for stacks that are not known yet. It then doubles.
_PAUSE_SECS = 0.01
# The time from the report until a heartbeat would have shown that the lease has ended.
_RECANCEL_SECS = REPORT_SECS_MAX + TIMEOUT_MARGIN_SECS


@dataclass(slots=True)
class _Stop:
    """A run that was told to stop."""

    # The run's tasks. A batch has several, and the executor knows it by the first.
    holdings: list[Holding]
    # The exceeded time limit or the shutdown. It is empty for a cancellation or a lost lease.
    reason: str
    timers: list[asyncio.TimerHandle] = field(default_factory=list)
    is_logged: bool = False

    @property
    def token(self) -> int:
        return self.holdings[0].task.token


class StoppedRuns:
    """The stopped runs of one worker. Use it on the worker's loop.

    - `counts`: the worker's counters of outcomes.
    - `grace_secs`: the worker's `cancel_grace`.
    - `is_on_blocked_loop`: whether the run with a token is a coroutine on a blocked, shared loop.
    """

    def __init__(
        self,
        keeper: Keeper,
        link: WorkerLink,
        executor: Executor,
        counts: Counter[str],
        grace_secs: float,
        is_on_blocked_loop: Callable[[int], bool],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._keeper = keeper
        self._link = link
        self._executor = executor
        self._counts = counts
        self._grace_secs = grace_secs
        self._is_on_blocked_loop = is_on_blocked_loop
        # The stop of each task, by token.
        self.stops: dict[int, _Stop] = {}

    def begin(self, tokens: list[int], reason: str) -> None:
        """Notes that the run of these tasks was told to stop. It may be told more than once."""
        if stop := self.stops.get(tokens[0]):
            stop.reason = stop.reason or reason
            return
        held = self._keeper.held
        if not all(token in held for token in tokens):
            return  # the shutdown has already released the tasks
        stop = _Stop([held[token] for token in tokens], reason)
        self.stops |= dict.fromkeys(tokens, stop)
        stop.timers.append(self._loop.call_later(2 * self._grace_secs, self._describe, stop))
        report_times = [_report_time(holding) for holding in stop.holdings]
        if report_at := min(filter(None, report_times), default=None):
            stop.timers.append(self._loop.call_at(report_at, self._fail, stop))

    def end(self, token: int, error: str = "") -> None:
        """Notes that a task has left the executor, and logs the stacks in its run's `error`."""
        if stop := self.stops.pop(token, None):
            for timer in stop.timers:
                timer.cancel()
            self._log_stacks(stop, "was stopped here", error)

    def abandon(self) -> dict[int, str]:
        """Gives up the runs that remain at a shutdown. Returns their error texts, by token."""
        errors: dict[int, str] = {}
        for token, stop in list(self.stops.items()):
            if stop.token not in errors:
                errors[stop.token] = self._describe(stop)
                self._executor.kill_programs(stop.token)
            errors[token] = errors[stop.token]
            self.end(token)
        return errors

    def _describe(self, stop: _Stop) -> str:
        """Logs where a run hangs, and returns an error text with the same stacks."""
        headline = f"taskq.RunStopped: {stop.reason or CANCELLED_REASON}"
        error = describe_stacks(headline, self._executor.stacks(stop.token))
        self._log_stacks(stop, "does not stop, and hangs here", error)
        return error

    def _log_stacks(self, stop: _Stop, what: str, error: str) -> None:
        if not stop.is_logged and (stacks := stacks_in(error)):
            stop.is_logged = True
            task = stop.holdings[0].task
            title = f"{task.name} {UUID(bytes=task.task_id)}".lstrip()
            _log.warning("Task %s %s:\n%s", title, what, stacks)

    def _fail(self, stop: _Stop, pause_secs: float = _PAUSE_SECS) -> None:
        """Ends the leases of a run that is about to exceed its time limit."""
        error = self._describe(stop)
        if not stacks_in(error):  # a pool process may be short of CPU time
            stop.timers.append(self._loop.call_later(pause_secs, self._fail, stop, 2 * pause_secs))
            return
        self._executor.kill_programs(stop.token)
        is_blocked = self._is_on_blocked_loop(stop.token)
        reports = []
        for holding in stop.holdings:
            task = holding.task
            # `suspects.py` keeps the retry of a blocked coroutine away from other coroutines, but
            # only if the cluster has counted the run as lost.
            must_be_lost = is_blocked and task.retries_left != 0 and not task.at_most_once
            if not must_be_lost and self._keeper.held.lose(task.token):
                holding.run_secs = (task.timeout_ms or 0) / 1000
                reports.append(report_of_overdue(task, error, holding.run_secs))
        # The loss of a lease cancels a coroutine once more, in case it hangs in its cleanup.
        stop.timers += [
            self._loop.call_later(_RECANCEL_SECS, self._executor.stop, report.token)
            for report in reports
        ]
        holdings = {holding.task.token: holding for holding in stop.holdings}
        for batch in outcome_batches(reports):
            self._keeper.spawn(self._send(batch, holdings))

    async def _send(self, reports: list[TaskResult], holdings: dict[int, Holding]) -> None:
        """Sends reports once. If they fail or come too late, the cluster ends the runs itself."""
        with suppress(*FAILURES):
            for report, answer in zip(reports, await self._link.send(reports), strict=True):
                if not isinstance(answer, TaskqError):
                    answered(self._counts, holdings[report.token], report, answer)


def _report_time(holding: Holding) -> float | None:
    """Returns when to report that a run has exceeded its time limit, or None if it has none."""
    if holding.timeout_at is None or holding.task.timeout_ms is None:
        return None
    limit_secs = holding.task.timeout_ms / 1000
    return holding.timeout_at - min(limit_secs * REPORT_FRACTION, REPORT_SECS_MAX)
