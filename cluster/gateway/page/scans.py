"""Searches and counts. One request reads one bounded page, and the browser asks for the next.

Unlike views, their answers are never shared: an action relies on the time of its count.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from cluster.gateway.page.asking import PAGE_COUNT, Asked, Asker, cursor_of, cursor_text, number_of
from cluster.gateway.page.filters import filter_from
from cluster.gateway.page.groups import count_group
from cluster.gateway.page.rows import search_row
from taskq.messages.search import CountPage, CountTasks, SearchPage, SearchTasks

Scan = Callable[[Asker, Asked], Awaitable[dict[str, Any]]]


async def tasks(asker: Asker, asked: Asked) -> dict[str, Any]:
    """Up to `limit` tasks that match the filter, the newest first."""
    limit = min(number_of(asked.get("limit"), PAGE_COUNT), PAGE_COUNT)
    wanted = filter_from(asked)._asdict()
    page = await asker.ask(SearchTasks(**wanted, after=cursor_of(asked.get("after")), limit=limit))
    return {"tasks": [search_row(row, page.wall_ms) for row in page.tasks], **_progress(page)}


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
