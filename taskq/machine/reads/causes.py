"""Explains why a task, or the next task of a queue, has not finished yet.

The explanation is a `Cause`, which has a code and details:

- A scheduled or retrying task is not due yet.
- A suspended workflow waits for one of its steps.
- A ready task may be in a paused queue (PAUSED), be held back by flow control, or have no worker
  (NO_WORKER). Otherwise it waits for its turn (QUEUED).
- A leased task is RUNNING.

The node adds the causes that the state does not show, such as a missing leader or a full disk.

Ready tasks wait either in their queue or in a line of flow control. A `scope` limits the answer to
what the client's API key may see.
"""

from bisect import bisect_left
from functools import cached_property

from taskq.commands import ExplainQueues, ExplainTasks
from taskq.machine.live.queue import Queue
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.reads.unknown import supersession_check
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

# To report how many tasks are ahead of a task, a query must count them. It counts at most this many
# across all queues, which takes 2 ms. For a task further back, it reports a lower bound.
AHEAD_COUNT_MAX = 1_000
# The queues of a query share `AHEAD_COUNT_MAX`, but each queue's share is at least this large.
_AHEAD_COUNT_MIN = 10
# The number of places that one scan reads.
_SCAN_COUNT = 100
# The maximum number of workers that one query examines to count the busy workers.
WORKERS_SEEN_MAX = 10_000
# A worker hands a task back if it does not know the task's name. The task is then delayed for up to
# about a minute. To find such tasks, a query examines this many delayed tasks, earliest first.
DELAYED_SEEN_MAX = 200

NOTHING = Cause(WaitCode.NONE.value)


def explain_tasks(state: State, command: ExplainTasks, scope: KeyScope | None = None) -> Explained:
    """Returns the cause for each requested task, in the order of the request."""
    tasks = [state.tasks.load(task_id) for task_id in command.task_ids]
    known = [task if task and covers(scope, task.queue) else None for task in tasks]
    return Explained(causes_of(state, known, scope, AHEAD_COUNT_MAX), state.wall)


def explain_queues(
    state: State, command: ExplainQueues, scope: KeyScope | None = None
) -> Explained:
    """Returns the cause for the next task of each queue, in the order of the request."""
    context = _QueryContext(state, scope)
    causes = []
    for name in command.queues:
        queue = state.queues.find(name)
        if queue is not None and covers(scope, name):
            causes.append(_of_queue(context, queue))
        else:
            causes.append(NOTHING)
    return Explained(causes, state.wall)


def causes_of(
    state: State, tasks: list[Task | None], scope: KeyScope | None, ahead_max: int
) -> list[Cause]:
    """Returns the cause for each task. An ended task, or None, gives `NOTHING`.

    `ahead_max` limits how many ready tasks are counted to find the tasks' positions in their
    queues.
    """
    context = _QueryContext(state, scope)
    ready = [task for task in tasks if task is not None and task.state == READY]
    context.count_ahead(ready, ahead_max)
    existing = [task for task in tasks if task is not None]
    deadlocked_ids = state.flow.deadlocked(state, existing)
    causes = [NOTHING if task is None else _of_task(context, task) for task in tasks]
    # These are cycles of workflows that wait for each other.
    cycles = state.steps.cycles(state, existing, scope)
    for index, task in enumerate(tasks):
        if task is None:
            continue
        if task.id in cycles:
            causes[index] = causes[index]._replace(cycle=cycles[task.id])
        if task.id in deadlocked_ids:
            causes[index] = causes[index]._replace(deadlock=True)
    return causes


