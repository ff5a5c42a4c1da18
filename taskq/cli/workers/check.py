"""`taskq check`: replays the waiting workflows of a cluster against the code of an app."""

from __future__ import annotations

import asyncio
import os
import re
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import NamedTuple
from uuid import UUID

import click

from taskq.app.application import App
from taskq.cli import exits
from taskq.cli.apps import load_app, url_of
from taskq.cli.command import Command, cluster_options, connected
from taskq.cli.tasks.counting import Examined
from taskq.cli.terminal.output import print_json, print_text
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import count_text, counted
from taskq.cli.workers.replayer import Replayer, Stalled, Unchecked
from taskq.client import AsyncClient, Client
from taskq.client.core import finish, on_loop, thread_core
from taskq.client.features.steps import WHOLE_VALUES, read_page
from taskq.client.network.address import APP_URL_VARIABLE
from taskq.client.views import TaskStatus, task_details
from taskq.commands import DescribeTask
from taskq.errors import NotFound
from taskq.functions.encryption import lacked_key, lacks
from taskq.functions.target import WorkerError
from taskq.limits import FRAME_SIZE_MAX
from taskq.messages import sealed
from taskq.messages.steps import GRAPH_NAME, ReadSteps, StepKind, StepPage
from taskq.results import Cause, TaskState, WaitCode
from taskq.worker.executors.workload import Workload
from taskq.workflows.checking import Finding, Problem, check

# In the order in which a workflow passes them, so that one which wakes meanwhile is found.
_STATES = ("suspended", "retrying", "ready")
# So many workflows are read side by side. Each may have 32 MiB of steps.
_READ_COUNT = 16
_EXAMPLE_COUNT = 3
# After so many replays of one workflow have stalled in a row, its other tasks are not tried.
_STALL_COUNT_MAX = 3
_HEADINGS = {
    Problem.DIES: "would die",
    Problem.REPEATS: "would repeat work",
    Problem.INSERTED: "would run a new step late",
    Problem.CONTRADICTS: "would rewrite the past",
    Problem.UNKNOWN: "would not be run",
    Problem.UNCHECKED: "could not be checked",
}
# Findings are equal if they differ only in ids and numbers.
_NUMBER = re.compile(r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}|\d+")


@click.command("check", cls=Command)
@click.argument("target", metavar="MODULE:APP")
@cluster_options
def check_command(target: str, url: str | None, request_timeout: float, as_json: bool) -> None:
    """Check waiting workflows against your code before a deploy.

    It replays each workflow that has begun and is suspended, retrying or ready. No step runs, and
    nothing is written to the cluster; code outside steps does run.

    It ends with 1 if a workflow would die, repeat work, contradict an answer that it has given or
    run a new step after later ones, or if the app no longer has it or one of its undos.
    """
    with redirect_stdout(sys.stderr):  # what the app prints is no part of the answer
        app = load_app(target)
        url = url_of(app, url)
        with connected(url, request_timeout) as client, _reading_from(url):
            report = _check_all(app, target, client)
    if as_json:
        print_json(report.document())
    else:
        for line in report.lines():
            print_text(line)
    if report.problem_count:
        raise click.exceptions.Exit(exits.FAILED)


@contextmanager
def _reading_from(url: str | None) -> Iterator[None]:
    """Lets the app's own client ask the cluster that is checked, as for the status of a child."""
    before = os.environ.pop(APP_URL_VARIABLE, None)
    os.environ.update({APP_URL_VARIABLE: url} if url else {})
    try:
        yield
    finally:
        os.environ.pop(APP_URL_VARIABLE, None)
        os.environ.update({APP_URL_VARIABLE: before} if before else {})


def _check_all(app: App, target: str, client: Client) -> _Report:
    try:
        workload = Workload(app, target)
    except WorkerError as error:
        raise click.UsageError(str(error)) from None
    report = _Report()
    with status_line() as tell:
        found = _candidates(client, Examined("Searching", tell))
        with Replayer(workload) as replayer:
            checker = _Checker(workload, {app.worker_graph().queue, *workload.queues}, replayer)
            for number, workflow in enumerate(_read_all(client, found)):
                tell(f"Checking: {count_text(number)} of {counted(len(found), 'task')}")
                if workflow is not None and checker.is_workflow(workflow):
                    report.add(workflow.task, checker.check(workflow))
    return report


# --- reading --------------------------------------------------------------------------------------


class _Workflow(NamedTuple):
    """A task with its whole payload, and one page with all its steps."""

    task: TaskStatus
    page: StepPage


def _candidates(client: Client, progress: Examined) -> list[UUID]:
    """The waiting tasks that have run before. A search does not tell which of them have steps."""
    searches = (client.search(state=state, args=False, progress=progress) for state in _STATES)
    tasks = (task for search in searches for task in search)
    return list(dict.fromkeys(task.id for task in tasks if task.suspended or task.started_at))


def _read_all(client: Client, task_ids: list[UUID]) -> Iterator[_Workflow | None]:
    async def of_all(some: list[UUID], core: AsyncClient) -> list[_Workflow | None]:
        return await asyncio.gather(*(_read(core, one.bytes) for one in some))

    left = iter(task_ids)
    core = thread_core(client)
    while some := list(islice(left, _READ_COUNT)):
        yield from finish(on_loop(core, partial(of_all, some), core.channel.timeout))


