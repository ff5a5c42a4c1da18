"""The views of flow control: schedules; and limits, blocks and lanes with whom they hold back."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from cluster.gateway.page.asking import PAGE_COUNT, Asked, Asker, cursor_of, cursor_text, queue_of
from cluster.gateway.page.survey import Survey
from taskq.limits import LIST_LIMIT_MAX
from taskq.messages.flow import ListBlocks, ListLanes, ListLimits
from taskq.messages.schedules import ListSchedules, ScheduleRun
from taskq.results import TaskState

# Pages of a listing in which one look searches for those that hold most back.
SEARCHED_PAGES_MAX = 5


async def schedules(asker: Asker, _survey: Survey, asked: Asked) -> dict[str, Any]:
    """A page of the schedules, each with its next three times and last ten runs."""
    question = ListSchedules(after=cursor_of(asked.get("after")), limit=PAGE_COUNT)
    found, after = await asker.filled(question)
    rows = [{**one._asdict(), "recent": list(map(_run, one.recent))} for one in found]
    return {"schedules": rows, "after": cursor_text(after)}


def _run(one: ScheduleRun) -> dict[str, Any]:
    state = None if one.state is None else TaskState(one.state).name.lower()
    return {"id": str(UUID(bytes=one.task_id)), "due": one.due_wall_ms, "state": state}


async def limits(asker: Asker, _survey: Survey, asked: Asked) -> dict[str, Any]:
    """Limits, blocks and lanes with `find` in one of their texts; lanes of one `queue` or all."""
    questions = {
        "limits": ListLimits(limit=LIST_LIMIT_MAX),
        "blocks": ListBlocks(limit=LIST_LIMIT_MAX),
        "lanes": ListLanes(queue_of(asked), limit=LIST_LIMIT_MAX),
    }
    find = asked.get("find", "").lower()
    return {name: await _busiest(asker, question, find) for name, question in questions.items()}


async def _busiest(asker: Asker, question: Any, find: str) -> dict[str, Any]:
    """The rows that have most waiting tasks, among the `seen` first ones of a listing."""
    found, seen = [], 0
    for _ in range(SEARCHED_PAGES_MAX):
        rows, after = await asker.ask(question)
        seen += len(rows)
        found += [row for row in rows if _has(row, find)]
        question = question._replace(after=after)
        if after is None:
            break
    found.sort(key=lambda row: -row.waiting)
    shown = [row._asdict() for row in found[:PAGE_COUNT]]
    return {"rows": shown, "count": len(found), "seen": seen, "complete": question.after is None}


def _has(row: tuple[Any, ...], find: str) -> bool:
    return any(isinstance(value, str) and find in value.lower() for value in row)
