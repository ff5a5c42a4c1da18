"""One run of a workflow: what it asks and decides, given the stored steps. No I/O and no clock.

A driver sends `request()` and hands the reply to `answered()`, until nothing is requested.

    going --suspend, fail, restart--> halted --conclude--> `report` or `failure`
      +---------- the function returns or raises ---------> the same, or its own outcome

A halted run stays halted, whatever the function catches.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from taskq import sealed
from taskq.commands import Nack
from taskq.errors import ErrorCode, NotFound, QueueFull, RequestRefused, StaleToken, Unavailable
from taskq.functions.codec import Codec
from taskq.functions.context import RunningStep, TaskContext
from taskq.functions.encryption import (
    DecryptionError,
    decrypted,
    lacked_key,
    lacks,
    opened,
    place_of_payload,
)
from taskq.functions.failure import describe, first_line
from taskq.functions.interruption import CANCELLED_REASON
from taskq.functions.rules import NoRetry, Retry, Rules
from taskq.limits import NOTE_SIZE_MAX, UNKNOWN_DELAY_MS_DEFAULT, UNKNOWN_RELEASES_MAX
from taskq.messages.steps import (
    NAME_SIZE_MAX,
    SEPARATOR,
    STEP_COUNT_MAX,
    LoadSteps,
    PutSteps,
    Restart,
    Step,
    StepOutcome,
    StepPage,
    StepResult,
    StepsStored,
    Wait,
    is_name,
)
from taskq.telemetry.points import waited
from taskq.typed.shape import Changed, Mismatch
from taskq.workflows.errors import CancelRequested, Suspended
from taskq.workflows.history import (
    CANCEL_POINT,
    CHILD,
    MARK_ERROR,
    SIGNAL,
    STEP,
    UNTYPED_STEP,
    History,
    mark_of,
)
from taskq.workflows.host import Draining, Host
from taskq.workflows.pending import Batch, Pending
from taskq.workflows.values import Form, opened_signal, problem_of

if TYPE_CHECKING:
    from taskq.app.application import App
    from taskq.workflows.conductor import Conductor
    from taskq.workflows.waits import Need

Report = Wait | Restart | Nack
_log = logging.getLogger("taskq.worker")

Error = TypeVar("Error", bound=BaseException)

_MARKED = sealed.MARK[0]
_REFUSED = StepOutcome.REFUSED.value
_ADVICE = "Restore the old code and redrive the task, and give the new code another task name."


class Definition(Protocol):
    """A workflow of an app."""

    rules: Rules

    @property
    def app(self) -> App:
        """The app, which has the tasks of its children."""

    def payload(self, codec: Codec, args: Any, kwargs: Any) -> bytes:
        """The payload for a call. Raises TypeError."""


class Run:
    """The run of the task `context`. `history` is what earlier runs have read; None if the task has
    no steps. `codec` writes the values of steps."""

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
        # The steps whose functions run now.
        self.running: dict[str, RunningStep] = {}
        context._steps = self.running
        self.definition = definition
        self.codec = codec
        self.encryption = definition.rules.encryption
        self.host = host
        self.history = history or History()
        self.pending = Pending()
        # The thread of a plain function, or what drives the run of a coroutine.
        self.thread_id = 0
        self.conductor: Conductor | None = None
        # Whether that coroutine has ever had asyncio tasks of its own.
        self.has_branches = False
        self.wants_read = history is not None
        self.wants_flush = False
        # Whether something is pending that must be stored before a step has its effects.
        self.has_urgent = False
        # Whether results have come since the last read.
        self.is_behind = False
        # Grows whenever a wait may have another winner than before.
        self.version = 0
        # The number of the request to cancel, until it has been raised; else 0.
        self.cancel = 0
        # None: it is not known yet.
        self.retries_left: int | None = None
        # By name, the numbers of the results that this run has stored.
        self.numbers: dict[str, int] = {}
        # The signals that waits of this run have taken.
        self.taken: set[str] = set()
        # By name, how many of the oldest signals are known to be taken.
        self._taken_counts: dict[str, int] = {}
        # By name, how waits of this run read signals.
        self.signal_forms: dict[str, Form] = {}
        self.is_halted = False
        self.is_concluded = False
        self.report: Report | None = None
        self.failure: BaseException | None = None
        self._used: set[str] = set()
        self._counts = (0, 0)  # `ended` and `told` at the last read
        self._may_have_refusals = False  # of children, since that read
        self._pages: list[StepPage] = []
        self._has_read = False
        self._is_last_try = False  # to find a worker with a key
        self._cancelled: CancelRequested | None = None
        # By id, errors that no retry would mend, each with the steps that hold it.
        self._final: dict[int, tuple[BaseException, Sequence[str]]] = {}
        # By step, how many names were used when its error was first raised.
        self._raised_at: dict[str, int] = {}
        self._is_cut_off = False
        self._is_draining = False
        self._has_raised = False
        self._has_begun = history is not None

    # --- names and values -------------------------------------------------------------------------

    def use(self, name: Any, kind: str, is_checked: bool = False) -> Step | None:
        """Takes a name for a step of this kind. Returns the stored step, if there is one. A name
        that is made of a valid one `is_checked`."""
        if self.is_halted:
            raise Suspended
        stored = self.history.steps.get(name) if isinstance(name, str) else None
        if stored is None and not is_checked:
            self._check_name(name)
        if name in self._used:
            raise self.final(
                ValueError(
                    f"the step name {name!r} is used twice in one run; give each step a name of "
                    'its own, such as f"mail {user.id}". A child gets one by .options(step=...), '
                    "and a wait for a signal by name=..."
                )
            )
        self._used.add(name)
        if stored is None and len(self._used) > STEP_COUNT_MAX:  # before anything has an effect
            limit = f"a task may have at most {STEP_COUNT_MAX:,} steps, children and signals"
            advice = "Restart the workflow, or split it into children"
            raise self.fail(NoRetry(f"The step {name!r} is one too many: {limit}. {advice}."))
        if stored is not None and stored.kind != kind:
            self._check_kind(stored, kind)
        return stored

    def _check_name(self, name: object) -> None:
        if not isinstance(name, str):
            problem = f"must be a string, not {type(name).__name__}"
            raise self.final(TypeError(f"name: the name of a step {problem}"))
        if not is_name(name):
            problem = f"must have 1 to {NAME_SIZE_MAX} printable characters, not {name[:250]!r}"
            raise self.final(ValueError(f"name: the name of a step {problem}"))

    def _check_kind(self, stored: Step, kind: str) -> None:
        if (stored.kind, kind) != (UNTYPED_STEP, STEP):
            raise self.changed(stored.name, f"is stored as a {stored.kind}, but is now a {kind}")

    def value(self, stored: Step, form: Form) -> Any:
        """A copy of the value of a stored step."""
        packed = stored.value
        if self.encryption or form.encryption or (packed and packed[0] == _MARKED):
            packed = self.clear_value(stored, form)
        try:
            return form.read(packed, stored.number, self.history.scalars)
        except Changed as error:
            text = f"The step {stored.name!r} cannot be decoded: its value{error}."
            raise self.fail(NoRetry(text)) from None
        except (ValueError, TypeError, RecursionError, Mismatch) as error:
            problem = f"cannot be decoded: its value{problem_of(error)}"
            raise self.changed(stored.name, problem) from None

    def problem_with(self, signal: Step, form: Form) -> str:
        """Why the value of a signal cannot be read; "" if it can."""
        try:
            form.read(self.opened(signal, form), signal.number, self.history.scalars)
        except DecryptionError as error:
            return str(error).replace("The signal", "it", 1).removesuffix(".")
        except (ValueError, TypeError, RecursionError, Mismatch) as error:
            return f"its value{problem_of(error)}"
        return ""

    def unread(self, name: str) -> Iterator[Step]:
        """The signals of this name that no wait has taken, the oldest first."""
        arrived, counts = self.history.arrivals.get(name, []), self._taken_counts
        for index in range(counts.setdefault(name, 0), len(arrived)):
            one = arrived[index]
            if one.name not in self.taken and one.name not in self.history.taken:
                yield one
            elif index == counts[name]:
                counts[name] += 1

    def passes_over(self, signal: Step, form: Form) -> bool:
        """Whether a signal has killed the task before a redrive, and still cannot be read."""
        return mark_of(signal) in self.history.steps and bool(self.problem_with(signal, form))

    def changed(self, name: str, problem: str) -> Suspended:
        """Kills the task, because its code does not fit a stored step."""
        return self.fail(NoRetry(f"The step {name!r} {problem}. {_ADVICE}"))

    # --- encryption -------------------------------------------------------------------------------

    def sealed(self, name: str, packed: bytes) -> bytes:
        """The value of the step `name` as it is stored."""
        key, task_id = self.context._key, self.context._id
        return packed if key is None else key.seal(packed, sealed.STEP, task_id, name.encode())

    def clear_value(self, stored: Step, form: Form) -> bytes | None:
        """The value of a stored step, decrypted. Halts the run if that is not possible."""
        self.require_key(stored, form)
        try:
            return self.opened(stored, form)
        except DecryptionError as error:
            text = f"The step {stored.name!r} cannot be read. {error}"
            raise self.fail(NoRetry(text)) from None

    def require_key(self, stored: Step, form: Form) -> None:
        """Gives the task back if this worker lacks the key of a value. Another one may have it.
        The last try goes on, and fails with an error that names the key."""
        encryption = form.encryption if stored.kind == CHILD else self.encryption
        if not self._is_last_try and (key_id := lacked_key(encryption, stored.value)):
            context, text = self.context, "Task %s %s is released: its %s %r %s."
            about = stored.kind, stored.name, lacks(encryption, key_id)
            _log.warning(text, context.name, context.id, *about)
            self._halt(Nack(context._id, context.token, UNKNOWN_DELAY_MS_DEFAULT, True))
            raise Suspended

    def opened(self, stored: Step, form: Form) -> bytes | None:
        """As `clear_value`, but raises DecryptionError."""
        value, task_id = stored.value, self.context._id
        if stored.kind == CHILD:
            place = sealed.RESULT, stored.child_id or b""
            return None if value is None else opened(form.encryption, value, *place)
        if stored.kind == SIGNAL:
            return opened_signal(self.encryption, value or b"", task_id, stored.name)
        if self.context._key is None:
            return value
        return decrypted(self.encryption, value or b"", sealed.STEP, task_id, stored.name.encode())

    # --- errors -----------------------------------------------------------------------------------

    def final(self, error: Error, names: Sequence[str] = ()) -> Error:
        """Marks an error that a retry would only repeat. `names` are the steps that store it."""
        self._final[id(error)] = error, names
        if names:
            self._raised_at.setdefault(names[0], len(self._used))
        return error

    def is_final(self, error: BaseException) -> bool:
        """Whether an exception, or one in a group, was marked by `final`."""
        return any(id(leaf) in self._final for leaf in _leaves(error))

    def wants_retry(self, error: BaseException) -> bool:
        """Whether the task's options allow a retry after this exception of a step."""
        return not self.is_final(error) and self.definition.rules.retries(error)

    def will_retry(self, error: BaseException) -> bool:
        """Whether it gets one."""
        is_free = isinstance(error, Retry) and not error.counts
        return self.wants_retry(error) and (is_free or self.retries_left != 0)

    # --- waits, and the request to cancel ---------------------------------------------------------

    def turn(self, need: Need) -> int:
        """The number of the result that ends a wait; 0 if there is none yet."""
        number = need.number(self)
        return self.cancel if self.cancel and self._cancels(need, number) else number

    def take(self, need: Need) -> Any:
        """What a wait returns or raises, once it has a turn."""
        if self.cancel and self._cancels(need, need.number(self)):
            raise self._raise_cancel(need.name, need.place)
        return need.take(self)

    def _cancels(self, need: Need, number: int) -> bool:
        point = self.history.cancel_point
        if point == need.place:
            return True
        if need.is_stored or (point is not None and self.has_branches):
            return False
        return not number or number > self.cancel

    def check_cancel(self, name: str, *, is_in_turn: bool = False) -> None:
        """Before a new step: raises CancelRequested if that is due. Unless the step `is_in_turn`,
        another branch may yet come to the place at which an earlier run raised it."""
        point = self.history.cancel_point
        if self.cancel and (is_in_turn or not self.has_branches or point in (None, name)):
            raise self._raise_cancel(name, name)

    def forget_cancel_point(self) -> bool:
        """No branch has come to that place, so the code has changed. Returns whether a wait is to
        raise CancelRequested instead."""
        if not (self.cancel and self.has_branches):
            return False
        self.has_branches = False
        self.version += 1
        return True

    def _raise_cancel(self, name: str, place: str) -> CancelRequested:
        if self.history.cancel_point is None:
            point = f"{name}{SEPARATOR}(cancel)"
            self.store(StepResult(point, CANCEL_POINT, json.dumps(place).encode()))
        self.cancel = 0
        self.version += 1
        self._cancelled = CancelRequested(f"task {self.context.id} was cancelled")
        return self._cancelled

    def store(self, result: StepResult) -> None:
        """Adds a result that is stored before any further step runs."""
        self.pending.add_result(result)
        self.has_urgent = True
        if self.context.retries_left == 0 and self.context.attempt > 1:
            self.context.retries_left = 1  # a result gives them back; the reply tells how many

    # --- halting ----------------------------------------------------------------------------------

    def suspend(self, needs: Sequence[Need]) -> None:
        """Halts the run until one of these waits may have ended."""
        for need in needs:
            need.arm(self)
        ended, told = self._counts
        least = min(filter(None, (need.open_children(self) for need in needs)), default=0)
        notes = list(dict.fromkeys(need.note(self) for need in needs[:100]))
        note = " and ".join(notes if len(notes) < 3 else [notes[0], f"{len(needs) - 1} more"])
        until = needs[0].timer if len(needs) == 1 else ""
        self._halt(
            self._wait(least and ended + least, told + 1, note=note[:NOTE_SIZE_MAX], until=until)
        )

    def wait_in_place(self) -> None:
        """The run waits, and keeps its lease. A cancel becomes a result only once the task has
        begun its steps, so it does that now, if need be with none."""
        if not (self._has_begun or self.pending):
            self.pending.append(Batch())

    def start_again(self) -> None:
        """Halts the run; the task is ready at once."""
        self._halt(Nack(self.context._id, self.context.token))

    def leave_if_draining(self) -> None:
        """Between steps: gives the task back if the worker is shutting down. Later it might have
        to interrupt a step."""
        if self._is_draining and not self.is_halted:
            self.start_again()

    def restart(self, payload: bytes) -> Suspended:
        """Halts the run; the task starts anew without its steps, and with the newest key."""
        if self.context._key is not None and self.encryption is not None:
            place = place_of_payload(self.context.name, self.context.headers)
            payload = self.encryption.first.seal(payload, *place)
        signals, done = self.history.signals, self.history.taken | self.taken
        if any(step.error_type == MARK_ERROR for step in self.history.steps.values()):
            for name, form in self.signal_forms.items():  # without marks they would kill again
                done.update(one.name for one in self.unread(name) if self.passes_over(one, form))
        read = sorted(signals[name].number for name in done if name in signals)
        self._halt(Restart(self.context._id, self.context.token, payload, read))
        return Suspended()

    def fail(self, error: BaseException) -> Suspended:
        """Halts the run with an error that the workflow's code does not see."""
        self.is_halted, self.report = True, None
        self.failure = self.failure or error
        return Suspended()

    def _halt(self, report: Report) -> None:
        self.is_halted = True
        if self.failure is None:
            self.report = report

    def _wait(self, ended: int, told: int, **more: Any) -> Wait:
        return Wait(self.context._id, self.context.token, ended, told, **more)

    def conclude(self, error: BaseException | None) -> None:
        """The function has ended, with this exception or without. What is left to store is
        requested."""
        self.is_concluded = self.wants_flush = True
        was_halted, self.is_halted = self.is_halted, True
        self.wants_read = self._may_have_refusals and self._is_last()
        if not was_halted:
            self._judge(error)
        self._fail_if_refused()

    def _judge(self, error: BaseException | None) -> None:
        self._has_raised = error is not None
        leaves = [] if error is None else list(_leaves(error))
        if isinstance(error, BaseExceptionGroup):  # its own text names no step
            error.add_note(f"(the first is {first_line(describe(leaves[0]))})")
        # New code may lack the place at which an earlier run began to compensate.
        has_missed_cancel = not leaves and self.cancel and self.history.cancel_point is not None
        if not all(isinstance(leaf, Exception) for leaf in leaves):
            self._is_cut_off = True  # the run was stopped, and must end soon
        elif has_missed_cancel or any(leaf is self._cancelled for leaf in leaves):
            self.report = self._wait(0, self._counts[1] + 1, cancelled=True)
        else:
            held = [self._final[id(leaf)][1] for leaf in leaves if id(leaf) in self._final]
            last = [one for one in held if one and self._raised_at[one[0]] == len(self._used)]
            for name in dict.fromkeys(name for names in last for name in names):
                self.pending.add_drop(name)

    def last_command(self) -> Report | None:
        """After the last request: what ends the run, unless it completes or fails."""
        if self._is_last():
            for step in self._unseen_refusals():
                text = "Task %s %s: its child %r was refused, and will not run: %s"
                _log.warning(text, self.context.name, self.context.id, step.name, step.error)
        elif isinstance(self.report, Wait) and self.pending:
            last = self.pending.pop()
            self.report = self.report._replace(
                results=last.results, children=last.children, timers=last.timers
            )
        return self.report

    def _is_last(self) -> bool:
        """Whether the function has come to its end, or to a restart."""
        is_over = self.report is None or isinstance(self.report, Restart)
        return self.is_concluded and is_over and self.failure is None

    def _unseen_refusals(self) -> list[Step]:
        """The refused children that the function has submitted, and whose errors it has not got."""
        raised = {name for _, names in self._final.values() for name in names}
        refused = [step for step in self.history.steps.values() if step.outcome == _REFUSED]
        return [step for step in refused if step.name in self._used and step.name not in raised]

    def _fail_if_refused(self) -> None:
        """Once all is stored and read: such a child kills the task as an uncaught error does,
        unless another task has its key or id, and so does its work."""
        if not self._is_last() or self._has_raised or self._is_cut_off:
            return
        if self.pending or self.wants_read or self._pages:
            return
        lost = [
            one for one in self._unseen_refusals() if one.error_type != ErrorCode.ALREADY_EXISTS
        ]
        for step in lost:
            self.pending.add_drop(step.name)
        if lost:
            self.wants_flush = True
            more = f" and {len(lost) - 1:,} more were" if len(lost) > 1 else " was"
            why = f"{lost[0].error} [{lost[0].error_type}]"
            self.fail(NoRetry(f"The child {lost[0].name!r}{more} refused: {why}"))

    def close(self) -> None:
        """Nothing more is requested, and late answers are ignored."""
        self._is_cut_off = True

    # --- requests ---------------------------------------------------------------------------------

    def request(self) -> PutSteps | LoadSteps | None:
        """The next command to send. No other is requested until it is answered."""
        if self._is_cut_off:
            return None
        task_id, token = self.context._id, self.context.token
        if self._pages:
            page = self._pages[-1]
            return LoadSteps(task_id, token, page.after or 0, page.generation, origin=page.origin)
        if self.wants_flush and len(self.pending) > self._rides_along():
            batch = self.pending.popleft()
            return PutSteps(
                task_id, token, batch.results, batch.children, batch.timers, batch.drops
            )
        self.has_urgent = self.has_urgent and bool(self.pending)
        self.wants_flush = False
        if self.wants_read:
            self.wants_read = False
            known = self.history
            place = known.last, known.generation, known.origin
            return LoadSteps(task_id, token, *place, keeps_signals=known.keeps_signals)
        return None

    def _rides_along(self) -> bool:
        """Whether the last batch goes with the command that ends the run."""
        wait = self.report
        return (
            self.is_concluded and isinstance(wait, Wait) and not (wait.cancelled or wait.children)
        )

    def answered(self, command: PutSteps | LoadSteps, reply: Any) -> None:
        """Takes the reply to a request, or the exception that came instead."""
        if self._is_cut_off:
            return
        if isinstance(reply, Draining):
            self._is_draining, reply = True, reply.reply
        if isinstance(reply, StepsStored):
            assert isinstance(command, PutSteps)
            self._has_begun = True
            for result, number in zip(command.results, reply.numbers, strict=True):
                self.numbers[result.name] = number
            self.is_behind = (reply.ended, reply.told) != self._counts
            self._learn(reply)
            if command.children and reply.ended != self._counts[0]:
                self._may_have_refusals = True
                self.wants_read = self.wants_read or self._is_last()
        elif isinstance(reply, StepPage):
            self._add_page(reply)
        elif isinstance(reply, QueueFull) and isinstance(command, PutSteps) and command.children:
            # The wait offers them again, and so waits for room. If they fit now, it ends at once.
            self.pending.keep_results(command.results)
            self._halt(self._wait(0, self._counts[1] + 1, children=command.children, pause_ms=1))
        else:
            self.cut_off(reply)
        if self.is_concluded:
            self._fail_if_refused()

    def _add_page(self, page: StepPage) -> None:
        if page.waited_wall_ms and not self._has_read:
            waited(self.context, page.waited_for, page.waited_wall_ms, page.wall_ms)
        self._has_read = True
        self._is_last_try = page.unknown_releases >= UNKNOWN_RELEASES_MAX - 1
        self._pages.append(page)
        if page.after is None:
            pages, self._pages = self._pages, []
            if not self.history.add(pages):
                self.wants_read = True
                return
            self._may_have_refusals = False
            self._counts, self.is_behind = (pages[0].ended, pages[0].told), False
            self.version += 1
            self._learn(pages[0])

    def _learn(self, reply: StepsStored | StepPage) -> None:
        self.retries_left = self.context.retries_left = reply.retries_left
        if self._cancelled is None and reply.cancel != self.cancel:
            self.cancel = reply.cancel
            self.version += 1

    def cut_off(self, error: BaseException) -> None:
        """The run does not know what is stored, and must not go on."""
        self._is_cut_off = True
        self.pending.clear()
        if isinstance(error, StaleToken | NotFound):
            self.context.cancel(CANCELLED_REASON)  # no fault of the function
        elif isinstance(error, RequestRefused) and not isinstance(error, Unavailable):
            error = NoRetry(f"The steps of the workflow were refused: {error}")
        self.fail(error)


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from _leaves(member)
    else:
        yield error
