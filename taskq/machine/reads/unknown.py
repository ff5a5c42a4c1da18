"""Finds the tasks that wait because no worker can run them.

A worker returns a task if it lacks the task's function or encryption key. It also returns a
workflow whose stored steps do not fit its code, and then leaves a note about that *stop*.
"""

from collections.abc import Callable
from functools import cache
from itertools import islice, takewhile

from taskq.commands import ListUnknownTasks
from taskq.limits import UNKNOWN_DELAY_MS_MAX
from taskq.machine.live.returned import ReturnedRun
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.view import pairs_of
from taskq.machine.store.task import DEAD, DID_RELEASE, LEASED, READY, SCHEDULED, SUSPENDED, Task
from taskq.results import UNKNOWN_SEEN_MAX, UnknownName, UnknownTasks

# The number of delayed tasks that one scan reads.
_SCAN_COUNT = 100
# A worker that has kept a returned task for this long is running it.
_RUNNING_MS = 5_000


def list_unknown_tasks(
    state: State, _command: ListUnknownTasks, scope: KeyScope | None = None
) -> UnknownTasks:
    """Counts the tasks that workers have returned as unknown, by queue and name."""
    remembered = state.returned.by_id
    delayed_ids = _due_soon(state)
    is_complete = max(len(remembered), len(delayed_ids)) < UNKNOWN_SEEN_MAX
    is_superseded = supersession_check(state)
    rows: dict[tuple[str, str, bool], UnknownName] = {}
    for task_id in dict.fromkeys([*remembered, *delayed_ids]):
        task = state.tasks.load(task_id)
        if task is None or not (_is_returned(task) or _is_claimed_again(state, task)):
            remembered.pop(task_id, None)
            continue
        run = remembered.get(task_id) or ReturnedRun(task.token, task.worker)
        if not covers(scope, task.queue) or is_superseded(task, run.worker_id):
            continue
        has_stopped = _has_stop_note(state, task, run.token)
        key = (task.queue, task.name, has_stopped)
        row = rows.get(key) or UnknownName(task.queue, task.name, tasks=0)
        rows[key] = row._replace(
            tasks=row.tasks + 1,
            due=row.due + (task.state != SCHEDULED),
            stopped=min(row.stopped or task.id, task.id) if has_stopped else None,
        )
    return UnknownTasks([rows[key] for key in sorted(rows)[:UNKNOWN_SEEN_MAX]], is_complete)


def supersession_check(state: State) -> Callable[[Task, bytes], bool]:
    """Returns a function that says whether a deploy has superseded the worker that returned a task.

    That is so if the task's queue has a worker whose release provides the task's function, and the
    worker with the given id is of another release. Use the function for one query only.
    """

    @cache
    def providers(queue: str, name: str) -> set[bytes]:
        return state.ask("providers", (queue, name)) or set()

    def is_superseded(task: Task, worker_id: bytes) -> bool:
        worker_ids = providers(task.queue, task.name)
        serving = state.workers.serving.workers_of(task.queue)
        return worker_id not in worker_ids and any(other in serving for other in worker_ids)

    return is_superseded


def is_stopped(state: State, task: Task) -> bool:
    """Returns whether taskq has stopped a workflow, which then needs a redrive or other code."""
    return (task.state == DEAD or _is_returned(task)) and _has_stop_note(state, task, task.token)


def _has_stop_note(state: State, task: Task, token: int) -> bool:
    return task.steps > 0 and state.steps.has_stop_note(state, task, token)


def _is_returned(task: Task) -> bool:
    """Returns whether a task waits after a worker has returned it as unknown."""
    is_waiting = task.state in (SCHEDULED, READY) and not task.steps & SUSPENDED
    return is_waiting and task.unknown_releases > 0 and task.outcome == DID_RELEASE


def _is_claimed_again(state: State, task: Task) -> bool:
    """Returns whether a worker has only just claimed a returned task, and may return it too."""
    is_recent = state.wall - task.started_wall < _RUNNING_MS
    return task.state == LEASED and task.unknown_releases > 0 and is_recent


def _due_soon(state: State) -> list[bytes]:
    """Returns the ids of the first delayed tasks, up to the longest delay of a returned task."""
    beyond = keys.DUE_ELAPSED + keys.u64(state.elapsed + UNKNOWN_DELAY_MS_MAX + 1)
    first = keys.DUE_ELAPSED + keys.u64(state.indices[keys.DUE_ELAPSED].low)
    delayed = islice(pairs_of(state.view, keys.DUE_ELAPSED, first, _SCAN_COUNT), UNKNOWN_SEEN_MAX)
    return [task_id for _, task_id in takewhile(lambda pair: pair[0] < beyond, delayed)]
