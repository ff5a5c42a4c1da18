"""The task's head record and the table of its states.

    submit ----> SCHEDULED --due--> READY --claim--> LEASED --complete--> COMPLETED
                                    ^  ^               |
                                    |  |               +--fail, retries left--> RETRYING --+
                                    |  +-----------------------------------due-------------+
                                    +--release, lease expiry, worker death
                                                       +--release with a delay--> SCHEDULED
                                                       +--fail for good, expiries, unknown--> DEAD
    DEAD --redrive--> READY.   Waiting states --cancel--> CANCELLED, --TTL--> EXPIRED.
    READY --a debounce gives it another priority, lane or limits--> SCHEDULED.
    LEASED with a wanted cancellation --any end but completion--> CANCELLED.

`move` is the only way to change a task's state; it keeps the counts true.

A head is written when a task is submitted, waits again, or ends; never when it is claimed. While a
task is leased its record is the one of before, READY, and what has changed is in its lease
(`lease.py`). `load_task` gives the task as it is.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgpack

from taskq.limits import KIB, PRIORITY_MAX, TIER_HIGH_MIN, TIER_NORMAL_MIN
from taskq.machine.records import keys
from taskq.machine.records.record import unpack_raw
from taskq.primitives.hints import mypyc_attr
from taskq.primitives.packing import pack_array, unpack_array
from taskq.results import TaskState
from taskq.terms import Terms, stored_terms

if TYPE_CHECKING:
    from taskq.machine.live.queue import Queue
    from taskq.machine.live.state import State
    from taskq.machine.records.view import View

SCHEDULED: Final = 1
READY: Final = 2
LEASED: Final = 3
RETRYING: Final = 4
COMPLETED: Final = 5
DEAD: Final = 6
CANCELLED: Final = 7
EXPIRED: Final = 8
assert [s.value for s in TaskState] == list(range(SCHEDULED, EXPIRED + 1))
NEW: Final = 0

MOVES: dict[int, frozenset[int]] = {
    NEW: frozenset({SCHEDULED, READY}),
    SCHEDULED: frozenset({READY, CANCELLED, EXPIRED}),
    READY: frozenset({SCHEDULED, LEASED, CANCELLED, EXPIRED}),
    LEASED: frozenset({READY, SCHEDULED, RETRYING, COMPLETED, DEAD, CANCELLED}),
    RETRYING: frozenset({READY, CANCELLED, EXPIRED}),
    DEAD: frozenset({READY}),
    COMPLETED: frozenset(),
    CANCELLED: frozenset(),
    EXPIRED: frozenset(),
}
WAITING_STATES: Final = frozenset({SCHEDULED, READY, RETRYING})
ENDED_STATES: Final = frozenset({COMPLETED, CANCELLED, EXPIRED})
# The same as bits, which compiled code tests without a call.
_MOVE_BITS: Final = tuple(sum(1 << to for to in MOVES[origin]) for origin in sorted(MOVES))
_WAITING_BITS: Final[int] = sum(1 << one for one in WAITING_STATES)
_ENDED_BITS: Final[int] = sum(1 << one for one in ENDED_STATES)

# What a task costs beside its payload, result and texts: head, keys, indices. For limits in bytes.
RECORD_SIZE: Final = 300

# A payload or result up to here stands in the head, so that most tasks have one record.
CONTENT_SIZE_IN_HEAD: Final[int] = KIB

# Heads read together: with their headers some MiB at most.
HEADS_AT_ONCE: Final = 128

# How the run under `token` ended; what makes a repeated outcome recognisable.
RUNNING: Final = 0
DID_COMPLETE: Final = 1
DID_FAIL: Final = 2
DID_RELEASE: Final = 3
WAS_TAKEN: Final = 4

# Which clock `due_ms` belongs to.
NO_DUE: Final = 0
BY_ELAPSED: Final = 1
BY_WALL: Final = 2

NO_TTL: Final = -1
# Headers are never changed, so tasks may share them.
_NO_HEADERS: Final[dict[str, str]] = {}

# The head of a task with terms or a line has one field more; others are as at feature level 1.
_FIELD_COUNT: Final = 37
_LONG_HEAD: bytes = msgpack.Packer().pack_array_header(_FIELD_COUNT + 1)


@mypyc_attr(acyclic=True)
class Task:
    """A task's head, decoded. `_ms` in cluster time unless the name says wall."""

    __slots__ = (
        *("id", "state", "queue", "name", "priority", "headers", "payload_size", "result_size"),
        *("content", "keep_result", "submitted_wall", "due_clock", "due_ms", "due_sequence"),
        *("place", "terms", "line", "is_young", "is_held_back", "held_prefix", "is_bundled"),
        *("ttl_left", "ttl_deadline", "timeout_ms", "max_retries", "retries"),
        *("backoff_ms", "backoff_max_ms", "expiries", "attempt", "token", "worker"),
        *("outcome", "outcome_state", "cancel_requested", "started_wall", "started_ms"),
        *("ended_wall", "ended_ms", "reason", "head_size", "history_size", "unknown_releases"),
    )

    state: int
    queue: str
    name: str
    priority: int
    headers: dict[str, str]
    payload_size: int
    result_size: int  # -1: there is none
    content: bytes  # the payload until the task ends, then the result; large ones stand elsewhere
    keep_result: bool
    submitted_wall: int
    due_clock: int
    due_ms: int
    due_sequence: int  # first in, first out among tasks due at the same moment
    place: bytes  # in the queue, see `ready.py`; empty: gets a new one when it becomes ready
    ttl_left: int  # NO_TTL, or what was left when its clock last stopped
    ttl_deadline: int  # 0: the TTL's clock stands
    timeout_ms: int  # 0: none
    max_retries: int
    retries: int
    backoff_ms: int
    backoff_max_ms: int
    expiries: int
    attempt: int
    token: int
    worker: bytes
    outcome: int
    outcome_state: int
    cancel_requested: bool
    started_wall: int
    started_ms: int
    ended_wall: int
    ended_ms: int
    reason: str
    head_size: int  # bytes beside payload, result and attempts; for limits in bytes
    history_size: int  # bytes of the attempts kept
    unknown_releases: int  # by workers that do not know the name, see `release.py`
    terms: Terms | None
    line: int  # number of the line in which it waits when it is ready (`flow/`); 0: in its queue

    def __init__(self, task_id: bytes) -> None:
        """A task in no state yet. Compiled code need not test attributes that are all set here."""
        self.id = task_id
        self.state, self.terms, self.line, self.headers = NEW, None, 0, _NO_HEADERS
        self.queue = self.name = self.reason = ""
        self.content = self.place = self.worker = b""
        self.keep_result = self.cancel_requested = False
        self.result_size, self.ttl_left, self.due_clock, self.outcome = -1, NO_TTL, NO_DUE, RUNNING
        self.priority = self.payload_size = self.head_size = self.history_size = 0
        self.timeout_ms = self.max_retries = self.backoff_ms = self.backoff_max_ms = 0
        self.due_ms = self.due_sequence = self.ttl_deadline = self.retries = self.expiries = 0
        self.attempt = self.token = self.outcome_state = self.unknown_releases = 0
        self.submitted_wall = self.started_wall = self.started_ms = 0
        self.ended_wall = self.ended_ms = 0
        # The rest is no part of the head; see `bundles.py` and `young.py`.
        self.is_bundled = False
        self.is_young = False
        self.is_held_back = False  # the view does not have its head
        self.held_prefix: bytes | None = None  # of its place, if the view does not have that

    @property
    def size(self) -> int:
        """Bytes that a waiting or dead task is counted with."""
        return self.payload_size + self.head_size + self.history_size

    @property
    def size_ended(self) -> int:
        """Bytes that an ended task is counted with: its payload is gone."""
        return max(self.result_size, 0) + self.head_size + self.history_size

    def encode(self) -> bytes:
        """The head record; must list the fields in the order of `decode`."""
        # fmt: off
        record = pack_array((
            keys.FORMAT, self.state, self.queue, self.name, self.priority, self.headers,
            self.payload_size, self.result_size, self.content, self.keep_result,
            self.submitted_wall, self.due_clock, self.due_ms, self.due_sequence, self.place,
            self.ttl_left, self.ttl_deadline, self.timeout_ms, self.max_retries,
            self.retries, self.backoff_ms, self.backoff_max_ms, self.expiries,
            self.attempt, self.token, self.worker, self.outcome, self.outcome_state,
            self.cancel_requested, self.started_wall, self.started_ms,
            self.ended_wall, self.ended_ms, self.reason, self.head_size, self.history_size,
            self.unknown_releases,
        ))
        # fmt: on
        if self.terms is not None or self.line:
            more = pack_array((self.line, stored_terms(self.terms)))
            record = _LONG_HEAD + record[len(_LONG_HEAD) :] + more
        return record

    def encode_as_submitted(self) -> bytes:
        """The first head of a young task, which may have been claimed since."""
        if self.state != LEASED:
            return self.encode()
        run = self.token, self.worker, self.started_wall, self.started_ms, self.cancel_requested
        self.token, self.worker, self.started_wall, self.started_ms = 0, b"", 0, 0
        self.state, self.attempt, self.cancel_requested = READY, 0, False
        record = self.encode()
        self.state, self.attempt = LEASED, 1
        self.token, self.worker, self.started_wall, self.started_ms, self.cancel_requested = run
        return record

    @staticmethod
    def decode(task_id: bytes, record: bytes) -> Task:
        """The task of a head record."""
        task = Task(task_id)
        fields: list[Any] = unpack_array(record)
        task.line, terms = fields.pop() if len(fields) > _FIELD_COUNT else (0, None)
        task.terms = None if terms is None else Terms(*terms)
        # fmt: off
        (
            version, task.state, task.queue, task.name, task.priority, task.headers,
            task.payload_size, task.result_size, task.content, task.keep_result,
            task.submitted_wall, task.due_clock, task.due_ms, task.due_sequence, task.place,
            task.ttl_left, task.ttl_deadline, task.timeout_ms, task.max_retries,
            task.retries, task.backoff_ms, task.backoff_max_ms, task.expiries,
            task.attempt, task.token, task.worker, task.outcome, task.outcome_state,
            task.cancel_requested, task.started_wall, task.started_ms,
            task.ended_wall, task.ended_ms, task.reason, task.head_size, task.history_size,
            task.unknown_releases,
        ) = fields
        # fmt: on
        assert version == keys.FORMAT, f"task record of format {version}"
        return task


