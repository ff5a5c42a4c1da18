"""Stores leases, which record the worker that runs a task and the deadline of the run.

A *claim* is one numbered request of a worker for tasks. It creates a lease with a unique token for
each task. Heartbeats extend a lease. A lease ends only through a log entry, never just because time
has passed.

The leases of a claim share one record. The record is kept while the claim has leases, or while the
worker may still resend the claim. Most claims end before the next flush to disk, so writing the
record is deferred (see `late_writes.py`). All leases are also in memory.
"""

from collections.abc import Callable, Mapping
from heapq import nsmallest
from typing import Any

from taskq.limits import DEAD_WORKER_INTERVALS, HEARTBEAT_INTERVAL_MS_DEFAULT
from taskq.machine.records import keys
from taskq.machine.records.due import DeadlineHeap
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.sorted_keys import SortedKeys
from taskq.machine.records.view import pairs_of
from taskq.machine.store.late_writes import LateWrites
from taskq.machine.store.task import LEASED, RUNNING, Task

# The number of claim records that one scan reads. A record with a thousand leases has 20 KiB.
_SCAN_COUNT = 500
# The maximum number of deferred claim records. Writing this many takes a few milliseconds.
HELD_BACK_COUNT_MAX = 2_048


class Worker:
    """A worker and its claims. `live/worker.py` manages its life cycle."""

    __slots__ = (
        "claim_floor",
        "claims",
        "concurrency",
        "cpu_permille",
        "deploy_error",
        "holding",
        "id",
        "interval_ms",
        "is_script",
        "leased",
        "leaving",
        "memory_size",
        "name",
        "node_id",
        "registered_wall",
        "release",
        "retired",
        "seen_ms",
        "shutdown_ms",
        "stopping",
    )

    def __init__(self, worker_id: bytes, elapsed: int, wall: int) -> None:
        self.id = worker_id
        self.name = ""
        self.release = ""  # the release of its app, from feature level 4 on
        self.concurrency = 1
        self.interval_ms = HEARTBEAT_INTERVAL_MS_DEFAULT
        self.seen_ms = elapsed  # the cluster time of its last contact
        self.claim_floor = 1  # it has received the replies to all claims with a lower number
        self.cpu_permille = 0
        self.memory_size = 0
        self.registered_wall = wall
        self.leaving = False  # it has deregistered, and its remaining tasks are being released
        self.stopping = False  # an operator has asked it to finish
        self.is_script = False  # it claims through REST, and sends no heartbeats
        # Only workers of `taskq up` set the next three, from feature level 6 on.
        self.node_id = ""  # the node on its machine; empty if one machine runs all nodes
        self.retired = False  # it is being replaced, and only finishes its tasks
        self.deploy_error = ""  # why its replacement did not start; empty if none has failed
        # How long it waits for its tasks when it is stopped, if it has reported that (level 7).
        self.shutdown_ms: int | None = None
        self.claims: dict[int, Claim] = {}  # the claims that it may resend, by number
        self.holding: dict[int, Claim] = {}  # the claims that still have leases, by number
        self.leased = 0  # the total number of its leases

    @property
    def registered(self) -> bool:
        """Whether the worker has registered with any value that differs from the defaults."""
        defaults = ("", 1, HEARTBEAT_INTERVAL_MS_DEFAULT)
        return (self.name, self.concurrency, self.interval_ms) != defaults

    @property
    def deadline(self) -> int:
        """The cluster time at which the worker is declared dead, or 0 if it is leaving."""
        if self.leaving:
            return 0
        return self.seen_ms + DEAD_WORKER_INTERVALS * self.interval_ms

    def hold(self, claim: Claim) -> None:
        """Adds a claim and its leases to the worker."""
        if claim.number >= self.claim_floor:
            self.claims[claim.number] = claim
        if claim.leases:
            self.holding[claim.number] = claim
            self.leased += len(claim.leases)

    def encode(self) -> bytes:
        """Returns the worker's stored record."""
        fields = self.name, self.concurrency, self.interval_ms, self.seen_ms, self.claim_floor
        usage = self.cpu_permille, self.memory_size
        # Newer fields are stored only when set, so that lower feature levels keep their format.
        newer: list[object]
        if self.node_id or self.retired or self.deploy_error or self.shutdown_ms is not None:
            deploy = self.node_id, self.retired, self.deploy_error
            newer = [self.stopping, self.is_script, self.release, *deploy]
            if self.shutdown_ms is not None:
                newer.append(self.shutdown_ms)
        elif self.release:
            newer = [self.stopping, self.is_script, self.release]
        elif self.stopping or self.is_script:
            newer = [self.stopping, self.is_script]
        else:
            newer = []
        return pack(*fields, *usage, self.registered_wall, self.leaving, *newer)

    def decode(self, record: bytes) -> Worker:
        """Sets the worker's attributes from a record, and returns the worker."""
        fields = unpack(record)
        self.name, self.concurrency, self.interval_ms, self.seen_ms = fields[:4]
        self.claim_floor, self.cpu_permille, self.memory_size = fields[4:7]
        self.registered_wall, self.leaving = fields[7:9]
        # The remaining fields are optional.
        self.stopping, self.is_script = fields[9:11] or (False, False)
        self.release = fields[11] if len(fields) > 11 else ""
        if len(fields) > 12:
            self.node_id = fields[12]
            self.retired = fields[13]
            self.deploy_error = fields[14]
        self.shutdown_ms = fields[15] if len(fields) > 15 else None
        return self


