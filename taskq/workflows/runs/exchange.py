"""Decides which requests a workflow's run sends to the cluster, and processes the replies.

A *run* is one call of the workflow's function. It reads stored steps with `LoadSteps`, and stores
new steps with `PutSteps`. New steps are *pending* until a request includes them. A *note* is a step
that holds information for later runs, and that users do not see. The cluster's *feature level* says
which features all its nodes support. A task has *begun* once it has sent its first steps. From then
on, the cluster treats it as a workflow.

A `Wait` command suspends the task. A *digest* is a checksum of a step's arguments. Commands carry
digests and other metadata as extra entries in their list of results.

This module does no I/O. Other code sets flags such as `wants_read`. The run's driver then sends
each `request()` and passes the reply to `answered()`, until `request()` returns None.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from taskq.errors import ErrorCode, NotFound, QueueFull, RequestRefused, StaleToken, Unavailable
from taskq.functions.context import restore_retry, state_of
from taskq.functions.interruption import CANCELLED_REASON
from taskq.functions.rules import NoRetry
from taskq.levels import (
    DECLARED_UNDOS,
    PASSED_STEPS,
    STEP_RESERVE,
    WORKFLOW_ANNOUNCED,
    WORKFLOW_DEADLOCKS,
)
from taskq.limits import ENTRY_WEIGHT, MIB, UNKNOWN_RELEASES_MAX
from taskq.messages.awaited import Awaited, encode_awaited
from taskq.messages.steps import (
    COMMAND_COUNT_MAX,
    DIGEST_SIZE,
    RESERVE_NOTE,
    STEP_COUNT_MAX,
    STEPS_SIZE_MAX,
    Child,
    LoadSteps,
    PutSteps,
    StepKind,
    StepPage,
    StepResult,
    StepsStored,
    Timer,
    Wait,
    is_turn_note,
)
from taskq.messages.undos import UNDO_STATES
from taskq.telemetry.points import waited
from taskq.workflows.runs.host import Draining
from taskq.workflows.runs.suspension import Suspension

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# The size at which a batch of steps is full. It is far below the limits of the log and the wire.
_SIZE_MAX = MIB
# A generous estimate of a step's size on the wire, apart from its value, payload and headers.
_STEP_SIZE = 600
# This many children fill one entry of the Raft log. A larger fan-out takes several commands, so
# that other clients' commands can run in between.
_CHILD_COUNT_MAX = ENTRY_WEIGHT // 2
# Tells the cluster that tasks with this task's name are workflows. It is not stored as a step.
_ANNOUNCEMENT = StepResult(StepKind.WORKFLOW.value, StepKind.WORKFLOW.value)
# After this time without a reply, a run checks for a cancellation before its next step.
_FRESH_SECS = 1.0
_PASSED = StepKind.PASSED.value
_AWAITED = StepKind.AWAITED.value
_DIGESTS = StepKind.DIGESTS.value
# Results of these kinds only describe a suspension. They are not steps, and have no digests.
_ABOUT_THE_WAIT = frozenset({_PASSED, _AWAITED, StepKind.BACKOFF.value})
_NOTE = StepKind.NOTE.value
# One result of each command is reserved for the digests of its steps' arguments.
_BATCH_COUNT_MAX = COMMAND_COUNT_MAX - 1


class _EventCounts(NamedTuple):
    """The cluster's counters of the events that can resume a workflow."""

    ended: int = 0  # Children that have ended.
    told: int = 0  # Signals, timers and cancellations that have arrived.


