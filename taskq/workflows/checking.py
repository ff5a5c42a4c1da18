"""Replays a workflow on a copy of its stored steps, to predict what the current code would do.

`taskq check` uses this module before a deploy. The workflow's function runs as in a worker, but
nothing is stored, and the run halts before it would call the function of a step.

The code has *departed* from its history if it makes a new step where an earlier run made a
different step. A second replay then uses the stored step as a *stand-in*: the new step gets the
stored step's result. If the code later asks for the stored step too, the new step was inserted.
Otherwise the step was renamed, and its work would be repeated. The workflow's undos are also
compared with the stored undos.

The cluster numbers the events of a workflow in order. `Step.made` is the number of a step's
creation, and `Step.number` is the number of its result, or 0 if it has none yet.
"""

import re
import sys
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from enum import StrEnum
from typing import Any, NamedTuple

from taskq.functions.context import state_of
from taskq.functions.failure import describe, first_line, whole_summary
from taskq.functions.function import Ended
from taskq.levels import LEVEL_FLOOR
from taskq.limits import UNKNOWN_RELEASES_MAX
from taskq.messages.steps import (
    GRAPH_NAME,
    SEPARATOR,
    LoadSteps,
    PutSteps,
    Step,
    StepPage,
    StepsStored,
    Wait,
)
from taskq.workflows.call import WorkflowCall
from taskq.workflows.runs.errors import Suspended, causes
from taskq.workflows.runs.host import Done, Host
from taskq.workflows.runs.records.history import (
    CHILD,
    FIRST,
    GATHER,
    OK,
    STEP,
    TIMEOUT,
    TIMER,
    UNTYPED_STEP,
    WAIT,
)
from taskq.workflows.runs.records.undo_log import Happened
from taskq.workflows.runs.records.values import Schema
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.steps.names import StepNames, advice_on_moved_call, is_from_handler
from taskq.workflows.runs.steps.replay import RunningStep, RunSteps
from taskq.workflows.runs.waiting.mailbox import Mailbox, changed_answer_text
from taskq.workflows.runs.waiting.waits import Waitable

# A second replay may make more new steps than there are stand-ins. Up to this many extra steps
# reuse the last stand-in. The limit is needed because a loop could make new steps endlessly.
_SPARE_STAND_INS = 20
# How many calls a warning names.
_TITLE_COUNT_MAX = 10
_NUMBER = re.compile(r" #\d+$")
# The kinds of step that have side effects.
_WORK_KINDS = (STEP, UNTYPED_STEP, CHILD)
# The word for each kind of step in the messages of a check.
_KIND_TITLES = {CHILD: "child", GATHER: "gather", TIMER: "sleep", WAIT: "wait", FIRST: "wait"}

# The highest `Step.made` among the stored steps that this thread or asyncio task has used.
_latest_made: ContextVar[int] = ContextVar("taskq_passed", default=0)


class Problem(StrEnum):
    """The kinds of problem that a check can find."""

    DIES = "dies"  # The workflow would fail permanently.
    REPEATS = "repeats"  # It would repeat work under another name.
    INSERTED = "inserted"  # It would run a new step at a place that it has already passed.
    CONTRADICTS = "contradicts"  # It would reverse an earlier decision, such as an answer.
    UNKNOWN = "unknown"  # The app lacks the workflow, or one of its compensation tasks.
    UNCHECKED = "unchecked"  # The check cannot tell.


class Finding(NamedTuple):
    """A problem of one workflow, and a sentence about it."""

    problem: Problem
    text: str
    # If the problem is that answers to signals have changed, their `Mailbox.changed_answers`.
    answers: Mapping[str, int] | None = None


class _NewStep(NamedTuple):
    """A step that the code has asked for, and that is not stored."""

    name: str
    kind: str
    # The highest event number that the code had reached when it asked for the step.
    after: int
    # The exception that the code was handling, unless it came from a step or a cancellation.
    error: BaseException | None


class _Departure(NamedTuple):
    """A new step that the code makes where an earlier run made the `stored` step."""

    new: _NewStep
    stored: Step


