"""Dead and retrying tasks, grouped by name and cause: their view, and the tasks of one group."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from cluster.gateway.http.problem import BadRequest
from cluster.gateway.page.asking import (
    PAGE_COUNT,
    Asked,
    Asker,
    cursor_of,
    cursor_text,
    number_of,
    queue_of,
)
from cluster.gateway.page.rows import wall_ms_of
from cluster.gateway.page.survey import Survey
from taskq.client.views import Failure, added_up
from taskq.commands import GetStats, ListDead, ListFailures, ListTasks
from taskq.limits import FAILURE_SCAN_MAX
from taskq.results import FailureGroup, TaskState, TaskView
from taskq.text.error_text import ErrorCause, any_message, cause_of
from taskq.text.failure_groups import group_of_one

# Failed tasks that the view groups, and groups that it shows.
SEEN_MAX = 5_000
GROUP_COUNT = 100
# Dead tasks of one queue, and retrying ones, that are grouped wherever they are among the others.
LISTED_MAX = 500
# Dead tasks that one request looks at, and acts on.
PIECE_COUNT = 500
# A group has stopped occurring if its last failure is so much older than the last of all.
RECENT_MS = 3_600_000

# Groups, the largest first, and whether they are of all failed tasks.
Grouped = tuple[tuple[Failure, ...], bool]


async def failures(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """The failures of one `queue` or of all, and the exact counts of the queues that have most."""
    queue = queue_of(asked)
    failing = [one for one in survey.queues if one.dead + one.retrying]
    failing = [one for one in failing if queue in (None, one.name)]
    failing.sort(key=lambda one: (-one.dead - one.retrying, one.name))
    rows = [{"name": one.name, "dead": one.dead, "retrying": one.retrying} for one in failing]
    return {
        "failures": await failure_groups(asker, queue, SEEN_MAX, GROUP_COUNT),
        "queues": rows[:PAGE_COUNT],
        "queue_count": len(rows),
    }


async def failure_groups(
    asker: Asker, queue: str | None, seen_max: int, shown_count: int
) -> dict[str, Any]:
    """The groups among about `seen_max` tasks: first those that still occur, and then by size."""
    make = partial(_grouped, asker, queue, seen_max)
    groups, complete = await asker.now_and_then(("failures", queue, seen_max), make)
    latest = max((wall_ms_of(one.last_at) for one in groups), default=0)
    ordered = sorted(groups, key=lambda one: wall_ms_of(one.last_at) < latest - RECENT_MS)
    return {
        "groups": [_group(one) for one in ordered[:shown_count]],
        "count": len(groups),
        "seen": _task_count(groups),
        "complete": complete,
    }


async def _grouped(asker: Asker, queue: str | None, seen_max: int) -> Grouped:
    """The node groups the latest failures of all queues, among which those of one queue may not
    be. So the tasks of a queue are listed, and the better of both answers counts."""
    if queue is None:
        return await _latest(asker, None, seen_max)
    listed = await _listed(asker, queue)
    if listed[1]:
        return listed
    latest = await _latest(asker, queue, seen_max)
    return max(listed, latest, key=lambda one: (one[1], _task_count(one[0])))


def _task_count(groups: Iterable[Failure]) -> int:
    return sum(one.dead + one.retrying for one in groups)


async def _listed(asker: Asker, queue: str) -> Grouped:
    found: list[FailureGroup] = []
    complete = True
    for state in (TaskState.DEAD, TaskState.RETRYING):
        views, after = await asker.filled(ListTasks(queue, state.value, limit=LISTED_MAX))
        found += map(_alone, views)
        complete = complete and after is None
    return added_up(found), complete


def _alone(view: TaskView) -> FailureGroup:
    """A group of one task, as the node would make it."""
    cause, runs = _cause(view), view.attempts
    when = view.ended_wall_ms or (runs[-1].ended_wall_ms if runs else 0)
    alike = (one.ended_wall_ms for one in runs if cause_of(one.error).group == cause.group)
    worker = (runs[-1].worker_name, runs[-1].release) if runs else ("", "")
    return group_of_one(
        view.task_id, view.name, view.state, cause, (next(alike, when), when), worker
    )


def _cause(view: TaskView) -> ErrorCause:
    errors = [one.error or one.outcome for one in view.attempts] or [""]
    return cause_of(errors[-1], view.reason)


async def _latest(asker: Asker, queue: str | None, seen_max: int) -> Grouped:
    command = ListFailures(queue)
    found: list[FailureGroup] = []
    seen = page_count = 0
    while True:
        page = await asker.ask(command)
        found += page.groups
        seen, page_count = seen + page.seen, page_count + 1
        # For a limited key, `seen` leaves out the tasks of others that a page has passed.
        if page.after is None or max(seen, (page_count - 1) * FAILURE_SCAN_MAX) >= seen_max:
            return added_up(found), page.after is None
        command = command._replace(after=page.after)


def _group(one: Failure) -> dict[str, Any]:
    return {
        "name": one.name,
        "error": one.error,
        # Tasks that were not examined may have other messages.
        "message": any_message(one.place) or one.message,
        "example": one.example,
        "varied": one.message == any_message(one.place) != "",
        "workers": one.workers,
        "releases": one.releases,
        "dead": one.dead,
        "retrying": one.retrying,
        "first": wall_ms_of(one.began_at),
        "last": wall_ms_of(one.last_at),
        "task": str(one.task_id),
    }


class GroupPage(NamedTuple):
    """The tasks of the group among `seen` dead ones, and where to go on; None at the end."""

    task_ids: list[bytes]
    seen: int
    after: str | None


async def count_group(asker: Asker, asked: Asked) -> dict[str, Any]:
    """One page of the count of tasks that died up to `died_until`, or up to now."""
    now = number_of(asked.get("died_until"), 0) or (await asker.act(GetStats())).wall_ms
    group = [asked.get(name, "") for name in ("name", "error", "message")]
    page = await _group_page(asker, asked, group, now)
    return {"count": len(page.task_ids), "seen": page.seen, "after": page.after, "now": now}


async def select_group(asker: Asker, asked: Mapping[str, Any]) -> GroupPage:
    """The next tasks of `group` that died up to `until`. Raises Problem."""
    group, until = asked.get("group"), asked.get("until")
    if not isinstance(group, list) or len(group) != 3 or type(until) is not int:
        raise BadRequest("expected: task, or group (name, error, message) and until")
    return await _group_page(asker, asked, group, until)


async def _group_page(
    asker: Asker, asked: Mapping[str, Any], group: Sequence[str], until: int
) -> GroupPage:
    """Reads the dead tasks in the order in which they died, with a message that every feature level
    has. A task that died after `until` is left alone: otherwise one that fails again at once would
    be redriven for ever."""
    page = await asker.act(ListDead(queue_of(asked), cursor_of(asked.get("after")), PIECE_COUNT))
    views = [one for one in page.tasks if one.ended_wall_ms <= until]
    chosen = [
        one.task_id
        for one in views
        if one.name == group[0] and _cause(one).matches(str(group[1]), str(group[2]))
    ]
    over = len(views) < len(page.tasks)
    return GroupPage(chosen, len(views), None if over else cursor_text(page.after))
