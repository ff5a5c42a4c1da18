"""Tracks the cluster's workers, and handles their registrations and heartbeats.

A worker becomes known when it registers, claims tasks or sends a heartbeat. Each of these, and each
lease extension, counts as a contact. After two heartbeat intervals without contact, the worker is
declared dead. Dead and deregistered workers are forgotten, and their tasks return to their queues.

- A *stopping* worker was asked by an operator to finish. Its claims are refused.
- A *leaving* worker has deregistered, and its tasks are still being released.
- A *script* is a worker that claims tasks through REST and sends no heartbeats. From feature
  level 3 on, it counts as alive while it holds a lease. At lower levels, it is declared dead after
  two hours without contact.

A worker that was declared dead may come back without registering again. The leader then restores
the worker's registration from `Workers.lapsed`.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from taskq import levels
from taskq.commands import Heartbeat, RegisterWorker, ReportDeploy
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import (
    DEAD_WORKER_INTERVALS,
    GATEWAY_WORKER_MARK,
    HEARTBEAT_INTERVAL_MS_DEFAULT,
    SCRIPT_INTERVAL_MS,
    SCRIPT_NAME_PREFIX,
    WORKER_COUNT_MAX,
)
from taskq.machine.live import former_workers
from taskq.machine.records import keys
from taskq.machine.records.due import DeadlineHeap
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.view import View
from taskq.machine.store.leases import Worker
from taskq.machine.store.task import shown
from taskq.messages.actions import ReportShutdownTimeout, Stopping, StopWorker
from taskq.results import Done, HeartbeatReply, Registered

if TYPE_CHECKING:
    from taskq.machine.live.scope import KeyScope
    from taskq.machine.live.state import State


# The maximum number of entries in `Workers.lapsed`. Each takes about 300 bytes. A limit is needed
# because most dead workers never come back.
LAPSED_COUNT_MAX = 10_000

# The maximum number of (worker, queue) pairs in `Serving`, at about 200 bytes each.
# Beyond that, the workers that were recorded first are dropped.
PAIR_COUNT_MAX = 100_000

# How long a worker should wait after a TOO_MANY_WORKERS refusal.
_RETRY_AFTER_MS = 1_000


class Workers:
    """Holds all known workers in memory.

    `lapsed` and `serving` are not replicated, and are lost at a restart. Command handlers must
    never depend on them.
    """

    __slots__ = ("_changed", "_deadlines", "_ids", "_view", "by_id", "lapsed", "serving")

    def __init__(self, view: View) -> None:
        self._view = view
        self.by_id: dict[bytes, Worker] = {}
        for key, record in view.scan(keys.WORKER, None, WORKER_COUNT_MAX):
            # The id follows the one-byte key prefix.
            worker_id = key[1:]
            self.by_id[worker_id] = Worker(worker_id, elapsed=0, wall=0).decode(record)
        self._ids = list(self.by_id)  # sorted
        # For each dead worker, the commands that would restore its registration.
        self.lapsed: dict[bytes, list[RegisterWorker | ReportShutdownTimeout | StopWorker]] = {}
        self.serving = Serving()
        self._changed: dict[bytes, Worker] = {}
        self._deadlines = DeadlineHeap(self.by_id)

    def __len__(self) -> int:
        return len(self.by_id)

    def find(self, worker_id: bytes) -> Worker | None:
        """Returns the worker with this id, or None."""
        return self.by_id.get(worker_id)

    def identify(self, worker_id: bytes, scope: KeyScope | None) -> tuple[str, str]:
        """Returns the (name, app release) of a current or former worker.

        Both are empty if the worker is unknown, or is outside the API key's `scope`.
        """
        if scope is not None and not scope.holds(worker_id):
            return "", ""
        worker = self.by_id.get(worker_id)
        if worker is None:
            return former_workers.recall(self._view, worker_id)
        return worker.name, worker.release

    def ids(self) -> list[bytes]:
        """Returns the sorted worker ids. Callers must not modify the list."""
        return self._ids

    def gateway_ids(self) -> list[bytes]:
        """Returns the ids of the gateways' internal workers, which are hidden from users."""
        # These ids share a prefix, so they are adjacent in the sorted list.
        last = GATEWAY_WORKER_MARK.ljust(ID_SIZE, b"\xff")
        ids = self._ids
        return ids[bisect_left(ids, GATEWAY_WORKER_MARK) : bisect_right(ids, last)]

    def contact(self, state: State, worker_id: bytes) -> Worker | Refusal:
        """Records a contact, and returns the worker. An unknown worker is added.

        The caller must call `changed`. May refuse with TOO_MANY_WORKERS.
        """
        worker = self.by_id.get(worker_id)
        if worker is None:
            if len(self.by_id) >= WORKER_COUNT_MAX:
                text = f"{WORKER_COUNT_MAX} workers are registered, which is the maximum"
                return refuse(ErrorCode.TOO_MANY_WORKERS, text, _RETRY_AFTER_MS)
            worker = Worker(worker_id, state.elapsed, state.wall)
            self.by_id[worker_id] = worker
            insort(self._ids, worker_id)
            self._deadlines.push(worker.id, worker.deadline)
        worker.seen_ms = state.elapsed
        return worker

    def touch(self, state: State, worker_id: bytes) -> None:
        """Records a contact if the worker is known."""
        worker = self.by_id.get(worker_id)
        if worker is not None and worker.seen_ms != state.elapsed:
            worker.seen_ms = state.elapsed
            self.changed(worker)

    def changed(self, worker: Worker) -> None:
        """Marks a worker to be written at the end of the current log entry."""
        self._changed[worker.id] = worker

    def save(self) -> None:
        """Writes the records of workers that changed."""
        for worker_id, worker in self._changed.items():
            self._view.put(keys.WORKER + worker_id, worker.encode())
        self._changed.clear()

    def sooner(self, worker: Worker) -> None:
        """Updates the deadline heap after a worker's deadline may have become earlier."""
        self._deadlines.push(worker.id, worker.deadline)

    def forget_claims(self, state: State, worker: Worker, below: int) -> None:
        """Forgets the claims numbered less than `below`, whose replies the worker has received."""
        if below <= worker.claim_floor:
            return
        worker.claim_floor = below
        for number in sorted(n for n in worker.claims if n < below):
            state.leases.confirmed(worker.claims.pop(number))

    def remove(self, state: State, worker: Worker) -> None:
        """Forgets a worker that holds no leases."""
        assert not worker.leased, worker.leased
        for number in sorted(worker.claims):
            state.leases.drop(worker.claims[number])
        del self.by_id[worker.id]
        del self._ids[bisect_left(self._ids, worker.id)]
        self.serving.forget(worker.id)
        self._changed.pop(worker.id, None)
        self._view.delete(keys.WORKER + worker.id)
        if worker.name and state.runs(levels.FORMER_WORKERS):
            former_workers.remember(self._view, worker)

    def expire(self, state: State, worker: Worker) -> None:
        """Forgets a dead or leaving worker.

        A dead worker may come back, so its registration and any request to stop are kept in
        `lapsed`.
        """
        if (worker.registered or worker.stopping) and not worker.leaving:
            if len(self.lapsed) >= LAPSED_COUNT_MAX:
                oldest_id = next(iter(self.lapsed))
                del self.lapsed[oldest_id]
            # `register_worker` recognizes a script by this special interval.
            interval_ms = SCRIPT_INTERVAL_MS if worker.is_script else worker.interval_ms
            self.lapsed[worker.id] = [
                RegisterWorker(worker.id, worker.name, worker.concurrency, interval_ms)
            ]
            if worker.shutdown_ms is not None:
                self.lapsed[worker.id].append(ReportShutdownTimeout(worker.id, worker.shutdown_ms))
            if worker.stopping:
                self.lapsed[worker.id].append(StopWorker(worker.id))
        self.remove(state, worker)

    def next_deadline(self) -> int:
        """Returns the earliest time at which a worker may be declared dead, or `NEVER`."""
        return self._deadlines.next()

    def first_dead(self, until: int) -> Worker | None:
        """Returns the most overdue worker at the time `until`, if any, without removing it."""
        return self._deadlines.first(until)