class Replay(Host):
    """Replaces the cluster for one run. `page` holds all steps of the task.

    The run's context must have this object as its host, and the call must be a `CheckedCall`.
    """

    def __init__(self, page: StepPage, stand_ins: Sequence[Step] = ()) -> None:
        super().__init__(self._send)
        # A worker that lacks a task's encryption key releases the task to other workers, and fails
        # it only after many releases. Pretend that this limit is reached, so that the check sees
        # the failure at once. The copied steps have no feature level, which would postpone the run.
        self._page = page._replace(unknown_releases=UNKNOWN_RELEASES_MAX, level=LEVEL_FLOOR)
        self._last_number = page.last  # the number of the latest event
        # In a second replay, new steps get the results of these stored steps.
        self.stand_ins = stand_ins
        self.run: _CheckedRun | None = None
        # The exception that has ended the call.
        self.error: BaseException | None = None
        # The names of the results that the run has sent.
        self.stored: set[str] = set()
        # The names of the children and timers that the run has sent.
        self.started: set[str] = set()

    @property
    def progress(self) -> int:
        """The number of steps that the code has reached so far."""
        return 0 if self.run is None else len(self.run.steps.used)

    def _send(self, command: PutSteps | LoadSteps, done: Done) -> None:
        """Answers a request in place of the cluster. Only the first read returns any steps."""
        page = self._page
        if isinstance(command, LoadSteps):
            self._page = page._replace(steps=[])
            done(page)
            return
        self.note(command)
        next_number = self._last_number + 1
        numbers = [next_number + index for index in range(len(command.results))]
        self._last_number += len(numbers)
        # Apart from the latest event number, the reply repeats the task's state from the page.
        counts = page.ended, page.told, self._last_number, page.generation, page.cancel
        done(StepsStored(*counts, page.retries_left, numbers))

    def note(self, command: PutSteps | Wait) -> None:
        """Records the names of the steps in a command."""
        self.stored.update(result.name for result in command.results)
        self.started.update(child.name for child in command.children)
        self.started.update(timer.name for timer in command.timers)


class _CheckedNames(StepNames):
    """Records the names that the code has chosen, to distinguish sleeps from internal timers."""

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self.taken: set[str] = set()

    def take(
        self, name: str, arguments: bytes | None = None, *, check_arguments: bool = True
    ) -> str:
        numbered = super().take(name, arguments, check_arguments=check_arguments)
        if not self._run.is_halted:
            self.taken.add(numbered)
        return numbered


class _CheckedSteps(RunSteps):
    """Records the new steps, and halts the run instead of running any of them."""

    def __init__(self, run: Run, names: _CheckedNames, stand_ins: Sequence[Step]) -> None:
        super().__init__(run)
        self._names = names
        self.new: list[_NewStep] = []
        # Maps the name of each new child task to the next stored step that the code has used.
        self.overtaken: dict[str, Step] = {}
        # The new children since the last stored step.
        self._children: list[str] = []
        # A stack of stand-ins. The last stand-in is repeated for any extra steps.
        spares = list(stand_ins[-1:]) * _SPARE_STAND_INS
        self._stand_ins = [*spares, *reversed(stand_ins)]
        # The names of the steps that have received a stand-in.
        self.stood_in: list[str] = []
        # The names of the steps whose types have rejected the stand-in's value.
        self.misread: set[str] = set()

    def use(self, name: Any, kind: str, is_checked: bool = False) -> Step | None:
        stored = super().use(name, kind, is_checked)
        if stored is not None:
            _latest_made.set(max(_latest_made.get(), stored.made))
            self.overtaken.update(dict.fromkeys(self._children, stored))
            self._children.clear()
        elif self._is_new(name, kind):
            error = sys.exception()
            if not isinstance(error, Exception) or self._is_expected(error):
                error = None
            self.new.append(_NewStep(name, kind, max(self.position, _latest_made.get()), error))
            if kind == CHILD:
                self._children.append(name)
            if self._stand_ins and kind in (STEP, CHILD, TIMER):
                return self._stand_in(name, kind, self._stand_ins.pop())
        return stored

    def _is_new(self, name: str, kind: str) -> bool:
        """Returns whether a step that is not stored counts as new.

        An internal timer does not count. Neither does a failed step that was dropped so that it can
        run again.
        """
        is_internal_timer = kind == TIMER and name not in self._names.taken
        return not is_internal_timer and name not in self._history.dropped

    def _is_expected(self, error: BaseException) -> bool:
        """Returns whether taskq has caused an exception, as for a failed step or a cancellation."""
        return any(
            self._run.final_errors.includes(cause) or self._run.cancel.is_in(cause)
            for cause in causes(error)
        )

    def _stand_in(self, name: str, kind: str, old: Step) -> Step:
        """Adds `old` to the history under a new name. Returns the added step."""
        # The kinds are strings. `endswith` also accepts an "untyped step" for the kind "step".
        has_usable_result = old.number and old.kind.endswith(kind)
        if not has_usable_result:
            # Pretend that the step has succeeded with the result None.
            old = old._replace(kind=kind, number=old.made, outcome=OK, value=None)
        self.stood_in.append(name)
        self._history.steps[name] = old
        return old

    def value(self, stored: Step, schema: Schema) -> Any:
        # A stand-in still carries its old name, which the code has not asked for.
        is_stand_in = self.stood_in and stored.name not in self.used
        if is_stand_in and self.problem_with(stored, schema):
            self.misread.add(self.stood_in[-1])
            return None
        return super().value(stored, schema)

    def start(self, step: RunningStep) -> None:
        """Halts the run instead of letting the step's function begin."""
        self._run.start_again()
        raise Suspended


