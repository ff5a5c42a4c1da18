"""Generates random workflows as data. A block is a list of operations `[kind, name, ...]`."""

import itertools
import random
from abc import ABC, abstractmethod
from typing import Any

import taskq

QUEUE = "workflows"
# The names of the tasks: two workflows, and a task without steps.
PLAIN, COROUTINE, LEAF = "plain", "coroutine", "leaf"
# A leaf that is submitted with `at_most_once`.
SINGLE_RUN_LEAF = "single-run-leaf"
LEAVES = (LEAF, SINGLE_RUN_LEAF)
# How the reason begins for a task that `at_most_once` or `total_timeout` has ended.
INTERRUPTED_PREFIX = "not run again (at_most_once)"
TIMED_OUT_PREFIX = "total_timeout of"
# A part of the error of a workflow that was stopped because it went on after its cancellation.
STOPPED_TEXT = "has caught its cancellation"
RETRIES = 2
# So many calls of a step's function fail.
NEVER, ONCE, ALWAYS = 0, 1, 10**6
FAILURES = (
    *(taskq.StepFailed, taskq.TaskFailed, taskq.TaskCancelled),
    *(taskq.CancelRequested, TimeoutError),
)

Block = list[list[Any]]
# The name of a task, a label that no other job has, and a block. A leaf with a block fails.
Job = list[Any]
# The name of an operation, and {"value": ...} or {"raised": ...}.
Event = list[Any]


def draw(chance: random.Random, label: str, depth: int = 2, leaf: str = LEAF) -> Job:
    """Returns a workflow with at most `depth` generations of children. `leaf` names its leaves."""
    task = chance.choice((PLAIN, COROUTINE))
    author = _Author(chance, label, depth, leaf, may_branch=task == COROUTINE)
    block = author.block(chance.randint(2, 5), nesting=2)
    if chance.random() < 0.2:
        again = [["wait", "next", None], *author.block(2, nesting=1)]
        block += [["wait", "next", None], ["restart", "", again]]
    return [task, label, block]


class _Author:
    def __init__(
        self, chance: random.Random, label: str, depth: int, leaf: str, *, may_branch: bool
    ) -> None:
        self._chance, self._label, self._depth, self._may_branch = chance, label, depth, may_branch
        self._leaf = leaf
        self._numbers = itertools.count(1)

    def block(self, count: int, nesting: int) -> Block:
        return [operation for _ in range(count) for operation in self._piece(nesting)]

    def _name(self) -> str:
        return f"n{next(self._numbers)}"

    def _piece(self, nesting: int) -> Block:
        pick, name = self._chance.choice, self._name()
        kinds = ["step", "step", "step", "sleep", "wait", "wait", "child", "gather", "first", "now"]
        if nesting:
            kinds += ["try"] * 3 + ["both"] * 4 * self._may_branch
        match pick(kinds):
            case "step":
                return [["step", name, pick((*[NEVER] * 8, ONCE, ONCE, ALWAYS))]]
            case "sleep":
                return [["sleep", name, pick((0, 0.1, 1.0))]]
            case "wait":
                timed = [["try", "", [["wait", name, pick((0, 0.3, 2.0))]], [], True]]
                return pick(([["wait", name, None]], [["wait", name, 3.0]], timed, timed))
            case "child":
                rest = pick(
                    ([], [["join", f"{name} ends", name]], [["join", f"{name} ends", name]])
                )
                return [["start", name, self._job()], *self.block(pick((0, 1)), 0), *rest]
            case "gather":
                return [["gather", name, [self._job() for _ in range(pick((0, 2, 2, 5)))]]]
            case "first":
                starts = [["start", self._name(), self._job()] for _ in range(2)]
                return [*starts, ["first", name, [one[1] for one in starts], pick((None, None, 1))]]
            case "try":
                undo = self.block(pick((1, 2)), 0)
                return [["try", "", self.block(3, nesting - 1), undo, pick((True, False))]]
            case "both":
                return [["both", "", [self.block(2, nesting - 1) for _ in range(pick((2, 2, 3)))]]]
        return [["now", name]]

    def _job(self) -> Job:
        label = f"{self._label}.{next(self._numbers)}"
        if self._depth and self._chance.random() < 0.12:
            return draw(self._chance, label, self._depth - 1, self._leaf)
        return [self._leaf, label, [["fail"]] if self._chance.random() < 0.07 else []]


class Player(ABC):
    """Goes through a block. For each other kind of operation it has a method, which gets the rest
    of the operation. `trace` has what they have returned or raised, in order."""

    def __init__(self, trace: list[Event]) -> None:
        self.trace = trace

    async def play(self, block: Block) -> None:
        """Raises one of `FAILURES`."""
        for kind, name, *more in block:
            if kind == "try":
                await self._try(*more)
            elif kind == "both":
                errors = [one for one in await self.side_by_side(*more) if one is not None]
                errors.sort(key=lambda error: not isinstance(error, taskq.CancelRequested))
                if errors:
                    raise errors[0]
            else:
                try:
                    self.trace.append([name, {"value": await getattr(self, kind)(name, *more)}])
                except FAILURES as error:
                    self.trace.append([name, {"raised": type(error).__name__}])
                    raise

    async def _try(self, body: Block, undo: Block, goes_on: bool) -> None:
        try:
            await self.play(body)
        except FAILURES:
            await self.undo(undo)
            if not goes_on:
                raise

    async def undo(self, block: Block) -> None:
        """Plays a block while an exception is being handled."""
        await self.play(block)

    async def branch(self, block: Block) -> Exception | None:
        """Plays a block, and returns its failure."""
        try:
            await self.play(block)
        except FAILURES as error:
            return error
        return None

    @abstractmethod
    async def side_by_side(self, blocks: list[Block]) -> list[Exception | None]:
        """What `branch` returns for each."""
