"""Groups failed tasks by their name and error, for the web UI.

A failed task is either retrying or dead. A dead task has failed for good.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import NamedTuple

from cluster.gateway.page.asking import (
    PAGE_COUNT,
    Asker,
    Params,
    queue_of,
)
from cluster.gateway.page.offers import Offer, offers_for
from cluster.gateway.page.rows import error_fields, wall_ms_of
from cluster.gateway.page.stopped import stopped_workflows
from cluster.gateway.page.survey import Survey
from taskq.client.views import Failure, added_up
from taskq.commands import ListFailures, ListTasks
from taskq.limits import FAILURE_SCAN_MAX
from taskq.messages.actions import ACT_COUNT_MAX, Action, Intent
from taskq.messages.search import SearchTasks
from taskq.results import FailureGroup, TaskState, TaskView
from taskq.text.error_text import ErrorCause, any_message, cause_of
from taskq.text.failure_groups import group_of_one

# Roughly how many failed tasks the view examines.
SEEN_MAX = 5_000
# How many groups the view shows.
GROUP_COUNT = 100
# How many dead tasks, and how many retrying tasks, are listed directly for a single queue.
LISTED_MAX = 500
# A group counts as inactive if its last failure is this much older than the newest failure.
RECENT_MS = 3_600_000


class Grouped(NamedTuple):
    """The result of grouping failed tasks."""

    groups: tuple[Failure, ...]  # the largest first
    complete: bool  # whether all failed tasks were examined


async def failures(asker: Asker, survey: Survey, params: Params) -> dict[str, object]:
    """Returns the failure groups of one `queue` or of all queues.

    The result also has the exact counts of the queues with the most failures.
    """
    queue = queue_of(params)
    failing = [view for view in survey.queues if view.dead + view.retrying]
    failing = [view for view in failing if queue in (None, view.name)]
    failing.sort(key=lambda view: (-view.dead - view.retrying, view.name))
    rows = [{"name": view.name, "dead": view.dead, "retrying": view.retrying} for view in failing]
    return {
        "failures": await failure_groups(asker, survey, queue, SEEN_MAX, GROUP_COUNT),
        "queues": rows[:PAGE_COUNT],
        "queue_count": len(rows),
        "stopped": await stopped_workflows(asker, survey, queue),
        "refusals": survey.refusals(queue),
    }


async def failure_groups(
    asker: Asker, survey: Survey, queue: str | None, seen_max: int, shown_count: int
) -> dict[str, object]:
    """Groups about `seen_max` failed tasks, and returns the first `shown_count` groups.

    Active groups come before inactive groups. Within each, the largest groups come first.
    """
    compute = partial(_shown_groups, asker, queue, seen_max, shown_count)
    shown: dict[str, object] = await asker.cached(
        ("failures", queue, seen_max, shown_count), compute, survey.failed_counts
    )
    return shown


async def _shown_groups(
    asker: Asker, queue: str | None, seen_max: int, shown_count: int
) -> dict[str, object]:
    groups, complete = await _grouped(asker, queue, seen_max)
    latest = max((wall_ms_of(group.last_at) for group in groups), default=0)
    # Move the inactive groups to the end. The sort is stable, so it keeps the order by size.
    ordered = sorted(groups, key=lambda group: wall_ms_of(group.last_at) < latest - RECENT_MS)
    shown = ordered[:shown_count]
    offers = await _offers(asker, queue, shown)
    return {
        "groups": list(map(_group_row, shown, offers, strict=True)),
        "count": len(groups),
        "seen": _task_count(groups),
        "complete": complete,
    }


async def _offers(asker: Asker, queue: str | None, groups: Sequence[Failure]) -> list[Offer]:
    """Returns what each group offers. Its latest task decides, unless that cannot be retried."""
    latest_ids = [group.task_id.bytes for group in groups]
    offers = await _retry_offers(asker, latest_ids)
    return [
        await _offer_for_all(asker, queue, group) if group.dead and not offer.is_accepted else offer
        for group, offer in zip(groups, offers, strict=True)
    ]


async def _offer_for_all(asker: Asker, queue: str | None, group: Failure) -> Offer:
    """Examines one page of a group's dead tasks. If there are more, a retry may be accepted."""
    query = SearchTasks(
        queue=queue,
        state=TaskState.DEAD.value,
        name=group.name,
        error=group.error,
        message=_message_filter(group),
        limit=ACT_COUNT_MAX,
        payload_size_max=0,
    )
    page = await asker.ask(query)
    offers = await _retry_offers(asker, [row.task_id for row in page.tasks])
    return Offer(
        is_accepted=page.after is not None or any(offer.is_accepted for offer in offers),
        can_undo=any(offer.can_undo for offer in offers),
    )