class _CheckedMailbox(Mailbox):
    """Records changed answers without logging them."""

    def warn_of_changed_answer(self, name: str, step: str) -> None:
        """Logs nothing. Only a second replay can tell a changed rule from a timestamp."""


class _CheckedRun(Run):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        assert isinstance(self.host, Replay), "a check has a host of its own"
        self.host.run = self
        self.mailbox = _CheckedMailbox(self)
        self.names: _CheckedNames = _CheckedNames(self)
        self.steps: _CheckedSteps = _CheckedSteps(self, self.names, self.host.stand_ins)
        # The name of the wait at which the run was suspended. Stays empty if the run has several
        # asyncio tasks.
        self.waits_at = ""

    @property
    def clock_lag_secs(self) -> float:
        # No other task runs in this process, so the clock may get ahead instead of waiting.
        return 0.0

    def suspend(self, waitables: Sequence[Waitable], *, has_locks: bool = False) -> None:
        if self.is_alone:
            self.waits_at = waitables[0].name if waitables else ""
        super().suspend(waitables, has_locks=has_locks)


class CheckedCall(WorkflowCall):
    """The call of a workflow during a check. Its failures are not passed to hooks."""

    __slots__ = ()

    _RUN: Callable[..., Run] = _CheckedRun

    def _call(self, run: Run, args: Sequence[object], kwargs: Mapping[str, object]) -> Any:
        # The function has ended in an earlier run, and only its undos remain. Stop here, because
        # only a worker can read the stored compensation tasks.
        if run.undos.log.ending:
            run.start_again()
            raise Suspended
        return super()._call(run, args, kwargs)

    def raised(self, error: BaseException) -> Ended:
        """Returns the outcome of a failed call, and keeps the exception in the `Replay`."""
        host = state_of(self.run).host
        assert isinstance(host, Replay), "a check has a host of its own"
        host.error = error
        ended = super().raised(error)
        self.failures.clear()
        return ended


def check(
    page: StepPage,
    play: Callable[[Replay], Ended],
    *,
    is_suspended: bool,
    earlier_answers: Mapping[str, int] | None = None,
) -> Finding | None:
    """Returns the problem that a workflow would have, or None if it would continue normally.

    - `page`: all stored steps of the workflow.
    - `play`: calls the workflow's function with the given host.
    - `is_suspended`: whether the workflow is currently waiting.
    - `earlier_answers`: the `Finding.answers` of an earlier check with the same code. A changed
      answer is then a problem only if it has changed in the same way in both checks.
    """
    replay = Replay(page)
    ended = play(replay)
    run = replay.run
    if run is not None and _is_running_undos(run):
        return _unknown_undo(run)  # its function is not called any more
    finding = _check_steps(page, play, replay, ended, is_suspended=is_suspended)
    if run is None:
        return finding
    is_definite = finding is not None and finding.problem is not Problem.UNCHECKED
    if is_definite:
        return finding
    about_answers = _check_answers(run.mailbox.changed_answers, earlier_answers)
    if about_answers is not None and about_answers.problem is Problem.CONTRADICTS:
        return about_answers
    about_undos = _check_undos(run, is_suspended=is_suspended)
    if about_undos is not None and about_undos.problem is not Problem.UNCHECKED:
        return about_undos
    # A harmless warning must not hide another one.
    warnings = about_undos, _ignored_cancel(run), finding, about_answers, _changed_undo(run)
    text = " ".join(warning.text for warning in warnings if warning)
    return Finding(Problem.UNCHECKED, text) if text else None


