"""Implements `taskq check`, which tests whether waiting workflows can continue with new code.

A workflow stores the result of each step. When it resumes, it is *replayed*: its function runs
again from the start, and finished steps return their stored results. This command replays every
waiting workflow locally, and reports those that no longer match the code.
"""

import asyncio
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping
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
from taskq.cli.tasks.counting import SearchProgress
from taskq.cli.terminal.output import print_json, print_text
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import count_text, counted
from taskq.cli.workers.replayer import Replayer, Stalled, Unchecked
from taskq.client import AsyncClient, Client
from taskq.client.core import finish, on_loop, thread_core
from taskq.client.features.steps import WHOLE_VALUES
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
from taskq.worker.executors.calls.workload import Workload
from taskq.workflows.checking import Finding, Problem, check

# The states to search, in order. A workflow is "scheduled" after a worker has released it. A
# workflow that resumes during the search moves to "ready", so that state is searched last.
_STATES = ("suspended", "retrying", "scheduled", "ready")
# The number of workflows that are read concurrently. Each may have 32 MiB of steps.
_READ_COUNT = 16
# The number of task ids that the report lists for each group of similar problems.
_EXAMPLE_COUNT = 3
# A replay stalls if its code blocks outside a step. After this many consecutive stalls of workflows
# with the same name, the remaining workflows with that name are skipped.
_STALL_COUNT_MAX = 3
# The pause between two replays whose answers to signals are compared. After this time, even a
# timestamp in whole seconds has changed.
_REPLAY_GAP_SECS = 1.0
_HEADINGS = {
    Problem.DIES: "would die",
    Problem.REPEATS: "would repeat work",
    Problem.INSERTED: "would run a new step late",
    Problem.CONTRADICTS: "would rewrite the past",
    Problem.UNKNOWN: "would not be run",
    Problem.UNCHECKED: "could not be checked",
}
# Matches UUIDs and numbers, which are ignored when findings are grouped.
_NUMBER = re.compile(r"[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}|\d+")


@click.command("check", cls=Command)
@click.argument("target", metavar="MODULE:APP")
@cluster_options
def check_command(target: str, url: str | None, request_timeout: float, as_json: bool) -> None:
    """Check waiting workflows against your code before a deploy.

    The command replays each workflow that has started and is suspended, retrying, scheduled or
    ready. No step runs, and nothing is written to the cluster. Code outside steps does run.

    The exit code is 1 if a workflow would die, repeat work, contradict an earlier answer, or run a
    new step out of order. It is also 1 if the app no longer defines the workflow or one of its
    undos (compensation tasks).
    """
    with redirect_stdout(sys.stderr):  # Keep the app's own output out of the report.
        app = load_app(target)
        url = url_of(app, url)
        with connected(url, request_timeout) as client, _overriding_app_url(url):
            report = _check_all(app, target, client)
    if as_json:
        print_json(report.document())
    else:
        for line in report.lines():
            print_text(line)
    if report.problem_count:
        raise click.exceptions.Exit(exits.FAILED)


@contextmanager
def _overriding_app_url(url: str | None) -> Iterator[None]:
    """Points the app's own client at the checked cluster, because workflow code may query it."""
    previous_url = os.environ.pop(APP_URL_VARIABLE, None)
    if url:
        os.environ[APP_URL_VARIABLE] = url
    try:
        yield
    finally:
        os.environ.pop(APP_URL_VARIABLE, None)
        if previous_url:
            os.environ[APP_URL_VARIABLE] = previous_url


def _check_all(app: App, target: str, client: Client) -> _Report:
    try:
        workload = Workload(app, target)
    except WorkerError as error:
        raise click.UsageError(str(error)) from None
    report = _Report()
    with status_line() as show_status:
        task_ids = _candidates(client, SearchProgress("Searching", show_status))
        with Replayer(workload) as replayer:
            checker = _Checker(workload, {app.worker_graph().queue, *workload.queues}, replayer)
            changed_answers: dict[UUID, Mapping[str, int]] = {}
            for number, workflow in enumerate(_read_all(client, task_ids)):
                show_status(f"Checking: {count_text(number)} of {counted(len(task_ids), 'task')}")
                if workflow is None or not checker.is_workflow(workflow):
                    continue
                finding = checker.check(workflow)
                if finding is not None and finding.answers:
                    changed_answers[workflow.task.id] = finding.answers
                else:
                    report.add(workflow.task, finding)
            if changed_answers:
                show_status(f"Checking again: {counted(len(changed_answers), 'workflow')}")
                _check_again(client, checker, changed_answers, report)
    return report


