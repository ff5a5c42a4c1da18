"""The replicated state machine that every node runs.

`Machine.apply` executes a log entry, and is the only way to change the state. `Machine.ask` answers
a read-only query, which the code calls a *question*.

The machine is deterministic: the same state and entry always produce the same results and bytes. It
reads no clock. Instead, the leader stamps each entry with the wall time and the cluster time.

An invalid request produces a `Refusal`, which is returned rather than raised. An unexpected
exception from `apply` is a bug, and stops the node.
"""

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
from taskq.machine.live.worker import (
    by_own_worker,
    heartbeat,
    register_worker,
    report_deploy,
    report_shutdown_timeout,
    stop_worker,
)
from taskq.machine.reads import queries
from taskq.machine.reads.activity import Activity, activity_of, oldest_ready_ms
from taskq.machine.reads.causes import explain_queues, explain_tasks
from taskq.machine.reads.failures import list_failures
from taskq.machine.reads.search.walk import count_tasks, search_tasks
from taskq.machine.reads.task_names import list_task_names
from taskq.machine.reads.unknown import list_unknown_tasks
from taskq.machine.records import keys
from taskq.machine.records.entry import decode_entry
from taskq.machine.records.view import View
from taskq.machine.rules.actions import act_on_ids
from taskq.machine.rules.advance import advance, deregister_worker, next_due
from taskq.machine.rules.cancel import cancel_task, purge_queue
from taskq.machine.rules.claim import Granted, claim_task, skip_tokens, with_payloads
from taskq.machine.rules.dead_letter import redrive_dead
from taskq.machine.rules.deletion import delete_dead
from taskq.machine.rules.outcome import ack, extend_lease, task_result, task_results
from taskq.machine.rules.release import nack, run_again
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
    commands.RunAgain: run_again,
    commands.ExtendLease: extend_lease,
    commands.Heartbeat: heartbeat,
    commands.RegisterWorker: register_worker,
    commands.DeregisterWorker: deregister_worker,
    commands.ReportDeploy: report_deploy,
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
    actions.ReportShutdownTimeout: report_shutdown_timeout,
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
    commands.ListUnknownTasks: list_unknown_tasks,
    commands.ListQueues: queries.list_queues,
    commands.ListDead: queries.list_dead,
    commands.ListFailures: list_failures,
    actions.ListTaskNames: list_task_names,
    search.SearchTasks: search_tasks,
    search.CountTasks: count_tasks,
    search.ListWaits: queries.list_waits,
    search.ListArguments: queries.list_arguments,
}

# The permission checks for API keys that are limited to some queues.
SCOPE_RULES: dict[type, Callable[[State, Any, KeyScope], Refusal | None]] = {
    actions.StopWorker: by_own_worker
}

# A claim is a worker's request for tasks. `small_reply` loads a claim's payloads only if they total
# at most this size. With up to 512 claims in a log entry, that makes at most 128 MiB per entry.
_SMALL_CLAIM_SIZE_MAX: Final = 256 * KIB

# For each type of long-polling query, the function that returns the keys to wait for.
_AWAITED = {
    query_type: awaited for feature in FEATURES for query_type, awaited in feature.awaited.items()
}


def _watching(handler: Handler) -> Handler:
    """Wraps a handler of flow control so that it first turns on `State.watches_all`.

    Flow control enforces rules such as rate limits. The command may create a rule that affects any
    task, and `watches_all` makes the machine report every task's state changes to flow control.
    """

    def handle(state: State, command: Any) -> Any:
        state.watches_all = True
        return handler(state, command)

    return handle


# Add the handlers of the features to the tables above.
for _feature in FEATURES:
    for _command_type, _handler in _feature.handlers.items():
        HANDLERS[_command_type] = _handler if _feature.flow is None else _watching(_handler)
    QUESTIONS.update(_feature.questions)
    SCOPE_RULES.update(_feature.scope_rules)


class Applied(NamedTuple):
    """The effects of one log entry."""

    results: list[Any]  # for each command: a reply, a `Refusal`, or a claim's tasks (`Granted`)
    readied: set[str]  # the queues in which tasks became ready
    ended: list[bytes]  # the ids of tasks that reached a final state
    cancels: list[CancelWanted]  # the running tasks that should stop
    lost: list[LeaseLost]  # the leases that ended without an outcome
    written: Collection[bytes] = ()  # the changes to maps and output, for long-polling queries
    # Maps each rate or concurrency limit that has capacity again to the queues that were waiting
    # for that limit. The default dictionary is shared between instances, but is never modified.
    opened: Mapping[str, list[str]] = {}


