"""Submits random workflows, signals, cancels and redrives them, and checks their outcomes."""

import asyncio
import itertools
import json
import random
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any

from chaos.workflows import programs
from chaos.workflows.account import Account, RunLog
from chaos.workflows.app import GO, make_app
from chaos.workflows.interpreter import Contradiction, interpret
from chaos.workflows.programs import (
    INTERRUPTED_PREFIX,
    LEAVES,
    QUEUE,
    RETRIES,
    SINGLE_RUN_LEAF,
    TIMED_OUT_PREFIX,
)
from chaos.workflows.worker import AccountedWorker, Ask, told
from taskq.commands import CancelTask, GetStats, ListTasks, QueryStatus, RedriveDead, SubmitTask
from taskq.errors import ErrorCode
from taskq.machine.steps.children import REPLACED
from taskq.messages.child_marks import HANDLED, mark_in
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.steps import ReadSteps, RedriveFrom, Signal, Signalled, Step, StepPage, Wait
from taskq.results import TaskPage, TaskState, TaskView

# The mean pauses between two submits, and between two deeds of the operator.
SUBMIT_SECS, OPERATE_SECS = 3.0, 0.4
LOOK_SECS = 1.0
# The total timeouts of the workflows that have one. Busy workers reach the leaves of a workflow
# only within the longest one.
TOTAL_TIMEOUTS_MS = (50, 500, 2_000, 5_000, 30_000, 30_000)
POLL_SECS = 0.3
OUTCOMES = {TaskState.COMPLETED: "ok", TaskState.DEAD: "failed", TaskState.CANCELLED: "cancelled"}


