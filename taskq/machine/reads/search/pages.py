"""Answers `SearchTasks` and `CountTasks`."""

from __future__ import annotations

from operator import attrgetter

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import HIDE_ARGS_HEADER, MIB
from taskq.machine.live.feature import Limit
from taskq.machine.live.state import State
from taskq.machine.reads.causes import due_wall_ms
from taskq.machine.reads.name_ranges import covers
from taskq.machine.reads.queries import is_stopping
from taskq.machine.reads.search.walk import Walk, tags_of
from taskq.machine.store.task import SUSPENDED, Task
from taskq.messages.search import (
    CountPage,
    CountTasks,
    Filter,
    SearchPage,
    SearchTasks,
    TaskRow,
    filter_of,
)
from taskq.results import ONLY_SUSPENDED

# A page ends with the row that exceeds so many bytes.
_PAGE_SIZE_MAX = 2 * MIB
_BAD_CURSOR = refuse(ErrorCode.INVALID_REQUEST, "`after` is not a valid cursor for this search")


def search_tasks(
    state: State, command: SearchTasks, limit: Limit | None = None
) -> SearchPage | Refusal:
    """A page of the tasks that match. Refused: INVALID_REQUEST."""
    walk = Walk(state, filter_of(command), limit)
    if not walk.plan.can_follow(command.after):
        return _BAD_CURSOR
    rows: list[TaskRow] = []
    size = 0

    def take(task: Task) -> bool:
        nonlocal size
        row = _row(state, walk, task, command.payload_size_max)
        rows.append(row)
        size += task.head_size + len(row.payload or b"") + len(row.reason.encode())
        return len(rows) == command.limit or size > _PAGE_SIZE_MAX

    walk.run(command.after or b"", take)
    # The clocks of clients differ a little, and so the order of their ids and that of the submits.
    rows.sort(key=attrgetter("submitted_wall_ms"), reverse=True)
    total = walk.plan.total
    return SearchPage(rows, walk.after, walk.seen, total, walk.partly_searched, state.wall)


def count_tasks(
    state: State, command: CountTasks, limit: Limit | None = None
) -> CountPage | Refusal:
    """A part of the count of the tasks that match. Refused: INVALID_REQUEST."""
    wanted = filter_of(command)._replace(text=command.text or None)
    walk = Walk(state, wanted, limit)
    plan, after = walk.plan, command.after or b""
    if not plan.can_follow(command.after):
        return _BAD_CURSOR
    count = (
        _suspended_count(state, wanted, limit)
        if wanted.state == ONLY_SUSPENDED
        else plan.known_count
    )
    if (
        count is not None
        and not after
        and wanted == Filter(wanted.queue, wanted.state, wanted.name)
    ):
        return CountPage(count, None, count, count, 0, state.wall)
    if plan.by_tag and wanted == Filter(queue=wanted.queue, tag=wanted.tag):
        walk.count_tagged(after)
        return CountPage(walk.seen, walk.after, walk.seen, plan.total, 0, state.wall)
    matched = 0

    def take(_: Task) -> bool:
        nonlocal matched
        matched += 1
        return False

    walk.run(after, take)
    return CountPage(matched, walk.after, walk.seen, plan.total, walk.partly_searched, state.wall)


def _suspended_count(state: State, wanted: Filter, limit: Limit | None) -> int | None:
    """Queues count their suspended workflows, but not by name."""
    if wanted.name is not None:
        return None
    queues = state.queues.by_name
    names = queues if wanted.queue is None else [wanted.queue]
    return sum(queues[name].suspended for name in names if name in queues and covers(limit, name))


def _row(state: State, walk: Walk, task: Task, payload_size_max: int) -> TaskRow:
    payload = walk.payload_of(task) if payload_size_max else None
    # In the order of `TaskRow`: with keywords it costs a third more.
    return TaskRow(
        task.id,
        task.state,
        task.queue,
        task.name,
        task.priority,
        task.headers,
        tags_of(task),
        task.payload_size,
        task.submitted_wall,
        due_wall_ms(state, task),
        task.started_wall,
        task.ended_wall,
        task.attempt,
        task.retries,
        task.max_retries,
        task.worker.hex(),
        is_stopping(task),
        walk.reason_of(task),
        payload and payload[:payload_size_max],
        HIDE_ARGS_HEADER in task.headers,
        bool(task.steps & SUSPENDED),
    )