class Exchange:
    """The requests of one run. Only one request is in progress at a time."""

    def __init__(self, run: Run, *, has_begun: bool) -> None:
        self._run = run

        # The steps that have not been sent yet.
        self.pending = Pending()
        # Whether the next requests must store all pending steps.
        self.wants_flush = False
        # Whether something is pending that must be stored before the next step runs.
        self.has_urgent = False
        # Whether the announcement has yet to be sent; see `announce`.
        self.is_announcing = False
        # The batch of the last `PutSteps`.
        self._sent = StepBatch()
        # Whether the task has begun its steps, so that the cluster treats it as a workflow.
        self.has_begun = has_begun
        # Whether this run has stored anything.
        self._has_stored = False
        # The names that `note_once` has stored.
        self._noted: set[str] = set()

        # The numbers that the cluster has given to this run's results, by step name.
        self.numbers: dict[str, int] = {}
        # The digests of the arguments of new steps and children, by step name.
        self.digests: dict[str, int] = {}
        # The results of step functions, until they are stored and returned to the code. A result
        # for which the task has no space is replaced by an error.
        self.step_results: dict[str, StepResult] = {}
        # For steps that send signals, why the cluster has temporarily refused them in this run.
        self.refusals: dict[str, str] = {}

        # Whether the run must read its steps.
        self.wants_read = has_begun or _needs_feature_level(run)
        # Whether the cluster has results that the run has not read.
        self.is_behind = False
        # The first page of the last complete read, without its steps. None before the first read.
        self.page: StepPage | None = None
        # The pages of the read that is in progress.
        self._pages: list[StepPage] = []
        # The counters at the last complete read.
        self._counts = _EventCounts()
        # Whether the cluster may have refused a child since that read.
        self._may_have_refusals = False
        # Increases whenever waits must be checked again, as after a read.
        self.version = 0
        # When the last reply arrived, by the host's clock. Each reply reports any cancellation.
        self._last_reply_at = self._run.host.clock()

        # How long the next read lingers, that is, waits at the node for a result (`linger.py`).
        self._linger_ms = 0
        # Whether such a read was declined, or has returned nothing.
        self._has_lingered_in_vain = False
        # For how long the task was suspended before this run.
        self.suspended_ms = 0

        # How far the code had come when it was suspended. Later runs get it as `StepPage.passed`.
        self.passed = 0
        # All events that can end that suspension. Empty if they are not known.
        self.awaited: Sequence[Awaited] = ()
        # Whether the worker is shutting down.
        self.is_draining = False
        # Whether the workflow's function has ended.
        self._is_concluded = False
        # Whether the run sends no more requests.
        self._is_closed = False
        # Whether the run has stopped without storing all pending steps.
        self.is_cut_off = False

    @property
    def is_outdated(self) -> bool:
        """Whether the last reply is so old that the run may have missed a cancellation."""
        return self.has_begun and self._run.host.clock() - self._last_reply_at > _FRESH_SECS

    @property
    def has_progress(self) -> bool:
        """Whether the run has made a new step."""
        return bool(self.pending) or self._has_stored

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
    def is_settled(self) -> bool:
        """Whether the run has stored all its steps, and has nothing left to read."""
        return not (self._is_closed or self.pending or self.wants_read or self._pages)

    @property
    def may_linger(self) -> bool:
        """Whether the run may linger. It may not if an earlier try has returned nothing."""
        return self.page is not None and self.page.may_linger and not self._has_lingered_in_vain

    def linger(self, wait_ms: int) -> None:
        """Requests that all pending steps are stored, and then a read that waits for a result."""
        self.wants_flush = True
        self._linger_ms = wait_ms

    def store(self, result: StepResult) -> None:
        """Adds a result that is stored before any further step runs."""
        self.pending.add_result(result)
        self.has_urgent = True
        # A result gives the task its retries back, unless it is a note or records compensation.
        if result.kind != _NOTE and result.kind not in UNDO_STATES:
            restore_retry(self._run.context)

    def has_note(self, name: str) -> bool:
        """Returns whether this run or an earlier run has stored the note with this name."""
        return name in self._noted or name in self._run.history.steps

    def note_once(self, name: str) -> None:
        """Stores a note without a value, unless the task already has it."""
        if not self.has_note(name):
            self._noted.add(name)
            self.store(StepResult(name, _NOTE))

    def announce(self) -> None:
        """Makes sure, before a step runs, that the cluster knows this task name as a workflow.

        Otherwise, if the worker were lost during the first step, a cancellation would end the task
        without running its compensation.
        """
        run = self._run
        is_known = self.has_begun or (run.context.queue, run.context.name) in run.host.announced
        if not (is_known or run.lacks(WORKFLOW_ANNOUNCED)):
            self.is_announcing = True
            if self.page is None:  # A read tells the feature level.
                self.wants_read = True

    def ensure_begun(self) -> None:
        """Marks the task as begun, by adding an empty batch of steps if necessary.

        A run that waits in its worker needs this. The cluster records a cancellation as a step only
        if the task has begun.
        """
        if not (self.has_begun or self.pending):
            self.pending.append(StepBatch())

    def wait(self, children: int = 0, /, **fields: Any) -> Wait:
        """Returns the command that suspends the task.

        The task resumes at the next signal, timer or cancellation. Unless `children` is 0, it also
        resumes when that many more children have ended. `fields` are further fields of `Wait`.
        """
        context = self._run.context
        # `Wait` takes the values that the cluster's counters must reach.
        ended = self._counts.ended + children if children else 0
        told = self._counts.told + 1
        return Wait(state_of(context).task_id, context.token, ended, told, **fields)

    def conclude(self) -> None:
        """Requests that all pending steps are stored, because the function has ended."""
        self._is_concluded = True
        self.wants_flush = True
        # Before the task ends, find out whether the cluster has refused any of its children.
        self.wants_read = self._may_have_refusals and self._run.is_last

    def with_last_batch(self, wait: Wait) -> Wait:
        """Returns the suspending command with the last pending steps and their details added."""
        if self.pending:
            last = self.pending.pop()
            wait = wait._replace(results=last.results, children=last.children, timers=last.timers)
        # Add `passed` and `awaited` as extra results, if the cluster supports them and they fit.
        supports_passed = self._run.host.level >= PASSED_STEPS
        step_count = len(wait.results) + len(wait.children) + len(wait.timers)
        if self.passed and supports_passed and step_count < _BATCH_COUNT_MAX:
            passed = StepResult(_PASSED, _PASSED, self.passed.to_bytes(8, "big"))
            wait = wait._replace(results=[*wait.results, passed])
        has_capacity = step_count + 1 < _BATCH_COUNT_MAX  # `passed` may have taken one place.
        if self.awaited and has_capacity and self._run.host.level >= WORKFLOW_DEADLOCKS:
            awaited = StepResult(_AWAITED, _AWAITED, encode_awaited(self.awaited))
            wait = wait._replace(results=[*wait.results, awaited])
        return wait._replace(results=self._with_digests(wait.results, wait.children))

    def _with_digests(self, results: list[StepResult], children: list[Child]) -> list[StepResult]:
        """Returns the results of a command, followed by the digests of all its steps."""
        names = [result.name for result in results if result.kind not in _ABOUT_THE_WAIT]
        names += [child.name for child in children]
        digests = [self.digests.get(name, 0) for name in names]
        if not any(digests) or self._run.is_direct:
            return results
        packed = b"".join([digest.to_bytes(DIGEST_SIZE) for digest in digests])
        return [*results, StepResult(_DIGESTS, _DIGESTS, packed)]

    def close(self) -> None:
        """Stops making requests, and ignores any late replies."""
        self._is_closed = True

    # --- requests ---------------------------------------------------------------------------------

    def request(self) -> PutSteps | LoadSteps | None:
        """Returns the next command to send, or None. Its reply must come before the next call."""
        if self._is_closed:
            return None
        task_id = self._run.state.task_id
        token = self._run.context.token
        if self._pages:  # A read is in progress, so ask for its next page.
            page = self._pages[-1]
            return LoadSteps(task_id, token, page.after or 0, page.generation, origin=page.origin)
        if self.wants_flush and len(self.pending) > self._kept_batch_count():
            batch = self.pending.popleft()
            self._sent = batch
            results = self._with_digests(batch.results, batch.children)
            return PutSteps(task_id, token, results, batch.children, batch.timers, batch.drops)
        if not self.pending:
            self.has_urgent = False
        self.wants_flush = False
        if self.wants_read:
            self.wants_read = False
            self._linger_ms = 0
            return self._next_read()
        if self._linger_ms and not self._run.is_halted:
            wait_ms = self._linger_ms
            self._linger_ms = 0
            return self._next_read()._replace(wait_ms=wait_ms, known_count=sum(self._counts))
        if self.is_announcing:
            self.is_announcing = False
            if self.page is not None and self.page.level >= WORKFLOW_ANNOUNCED:
                self._run.host.announced.add((self._run.context.queue, self._run.context.name))
                return PutSteps(task_id, token, [_ANNOUNCEMENT])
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

    def _kept_batch_count(self) -> int:
        """Returns 1 if the last batch will be sent with the suspending command, and else 0."""
        wait = self._run.report
        if not self._is_concluded or not isinstance(wait, Wait):
            return 0
        # All batches are sent separately if compensation follows, if the command ends the task, or
        # if it already carries steps.
        if self._run.undos.ending is not None or wait.cancelled or wait.children or wait.results:
            return 0
        return 1

    def answered(self, command: PutSteps | LoadSteps, reply: Any) -> None:
        """Processes the reply to a request, or the exception that came instead."""
        if self._is_closed:
            return
        if isinstance(reply, Draining):
            self.is_draining = True
            reply = reply.reply
        if isinstance(reply, StepsStored):
            assert isinstance(command, PutSteps)
            if command.results != [_ANNOUNCEMENT]:
                self._on_stored(command, reply)
        elif isinstance(command, LoadSteps) and command.wait_ms:
            self._end_lingering(reply)
        elif isinstance(reply, StepPage):
            self._add_page(reply)
        elif isinstance(reply, QueueFull) and isinstance(command, PutSteps) and command.children:
            # The children's queue is full. Send them again with a `Wait`, which suspends the task
            # until the queue has capacity. If they fit by now, `pause_ms=1` resumes the task at
            # once.
            self.pending.keep_results(self._sent.results)
            self.awaited = ()
            self._run.halt(self.wait(children=command.children, pause_ms=1))
        elif self._can_open_reserve(reply):
            self._open_reserve()
        else:
            self.cut_off(reply)
        if self._is_concluded:
            self._run.fail_if_refused()

    def _end_lingering(self, reply: Any) -> None:
        """Processes the reply to a lingering read.

        New results are used only if the reply allows the run to continue. Otherwise the run ignores
        them, and is suspended. Its `Wait` is based on the counters from before those results, so
        the task resumes at once, and the next run reads them.
        """
        may_continue = isinstance(reply, StepPage) and reply.may_linger
        if may_continue and (reply.ended, reply.told) != self._counts:
            self._add_page(reply)
            return
        self._has_lingered_in_vain = True
        # Clear `is_behind`, so that the run is suspended without another read. A cancelled run must
        # still read, because signals that arrived before the cancellation come first.
        if not self._run.cancel.number:
            self.is_behind = False

    def _can_open_reserve(self, reply: object) -> bool:
        """Returns whether a step's result was refused for lack of space, and a reserve is left.

        A workflow's steps have a total size limit. The *reserve* is extra space beyond that limit,
        in which the workflow can still store an error and compensate.
        """
        if not isinstance(reply, RequestRefused) or reply.code != ErrorCode.RESULT_TOO_LARGE:
            return False
        if self._run.lacks(STEP_RESERVE) or self.has_note(RESERVE_NOTE):
            return False
        return any(result.name in self.step_results for result in self._sent.results)

    def _open_reserve(self) -> None:
        """Replaces the largest result of the refused batch by an error, and resends the batch."""
        batch = self._sent
        results = [result for result in batch.results if result.name in self.step_results]
        largest = max(results, key=lambda result: len(result.value or b""))
        if not largest.error_type:
            failure = out_of_space_result(largest.name)
            self.step_results[largest.name] = failure
            batch.results[batch.results.index(largest)] = failure
        # Storing this note unlocks the reserve, so it must be sent before the batch.
        opening = StepBatch()
        opening.results.append(StepResult(RESERVE_NOTE, _NOTE))
        self._noted.add(RESERVE_NOTE)
        self.pending.appendleft(batch)
        self.pending.appendleft(opening)
        self.wants_flush = True

    def _on_stored(self, command: PutSteps, reply: StepsStored) -> None:
        """Processes the reply to a `PutSteps`."""
        self.has_begun = True
        self._has_stored = True
        for result, number in zip(command.results, reply.numbers, strict=True):
            # Skip the digests, and the notes that only record the order of asyncio's events.
            if result.kind != _DIGESTS and not is_turn_note(result.kind, result.name):
                self.numbers[result.name] = number
        self.is_behind = (reply.ended, reply.told) != self._counts
        self._update_from(reply)
        # A refused child ends at once. So if any child has ended, it may have been refused.
        if command.children and reply.ended != self._counts.ended:
            self._may_have_refusals = True
            if self._run.is_last:
                self.wants_read = True

    def _add_page(self, page: StepPage) -> None:
        """Processes one page of a read. After the last page, adds all steps to the history."""
        # The first page that a resumed run reads describes the suspension that has just ended.
        if page.waited_wall_ms and self.page is None and not self._pages:
            self._run.steps.awaited = Suspension(page.waited_for)
            self.suspended_ms = page.wall_ms - page.waited_wall_ms
            waited(self._run.context, page.waited_for, page.waited_wall_ms, page.wall_ms)
        self._pages.append(page)
        if page.after is not None:  # More pages follow.
            return
        pages = self._pages
        self._pages = []
        first = pages[0]._replace(steps=[])
        self.page = first
        self._run.host.learn(first)
        if not self._run.history.add(pages):  # The cached steps were invalid, so read them all.
            self.wants_read = True
            return
        self._may_have_refusals = False
        self._counts = _EventCounts(first.ended, first.told)
        self.is_behind = False
        self.version += 1
        self._update_from(first)

    def _update_from(self, reply: StepsStored | StepPage) -> None:
        self._run.context.retries_left = reply.retries_left
        self._run.cancel.number = reply.cancel
        self._last_reply_at = self._run.host.clock()

    def cut_off(self, error: BaseException) -> None:
        """Fails the run after a failed request, because it no longer knows what is stored."""
        self._is_closed = True
        self.is_cut_off = True
        self.pending.clear()
        if isinstance(error, StaleToken | NotFound):
            self._run.context.cancel(CANCELLED_REASON)  # The lease or the task is gone.
        elif isinstance(error, RequestRefused) and not isinstance(error, Unavailable):
            error = NoRetry(f"The steps of the workflow were refused: {error}")
        self._run.fail(error)


