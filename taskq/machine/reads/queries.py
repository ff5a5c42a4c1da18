"""Answers the read-only queries about tasks, queues, workers and statistics.

Each handler takes a `scope`, which names the queues and workers that the client's API key may see.
None means no restriction. Anything outside the scope is treated as if it did not exist.

A listing does a bounded amount of work, and returns a cursor. A short page is therefore not
necessarily the last page.
"""

import heapq
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from heapq import nsmallest
from itertools import islice, takewhile
from typing import Any

from taskq.commands import (
    DescribeTask,
    FindTasks,
    GetStats,
    ListDead,
    ListQueues,
    ListTasks,
    ListWorkers,
    QueryStatus,
)
from taskq.errors import Refusal
from taskq.limits import (
    ATTEMPT_HISTORY_MAX,
    FRAME_SIZE_MAX,
    LIST_SCAN_MAX,
    MIB,
    WORKER_QUEUES_SHOWN,
    WORKER_TASKS_SHOWN,
)
from taskq.machine.live.feature import OutputStatus
from taskq.machine.live.scope import KeyScope, asked_queue, covered_names, covers, prefix_of
from taskq.machine.live.state import State
from taskq.machine.reads.activity import oldest_ready_ms
from taskq.machine.reads.causes import causes_of, due_wall_ms
from taskq.machine.reads.hiding import Hiding, is_plan_with_named_parts
from taskq.machine.reads.refusals import Refusals
from taskq.machine.records import keys
from taskq.machine.records.due import SPARED
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import unpack
from taskq.machine.rules.outcome import unread_signals
from taskq.machine.rules.removal import dead_size, finished_size
from taskq.machine.store.leases import Worker
from taskq.machine.store.task import (
    BEGUN,
    CANCEL_STORED,
    COMPLETED,
    DID_COMPLETE,
    ENDED_STATES,
    LEASED,
    ROLLS_BACK,
    SCHEDULED,
    SUSPENDED,
    Task,
    no_task,
)
from taskq.machine.store.task_index import TaskKind, Wanted
from taskq.messages.search import (
    ArgumentList,
    ListArguments,
    ListWaits,
    TaskArguments,
    WaitCount,
    WaitPage,
)
from taskq.messages.steps import GRAPH_NAME
from taskq.messages.terms import write_terms
from taskq.results import (
    ONLY_SUSPENDED,
    Attempt,
    FoundTasks,
    QueuePage,
    QueueView,
    Stats,
    TaskDetails,
    TaskPage,
    TaskState,
    TaskView,
    WorkerPage,
    WorkerTask,
    WorkerView,
)

# A page ends once its size exceeds this. The margin is for the last task, which can have 1.6 MiB.
_PAGE_SIZE = FRAME_SIZE_MAX - 4 * MIB
# The number of records in one scan. A scan blocks the node, and a record can have 256 KiB.
_SCAN_COUNT = 500
# Reading one task costs a listing as much work as passing over this many ids in an index.
_PASSED_COUNT = 8
# A listing returns a cursor after reading this many bytes.
_SCAN_SIZE_MAX = 8 * MIB
# The maximum numbers of tasks that `find_tasks` examines and returns.
_FIND_SCAN_COUNT = 100
_FOUND_COUNT_MAX = 10
# The bytes added to the size of each listed task, for fields such as the reason why it ended.
_VIEW_SIZE = 5_000
# `describe_task` reports how many tasks are ahead in the queue. Programs poll that query, so it
# stops counting at this number.
_AHEAD_COUNT_MAX = 100
# The size of the time at the start of a dead task's sort key.
_TIME_SIZE = 8
_NO_OUTPUT = OutputStatus()


