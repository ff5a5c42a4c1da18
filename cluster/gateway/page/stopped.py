"""Finds the workflows that taskq has stopped, so that the web UI can lead to their advice.

A stopped workflow is a dead letter, or it waits for a worker whose code fits its stored steps.
"""

from collections import defaultdict
from functools import partial
from typing import NamedTuple
from uuid import UUID

from cluster.gateway.page.asking import PAGE_COUNT, Asker
from cluster.gateway.page.survey import Survey
from taskq.limits import LIST_LIMIT_MAX
from taskq.messages.actions import ListTaskNames
from taskq.messages.search import SearchTasks
from taskq.results import TaskState

# For how many task names the newest dead letters are examined.
NAME_COUNT = 50


class Stopped(NamedTuple):
    """The stopped workflows of one queue and name."""

    queue: str
    name: str
    is_dead: bool
    workflows: int
    complete: bool  # whether `workflows` is exact
    task: str  # the id of one of them


async def stopped_workflows(
    asker: Asker, survey: Survey, queue: str | None = None
) -> list[dict[str, object]]:
    """Returns a row for each name with stopped workflows, in one queue or in all."""
    complete = survey.unknown.complete
    rows = [
        Stopped(row.queue, row.name, False, row.tasks, complete, str(UUID(bytes=row.stopped)))
        for row in survey.unknown.names
        if row.stopped and queue in (None, row.queue)
    ]
    dead_count = sum(view.dead for view in survey.queues if queue in (None, view.name))
    if dead_count and survey.may_have_workflows:
        rows += await asker.cached(("stopped", queue), partial(_dead, asker, queue), dead_count)
    return [row._asdict() for row in sorted(rows)[:PAGE_COUNT]]


async def _dead(asker: Asker, queue: str | None) -> list[Stopped]:
    """Searches each name separately, so that the failures of one cannot hide the others."""
    listing = await asker.ask(ListTaskNames(queue, limit=LIST_LIMIT_MAX))
    failing = sorted((view for view in listing.names if view.dead), key=lambda view: -view.dead)
    rows = []
    for view in failing[:NAME_COUNT]:
        query = SearchTasks(queue, TaskState.DEAD.value, view.name, limit=PAGE_COUNT)
        page = await asker.ask(query._replace(payload_size_max=0))
        ids_by_queue: dict[str, list[str]] = defaultdict(list)
        for task in page.tasks:
            if task.stopped:
                ids_by_queue[task.queue].append(str(UUID(bytes=task.task_id)))
        for name, ids in ids_by_queue.items():
            rows.append(Stopped(name, view.name, True, len(ids), page.after is None, ids[0]))
    return rows
