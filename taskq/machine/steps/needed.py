"""Finds and claims the tasks that a worker's running tasks are waiting for.

A worker is stuck if all its tasks wait for the results of other tasks. An ordinary claim may not
help, because the next task in the queue may also wait, and so may thousands after it. Instead, the
worker asks which task is needed, and claims that task by its id.

A workflow can send a signal to another workflow, the *receiver*, and wait for an answer. If the
receiver ends, the next workflow with the same unique key inherits its unread signals.

The search follows these dependencies until it reaches a task that can start:

    task                                    depends on
    held back by flow control               the tasks ahead of it, or those that occupy the slots
    a suspended workflow                    its unfinished children, and tasks that owe it answers
    a workflow that has restarted           also its children from before the restart
    waiting for a unique key                the task that holds the key
    ended, with unread signals              the workflow that inherits the signals
    running                                 nothing, because its own worker handles its waits
"""

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from typing import Final

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.questions import tasks_ahead, why_waiting
from taskq.machine.flow.unique import find_hold, holder_before, key_in
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.record import unpack
from taskq.machine.records.view import pairs_of
from taskq.machine.rules.claim import Granted, begin_claim, end_claim, grant, lease_ms_in
from taskq.machine.rules.ending import expire
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import STEP, TIMER, StoredStep, child_key
from taskq.machine.store.leases import Claim
from taskq.machine.store.task import COMPLETED, READY, SUSPENDED, Task
from taskq.messages.needed import ClaimById, FindNeededTask, NeededTask

# The work budget of one query, in tasks and steps read. It limits how long the event loop blocks.
WORK_MAX: Final = 1_000
# The part of the budget that the steps of one workflow may use.
_STEPS_WORK_MAX: Final = 100
# Reading a step costs one unit of work, plus one unit per this many bytes.
_SIZE_PER_WORK: Final = 1_024
# The batch sizes of scans. They are small because the first child is usually ready.
_STEPS_AT_ONCE: Final = 4
_CHILDREN_AT_ONCE: Final = 16
# The number of ready tasks per queue that are searched for children of restarted workflows.
_READY_COUNT_MAX: Final = 250


def find_needed_task(state: State, query: FindNeededTask, scope: KeyScope | None) -> NeededTask:
    """Returns a task that can start, and on which one of the awaited tasks depends.

    The search is depth-first, so that work in progress finishes before new work starts.
    """
    search = _Search(state, query.queues, scope)
    needed = search.needed_by(query.task_ids)
    # Try the receivers that owe answers next. They come second because finding them scans steps.
    while needed is None and search.workflows and search.work_left > 0:
        needed = search.needed_by(search.receivers_of(search.workflows.popleft()))
    if needed is None and search.restarted:
        needed = search.needed_by(search.earlier_children())
    return NeededTask(needed)


class _Search:
    """One search through the dependencies of tasks, with a bound on its work."""

    def __init__(self, state: State, queues: Collection[str], scope: KeyScope | None) -> None:
        self._state = state
        self._queues = queues
        self._scope = scope
        self._examined: set[bytes] = set()
        self.work_left = WORK_MAX
        # The suspended workflows whose awaited answers have not been followed yet.
        self.workflows: deque[bytes] = deque()
        # The suspended workflows that have restarted. Their steps no longer list all children.
        self.restarted: set[bytes] = set()

    def needed_by(self, task_ids: Iterable[bytes]) -> bytes | None:
        """Returns the first task that can start, among these tasks and their dependencies."""
        state = self._state
        # A stack with one iterator over the remaining dependencies at each depth.
        path = [iter(task_ids)]
        while path and self.work_left > 0:
            task_id = next(path[-1], None)
            if task_id is None:
                path.pop()
                continue
            self.work_left -= 1
            task = None if task_id in self._examined else state.tasks.load(task_id)
            self._examined.add(task_id)
            if task is None or not covers(self._scope, task.queue):
                continue
            if _may_start(state, task, self._queues):
                return task_id
            if task.steps & SUSPENDED:
                self.workflows.append(task_id)
                head = state.memory(Workflows).read_head(task_id)
                if head is not None and head.life > 1:  # `life` is 1 until the first restart.
                    self.restarted.add(task_id)
            path.append(_dependencies(state, task))
        return None

    def receivers_of(self, workflow_id: bytes) -> Iterator[bytes]:
        """Yields the ids of the tasks that owe a workflow an answer, based on its latest steps."""
        before = None
        work_floor = self.work_left - _STEPS_WORK_MAX
        while self.work_left > work_floor:
            batch = self._state.view.scan_back(STEP + workflow_id, before, _STEPS_AT_ONCE)
            for _, record in batch:
                self.work_left -= 1 + len(record) // _SIZE_PER_WORK
                step = StoredStep(*unpack(record))
                # A timer that waits for an answer stores the receiver's id in `child_name`.
                if step.kind == TIMER and not step.outcome and step.child_name:
                    yield self._present_receiver(bytes.fromhex(step.child_name))
            if len(batch) < _STEPS_AT_ONCE:
                return
            before, _ = batch[-1]

    def earlier_children(self) -> Iterator[bytes]:
        """Yields the ids of ready children of the restarted workflows.

        These children are not indexed, so this scans the first ready tasks of each queue.
        """
        state = self._state
        for name in self._queues:
            queue = state.queues.find(name)
            if queue is None or self.work_left <= 0:
                continue
            # The queue lists some ready tasks, and flow control lists the rest.
            ready = state.tasks.ready_in_order(queue.window.prefix, queue.low, _READY_COUNT_MAX)
            task_ids = [task_id for _, task_id in islice(ready, _READY_COUNT_MAX)]
            task_ids += state.flow.ready_ids(state, name, _READY_COUNT_MAX - len(task_ids))
            for task_id in task_ids:
                self.work_left -= 1
                task = state.tasks.load(task_id)
                if task is not None and task.parent in self.restarted:
                    yield task_id

    def _present_receiver(self, asked_id: bytes) -> bytes:
        """Returns the task that is now responsible for a signal that was sent to `asked_id`.

        When a workflow ends, its unread signals go to the next task with the same unique key.
        """
        asked = self._state.tasks.load(asked_id)
        if asked is None or asked.state < COMPLETED or asked.terms is None:
            return asked_id
        hold = find_hold(self._state, key_in(asked.queue, asked.terms.unique))
        return asked_id if hold is None else hold.holder


