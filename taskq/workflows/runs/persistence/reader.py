"""Reads a workflow's stored steps, and tracks whether the cluster has newer results.

A *read* fetches the steps that the run's history lacks, in one or more pages. A *lingering* read
waits at the node for the next result (`waiting/linger.py`).

This module does no I/O. `exchange.py` decides when its requests are sent.
"""

from typing import TYPE_CHECKING, NamedTuple

from taskq.levels import EXACT_VALUES, LEVEL_FLOOR
from taskq.limits import UNKNOWN_RELEASES_MAX
from taskq.messages.steps import (
    LoadSteps,
    PutSteps,
    StepPage,
    StepsStored,
)
from taskq.telemetry.points import waited
from taskq.text.refusal_text import RAISE_LEVEL_ADVICE
from taskq.workflows.runs.persistence.suspension import Suspension

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# After this time without a reply, a run checks for a cancellation before its next step.
_FRESH_SECS = 1.0


class _EventCounts(NamedTuple):
    """The cluster's counters of the events that can resume a workflow."""

    ended: int = 0  # Children that have ended.
    told: int = 0  # Signals, timers and cancellations that have arrived.


class StepReader:
    """The reads of one run. `has_begun` says whether an earlier run has sent steps."""

    def __init__(self, run: Run, *, has_begun: bool) -> None:
        self._run = run

        # Whether the run must read its steps.
        self.wants_read = has_begun or _reads_without_steps(run)
        # Whether the cluster has results that the run has not read.
        self.is_behind = False
        # The first page of the last complete read, without its steps. None before the first read.
        self.page: StepPage | None = None
        # Whether the run converts values as 0.6.0 did. Its first read decides that.
        self.has_old_conversions = False
        # The pages of the read that is in progress.
        self._pages: list[StepPage] = []
        # Whether a read has begun, and still needs further pages.
        self.is_reading = False
        # The counters at the last complete read.
        self.counts = _EventCounts()
        # Whether the cluster may have refused a child since that read.
        self.may_have_refusals = False
        # Increases whenever waits must be checked again, as after a read.
        self.version = 0
        # When the last reply arrived, by the host's clock. Each reply reports any cancellation.
        self._last_reply_at = self._run.host.clock()

        # How long the next read lingers, that is, waits at the node for a result.
        self.linger_ms = 0
        # Whether such a read was declined, or has returned nothing.
        self._has_lingered_in_vain = False
        # Whether such a read has returned a result, and so has saved a replay.
        self._has_saved_replay = False
        # For how long the task was suspended before this run.
        self.suspended_ms = 0

    @property
    def is_outdated(self) -> bool:
        """Whether the last reply is so old that the run may have missed a cancellation."""
        return self._run.host.clock() - self._last_reply_at > _FRESH_SECS

    @property
    def is_last_release(self) -> bool:
        """Whether the task would fail permanently if it were released once more.

        A worker releases a task to other workers if it lacks the task's code or encryption key.
        """
        return self.page is not None and self.page.unknown_releases >= UNKNOWN_RELEASES_MAX - 1

    @property
    def repeats_names(self) -> bool:
        """Whether the workflow may repeat the names of its steps."""
        return self.page is None or self.page.repeats_names

    @property
    def may_linger(self) -> bool:
        """Whether the run may linger. It may not if an earlier try has returned nothing."""
        return self.page is not None and self.page.may_linger and not self._has_lingered_in_vain

    def next_page(self) -> LoadSteps:
        """Returns the request that continues the read in progress."""
        task_id = self._run.state.task_id
        token = self._run.context.token
        page = self._pages[-1]
        return LoadSteps(task_id, token, page.after or 0, page.generation, origin=page.origin)

    def begin_read(self) -> LoadSteps | None:
        """Returns the first request of a new read, or None if no read is wanted."""
        if self.wants_read:
            self.wants_read = False
            self.linger_ms = 0
            return self._next_read()
        if self.linger_ms and not self._run.is_halted:
            wait_ms = self.linger_ms
            self.linger_ms = 0
            return self._next_read()._replace(wait_ms=wait_ms, known_count=sum(self.counts))
        return None

    def _next_read(self) -> LoadSteps:
        """Returns the request for the steps that the run has not read."""
        run = self._run
        return LoadSteps(
            run.state.task_id,
            run.context.token,
            run.history.last,
            run.history.generation,
            run.history.origin,
            keeps_signals=run.history.keeps_signals,
        )

    def end_lingering(self, reply: object) -> None:
        """Processes the reply to a lingering read.

        New results are used only if the reply allows the run to continue. Otherwise the run ignores
        them, and is suspended. Its `Wait` is based on the counters from before those results, so
        the task resumes at once, and the next run reads them.
        """
        if isinstance(reply, StepPage) and reply.may_linger:
            has_new_results = (reply.ended, reply.told) != self.counts
            if has_new_results:
                self._has_saved_replay = True
                self.add_page(reply)
                return
        self._has_lingered_in_vain = True
        if not self._has_saved_replay:
            self._run.host.lingered_in_vain_at = self._run.host.clock()
        # Clear `is_behind`, so that the run is suspended without another read. A cancelled run must
        # still read, because signals that arrived before the cancellation come first.
        if not self._run.cancel.number:
            self.is_behind = False

    def on_stored(self, command: PutSteps, reply: StepsStored) -> None:
        """Learns from the reply to a write whether there are new results to read."""
        self.is_behind = (reply.ended, reply.told) != self.counts
        self._update_from(reply)
        # A refused child ends at once. So if any child has ended, it may have been refused.
        if command.children and reply.ended != self.counts.ended:
            self.may_have_refusals = True
            if self._run.is_last:  # The function has finished, so this is the last chance to check.
                self.wants_read = True

    def add_page(self, page: StepPage) -> None:
        """Processes one page of a read. After the last page, adds all steps to the history."""
        # The first page that a resumed run reads describes the suspension that has just ended.
        if page.waited_wall_ms and self.page is None and not self._pages:
            self._run.steps.awaited = Suspension(page.waited_for)
            self.suspended_ms = page.wall_ms - page.waited_wall_ms
            waited(self._run.context, page.waited_for, page.waited_wall_ms, page.wall_ms)
        self._pages.append(page)
        self.is_reading = page.after is not None
        if self.is_reading:
            return
        pages = self._pages
        self._pages = []
        first = pages[0]._replace(steps=[])
        if self.page is None:
            self.has_old_conversions = not (first.exact_values or self._run.is_direct)
        self.page = first
        self._run.host.learn(first)
        if first.level < LEVEL_FLOOR:
            self._run.postpone(
                f"Workflows need feature level {LEVEL_FLOOR}, and the cluster is at level "
                f"{first.level}: {RAISE_LEVEL_ADVICE}."
            )
        if not self._run.history.add(pages):  # The cached steps were invalid, so read them all.
            self.wants_read = True
            return
        self.may_have_refusals = False
        self.counts = _EventCounts(first.ended, first.told)
        self.is_behind = False
        self.version += 1
        self._update_from(first)

    def _update_from(self, reply: StepsStored | StepPage) -> None:
        self._run.context.retries_left = reply.retries_left
        self._run.cancel.number = reply.cancel
        self._last_reply_at = self._run.host.clock()


def _reads_without_steps(run: Run) -> bool:
    """Returns whether a task that has no steps must still read before its function is called."""
    if run.is_direct:  # A local call has no cluster to ask.
        return False
    # A restart encrypts a task that was submitted unencrypted, unless the task has a parent.
    if run.codec.encryption is not None and run.codec.key is None:
        return True
    # Below this level, a new workflow must learn that it has the old conversions of values. A level
    # never decreases, so one read shows the process that the cluster has reached it.
    return run.host.level < EXACT_VALUES
