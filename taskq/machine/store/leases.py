"""Leases: which worker runs a task until when, under which token.

    claim --> lease --heartbeat, extend--> longer --complete, fail, release, expiry, death--> gone

A lease ends only by an entry. The leases of one claim stand in one record, `c <worker> <number>`,
which stays while one of them is left, or while the claim may be repeated. All leases are in memory:
by token, by task and by claim. Claims are in a heap by deadline, whose entries may be too early (a
heartbeat does not touch it).

Most claims are over before the state is written next. So their records are held back, until the
view needs them (`late_writes.py`).
"""

from __future__ import annotations

from collections.abc import Mapping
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

# Records of claims read at once; one of a thousand leases has 20 KiB.
_SCAN_COUNT = 500
# If more claims than these have changed, their records are written: it takes a few milliseconds.
HELD_BACK_COUNT_MAX = 2_048


class Worker:
    """A worker, with the claims that it holds. `live/worker.py` has the rules of its life."""

    __slots__ = (
        *("id", "name", "concurrency", "interval_ms", "seen_ms", "claim_floor"),
        *("cpu_permille", "memory_size", "registered_wall", "leaving", "stopping"),
        *("claims", "holding", "leased", "is_script", "release"),
    )

    def __init__(self, worker_id: bytes, elapsed: int, wall: int) -> None:
        self.id = worker_id
        self.name = ""
        self.release = ""  # of its app, from feature level 4 on
        self.concurrency = 1
        self.interval_ms = HEARTBEAT_INTERVAL_MS_DEFAULT
        self.seen_ms = elapsed
        self.claim_floor = 1  # claims with a lower number are forgotten
        self.cpu_permille = 0
        self.memory_size = 0
        self.registered_wall = wall
        # It deregistered while it held more than one entry may release; `Advance` does the rest.
        self.leaving = False
        self.stopping = False
        self.is_script = False
        self.claims: dict[int, Claim] = {}  # by number, those that may be repeated
        self.holding: dict[int, Claim] = {}  # by number, those of which leases are left
        self.leased = 0  # the leases of all of them

    @property
    def registered(self) -> bool:
        """Whether it said anything of itself that a claim or heartbeat does not say."""
        unsaid = ("", 1, HEARTBEAT_INTERVAL_MS_DEFAULT)
        return (self.name, self.concurrency, self.interval_ms) != unsaid

    @property
    def deadline(self) -> int:
        """When the worker counts as dead, in cluster time; a leaving one is due at once."""
        if self.leaving:
            return 0
        return self.seen_ms + DEAD_WORKER_INTERVALS * self.interval_ms

    def hold(self, claim: Claim) -> None:
        """Takes in what a claim gave out."""
        if claim.number >= self.claim_floor:
            self.claims[claim.number] = claim
        if claim.leases:
            self.holding[claim.number] = claim
            self.leased += len(claim.leases)

    def encode(self) -> bytes:
        """The worker's record."""
        fields = self.name, self.concurrency, self.interval_ms, self.seen_ms, self.claim_floor
        usage = self.cpu_permille, self.memory_size
        # From feature level 3 on.
        newer: list[object] = [self.stopping, self.is_script, self.release]
        del newer[3 if self.release else 2 if self.stopping or self.is_script else 0 :]
        return pack(*fields, *usage, self.registered_wall, self.leaving, *newer)

    def decode(self, record: bytes) -> Worker:
        """Fills in the fields of a record."""
        fields = unpack(record)
        self.name, self.concurrency, self.interval_ms, self.seen_ms = fields[:4]
        self.claim_floor, self.cpu_permille, self.memory_size = fields[4:7]
        self.registered_wall, self.leaving = fields[7:9]
        self.stopping, self.is_script = fields[9:11] or (False, False)
        self.release = fields[11] if len(fields) > 11 else ""
        return self


