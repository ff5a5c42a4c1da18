"""Workers: who they are, when they were last in contact, what their claims returned.

    (unknown) --register, claim, heartbeat--> known --deregister--> leaving --released--> gone
                                                    --two intervals without contact--> dead

A known worker may be *stopping*: an operator has asked it to finish, and its claims are refused.

A *script* claims through REST and sends no heartbeats. From feature level 3 on it is alive while it
holds a lease, and is forgotten like any worker after that. Before, it stays for two hours.

Any claim, heartbeat or extension is a contact. Dead or deregistered workers are forgotten; what
they held goes back. A claim or heartbeat of a dead worker makes it known again, without what it had
registered: that is remembered beside the state (`lapsed`), for the leader to register it anew.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from taskq import levels
from taskq.commands import Heartbeat, RegisterWorker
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
from taskq.machine.records.view import View
from taskq.machine.store.leases import Worker
from taskq.machine.store.task import shown
from taskq.messages.actions import Stopping, StopWorker
from taskq.results import HeartbeatReply, Registered

if TYPE_CHECKING:
    from taskq.machine.live.scope import KeyScope
    from taskq.machine.live.state import State


# Registrations of dead workers that are remembered, some 300 bytes each. Most never come back.
LAPSED_COUNT_MAX = 10_000

# Pairs of a worker and a queue that are remembered, some 200 bytes each. Beyond them the workers
# that were noted first are forgotten.
PAIR_COUNT_MAX = 100_000


class Workers:
    """All workers, in memory; a heap by deadline whose entries may be too early.

    `lapsed`: the commands that make a dead worker what it was; `serving`: which queues the others
    serve. Neither is part of the state: a restart forgets them, and `apply` never depends on them.
    """

    __slots__ = ("_changed", "_deadlines", "_ids", "_view", "by_id", "lapsed", "serving")

    def __init__(self, view: View) -> None:
        self._view = view
        self.by_id: dict[bytes, Worker] = {}
        for key, record in view.scan(keys.WORKER, None, WORKER_COUNT_MAX):
            self.by_id[key[1:]] = Worker(key[1:], 0, 0).decode(record)
        self._ids = list(self.by_id)  # sorted
        self.lapsed: dict[bytes, list[RegisterWorker | StopWorker]] = {}
        self.serving = Serving()
        self._changed: dict[bytes, Worker] = {}
        self._deadlines = DeadlineHeap(self.by_id)

    def __len__(self) -> int:
        return len(self.by_id)

    def find(self, worker_id: bytes) -> Worker | None:
        """The worker, or None."""
        return self.by_id.get(worker_id)

    def identify(self, worker_id: bytes, scope: KeyScope | None) -> tuple[str, str]:
        """The name and release of a worker, also of one that has gone. Both are empty if the asker
        may not know of it."""
        if scope is not None and not scope.holds(worker_id):
            return "", ""
        worker = self.by_id.get(worker_id)
        if worker is None:
            return former_workers.recall(self._view, worker_id)
        return worker.name, worker.release

    def ids(self) -> list[bytes]:
        """All ids, sorted. Not to be changed."""
        return self._ids

    def gateway_ids(self) -> list[bytes]:
        """The ids of those that are parts of gateways. Users are told only of the others."""
        last = GATEWAY_WORKER_MARK.ljust(16, b"\xff")
        ids = self._ids
        return ids[bisect_left(ids, GATEWAY_WORKER_MARK) : bisect_right(ids, last)]

    def contact(self, state: State, worker_id: bytes) -> Worker | Refusal:
        """The worker, made known if it is not, seen now. The caller calls `changed`.

        Refused: TOO_MANY_WORKERS."""
        worker = self.by_id.get(worker_id)
        if worker is None:
            if len(self.by_id) >= WORKER_COUNT_MAX:
                text = f"{WORKER_COUNT_MAX} workers are registered, which is the maximum"
                return refuse(ErrorCode.TOO_MANY_WORKERS, text, 1_000)
            worker = self.by_id[worker_id] = Worker(worker_id, state.elapsed, state.wall)
            insort(self._ids, worker_id)
            self._deadlines.push(worker.id, worker.deadline)
        worker.seen_ms = state.elapsed
        return worker

    def touch(self, state: State, worker_id: bytes) -> None:
        """Notes that a known worker was in contact."""
        worker = self.by_id.get(worker_id)
        if worker is not None and worker.seen_ms != state.elapsed:
            worker.seen_ms = state.elapsed
            self.changed(worker)

    def changed(self, worker: Worker) -> None:
        """The record has to be written at the end of this entry."""
        self._changed[worker.id] = worker

    def save(self) -> None:
        """Writes the records of workers that changed."""
        for worker_id, worker in self._changed.items():
            self._view.put(keys.WORKER + worker_id, worker.encode())
        self._changed.clear()

    def sooner(self, worker: Worker) -> None:
        """The worker's deadline may have come nearer: a shorter interval, or it is leaving."""
        self._deadlines.push(worker.id, worker.deadline)

    def forget_claims(self, state: State, worker: Worker, below: int) -> None:
        """The worker has the answers to all claims below a number."""
        if below <= worker.claim_floor:
            return
        worker.claim_floor = below
        for number in sorted(n for n in worker.claims if n < below):
            state.leases.confirmed(worker.claims.pop(number))

    def remove(self, state: State, worker: Worker) -> None:
        """Forgets a worker that holds nothing any more."""
        assert not worker.leased, worker.leased
        for number in sorted(worker.claims):
            state.leases.drop(worker.claims[number])
        del self.by_id[worker.id], self._ids[bisect_left(self._ids, worker.id)]
        self.serving.forget(worker.id)
        self._changed.pop(worker.id, None)
        self._view.delete(keys.WORKER + worker.id)
        if worker.name and state.runs(levels.FORMER_WORKERS):
            former_workers.remember(self._view, worker)

    def expire(self, state: State, worker: Worker) -> None:
        """Forgets a worker that died, or has left, but for what a dead one had registered."""
        if (worker.registered or worker.stopping) and not worker.leaving:
            if len(self.lapsed) >= LAPSED_COUNT_MAX:
                del self.lapsed[next(iter(self.lapsed))]
            interval_ms = SCRIPT_INTERVAL_MS if worker.is_script else worker.interval_ms
            self.lapsed[worker.id] = [
                RegisterWorker(worker.id, worker.name, worker.concurrency, interval_ms)
            ]
            if worker.stopping:
                self.lapsed[worker.id].append(StopWorker(worker.id))
        self.remove(state, worker)

    def next_deadline(self) -> int:
        """When the next worker will count as dead, or NEVER."""
        return self._deadlines.next()

    def first_dead(self, until: int) -> Worker | None:
        """The worker that died first, if it did so not later than `until`. It stays known."""
        return self._deadlines.first(until)


