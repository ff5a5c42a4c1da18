"""Collects tasks into batches, for functions that process many tasks in one call.

`Batches` sits between the worker and its executor, and exists only if the app has batch functions.
When a batch is full or its wait has expired, the executor receives it as a single run (one call of
a function). Other tasks pass straight through. Tasks are identified by their lease tokens.

A batch does not occupy an executor slot while it is gathering tasks. Two rules keep batches and
other runs from starving each other:

1. If a long run is about to take the last free slot, an older batch starts early and gets the slot.

2. If a run waits too long for a slot and is given back to its queue, its task name gets priority.

A task marked `is_extra` has an extra slot, because the worker's running tasks are waiting for it.
Its batch starts at once.
"""

import asyncio
import itertools
import math
from dataclasses import dataclass, field
from typing import NamedTuple

from taskq.functions.function import Ended
from taskq.functions.target import WorkerError
from taskq.limits import FRAME_SIZE_MAX, HIDE_ARGS_HEADER, LEASES_PER_WORKER_MAX, LIMITS_HEADER
from taskq.messages.steps import LoadSteps, PutSteps
from taskq.worker.executors.calls.batch_call import as_one, outcomes_of
from taskq.worker.executors.calls.workload import Workload
from taskq.worker.executors.executor import Executor, Runs, TaskRun, ended_before_start
from taskq.worker.executors.pace import NAMES_MAX, Pace
from taskq.workflows.runs.host import Done

# The maximum number of tasks in all batches. The other half of a worker's leases is left for
# finished tasks whose outcome the cluster has not confirmed yet.
HELD_MAX = LEASES_PER_WORKER_MAX // 2
# A batch starts once its payloads reach this many bytes, even if it is not full.
PAYLOADS_SIZE_MAX = FRAME_SIZE_MAX


class _Kind(NamedTuple):
    """What all tasks of a batch have in common."""

    name: str
    # Each task gets the batch's log and exception, so a visible task would show hidden arguments.
    is_hidden: bool


@dataclass(slots=True)
class _Batch:
    kind: _Kind
    count_max: int
    # Starts the batch when its wait expires.
    timer: asyncio.TimerHandle
    # The tasks, by token. The executor identifies the batch by the first token.
    runs: dict[int, TaskRun] = field(default_factory=dict)
    # The total size of the payloads, in bytes.
    size: int = 0
    # The tokens of the tasks that were told to stop after the batch had started.
    unwanted: set[int] = field(default_factory=set)

    @property
    def name(self) -> str:
        return self.kind.name

    @property
    def first(self) -> TaskRun:
        return next(iter(self.runs.values()))


