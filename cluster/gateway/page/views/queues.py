"""All queues, and one queue with its tasks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from cluster.gateway.http.problem import Problem
from cluster.gateway.page.asking import PAGE_COUNT, Asked, Asker, cursor_of, cursor_text, page_of
from cluster.gateway.page.rows import brief
from cluster.gateway.page.sentences import why_text, why_words
from cluster.gateway.page.survey import GOOD, PAST_HOURS, Survey, causes_of, level_of, ready
from taskq.client.notation import FILTER_WORDS
from taskq.commands import ExplainTasks, ListTasks
from taskq.errors import ErrorCode
from taskq.limits import HISTORY_QUEUE_COUNT_MAX
from taskq.results import (
    FINAL_STATES,
    Cause,
    History,
    HistorySeries,
    QueueView,
    WaitCode,
)

Order = Callable[[QueueView], tuple[Any, ...]]

ORDERS: dict[str, Order] = {
    "name": lambda queue: (queue.name,),
    "waiting": lambda queue: (-ready(queue), queue.name),
    "later": lambda queue: (-queue.scheduled, queue.name),
    "running": lambda queue: (-queue.leased, queue.name),
    "retrying": lambda queue: (-queue.retrying, queue.name),
    "dead": lambda queue: (-queue.dead, queue.name),
}


def urgency(survey: Survey) -> Order:
    """Those that need attention first, then those with failures, then those with most to do."""

    def key(queue: QueueView) -> tuple[Any, ...]:
        calm = (queue.name not in survey.stuck, not queue.dead + queue.retrying)
        return (*calm, -ready(queue), -queue.leased, -queue.scheduled - queue.retrying, queue.name)

    return key


async def queues(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """A page of the queues whose names contain `find`, in the order `by`."""
    find = asked.get("find", "").lower()
    found = [queue for queue in survey.queues if find in queue.name.lower()]
    found.sort(key=ORDERS.get(asked.get("by", "")) or urgency(survey))
    shown, pages = page_of(found, asked)
    return {"queues": await queue_rows(asker, survey, shown), **pages}


async def queue(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """One queue, and a page of its tasks in a `state`."""
    name = asked.get("queue", "")
    found = next((one for one in survey.queues if one.name == name), None)
    if found is None:
        raise Problem(404, ErrorCode.NOT_FOUND, f"there is no queue {name[:200]!r}")
    (row,) = await queue_rows(asker, survey, [found])
    causes = await causes_of(asker, [name])
    row["text"] = why_text(causes[name], survey.stats.wall_ms)
    past = await asker.history([name], survey.stats.wall_ms, PAST_HOURS)
    return {"queue": row, "past": past_of(past), **await _tasks(asker, name, asked)}


async def _tasks(asker: Asker, name: str, asked: Asked) -> dict[str, Any]:
    word = asked.get("state", "ready")
    state = next((number for number, one in FILTER_WORDS.items() if one == word.lower()), None)
    if state is None:
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"there is no state {word[:40]!r}")
    question = ListTasks(name, state, cursor_of(asked.get("after")), PAGE_COUNT)
    views, after = await asker.filled(question)
    tasks = [brief(one) for one in views]
    if tasks and state not in FINAL_STATES:
        explained = await asker.ask(ExplainTasks([one.task_id for one in views]))
        for row, cause in zip(tasks, explained.causes, strict=True):
            row["why"] = why_text(cause, explained.wall_ms)
    return {"tasks": tasks, "after": cursor_text(after)}


def past_of(history: History) -> dict[str, Any]:
    """What went on during the last hours, minute by minute: in a queue, or in all together."""
    series = history.series[0]._asdict() if history.series else {}
    return {"step": history.step_ms, "times": history.times, **series}


async def queue_rows(
    asker: Asker, survey: Survey, chosen: Sequence[QueueView]
) -> list[dict[str, Any]]:
    """Queues as rows of a table, with why their next tasks wait, and the last hour."""
    names = [one.name for one in chosen]
    causes = await causes_of(asker, names)
    series: dict[str, HistorySeries] = {}
    for first in range(0, len(names), HISTORY_QUEUE_COUNT_MAX):
        some = names[first : first + HISTORY_QUEUE_COUNT_MAX]
        history = await asker.history(some, survey.stats.wall_ms, 1)
        series |= {one.queue: one for one in history.series}
    return [_row(one, causes[one.name], series[one.name]) for one in chosen]


def _row(one: QueueView, cause: Cause, hour: HistorySeries) -> dict[str, Any]:
    # The counts are a moment older than the cause: its tasks may all be running by now.
    waits = ready(one) > 0 and cause.code not in (
        WaitCode.NONE,
        WaitCode.SCHEDULED,
        WaitCode.SUSPENDED,
    )
    words = why_words(cause) if waits else "paused" * one.paused
    return {
        "name": one.name,
        "paused": one.paused,
        "high": one.ready_high,
        "normal": one.ready_normal,
        "low": one.ready_low,
        "waiting": ready(one),
        "scheduled": one.scheduled,
        "suspended": one.suspended,
        "retrying": one.retrying,
        "running": one.leased,
        "dead": one.dead,
        "completed": hour.completed,
        "failed": sum(hour.failed),
        "oldest": cause.since_wall_ms if waits else 0,
        "why": words[:1].upper() + words[1:],
        "level": level_of(cause) if waits else GOOD,
    }