class Serving:
    """Records which queues each worker serves, according to its latest claim.

    Long-polling claims create no log entry while they wait, so only the leader has this
    information. After a restart or an election, it is rebuilt as new claims arrive.
    """

    __slots__ = ("_pair_count", "_queues", "_workers")

    def __init__(self) -> None:
        self._queues: dict[bytes, list[str]] = {}  # the queues of each worker
        self._workers: dict[str, dict[bytes, None]] = {}  # the ordered set of each queue's workers
        self._pair_count = 0

    def __len__(self) -> int:
        """Returns the number of workers whose queues are known."""
        return len(self._queues)

    def note(self, worker_id: bytes, queues: list[str]) -> None:
        """Records the queues that a worker claims from."""
        if self._queues.get(worker_id) == queues:
            return
        self.forget(worker_id)
        self._queues[worker_id] = queues
        self._pair_count += len(queues)
        for queue in queues:
            self._workers.setdefault(queue, {})[worker_id] = None
        while self._pair_count > PAIR_COUNT_MAX:
            self.forget(next(iter(self._queues)))

    def forget(self, worker_id: bytes) -> None:
        """Removes a worker from all its queues."""
        queues = self._queues.pop(worker_id, [])
        self._pair_count -= len(queues)
        for queue in set(queues):
            workers = self._workers[queue]
            del workers[worker_id]
            if not workers:
                del self._workers[queue]

    def queues_of(self, worker_id: bytes) -> Sequence[str]:
        """Returns a worker's queues in its order of preference. Empty if they are unknown."""
        return self._queues.get(worker_id, ())

    def workers_of(self, queue: str) -> Collection[bytes]:
        """Returns the ids of the workers that serve a queue."""
        return self._workers.get(queue, ())


