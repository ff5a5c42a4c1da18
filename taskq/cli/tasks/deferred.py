"""Tells the user of `taskq cancel` which workflows will not stop immediately.

A workflow can shield some of its work from cancellation. The cancellation is then deferred until
that work has finished.

These functions run after the cancellation was accepted. They ignore failed requests, so that the
command still succeeds.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from uuid import UUID

from taskq.cli.terminal.output import note
from taskq.cli.terminal.quantity import counted
from taskq.client import Client
from taskq.client.views import TaskStatus
from taskq.errors import TaskqError
from taskq.results import TaskState, WaitCode

# How long to wait for a worker to resume the cancelled workflows. Whether a workflow shields any
# work is known only after its code has seen the cancellation.
_SETTLE_TIMEOUT_SECS = 1.0
_POLL_SECS = 0.05
# If the tasks were selected by a filter, at most this many are examined per state.
_EXAMINED_COUNT = 100
_SHOWN_COUNT = 20


def matching_ids(client: Client, where: Mapping[str, Any]) -> list[UUID]:
    """Returns the ids of the newest tasks that match `where` and have a pending cancellation."""
    # Cancelling a suspended workflow resumes it, which changes its state and what it waits for. So
    # drop the filter's conditions on these two fields.
    conditions = {
        name: value for name, value in where.items() if name not in ("state", "waits_for")
    }
    task_ids: list[UUID] = []
    # The states are listed in the order in which a workflow passes through them. If a workflow
    # moves from "ready" to "leased" between two searches, the second search still finds it.
    for state in ("ready", "leased", "retrying", "suspended"):
        with suppress(TaskqError):
            tasks = client.search(**conditions, state=state, limit=_EXAMINED_COUNT, args=False)
            task_ids += [task.id for task in tasks if task.cancel_requested]
    return list(dict.fromkeys(task_ids))


def settled_workflows(client: Client, task_ids: Sequence[UUID]) -> list[TaskStatus]:
    """Waits briefly until the workflows among `task_ids` have run, and returns their statuses."""
    deadline = time.monotonic() + _SETTLE_TIMEOUT_SECS
    workflows: dict[UUID, TaskStatus] = {}
    with suppress(TaskqError):
        while task_ids:
            statuses = client.statuses(task_ids, args=False)
            # Only workflows have steps.
            current = [status for status in statuses if status is not None and status.has_steps]
            workflows.update((status.id, status) for status in current)
            task_ids = [status.id for status in current if _is_active(status)]
            if not task_ids or time.monotonic() >= deadline:
                break
            time.sleep(_POLL_SECS)
    return list(workflows.values())


def _is_active(status: TaskStatus) -> bool:
    """Returns whether a task is running, or is only waiting for its turn in the queue."""
    return status.waits is not None and status.waits.code in (WaitCode.RUNNING, WaitCode.QUEUED)


def print_deferrals(workflows: Sequence[TaskStatus]) -> None:
    """Prints to standard error why these workflows have not ended yet."""
    # `cancel_note` describes a workflow's shielded work, if it has any.
    deferring = [status for status in workflows if status.cancel_note]
    for status in deferring[:_SHOWN_COUNT]:
        note(f"Task {status.id}: {status.cancel_note}")
    if len(deferring) > _SHOWN_COUNT:
        note("More workflows defer their cancellation; `taskq status ID` says why.")
    waiting = [
        status for status in workflows if status.state is TaskState.READY and not status.cancel_note
    ]
    if waiting:
        task_id = waiting[0].id if len(waiting) == 1 else "ID"
        note(
            f"{counted(len(waiting), 'workflow')} must run before it is known whether shielded work"
            f" defers the cancellation. `taskq status {task_id}` will name that work;"
            f" `taskq cancel {task_id} --force` does not wait for it."
        )
