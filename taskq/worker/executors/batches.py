"""Gathers tasks whose function takes many at once, and gives each batch to an executor as one run.

    task --> gathering --full, or its wait is over--> one run --> an outcome for each task

It stands between the worker and its executor: an `Executor` for the one, `Runs` for the other.
Other tasks pass through. A worker without batch functions has none.

A batch that gathers has no slot yet, so other runs can use the time. If one of them would take the
last slot and keep it, the batch starts early. Whichever run then waits for too long goes back to
its queue, and its name goes first the next time. So neither kind starves.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from dataclasses import dataclass, field
from typing import Any

from taskq.functions.function import Ended
from taskq.functions.target import WorkerError
from taskq.limits import FRAME_SIZE_MAX, LEASES_PER_WORKER_MAX, LIMITS_HEADER
from taskq.worker.executors.batch_call import as_one, outcomes_of
from taskq.worker.executors.executor import Executor, Runs, TaskRun, ended_in_line
from taskq.worker.executors.pace import NAMES_MAX, Pace
from taskq.worker.executors.workload import Workload
from taskq.workflows.runs.host import Done

# Tasks in all batches of a worker: the other leases are for outcomes that wait for their answers.
HELD_MAX = LEASES_PER_WORKER_MAX // 2
# A batch starts once its payloads have this many bytes, however few tasks that are.
PAYLOADS_SIZE_MAX = FRAME_SIZE_MAX


@dataclass(slots=True)
class _Batch:
    name: str
    count_max: int
    # Starts it before it is full.
    timer: asyncio.TimerHandle
    # By token. The first token is that of the run.
    runs: dict[int, TaskRun] = field(default_factory=dict)
    size: int = 0
    # Tokens of tasks that were to stop after the batch had started.
    unwanted: set[int] = field(default_factory=set)

    @property
    def first(self) -> TaskRun:
        return next(iter(self.runs.values()))


class Batches:
    """`executor` with batches for those functions of `workload` that want them. `concurrency` and
    `pace` are those of the executor."""

    def __init__(
        self, executor: Executor, workload: Workload, concurrency: int, pace: Pace
    ) -> None:
        self._executor = executor
        self._workload = workload
        self._concurrency = concurrency
        self._pace = pace
        # The names of the runs that the executor has, by token.
        self._passed: dict[int, str] = {}
        # Names whose runs were given back, until one has ended. The lowest number goes first.
        self._ranks: dict[str, int] = {}
        self._numbers = itertools.count()
        self._gathering: dict[str, _Batch] = {}
        self._by_token: dict[int, _Batch] = {}
        # How many tasks for batches have come since the last other task.
        self._streak = 0
        self.blocked = executor.blocked
        self.add_slot = executor.add_slot
        self.has_overdue = executor.has_overdue
        self.kill = executor.kill
        self.close = executor.close
        self.child_pids = executor.child_pids

    async def start(self, runs: Runs) -> None:
        """See `Executor`."""
        self._runs = runs
        self.output = runs.output
        self.queues = runs.queues
        await self._executor.start(self)

    def run(self, run: TaskRun) -> None:
        """See `Executor`."""
        name = run.task.name
        found = self._workload.find(name)
        if found is None or not found.rules.batch:
            self._streak = 0
            if not run.is_extra:
                self._start_those_before(run)
            self._pass(run)
            return
        self._streak += 1
        batch = self._gathering.get(name)
        if batch is None:
            wait_secs = found.rules.batch_wait_ms / 1000
            timer = asyncio.get_running_loop().call_later(wait_secs, self._begin, name)
            batch = self._gathering[name] = _Batch(name, found.rules.batch, timer)
        if run.is_extra:  # the first token is that of the run, which gets the extra slot
            batch.runs = {run.task.token: run, **batch.runs}
        else:
            batch.runs[run.task.token] = run
        batch.size += len(run.task.payload)
        self._by_token[run.task.token] = batch
        if run.is_extra:  # no further task would be claimed for the batch
            self._start(self._gathering.pop(name))
        elif len(batch.runs) >= batch.count_max or batch.size >= PAYLOADS_SIZE_MAX:
            self._begin(name)

    def _begin(self, name: str) -> None:
        """A batch is full, or its wait is over."""
        batch = self._gathering.pop(name)
        if batch.runs:
            self._start_those_before(batch.first)
        self._start(batch)

    def _start(self, batch: _Batch) -> None:
        batch.timer.cancel()
        if runs := list(batch.runs.values()):
            deadline = min((run.deadline_wall for run in runs if run.deadline_wall), default=None)
            now = asyncio.get_running_loop().time()
            is_extra = batch.first.is_extra
            self._pass(TaskRun(as_one([run.task for run in runs]), now, deadline, None, is_extra))

    def _pass(self, run: TaskRun) -> None:
        self._passed[run.task.token] = run.task.name
        self._executor.run(run)

    def _start_those_before(self, run: TaskRun) -> None:
        """Starts the batches that go before this run, if there are too few slots for all."""
        if not self._gathering:
            return
        before = [one for one in self._gathering.values() if one.runs and self._is_first(one, run)]
        if len(self._passed) + len(before) >= self._concurrency:
            for batch in sorted(before, key=lambda one: self._rank(one.name)):
                self._start(self._gathering.pop(batch.name))

    def _is_first(self, batch: _Batch, run: TaskRun) -> bool:
        """Whether a batch that gathers has more right to a slot than this run."""
        own, other = self._rank(batch.name), self._rank(run.task.name)
        if own != other:
            return own < other
        if LIMITS_HEADER in run.task.headers and LIMITS_HEADER not in batch.first.task.headers:
            return False  # the cluster has counted its start against a rate already
        ends = asyncio.get_running_loop().time() + self._pace.expect(run.task.name)
        # Tokens grow with each claim.
        return batch.first.task.token < run.task.token and ends > batch.timer.when()

    def _rank(self, name: str) -> float:
        return self._ranks.get(name, math.inf)

    def _note_given_back(self, name: str) -> None:
        if len(self._ranks) >= NAMES_MAX:
            self._ranks.clear()
        self._ranks.setdefault(name, next(self._numbers))

    def claimable(self) -> int:
        """See `Executor`. While a slot is free, what the batches lack. A claim cannot ask for a
        name, so that number grows only as long as no other tasks come."""
        free = self._executor.claimable()
        lacking = sum(one.count_max - len(one.runs) for one in self._gathering.values())
        wanted = max(free, min(lacking, self._streak)) if free else 0
        return max(0, min(wanted, HELD_MAX - len(self._by_token)))

    def give_back(self) -> None:
        """See `Executor`."""
        self._executor.give_back()
        gathering, self._gathering = self._gathering, {}
        for batch in gathering.values():
            batch.timer.cancel()
            if batch.runs:
                self._note_given_back(batch.name)
                self.run_given_back(batch.first.task.token)

    def stop(self, token: int, reason: str = "") -> None:
        """See `Executor`. A batch that has started goes on while any of its tasks is wanted, but
        not beyond a time limit."""
        batch = self._by_token.get(token)
        if batch is None:
            self._executor.stop(token, reason)
        elif self._gathering.get(batch.name) is batch:
            del self._by_token[token]
            batch.size -= len(batch.runs.pop(token).task.payload)
            self._runs.run_ended(token, ended_in_line(reason))
        else:
            batch.unwanted.add(token)
            if reason or len(batch.unwanted) == len(batch.runs):
                self._executor.stop(next(iter(batch.runs)), reason)

    def is_stopping(self) -> bool:
        """See `Runs`."""
        return self._runs.is_stopping()

    def run_ended(self, token: int, ended: Ended, secs: float = 0.0) -> None:
        """See `Runs`."""
        self._ranks.pop(self._passed.pop(token), None)
        tokens = self._tokens(token)
        outcomes = outcomes_of(ended, len(tokens)) if token in self._by_token else [ended]
        for member, outcome in zip(tokens, outcomes, strict=True):
            self._by_token.pop(member, None)
            self._runs.run_ended(member, outcome, secs)

    def run_given_back(self, token: int) -> None:
        """See `Runs`."""
        if token in self._passed:
            self._note_given_back(self._passed.pop(token))
        for member in self._tokens(token):
            self._by_token.pop(member, None)
            self._runs.run_given_back(member)

    def room_made(self) -> None:
        """See `Runs`."""
        self._runs.room_made()

    def executor_broke(self, error: WorkerError) -> None:
        """See `Runs`."""
        self._runs.executor_broke(error)

    async def extend(self, token: int, lease_ms: int | None) -> int:
        """See `Runs`."""
        asked = [self._runs.extend(member, lease_ms) for member in self._tokens(token)]
        return min(await asyncio.gather(*asked))

    def ask(self, command: Any, done: Done) -> None:
        """See `Runs`."""
        self._runs.ask(command, done)

    def ask_directly(self, command: Any) -> Any:
        """See `Runs`."""
        return self._runs.ask_directly(command)

    def _tokens(self, token: int) -> list[int]:
        """The tasks that a run stands for."""
        batch = self._by_token.get(token)
        return [token] if batch is None else list(batch.runs)
