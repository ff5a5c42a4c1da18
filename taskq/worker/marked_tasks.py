"""Handles marked tasks, which were submitted by name and lack the options of their function.

The submitter marks a task if the function is not published (`taskq/client/submitting/marks.py`).
The worker then makes up for the missing options as far as it can: it lowers the task's retries, and
does not start a task that has bypassed a unique key or a limit.

The children that a workflow submits by name leave their run marked, too. `CompletingClient` gives
them their options on the way to the cluster, so that no lookup can affect a replay.
"""

import asyncio
from typing import Any

from taskq.client import AsyncClient
from taskq.client.submitting.lookups import complete_request, has_marked_tasks
from taskq.client.submitting.marks import EXCESS_RETRIES_HEADER
from taskq.commands import TaskResult
from taskq.functions.rules import Rules
from taskq.limits import LIMITS_HEADER, MARK_HEADER, MAX_RETRIES_DEFAULT
from taskq.messages.schedules import SCHEDULE_HEADER
from taskq.messages.steps import RESUMED_HEADER
from taskq.results import ClaimedTask


def with_lowered_retries(task: ClaimedTask, rules: Rules) -> ClaimedTask:
    """Returns a marked task with the retries of its function, if those are fewer."""
    excess = MAX_RETRIES_DEFAULT - rules.max_retries
    if excess <= 0 or task.retries_left is None or "max_retries" in _given_in(task):
        return task
    return task._replace(
        retries_left=max(task.retries_left - excess, 0),
        headers={**task.headers, EXCESS_RETRIES_HEADER: str(excess)},
    )


def refusal_of_marked(task: ClaimedTask, rules: Rules) -> TaskResult | None:
    """Returns the report for a marked task that must not start, or None if it may."""
    # A later attempt follows a redrive, or a run by a worker that did not demand the options.
    is_first_start = task.attempt - (task.lost_runs or 0) == 1
    if not is_first_start or RESUMED_HEADER in task.headers:
        return None
    has_option = {"unique": task.has_unique, "limits": LIMITS_HEADER in task.headers}
    wanted = rules.required_options - _given_in(task)
    lacking = " and ".join(sorted(name for name in wanted if not has_option[name]))
    if not lacking:
        return None
    remedy = "Submit it again"
    if SCHEDULE_HEADER in task.headers:
        remedy = f"Put the schedule {task.headers[SCHEDULE_HEADER]} again"
    if task.queue != rules.queue:
        remedy += f" with the queue {rules.queue}"
    error = (
        f"Not run: it lacks its function's {lacking}, because its submitter found no published"
        f" {task.name} in the queue {task.queue}. {remedy}, or redrive it to run it as it is."
    )
    return TaskResult(task.task_id, task.token, ok=False, error=error, retry=False)


def _given_in(task: ClaimedTask) -> set[str]:
    return set(task.headers[MARK_HEADER].split())


class CompletingClient:
    """Wraps a worker's client, and completes the marked children in the requests that it sends."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self.worker = client.worker
        self.close = client.close

    def send(self, command: Any) -> asyncio.Future[Any]:
        """Sends a request, and returns the future for its reply."""
        if has_marked_tasks(command):
            return asyncio.ensure_future(self._send_completed(command))
        return self._client.send(command)

    async def _send_completed(self, command: Any) -> Any:
        channel = self._client.channel
        return await self._client.send(await complete_request(channel, command, channel.timeout))