async def _retry_offers(asker: Asker, task_ids: Sequence[bytes]) -> list[Offer]:
    intents = [Intent(task_id, Action.REDRIVE.value) for task_id in task_ids]
    return await offers_for(asker, intents, by_id=False)


async def _grouped(asker: Asker, queue: str | None, seen_max: int) -> Grouped:
    """Groups the failed tasks of one queue, or of all queues if `queue` is None.

    The node can group failures, but examines only the latest failures of the whole cluster. Those
    may all belong to other queues. For a single queue, the gateway therefore first lists and groups
    the tasks itself. If that listing is incomplete, the more complete of the two results is used.
    """
    if queue is None:
        return await _group_latest_failures(asker, None, seen_max)
    listed = await _group_listed_tasks(asker, queue)
    if listed.complete:
        return listed
    latest = await _group_latest_failures(asker, queue, seen_max)
    return max(listed, latest, key=lambda result: (result.complete, _task_count(result.groups)))


def _task_count(groups: Iterable[Failure]) -> int:
    return sum(group.dead + group.retrying for group in groups)


async def _group_listed_tasks(asker: Asker, queue: str) -> Grouped:
    """Lists the failed tasks of a queue, and groups them in the gateway."""
    groups: list[FailureGroup] = []
    complete = True
    for state in (TaskState.DEAD, TaskState.RETRYING):
        views, after = await asker.read_page(ListTasks(queue, state.value, limit=LISTED_MAX))
        groups += map(_single_task_group, views)
        complete = complete and after is None
    return Grouped(added_up(groups), complete)


def _single_task_group(view: TaskView) -> FailureGroup:
    """Returns a group that contains only this task, in the form that the node would return."""
    cause = _cause(view)
    last_failed_at = view.ended_wall_ms
    worker = ("", "")  # its name and its release
    if view.attempts:
        last_run = view.attempts[-1]
        if not last_failed_at:  # a retrying task has no end time
            last_failed_at = last_run.ended_wall_ms
        worker = (last_run.worker_name, last_run.release)
    times_of_same_error = (
        run.ended_wall_ms for run in view.attempts if cause_of(run.error).group == cause.group
    )
    first_failed_at = next(times_of_same_error, last_failed_at)
    return group_of_one(
        view.task_id, view.name, view.state, cause, (first_failed_at, last_failed_at), worker
    )


def _cause(view: TaskView) -> ErrorCause:
    """Returns the cause of the task's latest failure."""
    error = ""
    if view.attempts:
        last_run = view.attempts[-1]
        error = last_run.error or last_run.outcome
    return cause_of(error, view.reason)


async def _group_latest_failures(asker: Asker, queue: str | None, seen_max: int) -> Grouped:
    """Fetches the node's groups for roughly the latest `seen_max` failed tasks."""
    command = ListFailures(queue)
    groups: list[FailureGroup] = []
    seen = 0
    page_count = 0
    while True:
        page = await asker.ask(command)
        groups += page.groups
        seen += page.seen
        page_count += 1
        # `seen` omits the tasks that the API key may not read, so it can be far too low. As a
        # second estimate, count each earlier page as `FAILURE_SCAN_MAX` tasks.
        earlier_page_count = page_count - 1
        examined = max(seen, earlier_page_count * FAILURE_SCAN_MAX)
        if page.after is None or examined >= seen_max:
            return Grouped(added_up(groups), complete=page.after is None)
        command = command._replace(after=page.after)


def _message_filter(group: Failure) -> str:
    """Returns the filter `message` that selects a group's tasks."""
    # Errors from one place in the code may have different messages, so prefer the pattern
    # "* (PLACE)", which matches them all.
    return any_message(group.place) or group.message


def _group_row(group: Failure, offer: Offer) -> dict[str, object]:
    """Returns the JSON object for one group."""
    return {
        "name": group.name,
        "error": group.error,
        "message": _message_filter(group),
        **error_fields(group.example, "example"),
        "varied": len(group.messages) > 1,
        "workers": group.workers,
        "releases": group.releases,
        "dead": group.dead,
        "retrying": group.retrying,
        "first": wall_ms_of(group.began_at),
        "last": wall_ms_of(group.last_at),
        "task": str(group.task_id),
        "can_retry": offer.is_accepted,
        "can_undo": offer.can_undo,
    }