class Machine:
    """Applies log entries to the state in a `View` (an ordered key-value store)."""

    def __init__(self, view: View, level_max: int = levels.LEVEL_MAX) -> None:
        """Loads the state. The cost does not depend on the number of waiting tasks.

        `level_max` is the highest feature level (version of the rules) that an entry may have.
        """
        self._state = State(view, FEATURES)
        self._level_max = level_max

    def apply(self, entry: bytes) -> Applied:
        """Executes the commands of a log entry in order.

        Raises UnreadableEntry, without changing the state, if the entry needs another version of
        taskq.
        """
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
        """Converts a command's result to its wire reply. Call it before applying another entry."""
        if type(result) is Granted:
            return with_payloads(self._state, result)
        return result

    def small_reply(self, result: Any) -> Any:
        """Works like `reply`, but returns a claim with large payloads unconverted.

        The node passes such a claim to `reply` once it has enough free memory.
        """
        if type(result) is Granted and result.payload_size <= _SMALL_CLAIM_SIZE_MAX:
            return with_payloads(self._state, result)
        return result

    def ask(self, question: Any, scope: KeyScope | None = None) -> Any:
        """Answers a read-only query. `scope` limits the answer to what an API key may see."""
        return QUESTIONS[type(question)](self._state, question, scope)

    def awaited(self, question: Any) -> list[bytes]:
        """Returns the keys that a long-polling query must wait for.

        Wait until a key appears in `Applied.ended` or `Applied.written`. An empty list means that
        the query can be answered now.
        """
        if type(question) is commands.QueryStatus:
            is_unfinished = self.is_final(question.task_id) is False  # None means an unknown task
            return [question.task_id] if is_unfinished else []
        return _AWAITED[type(question)](self._state, question)

    def out_of_scope(self, message: Any, scope: KeyScope) -> Refusal | None:
        """Returns a refusal if `SCOPE_RULES` forbids a limited API key to send the message."""
        return SCOPE_RULES[type(message)](self._state, message, scope)

    @property
    def state(self) -> State:
        """The internal state, for monitors and metrics. Callers must not modify it."""
        return self._state

    def has_ready(self, queues: Iterable[str]) -> bool:
        """Returns whether any of the queues has a task to claim, without checking TTLs."""
        return any(self.ready_count(name) for name in queues)

    def ready_count(self, queue: str) -> int:
        """Returns how many tasks of a queue could be claimed now.

        The count is an estimate if flow control holds tasks back.
        """
        found = self._state.queues.find(queue)
        if found is None or found.paused:
            return 0
        state = self._state
        if not state.watches_all:  # Flow control is not in use.
            return found.ready
        flow = state.flow
        startable_count = flow.startable_count(state, found)
        if startable_count:
            return startable_count
        # No task can start now. However, a task that is repeatedly overtaken may need capacity to
        # be reserved. Only a claim makes such a reservation, so report one task to trigger a claim.
        return 1 if flow.awaits_claim(state, queue) else 0

    def room_of(self, limit: str) -> int:
        """Returns how many more runs the named rate or concurrency limit allows now."""
        return self._state.flow.room_of(self._state, limit)

    def lasting_queue_count(self) -> int:
        """Counts the queues that cannot be evicted. This examines every queue."""
        queues = self._state.queues.by_name
        return sum(not queue.is_spare for queue in queues.values())

    def has_claim(self, worker_id: bytes, number: int) -> bool:
        """Returns whether a claim with this number is a duplicate, and would lease no new tasks.

        Each worker numbers its claims. `worker.claims` has the claims that were granted tasks. The
        worker has already received the replies to all claims below `claim_floor`.
        """
        worker = self._state.workers.find(worker_id)
        return worker is not None and (number < worker.claim_floor or number in worker.claims)

    def queue_names(self) -> list[str]:
        """Returns the sorted names of all queues. Callers must not modify the list."""
        return self._state.queues.names()

    def activity_of(self, queue: str) -> Activity | None:
        """Returns the activity counts of a queue, or None if the queue does not exist."""
        found = self._state.queues.find(queue)
        return None if found is None else activity_of(found)

    def oldest_ready_ms(self, queue: str, wall_ms: int) -> int:
        """Returns how long a queue's oldest ready task has been ready, or 0 if there is none."""
        found = self._state.queues.find(queue)
        return 0 if found is None else oldest_ready_ms(self._state, found, wall_ms)

    @property
    def sequence(self) -> int:
        """A counter that increases with each task that becomes ready or scheduled."""
        return self._state.sequence

    def note_claim(self, worker_id: bytes, queues: list[str]) -> None:
        """Records which queues a worker polls. The leader uses this to answer queries."""
        workers = self._state.workers
        worker = workers.find(worker_id)
        if worker is not None:
            workers.serving.note(worker_id, [] if worker.stopping else queues)

    def refuses_claims_of(self, worker_id: bytes) -> bool:
        """Returns whether an operator has stopped the worker."""
        worker = self._state.workers.find(worker_id)
        return worker is not None and worker.stopping

    def recall_worker(self, worker_id: bytes) -> Iterable[Any]:
        """Returns the commands that restore a worker that was declared dead, if any are known.

        The leader proposes these commands. They are returned only once.
        """
        return self._state.workers.lapsed.pop(worker_id, None) or ()

    def is_valid(self, token: int) -> bool:
        """Returns whether a token belongs to a current lease."""
        return token in self._state.leases.by_token

    def next_dead_drop_ms(self) -> int:
        """Returns when the retention of the oldest dead letter ends, on the clock of `age_ms`.

        If there are no dead letters, the result is in the far future.
        """
        state = self._state
        return state.indices[keys.DEAD].next() + state.settings.dead_retention_ms

    def overdue_leases(self, until_ms: int) -> int:
        """Counts the leases that are still held, but were due before cluster time `until_ms`."""
        return sum(lease.deadline < until_ms for lease in self._state.leases.by_token.values())

    def knows(self, task_id: bytes) -> bool:
        """Returns whether a task with this id exists or was removed recently."""
        return self._state.tasks.knows(task_id)

    def is_final(self, task_id: bytes) -> bool | None:
        """Returns whether a task has ended, or None if the task is unknown."""
        task = self._state.tasks.load(task_id)
        return None if task is None else task.state >= COMPLETED  # The final states come last.

    def queue_of(self, task_id: bytes) -> str | None:
        """Returns the queue of a task, or None if the task is unknown. The queue never changes."""
        task = self._state.tasks.load(task_id)
        return None if task is None else task.queue

    def next_due(self) -> tuple[int, int]:
        """Returns when the next `Advance` command is due, as (cluster time, wall time)."""
        return next_due(self._state)

    def next_retention(self) -> tuple[int, bool]:
        """Returns when the next `Retain` command is due, as (time, is due now).

        The command deletes old tasks. The time is on the clock of `age_ms`. The flag is true if
        there is work regardless of the time, for example because a size limit is exceeded.
        """
        return next_retention(self._state)

    def age_ms(self, elapsed_ms: int, wall_ms: int) -> int:
        """Converts a moment to the clock that retention uses. See `State.age_time`."""
        return self._state.age_time(elapsed_ms, wall_ms)

    def claim_size_max(self, count: int) -> int:
        """Returns an upper bound on the size in bytes of `count` claimed tasks."""
        counters = self._state.counters
        return min(counters.waiting_size, count * counters.waiting_size_max)

    @property
    def elapsed_ms(self) -> int:
        """Cluster time of the last entry."""
        return self._state.elapsed

    @property
    def wall_ms(self) -> int:
        """Wall time of the last entry."""
        return self._state.wall

    @property
    def wall_moved(self) -> tuple[int, int] | None:
        """The last jump of the wall clock as (time after the jump, size in ms), or None."""
        return self._state.wall_moved

    @property
    def level(self) -> int:
        """The cluster's feature level."""
        return self._state.level

    def runs(self, level: int) -> bool:
        """Returns whether the cluster has reached a feature level."""
        return self._state.runs(level)

    @property
    def settings(self) -> Settings:
        """The replicated limits."""
        return self._state.settings

    def check(self) -> None:
        """Asserts that every task is accounted for (P2 in `docs/reference/promises.md`)."""
        self._state.counters.check()