class Claim:
    """The leases that one request of a worker has obtained."""

    __slots__ = (
        "_earliest",
        "first_token",
        "is_changed",
        "leases",
        "number",
        "plain",
        "started_ms",
        "started_wall",
        "stored",
        "worker",
    )

    def __init__(self, worker: Worker, number: int, started_wall: int, started_ms: int) -> None:
        self.worker = worker
        self.number = number
        self.started_wall = started_wall
        self.started_ms = started_ms
        self.leases: dict[int, Lease] = {}  # the leases that have not ended, by token
        # A claim is plain if all its leases have the default terms, which `encode` describes.
        self.plain = True
        self.stored = False  # whether the claim's record exists
        self.first_token = 0  # identifies the claim; the token ranges of claims never overlap
        self.is_changed = False  # whether the record needs to be written
        self._earliest = 0  # a lower bound on the deadlines of the leases

    @property
    def deadline(self) -> int:
        """The earliest deadline of the claim's leases."""
        return self.first_due().deadline

    @property
    def is_over(self) -> bool:
        """Whether the claim has no leases and will not be resent, and so needs no record."""
        return not self.leases and self.number < self.worker.claim_floor

    def first_due(self) -> Lease:
        """Returns the lease with the earliest deadline. The lowest token wins a tie."""
        first: Lease | None = None
        for lease in self.leases.values():
            # Stop early if all deadlines are equal, or if this deadline is at the lower bound.
            if self.plain or lease.deadline == self._earliest:
                return lease
            if first is None or lease.deadline < first.deadline:
                first = lease
        assert first is not None, "a claim without leases"
        self._earliest = first.deadline
        return first

    @property
    def key(self) -> bytes:
        """The key of the claim's record."""
        return keys.claim_key(self.worker.id, self.number)

    def encode(self) -> bytes:
        """Returns the claim's stored record.

        Most leases have the default `Lease.terms`: the same duration as the first lease, their
        original deadline, no timeout and no cancellation request. Only other terms are stored.
        """
        leases = self.leases
        lease_ms = next(iter(leases.values())).lease_ms if leases else 0
        ids = b"".join([lease.task_id for lease in leases.values()])
        exceptions = []
        if not self.plain:
            default_terms = (lease_ms, self.started_ms + lease_ms, 0, False)
            for token, lease in leases.items():
                terms = lease.terms
                if terms != default_terms:
                    exceptions.append((token, *terms))
        return pack(self.started_wall, self.started_ms, lease_ms, list(leases), ids, exceptions)

    @classmethod
    def decode(cls, worker: Worker, number: int, record: bytes) -> Claim:
        """Decodes a claim and its leases from a record."""
        started_wall, started_ms, lease_ms, tokens, ids, exceptions = unpack(record)
        claim = cls(worker, number, started_wall, started_ms)
        claim.stored = True
        claim.plain = not exceptions
        terms_by_token = {token: terms for token, *terms in exceptions}
        default_terms = (lease_ms, started_ms + lease_ms, 0, False)
        for position, token in enumerate(tokens):
            task_id = ids[position * ID_SIZE : (position + 1) * ID_SIZE]
            claim.leases[token] = Lease(
                claim, token, task_id, *terms_by_token.get(token, default_terms)
            )
        return claim