class _QueryContext:
    """The caches and the work budget that all causes of one query share."""

    def __init__(self, state: State, scope: KeyScope | None) -> None:
        self.state = state
        self.scope = scope
        self._queues: dict[str, Cause] = {}  # the cached results of `of_queue`
        self._ahead: dict[tuple[str, int], list[bytes]] = {}  # the first places, by (queue, line)
        self._workers_left = WORKERS_SEEN_MAX

    @cached_property
    def unknown_names(self) -> dict[str, Cause]:
        """The UNKNOWN_NAME causes, by queue. They are for task names that a worker did not know."""
        state = self.state
        first = keys.DUE_ELAPSED + keys.u64(state.indices[keys.DUE_ELAPSED].low)
        delayed = state.view.scan(keys.DUE_ELAPSED, first, DELAYED_SEEN_MAX)
        # In reverse order, so that the earliest task of each queue ends up in the result.
        tasks = (state.tasks.load(task_id) for _, task_id in reversed(delayed))
        is_superseded = supersession_check(state)
        returned = (task for task in tasks if task and task.unknown_releases)
        causes = (_of_task(self, task) for task in returned if not is_superseded(task, task.worker))
        return {cause.queue: cause for cause in causes if cause.code == WaitCode.UNKNOWN_NAME}

    def count_ahead(self, tasks: list[Task], count_max: int) -> None:
        """Reads the places in front of these ready tasks, in preparation for `ahead`."""
        last_places: dict[tuple[str, int], bytes] = {}
        for task in tasks:
            key = (task.queue, task.line)
            last_places[key] = max(task.place, last_places.get(key, b""))
        # Divide the budget evenly among the queues and lines.
        even_share = count_max // max(len(last_places), 1)
        share = max(even_share, _AHEAD_COUNT_MIN)
        for (name, line), place in last_places.items():
            queue = self.state.queues.by_name[name]
            if self.of_queue(queue).code == WaitCode.QUEUED:
                self._ahead[name, line] = self._first_places(queue, line, place, share)

    def _first_places(self, queue: Queue, line: int, until: bytes, count_max: int) -> list[bytes]:
        """Returns up to `count_max` places from the front of a queue or line.

        Reading stops early once the place `until` has been read.
        """
        prefix = keys.ready_prefix(queue.name, line)
        # `low` is the lowest place that a task in this queue or line can have.
        low = queue.low
        if line:
            low = self.state.flow.front(self.state, line)[: keys.PLACE_SIZE]
        places: list[bytes] = []
        for place, _ in self.state.tasks.ready_in_order(prefix, low, min(_SCAN_COUNT, count_max)):
            places.append(place)
            if place >= until or len(places) == count_max:
                break
        return places

    def ahead(self, task: Task) -> tuple[int, bool]:
        """Returns the number of ready tasks ahead of a task, and whether that is a lower bound."""
        places = self._ahead[task.queue, task.line]
        position = bisect_left(places, task.place)
        return position, position == len(places)

    def held_back(self, task: Task) -> Cause | None:
        """Returns why a ready task may not start, such as a rate limit, or None.

        References to tasks outside the client's scope are removed.
        """
        cause: Cause | None = self.state.ask("cause", task)
        if cause is not None and cause.tasks_ahead and self.scope is not None:
            return cause._replace(tasks_ahead=list(filter(self._may_see, cause.tasks_ahead)))
        if cause is None or cause.code != WaitCode.LIMIT_CLOSED:
            return cause
        # The task needs a named limit, `held_by`, that has been closed. `note` has the reason for
        # closing it, which is hidden if the limit is outside the scope.
        return cause if covers(self.scope, cause.held_by) else cause._replace(note="")

    def _may_see(self, shown_id: str) -> bool:
        task = self.state.tasks.load(bytes.fromhex(shown_id.replace("-", "")))
        return task is not None and covers(self.scope, task.queue)

    def of_queue(self, queue: Queue) -> Cause:
        """Returns the cause that applies to all ready tasks of a queue."""
        found = self._queues.get(queue.name)
        if found is None:
            found = self._of_queue(queue)
            self._queues[queue.name] = found
        return found

    def _unheard_gateways(self) -> int:
        """Counts the gateways' internal workers whose queues are not known."""
        workers = self.state.workers
        return sum(not workers.serving.queues_of(worker_id) for worker_id in workers.gateway_ids())

    def _of_queue(self, queue: Queue) -> Cause:
        workers = self.state.workers
        serving = workers.serving.workers_of(queue.name)
        # A worker is "unheard" while the leader does not know which queues it serves. After an
        # election, that lasts until the worker's next claim.
        unheard_count = len(workers) - len(workers.serving)
        # The gateways' internal workers are hidden from users, so they do not count.
        unheard = unheard_count > self._unheard_gateways()
        # The number of workers without a free slot. It stays None if there are too many to examine.
        busy = None
        if len(serving) <= self._workers_left:
            self._workers_left -= len(serving)
            busy = 0
            for worker_id in serving:
                worker = workers.find(worker_id)
                if worker is not None and worker.leased >= worker.concurrency:
                    busy += 1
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


def _of_task(context: _QueryContext, task: Task) -> Cause:
    """Returns a task's cause, with a note if the task is being cancelled."""
    cause = _of_state(context, task)
    # An ended task has an empty code.
    if cause.code and task.steps & CANCEL_STORED:
        return cause._replace(cancel_note=context.state.steps.cancel_note(context.state, task))
    return cause


