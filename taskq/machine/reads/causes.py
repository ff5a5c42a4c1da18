"""Questions: why tasks wait. Each has one cause: a code, and what belongs to it.

    scheduled, retrying      its time has not come                (`until_wall_ms`)
    suspended                it waits for one of its steps        (`note`)
    ready   queue paused     PAUSED
            held back        by a feature: a block, a limit, its lane
            nobody serves it NO_WORKER
            else             QUEUED: so many are before it, so many workers are busy
    leased                   RUNNING                              (`since_wall_ms`)

What only the node knows (nobody leads, the disk is full) it fills in.
"""

from __future__ import annotations

from bisect import bisect_left
from functools import cached_property

from taskq.commands import ExplainQueues, ExplainTasks
from taskq.machine.live.queue import Queue
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.record import unpack
from taskq.machine.store.task import (
    BY_WALL,
    CANCEL_STORED,
    DID_RELEASE,
    LEASED,
    NO_DUE,
    READY,
    RETRYING,
    SCHEDULED,
    SUSPENDED,
    Task,
)
from taskq.results import Cause, Explained, WaitCode
from taskq.text.error_text import summary

# Ready tasks that one question counts, over all its queues: before a task further behind there are
# "at least" so many. A thousand take 2 ms.
AHEAD_COUNT_MAX = 1_000
# Of these each queue gets so many at least, and so many are read at once.
_AHEAD_COUNT_MIN = 10
_SCAN_COUNT = 100
# Workers that one question looks at to see how many are busy.
WORKERS_SEEN_MAX = 10_000
# Delayed tasks among which one question looks for unknown names. Such tasks are due within about a
# minute, so they are among the first.
DELAYED_SEEN_MAX = 200

NOTHING = Cause(WaitCode.NONE.value)


def explain_tasks(state: State, command: ExplainTasks, scope: KeyScope | None = None) -> Explained:
    """Why tasks wait, in the order in which they were named."""
    tasks = [state.tasks.load(task_id) for task_id in command.task_ids]
    known = [task if task and covers(scope, task.queue) else None for task in tasks]
    return Explained(causes_of(state, known, scope, AHEAD_COUNT_MAX), state.wall)


def explain_queues(
    state: State, command: ExplainQueues, scope: KeyScope | None = None
) -> Explained:
    """Why the next tasks of queues wait, in the order in which these were named."""
    look = _Look(state, scope)
    causes = []
    for name in command.queues:
        queue = state.queues.find(name)
        causes.append(_of_queue(look, queue) if queue and covers(scope, name) else NOTHING)
    return Explained(causes, state.wall)


def causes_of(
    state: State, tasks: list[Task | None], scope: KeyScope | None, ahead_max: int
) -> list[Cause]:
    """Of each task why it waits; `NOTHING` for those that have ended, or are none. Counts at most
    `ahead_max` ready tasks."""
    look = _Look(state, scope)
    ready = [task for task in tasks if task is not None and task.state == READY]
    look.count_ahead(ready, ahead_max)
    stuck = state.flow.deadlocked(state, list(filter(None, tasks)))
    causes = [NOTHING if task is None else _of_task(look, task) for task in tasks]
    cycles = state.steps.cycles(state, list(filter(None, tasks)), scope)
    for index, task in enumerate(tasks):
        if task is not None and task.id in cycles:
            causes[index] = causes[index]._replace(cycle=cycles[task.id])
    return [
        cause._replace(deadlock=True) if task is not None and task.id in stuck else cause
        for task, cause in zip(tasks, causes, strict=True)
    ]