def _check_again(
    client: Client, checker: _Checker, answers: Mapping[UUID, Mapping[str, int]], report: _Report
) -> None:
    """Replays the workflows whose answers have changed once more, and reports their findings.

    An answer that differs between the two replays, such as a timestamp, says nothing about a change
    of the code. `answers` has the `Finding.answers` of each workflow's first replay.
    """
    time.sleep(_REPLAY_GAP_SECS)
    for workflow in _read_all(client, list(answers)):
        if workflow is not None:
            report.add(workflow.task, checker.check(workflow, answers[workflow.task.id]))


class _Workflow(NamedTuple):
    """A task with its complete payload, and a single `StepPage` that holds all its steps."""

    task: TaskStatus
    page: StepPage


def _candidates(client: Client, progress: SearchProgress) -> list[UUID]:
    """Returns the ids of waiting tasks that have already run. Some may not be workflows."""
    searches = (client.search(state=state, args=False, progress=progress) for state in _STATES)
    tasks = (task for search in searches for task in search)
    return list(dict.fromkeys(task.id for task in tasks if task.suspended or task.started_at))


def _read_all(client: Client, task_ids: list[UUID]) -> Iterator[_Workflow | None]:
    async def read_batch(batch: list[UUID], core: AsyncClient) -> list[_Workflow | None]:
        return await asyncio.gather(*(_read(core, task_id.bytes) for task_id in batch))

    remaining = iter(task_ids)
    core = thread_core(client)
    while batch := list(islice(remaining, _READ_COUNT)):
        # Run the coroutine on the client's event loop, and wait for its result.
        yield from finish(on_loop(core, partial(read_batch, batch), core.channel.timeout))


