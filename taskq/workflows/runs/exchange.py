"""What a run has to store and to read, and what it learns from the cluster's replies.

A driver sends `request()` and hands the reply to `answered()`, until nothing is requested. New
steps are *pending* until a request takes them along.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from taskq.errors import ErrorCode, NotFound, QueueFull, RequestRefused, StaleToken, Unavailable
from taskq.functions.context import give_retry_back, state_of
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

# A command is sent once it has this many bytes: far less than an entry or a frame may have.
_SIZE_MAX = MIB
# What a step takes on the wire beside its value or payload, at most, unless it has long headers.
_STEP_SIZE = 600
# So many children fill an entry. Other clients' commands can go between those of a larger fan-out.
_CHILD_COUNT_MAX = ENTRY_WEIGHT // 2
# Tells the cluster that the task's name is that of a workflow. It becomes no step.
_ANNOUNCEMENT = StepResult(StepKind.WORKFLOW.value, StepKind.WORKFLOW.value)
# For so long, a run trusts what it has last heard of a cancel.
_FRESH_SECS = 1.0
_PASSED = StepKind.PASSED.value
_AWAITED = StepKind.AWAITED.value
_DIGESTS = StepKind.DIGESTS.value
# Results that describe a wait. The machine takes them out before it matches digests to steps.
_ABOUT_THE_WAIT = frozenset({_PASSED, _AWAITED, StepKind.BACKOFF.value})
_NOTE = StepKind.NOTE.value
# A command keeps one place for the digests of its steps.
_BATCH_COUNT_MAX = COMMAND_COUNT_MAX - 1


class Exchange:
    """The requests of one run. Only one is under way at a time."""

    def __init__(self, run: Run, *, has_begun: bool) -> None:
        self._run = run
        self.pending = Pending()
        # The batch of the last `PutSteps`.
        self._sent = StepBatch()
        # Whether the next request reads the steps. A new task has none, but may need the
        # cluster's level: that decides whether a restart encrypts a clear task, and whether a wait
        # may tell how far a kept log has come.
        is_clear = run.codec.encryption is not None and run.codec.key is None
        self.wants_read = has_begun or is_clear or run.state.log_level > 0
        # Undos and repeated names cannot wait for a read. A level never falls, so once a process
        # has seen theirs, its new tasks skip this one.
        self.wants_read |= run.host.level < DECLARED_UNDOS and not run.is_direct
        # How long the next read waits for a result; see `linger.py`.
        self._linger_ms = 0
        # Whether such a read was declined, or has brought nothing.
        self._has_lingered_in_vain = False
        # For how long the task was suspended before this run.
        self.suspended_ms = 0
        # Whether the next requests store all that is pending.
        self.wants_flush = False
        # Whether something is pending that must be stored before a step has its effects.
        self.has_urgent = False
        # Whether results have come since the last read.
        self.is_behind = False
        # Whether the worker is shutting down.
        self.is_draining = False
        # Grows whenever a wait may have another winner than before.
        self.version = 0
        # By name, the numbers of the results that this run has stored.
        self.numbers: dict[str, int] = {}
        # By name, the digests of the arguments of new steps and children.
        self.digests: dict[str, int] = {}
        # By name, the results of steps' functions until they are stored and handed to the code. One
        # for which the task has no space is replaced by an error.
        self.step_results: dict[str, StepResult] = {}
        # By the names of sends, why the cluster has refused them for now in this run.
        self.refusals: dict[str, str] = {}
        # The names that `note_once` has stored.
        self._noted: set[str] = set()
        # Whether the run has stopped without storing all that was pending.
        self.is_cut_off = False
        # The first page of the last whole read, without its steps; None before that.
        self.page: StepPage | None = None
        # For `StepPage.passed`, once the run is suspended.
        self.passed = 0
        # All that can end that suspension; empty if that is not known.
        self.awaited: Sequence[Awaited] = ()
        self._pages: list[StepPage] = []  # of the read that is under way
        self._counts = (0, 0)  # `ended` and `told` at the last read
        self._may_have_refusals = False  # of children, since that read
        # Whether the cluster knows the task as a workflow.
        self.has_begun = has_begun
        # Whether this run has stored anything.
        self._has_stored = False
        # Whether `announce` has yet to be sent.
        self.is_announcing = False
        # Whether the function has ended, and whether nothing more is requested.
        self._is_concluded = self._is_closed = False
        # When a reply has last said whether there is a cancel, by the host's clock.
        self._heard_at = self._run.host.clock()

    @property
    def is_outdated(self) -> bool:
        """Whether a cancel may have come while the code has waited outside of steps."""
        return self.has_begun and self._run.host.clock() - self._heard_at > _FRESH_SECS

    @property
    def has_progress(self) -> bool:
        """Whether the run has made a step."""
        return bool(self.pending) or self._has_stored

    @property
    def is_last_release(self) -> bool:
        """Whether the task would die if it were released once more, for other code or keys."""
        return self.page is not None and self.page.unknown_releases >= UNKNOWN_RELEASES_MAX - 1

    @property
    def repeats_names(self) -> bool:
        """Whether the workflow may repeat the names of its steps."""
        return self.page is None or self.page.repeats_names

    @property
    def is_settled(self) -> bool:
        """Whether all is stored and read."""
        return not (self._is_closed or self.pending or self.wants_read or self._pages)

    @property
    def may_linger(self) -> bool:
        """Whether the node has allowed the run to linger, and nobody has declined since."""
        return self.page is not None and self.page.may_linger and not self._has_lingered_in_vain

    def linger(self, wait_ms: int) -> None:
        """Requests that all pending steps are stored, and then a read that waits for a result."""
        self.wants_flush = True
        self._linger_ms = wait_ms

    def store(self, result: StepResult) -> None:
        """Adds a result that is stored before any further step runs."""
        self.pending.add_result(result)
        self.has_urgent = True
        if result.kind != _NOTE and result.kind not in UNDO_STATES:
            give_retry_back(self._run.context)

    def has_note(self, name: str) -> bool:
        """Whether `note_once` has got this name, in this run or an earlier one."""
        return name in self._noted or name in self._run.history.steps

    def note_once(self, name: str) -> None:
        """Stores a note without a value, unless the task has it."""
        if not self.has_note(name):
            self._noted.add(name)
            self.store(StepResult(name, _NOTE))

    def announce(self) -> None:
        """Before a step: makes sure that the cluster knows the task's name as that of a workflow.
        If the first step is lost, a cancel would otherwise end the task without its undo."""
        run = self._run
        is_known = self.has_begun or (run.context.queue, run.context.name) in run.host.announced
        if not (is_known or run.lacks(WORKFLOW_ANNOUNCED)):
            self.is_announcing = True
            self.wants_read |= self.page is None  # the read tells the feature level

    def wait_in_place(self) -> None:
        """The run waits, and keeps its lease. A cancel becomes a result only once the task has
        begun its steps, so it does that now, if need be with none."""
        if not (self.has_begun or self.pending):
            self.pending.append(StepBatch())

    def wait(self, children: int = 0, /, **more: Any) -> Wait:
        """The command that waits until so many more children have ended, or anything is told."""
        (ended, told), context = self._counts, self._run.context
        return Wait(
            state_of(context).task_id,
            context.token,
            children and ended + children,
            told + 1,
            **more,
        )

    def conclude(self) -> None:
        """The function has ended. All that is pending is stored now."""
        self._is_concluded = self.wants_flush = True
        self.wants_read = self._may_have_refusals and self._run.is_last

    def with_last_batch(self, wait: Wait) -> Wait:
        """The command that ends the run, with the steps that are still pending."""
        if self.pending:
            last = self.pending.pop()
            wait = wait._replace(results=last.results, children=last.children, timers=last.timers)
        is_known = self._run.host.level >= PASSED_STEPS
        step_count = len(wait.results) + len(wait.children) + len(wait.timers)
        if self.passed and is_known and step_count < _BATCH_COUNT_MAX:
            passed = StepResult(_PASSED, _PASSED, self.passed.to_bytes(8, "big"))
            wait = wait._replace(results=[*wait.results, passed])
        has_place = step_count + 1 < _BATCH_COUNT_MAX
        if self.awaited and has_place and self._run.host.level >= WORKFLOW_DEADLOCKS:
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
        """Nothing more is requested, and late answers are ignored."""
        self._is_closed = True

    # --- requests ---------------------------------------------------------------------------------

    def request(self) -> PutSteps | LoadSteps | None:
        """The next command to send. No other is requested until it is answered."""
        if self._is_closed:
            return None
        task_id, token = self._run.state.task_id, self._run.context.token
        if self._pages:
            page = self._pages[-1]
            return LoadSteps(task_id, token, page.after or 0, page.generation, origin=page.origin)
        if self.wants_flush and len(self.pending) > self._rides_along():
            batch = self.pending.popleft()
            self._sent = batch
            results = self._with_digests(batch.results, batch.children)
            return PutSteps(task_id, token, results, batch.children, batch.timers, batch.drops)
        self.has_urgent = self.has_urgent and bool(self.pending)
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

    def _rides_along(self) -> bool:
        """Whether the last batch goes with the command that ends the run."""
        wait = self._run.report
        return (
            self._is_concluded
            and isinstance(wait, Wait)
            and self._run.undos.ending is None
            and not (wait.cancelled or wait.children or wait.results)
        )

    def answered(self, command: PutSteps | LoadSteps, reply: Any) -> None:
        """Takes the reply to a request, or the exception that came instead."""
        if self._is_closed:
            return
        if isinstance(reply, Draining):
            self.is_draining, reply = True, reply.reply
        if isinstance(reply, StepsStored):
            assert isinstance(command, PutSteps)
            if command.results != [_ANNOUNCEMENT]:
                self._stored(command, reply)
        elif isinstance(command, LoadSteps) and command.wait_ms:
            self._end_lingering(reply)
        elif isinstance(reply, StepPage):
            self._add_page(reply)
        elif isinstance(reply, QueueFull) and isinstance(command, PutSteps) and command.children:
            # The wait offers them again, and so waits for room. If they fit now, it ends at once.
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
        """Takes the new results if the run may act on them. Otherwise they are left to the next
        run: `Wait` counts from the last read, so it makes the task ready at once."""
        may_continue = isinstance(reply, StepPage) and reply.may_linger
        if may_continue and (reply.ended, reply.told) != self._counts:
            self._add_page(reply)
            return
        self._has_lingered_in_vain = True
        # A cancellation that the run knows of must not overtake unread signals.
        if not self._run.cancel.number:
            self.is_behind = False

    def _can_open_reserve(self, reply: Any) -> bool:
        """Whether the result of a step was refused because the task has no space left."""
        if not isinstance(reply, RequestRefused) or reply.code != ErrorCode.RESULT_TOO_LARGE:
            return False
        if self._run.lacks(STEP_RESERVE) or self.has_note(RESERVE_NOTE):
            return False
        return any(result.name in self.step_results for result in self._sent.results)

    def _open_reserve(self) -> None:
        """Fails the largest step of the refused batch, and sends that batch again."""
        batch = self._sent
        results = [result for result in batch.results if result.name in self.step_results]
        largest = max(results, key=lambda result: len(result.value or b""))
        if not largest.error_type:
            failure = without_space(largest.name)
            self.step_results[largest.name] = failure
            batch.results[batch.results.index(largest)] = failure
        opening = StepBatch()
        opening.results.append(StepResult(RESERVE_NOTE, _NOTE))
        self._noted.add(RESERVE_NOTE)
        self.pending.extendleft([batch, opening])
        self.wants_flush = True

    def _stored(self, command: PutSteps, reply: StepsStored) -> None:
        self.has_begun = self._has_stored = True
        for result, number in zip(command.results, reply.numbers, strict=True):
            if result.kind != _DIGESTS and not is_turn_note(result.kind, result.name):
                self.numbers[result.name] = number
        self.is_behind = (reply.ended, reply.told) != self._counts
        self._learn(reply)
        if command.children and reply.ended != self._counts[0]:
            self._may_have_refusals = True
            self.wants_read = self.wants_read or self._run.is_last

    def _add_page(self, page: StepPage) -> None:
        if page.waited_wall_ms and self.page is None and not self._pages:
            self._run.steps.awaited = Suspension(page.waited_for)
            self.suspended_ms = page.wall_ms - page.waited_wall_ms
            waited(self._run.context, page.waited_for, page.waited_wall_ms, page.wall_ms)
        self._pages.append(page)
        if page.after is not None:
            return
        pages, self._pages = self._pages, []
        self.page = first = pages[0]._replace(steps=[])
        self._run.host.learn(first)
        if not self._run.history.add(pages):
            self.wants_read = True
            return
        self._may_have_refusals = False
        self._counts, self.is_behind = (first.ended, first.told), False
        self.version += 1
        self._learn(first)

    def _learn(self, reply: StepsStored | StepPage) -> None:
        self._run.context.retries_left = reply.retries_left
        self._run.cancel.number, self._heard_at = reply.cancel, self._run.host.clock()

    def cut_off(self, error: BaseException) -> None:
        """The run does not know what is stored, and must not go on."""
        self._is_closed = True
        self.is_cut_off = True
        self.pending.clear()
        if isinstance(error, StaleToken | NotFound):
            self._run.context.cancel(CANCELLED_REASON)  # no fault of the function
        elif isinstance(error, RequestRefused) and not isinstance(error, Unavailable):
            error = NoRetry(f"The steps of the workflow were refused: {error}")
        self._run.fail(error)


def without_space(name: str) -> StepResult:
    """Returns the error that is stored for a step whose result no longer fits into its task."""
    text = (
        f"the workflow has no space left for the result: a task may have at most {STEP_COUNT_MAX} "
        f"steps of {STEPS_SIZE_MAX} bytes in all. Restart the workflow, or split it into children"
    )
    return StepResult(name, error_type=ValueError.__name__, error=text)


class StepBatch:
    """What fits one command. The machine numbers its results first."""

    def __init__(self) -> None:
        self.results: list[StepResult] = []
        self.children: list[Child] = []
        self.timers: list[Timer] = []
        self.drops: list[str] = []
        self.count = self.size = 0


class Pending(deque[StepBatch]):
    """The batches in order, so that steps are numbered in the order in which they were made."""

    def add_result(self, result: StepResult) -> None:
        """Adds a result of the run."""
        is_late = bool(self and (self[-1].children or self[-1].timers))
        size = len(result.value or b"") + len(result.error)
        self._room(size, is_late).results.append(result)

    def add_child(self, child: Child) -> None:
        """Adds a child."""
        task = child.task
        size = len(task.payload) + sum(map(len, (*task.headers.values(), *task.terms.values())))
        is_full = bool(self) and len(self[-1].children) == _CHILD_COUNT_MAX
        self._room(size, is_full).children.append(child)

    def add_timer(self, timer: Timer) -> None:
        """Adds a timer."""
        self._room(0).timers.append(timer)

    def add_drop(self, name: str) -> None:
        """Adds the name of a step that the next run is to make again."""
        self._room(0, bool(self and not self[-1].drops)).drops.append(name)

    def keep_results(self, refused: list[StepResult]) -> None:
        """Forgets all but the results. Those of a refused command come first."""
        results = refused + [result for batch in self for result in batch.results]
        self.clear()
        for result in results:
            self.add_result(result)

    def _room(self, size: int, needs_new: bool = False) -> StepBatch:
        size += _STEP_SIZE
        is_full = self and (self[-1].count == _BATCH_COUNT_MAX or self[-1].size + size > _SIZE_MAX)
        if needs_new or is_full or not self:
            self.append(StepBatch())
        batch = self[-1]
        batch.count += 1
        batch.size += size
        return batch
