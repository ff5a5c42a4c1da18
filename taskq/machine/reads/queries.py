"""Questions: what is known of tasks, queues, workers and counts. They change nothing.

`scope` says of which queues and workers the asker may know; None: of all. What belongs to others is
answered as what is not there.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from heapq import nsmallest
from itertools import islice, takewhile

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
    HIDE_ARGS_HEADER,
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
from taskq.messages.search import ListWaits, WaitCount, WaitPage
from taskq.messages.terms import NO_TERMS, write_terms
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

# A page ends with the task that exceeds this: error texts and headers can make one task 1.6 MiB.
_PAGE_SIZE = FRAME_SIZE_MAX - 4 * MIB
# Records read at once: a node does nothing else meanwhile, and 32 headers make one 256 KiB.
_SCAN_COUNT = 500
# Ids that a listing passes without reading their tasks, in the time in which it reads one task.
_PASSED_COUNT = 8
# A listing hands back a cursor once it has looked at so much.
_SCAN_SIZE_MAX = 8 * MIB
# Tasks that are looked at for an id that was shortened, and that are named at most.
_FIND_SCAN_COUNT, _FOUND_COUNT_MAX = 100, 10
# Of a task's view, what its sizes do not count: the reason, ids in hex, numbers.
_VIEW_SIZE = 5_000
# Tasks that are counted before a ready one, for a question about one task: programs repeat it.
_AHEAD_COUNT_MAX = 100
_NO_OUTPUT = OutputStatus()


def query_status(
    state: State, command: QueryStatus, scope: KeyScope | None = None
) -> TaskView | Refusal:
    """All that is known of a task. Refused: NOT_FOUND."""
    task = state.tasks.load(command.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(command.task_id)
    has_result = command.with_result and task.result_size >= 0
    return _whole_view(state, task, state.tasks.result_of(task) if has_result else None, scope)


def describe_task(
    state: State, command: DescribeTask, scope: KeyScope | None = None
) -> TaskDetails | Refusal:
    """All that is known of a task, but for its result. Refused: NOT_FOUND."""
    task = state.tasks.load(command.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(command.task_id)
    hidden = HIDE_ARGS_HEADER in task.headers
    payload = shown_payload(state, task) if command.payload_size_max else None
    payload = payload and payload[: command.payload_size_max]
    causes = causes_of(state, [task], scope, _AHEAD_COUNT_MAX)
    terms = task.terms or NO_TERMS
    if hidden and terms.unique:  # it may be made of the arguments
        terms = terms._replace(unique="(hidden)")
    view = _whole_view(state, task, None, scope)
    output = state.output.status(state, task) if task.has_output else _NO_OUTPUT
    links = task.parent or None, task.steps > 0, output.has_output, output.has_log
    return TaskDetails([view], causes, state.wall, payload, hidden, write_terms(terms), *links)


def shown_payload(state: State, task: Task) -> bytes | None:
    """The payload of a task; None if it is hidden, or was deleted when the task ended."""
    if HIDE_ARGS_HEADER in task.headers or (task.state in ENDED_STATES and not task.keeps_payload):
        return None
    return state.tasks.payload_of(task)


def _whole_view(state: State, task: Task, result: bytes | None, scope: KeyScope | None) -> TaskView:
    """The view of a single task, with what would cost too much in a listing."""
    view = _view(state, task, result, scope)
    if task.steps & BEGUN:
        workflow = state.steps.status(state, task)
        view = view._replace(undos=workflow.undos, redrive_from=workflow.redrive_from)
    if task.steps & CANCEL_STORED:
        return view._replace(cancel_note=state.steps.cancel_note(state, task))
    return view


def _view(state: State, task: Task, result: bytes | None, scope: KeyScope | None) -> TaskView:
    due = due_wall_ms(state, task)
    output = state.output.status(state, task) if task.has_output else _NO_OUTPUT
    # In the order of `TaskView`: with keywords a read costs a third more.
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
    """Whether a task that has not ended was asked to stop."""
    if task.steps & CANCEL_STORED:
        return task.state < COMPLETED
    return task.cancel_requested and task.state == LEASED


def has_given_up(task: Task) -> bool:
    """Whether a task that has not ended will do no further work, except to undo it."""
    return is_stopping(task) or (bool(task.steps & ROLLS_BACK) and task.state < COMPLETED)


def ended_attempts(state: State, task: Task) -> list[Attempt]:
    """The last runs of a task that have ended without completing it."""
    attempts = []
    if task.attempt > 1 or task.state not in (COMPLETED, LEASED):
        for number in range(max(1, task.attempt - ATTEMPT_HISTORY_MAX), task.attempt + 1):
            record = state.view.get(keys.attempt_key(task.id, number))
            if record is not None:
                worker, started, ended, outcome, error = unpack(record)
                attempts.append(Attempt(number, worker.hex(), started, ended, outcome, error))
    return attempts


def _attempts(state: State, task: Task, scope: KeyScope | None) -> list[Attempt]:
    """The kept runs, with the names of their workers."""
    attempts, identify = ended_attempts(state, task), state.workers.identify
    for at, one in enumerate(attempts):
        name, release = identify(bytes.fromhex(one.worker), scope)
        attempts[at] = one._replace(worker_name=name, release=release)
    if task.state == LEASED or (task.state == COMPLETED and task.outcome == DID_COMPLETE):
        end = (0, "running") if task.state == LEASED else (task.ended_wall, "completed")
        run = task.attempt, task.worker.hex(), task.started_wall
        attempts.append(Attempt(*run, *end, "", *identify(task.worker, scope)))
    return attempts


def list_tasks(state: State, command: ListTasks, scope: KeyScope | None = None) -> TaskPage:
    """Tasks in the order of their ids, or with `newest` the greatest id first."""
    wanted = Wanted(stored_state(command.state), asked_queue(command.queue, scope), command.name)
    index = state.tasks.index
    if index is None or not index.complete:
        return _look_through(state, command, wanted, scope)
    page = _Page(state, command.limit, scope)
    room, steps = _SCAN_SIZE_MAX, LIST_SCAN_MAX * _PASSED_COUNT
    for task_id, may_fit in _candidates(state, command, wanted):
        if not may_fit:
            steps -= 1
        else:
            task = state.tasks.load(task_id)
            assert task is not None, "an index with a task that is not there"
            room, steps = room - task.head_size, steps - _PASSED_COUNT
            if _is_listed(task, command, wanted, scope):
                page.add(task)
        if page.is_full or room < 0 or steps <= 0:
            return TaskPage(page.tasks, task_id)
    return TaskPage(page.tasks, None)


def _candidates(state: State, command: ListTasks, wanted: Wanted) -> Iterator[tuple[bytes, bool]]:
    """Ids from the index, each with whether its task has to be read."""
    after, tasks = command.after or b"", state.tasks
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
    """Counts of suspended workflows, in the order of their queues."""
    queue = asked_queue(command.queue, scope)
    prefix = prefix_of(scope) if queue is None else f"{queue}\0"
    found = state.waits.counts(prefix, command.after or b"", command.limit)
    rows = [WaitCount(*fields) for _, fields in found if covers(scope, fields[0])]
    return WaitPage(rows, found[-1][0] if len(found) == command.limit else None, state.knows_waits)


def stored_state(asked: int | None) -> int | None:
    """The state of the tasks that a filter asks for."""
    return SCHEDULED if asked == ONLY_SUSPENDED else asked


def _is_listed(task: Task, command: ListTasks, wanted: Wanted, scope: KeyScope | None) -> bool:
    if command.state == ONLY_SUSPENDED and not task.steps & SUSPENDED:
        return False
    return wanted.fits(TaskKind(task.state, task.queue, task.name)) and covers(scope, task.queue)


def find_tasks(state: State, command: FindTasks, scope: KeyScope | None = None) -> FoundTasks:
    """Tasks whose ids lie between two."""
    first = int.from_bytes(command.first)
    after = (first - 1).to_bytes(ID_SIZE) if first else b""
    ids: list[bytes] = []
    wanted = Wanted(None, asked_queue(None, scope), None)
    for count, task_id in enumerate(state.tasks.find(wanted, after, _FIND_SCAN_COUNT), 1):
        if task_id > command.last:
            return FoundTasks(ids, False)
        if len(ids) == _FOUND_COUNT_MAX:
            return FoundTasks(ids, True)
        task = state.tasks.load(task_id)
        if task is not None and covers(scope, task.queue):
            ids.append(task_id)
        if count == _FIND_SCAN_COUNT:
            return FoundTasks(ids, True)
    return FoundTasks(ids, False)


def _running(state: State, wanted: Wanted, after: bytes, *, newest: bool) -> Iterable[bytes]:
    """Ids of running tasks, in order, and maybe of a few others."""
    if wanted.queue is not None:
        queue = state.queues.find(wanted.queue)
        if queue is None or not queue.leased:
            return ()
    ids = state.leases.task_ids()
    return ids.descending(after or None) if newest else ids.ascending(after + b"\0")


def _look_through(
    state: State, command: ListTasks, wanted: Wanted, scope: KeyScope | None
) -> TaskPage:
    """Lists tasks by looking at all of them, while there is no complete index."""
    page, after, room = _Page(state, command.limit, scope), command.after, _SCAN_SIZE_MAX
    for _ in range(LIST_SCAN_MAX // _SCAN_COUNT):
        count = 0
        for task, size in state.tasks.scan(after, _SCAN_COUNT, back=command.newest):
            after, room, count = task.id, room - size, count + 1
            if _is_listed(task, command, wanted, scope):
                page.add(task)
                if page.is_full:
                    return TaskPage(page.tasks, after)
        if count < _SCAN_COUNT:
            return TaskPage(page.tasks, None)
        if room < 0:
            break
    return TaskPage(page.tasks, after)


class _Page:
    """Tasks that are shown together: as many as were asked for, and as fit a frame."""

    def __init__(self, state: State, count_max: int, scope: KeyScope | None) -> None:
        self._scope = scope
        self.tasks: list[TaskView] = []
        self._state = state
        self._count_max = count_max
        self._room = _PAGE_SIZE

    def add(self, task: Task) -> None:
        """Shows a task; the page may be full then."""
        self.tasks.append(_view(self._state, task, None, self._scope))
        self._room -= task.head_size + task.history_size + _VIEW_SIZE

    @property
    def is_full(self) -> bool:
        """Whether it takes no more tasks."""
        return len(self.tasks) == self._count_max or self._room < 0


def list_dead(state: State, command: ListDead, scope: KeyScope | None = None) -> TaskPage:
    """Dead tasks, those that died first first."""
    name = asked_queue(command.queue, scope)
    if name is not None and not has_dead(state, name):
        return TaskPage([], None)
    page = _Page(state, command.limit, scope)
    room = _SCAN_SIZE_MAX
    for count, place in enumerate(_dead_after(state, command.after or b"", command.limit), 1):
        task = state.tasks.load(place[-ID_SIZE:])
        assert task is not None, "a retention index without a task"
        room -= task.head_size
        if name in (None, task.queue) and covers(scope, task.queue):
            page.add(task)
        if page.is_full or room < 0 or count == LIST_SCAN_MAX:
            return TaskPage(page.tasks, place)
    return TaskPage(page.tasks, None)


def has_dead(state: State, name: str) -> bool:
    """Whether there is a queue of this name with dead tasks."""
    queue = state.queues.find(name)
    return queue is not None and queue.by_state.dead > 0


def _dead_after(state: State, after: bytes, count: int) -> Iterator[bytes]:
    """Returns the places of dead tasks in the order of their deaths. Streams of events rely on
    that order, so those that retention spares are merged in under their real times."""
    died = int.from_bytes(after[:8].ljust(8, b"\0"))
    if died >= SPARED:
        return iter(())
    first_spared = keys.u64(SPARED)
    ordinary = takewhile(lambda place: place < first_spared, _dead_keys_after(state, after, count))
    spared = _dead_keys_after(state, keys.u64(died + SPARED) + after[8:], count)
    return heapq.merge(ordinary, map(_real_place, spared))


def _real_place(spared_place: bytes) -> bytes:
    return keys.u64(int.from_bytes(spared_place[:8]) - SPARED) + spared_place[8:]


def _dead_keys_after(state: State, after: bytes, count: int) -> Iterator[bytes]:
    """The ends of the keys of dead tasks. It reads `count` at first, then more at once."""
    while True:
        count = min(count, _SCAN_COUNT)
        found = [key[1:] for key, _ in state.view.scan(keys.DEAD, keys.DEAD + after, count)]
        yield from found
        if len(found) < count:
            return
        after, count = found[-1], 2 * count


def list_queues(state: State, command: ListQueues, scope: KeyScope | None = None) -> QueuePage:
    """Queues in the order of their names."""
    # Names are ASCII: sorted as text and as bytes alike.
    after = "" if command.after is None else command.after.decode("utf-8", "replace")
    names = list(islice(covered_names(state.queues.names(), after, scope), command.limit + 1))
    views = []
    for name in names[: command.limit]:
        queue = state.queues.by_name[name]
        lease_ms = queue.lease_ms or state.settings.lease_ms
        counts = *queue.counts, queue.suspended, queue.max_waiting, queue.lane_max_waiting
        view = QueueView(name, queue.paused, queue.ageing_ms, lease_ms, *counts)
        views.append(view._replace(oldest_ready_ms=oldest_ready_ms(state, queue, state.wall)))
    more = len(names) > command.limit
    return QueuePage(views, views[-1].name.encode() if more else None)


def list_workers(state: State, command: ListWorkers, scope: KeyScope | None = None) -> WorkerPage:
    """Workers in the order of their ids."""
    known = state.workers.ids()
    start, stop = _workers_of(state, scope)
    start = max(start, bisect_right(known, command.after or b""))
    hidden = set(state.workers.gateway_ids())
    ids = known[start : min(start + command.limit + 1 + len(hidden), stop)]
    ids = [one for one in ids if one not in hidden]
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
        )
        views.append(view)
    more = len(ids) > command.limit
    return WorkerPage(views, views[-1].worker_id if more else None)


def _workers_of(state: State, scope: KeyScope | None) -> tuple[int, int]:
    """Where the workers that the asker may know of begin and end among all."""
    known, mark = state.workers.ids(), b"" if scope is None else scope.mark
    return bisect_left(known, mark), bisect_right(known, mark.ljust(ID_SIZE, b"\xff"))


def _tasks_of(state: State, worker: Worker) -> list[WorkerTask]:
    """The first tasks that a worker holds, by the numbers of its claims."""
    claims = nsmallest(WORKER_TASKS_SHOWN, worker.holding)
    leases = (lease for number in claims for lease in worker.holding[number].leases.values())
    tasks = map(state.leases.task_of, islice(leases, WORKER_TASKS_SHOWN))
    return [WorkerTask(task.id, task.name, task.queue, task.started_wall) for task in tasks]


def get_stats(state: State, _: GetStats, scope: KeyScope | None = None) -> Stats:
    """Counts; what concerns the node (id, leader, term, index) is filled in by the node. With a
    `scope` only what is counted by queue and by worker; the rest is empty or 0."""
    if scope is not None:
        return _stats_of(state, scope)
    counters = state.counters
    counts = counters.states
    states = {s.name.lower(): counts[s.value] for s in TaskState}
    steps = state.step_counts
    sizes = (counters.waiting_size - steps.begun_size, finished_size(state), dead_size(state))
    totals = counters.totals() | (steps.totals() if steps.is_used else {})
    workers = len(state.workers) - len(state.workers.gateway_ids())
    known = (len(state.queues), workers, state.elapsed, state.wall)
    durations = (list(counters.durations), counters.duration_sum_ms)
    workflows = steps.suspended, steps.live_size
    return Stats(states, totals, *durations, *sizes, *known, "", "", 0, 0, *workflows)


def _stats_of(state: State, scope: KeyScope) -> Stats:
    names = covered_names(state.queues.names(), "", scope)
    covered = [state.queues.by_name[name] for name in names]
    queues = [queue.counts for queue in covered]
    high, normal, low, scheduled, retrying, leased, dead = map(
        sum, zip([0] * 7, *queues, strict=True)
    )
    states = {
        TaskState.SCHEDULED: scheduled,
        TaskState.READY: high + normal + low,
        TaskState.LEASED: leased,
        TaskState.RETRYING: retrying,
        TaskState.DEAD: dead,
    }
    named = {known.name.lower(): count for known, count in states.items()}
    start, stop = _workers_of(state, scope)
    known = (len(queues), stop - start, state.elapsed, state.wall)
    suspended = sum(queue.suspended for queue in covered)
    return Stats(named, {}, [], 0, 0, 0, 0, *known, "", "", 0, 0, suspended)