def _ignored_cancel(run: Run) -> Finding | None:
    """Reports a workflow that an earlier version has let continue after its cancellation."""
    if not run.undos.ignores_cancel:
        return None
    text = (
        "It has caught its cancellation on a worker of 0.6.0 or older, and so continues. "
        "To end it, run `taskq cancel ID --force`."
    )
    return Finding(Problem.UNCHECKED, text)


def _check_answers(changed: Mapping[str, int], earlier: Mapping[str, int] | None) -> Finding | None:
    """Reports the answers to signals that differ from the stored answers."""
    if not changed:
        return None
    for step, checksum in changed.items():
        if earlier is None or earlier.get(step) == checksum:
            return Finding(Problem.CONTRADICTS, changed_answer_text(step), changed)
    text = (
        f"Its answer to a signal differs in each replay ({next(iter(changed))}). "
        "Take times from taskq.now(), and random values from a step."
    )
    return Finding(Problem.UNCHECKED, text)


def _is_running_undos(run: Run) -> bool:
    """Whether the workflow's function has ended in an earlier run."""
    if not run.undos.log.ending:
        return False  # The function has not ended in any run.
    has_ended_in_this_run = run.undos.ending is not None
    return not has_ended_in_this_run


def _check_undos(run: Run, *, is_suspended: bool) -> Finding | None:
    """Compares the undos that the code has declared with the stored ones."""
    undos = run.undos
    # The real workflow got further than this replay if it is waiting, or has more stored steps.
    real_run_continued = is_suspended or run.steps.is_replaying
    if real_run_continued and undos.ending is not None:
        how, outcome = undos.ending
        if how is Happened.FAILED:
            error = first_line(describe(outcome))
            return Finding(Problem.DIES, f"It would run its undos because of {error}")
        if how is Happened.ROLLED_BACK:
            return Finding(Problem.CONTRADICTS, "It would roll back at a place that it has passed.")
    stored_count = len(run.history.undos.entries)
    pending = undos.log.pending.values()
    undeclared = [undo for undo in pending if undo.serial not in undos.matcher.declared]
    # An undo's serial number is its position in the log, so new undos follow the stored entries.
    new = [undo for undo in pending if undo.serial > stored_count]
    # `named_tasks` has the task names of all undos that the code has declared in this replay. The
    # run itself stops if a new undo may replace a stored one of the same task.
    removed = [undo for undo in undeclared if undo.name not in undos.named_tasks]
    if new and removed:
        text = (
            f"It would declare the undo {new[0].name} in place of the stored {removed[0].name}. "
            "Both would run."
        )
        return Finding(Problem.REPEATS, text)
    unknown = _unknown_undo(run)
    if unknown is not None:
        return unknown
    if removed and is_suspended:
        text = (
            f"The code no longer declares the pending undo {removed[0].name}. It still runs, "
            "in addition to any compensation in `except` blocks."
        )
        return Finding(Problem.UNCHECKED, text)
    return None


def _changed_undo(run: Run) -> Finding | None:
    """Warns of a pending undo that stands for a declaration with other values."""
    changes = run.undos.matcher.changes
    for serial in changes.paired if changes else ():
        if undo := run.undos.log.pending.get(serial):
            text = (
                f"The undo {undo.name} has other arguments than before, and keeps the stored ones. "
                "If it reverses other work, declare the stored undo ahead of it."
            )
            return Finding(Problem.UNCHECKED, text)
    return None


def _unknown_undo(run: Run) -> Finding | None:
    """Looks for a pending undo that the app does not define.

    The undo's task may be defined in another program. So a missing task is a definite problem only
    if the code no longer declares the undo.
    """
    for undo in run.undos.log.pending.values():
        child = run.history.steps.get(undo.step_name)
        has_run = child is not None and child.outcome == OK
        if has_run or undo.name in run.undos.named_tasks:
            continue
        if run.definition.find_task(undo.name) is None:
            text = f"The app has no task for its pending undo {undo.name}."
            if _is_running_undos(run):
                return Finding(Problem.UNCHECKED, f"{text} Another program must have it.")
            return Finding(Problem.UNKNOWN, text)
    return None


