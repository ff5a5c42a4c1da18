"""Bounded pages of the tasks that match a filter: as rows, as a count, and as ids for an action."""

from __future__ import annotations

from itertools import islice
from typing import NamedTuple

from taskq.limits import HIDE_ARGS_HEADER, LIST_SCAN_MAX
from taskq.machine.live.feature import Limit
from taskq.machine.live.state import State
from taskq.machine.reads.causes import due_wall_ms, last_error
from taskq.machine.reads.failures import split_error
from taskq.machine.reads.name_ranges import covers
from taskq.machine.store.task import DEAD, ENDED_STATES, LEASED, READY, RETRYING, Task
from taskq.machine.store.task_index import Kind, Wanted
from taskq.messages.search import (
    CountPage,
    CountTasks,
    Filter,
    SearchPage,
    SearchTasks,
    TaskRow,
    filter_of,
)
from taskq.terms import NO_TERMS, read_tags


class Matches(NamedTuple):
    """A page of ids, the newest first. `after` and `seen` are as in a `SearchPage`."""

    task_ids: list[bytes]
    after: bytes | None
    seen: int


def matching_ids(
    state: State, wanted: Filter, limit: Limit | None, after: bytes | None, as_of: int, count: int
) -> Matches:
    """At most `count` tasks that match, and that did so at the wall time `as_of` (0: now).

    It is a question: call it between entries, never from a command."""
    index, ids, seen = state.tasks.index, [], 0
    asked = Wanted(READY if wanted.state == LEASED else wanted.state, wanted.queue, wanted.name)
    found = () if index is None else index.find_back(asked, after or b"")
    for task_id in islice(found, LIST_SCAN_MAX):
        task, seen = state.tasks.load(task_id), seen + 1
        if task is not None and covers(limit, task.queue) and matches(state, task, wanted, as_of):
            ids.append(task_id)
        if len(ids) == count or seen == LIST_SCAN_MAX:
            return Matches(ids, task_id, seen)
    return Matches(ids, None, seen)


def matches(state: State, task: Task, wanted: Filter, as_of: int) -> bool:
    """Whether a task matches, and did so at the wall time `as_of` (0: now)."""
    reason = _reason(state, task)
    error, message = split_error(reason) if task.state in (DEAD, RETRYING) else (None, None)
    texts = reason + (_payload(state, task) or b"").decode(errors="replace")
    return (
        Wanted(wanted.state, wanted.queue, wanted.name).fits(
            Kind(task.state, task.queue, task.name)
        )
        and wanted.tag in (None, *read_tags((task.terms or NO_TERMS).tags))
        and wanted.since_wall_ms <= task.submitted_wall <= (as_of or task.submitted_wall)
        and not 0 < wanted.until_wall_ms <= task.submitted_wall
        and wanted.error in (None, error)
        and wanted.message in (None, message)
        and (wanted.text or "").casefold() in texts.casefold()
    )


def search_tasks(state: State, command: SearchTasks, limit: Limit | None = None) -> SearchPage:
    """A page of the tasks that match."""
    found = matching_ids(state, filter_of(command), limit, command.after, 0, command.limit)
    tasks = filter(None, map(state.tasks.load, found.task_ids))
    rows = [_row(state, task, command.payload_size_max) for task in tasks]
    return SearchPage(rows, found.after, found.seen, None, 0, state.wall)


def count_tasks(state: State, command: CountTasks, limit: Limit | None = None) -> CountPage:
    """A part of the count of the tasks that match."""
    found = matching_ids(state, filter_of(command), limit, command.after, 0, LIST_SCAN_MAX)
    return CountPage(len(found.task_ids), found.after, found.seen, None, 0, state.wall)


def _reason(state: State, task: Task) -> str:
    return last_error(state, task)[1] if task.state == RETRYING else task.reason


def _payload(state: State, task: Task) -> bytes | None:
    if HIDE_ARGS_HEADER in task.headers or task.state in ENDED_STATES:
        return None
    return state.tasks.payload_of(task)


def _row(state: State, task: Task, size_max: int) -> TaskRow:
    payload = _payload(state, task) if size_max else None
    return TaskRow(
        task.id,
        task.state,
        task.queue,
        task.name,
        task.priority,
        task.headers,
        read_tags((task.terms or NO_TERMS).tags),
        task.payload_size,
        task.submitted_wall,
        due_wall_ms(state, task),
        task.started_wall,
        task.ended_wall,
        task.attempt,
        task.retries,
        task.max_retries,
        task.worker.hex(),
        task.cancel_requested and task.state == LEASED,
        _reason(state, task),
        payload and payload[:size_max],
        HIDE_ARGS_HEADER in task.headers,
    )
