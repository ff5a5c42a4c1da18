"""What each view of the page shows, as JSON: the head, and what belongs to the view.

Words that the command line has, too, are made here, of the same functions. Times are Unix
milliseconds, and the browser writes them in its own time zone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from cluster.gateway.http.problem import Problem
from cluster.gateway.page.asking import PAGE_COUNT, Asked, Asker, cursor_of, task_id_of
from cluster.gateway.page.flow import limits, schedules
from cluster.gateway.page.survey import GOOD, PAST_HOURS, Survey, causes_of, level_of, ready
from cluster.gateway.rest.terms import shown_terms
from taskq.client.forms import PAGE, converted
from taskq.client.waiting import Failure, added_up
from taskq.commands import (
    DescribeTask,
    ExplainTasks,
    ListDead,
    ListFailures,
    ListTasks,
    ListWorkers,
    QueryStatus,
)
from taskq.errors import ErrorCode
from taskq.functions.shown_arguments import shown_arguments
from taskq.limits import HISTORY_QUEUE_COUNT_MAX, LIST_LIMIT_MAX
from taskq.results import (
    FINAL_STATES,
    Attempt,
    Cause,
    FailureGroup,
    History,
    HistorySeries,
    QueueView,
    TaskState,
    TaskView,
    WaitCode,
    WorkerView,
)
from taskq.text.waiting_text import waiting_text, waiting_words

# Queues and failures on the first view.
OVERVIEW_COUNT = 8
# Failures that one look groups; the answer says if there are more.
FAILURES_SEEN_MAX = 5_000
# Dead tasks, and retrying ones, that are counted by their worker.
BLAMED_COUNT = 250
# How much of a payload and of a result is shown. Bytes.
SHOWN_SIZE_MAX = 65_536
ERROR_LENGTH_MAX = 20_000
# The fields of a task in a row of a table.
ROW = ("id", "state", "queue", "name", "attempt", "submitted", "started", "ended")

View = Callable[[Asker, Survey, Asked], Awaitable[dict[str, Any]]]


async def overview(asker: Asker, survey: Survey, _asked: Asked) -> dict[str, Any]:
    """The queues with most to do, what fails, and the members."""
    chosen = sorted(survey.queues, key=_urgency(survey))[:OVERVIEW_COUNT]
    groups = await _failures(asker, None, 1_000)
    return {
        "past": _past(survey.past),
        "queues": await _rows(asker, survey, chosen),
        "failures": {**groups, "groups": groups["groups"][:OVERVIEW_COUNT]},
        **await cluster(asker, survey, {}),
    }


def _urgency(survey: Survey) -> Callable[[QueueView], tuple[Any, ...]]:
    """Those that need attention first, then those with most to do."""

    def key(queue: QueueView) -> tuple[Any, ...]:
        later = queue.scheduled + queue.retrying
        return (queue.name not in survey.stuck, -ready(queue), -queue.leased, -later, queue.name)

    return key


ORDERS: dict[str, Callable[[QueueView], tuple[Any, ...]]] = {
    "name": lambda queue: (queue.name,),
    "waiting": lambda queue: (-ready(queue), queue.name),
    "later": lambda queue: (-queue.scheduled - queue.retrying, queue.name),
    "running": lambda queue: (-queue.leased, queue.name),
    "dead": lambda queue: (-queue.dead, queue.name),
}


async def queues(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """A page of the queues whose names contain `find`, in the order `by`."""
    find = asked.get("find", "").lower()
    found = [queue for queue in survey.queues if find in queue.name.lower()]
    found.sort(key=ORDERS.get(asked.get("by", "")) or _urgency(survey))
    first = (_number(asked.get("page", "1")) - 1) * PAGE_COUNT
    shown = found[first : first + PAGE_COUNT]
    rows = await _rows(asker, survey, shown)
    return {"queues": rows, "count": len(found), "page_size": PAGE_COUNT}


async def queue(asker: Asker, survey: Survey, asked: Asked) -> dict[str, Any]:
    """One queue with some of its tasks: those in a state, or the dead ones."""
    name = asked.get("queue", "")
    found = next((one for one in survey.queues if one.name == name), None)
    if found is None:
        raise Problem(404, ErrorCode.NOT_FOUND, f"there is no queue {name!r}")
    (row,) = await _rows(asker, survey, [found])
    causes = await causes_of(asker, [name])
    row["text"] = waiting_text(causes[name], survey.stats.wall_ms)
    past = await asker.history([name], survey.stats.wall_ms, PAST_HOURS)
    return {"queue": row, "past": _past(past), **await _tasks(asker, name, asked)}


async def _tasks(asker: Asker, name: str, asked: Asked) -> dict[str, Any]:
    """A page of the tasks of a queue."""
    state = asked.get("state", "ready")
    if state.upper() not in TaskState.__members__:
        raise Problem(400, ErrorCode.INVALID_REQUEST, f"there is no state {state!r}")
    after = cursor_of(asked.get("after"))
    if state == "dead":
        page = await asker.ask(ListDead(name, after, PAGE_COUNT))
    else:
        page = await asker.ask(ListTasks(name, TaskState[state.upper()].value, after, PAGE_COUNT))
    tasks = [_brief(one) for one in page.tasks]
    if tasks and TaskState[state.upper()] not in FINAL_STATES:
        explained = await asker.ask(ExplainTasks([one.task_id for one in page.tasks]))
        for row, cause in zip(tasks, explained.causes, strict=True):
            row["why"] = waiting_text(cause, explained.wall_ms)
    return {"tasks": tasks, "after": None if page.after is None else page.after.hex()}


async def failures(asker: Asker, _survey: Survey, asked: Asked) -> dict[str, Any]:
    """What failed, grouped by task and cause; of one `queue`, or of all."""
    return {"failures": await _failures(asker, asked.get("queue"), FAILURES_SEEN_MAX)}


async def _failures(asker: Asker, queue: str | None, seen_max: int) -> dict[str, Any]:
    """Groups of failures, the largest first, of about `seen_max` tasks."""
    make = partial(_grouped, asker, queue, seen_max)
    found: dict[str, Any] = await asker.now_and_then(("failures", queue, seen_max), make)
    return found


async def _grouped(asker: Asker, queue: str | None, seen_max: int) -> dict[str, Any]:
    command = ListFailures(queue or None)
    found: list[FailureGroup] = []
    seen = 0
    while True:
        page = await asker.ask(command)
        found += page.groups
        seen += page.seen
        if page.after is None or seen >= seen_max:
            groups = [_group(one) for one in added_up(found)]
            return {"groups": groups, "seen": seen, "complete": page.after is None}
        command = command._replace(after=page.after)


def _group(one: Failure) -> dict[str, Any]:
    return {
        "name": one.name,
        "error": one.error,
        "message": one.message,
        "dead": one.dead,
        "retrying": one.retrying,
        "first": _ms(one.first_at),
        "last": _ms(one.last_at),
        "task": str(one.task_id),
    }


def _ms(moment: Any) -> int:
    return 0 if moment is None else int(moment.timestamp() * 1000)


async def task(asker: Asker, _survey: Survey, asked: Asked) -> dict[str, Any]:
    """One task: its life, its arguments, its result, and why it waits."""
    task_id = task_id_of(asked.get("id", ""))
    details = await asker.ask(DescribeTask(task_id, SHOWN_SIZE_MAX))
    view = details.tasks[0]
    cause = details.causes[0]
    arguments = None
    if details.payload is not None:
        arguments = shown_arguments(details.payload, view.size, view.headers)
    found = {
        **converted(view, PAGE),
        **_brief(view),
        "terms": shown_terms(details.terms),
        "attempts": [_attempt(one) for one in view.attempts],
        "arguments": arguments,
        "arguments_hidden": details.payload_hidden,
        "why": waiting_text(cause, details.wall_ms),
        "why_level": level_of(cause),
        "worker_name": cause.worker_name,
        "result": await _result(asker, task_id) if view.has_result else None,
    }
    return {"task": found}


def _attempt(one: Attempt) -> dict[str, Any]:
    return converted(one, PAGE) | {"error": one.error[-ERROR_LENGTH_MAX:]}


async def _result(asker: Asker, task_id: bytes) -> str:
    """The result as text, cut."""
    view = await asker.ask(QueryStatus(task_id))
    result = view.result or b""
    shown = result[:SHOWN_SIZE_MAX].decode("utf-8", "backslashreplace")
    return shown if len(result) <= SHOWN_SIZE_MAX else f"{shown}..."


async def workers(asker: Asker, _survey: Survey, asked: Asked) -> dict[str, Any]:
    """A page of the workers, and what they run."""
    after = cursor_of(asked.get("after"))
    page = await asker.ask(ListWorkers(after, PAGE_COUNT))
    leased = await asker.ask(ListTasks(None, TaskState.LEASED.value, None, LIST_LIMIT_MAX))
    running: dict[str, list[dict[str, Any]]] = {}
    for view in leased.tasks:
        running.setdefault(view.worker, []).append(_brief(view))
    failed = await asker.now_and_then("failed runs", lambda: _failed_runs(asker))
    rows = [_worker(one, running.get(one.worker_id.hex(), [])) for one in page.workers]
    return {
        "workers": [{**row, "failed": failed[row["id"]]} for row in rows],
        "after": None if page.after is None else page.after.hex(),
    }


async def _failed_runs(asker: Asker) -> Counter[str]:
    """Worker -> how many of the newest dead and retrying tasks it ran last."""
    found: Counter[str] = Counter()
    for state in (TaskState.DEAD, TaskState.RETRYING):
        page = await asker.ask(ListTasks(state=state.value, limit=BLAMED_COUNT, newest=True))
        found.update(view.worker for view in page.tasks)
    return found


def _worker(one: WorkerView, running: list[dict[str, Any]]) -> dict[str, Any]:
    return {
        "id": one.worker_id.hex(),
        "name": one.name,
        "concurrency": one.concurrency,
        "seen": one.seen_ms,
        "leased": one.leased,
        # Nothing is known before the first heartbeat.
        "cpu": one.cpu_permille / 10 if one.memory_size else None,
        "memory": one.memory_size or None,
        "since": one.registered_wall_ms,
        "running": running[:10],
    }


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


VIEWS: dict[str, View] = {
    "overview": overview,
    "queues": queues,
    "queue": queue,
    "failures": failures,
    "task": task,
    "schedules": schedules,
    "limits": limits,
    "workers": workers,
    "cluster": cluster,
}


def _past(history: History) -> dict[str, Any]:
    """What went on during the last hours, minute by minute: in a queue, or in all together."""
    series = history.series[0]._asdict() if history.series else {}
    return {"step": history.step_ms, "times": history.times, **series}


async def _rows(asker: Asker, survey: Survey, chosen: Sequence[QueueView]) -> list[dict[str, Any]]:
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
    waits = ready(one) > 0 and cause.code not in (WaitCode.NONE, WaitCode.SCHEDULED)
    words = waiting_words(cause) if waits else ""
    return {
        "name": one.name,
        "paused": one.paused,
        "high": one.ready_high,
        "normal": one.ready_normal,
        "low": one.ready_low,
        "waiting": ready(one),
        "scheduled": one.scheduled,
        "retrying": one.retrying,
        "running": one.leased,
        "dead": one.dead,
        "completed": hour.completed,
        "failed": sum(hour.failed),
        "oldest": cause.since_wall_ms if waits else 0,
        "why": words[:1].upper() + words[1:],
        "level": level_of(cause) if waits else GOOD,
    }


def _brief(view: TaskView) -> dict[str, Any]:
    """A task as a row of a table."""
    last = view.attempts[-1] if view.attempts else None
    error = "" if last is None else last.error.rstrip().rpartition("\n")[2][:500]
    found = converted(view, PAGE)
    return {name: found[name] for name in ROW} | {"error": error or view.reason}


def _number(text: str) -> int:
    return max(1, int(text)) if text.isdecimal() and len(text) < 9 else 1
