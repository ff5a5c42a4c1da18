"""Submits random workflows, signals, cancels and redrives them, and checks their outcomes."""

from __future__ import annotations

import asyncio
import json
import random
from collections import Counter, defaultdict
from typing import Any

from chaos.workflows import programs
from chaos.workflows.account import Account, RunLog
from chaos.workflows.app import GO, make_app
from chaos.workflows.interpreter import Contradiction, interpret
from chaos.workflows.programs import LEAF, QUEUE, RETRIES
from chaos.workflows.worker import AccountedWorker, Ask
from taskq.commands import CancelTask, ListTasks, QueryStatus, RedriveDead, SubmitTask
from taskq.errors import ErrorCode
from taskq.messages.steps import ReadSteps, RedriveFrom, Signal, Signalled, Step, StepPage, Wait
from taskq.results import TaskPage, TaskState, TaskView

# The mean pauses between two submits, and between two deeds of the operator.
SUBMIT_SECS, OPERATE_SECS = 3.0, 0.4
LOOK_SECS = 1.0
OUTCOMES = {TaskState.COMPLETED: "ok", TaskState.DEAD: "failed", TaskState.CANCELLED: "cancelled"}


class Load:
    """`produce`, `operate` and any number of `work` run side by side, each with its own client.
    After `stop` they end once all workflows have ended and are judged. Unless they `are_kept`,
    retention may have removed some by then."""

    def __init__(self, account: Account, chance: random.Random, *, are_kept: bool = True) -> None:
        self._account, self._are_kept = account, are_kept
        self._cancelled: set[bytes] = set()
        self._app = make_app(account, chance)
        self._is_producing = self._goes_on = True
        self._is_drained = False
        self._roots: dict[bytes, str] = {}  # their labels
        self._redriven: set[str] = set()  # labels of roots
        self._forced: set[str] = set()
        self._signal_count = 0
        self._signals: defaultdict[bytes, list[str]] = defaultdict(list)  # acknowledged
        self.unfinished: list[TaskView] = []

    def stop(self) -> None:
        """Nothing new is begun."""
        self._goes_on = False

    async def work(self, ask: Ask, chance: random.Random) -> None:
        """A worker."""
        worker = AccountedWorker(self._app, self._account, ask, chance)
        await worker.work(lambda: not self._is_drained)

    async def produce(self, ask: Ask, chance: random.Random, delay_ms: int = 0) -> None:
        """Submits workflows."""
        while self._goes_on:
            name, label, block = programs.draw(chance, f"w{len(self._roots)}")
            task_id, payload = chance.randbytes(16), json.dumps({"args": [label, block, []]})
            self._roots[task_id] = label
            task = SubmitTask(task_id, QUEUE, name, payload.encode(), max_retries=RETRIES)
            await ask(task._replace(backoff_ms=50, delay_ms=delay_ms))
            await asyncio.sleep(chance.uniform(0, 2 * SUBMIT_SECS))
        self._is_producing = False

    async def operate(self, ask: Ask, chance: random.Random) -> None:
        """Signals, cancels and redrives. In the end it sends only the signals that are needed."""
        while self._goes_on or self._is_producing:
            await asyncio.sleep(chance.uniform(0, 2 * OPERATE_SECS))
            runs = {run.task_id: run for run in self._account.runs.values() if run.name != LEAF}
            if runs:
                await self._disturb(ask, chance, list(runs.values()))
        while await self._help_along(ask):
            pass
        self._is_drained = True
        await self._judge(ask)

    async def _disturb(self, ask: Ask, chance: random.Random, runs: list[RunLog]) -> None:
        """`runs` has the latest run of each workflow."""
        failed = [run for run in runs if getattr(run.report, "retry", True) is False]
        going = [run for run in runs if not run.has_ended_task] or runs
        parents = [run for run in going if getattr(run.report, "ended", 0)]
        drawn = chance.random()
        if drawn < (0.15 if parents else 0.04):
            run, force = chance.choice(parents or going), chance.random() < 0.15
            self._forced |= {run.label} if force else set()
            self._cancelled.add(run.task_id)
            await ask(CancelTask(run.task_id, force))
        elif drawn < 0.25 and failed:
            run = chance.choice(failed)
            self._redriven.add(run.label)
            step = chance.choice(["", *[name for name, _ in run.trace]])
            rewind = RedriveFrom(run.task_id, step, chance.randbytes(16))
            await ask(chance.choice((rewind, RedriveDead([run.task_id]))))
        else:
            await self._signal(ask, chance.choice(going).task_id)

    async def _signal(self, ask: Ask, task_id: bytes) -> None:
        """Repeats the task's last signal, and sends a new one."""
        self._signal_count += 1
        acknowledged = self._signals[task_id]
        for key in [*acknowledged[-1:], f"s{self._signal_count}"]:
            reply = await ask(Signal(task_id, GO.name, key, json.dumps(key).encode()))
            if isinstance(reply, Signalled) and key not in acknowledged:
                acknowledged.append(key)

    async def _help_along(self, ask: Ask) -> bool:
        """Returns whether anything has not ended. A signal wakes any task, and would hide a wake
        that was lost."""
        await asyncio.sleep(LOOK_SECS)
        views = await _list(ask)
        self.unfinished = [view for view in views if view.state not in OUTCOMES]
        for view in self.unfinished:
            run = self._account.runs.get(view.token)
            if run is not None and run.needs_signal and isinstance(run.report, Wait):
                steps = await self._steps(ask, view.task_id)
                if steps is not None and sum(step.kind == "signal" for step in steps) <= len(
                    _read_in(steps)
                ):
                    await self._signal(ask, view.task_id)
        # A child that was made during the listing may be missing from it.
        return bool(self.unfinished) or len(views) != len(await _list(ask))

    async def _steps(self, ask: Ask, task_id: bytes) -> list[Step] | None:
        """None if the task was removed."""
        steps: list[Step] = []
        after: int | None = 0
        while after is not None:
            page = await ask(ReadSteps(task_id, after))
            if self._is_removed(page):
                return None
            assert isinstance(page, StepPage), page
            self._account.read(task_id, page)
            steps, after = steps + page.steps, page.after
        return steps

    def _is_removed(self, reply: Any) -> bool:
        return not self._are_kept and getattr(reply, "code", None) == ErrorCode.NOT_FOUND

    # --- the judgement ----------------------------------------------------------------------------

    async def _judge(self, ask: Ask) -> None:
        account = self._account
        views = {one.task_id: await ask(QueryStatus(one.task_id)) for one in await _list(ask)}
        views = {task_id: view for task_id, view in views.items() if not self._is_removed(view)}
        ended = self._cancelled | {
            run.task_id for run in account.runs.values() if run.has_ended_task
        }
        for task_id in self._roots.keys() - views.keys() - (set() if self._are_kept else ended):
            account.violate(f"lost: the workflow {self._roots[task_id]}")
        labels = {run.task_id: run.label for run in account.runs.values()}
        for label, count in Counter(labels.values()).items():
            if count > 1 and not _is_below(label, self._redriven):
                account.violate(f"twice: the child {label} was made {count} times")
        for task_id, view in views.items():
            run = account.runs.get(view.token)
            if run is not None and run.name != LEAF:
                if (steps := await self._steps(ask, task_id)) is None:
                    continue
                for line in (
                    *self._wrong_children(steps, views, labels),
                    *self._wrong_signals(run, steps),
                    *self._wrong_end(run, view, steps),
                ):
                    account.violate(f"{line} ({run})")

    def _wrong_children(
        self, steps: list[Step], views: dict[bytes, Any], labels: dict[bytes, str]
    ) -> list[str]:
        found = []
        for step in steps:
            if step.child_id is not None and labels.get(step.child_id) not in self._redriven:
                child = views.get(step.child_id)
                if child is None and step.outcome and not self._are_kept:
                    continue
                if not child or (step.outcome, step.value) != (OUTCOMES[child.state], child.result):
                    found.append(f"child: {step} has not the end of {child}")
        return found

    def _wrong_signals(self, run: RunLog, steps: list[Step]) -> list[str]:
        """Each signal was read before a restart, or else is still kept."""
        kept = [step.name.partition("/")[2] for step in steps if step.kind == "signal"]
        counts = Counter([*run.seen_before, *kept])
        if getattr(run.report, "read", None) is not None:  # it may have ended during its restart
            return []
        wrong = [key for key in self._signals[run.task_id] if counts[key] != 1]
        return [f"signal: {key} counts {counts[key]} times" for key in wrong]

    def _wrong_end(self, run: RunLog, view: TaskView, steps: list[Step]) -> list[str]:
        if "leases ended without an outcome" in view.reason:
            return []
        if view.reason == "cancelled by force":
            return [] if _is_below(run.label, self._forced) else ["end: nobody has used force"]
        if view.state == TaskState.CANCELLED and all(step.kind == "signal" for step in steps):
            return []  # before its first step
        try:
            states, events = interpret(run, steps)
        except Contradiction as contradiction:
            return [f"interpreter: {contradiction}"]
        self._account.note(f"workflows {TaskState(view.state).name.lower()}")
        if view.state not in states or (view.result and json.loads(view.result) != run.summary):
            return [f"interpreter: it must be {min(states).name}, and is {view}"]
        if dict(map(tuple, events)) != dict(map(tuple, run.trace)):
            return [f"interpreter: the run had {run.trace} instead of {events}"]
        return []


async def _list(ask: Ask) -> list[TaskView]:
    views: list[TaskView] = []
    after = None
    while True:
        page = await ask(ListTasks(QUEUE, after=after, limit=1_000))
        assert isinstance(page, TaskPage), page
        views, after = views + page.tasks, page.after
        if after is None:
            return views


def _read_in(steps: list[Step]) -> list[Step]:
    waits = [step for step in steps if step.kind == "wait" and not step.dropped]
    return [step for step in waits if "signal" in json.loads(step.value or b"{}")]


def _is_below(label: str, others: set[str]) -> bool:
    return any(f"{label}.".startswith(f"{other}.") for other in others)
