"""Finds tasks: the search box, and searches and counts with the filter in the page's address.

A search or count is a scan: one request reads one bounded page, and the browser asks for the next.
Unlike views, scans are never cached, because an action relies on the time of its count.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any
from uuid import UUID

from cluster.gateway.http.problem import BadRequest
from cluster.gateway.page.asking import PAGE_COUNT, Asked, Asker, cursor_of, cursor_text, number_of
from cluster.gateway.page.failures import count_group
from cluster.gateway.page.rows import described_row, search_row, why_text
from cluster.gateway.page.survey import Survey
from cluster.gateway.rest.fields import fields_of
from taskq.commands import DescribeTask, ExplainTasks, FindTasks
from taskq.errors import NotFound
from taskq.limits import KIB, TASK_NAME_SIZE_MAX
from taskq.messages.actions import LEVEL
from taskq.messages.search import CountPage, CountTasks, Filter, SearchPage, SearchTasks
from taskq.text.tag import ANY_LABEL, has_value, short_tag
from taskq.text.wait_notes import awaited_signals

QUEUE_COUNT = 10
# Tasks that are shown for each tag.
ROW_COUNT = 20
# Tags with one value that get a section of their own.
TAG_COUNT = 10
ID_DIGITS = 32
_ID_BEGINNING = re.compile(f"[0-9a-f]{{4,{ID_DIGITS}}}")
# The name in the address -> the field.
_FIELDS = {
    one.field.removesuffix("_wall_ms"): one for one in fields_of(Filter, frozenset(Filter._fields))
}

Scan = Callable[[Asker, Asked], Awaitable[dict[str, Any]]]


async def tasks(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Up to `limit` tasks that match the filter, the newest first."""
    limit = min(number_of(asked.get("limit"), PAGE_COUNT), PAGE_COUNT)
    wanted = filter_from(asked)._asdict()
    page = await asker.ask(SearchTasks(**wanted, after=cursor_of(asked.get("after")), limit=limit))
    rows = {row.task_id: search_row(row, page.wall_ms) for row in page.tasks}
    if ids := [row.task_id for row in page.tasks if row.suspended]:
        causes, now = await asker.ask(ExplainTasks(ids))
        for task_id, cause in zip(ids, causes, strict=True):
            rows[task_id] |= {"why": why_text(cause, now), "signals": awaited_signals(cause.note)}
    return {"tasks": list(rows.values()), **_progress(page)}


async def count(asker: Asker, asked: Asked) -> dict[str, Any]:
    """How many tasks of one page match the filter."""
    question = CountTasks(**filter_from(asked)._asdict(), after=cursor_of(asked.get("after")))
    page = await asker.act(question)
    return {"count": page.matched, **_progress(page)}


def _progress(page: SearchPage | CountPage) -> dict[str, Any]:
    return {
        "after": cursor_text(page.after),
        "seen": page.seen,
        "total": page.total,
        "partly": page.partly_searched,
        "now": page.wall_ms,
    }


SCANS: dict[str, Scan] = {"tasks": tasks, "count": count, "group": count_group}


def filter_from(given: Mapping[str, Any]) -> Filter:
    """`unnamed` selects the tasks whose name is empty. Raises Problem for an invalid condition."""
    values: dict[str, Any] = {"name": ""} if given.get("unnamed") else {}
    if isinstance(given.get("tag"), str):
        given = {**given, "tag": short_tag(given["tag"])}
    for name, field in _FIELDS.items():
        if given.get(name) is not None:
            try:
                values[field.field] = field.read(given[name])
            except ValueError:
                text = f"invalid filter: {name} must be {field.json_type.allowed}"
                raise BadRequest(text) from None
    return Filter(**values)


async def lookup(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """What the search box finds for `q`: tasks by their id, its beginning or a tag, queues and
    names. `task` is set if `q` is the whole id of a task.

    Each of these is a look into an index, so the cost does not depend on the number of tasks.
    """
    text = filter_from({"text": asked.get("q", "").strip()}).text or ""
    digits = text.replace("-", "").lower()
    ids = await _by_id(asker, digits)
    queues = [one.name for one in survey.queues if text and text.lower() in one.name.lower()]
    searches = bool(text) and survey.status.level >= LEVEL
    return {
        "task": str(UUID(digits)) if ids["tasks"] and len(digits) == ID_DIGITS else None,
        "ids": ids,
        "tagged": await _by_tags(asker, text) if searches else [],
        "name": searches and await _is_name(asker, text),
        "queues": queues[:QUEUE_COUNT],
        "queue_count": len(queues),
    }


async def _by_id(asker: Asker, digits: str) -> dict[str, Any]:
    if not _ID_BEGINNING.fullmatch(digits):
        return {"tasks": [], "complete": True}
    first, last = (bytes.fromhex(digits.ljust(ID_DIGITS, rest)) for rest in "0f")
    found = await asker.ask(FindTasks(first, last))
    rows = []
    for task_id in reversed(found.task_ids):
        try:
            rows.append(described_row(await asker.ask(DescribeTask(task_id, KIB))))
        except NotFound:  # it was removed just now
            continue
    return {"tasks": rows, "complete": not found.more}


async def _by_tags(asker: Asker, text: str) -> list[dict[str, Any]]:
    """The tasks with the text as a tag, or as the value of a tag. If these are many, the last entry
    is for any label, because older tasks may have other labels."""
    anywhere = short_tag(ANY_LABEL + text)
    page = await asker.ask(SearchTasks(tag=anywhere, payload_size_max=0))
    found = (tag for row in page.tasks for tag in row.tags if has_value(tag, text))
    tags = list(dict.fromkeys([short_tag(text), *found]))
    if page.after is not None or len(tags) > TAG_COUNT:
        tags[TAG_COUNT:] = [anywhere]
    questions = [SearchTasks(tag=tag, limit=ROW_COUNT) for tag in tags]
    pages = await asyncio.gather(*map(asker.ask, questions))
    return [
        {
            "tag": tag,
            "tasks": [search_row(row, page.wall_ms) for row in page.tasks],
            "complete": page.after is None,
        }
        for tag, page in zip(tags, pages, strict=True)
        if page.tasks or page.after is not None
    ]


async def _is_name(asker: Asker, text: str) -> bool:
    if len(text) > TASK_NAME_SIZE_MAX:
        return False
    return bool((await asker.ask(SearchTasks(name=text, limit=1, payload_size_max=0))).tasks)