def _needs_feature_level(run: Run) -> bool:
    """Returns whether a task without steps must still read, to learn the feature level."""
    # The level decides whether a restart may encrypt a task that was submitted unencrypted.
    if run.codec.encryption is not None and run.codec.key is None:
        return True
    # A task that keeps its log lines needs `Exchange.passed` to recognize repeated lines. The level
    # decides whether that value can be stored.
    if run.state.log_level > 0:
        return True
    # `taskq.undo` and repeated step names depend on the level, and cannot wait for a read. A level
    # never decreases, so the read is skipped once the process has seen a sufficient level.
    return run.host.level < DECLARED_UNDOS and not run.is_direct


def out_of_space_result(name: str) -> StepResult:
    """Returns the error that is stored for a step whose result no longer fits into its task."""
    text = (
        f"the workflow has no space left for the result: a task may have at most {STEP_COUNT_MAX} "
        f"steps of {STEPS_SIZE_MAX} bytes in all. Restart the workflow, or split it into children"
    )
    return StepResult(name, error_type=ValueError.__name__, error=text)


class StepBatch:
    """The steps of one command. The cluster numbers results before children and timers."""

    def __init__(self) -> None:
        self.results: list[StepResult] = []
        self.children: list[Child] = []
        self.timers: list[Timer] = []
        # The names of stored steps to drop.
        self.drops: list[str] = []
        # The number of items in all four lists, and their estimated bytes.
        self.count = 0
        self.size = 0