class Claim:
    """What one claim gave out. `leases`: by token, as far as they are left; `stored`: the record is
    there; `plain`: all leases are as long as the first, without a timeout, and as they were."""

    __slots__ = (
        *("leases", "number", "plain", "started_ms", "started_wall", "stored", "worker"),
        *("first_token", "is_changed", "_earliest"),
    )

    def __init__(self, worker: Worker, number: int, started_wall: int, started_ms: int) -> None:
        self.worker = worker
        self.number = number
        self.started_wall = started_wall
        self.started_ms = started_ms
        self.leases: dict[int, Lease] = {}
        self.plain = True
        self.stored = False
        self.first_token = 0  # no other claim has a token between this and its last one
        self.is_changed = False  # since its record was written
        self._earliest = 0  # no lease ends before

    @property
    def deadline(self) -> int:
        """When its first lease ends."""
        return self.first_due().deadline

    @property
    def is_over(self) -> bool:
        """Whether it needs no record: no lease is left, and it will not be repeated."""
        return not self.leases and self.number < self.worker.claim_floor

    def first_due(self) -> Lease:
        """The lease that ends first; of several, the one with the lowest token."""
        first: Lease | None = None
        for lease in self.leases.values():
            if self.plain or lease.deadline == self._earliest:
                return lease
            if first is None or lease.deadline < first.deadline:
                first = lease
        assert first is not None, "a claim without leases"
        self._earliest = first.deadline
        return first

    @property
    def key(self) -> bytes:
        """Key of the record."""
        return keys.claim_key(self.worker.id, self.number)

    def encode(self) -> bytes:
        """The record: what leases have in common, tokens, ids, and leases that differ from that."""
        leases = self.leases
        lease_ms = next(iter(leases.values())).lease_ms if leases else 0
        ids = b"".join([lease.task_id for lease in leases.values()])
        others = []
        if not self.plain:
            usual = (lease_ms, self.started_ms + lease_ms, 0, False)
            terms = [(token, lease.terms) for token, lease in leases.items()]
            others = [(token, *own) for token, own in terms if own != usual]
        return pack(self.started_wall, self.started_ms, lease_ms, list(leases), ids, others)

    @classmethod
    def decode(cls, worker: Worker, number: int, record: bytes) -> Claim:
        """The claim of a record, with its leases."""
        started_wall, started_ms, lease_ms, tokens, ids, others = unpack(record)
        claim = cls(worker, number, started_wall, started_ms)
        claim.stored, claim.plain = True, not others
        own = {token: terms for token, *terms in others}
        usual = (lease_ms, started_ms + lease_ms, 0, False)
        for position, token in enumerate(tokens):
            task_id = ids[position * ID_SIZE : (position + 1) * ID_SIZE]
            claim.leases[token] = Lease(claim, token, task_id, *own.get(token, usual))
        return claim