class Lease:
    """A worker's right to run one task until a deadline. All times are in cluster time."""

    __slots__ = (
        "cancel_requested",
        "claim",
        "deadline",
        "key",
        "lease_ms",
        "run_deadline",
        "task",
        "task_id",
        "token",
    )

    def __init__(
        self,
        claim: Claim,
        token: int,
        task_id: bytes,
        lease_ms: int,
        deadline: int,
        run_deadline: int,
        cancel_requested: bool = False,
    ) -> None:
        self.claim = claim
        self.token = token
        # The token as a Python object. Compiled code would box an `int` for each dictionary access.
        self.key: Any = token
        self.task_id = task_id
        self.lease_ms = lease_ms  # the duration for which a heartbeat renews the lease
        self.deadline = deadline
        self.run_deadline = run_deadline  # when the run times out, or 0 if it has no timeout
        self.cancel_requested = cancel_requested
        # The task object that all callers share. After a restart, `Leases.task_of` loads it lazily.
        self.task: Task | None = None

    @property
    def worker_id(self) -> bytes:
        """The id of the worker that holds the lease."""
        return self.claim.worker.id

    @property
    def terms(self) -> tuple[int, int, int, bool]:
        """The stored fields that can differ between the leases of a claim."""
        return self.lease_ms, self.deadline, self.run_deadline, self.cancel_requested


def _begin_run(task: Task, lease: Lease) -> None:
    """Copies a lease's data into its task, when the task is claimed or loaded after a restart."""
    claim = lease.claim
    task.hold_ttl(claim.started_ms)
    task.token = lease.token
    task.worker = claim.worker.id
    task.outcome = RUNNING
    task.attempt += 1
    task.started_wall = claim.started_wall
    task.started_ms = claim.started_ms
    task.cancel_requested = lease.cancel_requested
    lease.task = task


