"""The state machine: `apply` is the only way to change the state, `ask` the way to read it.

Pure: same view and entry, same results, same next view, byte for byte. It has no clock; entries
carry the leader's. It never raises for what a client can send: a refusal is a value. An exception
out of `apply` is a bug, and the node stops.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

from taskq import commands, levels
from taskq.errors import Refusal
from taskq.limits import KIB
from taskq.machine.features import FEATURES
from taskq.machine.live.queue import (
    create_queue,
    delete_queue,
    pause_queue,
    put_queue,
    resume_queue,
)
from taskq.machine.live.scope import KeyScope
from taskq.machine.live.state import (
    CancelWanted,
    LeaseLost,
    State,
    configure,
    raise_level,
)
from taskq.machine.live.worker import by_own_worker, heartbeat, register_worker, stop_worker
from taskq.machine.reads import queries
from taskq.machine.reads.activity import Activity, activity_of, oldest_ready_ms
from taskq.machine.reads.causes import explain_queues, explain_tasks
from taskq.machine.reads.failures import list_failures
from taskq.machine.reads.search.walk import count_tasks, search_tasks
from taskq.machine.reads.task_names import list_task_names
from taskq.machine.records import keys
from taskq.machine.records.entry import decode_entry
from taskq.machine.records.view import View
from taskq.machine.rules.actions import act_on_ids
from taskq.machine.rules.advance import advance, deregister_worker, next_due
from taskq.machine.rules.cancel import cancel_task, purge_queue
from taskq.machine.rules.claim import Granted, claim_task, skip_tokens, with_payloads
from taskq.machine.rules.dead_letter import delete_dead, redrive_dead
from taskq.machine.rules.outcome import ack, extend_lease, task_result, task_results
from taskq.machine.rules.release import nack
from taskq.machine.rules.removal import next_retention, retain
from taskq.machine.rules.submit import submit_task, submit_tasks
from taskq.machine.settings import Settings
from taskq.machine.store.task import COMPLETED
from taskq.messages import actions, search

Handler = Callable[[State, Any], Any]

HANDLERS: dict[type, Handler] = {
    commands.SubmitTask: submit_task,
    commands.SubmitTasks: submit_tasks,
    commands.ClaimTask: claim_task,
    commands.TaskResult: task_result,
    commands.TaskResults: task_results,
    commands.Ack: ack,
    commands.Nack: nack,
    commands.ExtendLease: extend_lease,
    commands.Heartbeat: heartbeat,
    commands.RegisterWorker: register_worker,
    commands.DeregisterWorker: deregister_worker,
    commands.CancelTask: cancel_task,
    commands.CreateQueue: create_queue,
    commands.PutQueue: put_queue,
    commands.PauseQueue: pause_queue,
    commands.ResumeQueue: resume_queue,
    commands.PurgeQueue: purge_queue,
    commands.DeleteQueue: delete_queue,
    commands.RedriveDead: redrive_dead,
    commands.DeleteDead: delete_dead,
    actions.ActOnIds: act_on_ids,
    actions.StopWorker: stop_worker,
    commands.Advance: advance,
    commands.Configure: configure,
    commands.Retain: retain,
    commands.SkipTokens: skip_tokens,
    commands.RaiseLevel: raise_level,
}

QUESTIONS: dict[type, Callable[[State, Any, KeyScope | None], Any]] = {
    commands.QueryStatus: queries.query_status,
    commands.DescribeTask: queries.describe_task,
    commands.GetStats: queries.get_stats,
    commands.ListTasks: queries.list_tasks,
    commands.ListWorkers: queries.list_workers,
    commands.ExplainTasks: explain_tasks,
    commands.FindTasks: queries.find_tasks,
    commands.ExplainQueues: explain_queues,
    commands.ListQueues: queries.list_queues,
    commands.ListDead: queries.list_dead,
    commands.ListFailures: list_failures,
    actions.ListTaskNames: list_task_names,
    search.SearchTasks: search_tasks,
    search.CountTasks: count_tasks,
    search.ListWaits: queries.list_waits,
}

SCOPE_RULES: dict[type, Callable[[State, Any, KeyScope], Refusal | None]] = {
    actions.StopWorker: by_own_worker
}

# An entry has at most 512 claims, so their small replies together have at most 128 MiB.
_SMALL_CLAIM_SIZE_MAX: Final = 256 * KIB

_AWAITED = {shape: awaited for one in FEATURES for shape, awaited in one.awaited.items()}


def _watching(handler: Handler) -> Handler:
    """After this command flow control may have to hear of all tasks."""

    def handle(state: State, command: Any) -> Any:
        state.watches_all = True
        return handler(state, command)

    return handle


for _feature in FEATURES:
    for _shape, _handler in _feature.handlers.items():
        HANDLERS[_shape] = _handler if _feature.flow is None else _watching(_handler)
    QUESTIONS.update(_feature.questions)
    SCOPE_RULES.update(_feature.scope_rules)


class Applied(NamedTuple):
    """What an entry did. `results`: a reply (`Granted` for claims) or a `Refusal` per command.

    `readied`: queues in which tasks became ready; `ended`: ids of tasks that reached a final state;
    `cancels`: running tasks that should stop; `lost`: leases that ended without an outcome;
    `written`: what changed in maps and output, for questions that wait; `opened`: limits that have
    opened, each with the queues in which this node had found it closed.
    """

    results: list[Any]
    readied: set[str]
    ended: list[bytes]
    cancels: list[CancelWanted]
    lost: list[LeaseLost]
    written: Collection[bytes] = ()
    opened: Mapping[str, list[str]] = {}  # never changed


class Machine:
    """The queue's state machine over a view."""

    def __init__(self, view: View, level_max: int = levels.LEVEL_MAX) -> None:
        """Loads the caches from the heads; costs nothing that grows with the backlog. `level_max`:
        entries above that feature level are refused."""
        self._state = State(view, FEATURES)
        self._level_max = level_max

    def apply(self, entry: bytes) -> Applied:
        """Carries out the commands of a log entry, in order. Raises UnreadableEntry for one that
        another version must apply; nothing was changed."""
        elapsed, wall, decoded = decode_entry(entry, self._level_max)
        state = self._state
        state.begin(elapsed, wall)
        results = [HANDLERS[type(command)](state, command) for command in decoded]
        state.save()
        return Applied(
            results,
            state.readied,
            state.ended,
            state.cancels,
            state.lost,
            state.written,
            state.opened,
        )

    def reply(self, result: Any) -> Any:
        """The reply that goes on the wire for a result; before the next entry is applied."""
        if type(result) is Granted:
            return with_payloads(self._state, result)
        return result

    def small_reply(self, result: Any) -> Any:
        """As `reply`, but a claim with large payloads stays a `Granted`. A node calls `reply` for
        that when it has the memory."""
        if type(result) is Granted and result.payload_size <= _SMALL_CLAIM_SIZE_MAX:
            return with_payloads(self._state, result)
        return result

    def ask(self, question: Any, scope: KeyScope | None = None) -> Any:
        """Answers a READ message from the applied state; `scope`: that of the asker's key."""
        return QUESTIONS[type(question)](self._state, question, scope)

    def awaited(self, question: Any) -> list[bytes]:
        """For a question with `wait_ms`: what must come up in `ended` or `written` of an entry
        before it has an answer. Empty if it has one now."""
        if type(question) is commands.QueryStatus:
            return [question.task_id] if self.is_final(question.task_id) is False else []
        return _AWAITED[type(question)](self._state, question)

    def out_of_scope(self, message: Any, scope: KeyScope) -> Refusal | None:
        """Why a limited key may not send a message of `SCOPE_RULES`, or None."""
        return SCOPE_RULES[type(message)](self._state, message, scope)

    @property
    def state(self) -> State:
        """For monitors and metrics of features. To be read only."""
        return self._state

    def has_ready(self, queues: Iterable[str]) -> bool:
        """Whether a claim of these queues would find a task (or one whose TTL just ended)."""
        return any(self.ready_count(name) for name in queues)

    def ready_count(self, queue: str) -> int:
        """Tasks of a queue that a claim could take now; about, if lanes or limits hold some. At
        least 1 if a claim would make a reservation."""
        found = self._state.queues.find(queue)
        if found is None or found.paused:
            return 0
        state = self._state
        if not state.watches_all:
            return found.ready
        flow = state.flow
        return flow.startable_count(state, found) or int(flow.awaits_claim(state, queue))

    def room_of(self, limit: str) -> int:
        """How many runs a limit lets start now."""
        return self._state.flow.room_of(self._state, limit)

    @property
    def makes_room_for_queues(self) -> bool:
        """Whether empty queues give way to new ones when there are as many as there may be."""
        return self._state.runs(levels.QUEUES_GIVE_WAY)

    def lasting_queue_count(self) -> int:
        """Queues that do not give way to new ones. Looks at all of them."""
        queues = self._state.queues.by_name
        if not self.makes_room_for_queues:
            return len(queues)
        return sum(not queue.is_spare for queue in queues.values())

    def has_claim(self, worker_id: bytes, number: int) -> bool:
        """Whether a claim of this number is answered without taking anything new: it returned tasks
        before, or the worker has confirmed its answer."""
        worker = self._state.workers.find(worker_id)
        return worker is not None and (number < worker.claim_floor or number in worker.claims)

    def queue_names(self) -> list[str]:
        """The names of all queues, sorted. Not to be changed."""
        return self._state.queues.names()

    def activity_of(self, queue: str) -> Activity | None:
        """What goes on in a queue; None if there is none."""
        found = self._state.queues.find(queue)
        return None if found is None else activity_of(found)

    def oldest_ready_ms(self, queue: str, wall_ms: int) -> int:
        """How long the oldest ready task of a queue has been ready; 0 without one."""
        found = self._state.queues.find(queue)
        return 0 if found is None else oldest_ready_ms(self._state, found, wall_ms)

    @property
    def sequence(self) -> int:
        """Grows with each task that becomes ready or scheduled."""
        return self._state.sequence

    def note_claim(self, worker_id: bytes, queues: list[str]) -> None:
        """A known worker claims from these queues, and may wait for a task of them. For the node
        that leads: questions about workers are answered with it."""
        workers = self._state.workers
        worker = workers.find(worker_id)
        if worker is not None:
            workers.serving.note(worker_id, [] if worker.stopping else queues)

    def refuses_claims_of(self, worker_id: bytes) -> bool:
        """Whether an operator has stopped the worker."""
        worker = self._state.workers.find(worker_id)
        return worker is not None and worker.stopping

    def recall_worker(self, worker_id: bytes) -> Iterable[Any]:
        """The commands that restore a worker that was taken for dead, once; none if nothing is
        remembered. For the node that leads, which proposes them."""
        return self._state.workers.lapsed.pop(worker_id, None) or ()

    def is_valid(self, token: int) -> bool:
        """Whether a token is valid: an outcome under any other changes nothing."""
        return token in self._state.leases.by_token

    def next_dead_drop_ms(self) -> int:
        """When the oldest dead letter will be past its age, in `age_ms`; far away if none is."""
        state = self._state
        return state.indices[keys.DEAD].next() + state.settings.dead_retention_ms

    def overdue_leases(self, until_ms: int) -> int:
        """How many leases ended before `until_ms` (cluster time) and are still held."""
        return sum(lease.deadline < until_ms for lease in self._state.leases.by_token.values())

    def knows(self, task_id: bytes) -> bool:
        """Whether a submit of this id is a repeat: its task is there, or was removed lately."""
        return self._state.tasks.knows(task_id)

    def is_final(self, task_id: bytes) -> bool | None:
        """Whether a task has ended; None where it is not known."""
        task = self._state.tasks.load(task_id)
        return None if task is None else task.state >= COMPLETED

    def queue_of(self, task_id: bytes) -> str | None:
        """The queue of a task, which never changes; None where the task is not known."""
        task = self._state.tasks.load(task_id)
        return None if task is None else task.queue

    def next_due(self) -> tuple[int, int]:
        """When an `Advance` is due next: (cluster time, wall time)."""
        return next_due(self._state)

    def next_retention(self) -> tuple[int, bool]:
        """When a `Retain` is due next by age (`age_ms`), and whether it is due now (by bytes, or
        because ids may be forgotten)."""
        return next_retention(self._state)

    def age_ms(self, elapsed_ms: int, wall_ms: int) -> int:
        """The time by which finished and dead tasks grow old, at a moment that both clocks tell."""
        return self._state.age_time(elapsed_ms, wall_ms)

    def claim_size_max(self, count: int) -> int:
        """An upper bound of the bytes that a claim of `count` waiting tasks returns."""
        counters = self._state.counters
        return min(counters.waiting_size, count * counters.waiting_size_max)

    @property
    def elapsed_ms(self) -> int:
        """Cluster time of the last entry."""
        return self._state.elapsed

    @property
    def wall_ms(self) -> int:
        """The log's wall time."""
        return self._state.wall

    @property
    def wall_moved(self) -> tuple[int, int] | None:
        """When the log's wall time moved last by much more or less than cluster time did, as it was
        afterwards, and by how many ms; None where it never did."""
        return self._state.wall_moved

    @property
    def level(self) -> int:
        """The cluster's feature level."""
        return self._state.level

    def runs(self, level: int) -> bool:
        """Whether the cluster is at this feature level or above it."""
        return self._state.runs(level)

    @property
    def settings(self) -> Settings:
        """The replicated limits."""
        return self._state.settings

    def check(self) -> None:
        """Asserts the account of tasks (P2)."""
        self._state.counters.check()
