"""One run of a workflow: its phase, and how it ends. No I/O and no clock.

    GOING --suspend, fail, restart--> HALTED --the function ends--> CONCLUDED
      +-------------------- the function ends ------------------------^

A halted run stays halted, whatever the function catches: it ends with its `report` or `failure`.
Any other run ends as its function does. `docs/internals/runs.md` explains a run and its parts.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import AbstractContextManager
from enum import Enum, auto
from typing import Any, Protocol, TypeVar
from uuid import UUID, uuid5

from taskq.client.runtime.current_run import current_workflow
from taskq.client.submission import TaskSpec
from taskq.commands import Nack
from taskq.errors import ErrorCode
from taskq.functions.context import TaskContext, current_step, state_of
from taskq.functions.failure import describe, first_line
from taskq.functions.hooks.around import FindLoop
from taskq.functions.rules import NoRetry, Rules
from taskq.limits import UNKNOWN_DELAY_MS_DEFAULT
from taskq.messages.awaited import TIME, Awaited
from taskq.messages.steps import Restart, Step, StepOutcome, Wait
from taskq.text.waiting_text import cycle_words
from taskq.typed.codec import Codec
from taskq.workflows.runs.cancel import Cancel
from taskq.workflows.runs.cancel_watch import CancelWatch
from taskq.workflows.runs.errors import Suspended, causes, leaves
from taskq.workflows.runs.exchange import Exchange
from taskq.workflows.runs.history import History
from taskq.workflows.runs.host import Host
from taskq.workflows.runs.mailbox import Mailbox
from taskq.workflows.runs.names import StepNames
from taskq.workflows.runs.redrive import Redrive
from taskq.workflows.runs.refused_sends import wait_instead
from taskq.workflows.runs.replay import RunningStep, RunSteps
from taskq.workflows.runs.turn_log import TurnLog
from taskq.workflows.runs.undos import Undos
from taskq.workflows.runs.values import Schema, StepCodec
from taskq.workflows.runs.waits import Waitable, awaited_by, joined_notes, wait_for

Report = Wait | Restart | Nack
Error = TypeVar("Error", bound=BaseException)

_log = logging.getLogger("taskq.worker")
_REFUSED = StepOutcome.REFUSED.value


class KnownTask(Protocol):
    """A task of an app."""

    rules: Rules

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Runs its function here."""


class Definition(Protocol):
    """A workflow of an app. It answers all that a run needs to know of the app."""

    rules: Rules

    def payload(self, codec: Codec, args: Any, kwargs: Any) -> bytes:
        """The payload for a call. Raises TypeError."""

    def find_task(self, name: str) -> KnownTask | None:
        """The task of this name, if an app of this process has it."""

    def is_workflow(self, name: str) -> bool:
        """Whether an app of this process has a workflow of this name."""

    def async_workflows(self) -> list[Any]:
        """The functions of the app's workflows that are coroutine functions."""

    def has_replaced(self, new: str, old: str) -> bool:
        """Whether the app of the task `new` has no other function under the name `old`."""

    def schema_of(self, spec: TaskSpec[Any]) -> Schema:
        """How the result of a child is read."""


class Conducting(Protocol):
    """What a run knows of the `Conductor` that drives it, if its function is a coroutine."""

    @property
    def is_alone(self) -> bool:
        """Whether there is one branch."""

    @property
    def is_cleaning_up(self) -> bool:
        """Whether a branch is shielded, or handles an exception."""

    def working(self) -> AbstractContextManager[None]:
        """Keeps the run from being suspended meanwhile."""


class RunPhase(Enum):
    """How far a run has come."""

    GOING = auto()
    HALTED = auto()  # the outcome is decided, and the function is being unwound
    CONCLUDED = auto()  # the function has ended; its last steps are being stored