class Pending(deque[StepBatch]):
    """The pending steps, batched so that the cluster numbers them in the order of creation."""

    def add_result(self, result: StepResult) -> None:
        """Adds a result.

        If the last batch has children or timers, the result starts a new batch. In the same batch,
        it would be numbered before them.
        """
        follows_other_steps = bool(self and (self[-1].children or self[-1].timers))
        size = len(result.value or b"") + len(result.error)
        self._batch_for(size, needs_new=follows_other_steps).results.append(result)

    def add_child(self, child: Child) -> None:
        """Adds a child."""
        task = child.task
        size = len(task.payload) + sum(map(len, (*task.headers.values(), *task.terms.values())))
        is_full = bool(self) and len(self[-1].children) == _CHILD_COUNT_MAX
        self._batch_for(size, needs_new=is_full).children.append(child)

    def add_timer(self, timer: Timer) -> None:
        """Adds a timer."""
        self._batch_for(size=0).timers.append(timer)

    def add_drop(self, name: str) -> None:
        """Adds the name of a step to drop, so that the next run makes it again."""
        is_first_drop = bool(self and not self[-1].drops)
        self._batch_for(size=0, needs_new=is_first_drop).drops.append(name)

    def keep_results(self, refused: list[StepResult]) -> None:
        """Discards everything except results, and puts the `refused` results first."""
        results = refused + [result for batch in self for result in batch.results]
        self.clear()
        for result in results:
            self.add_result(result)

    def _batch_for(self, size: int, *, needs_new: bool = False) -> StepBatch:
        """Reserves space for a step with `size` bytes of content, and returns its batch."""
        size += _STEP_SIZE
        is_full = self and (self[-1].count == _BATCH_COUNT_MAX or self[-1].size + size > _SIZE_MAX)
        if needs_new or is_full or not self:
            self.append(StepBatch())
        batch = self[-1]
        batch.count += 1
        batch.size += size
        return batch