# Priority -> 0 high, 1 normal, 2 low.
TIERS: Final = tuple(
    0 if priority >= TIER_HIGH_MIN else 1 if priority >= TIER_NORMAL_MIN else 2
    for priority in range(PRIORITY_MAX + 1)
)


def shown(task_id: bytes) -> str:
    """An id as people see it everywhere: a UUID."""
    text = task_id.hex()
    return "-".join((text[:8], text[8:12], text[12:16], text[16:20], text[20:]))


def load_task(state: State, task_id: bytes) -> Task | None:
    """The task as it is now, or None. Who changes it saves it, or its lease, before he returns."""
    task = find_task(state, task_id) or read_head(state.view, task_id)
    return task or state.bundles.find(task_id)


def find_task(state: State, task_id: bytes) -> Task | None:
    """The task as it is now if that is known without reading its head."""
    task = state.young.by_id.get(task_id)
    if task is not None:
        return task
    lease = state.leases.by_task.get(task_id)
    return state.bundles.completed.get(task_id) if lease is None else state.leases.task_of(lease)


def read_heads(state: State, ids: list[bytes]) -> dict[bytes, Task]:
    """The tasks of those heads that have to be read and are there, without completed tasks in
    bundles; at most `HEADS_AT_ONCE` ids."""
    return read_own_heads(state.view, [one for one in ids if find_task(state, one) is None])


