"""Counts, failures and run times by task name."""

from __future__ import annotations

from typing import Any

from cluster.gateway.page.asking import JOINED_COUNT, Asked, Asker, page_of, queue_of
from cluster.gateway.page.survey import Survey
from taskq.client.notation import PAGE, converted
from taskq.limits import LIST_LIMIT_MAX
from taskq.messages.actions import LEVEL, ListTaskNames, TaskNameView

# What the names can be ordered by, the greatest first -> the field.
ORDERS = {name: name for name in ("ready", "scheduled", "leased", "retrying", "dead")} | {
    "completed": "completed_runs",
    "failed": "failed_runs",
    "p50": "p50_ms",
    "p95": "p95_ms",
    "max": "max_ms",
}


async def names(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """The names that contain `find`, of one `queue` or all, in the order `by`: one `page`."""
    if survey.status.level < LEVEL:
        return {}
    question = ListTaskNames(queue_of(asked), limit=LIST_LIMIT_MAX)
    page = await asker.ask(question)
    found: list[TaskNameView] = list(page.names)
    for _ in range(JOINED_COUNT - 1):
        if page.after is None:
            break
        page = await asker.ask(question._replace(after=page.after))
        found += page.names
    find = asked.get("find", "").lower()
    chosen = [one for one in found if find in one.name.lower()]
    _sort(chosen, asked.get("by", ""))
    shown, pages = page_of(chosen, asked)
    return {
        "names": [converted(one, PAGE) for one in shown],
        **pages,
        "complete": page.after is None,
        "unlisted": page.unlisted,
        "counting": page.counting,
    }


def _sort(found: list[TaskNameView], by: str) -> None:
    """They come in the order of their names. By default those with failures go first."""
    if by in ORDERS:
        found.sort(key=lambda one: -getattr(one, ORDERS[by]))
    elif by != "name":
        found.sort(key=lambda one: (-one.dead - one.retrying, -one.ready - one.leased))
