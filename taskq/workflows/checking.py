"""Replays a workflow on a copy of its steps, to tell what the code at hand would do with it.

The run is the same as in a worker, but what it stores is discarded, and it halts before the
function of a step. It has *departed* from its history if it makes something new where an earlier
run has made something else. A second replay then gives the new step the result of the stored one.
If the code still asks for the stored step, the new one was inserted; if not, it is the same work
under another name.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from enum import StrEnum
from typing import Any, NamedTuple

from taskq.functions.context import state_of
from taskq.functions.failure import describe, first_line
from taskq.functions.function import Ended
from taskq.limits import UNKNOWN_RELEASES_MAX
from taskq.messages.steps import SEPARATOR, LoadSteps, PutSteps, Step, StepPage, StepsStored, Wait
from taskq.workflows.call import WorkflowCall
from taskq.workflows.runs.errors import Suspended, causes
from taskq.workflows.runs.history import CHILD, FIRST, OK, STEP, TIMEOUT, TIMER, UNTYPED_STEP, WAIT
from taskq.workflows.runs.host import Done, Host
from taskq.workflows.runs.names import StepNames
from taskq.workflows.runs.replay import RunningStep, RunSteps
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.undo_log import Happened
from taskq.workflows.runs.values import Schema
from taskq.workflows.runs.waits import Waitable

# A second replay passes so many new steps beyond the stored ones. A loop may make them for ever.
_SPARE_STAND_INS = 20
_WORK = (STEP, UNTYPED_STEP, CHILD)
_WORDS = {CHILD: "child", TIMER: "sleep", WAIT: "wait", FIRST: "wait"}

# When the latest stored step that this thread or asyncio task has used was made.
_passed: ContextVar[int] = ContextVar("taskq_passed", default=0)


class Problem(StrEnum):
    """What a check has found."""

    DIES = "dies"
    REPEATS = "repeats"
    INSERTED = "inserted"
    CONTRADICTS = "contradicts"  # it would answer a signal differently than it has
    UNKNOWN = "unknown"  # the app lacks the workflow
    UNCHECKED = "unchecked"


class Finding(NamedTuple):
    """A problem of one workflow, and a sentence about it."""

    problem: Problem
    text: str


class _New(NamedTuple):
    """A name that is not stored, and the greatest number that the code had passed at its use."""

    name: str
    kind: str
    after: int
    # The exception that the code was handling, unless a step or a cancel has raised it.
    error: BaseException | None


class Replay(Host):
    """Stands in for the cluster in one run. `page` has all steps of the task. The run's context
    must have this host, and its call must be a `CheckedCall`."""

    def __init__(self, page: StepPage, stand_ins: Sequence[Step] = ()) -> None:
        super().__init__(self._send)
        # With the last release, a missing key kills the task, as it would in the end.
        self._page = page._replace(unknown_releases=UNKNOWN_RELEASES_MAX)
        self._last = page.last
        # In a second replay, the stored steps whose results new steps get.
        self.stand_ins = stand_ins
        self.run: _CheckedRun | None = None
        self.error: BaseException | None = None
        # The names of what the run has sent: results, and children and timers.
        self.stored: set[str] = set()
        self.started: set[str] = set()

    @property
    def progress(self) -> int:
        """Grows as long as the code comes to further steps."""
        return 0 if self.run is None else len(self.run.steps.used)

    def _send(self, command: PutSteps | LoadSteps, done: Done) -> None:
        page = self._page
        if isinstance(command, LoadSteps):
            self._page = page._replace(steps=[])
            done(page)
            return
        self.note(command)
        numbers = [self._last + 1 + index for index in range(len(command.results))]
        self._last += len(numbers)
        counts = page.ended, page.told, self._last, page.generation, page.cancel
        done(StepsStored(*counts, page.retries_left, numbers))

    def note(self, command: PutSteps | Wait) -> None:
        """Keeps the names of the steps in a command."""
        self.stored.update(one.name for one in command.results)
        self.started.update(one.name for one in command.children)
        self.started.update(one.name for one in command.timers)


class _CheckedNames(StepNames):
    """Notes the names that the code has asked for. A sleep has one, but a wait's timer has none."""

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self.taken: set[str] = set()

    def take(self, name: str, arguments: bytes | None = None) -> str:
        numbered = super().take(name, arguments)
        if not self._run.is_halted:
            self.taken.add(numbered)
        return numbered


