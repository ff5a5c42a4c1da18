"""Builds the web UI's list of schedules."""

from uuid import UUID

from cluster.gateway.page.asking import Asker, Params, cursor_of, cursor_text, page_of
from cluster.gateway.page.survey import Survey
from taskq.messages.schedules import ListSchedules, ScheduleRun, ScheduleView
from taskq.results import TaskState

# How many pages of 100 schedules one request reads.
READ_PAGE_COUNT_MAX = 10


async def schedules(asker: Asker, survey: Survey, params: Params) -> dict[str, object]:
    """Returns one `page` of the schedules, each with its next three times and its last ten runs.

    The parameter `find` filters by the name of the schedule, its task or its queue, and `paused`
    selects the paused schedules. If there are too many to read at once, the result has a cursor
    `after`, with which another request continues.
    """
    views, after = await _read(asker, cursor_of(params.get("after")))
    search_text = params.get("find", "").lower()
    matches = [view for view in views if _has_text(view, search_text)]
    paused = [view for view in matches if view.paused]
    shown, pages = page_of(paused if params.get("paused") else matches, params)
    queue_names = {queue.name for queue in survey.queues}
    return {
        "schedules": [_row(view, queue_names) for view in shown],
        **pages,
        "paused_count": len(paused),
        "seen": len(views),
        "after": cursor_text(after),
    }


async def _read(asker: Asker, after: bytes | None) -> tuple[list[ScheduleView], bytes | None]:
    views: list[ScheduleView] = []
    for _ in range(READ_PAGE_COUNT_MAX):
        page, after = await asker.ask(ListSchedules(after=after))
        views += page
        if after is None:
            break
    return views, after


def _has_text(view: ScheduleView, search_text: str) -> bool:
    return any(search_text in name.lower() for name in (view.name, view.task, view.queue))


def _row(view: ScheduleView, queue_names: set[str]) -> dict[str, object]:
    return {
        **view._asdict(),
        "recent": [_run(run) for run in view.recent],
        # A queue does not exist before its first task.
        "has_queue": view.queue in queue_names,
    }


def _run(run: ScheduleRun) -> dict[str, object]:
    state = None if run.state is None else TaskState(run.state).name.lower()
    return {"id": str(UUID(bytes=run.task_id)), "due": run.due_wall_ms, "state": state}
