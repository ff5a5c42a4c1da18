"""Finds out what a command means for the undos of workflows, and says so.

Only the status of a single task names its undos, so a command reads the statuses before it acts.
They serve only its messages, so a request that is refused here does not fail the command.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any
from uuid import UUID

from taskq import levels
from taskq.cli.terminal.output import note
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client import Client
from taskq.client.views import TaskStatus
from taskq.commands import GetCluster
from taskq.errors import RequestRefused
from taskq.messages.steps import SEPARATOR, StepKind
from taskq.results import TaskState
from taskq.workflows.shown.undos import pending_since

# The task names of undos, by the ids of their workflows.
UndoNames = Mapping[UUID, Sequence[str]]

# A command reads at most so many statuses, because each takes a request.
_EXAMINED_COUNT_MAX = 10_000
_SHOWN_COUNT = 20


def read_workflows(client: Client, task_ids: Iterable[UUID]) -> list[TaskStatus]:
    """Returns the statuses of those tasks that are workflows. On a cluster that cannot have undos,
    it returns none, and does not iterate over `task_ids`."""
    try:
        if not _may_have_undos(client):
            return []
        remaining = iter(task_ids)
        statuses = client.statuses(islice(remaining, _EXAMINED_COUNT_MAX), args=False)
        if next(remaining, None) is not None:
            note(f"Only {count_text(_EXAMINED_COUNT_MAX)} of the tasks were examined for undos.")
    except RequestRefused:
        return []
    return [status for status in statuses if status is not None and status.has_steps]


def _may_have_undos(client: Client) -> bool:
    with suppress(RequestRefused):
        if client.call(GetCluster()).level < levels.DECLARED_UNDOS:
            return False
        totals = client.stats().totals
        return not totals or "steps" in totals  # A key for some queues gets no totals.
    return True


def begun_ids(client: Client, where: Mapping[str, Any], states: Iterable[str]) -> Iterator[UUID]:
    """Yields the ids of the tasks of a filter that have run, and are unfinished or dead."""
    for state in states:
        if state not in ("completed", "cancelled", "expired"):
            tasks = client.search(**{**where, "state": state}, args=False)
            yield from (task.id for task in tasks if task.suspended or task.started_at)


def with_descendants(client: Client, workflows: Sequence[TaskStatus]) -> list[TaskStatus]:
    """Returns these workflows, and the child workflows that a cancellation by force ends, too."""
    found: list[TaskStatus] = []
    generation = workflows
    while generation and len(found) < _EXAMINED_COUNT_MAX:
        found += generation
        generation = read_workflows(client, _open_child_ids(client, generation))
    return found


def _open_child_ids(client: Client, parents: Iterable[TaskStatus]) -> Iterator[UUID]:
    for parent in parents:
        if parent.finished and not _has_pending(parent):
            continue
        for step in client.steps.read(parent.id, value_size=0).steps:
            is_open_child = step.kind == StepKind.CHILD and not step.number
            if is_open_child and step.child_has_steps and step.child_id is not None:
                yield step.child_id


def pending_undos(workflows: Iterable[TaskStatus]) -> UndoNames:
    """Returns the undos that may still run."""
    return {status.id: status.undos for status in workflows if _has_pending(status)}


def _has_pending(status: TaskStatus) -> bool:
    return bool(status.undos) and (status.state is TaskState.DEAD or not status.finished)


def dropped_by_redrive(client: Client, task_ids: Sequence[UUID], step: str) -> UndoNames:
    """Returns the pending undos that a redrive from this step drops, because they were declared
    after it. An empty name stands for the start."""
    pending = pending_undos(read_workflows(client, task_ids))
    if not step:
        return pending
    dropped = {}
    for task_id in pending:
        with suppress(RequestRefused):
            if names := _declared_after(client, task_id, step):
                dropped[task_id] = names
    return dropped


def _declared_after(client: Client, task_id: UUID, step: str) -> list[str]:
    task = client.steps.read(task_id)
    parts = [part for part in task.steps if (part.name + SEPARATOR).startswith(step + SEPARATOR)]
    if not parts:
        return []
    return pending_since(task, min(part.made for part in parts))


def summary(undos: UndoNames) -> str:
    """Returns words such as "2 workflows (shop.refund, shop.restock)"."""
    names = dict.fromkeys(name for pending in undos.values() for name in pending)
    return f"{counted(len(undos), 'workflow')} ({', '.join(names)})"


def redrive_command(task_id: UUID, step: str) -> str:
    """Returns the command line that redrives a workflow from a step."""
    return f"taskq dead redrive {task_id} --from {shlex.quote(step)}"


def print_dropped(undos: UndoNames) -> None:
    """Names on standard error the undos that will never run."""
    for task_id, names in islice(undos.items(), _SHOWN_COUNT):
        note(f"Task {task_id}: its pending undos were dropped: {', '.join(names)}.")
    if len(undos) > _SHOWN_COUNT:
        note(f"In all, the undos of {summary(undos)} were dropped.")


def print_futile_redrives(steps: Mapping[UUID, str]) -> None:
    """Says on standard error from which step each of these workflows must be redriven."""
    for task_id, step in islice(steps.items(), _SHOWN_COUNT):
        note(
            f"Task {task_id} has already acted on a stored error, and will raise it again unless"
            f" its code has changed. Once it is dead, run `{redrive_command(task_id, step)}`."
            " That repeats the step with a new idempotency key, so first make sure that it had no"
            " effect."
        )
    if len(steps) > _SHOWN_COUNT:
        others = counted(len(steps) - _SHOWN_COUNT, "more workflow")
        note(f"The same applies to {others}; `taskq status ID` names the step.")
