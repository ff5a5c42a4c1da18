"""Finds and claims the tasks that waiting runs depend on.

An ordinary claim takes the next task of a queue. If that is one more task that will wait, it does
not help a worker whose runs all wait, and the queue may have thousands of them. So such a worker
asks for a task that its runs need, and claims that task by its id.

    a task that is                      needs
    ready, and may start                a worker
    ready, in a lane or limit           the tasks that go first, or that keep the slots
    a suspended workflow                its open children, and the workflows that it has asked
    one that has restarted              also the children that it has made before
    the successor of a unique key       the holder of that key
    an ended task with a backlog        the workflow that will read those signals
    running                             nothing: its own worker looks after its waits
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.questions import tasks_ahead, what_holds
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

# The most tasks and steps that one question reads. It bounds the time that the node's loop is kept.
WORK_MAX: Final = 1_000
# The part of that which the steps of one workflow may take. Each KiB of a step counts once more.
_STEPS_WORK_MAX: Final = 100
_SIZE_PER_WORK: Final = 1_024
_STEPS_AT_ONCE: Final = 4
# The children of a workflow are read so many at a time. Usually the first one is ready.
_CHILDREN_AT_ONCE: Final = 16
# So many ready tasks of a queue are searched for the children of a workflow that has restarted.
_READY_COUNT_MAX: Final = 250


def find_needed_task(
    state: State, question: FindNeededTask, scope: KeyScope | None
) -> NeededTask | Refusal:
    """Searches depth first, so that work which has begun ends before more begins.

    Refused: INVALID_REQUEST, if the cluster could not carry out the claim that would follow.
    """
    if state.lacks(levels.CLAIMS_BY_ID):
        text = f"FindNeededTask needs feature level {levels.CLAIMS_BY_ID}"
        return refuse(ErrorCode.INVALID_REQUEST, text)
    search = _Search(state, question.queues, scope)
    needed = search.needed_by(question.task_ids)
    # To find the asks of a workflow takes a scan of its steps, so they come last.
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
        # The suspended workflows that it has met, whose asks it has yet to follow.
        self.workflows: deque[bytes] = deque()
        # Those of them that have restarted, and so no longer have steps for all their children.
        self.restarted: set[bytes] = set()

    def needed_by(self, task_ids: Iterable[bytes]) -> bytes | None:
        """The first task that may start, among these and the tasks that they depend on."""
        state = self._state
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
                if head is not None and head.life > 1:
                    self.restarted.add(task_id)
            path.append(_dependencies(state, task))
        return None

    def receivers_of(self, workflow_id: bytes) -> Iterator[bytes]:
        """The ids of the tasks whose answers a workflow waits for, as its latest steps tell."""
        before = None
        work_floor = self.work_left - _STEPS_WORK_MAX
        while self.work_left > work_floor:
            found = self._state.view.scan_back(STEP + workflow_id, before, _STEPS_AT_ONCE)
            for _, record in found:
                self.work_left -= 1 + len(record) // _SIZE_PER_WORK
                step = StoredStep(*unpack(record))
                # Until an ask has its answer, its timer has the receiver's id as `child_name`.
                if step.kind == TIMER and not step.outcome and step.child_name:
                    yield self._present_receiver(bytes.fromhex(step.child_name))
            if len(found) < _STEPS_AT_ONCE:
                return
            before = found[-1][0]

    def earlier_children(self) -> Iterator[bytes]:
        """The ids of the children of restarted workflows, among the first ready tasks of each
        queue. No index leads to them."""
        state = self._state
        for name in self._queues:
            queue = state.queues.find(name)
            if queue is None or self.work_left <= 0:
                continue
            prefix = queue.window.prefix
            ready = state.view.scan(prefix, prefix + keys.before(queue.low), _READY_COUNT_MAX)
            task_ids = [task_id for _, task_id in ready]
            task_ids += state.flow.ready_ids(state, name, _READY_COUNT_MAX - len(task_ids))
            for task_id in task_ids:
                self.work_left -= 1
                task = state.tasks.load(task_id)
                if task is not None and task.parent in self.restarted:
                    yield task_id

    def _present_receiver(self, asked_id: bytes) -> bytes:
        """A workflow that ends hands its unread signals on to the next task of its unique key."""
        asked = self._state.tasks.load(asked_id)
        if asked is None or asked.state < COMPLETED or asked.terms is None:
            return asked_id
        hold = find_hold(self._state, key_in(asked.queue, asked.terms.unique))
        return asked_id if hold is None else hold.holder


def claim_by_id(state: State, command: ClaimById) -> Granted | Refusal:
    """Gives out a task if it may start. Refused: as an ordinary claim is."""
    if command.lowest_unanswered > command.claim_number:
        text = "lowest_unanswered: must not exceed the claim's own number"
        return refuse(ErrorCode.INVALID_REQUEST, text)
    claim = begin_claim(
        state, command.worker_id, command.claim_number, command.lowest_unanswered, 1
    )
    if not isinstance(claim, Claim):
        return claim
    # Not `load`: a claim writes no head, so it must change the object that other claims will see.
    task = state.tasks.load_next(command.task_id, lambda _: [], 1)
    if task is not None and _may_start(state, task, command.queues):
        if 0 < task.ttl_deadline <= state.elapsed:
            expire(state, task)
        else:
            grant(state, claim, task, lease_ms_in(state, state.queues.of(task), command.lease_ms))
    return end_claim(state, claim, 1)


def _may_start(state: State, task: Task, queues: Collection[str]) -> bool:
    """Whether a worker that serves these queues may claim the task out of turn."""
    if task.state != READY or task.queue not in queues or state.queues.of(task).paused:
        return False
    return what_holds(state, task) is None and _first_in_lane(state, task) == task.id


def _first_in_lane(state: State, task: Task) -> bytes:
    """The id of the task that must start next so that a ready task keeps its order.

    That is the task itself, unless it has `lane_concurrency`: programs rely on the order of such a
    lane. Earlier tasks that are held back keep no others from starting, as in an ordinary claim.
    """
    if not task.line:
        return task.id
    own_line = state.memory(Flow).lines[task.line]
    if own_line.keeps_slots or not own_line.concurrency:
        return task.id
    fronts = [own_line.front[0]]
    for line in own_line.lane.lines:
        has_room = line.free > 0 and all(line.kind.room_of(limit) > 0 for limit in line.kind.limits)
        if has_room and line.kind.barrier.is_open:
            fronts.append(line.front[0])
    return min(fronts)[keys.PLACE_SIZE :]


def _dependencies(state: State, task: Task) -> Iterator[bytes]:
    """The ids of the tasks that have to run before this one can continue."""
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
    elif holder := holder_before(state, task):
        yield holder
