"""What each view of the page shows, as JSON. The routes add the head that is above all of them.

Words that the command line has, too, are made here, of the same functions. Times are Unix
milliseconds, and the browser writes them in its own time zone. Whatever is made of a part of the
tasks says so in a field `complete`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any
from uuid import UUID

from cluster.gateway.http.problem import BadRequest, Problem
from cluster.gateway.page.asking import (
    JOINED_COUNT,
    PAGE_COUNT,
    Asked,
    Asker,
    cursor_of,
    cursor_text,
    page_of,
    queue_of,
)
from cluster.gateway.page.failures import failure_groups, failures
from cluster.gateway.page.functions import functions_named, queues_by_name
from cluster.gateway.page.rows import brief, why_text, why_words
from cluster.gateway.page.search import lookup
from cluster.gateway.page.survey import (
    GOOD,
    PAST_HOURS,
    Survey,
    backlog,
    behind,
    causes_of,
    level_of,
    ready,
)
from cluster.gateway.page.task import task
from taskq.client.display.notation import FILTER_WORDS, PAGE, converted
from taskq.commands import ExplainTasks, ListTasks, ListWorkers
from taskq.errors import ErrorCode
from taskq.levels import CATALOGUE, WAIT_INDEX
from taskq.limits import HISTORY_QUEUE_COUNT_MAX, LIST_LIMIT_MAX
from taskq.messages.actions import LEVEL, ListTaskNames, TaskNameView
from taskq.messages.flow import ListBlocks, ListLanes, ListLimits
from taskq.messages.schedules import ListSchedules, ScheduleRun
from taskq.messages.search import ListWaits, WaitCount
from taskq.results import (
    FINAL_STATES,
    Cause,
    History,
    HistorySeries,
    QueueView,
    TaskState,
    WaitCode,
    WorkerView,
)

View = Callable[[Asker, Survey, Asked], Awaitable[dict[str, Any]]]
Order = Callable[[QueueView], tuple[Any, ...]]

# Queues and failures on the first view.
SHOWN_COUNT = 8
# Failed tasks that the first view groups.
FAILURES_SEEN_MAX = 1_000
# Pages of a listing in which one look searches for those that hold most back.
SEARCHED_PAGES_MAX = 5
# Dead tasks, and retrying ones, that are counted by their worker.
BLAMED_COUNT = 250

# What the queues can be ordered by.
_QUEUE_ORDERS: dict[str, Order] = {
    "name": lambda queue: (queue.name,),
    "waiting": lambda queue: (-ready(queue), queue.name),
    "behind": lambda queue: (-behind(queue), queue.name),
    "later": lambda queue: (-queue.scheduled, queue.name),
    "running": lambda queue: (-queue.leased, queue.name),
    "retrying": lambda queue: (-queue.retrying, queue.name),
    "dead": lambda queue: (-queue.dead, queue.name),
}
# What the names can be ordered by, the greatest first -> the field.
_NAME_ORDERS = {name: name for name in ("ready", "scheduled", "leased", "retrying", "dead")} | {
    "completed": "completed_runs",
    "failed": "failed_runs",
    "p50": "p50_ms",
    "p95": "p95_ms",
    "max": "max_ms",
}
# The row of a function that is only published.
_NO_TASKS = TaskNameView._make([0] * len(TaskNameView._fields))._replace(durations=[])


async def head(_asker: Asker, _survey: Survey, _asked: Asked) -> dict[str, Any]:
    """Nothing but the head, for views whose content is read page by page (`search.py`)."""
    return {}


async def overview(asker: Asker, survey: Survey, _asked: Asked) -> dict[str, Any]:
    """The queues that need attention or have most to do, what fails, and what waits."""
    chosen = sorted(survey.queues, key=_urgency(survey))[:SHOWN_COUNT]
    return {
        "past": _past_of(survey.past),
        "queues": await _queue_rows(asker, survey, chosen),
        "failures": await failure_groups(asker, None, FAILURES_SEEN_MAX, SHOWN_COUNT),
        "waits": await _waits(asker, survey, {}, SHOWN_COUNT),
        **await cluster(asker, survey, {}),
    }


async def workflows(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """A `page` of what suspended workflows wait for, in rows that contain `find`."""
    return {"waits": await _waits(asker, survey, asked, PAGE_COUNT)}


async def _waits(asker: Asker, survey: Survey, asked: Asked, count: int) -> dict[str, Any]:
    """Signals come first, because a person may have to send them."""
    found: list[WaitCount] = []
    question, complete = ListWaits(limit=LIST_LIMIT_MAX), not survey.stats.suspended
    for _ in range(0 if complete or survey.status.level < WAIT_INDEX else SEARCHED_PAGES_MAX):
        rows, after, has_all = await asker.ask(question)
        found += [row for row in rows if _has(row, asked.get("find", "").lower())]
        if after is None:
            complete = has_all
            break
        question = question._replace(after=after)
    found.sort(key=lambda one: (not one.waits_for.startswith("signal:"), -one.workflows, one))
    shown, pages = page_of(found, asked)
    about = {"complete": complete, "suspended": survey.stats.suspended}
    return {"rows": [one._asdict() for one in shown[:count]], **pages, **about}


async def cluster(_asker: Asker, survey: Survey, _asked: Asked) -> dict[str, Any]:
    """The members, who leads, and how far each has come."""
    status = survey.status
    return {
        "members": [member._asdict() for member in status.members],
        "term": status.term,
        "level": status.level,
        "cluster_id": status.cluster_id,
        "applied": status.applied_index,
    }


async def queues(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """A page of the queues whose names contain `find`, in the order `by`."""
    find = asked.get("find", "").lower()
    found = [queue for queue in survey.queues if find in queue.name.lower()]
    found.sort(key=_QUEUE_ORDERS.get(asked.get("by", "")) or _urgency(survey))
    shown, pages = page_of(found, asked)
    return {"queues": await _queue_rows(asker, survey, shown), **pages}


async def queue(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """One queue, and a page of its tasks in a `state`."""
    name = asked.get("queue", "")
    found = next((one for one in survey.queues if one.name == name), None)
    if found is None:
        raise Problem(404, ErrorCode.NOT_FOUND, f"there is no queue {name[:200]!r}")
    (row,) = await _queue_rows(asker, survey, [found])
    causes = await causes_of(asker, [name])
    row["text"] = why_text(causes[name], survey.stats.wall_ms)
    past = await asker.history([name], survey.stats.wall_ms, PAST_HOURS)
    return {"queue": row, "past": _past_of(past), **await _tasks(asker, name, asked)}


def _urgency(survey: Survey) -> Order:
    """Those that need attention first, then by minutes behind, then by ready and failed tasks."""

    def key(queue: QueueView) -> tuple[Any, ...]:
        load = ready(queue) + queue.dead + queue.retrying
        urgent = queue.name not in survey.stuck, backlog(queue)[0], -load
        return (*urgent, -queue.leased, -queue.scheduled, queue.name)

    return key


async def _tasks(asker: Asker, name: str, asked: Asked) -> dict[str, Any]:
    word = asked.get("state", "ready")
    state = next((number for number, one in FILTER_WORDS.items() if one == word.lower()), None)
    if state is None:
        raise BadRequest(f"there is no state {word[:40]!r}")
    question = ListTasks(name, state, cursor_of(asked.get("after")), PAGE_COUNT)
    views, after = await asker.filled(question)
    tasks = [brief(one) for one in views]
    if tasks and state not in FINAL_STATES:
        explained = await asker.ask(ExplainTasks([one.task_id for one in views]))
        for row, cause in zip(tasks, explained.causes, strict=True):
            row["why"] = why_text(cause, explained.wall_ms)
    return {"tasks": tasks, "after": cursor_text(after)}


def _past_of(history: History) -> dict[str, Any]:
    """What went on during the last hours, minute by minute: in a queue, or in all together."""
    series = history.series[0]._asdict() if history.series else {}
    return {"step": history.step_ms, "times": history.times, **series}


async def _queue_rows(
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
    return [_queue_row(one, causes[one.name], series[one.name]) for one in chosen]


def _queue_row(one: QueueView, cause: Cause, hour: HistorySeries) -> dict[str, Any]:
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
        "behind": behind(one),
        "why": words[:1].upper() + words[1:],
        "level": level_of(cause, behind(one)) if waits else GOOD,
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
    queues = await queues_by_name(asker, question.queue) if survey.status.level >= CATALOGUE else {}
    if page.after is None and not (page.unlisted or page.counting):
        found += [
            _NO_TASKS._replace(name=name) for name in queues.keys() - {one.name for one in found}
        ]
        found.sort()
    find = asked.get("find", "").lower()
    chosen = [one for one in found if find in one.name.lower()]
    _sort_names(chosen, asked.get("by", ""))
    shown, pages = page_of(chosen, asked)
    return {
        "names": [
            converted(one, PAGE)
            | {"functions": await functions_named(asker, one.name, queues.get(one.name, []))}
            for one in shown
        ],
        **pages,
        "complete": page.after is None,
        "unlisted": page.unlisted,
        "counting": page.counting,
    }


def _sort_names(found: list[TaskNameView], by: str) -> None:
    """They come in the order of their names. By default those with failures go first."""
    if by in _NAME_ORDERS:
        found.sort(key=lambda one: -getattr(one, _NAME_ORDERS[by]))
    elif by != "name":
        found.sort(key=lambda one: (-one.dead - one.retrying, -one.ready - one.leased))


async def schedules(asker: Asker, _survey: Survey, asked: Asked) -> dict[str, Any]:
    """A page of the schedules, each with its next three times and last ten runs."""
    question = ListSchedules(after=cursor_of(asked.get("after")), limit=PAGE_COUNT)
    found, after = await asker.filled(question)
    rows = [{**one._asdict(), "recent": list(map(_schedule_run, one.recent))} for one in found]
    return {"schedules": rows, "after": cursor_text(after)}


def _schedule_run(one: ScheduleRun) -> dict[str, Any]:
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


async def workers(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """A page of the workers. `failed` is a lower bound unless `complete` is true."""
    found, after = await asker.filled(ListWorkers(cursor_of(asked.get("after")), PAGE_COUNT))
    # At feature level 1 the leader may run a version that cannot list the newest first.
    count = partial(_failed_runs, asker, newest=survey.status.level > 1)
    failed, complete = await asker.now_and_then("failed runs", count)
    return {
        "workers": [{**_worker(one), "failed": failed[one.worker_id.hex()]} for one in found],
        "after": cursor_text(after),
        "seen": failed.total(),
        "complete": complete,
    }


async def _failed_runs(asker: Asker, *, newest: bool) -> tuple[Counter[str], bool]:
    """Worker -> how many dead and retrying tasks it ran last, and whether all were counted."""
    found: Counter[str] = Counter()
    complete = True
    for state in (TaskState.DEAD, TaskState.RETRYING):
        page = await asker.ask(ListTasks(state=state.value, limit=BLAMED_COUNT, newest=newest))
        found.update(view.worker for view in page.tasks)
        complete = complete and page.after is None
    return found, complete


def _worker(one: WorkerView) -> dict[str, Any]:
    return {
        "id": one.worker_id.hex(),
        "name": one.name,
        "release": one.release,
        "concurrency": one.concurrency,
        "seen": one.seen_ms,
        "leased": one.leased,
        # Nothing is known before the first heartbeat.
        "cpu": one.cpu_permille / 10 if one.memory_size else None,
        "memory": one.memory_size or None,
        "since": one.registered_wall_ms,
        "running": [converted(task, PAGE) for task in one.tasks],
        "stopping": one.stopping,
        "queues": one.queues,
        "queue_count": one.queue_count,
    }


VIEWS: dict[str, View] = {
    "head": head,
    "overview": overview,
    "search": lookup,
    "queues": queues,
    "queue": queue,
    "names": names,
    "failures": failures,
    "workflows": workflows,
    "task": task,
    "schedules": schedules,
    "limits": limits,
    "workers": workers,
    "cluster": cluster,
}