class Load:
    """`produce`, `produce_with_options`, `operate` and any number of `work` run side by side, each
    with its own client. After `stop` they end once all workflows have ended and are judged. Unless
    they `are_kept`, retention may have removed some by then. `marks_children` tells whether the
    cluster's feature level marks the children whose failure was handled."""

    def __init__(
        self,
        account: Account,
        chance: random.Random,
        *,
        are_kept: bool = True,
        marks_children: Callable[[], bool] = lambda: True,
    ) -> None:
        self._marks_children = marks_children
        self._before_marks: set[str] = set()  # the labels of roots that began below that level
        self._account, self._are_kept = account, are_kept
        self._cancelled: set[bytes] = set()
        self._app = make_app(account, chance)
        self._goes_on = True
        self._producer_count = 0
        self._is_drained = False
        self._roots: dict[bytes, str] = {}  # their labels
        self._limited: set[bytes] = set()  # the roots that have a total timeout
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
        self._producer_count += 1
        while self._goes_on:
            name, label, block = programs.draw(chance, f"w{len(self._roots)}")
            self._note_level(label)
            task_id, payload = chance.randbytes(16), json.dumps({"args": [label, block, []]})
            self._roots[task_id] = label
            task = SubmitTask(task_id, QUEUE, name, payload.encode(), max_retries=RETRIES)
            await ask(task._replace(backoff_ms=50, delay_ms=delay_ms))
            await asyncio.sleep(chance.uniform(0, 2 * SUBMIT_SECS))
        self._producer_count -= 1

    async def produce_with_options(self, ask: Ask, chance: random.Random) -> None:
        """Submits workflows with a total timeout, one at a time. Their leaves run at most once."""
        self._producer_count += 1
        numbers = itertools.count()
        while self._goes_on:
            name, label, block = programs.draw(chance, f"t{next(numbers)}", leaf=SINGLE_RUN_LEAF)
            self._note_level(label)
            payload = json.dumps({"args": [label, block, []]}).encode()
            timeout_ms = chance.choice(TOTAL_TIMEOUTS_MS)
            task_id = chance.randbytes(16)
            task = NewTask(task_id, QUEUE, name, payload, max_retries=RETRIES, backoff_ms=50)
            task = task._replace(terms={"total_timeout_ms": str(timeout_ms)})
            before = await told(ask, GetStats())
            # A full cluster refuses the task.
            if _is_accepted(await ask(Enqueue([task]))):
                self._roots[task_id] = label
                self._limited.add(task_id)
                self._cancelled.add(task_id)  # it may end without a run, as a cancelled one does
                await self._watch_timeout(ask, task_id, before.elapsed_ms + timeout_ms)
            await asyncio.sleep(chance.uniform(0, 4 * SUBMIT_SECS))
        self._producer_count -= 1

    def _note_level(self, label: str) -> None:
        if not self._marks_children():
            self._before_marks.add(label)

    async def _watch_timeout(self, ask: Ask, task_id: bytes, earliest_ms: int) -> None:
        """Checks that a total timeout does not run out before `earliest_ms` of cluster time."""
        while self._goes_on:
            view = await ask(QueryStatus(task_id))
            if not isinstance(view, TaskView):
                return  # `_judge` decides whether it may be missing
            if view.reason.startswith(TIMED_OUT_PREFIX):
                self._account.note("total timeouts")
                stats = await told(ask, GetStats())
                if stats.elapsed_ms < earliest_ms:
                    self._account.violate(
                        f"total timeout: {self._roots[task_id]} was cancelled early"
                    )
                return
            if view.state in OUTCOMES:
                return
            await asyncio.sleep(POLL_SECS)

    async def operate(self, ask: Ask, chance: random.Random) -> None:
        """Signals, cancels and redrives. In the end it sends only the signals that are needed."""
        while self._goes_on or self._producer_count:
            await asyncio.sleep(chance.uniform(0, 2 * OPERATE_SECS))
            runs = {
                run.task_id: run for run in self._account.runs.values() if run.name not in LEAVES
            }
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
        stopped = [
            run
            for run in runs
            if run.task_id in self._limited and getattr(run.report, "cancelled", False)
        ]
        drawn = chance.random()
        if drawn < (0.15 if parents else 0.04):
            run, force = chance.choice(parents or going), chance.random() < 0.15
            self._forced |= {run.label} if force else set()
            self._cancelled.add(run.task_id)
            await ask(CancelTask(run.task_id, force))
        elif drawn < 0.25 and (failed or stopped):
            run = chance.choice(failed + stopped)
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
        for line in self._wrong_single_runs(views):
            account.violate(f"at most once: {line}")
        for task_id, view in views.items():
            run = account.runs.get(view.token)
            if run is not None and run.name not in LEAVES:
                if (steps := await self._steps(ask, task_id)) is None:
                    continue
                for line in (
                    *self._wrong_children(steps, views, labels),
                    *self._wrong_marks(run, view, steps, views),
                    *self._wrong_signals(run, steps),
                    *self._wrong_end(run, view, steps),
                ):
                    account.violate(f"{line} ({run})")

    def _wrong_single_runs(self, views: dict[bytes, Any]) -> list[str]:
        """Checks that only a redrive repeats a task with `at_most_once`, and why it is dead."""
        runs = [run for run in self._account.runs.values() if run.name == SINGLE_RUN_LEAF]
        found = []
        for label, count in Counter(run.label for run in runs).items():
            self._account.note("at most once")
            if count > 1 and not _is_below(label, self._redriven):
                found.append(f"{label} has begun {count} times")
        for run in {run.task_id: run for run in runs}.values():
            view = views.get(run.task_id)
            if view is None or view.state != TaskState.DEAD:
                continue
            if view.reason.startswith(INTERRUPTED_PREFIX):
                self._account.note("at most once, interrupted")
            elif view.reason.startswith(TIMED_OUT_PREFIX):
                continue  # It was running when its workflow timed out.
            elif not run.block:  # a leaf with a block fails on purpose
                found.append(f"{run.label} is dead: {view.reason}")
        return found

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

    def _wrong_marks(
        self, run: RunLog, view: TaskView, steps: list[Step], views: dict[bytes, Any]
    ) -> list[str]:
        """A dead child is marked as handled only if the code has received its error. It must be
        marked if the workflow has then completed."""
        runs = (other for other in self._account.runs.values() if other.task_id == run.task_id)
        ever_received = {name for other in runs for name in other.failed_children}
        found = []
        for step in steps:
            child = views.get(step.child_id or b"")
            if child is None or child.state != TaskState.DEAD:
                continue
            owner = step.name.partition("/")[0]  # the child's own name, or that of its gather
            if mark_in(child.reason) is HANDLED:
                self._account.note("handled children")
                if owner not in ever_received:
                    found.append(f"mark: nobody has received the error of {step.name}")
            elif view.state == TaskState.COMPLETED and owner in run.failed_children:
                if _is_below(run.label, self._before_marks):
                    continue
                # A redrive clears the mark. A child that was replaced or has timed out needs none.
                is_redriven = any(_is_below(label, {run.label}) for label in self._redriven)
                is_replaced = child.reason.endswith(REPLACED)
                if not (is_redriven or is_replaced or child.reason.startswith(TIMED_OUT_PREFIX)):
                    found.append(f"mark: a bulk redrive would repeat {step.name}")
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
        # A total timeout makes a dead letter of a workflow that has ended as if it were cancelled.
        has_timed_out = view.state == TaskState.DEAD and view.reason.startswith(TIMED_OUT_PREFIX)
        end = TaskState.CANCELLED if has_timed_out else view.state
        if end == TaskState.CANCELLED and all(step.kind == "signal" for step in steps):
            return []  # before its first step
        try:
            states, events = interpret(run, steps)
        except Contradiction as contradiction:
            return [f"interpreter: {contradiction}"]
        self._account.note(f"workflows {TaskState(view.state).name.lower()}")
        if end not in states or (view.result and json.loads(view.result) != run.summary):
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


def _is_accepted(reply: Any) -> bool:
    return not isinstance(reply, Exception) and all(is_ok for is_ok, _ in reply.answers)


def _read_in(steps: list[Step]) -> list[Step]:
    waits = [step for step in steps if step.kind == "wait" and not step.dropped]
    return [step for step in waits if "signal" in json.loads(step.value or b"{}")]


def _is_below(label: str, others: set[str]) -> bool:
    return any(f"{label}.".startswith(f"{other}.") for other in others)