class _CheckedSteps(RunSteps):
    """Notes the names that are new, and runs no step."""

    def __init__(self, run: Run, names: _CheckedNames, stand_ins: Sequence[Step]) -> None:
        super().__init__(run)
        self._names = names
        self.new: list[_New] = []
        # For a new child, the first stored step that the code has used after it.
        self.overtaken: dict[str, Step] = {}
        self._children: list[str] = []
        self._stand_ins = [*stand_ins, *[*stand_ins[-1:]] * _SPARE_STAND_INS][::-1]
        # The names that got a stand-in, and those whose types have refused its value.
        self.stood_in: list[str] = []
        self.misread: set[str] = set()

    def use(self, name: Any, kind: str, is_checked: bool = False) -> Step | None:
        stored = super().use(name, kind, is_checked)
        if stored is not None:
            _passed.set(max(_passed.get(), stored.made))
            self.overtaken.update(dict.fromkeys(self._children, stored))
            self._children.clear()
        elif name not in self._history.dropped and (kind != TIMER or name in self._names.taken):
            error = sys.exception()
            if not isinstance(error, Exception) or self._is_expected(error):
                error = None
            self.new.append(_New(name, kind, max(self.position, _passed.get()), error))
            if kind == CHILD:
                self._children.append(name)
            if self._stand_ins and kind in (STEP, CHILD, TIMER):
                return self._stand_in(name, kind, self._stand_ins.pop())
        return stored

    def _is_expected(self, error: BaseException) -> bool:
        return any(self._run.is_final(one) or self._run.cancel.is_in(one) for one in causes(error))

    def _stand_in(self, name: str, kind: str, old: Step) -> Step:
        if not (old.number and old.kind.endswith(kind)):
            old = old._replace(kind=kind, number=old.made, outcome=OK, value=None)
        self.stood_in.append(name)
        self._history.steps[name] = old
        return old

    def value(self, stored: Step, schema: Schema) -> Any:
        if self.stood_in and stored.name not in self.used and self.problem_with(stored, schema):
            self.misread.add(self.stood_in[-1])
            return None
        return super().value(stored, schema)

    def start(self, step: RunningStep) -> None:
        self._run.start_again()
        raise Suspended


class _CheckedRun(Run):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        assert isinstance(self.host, Replay), "a check has a host of its own"
        self.host.run = self
        self.names: _CheckedNames = _CheckedNames(self)
        self.steps: _CheckedSteps = _CheckedSteps(self, self.names, self.host.stand_ins)
        # The wait at which a run without other asyncio tasks was suspended.
        self.waits_at = ""

    def lacks(self, level: int) -> bool:
        return False  # its page does not tell the level

    def suspend(self, waitables: Sequence[Waitable], *, has_locks: bool = False) -> None:
        if self.is_alone:
            self.waits_at = waitables[0].name if waitables else ""
        super().suspend(waitables, has_locks=has_locks)