class Run:
    """The run of the task `context`. `history` is what earlier runs have read; None if the task has
    no steps. `codec` is that of the task's payload."""

    # Whether the function was called directly, so that its children are not in a cluster.
    is_direct = False

    def __init__(
        self,
        context: TaskContext,
        definition: Definition,
        codec: Codec,
        host: Host,
        history: History | None,
    ) -> None:
        self.context = context
        self.state = state = state_of(context)
        self.definition = definition
        self.host = host
        self.codec = StepCodec(codec, definition.rules.encryption, state.key, state.task_id)
        self.history = history or History()
        self.steps = RunSteps(self)
        self.exchange = Exchange(self, has_begun=history is not None)
        self.cancel = Cancel(self)
        self.mailbox = Mailbox(self)
        self.turn_log = TurnLog(self)
        self.names = StepNames(self)
        self.undos = Undos(self)
        self.redrive = Redrive(self)
        self.cancel_watch = CancelWatch(self)
        # The thread of a plain function, or what drives the run of a coroutine.
        self.thread_id = 0
        self.conductor: Conducting | None = None
        # Gives the loop on which the worker runs coroutines.
        self.find_loop: FindLoop = asyncio.get_running_loop
        self.phase = RunPhase.GOING
        # What ends a halted run: the command for the cluster, or else the error of the task.
        self.report: Report | None = None
        self.failure: BaseException | None = None
        # By id, errors that no retry would mend, each with the steps that hold it.
        self._final: dict[int, tuple[BaseException, Sequence[str]]] = {}
        self._has_raised = False
        # After a release, no wait or restart of this code may count.
        self._is_released = False

    @property
    def is_alone(self) -> bool:
        """Whether the workflow's code has no other branch than the caller's."""
        return self.conductor is None or self.conductor.is_alone

    @property
    def is_cleaning_up(self) -> bool:
        """Whether any of the workflow's code is shielded, or handles an exception."""
        if self.conductor is not None and self.conductor.is_cleaning_up:
            return True
        return bool(self.cancel.shield())

    @property
    def has_succeeded(self) -> bool:
        """Whether the function has returned or restarted."""
        return self.is_last and not (self._has_raised or self.cancel.is_raised)

    @property
    def is_repeating(self) -> bool:
        """Whether its code is at a place that runs again at each wake: an earlier run has passed
        it, or it is a `finally` that a suspension unwinds."""
        if isinstance(self.report, Wait | Nack) or self.steps.is_replaying:
            return True
        # A branch may have gone on from a result without making a step. A cancel is a new step.
        page = self.exchange.page
        return (
            page is not None
            and self.steps.position < page.passed
            and not self.exchange.has_progress
        )

    @property
    def step_count(self) -> int:
        """How many steps its code has reached."""
        return len(self.steps.used)

    def key_of(self, name: str) -> UUID:
        """Returns the idempotency key of the step or child with this name."""
        page = self.exchange.page
        life = 1
        if page is not None:
            life = page.life or 1 + page.generation  # An older node counts every redrive.
        return uuid5(self.state.idempotency_key, f"life {life}: {name}")

    def lacks(self, level: int) -> bool:
        """Whether the run has read that its cluster is below this feature level."""
        page = self.exchange.page
        return page is not None and page.level < level and not self.is_direct

    # --- values -----------------------------------------------------------------------------------

    @property
    def order(self) -> list[int]:
        """How far its code has come, for `NewValue.order`. Signals that have waited in a backlog,
        and the cancel, do not move its position."""
        events = self.mailbox.received_count + self.cancel.is_raised
        return [self.history.generation, self.steps.position, events]

    def send_values(self, *, unless_repeated: bool = False) -> None:
        """Sends the latest values that its code has set. That happens only once a replay is over:
        before a new step, and when the run waits or ends."""
        output = self.state.output
        if output and output.unsent and not (unless_repeated and self.is_repeating):
            output.send_values()

    # --- errors -----------------------------------------------------------------------------------

    def final(self, error: Error, names: Sequence[str] = ()) -> Error:
        """Marks an error that a retry would only repeat. `names` are the steps that store it."""
        self._final[id(error)] = error, names
        if names:
            self.redrive.error_raised(names[0])
        return error

    def is_final(self, error: BaseException) -> bool:
        """Whether an exception, or one in a group, was marked by `final`."""
        return any(id(leaf) in self._final for leaf in leaves(error))

    def is_stored(self, error: BaseException) -> bool:
        """Whether an exception is the stored error of a step, a child or a wait."""
        return id(error) in self._final and bool(self._final[id(error)][1])

    def failed_steps(self, error: BaseException | None) -> list[str]:
        """The steps whose stored errors have led to an exception."""
        return [name for names in self._holders_of(error) for name in names]

    def _holders_of(self, error: BaseException | None) -> list[Sequence[str]]:
        behind = [] if error is None else causes(error)
        return [self._final[id(one)][1] for one in behind if id(one) in self._final]

    def will_retry(self, error: BaseException) -> bool:
        """Inside a step: whether it runs again if its function raises this exception."""
        step = running_step()
        return step is not None and step.attempts.will_retry(error)

    # --- halting ----------------------------------------------------------------------------------

    @property
    def is_halted(self) -> bool:
        """Whether the workflow's code may not go on."""
        return self.phase is not _GOING

    def suspend(self, waitables: Sequence[Waitable], *, has_locks: bool = False) -> None:
        """Halts the run until one of these waits may have ended. `has_locks`: a branch waits for a
        lock or the like."""
        self.undos.check_swallowed_cancel()
        if self.undos.ending is not None:
            return
        awaited = [] if has_locks else awaited_by(waitables)
        if self.fail_if_deadlocked(awaited):
            return
        self.exchange.awaited = awaited
        self.prepare_waits(waitables)
        if self.state.output is not None:  # the next run must not tell the same again
            self.exchange.passed = self.steps.position + 1
        self.halt(wait_for(self, waitables, has_locks=has_locks))
        self._log_deferral(waitables)

    def prepare_waits(self, waitables: Sequence[Waitable]) -> None:
        """Adds the notes and timers that must be stored before the whole run waits."""
        self.steps.keep_interruptions()
        self.mailbox.before_suspension()
        for waitable in waitables:
            waitable.arm(self)

    def fail_if_deadlocked(self, awaited: Sequence[Awaited]) -> bool:
        """Halts a run that would wait for these events, if the cluster has chosen its workflow to
        end a deadlock. Returns whether it has. The code cannot catch that failure."""
        page = self.exchange.page
        if page is None or not page.fatal_cycle or self.exchange.has_progress:
            return False
        if not awaited or TIME in awaited:  # A deploy has changed the wait.
            return False
        error = NoRetry(
            f"Deadlock: {cycle_words(page.fatal_cycle)}. This workflow is the youngest."
        )
        self.undos.fail(error)
        return True

    def _log_deferral(self, waitables: Sequence[Waitable]) -> None:
        if not self.cancel.is_deferred:
            return
        notes = [waitable.note(self) for waitable in waitables if waitable.is_shielded]
        if notes:
            self.cancel.log_deferral(f"its wait for {joined_notes(notes)}")

    def start_again(self) -> None:
        """Halts the run; the task is ready at once."""
        self.halt(Nack(self.state.task_id, self.context.token))

    def release(self) -> Suspended:
        """Halts the run, and leaves the task to a worker that has other code or keys. The cluster
        counts such releases; see `Exchange.is_last_release`."""
        self.halt(Nack(self.state.task_id, self.context.token, UNKNOWN_DELAY_MS_DEFAULT, True))
        self._is_released = True
        return Suspended()

    def prepare_step(self) -> None:
        """Requests all that must be stored or known before a step has its effects. If the worker is
        shutting down, the task goes back instead: later it might have to interrupt the step."""
        exchange = self.exchange
        self.undos.check_swallowed_cancel()
        if exchange.is_draining and not self.is_halted:
            self.start_again()
        exchange.wants_flush |= exchange.has_urgent
        exchange.wants_read |= exchange.is_outdated
        exchange.announce()
        self.send_values()

    def halt(self, report: Report) -> Suspended:
        """Halts the run, which will end with this command unless it has failed or is released."""
        if self.phase is _GOING:
            self.phase = RunPhase.HALTED
            if not isinstance(report, Nack):
                self.send_values()
        if self.failure is None and not self._is_released:
            self.report = report
        return Suspended()

    def fail(self, error: BaseException) -> Suspended:
        """Halts the run with an error that the workflow's code does not see."""
        if self.phase is _GOING:
            self.phase = RunPhase.HALTED
        self.report, self.failure = None, self.failure or error
        return Suspended()

    # --- the end ----------------------------------------------------------------------------------

    def conclude(self, error: BaseException | None) -> None:
        """The function has ended, with this exception or without. What is left to store is
        requested."""
        is_replay = not (self.is_halted or self.undos.log.ending)
        if error is None and self.history.looped and is_replay:
            self.mailbox.check_replayed()
        is_decided = self.is_halted or self.undos.log.ending
        self.phase = RunPhase.CONCLUDED
        self.exchange.conclude()
        if not is_decided:
            self._judge(error)
        self.fail_if_refused()

    def _judge(self, error: BaseException | None) -> None:
        self._has_raised = error is not None
        errors = [] if error is None else list(leaves(error))
        if isinstance(error, BaseExceptionGroup):  # its own text names no step
            error.add_note(f"(the first is {first_line(describe(errors[0]))})")
        if not all(isinstance(one, Exception) for one in errors):
            self.exchange.close()  # the run was stopped, and must end soon
            self.exchange.is_cut_off = True
            return
        self.send_values()
        if self.cancel.ends_task(error, self.failed_steps(error)):
            self.report = self.exchange.wait(cancelled=True)
        elif error is not None:
            self.report = wait_instead(self, error)
            if self.report is None:
                self._prepare_redrive(error)

    def _prepare_redrive(self, error: BaseException) -> None:
        repeatable: list[str] = []
        for names in self._holders_of(error):
            if names and not self.redrive.is_acted_on(names[0]):
                repeatable += names
        self.redrive.prepare(list(dict.fromkeys(repeatable)), self.failed_steps(error))

    @property
    def is_last(self) -> bool:
        """Whether the function has come to its end, or to a restart."""
        is_over = self.report is None or isinstance(self.report, Restart)
        return self.phase is RunPhase.CONCLUDED and is_over and self.failure is None

    def outcome(self, value: Any, error: BaseException | None) -> Any:
        """After the last request: returns or raises what the hooks around the run get. The function
        has ended with this value or error."""
        if self.is_last:
            for step in self._unseen_refusals():
                text = "Task %s %s: its child %r was refused, and will not run: %s"
                _log.warning(text, self.context.name, self.context.id, step.name, step.error)
        elif isinstance(self.report, Wait):
            self.report = self.exchange.with_last_batch(self.report)
        self.undos.conclude(value, error)
        if self.failure is not None:
            raise self.failure
        if self.report is not None and not getattr(self.report, "cancelled", False):
            raise Suspended
        if error is not None:
            raise error
        return value

    def _unseen_refusals(self) -> list[Step]:
        """The refused children that the function has submitted, and whose errors it has not got."""
        raised = {name for _, names in self._final.values() for name in names}
        refused = [step for step in self.history.steps.values() if step.outcome == _REFUSED]
        return [one for one in refused if one.name in self.steps.used and one.name not in raised]

    def fail_if_refused(self) -> None:
        """Once all is stored and read: such a child kills the task as an uncaught error does,
        unless another task has its key or id, and so does its work."""
        if not self.is_last or self._has_raised or not self.exchange.is_settled:
            return
        lost = [
            one for one in self._unseen_refusals() if one.error_type != ErrorCode.ALREADY_EXISTS
        ]
        for step in lost:
            self.exchange.pending.add_drop(step.name)
        if lost:
            self.exchange.wants_flush = True
            more = f" and {len(lost) - 1:,} more were" if len(lost) > 1 else " was"
            why = f"{lost[0].error} [{lost[0].error_type}]"
            self.fail(NoRetry(f"The child {lost[0].name!r}{more} refused: {why}"))


_GOING = RunPhase.GOING  # a member of an Enum takes longer to look up


def running_workflow() -> Run | None:
    """The run whose code is the caller. None inside its steps, and outside of workflows."""
    return current_workflow.get(None)  # type: ignore[return-value]  # only runs are put there


def running_step() -> RunningStep | None:
    """The step whose function is the caller."""
    return current_step.get(None)  # type: ignore[return-value]


def workflow_run(caller: str) -> Run:
    """The run whose code calls `caller`. Raises RuntimeError outside of such code."""
    run = running_workflow()
    if run is not None:
        return run
    step = running_step()
    if step is None:
        place = "a function with @app.workflow, and not in threads that it starts"
        raise RuntimeError(f"{caller}() works only in {place}")
    text = f"{caller}() cannot be called inside the step {step.name!r}; call it in the workflow"
    raise step.run.final(RuntimeError(text))