class Serving:
    """Which queues each worker serves, as its last claim said.

    It is no part of the state, because claims that wait are in no log entry. The leader notes them.
    After a restart or a change of leader it begins with nothing, and hears of a worker with its
    next claim. `apply` never depends on it.
    """

    __slots__ = ("_pair_count", "_queues", "_workers")

    def __init__(self) -> None:
        self._queues: dict[bytes, list[str]] = {}
        self._workers: dict[str, dict[bytes, None]] = {}
        self._pair_count = 0

    def __len__(self) -> int:
        """How many workers have been heard."""
        return len(self._queues)

    def note(self, worker_id: bytes, queues: list[str]) -> None:
        """A worker claims from these queues. Mostly it did so before."""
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
        """The worker is gone."""
        queues = self._queues.pop(worker_id, [])
        self._pair_count -= len(queues)
        for queue in set(queues):
            workers = self._workers[queue]
            del workers[worker_id]
            if not workers:
                del self._workers[queue]

    def queues_of(self, worker_id: bytes) -> Sequence[str]:
        """The queues in the order in which the worker looks into them; none if it is not heard."""
        return self._queues.get(worker_id, ())

    def workers_of(self, queue: str) -> Collection[bytes]:
        """The workers that serve a queue."""
        return self._workers.get(queue, ())


def register_worker(state: State, command: RegisterWorker) -> Registered | Refusal:
    """Makes a worker known, or renews what is known of it."""
    worker = state.workers.contact(state, command.worker_id)
    if isinstance(worker, Refusal):
        return worker
    worker.name = command.name
    # A worker that was taken for dead does not declare its release again.
    worker.release = worker.release or former_workers.recall(state.view, worker.id)[1]
    worker.concurrency = command.concurrency
    worker.interval_ms = command.heartbeat_interval_ms
    worker.is_script = (
        state.runs(levels.SCRIPT_WORKERS)
        and worker.interval_ms == SCRIPT_INTERVAL_MS
        and worker.name.startswith(SCRIPT_NAME_PREFIX)
    )
    if worker.is_script:
        worker.interval_ms = HEARTBEAT_INTERVAL_MS_DEFAULT
    state.workers.lapsed.pop(worker.id, None)
    state.workers.sooner(worker)
    state.workers.changed(worker)
    dead_after_ms = DEAD_WORKER_INTERVALS * worker.interval_ms
    return Registered(state.settings.lease_ms, worker.interval_ms, dead_after_ms)


def note_release(state: State, worker_id: bytes, release: str) -> None:
    """A worker has declared which release of its app it runs."""
    worker = state.workers.find(worker_id)
    if worker is not None and state.runs(levels.FORMER_WORKERS):
        worker.release = release
        state.workers.changed(worker)


def heartbeat(state: State, command: Heartbeat) -> HeartbeatReply | Refusal:
    """Extends exactly the leases that the worker names, each by its own length."""
    workers, leases = state.workers, state.leases
    worker = workers.contact(state, command.worker_id)
    if isinstance(worker, Refusal):
        return worker
    workers.forget_claims(state, worker, command.lowest_unanswered)
    worker.cpu_permille, worker.memory_size = command.cpu_permille, command.memory_size
    workers.changed(worker)
    invalid, cancel = [], []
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
    """The worker gets no more tasks, and is told so. Refused: NOT_FOUND."""
    worker = state.workers.find(command.worker_id)
    # Lists leave out the parts of gateways, and nothing would start one again.
    if worker is None or worker.id.startswith(GATEWAY_WORKER_MARK):
        return _no_worker(command.worker_id)
    worker.stopping = True
    state.workers.changed(worker)
    state.workers.serving.note(worker.id, [])
    return Stopping(worker.leased)


def by_own_worker(_state: State, command: StopWorker, scope: KeyScope) -> Refusal | None:
    """The scope rule of `StopWorker`: a worker of others is answered as one that does not exist."""
    return None if scope.holds(command.worker_id) else _no_worker(command.worker_id)


def _no_worker(worker_id: bytes) -> Refusal:
    return refuse(ErrorCode.NOT_FOUND, f"there is no worker {shown(worker_id)}")