async def _read(client: AsyncClient, task_id: bytes) -> _Workflow | None:
    """None if the task has no steps, or has ended. It may run meanwhile, and even restart."""
    question = ReadSteps(task_id, value_size_max=WHOLE_VALUES)
    try:
        while (await client.call(DescribeTask(task_id))).has_steps:
            pages: list[StepPage] = [await read_page(client.call, question)]
            details = await client.call(DescribeTask(task_id, FRAME_SIZE_MAX // 2))
            while pages[-1].after is not None and not pages[-1].hidden:
                pages.append(await read_page(client.call, question._replace(after=pages[-1].after)))
            last = await client.call(ReadSteps(task_id, after=pages[-1].last, limit=1))
            task, first = task_details(details), pages[0]
            if task.finished or task.state is TaskState.DEAD:
                return None
            if (first.origin, first.generation) == (last.origin, last.generation):
                return _Workflow(
                    task, _joined(pages, details.causes[0] if task.suspended else None)
                )
    except NotFound:
        pass
    return None


def _joined(pages: list[StepPage], wait: Cause | None) -> StepPage:
    """The steps as the next run would load them, if the task had stayed as at the first page."""
    first = pages[0]
    steps = [step for page in pages for step in page.steps if step.made <= first.last]
    page = first._replace(steps=steps, after=None)
    if wait is None or wait.code != WaitCode.SUSPENDED:
        return page
    return page._replace(waited_for=wait.note, waited_wall_ms=wait.since_wall_ms)


# --- checking -------------------------------------------------------------------------------------


class _Checker:
    """Checks the workflows of the app that serves these queues."""

    def __init__(self, workload: Workload, queues: set[str], replayer: Replayer) -> None:
        self._workload, self._queues, self._replayer = workload, queues, replayer
        self._stalls: Counter[str] = Counter()

    def is_workflow(self, workflow: _Workflow) -> bool:
        """False for an ordinary task that has only got signals."""
        task, page = workflow
        has_begun = task.suspended or any(step.kind != StepKind.SIGNAL for step in page.steps)
        is_plain = self._workload.find(task.name) and not self._workload.is_workflow(task.name)
        return has_begun or not is_plain

    def check(self, workflow: _Workflow) -> Finding | None:
        try:
            return self._finding(*workflow)
        except Unchecked as error:
            self._stalls[workflow.task.name] += isinstance(error, Stalled)
            return Finding(Problem.UNCHECKED, str(error))

    def _finding(self, task: TaskStatus, page: StepPage) -> Finding | None:
        workload, payload = self._workload, task.payload or b""
        found = workload.find(task.name) if workload.is_workflow(task.name) else None
        if task.queue not in self._queues and (found is None or task.name == GRAPH_NAME):
            raise Unchecked(f"The app does not name its queue, {task.queue}.")
        if found is None:
            return Finding(Problem.UNKNOWN, "The app has no workflow of this name.")
        if task.payload_hidden or page.hidden:
            raise Unchecked("Its arguments and results are hidden (hide_args).")
        if len(payload) < task.size:
            raise Unchecked("Its arguments are too large to be read.")
        if sealed.is_encrypted(task.headers) and (key := lacked_key(workload.encryption, payload)):
            return Finding(Problem.DIES, f"It {lacks(workload.encryption, key)}.")
        if self._stalls[task.name] >= _STALL_COUNT_MAX:
            raise Unchecked("It was not tried, because others of this name wait outside a step.")
        play = partial(self._replayer.play, found, task)
        finding = check(page, play, is_suspended=task.suspended)
        self._stalls[task.name] = 0
        return finding


# --- the answer -----------------------------------------------------------------------------------


@dataclass
class _Group:
    """Equal findings. The text is that of the first."""

    problem: Problem
    workflow: str
    text: str
    count: int = 0
    examples: list[UUID] = field(default_factory=list)


class _Report:
    def __init__(self) -> None:
        self._groups: dict[tuple[Problem, str, str], _Group] = {}
        self._counts: Counter[Problem | None] = Counter()

    def add(self, task: TaskStatus, finding: Finding | None) -> None:
        self._counts[finding and finding.problem] += 1
        if finding is not None:
            key = finding.problem, task.name, _NUMBER.sub("", finding.text)
            group = self._groups.setdefault(key, _Group(finding.problem, task.name, finding.text))
            group.count += 1
            if len(group.examples) < _EXAMPLE_COUNT:
                group.examples.append(task.id)

    @property
    def problem_count(self) -> int:
        return self._counts.total() - self._counts[None] - self._counts[Problem.UNCHECKED]

    def _in_order(self) -> list[_Group]:
        problems, groups = list(Problem), self._groups.values()
        return sorted(groups, key=lambda one: (problems.index(one.problem), -one.count))

    def document(self) -> dict[str, object]:
        return {
            "fine": self._counts[None],
            "problems": self.problem_count,
            "unchecked": self._counts[Problem.UNCHECKED],
            "findings": [vars(group) for group in self._in_order()],
        }

    def lines(self) -> Iterator[str]:
        for group in self._in_order():
            more = group.count - len(group.examples)
            yield f"{group.workflow}: {counted(group.count, 'workflow')} {_HEADINGS[group.problem]}"
            yield f"  {group.text}"
            yield f"  {', '.join(map(str, group.examples))}" + (
                f" and {more:,} more" if more else ""
            )
            yield ""
        if not self._counts:
            yield "No workflow is waiting."
            return
        parts = [f"{self._counts[None]:,} can go on"]
        parts += [f"{self.problem_count:,} cannot"] if self.problem_count else []
        unchecked = self._counts[Problem.UNCHECKED]
        parts += [f"{unchecked:,} could not be checked"] if unchecked else []
        yield f"{counted(self._counts.total(), 'waiting workflow')}: {', '.join(parts)}."