def read_own_heads(view: View, ids: list[bytes]) -> dict[bytes, Task]:
    """As `read_head` for each id, without those that have no head record."""
    records = view.get_many([keys.TASK + task_id for task_id in ids])
    return {
        ids[position]: Task.decode(ids[position], record)
        for position, record in enumerate(records)
        if record is not None
    }


def read_head(view: View, task_id: bytes) -> Task | None:
    """The task of the head record: not what a lease has changed."""
    record = view.get(keys.TASK + task_id)
    return None if record is None else Task.decode(task_id, record)


def payload_of(state: State, task: Task) -> bytes:
    """The payload of a task that has not ended, or is dead."""
    if task.payload_size <= CONTENT_SIZE_IN_HEAD:
        return task.content
    stored = state.view.get(keys.PAYLOAD + task.id)
    assert stored is not None, "a task without its payload"
    return unpack_raw(stored)


def save_task(state: State, task: Task) -> None:
    """Writes the head of a task that exists already and is not leased."""
    assert task.state != LEASED, "a running task stands in its lease"
    assert not task.is_bundled, "a completed task does not change"
    state.young.change_head(task)


def move(state: State, task: Task, to: int) -> Queue:
    """Changes the state of a task and the counts that depend on it. Returns its queue. The caller
    saves the task."""
    origin = task.state
    assert _MOVE_BITS[origin] >> to & 1, f"no move {origin} -> {to} for task {task.id.hex()}"
    counters = state.counters
    size = task.payload_size + task.head_size + task.history_size
    counters.by_state.add(origin, -1)
    counters.by_state.add(to, 1)
    if _WAITING_BITS >> origin & 1:
        counters.waiting_size -= size
    elif origin == DEAD:
        counters.dead_size -= size
    if _WAITING_BITS >> to & 1:
        counters.add_waiting(size, size)
    elif to == DEAD:
        counters.dead_size += size
    elif _ENDED_BITS >> to & 1:
        counters.finished_size += task.size_ended
    index = state.index
    if index is not None and to != LEASED:
        if to == COMPLETED:
            index.completed(task)
        elif origin == NEW:
            index.submitted(task, to)
        else:
            index.moved(task, origin, to)
    task.state = to
    queue = state.queues.of(task)
    queue.moved(task.priority, origin, to)
    return queue