async def _read(client: AsyncClient, task_id: bytes) -> _Workflow | None:
    """Reads a workflow with all its steps. Returns None if the task has no steps or has ended.

    If the workflow restarts while its pages are being read, it is read again.
    """
    request = ReadSteps(task_id, value_size_max=WHOLE_VALUES)
    try:
        # The loop repeats only if the workflow has restarted while it was being read.
        while (await client.call(DescribeTask(task_id))).has_steps:
            pages: list[StepPage] = [await client.call(request)]
            # Fetch the task with as much payload as a node returns: half a network frame.
            details = await client.call(DescribeTask(task_id, FRAME_SIZE_MAX // 2))
            # `after` is the cursor for the next page. Hidden steps cannot be replayed, so stop
            # reading if a page is hidden.
            while pages[-1].after is not None and not pages[-1].hidden:
                pages.append(await client.call(request._replace(after=pages[-1].after)))
            # One more small page shows whether the workflow has restarted in the meantime.
            probe = await client.call(ReadSteps(task_id, after=pages[-1].last, limit=1))
            task = task_details(details)
            first = pages[0]
            if task.finished or task.state is TaskState.DEAD:
                return None
            # `origin` changes if a new task reuses the id, and `generation` if steps are dropped.
            has_restarted = (first.origin, first.generation) != (probe.origin, probe.generation)
            if not has_restarted:
                wait = details.causes[0] if task.suspended else None
                return _Workflow(task, _merge_pages(pages, wait))
    except NotFound:
        pass
    return None


def _merge_pages(pages: list[StepPage], wait: Cause | None) -> StepPage:
    """Merges pages of steps into one page, omitting steps created after the first page was read.

    `wait` describes what the workflow is waiting for, if it is suspended.
    """
    first = pages[0]
    # Changes to steps are numbered. `step.made` is the change that created the step, and
    # `first.last` was the latest change when the first page was read.
    steps = [step for page in pages for step in page.steps if step.made <= first.last]
    page = first._replace(steps=steps, after=None)
    if wait is None or wait.code != WaitCode.SUSPENDED:
        return page
    return page._replace(waited_for=wait.note, waited_wall_ms=wait.since_wall_ms)


class _Checker:
    """Checks workflows against an app's code. `queues` are the queues that the app serves."""

    def __init__(self, workload: Workload, queues: set[str], replayer: Replayer) -> None:
        self._workload = workload
        self._queues = queues
        self._replayer = replayer
        # The number of consecutive stalled replays, by workflow name.
        self._stalls: Counter[str] = Counter()

    def is_workflow(self, workflow: _Workflow) -> bool:
        """Returns False for an ordinary task whose only steps are signals that were sent to it."""
        task, page = workflow
        has_begun = task.suspended or any(step.kind != StepKind.SIGNAL for step in page.steps)
        is_defined = self._workload.find(task.name)
        is_ordinary_task = is_defined and not self._workload.is_workflow(task.name)
        return has_begun or not is_ordinary_task

    def check(
        self, workflow: _Workflow, earlier_answers: Mapping[str, int] | None = None
    ) -> Finding | None:
        """Replays a workflow, and returns the problem that was found, or None."""
        try:
            return self._finding(workflow, earlier_answers)
        except Unchecked as error:
            if isinstance(error, Stalled):
                self._stalls[workflow.task.name] += 1
            return Finding(Problem.UNCHECKED, str(error))

    def _finding(
        self, workflow: _Workflow, earlier_answers: Mapping[str, int] | None
    ) -> Finding | None:
        task, page = workflow
        workload = self._workload
        payload = task.payload or b""
        function = workload.find(task.name) if workload.is_workflow(task.name) else None
        if task.queue not in self._queues:
            # The task may belong to another app, so check it only if this app defines its workflow.
            # `GRAPH_NAME` is a built-in workflow, which every app has.
            is_own_workflow = function is not None and task.name != GRAPH_NAME
            if not is_own_workflow:
                raise Unchecked(f"The app does not name its queue, {task.queue}.")
        if function is None:
            return Finding(Problem.UNKNOWN, "The app has no workflow of this name.")
        if task.payload_hidden or page.hidden:
            raise Unchecked("Its arguments and results are hidden (hide_args).")
        if len(payload) < task.size:
            raise Unchecked("Its arguments are too large to be read.")
        if sealed.is_encrypted(task.headers):
            missing_key = lacked_key(workload.encryption, payload)
            if missing_key:
                return Finding(Problem.DIES, f"It {lacks(workload.encryption, missing_key)}.")
        if self._stalls[task.name] >= _STALL_COUNT_MAX:
            raise Unchecked("It was not tried, because others of this name wait outside a step.")
        play = partial(self._replayer.play, function, task)
        finding = check(page, play, is_suspended=task.suspended, earlier_answers=earlier_answers)
        self._stalls[task.name] = 0
        return finding


@dataclass
class _Group:
    """Findings that differ only in ids and numbers. `text` comes from the first finding."""

    problem: Problem
    workflow: str
    text: str
    count: int = 0
    examples: list[UUID] = field(default_factory=list)


class _Report:
    """Collects the findings, and formats them as text or JSON."""

    def __init__(self) -> None:
        self._groups: dict[tuple[Problem, str, str], _Group] = {}
        # The number of workflows by problem. The key None counts the workflows without a problem.
        self._counts: Counter[Problem | None] = Counter()

    def add(self, task: TaskStatus, finding: Finding | None) -> None:
        problem = None if finding is None else finding.problem
        self._counts[problem] += 1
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
        problems = list(Problem)
        groups = self._groups.values()
        return sorted(groups, key=lambda group: (problems.index(group.problem), -group.count))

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
            examples = ", ".join(map(str, group.examples))
            if more:
                examples += f" and {more:,} more"
            yield f"  {examples}"
            yield ""
        if not self._counts:
            yield "No workflow is waiting."
            return
        parts = [f"{self._counts[None]:,} can go on"]
        if self.problem_count:
            parts.append(f"{self.problem_count:,} cannot")
        unchecked = self._counts[Problem.UNCHECKED]
        if unchecked:
            parts.append(f"{unchecked:,} could not be checked")
        yield f"{counted(self._counts.total(), 'waiting workflow')}: {', '.join(parts)}."