class CheckedCall(WorkflowCall):
    """A call whose run is checked. No hook hears of its failure."""

    __slots__ = ()

    _RUN: Callable[..., Run] = _CheckedRun

    def _call(self, run: Run, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        if run.undos.log.ending:  # Only a worker gets the tasks of the undos.
            run.start_again()
            raise Suspended
        return super()._call(run, args, kwargs)

    def raised(self, error: BaseException) -> Ended:
        """See `Call`."""
        host = state_of(self.run).host
        assert isinstance(host, Replay), "a check has a host of its own"
        host.error = error
        ended = super().raised(error)
        self.failures.clear()
        return ended


def check(page: StepPage, play: Callable[[Replay], Ended], *, is_suspended: bool) -> Finding | None:
    """What is wrong with a workflow whose steps are `page`; None if it would simply go on. `play`
    calls its function with a host."""
    ended = play(replay := Replay(page))
    run = replay.run
    if run is not None and _is_running_undos(run):
        return _unknown_undo(run)  # its function is not called any more
    finding = _check_steps(page, play, replay, ended, is_suspended=is_suspended)
    if run is None or (finding is not None and finding.problem is not Problem.UNCHECKED):
        return finding
    if run.steps.contradiction:
        return Finding(Problem.CONTRADICTS, run.steps.contradiction)
    return _check_undos(run, is_suspended=is_suspended) or finding


def _is_running_undos(run: Run) -> bool:
    """Whether the workflow's function has ended in an earlier run."""
    return bool(run.undos.log.ending) and run.undos.ending is None


def _check_undos(run: Run, *, is_suspended: bool) -> Finding | None:
    """Compares the undos that the code has declared with the stored ones."""
    undos = run.undos
    is_early = is_suspended or run.steps.is_replaying
    if is_early and undos.ending is not None:
        how, outcome = undos.ending
        if how is Happened.FAILED:
            error = first_line(describe(outcome))
            return Finding(Problem.DIES, f"It would run its undos because of {error}")
        if how is Happened.ROLLED_BACK:
            return Finding(Problem.CONTRADICTS, "It would roll back at a place that it has passed.")
    stored_count = len(run.history.undo_entries)
    pending = undos.log.pending.values()
    undeclared = [undo for undo in pending if undo.serial not in undos.declared]
    new = [undo for undo in pending if undo.serial > stored_count]
    if new and undeclared:
        text = (
            f"It would declare the undo {new[0].name} in place of the stored {undeclared[0].name}, "
            "with another task or other arguments. Both would run."
        )
        return Finding(Problem.REPEATS, text)
    unknown = _unknown_undo(run)
    removed = [undo for undo in undeclared if undo.name not in undos.named_tasks]
    if unknown is None and removed and is_suspended:
        text = (
            f"The code no longer declares the pending undo {removed[0].name}. It still runs, "
            "in addition to any compensation in `except` blocks."
        )
        return Finding(Problem.UNCHECKED, text)
    return unknown


def _unknown_undo(run: Run) -> Finding | None:
    """Looks for an undo that has yet to run, and whose task the app lacks. That task may be one of
    another program, so it is a problem only if the code is known to have dropped the undo."""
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
    run = replay.run
    ahead = [] if run is None else _unreached(run)
    if _is_failure(ended):
        # A failure that has come since the last run, and that nothing has followed, is no matter
        # of the code's version.
        is_news = run is not None and not is_suspended and not run.steps.is_replaying
        if not (is_news and run and replay.error and run.failed_steps(replay.error)):
            return Finding(Problem.DIES, ended.error.rpartition("\n")[2])
    if run is None:  # a hook has not called the function
        return None
    made = _made(run, replay, ahead)
    departure = _departure(made, ahead)
    # A wait without a time-out has no step, but is ahead all the same.
    early = [one for one in made if run.steps.awaited and one.kind not in (WAIT, FIRST)]
    for new in departure[:1] if departure else early:
        if new.error is not None:
            error = first_line(describe(new.error))
            return Finding(Problem.DIES, f"It would make the {_title(new)} because of {error}")
    if departure:
        new, old = departure
        stand_ins = [one for one in ahead if one.made >= old.made and _may_replace(new, one)]
        old = stand_ins[0] if stand_ins else old
        if _is_renamed(page, play, new, old, stand_ins):
            text = f"It would make the {_title(new)} in place of the stored {_title(old)}."
            return Finding(Problem.REPEATS, text)
        return _inserted(new, f"the {_title(departure[1])}")
    if early:
        return _inserted(early[0], f"the wait for {run.steps.awaited}")
    overtaken = run.steps.overtaken
    if late := next((one for one in made if one.name in overtaken), None):
        return _inserted(late, f"the {_title(overtaken[late.name])}")
    return Finding(Problem.UNCHECKED, run.steps.doubt) if run.steps.doubt else None


def _is_failure(ended: Ended) -> bool:
    return not ended.ok and ended.again_ms is None and ended.retry_ms is None


def _unreached(run: _CheckedRun) -> list[Step]:
    """Without the parts that a step has stored of its own result."""
    owners = {one.name for one in run.steps.new if one.kind == STEP}
    found = run.steps.unreached()
    return [one for one in found if one.name.rpartition(SEPARATOR)[0] not in owners]


def _made(run: _CheckedRun, replay: Replay, ahead: list[Step]) -> list[_New]:
    """The new steps that would begin."""
    if isinstance(run.report, Wait):
        replay.note(run.report)
    history = run.history
    # These have their results at once, as `now` has, or end without one.
    passed = replay.stored | history.interruptions.keys()
    passed |= {one.place for one in history.cancel_points}
    begun = set(replay.started)
    # A wait is stored only at its end. It is new if the task has waited for something else.
    if run.steps.awaited or any(one.kind not in _WORK or not one.number for one in ahead):
        begun.add(run.waits_at)
    return [
        one
        for one in run.steps.new
        if (one.name not in passed if one.kind == STEP else one.name in begun)
    ]


def _departure(made: list[_New], ahead: list[Step]) -> tuple[_New, Step] | None:
    """The first stored step that a new one stands before, and the new one that is nearest to it."""
    numbers = [one.made for one in ahead]
    pairs = [(bisect_right(numbers, one.after), one) for one in made]
    index, new = min(pairs, key=lambda pair: (pair[0], -pair[1].after), default=(len(ahead), None))
    return (new, ahead[index]) if new is not None and index < len(ahead) else None


def _may_replace(new: _New, old: Step) -> bool:
    return new.kind == old.kind or (new.kind in _WORK and old.kind in _WORK)


def _is_renamed(
    page: StepPage, play: Callable[[Replay], Ended], new: _New, old: Step, stand_ins: list[Step]
) -> bool:
    if not stand_ins or new.kind in (WAIT, FIRST):  # nothing can stand in for a signal
        return bool(stand_ins)
    ended = play(replay := Replay(page, stand_ins))
    if (run := replay.run) is None or old.name in run.steps.used:
        return False
    is_stuck = _is_failure(ended) and next(reversed(run.steps.used), "") == new.name
    if old.kind == CHILD and not old.number:  # it has no result yet with which the code could go on
        return not (is_stuck and run.definition.find_task(old.child_name))
    return not (is_stuck or new.name in run.steps.misread)


def _inserted(new: _New, old: str) -> Finding:
    text = (
        f"It would make the new {_title(new)} after {old}, which comes later in the "
        "code. Put the new one under taskq.patched()."
    )
    return Finding(Problem.INSERTED, text)


def _title(step: _New | Step) -> str:
    if step.kind == TIMER and step.name.endswith(TIMEOUT):
        return f"wait {step.name.removesuffix(TIMEOUT)!r}"
    return f"{_WORDS.get(step.kind, 'step')} {step.name!r}"