class _Look:
    """What the causes of one question have in common, and how much it has looked at."""

    def __init__(self, state: State, scope: KeyScope | None) -> None:
        self.state = state
        self.scope = scope
        self._queues: dict[str, Cause] = {}
        self._ahead: dict[tuple[str, int], list[bytes]] = {}  # by queue and line
        self._workers_left = WORKERS_SEEN_MAX

    @cached_property
    def unknown_names(self) -> dict[str, Cause]:
        """By queue, the cause of a task that workers gave back because they do not know it."""
        state = self.state
        first = keys.DUE_ELAPSED + keys.u64(state.indices[keys.DUE_ELAPSED].low)
        delayed = state.view.scan(keys.DUE_ELAPSED, first, DELAYED_SEEN_MAX)
        tasks = (state.tasks.load(task_id) for _, task_id in reversed(delayed))
        causes = (_of_task(self, task) for task in tasks if task and task.unknown_releases)
        return {cause.queue: cause for cause in causes if cause.code == WaitCode.UNKNOWN_NAME}

    def count_ahead(self, tasks: list[Task], count_max: int) -> None:
        """Reads the first places of the queues in which these ready tasks are."""
        last: dict[tuple[str, int], bytes] = {}
        for task in tasks:
            last[task.queue, task.line] = max(task.place, last.get((task.queue, task.line), b""))
        count_max = max(count_max // max(len(last), 1), _AHEAD_COUNT_MIN)
        for (name, line), place in last.items():
            queue = self.state.queues.by_name[name]
            if self.of_queue(queue).code == WaitCode.QUEUED:
                self._ahead[name, line] = self._first_places(queue, line, place, count_max)

    def _first_places(self, queue: Queue, line: int, until: bytes, count_max: int) -> list[bytes]:
        """The places of the first ready tasks of a queue or line: up to one, at most so many."""
        prefix = keys.ready_prefix(queue.name, line)
        low = self.state.flow.front(self.state, line)[: keys.PLACE_SIZE] if line else queue.low
        places = [keys.before(low)]
        while len(places) <= count_max and places[-1] < until:
            count = min(_SCAN_COUNT, count_max + 1 - len(places))
            found = self.state.view.scan(prefix, prefix + places[-1], count)
            places += [key[len(prefix) :] for key, _ in found]
            if len(found) < count:
                break
        return places[1:]

    def ahead(self, task: Task) -> tuple[int, bool]:
        """How many ready tasks are claimed before this one, and whether there are more."""
        places = self._ahead[task.queue, task.line]
        position = bisect_left(places, task.place)
        return position, position == len(places)

    def held_back(self, task: Task) -> Cause | None:
        """What a feature says of a ready task. The cause of a limit may name another's task."""
        cause: Cause | None = self.state.ask("cause", task)
        if cause is not None and cause.tasks_ahead and self.scope is not None:
            return cause._replace(tasks_ahead=list(filter(self._may_see, cause.tasks_ahead)))
        if cause is None or cause.code != WaitCode.LIMIT_CLOSED:
            return cause
        return cause if covers(self.scope, cause.held_by) else cause._replace(note="")

    def _may_see(self, shown_id: str) -> bool:
        task = self.state.tasks.load(bytes.fromhex(shown_id.replace("-", "")))
        return task is not None and covers(self.scope, task.queue)

    def of_queue(self, queue: Queue) -> Cause:
        """Why a ready task of this queue is not running, whichever it is."""
        found = self._queues.get(queue.name)
        if found is None:
            found = self._queues[queue.name] = self._of_queue(queue)
        return found

    def _unheard_gateways(self) -> int:
        workers = self.state.workers
        return sum(not workers.serving.queues_of(one) for one in workers.gateway_ids())

    def _of_queue(self, queue: Queue) -> Cause:
        workers = self.state.workers
        serving = workers.serving.workers_of(queue.name)
        unheard = len(workers) - len(workers.serving) > self._unheard_gateways()
        busy = None
        if len(serving) <= self._workers_left:
            self._workers_left -= len(serving)
            known = (workers.find(worker_id) for worker_id in serving)
            busy = sum(one is not None and one.leased >= one.concurrency for one in known)
        code = WaitCode.QUEUED
        if queue.paused:
            code = WaitCode.PAUSED
        elif not serving and not queue.leased:
            code = WaitCode.NO_WORKER
        return Cause(
            code.value,
            queue.name,
            ready=queue.ready,
            workers=len(serving),
            busy=busy,
            unheard=unheard,
        )


def _of_task(look: _Look, task: Task) -> Cause:
    cause = _of_state(look, task)
    if cause.code and task.steps & CANCEL_STORED:
        return cause._replace(cancel_note=look.state.steps.cancel_note(look.state, task))
    return cause


def _of_state(look: _Look, task: Task) -> Cause:
    state = look.state
    if task.state == READY:
        cause = look.of_queue(state.queues.by_name[task.queue])
        if cause.code != WaitCode.PAUSED:
            cause = look.held_back(task) or cause
        if cause.code == WaitCode.QUEUED:
            ahead, more = look.ahead(task)
            cause = cause._replace(ahead=ahead, more_ahead=more)
            if task.terms is not None:
                cause = cause._replace(held_by=task.terms.lane)
        return cause._replace(unknown_releases=task.unknown_releases)
    if task.state == LEASED:
        return _running(look, task)
    if task.state == RETRYING:
        return Cause(
            WaitCode.RETRYING.value,
            task.queue,
            until_wall_ms=due_wall_ms(state, task),
            error=summary(attempt_end(state, task, task.attempt)[1]),
        )
    if task.state == SCHEDULED:
        if task.due_clock == NO_DUE or task.steps & SUSPENDED:
            return state.ask("cause", task) or Cause(WaitCode.SCHEDULED.value, task.queue)
        code = WaitCode.SCHEDULED
        if task.token and task.outcome == DID_RELEASE:
            code = WaitCode.UNKNOWN_NAME if task.unknown_releases else WaitCode.RELEASED
        return Cause(
            code.value,
            task.queue,
            until_wall_ms=due_wall_ms(state, task),
            unknown_releases=task.unknown_releases,
        )
    return NOTHING


def _running(look: _Look, task: Task) -> Cause:
    return Cause(
        WaitCode.RUNNING.value,
        task.queue,
        since_wall_ms=task.started_wall,
        worker=task.worker.hex(),
        worker_name=look.state.workers.identify(task.worker, look.scope)[0],
    )


def _of_queue(look: _Look, queue: Queue) -> Cause:
    """Why the next task of a queue waits, and since when it is there."""
    if not queue.ready:
        if queue.by_state.scheduled and queue.name in look.unknown_names:
            return look.unknown_names[queue.name]
        later = queue.by_state.scheduled + queue.by_state.retrying
        code = WaitCode.SUSPENDED if later == queue.suspended else WaitCode.SCHEDULED
        return Cause(code.value, queue.name) if later else NOTHING
    cause = look.of_queue(queue)
    prefix = queue.window.prefix
    found = look.state.view.scan(prefix, prefix + keys.before(queue.low), 1)
    fronts = [key[len(prefix) :] + task_id for key, task_id in found]
    fronts += look.state.flow.fronts(look.state, queue.name)
    first = look.state.tasks.load(min(fronts)[keys.PLACE_SIZE :]) if fronts else None
    if first is None:
        return cause
    if not queue.paused and not look.state.flow.startable_count(look.state, queue):
        cause = look.held_back(first) or cause
    return cause._replace(since_wall_ms=first.submitted_wall, ready=queue.ready)


def due_wall_ms(state: State, task: Task) -> int:
    """When a scheduled or retrying task becomes ready; 0 for others."""
    if task.due_clock == NO_DUE:
        return 0
    if task.due_clock == BY_WALL:
        return task.due_ms
    return state.wall + max(task.due_ms - state.elapsed, 0)


def attempt_end(state: State, task: Task, number: int) -> tuple[int, str]:
    """When an attempt ended, and its error or else its outcome. Without its record (0, "")."""
    record = state.view.get(keys.attempt_key(task.id, number))
    if record is None:
        return 0, ""
    _, _, ended_wall, outcome, error = unpack(record)
    return ended_wall, error if error.strip() else outcome