def query_status(
    state: State, command: QueryStatus, scope: KeyScope | None = None
) -> TaskView | Refusal:
    """Returns a task's status and, if requested, its result. May refuse with NOT_FOUND."""
    task = state.tasks.load(command.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(command.task_id)
    result = None
    # A size of -1 means that the task has no result.
    if command.with_result and task.result_size >= 0:
        result = state.tasks.result_of(task)
    return _whole_view(state, task, result, scope)


def describe_task(
    state: State, command: DescribeTask, scope: KeyScope | None = None
) -> TaskDetails | Refusal:
    """Returns all details of a task except its result. May refuse with NOT_FOUND."""
    task = state.tasks.load(command.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(command.task_id)
    arguments = _arguments_of(state, Hiding(state), task, command.payload_size_max)
    causes = causes_of(state, [task], scope, _AHEAD_COUNT_MAX)
    view = _whole_view(state, task, None, scope)
    output = state.output.status(state, task) if task.has_output else _NO_OUTPUT
    # `task.steps` is a set of workflow flags, and is 0 for an ordinary task.
    has_steps = task.steps > 0
    return TaskDetails(
        [view],
        causes,
        state.wall,
        arguments.payload,
        arguments.payload_hidden,
        arguments.terms,
        task.parent or None,
        has_steps,
        output.has_output,
        output.has_log,
    )


def list_arguments(
    state: State, command: ListArguments, scope: KeyScope | None = None
) -> ArgumentList:
    """Returns the payloads and terms of those tasks that exist."""
    tasks = state.tasks.load_many(command.task_ids)
    visible = [task for task in tasks if task is not None and covers(scope, task.queue)]
    hiding = Hiding(state)
    size_max = command.payload_size_max
    return ArgumentList([_arguments_of(state, hiding, task, size_max) for task in visible])


def _arguments_of(state: State, hiding: Hiding, task: Task, payload_size_max: int) -> TaskArguments:
    """Returns what queries may show of a task's payload and terms."""
    hidden = hiding.covers(task) or (task.name == GRAPH_NAME and _hides_plan(state, task))
    payload = shown_payload(state, hiding, task) if payload_size_max else None
    if payload:
        payload = payload[:payload_size_max]
    # The terms are the task's optional settings, such as its unique key.
    terms = task.terms
    if terms is None:
        return TaskArguments(task.id, payload, hidden, {})
    if hidden and terms.unique:  # the unique key may be derived from the hidden arguments
        terms = terms._replace(unique="(hidden)")
    return TaskArguments(task.id, payload, hidden, write_terms(terms))


def shown_payload(state: State, hiding: Hiding, task: Task) -> bytes | None:
    """Returns a task's payload, or None if it is hidden or was deleted when the task ended."""
    if not has_payload(task) or hiding.covers(task):
        return None
    payload = state.tasks.payload_of(task)
    return None if is_plan_with_named_parts(task, payload) else payload


def has_payload(task: Task) -> bool:
    """Returns False if a task's payload was deleted when the task ended."""
    return task.state not in ENDED_STATES or task.keeps_payload


def _hides_plan(state: State, graph: Task) -> bool:
    payload = state.tasks.payload_of(graph) if has_payload(graph) else b""
    return is_plan_with_named_parts(graph, payload)


def _whole_view(state: State, task: Task, result: bytes | None, scope: KeyScope | None) -> TaskView:
    """Returns a task's status, including workflow details that are too costly for listings."""
    view = _view(state, task, result, scope)
    if task.steps & BEGUN:
        workflow = state.steps.status(state, task)
        view = view._replace(undos=workflow.undos, redrive_from=workflow.redrive_from)
    if task.steps & CANCEL_STORED:
        return view._replace(cancel_note=state.steps.cancel_note(state, task))
    return view


def _view(state: State, task: Task, result: bytes | None, scope: KeyScope | None) -> TaskView:
    """Returns a task's status as listings show it."""
    due = due_wall_ms(state, task)
    output = state.output.status(state, task) if task.has_output else _NO_OUTPUT
    # The arguments are positional because keywords would make a status query a third slower.
    return TaskView(
        task.id,
        task.state,
        task.queue,
        task.name,
        task.priority,
        task.headers,
        task.payload_size,
        task.submitted_wall,
        due,
        task.started_wall,
        task.ended_wall,
        task.attempt,
        task.retries,
        task.max_retries,
        task.expiries,
        task.worker.hex(),
        task.token,
        is_stopping(task),
        task.reason,
        task.result_size >= 0,
        result,
        _attempts(state, task, scope),
        bool(task.steps & SUSPENDED),
        output.progress,
        output.progress_of,
        unread_signals(state, task),
    )


def is_stopping(task: Task) -> bool:
    """Returns whether an unfinished task has been asked to stop."""
    # A workflow stores a cancellation request with its steps, and need not be running.
    if task.steps & CANCEL_STORED:
        return task.state < COMPLETED  # the states below COMPLETED are the unfinished ones
    return task.cancel_requested and task.state == LEASED


def has_given_up(task: Task) -> bool:
    """Returns whether an unfinished task will do no more work, apart from compensation."""
    if is_stopping(task):
        return True
    is_rolling_back = bool(task.steps & ROLLS_BACK)
    return is_rolling_back and task.state < COMPLETED


def ended_attempts(state: State, task: Task) -> list[Attempt]:
    """Returns the stored unsuccessful attempts of a task, oldest first."""
    attempts = []
    # A task has no such records if its first attempt is still running or has succeeded.
    may_have_records = task.attempt > 1 or task.state not in (COMPLETED, LEASED)
    if may_have_records:
        for number in range(max(1, task.attempt - ATTEMPT_HISTORY_MAX), task.attempt + 1):
            record = state.view.get(keys.attempt_key(task.id, number))
            if record is not None:
                worker, started, ended, outcome, error = unpack(record)
                attempts.append(Attempt(number, worker.hex(), started, ended, outcome, error))
    return attempts


def _attempts(state: State, task: Task, scope: KeyScope | None) -> list[Attempt]:
    """Returns a task's attempts with worker names, including a running or successful attempt."""
    attempts = ended_attempts(state, task)
    for index, attempt in enumerate(attempts):
        name, release = state.workers.identify(bytes.fromhex(attempt.worker), scope)
        attempts[index] = attempt._replace(worker_name=name, release=release)

    # A running or successful attempt has no record, so it is derived from the task.
    if task.state == LEASED:
        ended_wall = 0
        outcome = "running"
    elif task.state == COMPLETED and task.outcome == DID_COMPLETE:
        ended_wall = task.ended_wall
        outcome = "completed"
    else:
        return attempts
    name, release = state.workers.identify(task.worker, scope)
    worker = task.worker.hex()
    error = ""
    attempts.append(
        Attempt(task.attempt, worker, task.started_wall, ended_wall, outcome, error, name, release)
    )
    return attempts


def list_tasks(state: State, command: ListTasks, scope: KeyScope | None = None) -> TaskPage:
    """Returns a page of tasks sorted by id, in descending order if `command.newest` is set."""
    wanted = Wanted(stored_state(command.state), asked_queue(command.queue, scope), command.name)
    index = state.tasks.index
    if index is None or not index.complete:
        return _list_by_scan(state, command, wanted, scope)
    page = _Page(state, command.limit, scope)
    bytes_left = _SCAN_SIZE_MAX
    # This is enough work to read `LIST_SCAN_MAX` tasks.
    work_left = LIST_SCAN_MAX * _PASSED_COUNT
    for task_id, may_match in _candidates(state, command, wanted):
        if not may_match:
            work_left -= 1
        else:
            task = state.tasks.load(task_id)
            assert task is not None, "an index with a task that is not there"
            bytes_left -= task.head_size
            work_left -= _PASSED_COUNT
            if _is_listed(task, command, wanted, scope):
                page.add(task)
        if page.is_full or bytes_left < 0 or work_left <= 0:
            return TaskPage(page.tasks, task_id)
    return TaskPage(page.tasks, None)


def _candidates(state: State, command: ListTasks, wanted: Wanted) -> Iterator[tuple[bytes, bool]]:
    """Iterates over `(task_id, may_match)` pairs from an index.

    If `may_match` is false, the caller can skip the task without reading it.
    """
    after = command.after or b""
    tasks = state.tasks
    # `knows_waits` means that the index of suspended workflows is complete.
    if command.state == ONLY_SUSPENDED and state.knows_waits:
        waiting = state.waits.by_id(after, newest=command.newest)
        return ((task_id, wanted.queue in (None, queue)) for task_id, queue in waiting)
    if command.state == LEASED:
        found = _running(state, wanted, after, newest=command.newest)
    elif command.newest:
        found = tasks.find_back([wanted], after)
    else:
        found = tasks.find(wanted, after, _SCAN_COUNT)
    return ((task_id, not tasks.rules_out(wanted, task_id)) for task_id in found)


def list_waits(state: State, command: ListWaits, scope: KeyScope | None = None) -> WaitPage:
    """Returns a page of counts of suspended workflows by what they wait for, sorted by queue."""
    queue = asked_queue(command.queue, scope)
    # In the index, a zero byte ends the queue's name. Including it selects exactly one queue.
    prefix = prefix_of(scope) if queue is None else f"{queue}\0"
    found = state.waits.counts(prefix, command.after or b"", command.limit)
    counts = [WaitCount(*fields) for _, fields in found]
    rows = [count for count in counts if covers(scope, count.queue)]
    cursor = None
    if len(found) == command.limit:
        cursor, _ = found[-1]
    return WaitPage(rows, cursor, state.knows_waits)


def stored_state(asked: int | None) -> int | None:
    """Converts a filter's state to a stored state. Suspended workflows are stored as SCHEDULED."""
    return SCHEDULED if asked == ONLY_SUSPENDED else asked


def _is_listed(task: Task, command: ListTasks, wanted: Wanted, scope: KeyScope | None) -> bool:
    if command.state == ONLY_SUSPENDED and not task.steps & SUSPENDED:
        return False
    return wanted.fits(TaskKind(task.state, task.queue, task.name)) and covers(scope, task.queue)


def find_tasks(state: State, command: FindTasks, scope: KeyScope | None = None) -> FoundTasks:
    """Returns the task ids in an inclusive range. Clients use this to resolve a shortened id."""
    # The search starts after an id, so compute the id just before `command.first`.
    first = int.from_bytes(command.first)
    after = (first - 1).to_bytes(ID_SIZE) if first else b""
    ids: list[bytes] = []
    wanted = Wanted(state=None, queue=asked_queue(None, scope), name=None)
    for count, task_id in enumerate(state.tasks.find(wanted, after, _FIND_SCAN_COUNT), 1):
        if task_id > command.last:
            return FoundTasks(ids, more=False)
        if len(ids) == _FOUND_COUNT_MAX:
            return FoundTasks(ids, more=True)
        task = state.tasks.load(task_id)
        if task is not None and covers(scope, task.queue):
            ids.append(task_id)
        if count == _FIND_SCAN_COUNT:
            return FoundTasks(ids, more=True)
    return FoundTasks(ids, more=False)


def _running(state: State, wanted: Wanted, after: bytes, *, newest: bool) -> Iterable[bytes]:
    """Returns the sorted ids of running tasks. The caller must still apply the filter."""
    if wanted.queue is not None:
        queue = state.queues.find(wanted.queue)
        if queue is None or not queue.leased:
            return ()
    ids = state.leases.task_ids()
    if newest:
        return ids.descending(after or None)
    return ids.ascending(after + b"\0")  # the extra byte excludes `after` itself


def _list_by_scan(
    state: State, command: ListTasks, wanted: Wanted, scope: KeyScope | None
) -> TaskPage:
    """Lists tasks by scanning all of them. This is used while the index is incomplete."""
    page = _Page(state, command.limit, scope)
    after = command.after
    bytes_left = _SCAN_SIZE_MAX
    for _ in range(LIST_SCAN_MAX // _SCAN_COUNT):
        count = 0
        for task, size in state.tasks.scan(after, _SCAN_COUNT, back=command.newest):
            after = task.id
            bytes_left -= size
            count += 1
            if _is_listed(task, command, wanted, scope):
                page.add(task)
                if page.is_full:
                    return TaskPage(page.tasks, after)
        if count < _SCAN_COUNT:
            return TaskPage(page.tasks, None)
        if bytes_left < 0:
            break
    return TaskPage(page.tasks, after)


class _Page:
    """Collects the tasks of one page, up to a maximum count and the size of a frame."""

    def __init__(self, state: State, count_max: int, scope: KeyScope | None) -> None:
        self._scope = scope
        self.tasks: list[TaskView] = []
        self._state = state
        self._count_max = count_max
        self._free_size = _PAGE_SIZE

    def add(self, task: Task) -> None:
        """Adds a task. The caller must check `is_full` afterwards."""
        self.tasks.append(_view(self._state, task, None, self._scope))
        self._free_size -= task.head_size + task.history_size + _VIEW_SIZE

    @property
    def is_full(self) -> bool:
        """Whether the page has reached its maximum count or size."""
        return len(self.tasks) == self._count_max or self._free_size < 0


def list_dead(state: State, command: ListDead, scope: KeyScope | None = None) -> TaskPage:
    """Returns a page of dead tasks in the order in which they died."""
    name = asked_queue(command.queue, scope)
    if name is not None and not has_dead(state, name):
        return TaskPage([], None)
    page = _Page(state, command.limit, scope)
    bytes_left = _SCAN_SIZE_MAX
    for count, place in enumerate(_dead_after(state, command.after or b"", command.limit), 1):
        task = state.tasks.load(place[-ID_SIZE:])
        assert task is not None, "a retention index without a task"
        bytes_left -= task.head_size
        if name in (None, task.queue) and covers(scope, task.queue):
            page.add(task)
        if page.is_full or bytes_left < 0 or count == LIST_SCAN_MAX:
            return TaskPage(page.tasks, place)
    return TaskPage(page.tasks, None)


def has_dead(state: State, name: str) -> bool:
    """Returns whether the named queue exists and has dead tasks."""
    queue = state.queues.find(name)
    return queue is not None and queue.by_state.dead > 0


def _dead_after(state: State, after: bytes, count: int) -> Iterator[bytes]:
    """Iterates over the sort keys ("places") of dead tasks: the time of death, and then the id.

    Tasks that retention must keep are stored with the large offset `SPARED` added to their time.
    This function removes the offset and merges them with the other tasks, because event streams
    rely on chronological order.
    """
    # The time in the cursor, or 0 for an empty cursor.
    died = int.from_bytes(after[:_TIME_SIZE].ljust(_TIME_SIZE, b"\0"))
    if died >= SPARED:
        # The cursor is later than any real time of death.
        return iter(())
    first_spared = keys.u64(SPARED)
    ordinary = takewhile(lambda place: place < first_spared, _dead_keys_after(state, after, count))
    spared = _dead_keys_after(state, keys.u64(died + SPARED) + after[_TIME_SIZE:], count)
    return heapq.merge(ordinary, map(_real_place, spared))


def _real_place(spared_place: bytes) -> bytes:
    """Subtracts `SPARED` from the time in a place."""
    return keys.u64(int.from_bytes(spared_place[:_TIME_SIZE]) - SPARED) + spared_place[_TIME_SIZE:]


def _dead_keys_after(state: State, after: bytes, count: int) -> Iterator[bytes]:
    """Yields the stored places of dead tasks. The scan size starts at `count`, and doubles."""
    while True:
        count = min(count, _SCAN_COUNT)
        found = [key[1:] for key, _ in state.view.scan(keys.DEAD, keys.DEAD + after, count)]
        yield from found
        if len(found) < count:
            return
        after = found[-1]
        count = 2 * count


def list_queues(state: State, command: ListQueues, scope: KeyScope | None = None) -> QueuePage:
    """Returns a page of queues sorted by name."""
    # Queue names are ASCII, so they sort the same as text and as bytes.
    after = "" if command.after is None else command.after.decode("utf-8", "replace")
    # Take one extra name to detect a further page.
    names = list(islice(covered_names(state.queues.names(), after, scope), command.limit + 1))
    refusals = Refusals(state)
    views = []
    for name in names[: command.limit]:
        queue = state.queues.by_name[name]
        lease_ms = queue.lease_ms or state.settings.lease_ms
        caps = queue.max_waiting, queue.lane_max_waiting
        counts: tuple[Any, ...] = *queue.counts, queue.suspended, *caps
        view = QueueView(name, queue.paused, queue.ageing_ms, lease_ms, *counts)
        behind_ms = oldest_ready_ms(state, queue, state.wall)
        views.append(view._replace(oldest_ready_ms=behind_ms, refusals=refusals.of(queue)))
    more = len(names) > command.limit
    return QueuePage(views, views[-1].name.encode() if more else None)


def list_workers(state: State, command: ListWorkers, scope: KeyScope | None = None) -> WorkerPage:
    """Returns a page of workers sorted by id, without the gateways' internal workers."""
    all_ids = state.workers.ids()
    start, stop = _workers_of(state, scope)
    start = max(start, bisect_right(all_ids, command.after or b""))
    hidden = set(state.workers.gateway_ids())
    # Take enough ids to fill the page after filtering, and one more to detect a further page.
    ids = all_ids[start : min(start + command.limit + 1 + len(hidden), stop)]
    ids = [worker_id for worker_id in ids if worker_id not in hidden]
    views = []
    for worker_id in ids[: command.limit]:
        worker = state.workers.find(worker_id)
        assert worker is not None
        queues = state.workers.serving.queues_of(worker_id)
        view = WorkerView(
            worker_id=worker_id,
            name=worker.name,
            concurrency=worker.concurrency,
            seen_ms=state.elapsed - worker.seen_ms,
            leased=worker.leased,
            cpu_permille=worker.cpu_permille,
            memory_size=worker.memory_size,
            registered_wall_ms=worker.registered_wall,
            queues=list(queues[:WORKER_QUEUES_SHOWN]),
            queue_count=len(queues),
            tasks=_tasks_of(state, worker),
            stopping=worker.stopping,
            release=worker.release,
            retired=worker.retired,
            deploy_error=worker.deploy_error,
            shutdown_timeout_ms=worker.shutdown_ms,
        )
        views.append(view)
    more = len(ids) > command.limit
    return WorkerPage(views, views[-1].worker_id if more else None)


def _workers_of(state: State, scope: KeyScope | None) -> tuple[int, int]:
    """Returns the (start, stop) indexes of a scope's workers in the sorted list of worker ids."""
    all_ids = state.workers.ids()
    # The ids of an API key's workers all begin with the same bytes.
    id_prefix = b"" if scope is None else scope.mark
    return bisect_left(all_ids, id_prefix), bisect_right(all_ids, id_prefix.ljust(ID_SIZE, b"\xff"))


def _tasks_of(state: State, worker: Worker) -> list[WorkerTask]:
    """Returns the first few tasks that a worker holds, in the order of its claims."""
    claims = nsmallest(WORKER_TASKS_SHOWN, worker.holding)
    leases = (lease for number in claims for lease in worker.holding[number].leases.values())
    tasks = map(state.leases.task_of, islice(leases, WORKER_TASKS_SHOWN))
    return [WorkerTask(task.id, task.name, task.queue, task.started_wall) for task in tasks]


def get_stats(state: State, _: GetStats, scope: KeyScope | None = None) -> Stats:
    """Returns the cluster's statistics. The node fills in its own id and Raft status later."""
    if scope is not None:
        return _stats_of(state, scope)
    counters = state.counters
    counts = counters.states
    states = {task_state.name.lower(): counts[task_state.value] for task_state in TaskState}
    steps = state.step_counts
    totals = counters.totals()
    if steps.is_used:
        totals.update(steps.totals())
    return Stats(
        states=states,
        totals=totals,
        durations=list(counters.durations),
        duration_sum_ms=counters.duration_sum_ms,
        # Workflows that have begun do not count against the size limit for waiting tasks.
        waiting_size=counters.waiting_size - steps.begun_size,
        finished_size=finished_size(state),
        dead_size=dead_size(state),
        queues=len(state.queues),
        workers=len(state.workers) - len(state.workers.gateway_ids()),
        elapsed_ms=state.elapsed,
        wall_ms=state.wall,
        node_id="",
        leader="",
        term=0,
        applied_index=0,
        suspended=steps.suspended,
        step_size=steps.live_size,
    )


def _stats_of(state: State, scope: KeyScope) -> Stats:
    """Returns the statistics of a scope's queues and workers. All other counts are empty."""
    names = covered_names(state.queues.names(), "", scope)
    covered = [state.queues.by_name[name] for name in names]
    states = {
        "scheduled": sum(queue.by_state.scheduled for queue in covered),
        "ready": sum(queue.by_state.ready for queue in covered),
        "leased": sum(queue.by_state.leased for queue in covered),
        "retrying": sum(queue.by_state.retrying for queue in covered),
        "dead": sum(queue.by_state.dead for queue in covered),
    }
    start, stop = _workers_of(state, scope)
    return Stats(
        states=states,
        totals={},
        durations=[],
        duration_sum_ms=0,
        waiting_size=0,
        finished_size=0,
        dead_size=0,
        queues=len(covered),
        workers=stop - start,
        elapsed_ms=state.elapsed,
        wall_ms=state.wall,
        node_id="",
        leader="",
        term=0,
        applied_index=0,
        suspended=sum(queue.suspended for queue in covered),
    )
