"""What the search box finds at once: tasks by their id, its beginning or a tag, queues and names.

Each of these is a look into an index, so the cost does not depend on the number of tasks.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any
from uuid import UUID

from cluster.gateway.page.asking import Asked, Asker
from cluster.gateway.page.filters import filter_from
from cluster.gateway.page.rows import described_row, search_row
from cluster.gateway.page.survey import Survey
from taskq.commands import DescribeTask, FindTasks
from taskq.errors import NotFound
from taskq.limits import KIB, TAG_SIZE_MAX, TASK_NAME_SIZE_MAX
from taskq.messages.actions import LEVEL, ListTaskNames
from taskq.messages.search import SearchPage, SearchTasks
from taskq.results import TaskState

QUEUE_COUNT = 10
# Tasks that are shown for each tag.
ROW_COUNT = 20
# A label is what stands before the colon in a tag such as `order_id:4711`. So many are tried.
LABEL_COUNT_MAX = 30
# They are taken from so many newest tasks; and, this often, from a few tasks of so many names.
NEWEST_COUNT = 50
LABELS_SECS = 60.0
EACH_COUNT = 5
NAME_COUNT_MAX = 200
# Questions that are under way together.
AT_ONCE = 10
ID_DIGITS = 32
_ID_BEGINNING = re.compile(f"[0-9a-f]{{4,{ID_DIGITS}}}")


async def lookup(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """What is found for `q`. `task` is set if that is the whole id of a task."""
    text = filter_from({"text": asked.get("q", "").strip()}).text or ""
    digits = text.replace("-", "").lower()
    ids = await _by_id(asker, digits)
    queues = [one.name for one in survey.queues if text and text.lower() in one.name.lower()]
    searches = bool(text) and survey.status.level >= LEVEL
    tags = await _tags_for(asker, text) if searches else []
    return {
        "task": str(UUID(digits)) if ids["tasks"] and len(digits) == ID_DIGITS else None,
        "ids": ids,
        "tagged": await _by_tags(asker, tags),
        "tags": tags,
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


async def _tags_for(asker: Asker, text: str) -> list[str]:
    """The text as a tag, and as the value of the labels in use. The index knows whole tags only, so
    the labels are taken from the newest tasks: dead, retrying, any, and of each name."""
    states = (TaskState.DEAD.value, TaskState.RETRYING.value, None)
    questions = [SearchTasks(state=one, limit=NEWEST_COUNT, payload_size_max=0) for one in states]
    newest = [label for page in await _ask_all(asker, questions) for label in _labels(page)]
    by_name = await asker.now_and_then("labels", partial(_labels_by_name, asker), LABELS_SECS)
    labels = list(dict.fromkeys([*by_name, *newest]))[:LABEL_COUNT_MAX]
    values = [] if text.partition(":")[0] in labels else [f"{one}:{text}" for one in labels]
    return [tag for tag in (text, *values) if len(tag) <= TAG_SIZE_MAX]


async def _labels_by_name(asker: Asker) -> list[str]:
    """Those that most names use come first."""
    names = (await asker.ask(ListTaskNames(limit=NAME_COUNT_MAX))).names
    questions = [SearchTasks(name=one.name, limit=EACH_COUNT, payload_size_max=0) for one in names]
    found = Counter(label for page in await _ask_all(asker, questions) for label in _labels(page))
    return [label for label, _ in found.most_common(LABEL_COUNT_MAX)]


def _labels(page: SearchPage) -> list[str]:
    tags = (tag for row in page.tasks for tag in row.tags)
    return list(dict.fromkeys(tag.partition(":")[0] for tag in tags if ":" in tag))


async def _ask_all(asker: Asker, questions: Sequence[SearchTasks]) -> list[SearchPage]:
    pages: list[SearchPage] = []
    for first in range(0, len(questions), AT_ONCE):
        pages += await asyncio.gather(*map(asker.ask, questions[first : first + AT_ONCE]))
    return pages


async def _by_tags(asker: Asker, tags: Sequence[str]) -> list[dict[str, Any]]:
    pages = await _ask_all(asker, [SearchTasks(tag=tag, limit=ROW_COUNT) for tag in tags])
    return [
        {"tag": tag, "tasks": list(map(search_row, page.tasks)), "complete": page.after is None}
        for tag, page in zip(tags, pages, strict=True)
        if page.tasks or page.after is not None
    ]


async def _is_name(asker: Asker, text: str) -> bool:
    if len(text) > TASK_NAME_SIZE_MAX:
        return False
    return bool((await asker.ask(SearchTasks(name=text, limit=1, payload_size_max=0))).tasks)