def register_worker(state: State, command: RegisterWorker) -> Registered | Refusal:
    """Registers a worker, or updates its registration."""
    worker = state.workers.contact(state, command.worker_id)
    if isinstance(worker, Refusal):
        return worker
    worker.name = command.name
    if not worker.release:
        # A worker that returns after it was declared dead does not report its release again.
        _, worker.release = former_workers.recall(state.view, worker.id)
    worker.concurrency = command.concurrency
    worker.interval_ms = command.heartbeat_interval_ms
    # A script identifies itself by a special heartbeat interval and a name prefix.
    worker.is_script = (
        state.runs(levels.SCRIPT_WORKERS)
        and worker.interval_ms == SCRIPT_INTERVAL_MS
        and worker.name.startswith(SCRIPT_NAME_PREFIX)
    )
    if worker.is_script:
        # The special interval is one hour, which would keep an idle script listed for too long.
        worker.interval_ms = HEARTBEAT_INTERVAL_MS_DEFAULT
    state.workers.lapsed.pop(worker.id, None)
    state.workers.sooner(worker)
    state.workers.changed(worker)
    dead_after_ms = DEAD_WORKER_INTERVALS * worker.interval_ms
    return Registered(state.settings.lease_ms, worker.interval_ms, dead_after_ms)


def note_release(state: State, worker_id: bytes, release: str) -> None:
    """Records which release of its app a worker runs."""
    worker = state.workers.find(worker_id)
    if worker is not None and state.runs(levels.FORMER_WORKERS):
        worker.release = release
        state.workers.changed(worker)


def report_deploy(state: State, command: ReportDeploy) -> Done:
    """Records the machine of a worker of `taskq up`, its retirement, and a failed deploy."""
    worker = state.workers.find(command.worker_id)
    if worker is not None:
        worker.node_id = command.node_id
        worker.retired = command.retired
        worker.deploy_error = command.deploy_error
        state.workers.changed(worker)
    return Done()


def report_shutdown_timeout(state: State, command: ReportShutdownTimeout) -> Done:
    """Records how long a worker waits for its running tasks when it is stopped."""
    worker = state.workers.find(command.worker_id)
    if worker is not None:
        worker.shutdown_ms = command.timeout_ms
        state.workers.changed(worker)
    return Done()


def heartbeat(state: State, command: Heartbeat) -> HeartbeatReply | Refusal:
    """Renews the leases that a worker lists, each for its original duration.

    The reply lists the tokens that are invalid, and the tokens whose tasks should be cancelled.
    """
    workers = state.workers
    leases = state.leases
    worker = workers.contact(state, command.worker_id)
    if isinstance(worker, Refusal):
        return worker
    workers.forget_claims(state, worker, command.lowest_unanswered)
    worker.cpu_permille = command.cpu_permille
    worker.memory_size = command.memory_size
    workers.changed(worker)
    invalid = []
    cancel = []
    # `dict.fromkeys` removes duplicates, and keeps the order.
    for token in dict.fromkeys(command.tokens):
        lease = leases.by_token.get(token)
        if lease is None or lease.worker_id != worker.id or worker.leaving:
            invalid.append(token)
            continue
        leases.extend(lease, state.elapsed + lease.lease_ms)
        if lease.cancel_requested:
            cancel.append(token)
    return HeartbeatReply(invalid, cancel, worker.stopping)


def stop_worker(state: State, command: StopWorker) -> Stopping | Refusal:
    """Marks a worker as stopping, so that it gets no more tasks. May refuse with NOT_FOUND."""
    worker = state.workers.find(command.worker_id)
    # A gateway's internal worker must not be stopped, because nothing would restart it. Such
    # workers are hidden from users, so they are reported as not found.
    if worker is None or worker.id.startswith(GATEWAY_WORKER_MARK):
        return _no_worker(command.worker_id)
    worker.stopping = True
    state.workers.changed(worker)
    # The worker no longer serves any queue.
    state.workers.serving.note(worker.id, [])
    return Stopping(worker.leased)


def by_own_worker(_state: State, command: StopWorker, scope: KeyScope) -> Refusal | None:
    """Checks that an API key may stop a worker. Other keys' workers are reported as not found."""
    return None if scope.holds(command.worker_id) else _no_worker(command.worker_id)


def _no_worker(worker_id: bytes) -> Refusal:
    return refuse(ErrorCode.NOT_FOUND, f"there is no worker {shown(worker_id)}")