def claim_by_id(state: State, command: ClaimById) -> Granted | Refusal:
    """Leases the requested task if it can start. The refusals are those of an ordinary claim."""
    if command.lowest_unanswered > command.claim_number:
        text = "lowest_unanswered: must not exceed the claim's own number"
        return refuse(ErrorCode.INVALID_REQUEST, text)
    # The last argument here and in `end_claim` is the maximum number of tasks to lease.
    claim = begin_claim(
        state, command.worker_id, command.claim_number, command.lowest_unanswered, 1
    )
    if not isinstance(claim, Claim):
        return claim
    # An earlier claim may have prefetched this task into a cache. `load_next` returns the cached
    # object, so later claims will see that the task is leased. `load` would return a separate copy.
    # The last two arguments turn off further prefetching.
    task = state.tasks.load_next(command.task_id, lambda _: [], 1)
    if task is not None and _may_start(state, task, command.queues):
        if 0 < task.ttl_deadline <= state.elapsed:
            expire(state, task)
        else:
            grant(state, claim, task, lease_ms_in(state, state.queues.of(task), command.lease_ms))
    return end_claim(state, claim, 1)


def _may_start(state: State, task: Task, queues: Collection[str]) -> bool:
    """Returns whether a worker that serves these queues may claim the task ahead of others."""
    if task.state != READY or task.queue not in queues or state.queues.of(task).paused:
        return False
    return why_waiting(state, task) is None and _first_in_lane(state, task) == task.id


def _first_in_lane(state: State, task: Task) -> bytes:
    """Returns the id of the task that must start before `task` in its lane, or else `task.id`.

    A lane holds one tenant's tasks in a queue. It consists of lines, which group the tasks that
    have the same restrictions.

    The order of a lane matters only with the option `lane_concurrency`. Lines that are held back
    are skipped, as in an ordinary claim.
    """
    if not task.line:
        return task.id
    own_line = state.memory(Flow).lines[task.line]
    # Tasks in a line with `keeps_slots` already own their concurrency slots, so they need not wait.
    if own_line.keeps_slots or not own_line.concurrency:
        return task.id
    # Collect the first task of each line, as its sort key (`PLACE_SIZE` bytes) followed by its id.
    fronts = [own_line.front[0]]
    for line in own_line.lane.lines:
        if line.free <= 0:  # The line has no ready task for which the lane has capacity.
            continue
        is_within_limits = all(line.kind.room_of(limit) > 0 for limit in line.kind.limits)
        if is_within_limits and line.kind.barrier.is_open:
            fronts.append(line.front[0])
    return min(fronts)[keys.PLACE_SIZE :]


def _dependencies(state: State, task: Task) -> Iterator[bytes]:
    """Yields the ids of the tasks that have to run before this task can continue."""
    if task.state == READY:
        if task.line:
            yield from tasks_ahead(state, task)
            yield _first_in_lane(state, task)
    elif task.steps & SUSPENDED:
        prefix = child_key(task.id, b"")
        for key, _ in pairs_of(state.view, prefix, None, _CHILDREN_AT_ONCE):
            yield key[len(prefix) :]
    elif task.state >= COMPLETED:
        head = state.memory(Workflows).read_head(task.id)
        if head is not None and head.stores_for:
            yield head.stores_for
    else:
        holder = holder_before(state, task)
        if holder:
            yield holder