class Batches:
    """Adds batching to an executor. It acts as the worker's `Executor`, and the executor's `Runs`.

    `concurrency` and `pace` must be the same as the executor's.
    """

    def __init__(
        self, executor: Executor, workload: Workload, concurrency: int, pace: Pace
    ) -> None:
        self._executor = executor
        self._workload = workload
        self._concurrency = concurrency
        self._pace = pace
        # The task names of the runs that have been passed to the executor, by token.
        self._passed: dict[int, str] = {}
        # The priorities of the task names whose runs were given back. The lowest rank goes first.
        # A name is removed when one of its runs ends.
        self._ranks: dict[str, int] = {}
        self._rank_counter = itertools.count()
        # The batches that have not started.
        self._gathering: dict[_Kind, _Batch] = {}
        # The batch of each task, whether started or not.
        self._by_token: dict[int, _Batch] = {}
        # The number of batched tasks that have arrived since the last unbatched task.
        self._streak = 0
        self.blocked = executor.blocked
        self.add_slot = executor.add_slot
        self.has_overdue = executor.has_overdue
        self.stacks = executor.stacks
        self.kill_programs = executor.kill_programs
        self.kill = executor.kill
        self.close = executor.close
        self.child_pids = executor.child_pids

    async def start(self, runs: Runs) -> None:
        """Starts the wrapped executor."""
        self._runs = runs
        self.output = runs.output
        self.queues = runs.queues
        await self._executor.start(self)

    def run(self, run: TaskRun) -> None:
        """Adds a task to its batch, or passes it to the executor if it is not batched."""
        name = run.task.name
        runnable = self._workload.find(name)
        if runnable is None or not runnable.rules.batch:
            self._streak = 0
            if not run.is_extra:
                self._start_priority_batches(run)
            self._pass(run)
            return
        self._streak += 1
        kind = _Kind(name, HIDE_ARGS_HEADER in run.task.headers)
        batch = self._gathering.get(kind)
        if batch is None:
            wait_secs = runnable.rules.batch_wait_ms / 1000
            timer = asyncio.get_running_loop().call_later(wait_secs, self._start_due, kind)
            batch = _Batch(kind, runnable.rules.batch, timer)
            self._gathering[kind] = batch
        if run.is_extra:
            # The extra slot is tied to this token, and a batch is identified by its first token.
            batch.runs = {run.task.token: run, **batch.runs}
        else:
            batch.runs[run.task.token] = run
        batch.size += len(run.task.payload)
        self._by_token[run.task.token] = batch
        if run.is_extra:  # the worker is full and claims nothing, so the batch could not grow
            self._start(self._gathering.pop(kind))
        elif len(batch.runs) >= batch.count_max or batch.size >= PAYLOADS_SIZE_MAX:
            self._start_due(kind)

    def _start_due(self, kind: _Kind) -> None:
        """Starts a batch that is full or has waited long enough. Batches with priority go first."""
        batch = self._gathering.pop(kind)
        if batch.runs:
            self._start_priority_batches(batch.first)
        self._start(batch)

    def _start(self, batch: _Batch) -> None:
        """Passes a batch to the executor as one run, with the earliest deadline of its tasks."""
        batch.timer.cancel()
        runs = list(batch.runs.values())
        if not runs:
            return
        deadline = min((run.deadline_wall for run in runs if run.deadline_wall), default=None)
        now = asyncio.get_running_loop().time()
        combined = as_one([run.task for run in runs])
        self._pass(TaskRun(combined, now, deadline, is_extra=batch.first.is_extra))

    def _pass(self, run: TaskRun) -> None:
        self._passed[run.task.token] = run.task.name
        self._executor.run(run)

    def _start_priority_batches(self, run: TaskRun) -> None:
        """Starts the batches with priority over `run`, if there are not enough slots for all."""
        if not self._gathering:
            return
        priority_batches = [
            batch
            for batch in self._gathering.values()
            if batch.runs and self._has_priority(batch, run)
        ]
        slots_left_for_run = self._concurrency - len(self._passed) - len(priority_batches)
        if slots_left_for_run <= 0:
            for batch in sorted(priority_batches, key=lambda batch: self._rank(batch.name)):
                self._start(self._gathering.pop(batch.kind))

    def _has_priority(self, batch: _Batch, run: TaskRun) -> bool:
        """Returns whether a gathering batch should get a slot before `run`."""
        batch_rank = self._rank(batch.name)
        run_rank = self._rank(run.task.name)
        if batch_rank != run_rank:
            return batch_rank < run_rank
        if LIMITS_HEADER in run.task.headers and LIMITS_HEADER not in batch.first.task.headers:
            # Only `run` has a rate or concurrency limit. It has been using up that limit since it
            # was claimed, so it must start soon.
            return False
        # An older batch goes first if `run` would still hold the slot when the batch is due.
        run_ends_at = asyncio.get_running_loop().time() + self._pace.expect(run.task.name)
        is_batch_older = batch.first.task.token < run.task.token  # tokens grow with each claim
        return is_batch_older and run_ends_at > batch.timer.when()

    def _rank(self, name: str) -> float:
        return self._ranks.get(name, math.inf)

    def _note_given_back(self, name: str) -> None:
        if len(self._ranks) >= NAMES_MAX:
            self._ranks.clear()
        self._ranks.setdefault(name, next(self._rank_counter))

    def claimable(self) -> int:
        """Returns how many tasks to claim. If a slot is free, that includes tasks to fill batches.

        A claim cannot select tasks by name, so a large claim might return more unbatched tasks than
        there are slots. To fill batches, the worker therefore claims only as many tasks as it has
        just received for batches in a row (`_streak`).
        """
        free = self._executor.claimable()
        if not free:
            return 0
        missing = sum(batch.count_max - len(batch.runs) for batch in self._gathering.values())
        wanted_for_batches = min(missing, self._streak)
        wanted = max(free, wanted_for_batches)
        allowed = HELD_MAX - len(self._by_token)
        return max(0, min(wanted, allowed))

    def give_back(self) -> None:
        """Gives back all unstarted tasks, including the tasks in gathering batches."""
        self._executor.give_back()
        gathering = self._gathering
        self._gathering = {}
        for batch in gathering.values():
            batch.timer.cancel()
            if batch.runs:
                self._note_given_back(batch.name)
                self.run_given_back(batch.first.task.token)

    def stop(self, token: int, reason: str = "") -> None:
        """Stops a task, or removes it from its gathering batch.

        A started batch continues until all its tasks have been cancelled. A `reason`, such as an
        exceeded time limit, stops the whole batch at once.
        """
        batch = self._by_token.get(token)
        if batch is None:
            self._executor.stop(token, reason)
        elif self._gathering.get(batch.kind) is batch:
            del self._by_token[token]
            batch.size -= len(batch.runs.pop(token).task.payload)
            self._runs.run_ended(token, ended_before_start(reason))
        else:
            batch.unwanted.add(token)
            if reason or len(batch.unwanted) == len(batch.runs):
                self._executor.stop(next(iter(batch.runs)), reason)

    def is_stopping(self) -> bool:
        """Returns whether the worker is shutting down."""
        return self._runs.is_stopping()

    def run_stopping(self, tokens: list[int], reason: str) -> None:
        """Tells the worker all tasks of a run that was told to stop."""
        self._runs.run_stopping(self._tokens(tokens[0]), reason)

    def run_ended(self, token: int, ended: Ended, secs: float = 0.0) -> None:
        """Reports an outcome to the worker for each task of a finished run."""
        name = self._passed.pop(token)
        self._ranks.pop(name, None)
        tokens = self._tokens(token)
        is_batch = token in self._by_token
        outcomes = outcomes_of(ended, len(tokens)) if is_batch else [ended]
        for member, outcome in zip(tokens, outcomes, strict=True):
            self._by_token.pop(member, None)
            self._runs.run_ended(member, outcome, secs)

    def run_given_back(self, token: int) -> None:
        """Gives each task of an unstarted run back to the worker."""
        if token in self._passed:
            self._note_given_back(self._passed.pop(token))
        for member in self._tokens(token):
            self._by_token.pop(member, None)
            self._runs.run_given_back(member)

    def room_made(self) -> None:
        """Tells the worker that more tasks can be claimed."""
        self._runs.room_made()

    def executor_broke(self, error: WorkerError) -> None:
        """Forwards the executor's fatal error to the worker."""
        self._runs.executor_broke(error)

    async def extend(self, token: int, lease_ms: int | None) -> int:
        """Extends the leases of all tasks in a run, and returns the shortest granted time."""
        extensions = [self._runs.extend(member, lease_ms) for member in self._tokens(token)]
        return min(await asyncio.gather(*extensions))

    def ask(self, command: PutSteps | LoadSteps, done: Done) -> None:
        """Forwards a workflow's request to the worker."""
        self._runs.ask(command, done)

    def ask_directly(self, command: PutSteps | LoadSteps) -> object:
        """Forwards a workflow's blocking request to the worker."""
        return self._runs.ask_directly(command)

    def _tokens(self, token: int) -> list[int]:
        """Returns the tokens of all tasks in a run."""
        batch = self._by_token.get(token)
        return [token] if batch is None else list(batch.runs)
