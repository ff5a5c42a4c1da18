"""Computes the expected outcome of a workflow from its stored steps.

It shares no code with the workflow engine. It walks the program once, never waits, and executes
branches sequentially. Only the point of a cancellation is taken from the real run, because it
depends on timing.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

import taskq
from chaos.workflows.account import RunLog
from chaos.workflows.programs import ALWAYS, FAILURES, STOPPED_TEXT, Block, Event, Job, Player
from taskq.messages.steps import Step
from taskq.results import TaskState

CANCELLED = {"raised": taskq.CancelRequested.__name__}


class Contradiction(Exception):
    """No run may end with these steps."""


class _Stopped(Exception):
    """The run was stopped before this operation, because the code had caught its cancellation."""


def interpret(run: RunLog, steps: Sequence[Step]) -> tuple[set[TaskState], list[Event]]:
    """The possible states and the events of a task after this last run. Raises Contradiction."""
    player = _Interpreter(run, steps)
    try:
        player.play(run.block).send(None)
    except StopIteration:
        return {TaskState.COMPLETED}, player.trace
    except _Stopped:
        _require(player.has_stopped_outside_undo, "it was stopped inside an undo")
        return {TaskState.DEAD}, player.trace
    except taskq.CancelRequested:
        return {TaskState.CANCELLED}, player.trace
    except FAILURES as error:
        # A pending cancel that the run has heard of ends the task in two cases: it has passed over
        # an undo, or the error is that of a cancelled child.
        may_end_task = player.has_undone or isinstance(error, taskq.TaskCancelled)
        more = [TaskState.CANCELLED] if player.cancel and may_end_task else []
        return {TaskState.DEAD, *more}, player.trace
    raise AssertionError("the interpreter has awaited something")


class _Interpreter(Player):
    def __init__(self, run: RunLog, steps: Sequence[Step]) -> None:
        super().__init__([])
        self._steps = {step.name: step for step in steps if step.kind not in ("signal", "cancel")}
        self._unread = {step.name: step for step in steps if step.kind == "signal"}
        self.cancel = next((step.number for step in steps if step.kind == "cancel"), 0)
        places = [name for name, event in run.trace if event == CANCELLED]
        _require(len(places) <= bool(self.cancel), f"the cancel was raised at {places}")
        self._place = places[0] if places else None
        self._is_in_branch = self._is_undoing = self.has_undone = False
        self._reached = {name for name, _ in run.trace}
        self._was_stopped = bool(places) and STOPPED_TEXT in getattr(run.report, "error", "")
        self.has_stopped_outside_undo = False

    async def undo(self, block: Block) -> None:
        before, self._is_undoing, self.has_undone = self._is_undoing, True, True
        try:
            await self.play(block)
        finally:
            self._is_undoing = before

    async def side_by_side(self, blocks: list[Block]) -> list[Exception | None]:
        before, self._is_in_branch = self._is_in_branch, True
        errors = []
        for block in blocks:
            with suppress(_Stopped):
                errors.append(await self.branch(block))
        self._is_in_branch = before
        if len(errors) < len(blocks):
            raise _Stopped
        return errors

    def _heed_cancel(self, name: str, awaited: Sequence[str] = (), *, is_work: bool = True) -> None:
        """A wait gives way to a cancel exactly if one of its results came later, or never. The work
        of an undo never does. After the cancel, no other step begins."""
        self._heed_stop(name)
        if is_work and self._is_undoing:
            _require(name != self._place, f"the cancel has skipped the undo {name}")
            return
        found = [self._steps.get(one) for one in awaited]
        is_first = all(one is not None and 0 < one.number < self.cancel for one in found)
        if name == self._place:
            is_decided = is_first and not any(one.dropped for one in found if one)
            _require(not (awaited and is_decided), f"the cancel has overtaken {name}")
            self.cancel = 0
            raise taskq.CancelRequested(name)
        may_follow = self._is_in_branch and self._place is not None
        _require(not self.cancel or is_first or may_follow, f"{name} has overtaken the cancel")

    def _heed_stop(self, name: str) -> None:
        if self._was_stopped and name not in self._reached:
            self.has_stopped_outside_undo |= not self._is_undoing
            raise _Stopped

    def _ended(self, name: str) -> Step:
        step = self._steps.get(name)
        if step is None or not step.number:
            raise Contradiction(f"{name} has no result")
        return step

    async def step(self, name: str, failures: int) -> Any:
        self._heed_cancel(name)
        follows_cancel = self._place is not None and not self.cancel
        is_allowed = self._is_undoing or self._is_in_branch or not follows_cancel
        _require(is_allowed, f"the step {name} has followed the cancel")
        step = self._ended(name)
        if step.outcome == "ok":
            _require(failures != ALWAYS, f"{name} cannot succeed")
            return _value(step)
        _require(failures == ALWAYS, f"{name} has had no retry")
        raise taskq.StepFailed(name, "", "")

    async def now(self, name: str) -> str:
        self._heed_stop(name)
        return datetime.fromisoformat(_value(self._ended(name))).isoformat()

    async def sleep(self, name: str, secs: float) -> None:
        self._heed_cancel(name, [name], is_work=False)
        self._ended(name)

    async def start(self, name: str, job: Job) -> None:
        self._heed_cancel(name)
        _require(name in self._steps, f"the child {name} was not made")

    async def join(self, name: str, child: str) -> Any:
        self._heed_cancel(name, [child])
        return _result(self._ended(child))

    async def gather(self, name: str, jobs: list[Job]) -> list[Any]:
        children = [f"{name}/{index}" for index in range(len(jobs))]
        self._heed_cancel(name, children)
        return [_result(step) for step in [self._ended(child) for child in children]]

    async def first(self, name: str, children: list[str], timeout_secs: float | None) -> str:
        self._heed_cancel(name)
        return self._winner(name, [self._steps[child] for child in children]).name

    async def wait(self, name: str, timeout_secs: float | None) -> Any:
        self._heed_cancel(name, is_work=False)
        signals = list(self._unread.values())
        if self._is_in_branch:  # another branch may have been first to take any of them
            signals = [one for one in signals if one.name in _value(self._ended(name)).values()]
        return _value(self._unread.pop(self._winner(name, signals).name))

    def _winner(self, name: str, rivals: list[Step]) -> Step:
        timer, choice = self._steps.get(f"{name}/timeout"), self._ended(name)
        if timer is not None and timer.outcome == "ok" and timer.dropped == choice.dropped:
            rivals.append(timer)
        ended = sorted((one for one in rivals if one.number), key=lambda one: one.number)
        stored = _value(choice)
        _require(bool(ended) and stored == {ended[0].kind: ended[0].name}, f"{stored} won {name}")
        if ended[0] is timer:
            raise TimeoutError(name)
        return ended[0]

    async def restart(self, name: str, block: Block) -> None:
        self._heed_stop(name)
        if name == self._place:
            self._heed_cancel(name, is_work=False)
        raise Contradiction("it has ended instead of restarting")


def _require(holds: bool, otherwise: str) -> None:
    if not holds:
        raise Contradiction(otherwise)


def _value(step: Step) -> Any:
    return json.loads(step.value or b"null")


def _result(child: Step) -> Any:
    if child.outcome == "ok":
        return _value(child)
    raise (taskq.TaskCancelled if child.outcome == "cancelled" else taskq.TaskFailed)("", "")