class Leases:
    """Holds all leases, indexed by token, by task id and by deadline."""

    __slots__ = (
        "_changed",
        "_deadlines",
        "_holding",
        "_order",
        "_read_task",
        "_writes",
        "by_task",
        "by_token",
    )

    def __init__(
        self,
        writes: LateWrites,
        workers: Mapping[bytes, Worker],
        read_task: Callable[[bytes], Task | None],
    ) -> None:
        """Loads all leases. `read_task` reads a task as it was stored before it was claimed."""
        self._writes = writes
        self._read_task = read_task
        self.by_token: dict[int, Lease] = {}
        self.by_task: dict[bytes, Lease] = {}
        self._order = SortedKeys()  # the sorted keys of `by_task`
        self._changed: dict[Claim, None] = {}  # an ordered set of the claims to write
        self._holding: dict[int, Claim] = {}  # claims with leases, by their `first_token`
        for key, record in pairs_of(writes.view, keys.CLAIM, None, _SCAN_COUNT):
            worker = workers.get(key[1 : 1 + ID_SIZE])
            assert worker is not None, "a claim of an unknown worker"
            number = keys.from_u64(key[1 + ID_SIZE :])
            claim = Claim.decode(worker, number, record)
            for token, lease in claim.leases.items():
                self.by_token[token] = lease
                self.by_task[lease.task_id] = lease
            self._hold(claim)
        self._deadlines = DeadlineHeap(self._holding)

    def _hold(self, claim: Claim) -> None:
        """Adds a claim to the in-memory indexes and to its worker."""
        if self._order.is_kept:  # the sorted ids are maintained only while listings use them
            for lease in claim.leases.values():
                self._order.add(lease.task_id)
        if claim.leases:
            claim.first_token = next(iter(claim.leases))
            self._holding[claim.first_token] = claim
        claim.worker.hold(claim)

    def begin(self, lease: Lease, task: Task) -> None:
        """Starts a run under a new lease. Call `add` after the last lease of the claim."""
        lease.claim.leases[lease.key] = lease
        self.by_token[lease.key] = lease
        self.by_task[task.id] = lease
        _begin_run(task, lease)

    def add(self, claim: Claim) -> None:
        """Registers a new claim, which must have at least one lease."""
        self._hold(claim)
        self._touch(claim)
        deadline = claim.deadline
        self._deadlines.push(claim.first_token, deadline)
        # The record may never be written, so add the deadline to the checksum that nodes compare.
        self._writes.compare(keys.u64(deadline))

    def remove(self, lease: Lease) -> None:
        """Removes a lease whose run has ended."""
        claim = lease.claim
        del self.by_token[lease.key]
        del self.by_task[lease.task_id]
        del claim.leases[lease.key]
        claim.worker.leased -= 1
        if not claim.leases:
            del claim.worker.holding[claim.number]
            del self._holding[claim.first_token]
        self._touch(claim)

    def extend(self, lease: Lease, deadline: int) -> None:
        """Postpones a lease's deadline, at most until the run's timeout.

        A lease is never shortened, so a heartbeat cannot undo a longer explicit extension.
        """
        if lease.run_deadline:
            deadline = min(deadline, lease.run_deadline)
        if deadline > lease.deadline:
            lease.deadline = deadline
            self._change(lease.claim)
            self._writes.compare(keys.u64(deadline))

    def request_cancel(self, task: Task) -> None:
        """Stores a running task's `cancel_requested` flag in its lease."""
        lease = self.by_token[task.token]
        lease.cancel_requested = task.cancel_requested
        self._change(lease.claim)
        self._writes.compare(task.id)

    def _change(self, claim: Claim) -> None:
        """Records that one of a claim's leases was modified."""
        claim.plain = False
        self._touch(claim)

    def confirmed(self, claim: Claim) -> None:
        """Handles a claim that will not be resent. If it has no leases, its record is deleted."""
        if not claim.leases:
            self._touch(claim)

    def _touch(self, claim: Claim) -> None:
        """Marks a claim for `write_out`, unless the claim ended before it was ever stored."""
        # At feature level 1 (`are_compared`), nodes compare all writes, so every claim is marked.
        if not claim.stored and claim.is_over and not self._writes.are_compared:
            self._changed.pop(claim, None)
        elif not claim.is_changed:
            claim.is_changed = True
            self._changed[claim] = None

    def drop(self, claim: Claim) -> None:
        """Deletes a claim without leases, because its worker is being removed."""
        self._changed.pop(claim, None)
        if claim.stored:
            self._writes.delete(claim.key)

    def save(self) -> None:
        """Writes the changed claims at the end of a log entry, unless that can be deferred."""
        if not self._writes.may_wait or len(self._changed) > HELD_BACK_COUNT_MAX:
            self.write_out()

    def write_out(self) -> None:
        """Writes the records of claims that changed."""
        for claim in self._changed:
            claim.is_changed = False
            if claim.is_over:
                if claim.stored:
                    self._writes.delete(claim.key)
            elif claim.stored:
                self._writes.put(claim.key, claim.encode())
            else:
                self._writes.create(claim.key, claim.encode())
                claim.stored = True
        self._changed.clear()

    def valid(self, task_id: bytes, token: int) -> Lease | None:
        """Returns the task's lease if it has this token, and otherwise None."""
        lease = self.by_token.get(token)
        if lease is None or lease.task_id != task_id:
            return None
        return lease

    def task_of(self, lease: Lease) -> Task:
        """Returns the task of a lease. Every call returns the same object."""
        task = lease.task
        if task is None:
            task = self._read_task(lease.task_id)
            assert task is not None, "a lease without a task"
            # A claim does not rewrite the task's record, so apply the claim's changes again.
            task.state = LEASED
            _begin_run(task, lease)
        return task

    def task_ids(self) -> SortedKeys:
        """Returns the sorted ids of running tasks, possibly with some that have just ended."""
        self._order.update(self.by_task)
        return self._order

    def oldest(self, worker: Worker, count: int) -> list[Lease]:
        """Returns up to `count` leases of a worker, oldest first."""
        tokens = [token for claim in worker.holding.values() for token in claim.leases]
        return [self.by_token[token] for token in nsmallest(count, tokens)]

    def next_deadline(self) -> int:
        """Returns the earliest deadline of any lease, or `NEVER`."""
        return self._deadlines.next()

    def take_due(self, until: int) -> Lease | None:
        """Returns the most overdue lease at the time `until`, if any, without removing it."""
        claim = self._deadlines.first(until)
        return None if claim is None else claim.first_due()
