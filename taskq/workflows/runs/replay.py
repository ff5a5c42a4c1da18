"""The steps of a task as one run passes them: the names that it uses, and the values it reads.

A run begins as a *replay*: its steps answer from the history. Nothing marks where that ends, yet
`patched`, a cancel and the kept log need to know. Three things tell, and each has its own case:

- `Steps.position` is where *this* run is: the number of the latest result that its code has got.
  While a stored step that was made after that result is still unused, the run is replaying.
- A wait for a signal or a child stores no step until it ends, so that rule misses it.
  `Steps.awaited` has the waits at which the task was suspended, until the code has reached them.
- `StepPage.passed` is where an *earlier* run was when it was suspended, and keeps a replay from
  logging the same lines again. Only runs with output store it, from feature level 4 on.
"""

from __future__ import annotations

import json
import logging
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import uuid5

from taskq.functions.encryption import DecryptionError
from taskq.functions.rules import NoRetry
from taskq.messages.steps import (
    INTERRUPTED_SUFFIX,
    NAME_SIZE_MAX,
    STEP_COUNT_MAX,
    Step,
    StepResult,
    is_name,
)
from taskq.typed.shape import Changed, Mismatch
from taskq.workflows.runs.errors import Suspended
from taskq.workflows.runs.history import (
    CHILD,
    INTERRUPTION,
    LAST,
    PATCHED,
    STEP,
    UNTYPED_STEP,
    Interrupted,
    as_in_code,
)
from taskq.workflows.runs.suspension import Suspension
from taskq.workflows.runs.values import Schema, problem_of

if TYPE_CHECKING:
    from taskq.workflows.runs.attempts import Attempts
    from taskq.workflows.runs.run import Run

_log = logging.getLogger("taskq.worker")

_ADVICE = "Restore the old code and redrive the task, and give the new code another task name."
_UNREADABLE = ValueError, TypeError, RecursionError, Mismatch


class RunningStep(NamedTuple):
    """The step whose function runs now."""

    name: str
    generation: int
    run: Run
    attempts: Attempts

    @property
    def key(self) -> str:
        """See `TaskContext.step_key`."""
        return str(uuid5(self.run.context.id, f"{self.generation} {self.name}"))

    @property
    def idempotency_key(self) -> str:
        """See `TaskContext.idempotency_key`."""
        return str(self.run.key_of(self.name))

    @property
    def is_cancelled(self) -> bool:
        """See `TaskContext.is_cancelled`."""
        return self.attempts.sees_cancel()

    @property
    def retries_left(self) -> int | None:
        """None if the leader does not tell."""
        return self.attempts.retries_left