class Lease:
    """One lease. Times in cluster time; `run_deadline` 0 means no timeout."""

    __slots__ = (
        *("claim", "token", "task_id", "lease_ms", "deadline", "run_deadline"),
        *("cancel_requested", "task", "key"),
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
        self.key: Any = token  # for dictionaries: compiled code would make an object at each use
        self.task_id = task_id
        self.lease_ms = lease_ms
        self.deadline = deadline
        self.run_deadline = run_deadline
        self.cancel_requested = cancel_requested
        # The task, once somebody has read it: the one that everybody changes (`task_of`).
        self.task: Task | None = None

    @property
    def worker_id(self) -> bytes:
        """The worker that holds it."""
        return self.claim.worker.id

    @property
    def terms(self) -> tuple[int, int, int, bool]:
        """What the record says of it."""
        return self.lease_ms, self.deadline, self.run_deadline, self.cancel_requested


def _begin_run(task: Task, lease: Lease) -> None:
    """What a lease changes in its task: when it is claimed, and after a restart."""
    claim = lease.claim
    task.hold_ttl(claim.started_ms)
    task.token, task.worker, task.outcome = lease.token, claim.worker.id, RUNNING
    task.attempt += 1
    task.started_wall, task.started_ms = claim.started_wall, claim.started_ms
    task.cancel_requested = lease.cancel_requested
    lease.task = task


class Leases:
    """All leases."""

    __slots__ = ("_changed", "_deadlines", "_holding", "_order", "_writes", "by_task", "by_token")

    def __init__(self, writes: LateWrites, workers: Mapping[bytes, Worker]) -> None:
        self._writes = writes
        self.by_token: dict[int, Lease] = {}
        self.by_task: dict[bytes, Lease] = {}
        self._order = SortedKeys()  # of `by_task`
        self._changed: dict[Claim, None] = {}  # in the order of the changes
        self._holding: dict[int, Claim] = {}  # claims with leases, by their `first_token`
        for key, record in pairs_of(writes.view, keys.CLAIM, None, _SCAN_COUNT):
            worker = workers.get(key[1:17])
            assert worker is not None, "a claim of an unknown worker"
            claim = Claim.decode(worker, keys.from_u64(key[17:]), record)
            for token, lease in claim.leases.items():
                self.by_token[token] = self.by_task[lease.task_id] = lease
            self._hold(claim)
        self._deadlines = DeadlineHeap(self._holding)

    def _hold(self, claim: Claim) -> None:
        if self._order.is_kept:
            for lease in claim.leases.values():
                self._order.add(lease.task_id)
        if claim.leases:
            claim.first_token = next(iter(claim.leases))
            self._holding[claim.first_token] = claim
        claim.worker.hold(claim)

    def begin(self, lease: Lease, task: Task) -> None:
        """A run starts. `add` must follow the last one of its claim."""
        lease.claim.leases[lease.key] = self.by_token[lease.key] = self.by_task[task.id] = lease
        _begin_run(task, lease)

    def add(self, claim: Claim) -> None:
        """A claim gave out tasks: it has leases."""
        self._hold(claim)
        self._touch(claim)
        deadline = claim.deadline
        self._deadlines.push(claim.first_token, deadline)
        self._writes.compare(keys.u64(deadline))

    def remove(self, lease: Lease) -> None:
        """The run ended."""
        claim = lease.claim
        del self.by_token[lease.key], self.by_task[lease.task_id], claim.leases[lease.key]
        claim.worker.leased -= 1
        if not claim.leases:
            del claim.worker.holding[claim.number]
            del self._holding[claim.first_token]
        self._touch(claim)

    def extend(self, lease: Lease, deadline: int) -> None:
        """Moves the deadline, never past the end of the run's timeout, and never back: a heartbeat
        does not take away what an extension gave."""
        if lease.run_deadline:
            deadline = min(deadline, lease.run_deadline)
        if deadline > lease.deadline:
            lease.deadline = deadline
            self._change(lease.claim)
            self._writes.compare(keys.u64(deadline))

    def request_cancel(self, task: Task) -> None:
        """Notes with the lease of a running task that its cancellation is requested."""
        lease = self.by_token[task.token]
        lease.cancel_requested = task.cancel_requested
        self._change(lease.claim)
        self._writes.compare(task.id)

    def _change(self, claim: Claim) -> None:
        claim.plain = False
        self._touch(claim)

    def confirmed(self, claim: Claim) -> None:
        """The claim will not be repeated."""
        if not claim.leases:
            self._touch(claim)

    def _touch(self, claim: Claim) -> None:
        if not claim.stored and claim.is_over and not self._writes.are_compared:
            self._changed.pop(claim, None)
        elif not claim.is_changed:
            claim.is_changed = True
            self._changed[claim] = None

    def drop(self, claim: Claim) -> None:
        """Its worker is forgotten; no lease is left."""
        self._changed.pop(claim, None)
        if claim.stored:
            self._writes.delete(claim.key)

    def save(self) -> None:
        """An entry ends."""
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
        """The lease of the task, if the token is valid."""
        lease = self.by_token.get(token)
        return lease if lease is not None and lease.task_id == task_id else None

    def task_of(self, lease: Lease) -> Task:
        """The task under a lease: the same object each time."""
        task = lease.task
        if task is None:
            head = self._writes.view.get(keys.TASK + lease.task_id)
            assert head is not None, "a lease without a task"
            task = Task.decode(lease.task_id, head)
            task.state = LEASED
            _begin_run(task, lease)
        return task

    def task_ids(self) -> SortedKeys:
        """The ids of running tasks, and of some that ran lately. For questions."""
        self._order.update(self.by_task)
        return self._order

    def oldest(self, worker: Worker, count: int) -> list[Lease]:
        """At most `count` leases of a worker, by token."""
        tokens = [token for claim in worker.holding.values() for token in claim.leases]
        return [self.by_token[token] for token in nsmallest(count, tokens)]

    def next_deadline(self) -> int:
        """The earliest deadline, or NEVER."""
        return self._deadlines.next()

    def take_due(self, until: int) -> Lease | None:
        """The lease that ends first, if it ends not later than `until`. It stays held."""
        claim = self._deadlines.first(until)
        return None if claim is None else claim.first_due()