def _check_steps(
    page: StepPage,
    play: Callable[[Replay], Ended],
    replay: Replay,
    ended: Ended,
    *,
    is_suspended: bool,
) -> Finding | None:
    """Compares the steps that the first replay has asked for with the stored steps."""
    run = replay.run
    ahead = [] if run is None else _unreached(run)
    if _is_failure(ended):
        is_code_at_fault = run is None or is_suspended or not _is_new_step_failure(run, replay)
        if is_code_at_fault:
            return Finding(Problem.DIES, whole_summary(ended.error))
    if run is None:  # A hook has skipped the function.
        return None
    starting = _starting_steps(run, replay, ahead)
    departure = _departure(starting, ahead)
    # The real task may be suspended at a wait that has no stored step. `awaited` describes that
    # wait until the replay reaches it. If `awaited` is still set, the new steps precede the wait.
    before_wait = []
    if run.steps.awaited:
        before_wait = [step for step in starting if step.kind not in (WAIT, FIRST)]
    suspects = [departure.new] if departure else before_wait
    for new in suspects:
        if new.error is not None:
            error = first_line(describe(new.error))
            return Finding(Problem.DIES, f"It would make the {_title(new)} because of {error}")
    if departure:
        new, old = departure
        stand_ins = [step for step in ahead if step.made >= old.made and _may_replace(new, step)]
        if stand_ins:
            old = stand_ins[0]
        if _is_renamed(page, play, new, old, stand_ins):
            text = f"It would make the {_title(new)} in place of the stored {_title(old)}."
            return Finding(Problem.REPEATS, text)
        return _inserted(new, f"the {_title(departure.stored)}")
    if before_wait:
        return _inserted(before_wait[0], f"the wait for {run.steps.awaited}")
    overtaken = run.steps.overtaken
    for new in starting:
        if new.name in overtaken:
            return _inserted(new, f"the {_title(overtaken[new.name])}")
    removed = _warning_of_removed_calls(run, ahead, is_suspended=is_suspended)
    text = " ".join(filter(None, [*_warnings_of_changed_calls(run), removed]))
    return Finding(Problem.UNCHECKED, text) if text else None


def _warnings_of_changed_calls(run: Run) -> Iterator[str]:
    """Warns of the calls with other arguments, whose stored results may belong to other calls."""
    if steps := list(map(repr, run.names.changed_first_calls)):
        subject = f"step {steps[0]} has" if len(steps) == 1 else f"steps {_listed(steps)} have"
        yield (
            f"The {subject} other arguments than before. Such a call keeps its stored result. If "
            "a deploy has removed an earlier call, this call is skipped: give it another name. If "
            "its name is used again, as in a loop, the workflow dies, unless the call has the "
            "option check_arguments=False."
        )
    yield from list(dict.fromkeys(run.steps.doubts))[-_TITLE_COUNT_MAX:]


def _listed(titles: Sequence[str]) -> str:
    """Joins the titles of calls. Of too many, it keeps the last, whose code is likely to recur."""
    omitted_count = len(titles) - _TITLE_COUNT_MAX
    text = ", ".join(titles[-_TITLE_COUNT_MAX:])
    return f"{text} and {omitted_count:,} more" if omitted_count > 0 else text


def _warning_of_removed_calls(run: Run, ahead: list[Step], *, is_suspended: bool) -> str:
    """Warns of removed steps and children, because a later call may have the name of one.

    The replay ends at the current wait or the next step, so it cannot tell whether a call follows.
    It must not go on with invented results: the code behind an approval would then run without one.
    """
    if run.context.name == GRAPH_NAME or run.is_last:
        return ""  # A graph does not submit its finished parts again.
    # Numbered names count as one, so that a removed loop hides no other call.
    removed: dict[str, Step] = {}
    for step in ahead:
        is_passed = is_suspended or step.made < run.steps.position
        # A child without arguments has no digest, but any submit of its task would get its name.
        has_default_name = step.kind == CHILD and step.name == step.child_name
        is_task_gone = has_default_name and not run.definition.find_task(step.name)
        may_clash = (step.digest or has_default_name) and not is_task_gone
        if is_passed and may_clash and not is_from_handler(step):
            removed.setdefault(_NUMBER.sub("", step.name), step)
    steps = list(removed.values())
    if not steps:
        return ""
    titles = _listed(list(map(_title, steps)))
    return (
        f"The code no longer makes the stored {titles} before the place where the check ends. "
        "That is safe unless a later call has such a name. That call stops the workflow, or is "
        f"skipped if it has the same arguments. {advice_on_moved_call(steps[0])}"
    )


def _is_failure(ended: Ended) -> bool:
    """Returns whether the call has failed without asking to run again after a delay."""
    return not ended.ok and ended.again_ms is None and ended.retry_ms is None