def _of_state(context: _QueryContext, task: Task) -> Cause:
    """Returns the cause that follows from a task's state."""
    state = context.state
    if task.state == READY:
        cause = context.of_queue(state.queues.by_name[task.queue])
        if cause.code != WaitCode.PAUSED:
            cause = context.held_back(task) or cause
        if cause.code == WaitCode.QUEUED:
            ahead, more = context.ahead(task)
            cause = cause._replace(ahead=ahead, more_ahead=more)
            if task.terms is not None:
                # Also report the task's lane, which is its tenant within the queue.
                cause = cause._replace(held_by=task.terms.lane)
        return cause._replace(unknown_releases=task.unknown_releases)
    if task.state == LEASED:
        return _running(context, task)
    if task.state == RETRYING:
        _, error = attempt_end(state, task, task.attempt)
        return Cause(
            WaitCode.RETRYING.value,
            task.queue,
            until_wall_ms=due_wall_ms(state, task),
            error=summary(error),
        )
    if task.state == SCHEDULED:
        if task.due_clock == NO_DUE or task.steps & SUSPENDED:
            # The task waits for an event, which flow control or the workflow feature can name.
            cause = state.ask("cause", task) or Cause(WaitCode.SCHEDULED.value, task.queue)
            # For a parent that waits for room, `held_by` is the queue of its children.
            if cause.error and not covers(context.scope, cause.held_by):
                return cause._replace(held_by="", error="")
            return cause
        code = WaitCode.SCHEDULED
        if task.token and task.outcome == DID_RELEASE:
            # A worker has claimed the task before, and has returned it with a delay.
            code = WaitCode.UNKNOWN_NAME if task.unknown_releases else WaitCode.RELEASED
        return Cause(
            code.value,
            task.queue,
            until_wall_ms=due_wall_ms(state, task),
            unknown_releases=task.unknown_releases,
        )
    return NOTHING


def _running(context: _QueryContext, task: Task) -> Cause:
    worker_name, _ = context.state.workers.identify(task.worker, context.scope)
    return Cause(
        WaitCode.RUNNING.value,
        task.queue,
        since_wall_ms=task.started_wall,
        worker=task.worker.hex(),
        worker_name=worker_name,
    )


def _of_queue(context: _QueryContext, queue: Queue) -> Cause:
    """Returns why the next task of a queue is waiting, and when that task was submitted."""
    if not queue.ready:
        if queue.by_state.scheduled and queue.name in context.unknown_names:
            return context.unknown_names[queue.name]
        not_due_count = queue.by_state.scheduled + queue.by_state.retrying
        # Suspended workflows are stored as scheduled tasks, so `not_due_count` includes them.
        are_all_suspended = not_due_count == queue.suspended
        code = WaitCode.SUSPENDED if are_all_suspended else WaitCode.SCHEDULED
        return Cause(code.value, queue.name) if not_due_count else NOTHING
    cause = context.of_queue(queue)
    prefix = queue.window.prefix
    found = context.state.view.scan(prefix, prefix + keys.before(queue.low), 1)
    # Collect the first task of the queue itself and of its lines. Each of these "fronts" is a place
    # followed by a task id, so the smallest front is the next task.
    fronts = [key[len(prefix) :] + task_id for key, task_id in found]
    fronts += context.state.flow.fronts(context.state, queue.name)
    if not fronts:
        return cause
    first_id = min(fronts)[keys.PLACE_SIZE :]
    first = context.state.tasks.load(first_id)
    if first is None:
        return cause
    if not queue.paused and not context.state.flow.startable_count(context.state, queue):
        cause = context.held_back(first) or cause
    return cause._replace(since_wall_ms=first.submitted_wall, ready=queue.ready)


def due_wall_ms(state: State, task: Task) -> int:
    """Returns the wall time at which a task becomes ready, or 0 if it has no due time."""
    if task.due_clock == NO_DUE:
        return 0
    if task.due_clock == BY_WALL:
        return task.due_ms
    return state.wall + max(task.due_ms - state.elapsed, 0)


def attempt_end(state: State, task: Task, number: int) -> tuple[int, str]:
    """Returns the (end time, error text) of an attempt, or (0, "") if it is not stored.

    If the attempt has no error text, its outcome, such as "lease_expired", is returned instead.
    """
    record = state.view.get(keys.attempt_key(task.id, number))
    if record is None:
        return 0, ""
    _, _, ended_wall, outcome, error = unpack(record)
    text = error if error.strip() else outcome
    return ended_wall, text