class RunSteps:
    """Finds stored steps by name, and halts the run if its code does not fit them."""

    def __init__(self, run: Run) -> None:
        self._run, self._history = run, run.history
        # The names that the run has used, in order.
        self.used: dict[str, None] = {}
        # The steps whose functions run now.
        self.running: dict[str, RunningStep] = {}
        run.state.steps = self.running
        # The number of the latest result that the workflow's code has got.
        self.position = 0
        # The waits that suspended the task, if they have no steps and are not reached yet.
        self.awaited = Suspension()
        # Whether the code has made an asyncio task in this run.
        self.has_had_branches = False
        # The stored steps that may not be reached yet, the latest last; None until it is needed.
        self._ahead: list[Step] | None = None
        # By the names of their notes, the generated defaults that this run has stored.
        self.defaults: dict[str, dict[str, Any]] = {}
        # For `taskq check`: why stored results may be those of other calls.
        self.doubt = ""
        # For `taskq check`: how this code contradicts an answer that the workflow has given.
        self.contradiction = ""
        # Whether a step has failed with `StepPage.fatal_error`.
        self.has_blamed_step = False
        # For tasks that a deploy has moved, the names that their children have kept.
        self.moved_tasks: dict[str, str] = {}
        # The answers of `patched`.
        self.patches: dict[str, bool] = {}
        # The errors of attempts whose retries have timers.
        self.failures: list[BaseException] = []
        # Of steps that the code has cancelled. They count only if it goes on.
        self._interruptions: list[tuple[StepResult, Interrupted | None]] = []
        self._interrupted: set[str] = set()
        # The names of the interrupted steps whose notes this run has stored, in that order.
        self._kept_interruptions: list[str] = []
        self._new_children: list[str] = []

    # --- names ------------------------------------------------------------------------------------

    def use(self, name: Any, kind: str, is_checked: bool = False) -> Step | None:
        """Takes a name for a step of this kind. Returns the stored step, if there is one. A name
        that is made of a valid one `is_checked`."""
        run = self._run
        if run.is_halted:
            raise Suspended
        stored = self._history.steps.get(name) if isinstance(name, str) else None
        if stored is None:
            if not is_checked:
                self.check_name(name)
            if self._interruptions or run.turn_log.ticks or run.turn_log.marks:
                self.keep_interruptions(name)
            if kind == CHILD:
                self._new_children.append(name)
        if name in self.used:
            raise run.final(
                ValueError(
                    f"the step name {name!r} is used twice in one run; give each step a name of "
                    'its own, such as f"mail {user.id}". A child gets one by .options(step=...), '
                    "a send by a key= of its own, and a wait for a signal by name=... "
                    "Only workflows that began at feature level 5 number repeated names"
                )
            )
        self.used[name] = None
        run.redrive.step_reached()
        if stored is None and len(self.used) > STEP_COUNT_MAX:  # before anything has an effect
            limit = f"a task may have at most {STEP_COUNT_MAX:,} steps, children and signals"
            advice = "Restart the workflow, or split it into children"
            raise run.fail(NoRetry(f"The step {name!r} is one too many: {limit}. {advice}."))
        if (
            stored is not None
            and stored.kind != kind
            and (stored.kind, kind) != (UNTYPED_STEP, STEP)
        ):
            raise self.changed(name, f"is stored as a {stored.kind}, but is now a {kind}")
        return stored

    def start(self, step: RunningStep) -> None:
        """The function of a step is about to be called."""
        self.running[step.name] = step

    def check_name(self, name: object) -> None:
        """Raises TypeError or ValueError unless a step may have this name."""
        if not isinstance(name, str):
            problem = f"must be a string, not {type(name).__name__}"
            raise self._run.final(TypeError(f"name: the name of a step {problem}"))
        if not is_name(name):
            problem = f"must have 1 to {NAME_SIZE_MAX} printable characters, not {name[:250]!r}"
            raise self._run.final(ValueError(f"name: the name of a step {problem}"))

    def changed(self, name: str, problem: str) -> Suspended:
        """Kills the task, because its code does not fit a stored step."""
        return self._run.fail(NoRetry(f"The step {name!r} {problem}. {_ADVICE}"))

    @property
    def has_children(self) -> bool:
        """Whether a child may be open."""
        return bool(self._new_children) or self.has_open_children

    @property
    def has_open_children(self) -> bool:
        """Whether there is a child whose end the run has not read."""
        steps = self._history.steps
        if any(name not in steps for name in self._new_children):
            return True
        return any(step.kind == CHILD and not step.number for step in steps.values())

    # --- how far the run has come -----------------------------------------------------------------

    def reach(self, number: int) -> None:
        """The code gets the result with this number."""
        if self.position < number < LAST:
            self.position = number

    def unreached(self) -> list[Step]:
        """The stored steps that the run has not used, in the order in which they were made."""
        steps, found = self._history.steps, {}
        for stored in steps.values():
            one = None if stored.name in self.used else as_in_code(stored)
            if one and one.name not in self.used and (one is stored or one.name not in steps):
                found[one.name] = one
        return sorted(found.values(), key=lambda one: one.made)

    def check_way(self, name: str) -> None:
        """Before the new step `name` has effects: halts the run if an earlier one has taken another
        way here, whose steps may do the same work under other names."""
        for step, (_, following, *_) in self._history.interrupted.items():
            is_missed = following in self._history.steps and following not in self.used
            if is_missed and step in self.used and step not in self._interrupted:
                text = (
                    f"After the step {step!r} was interrupted, the workflow went on with "
                    f"{following!r}, but now with {name!r}. Give the step a time-out of its own, "
                    "by options(timeout=...), and redrive the task from it."
                )
                raise self._run.fail(NoRetry(text))
        for note in self._history.patches.values():
            if note.name not in self.used and self._is_passed_over(note):
                patch = note.name.removesuffix(PATCHED)
                text = (
                    f"has taken the way of patched({patch!r}), but this code goes on with {name!r}"
                )
                raise self.leave_to_other_code(text, "Deploy that patch, and redrive.")

    def leave_to_other_code(self, problem: str, advice: str = _ADVICE) -> Suspended:
        """Gives the task back, because during a deploy another worker may have the code that fits
        its steps. The last try kills it."""
        run, context = self._run, self._run.context
        if run.exchange.is_last_release:
            return run.fail(NoRetry(f"The workflow {problem}. {advice}"))
        _log.warning("Task %s %s is released: it %s.", context.name, context.id, problem)
        return run.release()

    def _is_passed_over(self, note: Step) -> bool:
        """Whether steps behind a patch are not reached. If they are, the code has only dropped the
        call of `patched`. With branches, the latest result may be that of any other one."""
        return (self.has_had_branches or note.made > self.position) and self.is_replaying

    @property
    def is_replaying(self) -> bool:
        """Whether an earlier run has passed the place at which the code is. Steps that were made
        before the code's latest result do not count: a deploy may have removed them."""
        if self._ahead is None:
            self._ahead = self.unreached()
        ahead = self._ahead
        while ahead and ahead[-1].name in self.used:
            ahead.pop()
        if self.awaited and self.position in self._run.exchange.numbers.values():
            self.awaited = Suspension()  # a deploy has removed that wait
        return bool(self.awaited or (ahead and ahead[-1].made > self.position))

    # --- interruptions ----------------------------------------------------------------------------

    def interrupt(self, name: str, duration_ms: int, how: Interrupted) -> None:
        """The workflow's own code has cancelled a step. If the function then fails, the next run
        may make the step again."""
        if name not in self._interrupted:
            self._interrupted.add(name)
            note = name + INTERRUPTED_SUFFIX
            self.note_if_going_on(StepResult(note, INTERRUPTION, duration_ms=duration_ms), how)

    def note_if_going_on(self, note: StepResult, how: Interrupted | None = None) -> None:
        """Stores a note with the code's next new step or its suspension."""
        self._interruptions.append((note, how))

    def keep_interruptions(self, following: str = "") -> None:
        """The code has gone on without these steps, perhaps with the step `following`. So must
        every later run, and after the same ticks."""
        for note, how in self._interruptions:
            value = json.dumps(how._replace(following=following)).encode() if how else note.value
            self._run.exchange.store(note._replace(value=value))
            if note.kind == INTERRUPTION:
                self._kept_interruptions.append(note.name.removesuffix(INTERRUPTED_SUFFIX))
        self._interruptions.clear()
        self._run.turn_log.store()

    def stored_interruptions(self) -> list[str]:
        """The names of the steps whose interruptions every later run repeats, the oldest first."""
        return list(dict.fromkeys([*self._history.interruptions, *self._kept_interruptions]))

    # --- values -----------------------------------------------------------------------------------

    def value(self, stored: Step, schema: Schema) -> Any:
        """A copy of the value of a stored step. Halts the run if it cannot be read."""
        try:
            return self._run.codec.read(stored, schema, self._history.scalars)
        except DecryptionError as error:
            self.require_key(stored, schema)
            text = f"The step {stored.name!r} cannot be read. {error}"
            raise self._run.fail(NoRetry(text)) from None
        except Changed as error:
            text = f"The step {stored.name!r} cannot be decoded: its value{error}."
            raise self._run.fail(NoRetry(text)) from None
        except _UNREADABLE as error:
            problem = f"cannot be decoded: its value{problem_of(error)}"
            raise self.changed(stored.name, problem) from None

    def require_key(self, stored: Step, schema: Schema) -> None:
        """Gives the task back if this worker lacks the key of a value. Another one may have it.
        The last try goes on, and fails with an error that names the key."""
        run, context = self._run, self._run.context
        if not run.exchange.is_last_release and (lack := run.codec.lack_of_key(stored, schema)):
            text = "Task %s %s is released: its %s %r %s."
            _log.warning(text, context.name, context.id, stored.kind, stored.name, lack)
            raise run.release()

    def problem_with(self, signal: Step, schema: Schema) -> str:
        """Why the value of a signal cannot be read; "" if it can."""
        try:
            self._run.codec.read(signal, schema, self._history.scalars)
        except DecryptionError as error:
            return str(error).replace("The signal", "it", 1).removesuffix(".")
        except _UNREADABLE as error:
            return f"its value{problem_of(error)}"
        return ""