def _is_new_step_failure(run: Run, replay: Replay) -> bool:
    """Returns whether the replay's error comes from a step that has failed since the last run."""
    if run.steps.is_replaying:
        return False  # An earlier run got past this place.
    if not replay.error:
        return False
    return bool(run.final_errors.failed_steps(replay.error))


def _unreached(run: _CheckedRun) -> list[Step]:
    """Returns the stored steps that the run has not used.

    Steps named like `x/part` are left out if `x` is a new step. They hold partial results of `x`.
    """
    owners = {step.name for step in run.steps.new if step.kind == STEP}
    unreached = run.steps.unreached()
    return [step for step in unreached if step.name.rpartition(SEPARATOR)[0] not in owners]


def _starting_steps(run: _CheckedRun, replay: Replay, ahead: list[Step]) -> list[_NewStep]:
    """Returns the new steps that would start. `ahead` lists the unreached stored steps."""
    if isinstance(run.report, Wait):
        replay.note(run.report)
    history = run.history
    # Collect the steps whose functions would not be called: those that get a result at once, like
    # `taskq.now`, and those that were interrupted or cancelled in an earlier run.
    skipped = replay.stored | history.interruptions.notes.keys()
    skipped |= {history.place_of(point) for point in history.cancel_points}
    begun = set(replay.started)
    # A wait is stored only when it ends, so even an unchanged wait looks like a new step. Count the
    # replay's last wait as new only if the real task was waiting for something that the replay
    # has not reached. That is a wait without a stored step (`awaited`), or a step in `ahead`.
    if run.steps.awaited or any(_is_wait_or_unfinished(step) for step in ahead):
        begun.add(run.waits_at)

    def would_start(step: _NewStep) -> bool:
        if step.kind == STEP:
            return step.name not in skipped
        return step.name in begun

    return [step for step in run.steps.new if would_start(step)]


def _is_wait_or_unfinished(step: Step) -> bool:
    return step.kind not in _WORK_KINDS or not step.number


def _departure(starting: list[_NewStep], ahead: list[Step]) -> _Departure | None:
    """Returns the first place where the code departs from its history, or None.

    `starting` lists the new steps, and `ahead` lists the stored steps that the code has not
    reached. The function finds the first step in `ahead` that was created after the place of any
    new step. It pairs that stored step with the closest new step before it.
    """
    if not starting:
        return None
    earliest = min(new.after for new in starting)
    index = bisect_right(ahead, earliest, key=lambda step: step.made)
    if index == len(ahead):
        return None
    stored = ahead[index]
    earlier = [new for new in starting if new.after < stored.made]
    return _Departure(max(earlier, key=lambda new: new.after), stored)


def _may_replace(new: _NewStep, old: Step) -> bool:
    return new.kind == old.kind or (new.kind in _WORK_KINDS and old.kind in _WORK_KINDS)


def _is_renamed(
    page: StepPage, play: Callable[[Replay], Ended], new: _NewStep, old: Step, stand_ins: list[Step]
) -> bool:
    """Replays the workflow with stand-ins, and returns whether `new` is `old` under a new name."""
    if not stand_ins:
        return False
    if new.kind in (WAIT, FIRST):  # Nothing can stand in for a signal, so assume a rename.
        return True
    replay = Replay(page, stand_ins)
    ended = play(replay)
    run = replay.run
    if run is None or old.name in run.steps.used:
        return False
    last_step = next(reversed(run.steps.used), "")
    # If the code fails on the old step's result, the two steps probably do different work.
    fails_at_new_step = _is_failure(ended) and last_step == new.name
    if old.kind == CHILD and not old.number:
        # The old child has no result yet, so its stand-in returned None. That alone may explain a
        # failure. So require a second sign of a difference: the app still defines the old task.
        are_different = fails_at_new_step and bool(run.definition.find_task(old.child_name))
    else:
        are_different = fails_at_new_step or new.name in run.steps.misread
    return not are_different


def _inserted(new: _NewStep, old: str) -> Finding:
    text = (
        f"It would make the new {_title(new)} after {old}, which comes later in the "
        "code. Put the new one under taskq.patched()."
    )
    return Finding(Problem.INSERTED, text)


def _title(step: _NewStep | Step) -> str:
    if step.kind == TIMER and step.name.endswith(TIMEOUT):
        return f"wait {step.name.removesuffix(TIMEOUT)!r}"
    return f"{_KIND_TITLES.get(step.kind, 'step')} {step.name!r}"
