"""A task, and its head: the record that has all of it but large content and attempts.

A head is written when a task is submitted, waits again, or ends; never when it is claimed. While a
task is leased its head stays as it was, READY, and what has changed is in its lease
(`leases.py`). `tasks.py` gives the task as it is.

A `Draft` is the task that a submit asks for, before anything is decided.
"""

from __future__ import annotations

from typing import Any, Final

import msgpack

from taskq.commands import SubmitTask
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.fields import SHORT_COUNT
from taskq.limits import (
    BACKOFF_MAX_MS_DEFAULT,
    BACKOFF_MS_DEFAULT,
    HIDE_ARGS_HEADER,
    MAX_RETRIES_DEFAULT,
    PRIORITY_DEFAULT,
)
from taskq.machine.records import keys
from taskq.machine.records.view import View
from taskq.messages.terms import Terms, stored_terms
from taskq.primitives.hints import mypyc_attr
from taskq.primitives.packing import pack_array, unpack_array
from taskq.results import TaskState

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

WAITING_STATES: Final = frozenset({SCHEDULED, READY, RETRYING})
ENDED_STATES: Final = frozenset({COMPLETED, CANCELLED, EXPIRED})

# What a task costs beside its payload, result and texts: head, keys, indices. For limits in bytes.
RECORD_SIZE: Final = 300

# Heads read together: with their headers some MiB at most.
HEADS_AT_ONCE: Final = 128

# How the run under `token` ended; what makes a repeated outcome recognisable.
RUNNING: Final = 0
DID_COMPLETE: Final = 1
DID_FAIL: Final = 2
DID_RELEASE: Final = 3
WAS_TAKEN: Final = 4
DID_WAIT: Final = 5

# The bits of `Task.steps`. A task that has only got signals has just the first.
HAS_STEPS: Final = 1
BEGUN: Final = 2  # it has put a step or waited
SUSPENDED: Final = 4
CANCEL_STORED: Final = 8
ENDED_WITH_SIGNALS: Final = 16  # only then may its status have unread ones
OWES_UNDOS: Final = 32  # it has declared undos that have neither run nor been dropped
NEEDS_NEW_WORKER: Final = 64  # workers before version 0.5.0 would misread its steps
REPEATS_NAMES: Final = 128  # it has begun at feature level 5 or later
ROLLS_BACK: Final = 256  # its function has ended without success, and its undos run or have run

# Towards which limit the bytes of a task's steps and output count (`phase_of`).
OPEN: Final = 0
FINISHED: Final = 1
DEAD_LETTER: Final = 2
EARLY: Final = 4  # as OPEN, for the signals of a workflow that may yet be held (feature level 4)

# Which clock `due_ms` belongs to.
NO_DUE: Final = 0
BY_ELAPSED: Final = 1
BY_WALL: Final = 2

NO_TTL: Final = -1
# Headers are never changed, so tasks may share them.
_NO_HEADERS: Final[dict[str, str]] = {}

# A head with any field from `terms` on has one field more; others are as at feature level 1.
_FIELD_COUNT: Final = 37
_LONG_HEAD: bytes = msgpack.Packer().pack_array_header(_FIELD_COUNT + 1)


@mypyc_attr(acyclic=True)
class Task:
    """A task's head, decoded. `_ms` in cluster time unless the name says wall."""

    __slots__ = (
        *("id", "state", "queue", "name", "priority", "headers", "payload_size", "result_size"),
        *("content", "keep_result", "submitted_wall", "due_clock", "due_ms", "due_sequence"),
        *(
            "place",
            "terms",
            "line",
            "moved_wall",
            "renewed_wall",
            "ttl_left",
            "ttl_deadline",
            "timeout_ms",
            "max_retries",
            "retries",
        ),
        *("backoff_ms", "backoff_max_ms", "expiries", "attempt", "token", "worker"),
        *("outcome", "outcome_state", "cancel_requested", "started_wall", "started_ms"),
        *("ended_wall", "ended_ms", "reason", "head_size", "history_size", "unknown_releases"),
        *("steps", "parent", "has_output", "delayed_size"),
    )

    state: int
    queue: str
    name: str
    priority: int
    headers: dict[str, str]
    payload_size: int
    result_size: int  # -1 if the task has no result
    content: bytes  # the payload until the task ends, then the result; large ones stand elsewhere
    keep_result: bool
    submitted_wall: int
    due_clock: int
    due_ms: int
    due_sequence: int  # first in, first out among tasks due at the same moment
    place: bytes  # in the queue, see `live/ready.py`; empty: gets a new one when it becomes ready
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
    moved_wall: int  # when it entered its waiting state; 0: at its submit, or before level 3
    renewed_wall: int  # when a debounce last changed it while it was ready; 0: never
    steps: int  # bits, see `HAS_STEPS`; 0: `steps/` has no records of it
    parent: bytes  # empty unless it is a child
    has_output: bool  # whether `output/` has records of it
    delayed_size: int  # its size if it counts as delayed (`rules/schedule.py`), else 0

    def __init__(self, task_id: bytes) -> None:
        """In no state, with default options. Compiled code need not test attributes set here."""
        self.id = task_id
        self.state, self.terms, self.line, self.headers = NEW, None, 0, _NO_HEADERS
        self.queue = self.name = self.reason = ""
        self.content = self.place = self.worker = self.parent = b""
        self.keep_result, self.cancel_requested, self.has_output = True, False, False
        self.result_size, self.ttl_left, self.due_clock, self.outcome = -1, NO_TTL, NO_DUE, RUNNING
        self.priority, self.max_retries = PRIORITY_DEFAULT, MAX_RETRIES_DEFAULT
        self.backoff_ms, self.backoff_max_ms = BACKOFF_MS_DEFAULT, BACKOFF_MAX_MS_DEFAULT
        self.timeout_ms = self.payload_size = self.head_size = self.history_size = 0
        self.due_ms = self.due_sequence = self.ttl_deadline = self.retries = self.expiries = 0
        self.attempt = self.token = self.outcome_state = self.unknown_releases = 0
        self.submitted_wall = self.started_wall = self.started_ms = self.renewed_wall = 0
        self.ended_wall = self.ended_ms = self.moved_wall = self.steps = self.delayed_size = 0

    @property
    def size(self) -> int:
        """Bytes that a waiting or dead task is counted with."""
        return self.payload_size + self.head_size + self.history_size

    @property
    def is_dead_with_undos(self) -> bool:
        """Whether it has died with undos pending. It has not ended then, and waits for a person."""
        return self.state == DEAD and bool(self.steps & OWES_UNDOS)

    @property
    def keeps_payload(self) -> bool:
        """Whether the payload stays after the end. A hidden one does not: nobody could read it."""
        terms = self.terms
        return terms is not None and terms.keep_args and HIDE_ARGS_HEADER not in self.headers

    @property
    def size_ended(self) -> int:
        """Bytes that an ended task is counted with."""
        kept = self.payload_size if self.terms is not None and self.keeps_payload else 0
        return kept + max(self.result_size, 0) + self.head_size + self.history_size

    def hold_ttl(self, elapsed: int) -> None:
        """Stops the clock of its TTL at `elapsed`."""
        if self.ttl_deadline:
            self.ttl_left = max(self.ttl_deadline - elapsed, 0)
            self.ttl_deadline = 0

    def give_up_place(self) -> None:
        """It goes to the end of its priority when it is ready again. In an ordered lane it keeps
        its place, so that tasks run in their order however they are redriven."""
        terms = self.terms
        if terms is None or not terms.until_end or terms.lane_concurrency != 1:
            self.place = b""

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
        count = 5 if self.steps or self.parent else 3 if self.moved_wall else 2
        if self.has_output or self.delayed_size or self.renewed_wall:
            count = 8 if self.renewed_wall else 7 if self.delayed_size else 6
        if count > 2 or self.terms is not None or self.line:
            terms = stored_terms(self.terms)
            more = [self.line, terms, self.moved_wall, self.steps, self.parent, self.has_output]
            more += [self.delayed_size, self.renewed_wall]
            record = _LONG_HEAD + record[len(_LONG_HEAD) :] + pack_array(more[:count])
        return record

    @staticmethod
    def decode(task_id: bytes, record: bytes) -> Task:
        """The task of a head record."""
        task = Task(task_id)
        fields: list[Any] = unpack_array(record)
        if len(fields) > _FIELD_COUNT:
            task.line, terms, *later = fields.pop()
            task.terms = None if terms is None else Terms(*terms)
            task.moved_wall = later[0] if later else 0
            if len(later) > 1:
                task.steps, task.parent = later[1], later[2]
                task.has_output = len(later) > 3 and later[3]
                task.delayed_size = later[4] if len(later) > 4 else 0
                task.renewed_wall = later[5] if len(later) > 5 else 0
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


def phase_of(task_state: int) -> int:
    """The phase of a task in this state."""
    return OPEN if task_state < COMPLETED else DEAD_LETTER if task_state == DEAD else FINISHED


def steps_phase_of(task: Task, task_state: int) -> int:
    """The phase of a task's steps in this state."""
    if task_state == DEAD and task.steps & OWES_UNDOS:
        return OPEN
    return phase_of(task_state)


def shown(task_id: bytes) -> str:
    """An id as people see it everywhere: a UUID."""
    text = task_id.hex()
    return "-".join((text[:8], text[8:12], text[12:16], text[16:20], text[20:]))


def no_task(task_id: bytes) -> Refusal:
    """The answer for an id without a task."""
    return refuse(ErrorCode.NOT_FOUND, f"there is no task {shown(task_id)}")


def read_heads(view: View, ids: list[bytes]) -> dict[bytes, Task]:
    """The tasks of those ids that have a head of their own, as the head says."""
    records = view.get_many([keys.TASK + task_id for task_id in ids])
    return {
        ids[position]: Task.decode(ids[position], record)
        for position, record in enumerate(records)
        if record is not None
    }


_DEFAULTS: Final[list[Any]] = list(SubmitTask(None, ""))
# The members of a batch are lists, and making a `SubmitTask` of each would slow every submit.
_at = SubmitTask._fields.index
_ID: Final[int] = _at("id")
_QUEUE: Final[int] = _at("queue")
_NAME: Final[int] = _at("name")
_PAYLOAD: Final[int] = _at("payload")
_PRIORITY: Final[int] = _at("priority")
_DELAY: Final[int] = _at("delay_ms")
_RUN_AT: Final[int] = _at("run_at_wall_ms")
_TTL: Final[int] = _at("ttl_ms")
_TIMEOUT: Final[int] = _at("timeout_ms")
_RETRIES: Final[int] = _at("max_retries")
_BACKOFF: Final[int] = _at("backoff_ms")
_BACKOFF_MAX: Final[int] = _at("backoff_max_ms")
_HEADERS: Final[int] = _at("headers")
_KEEP_RESULT: Final[int] = _at("keep_result")
_SHORT_COUNT: Final[int] = SHORT_COUNT  # compiled code looks other modules' names up each time


@mypyc_attr(acyclic=True)
class Draft:
    """A submit: its task, which is in no state yet, and what the head does not keep."""

    __slots__ = ("delay_ms", "is_past_caps", "payload", "run_at_wall_ms", "task")

    def __init__(self, fields: list[Any]) -> None:
        """`fields`: those of a `SubmitTask`; the last may be missing, and more may follow."""
        if len(fields) != _SHORT_COUNT and len(fields) < len(_DEFAULTS):
            fields = fields + _DEFAULTS[len(fields) :]
        task_id: bytes | None = fields[_ID]
        task = self.task = Task(b"" if task_id is None else task_id)
        task.queue, task.name = fields[_QUEUE], fields[_NAME]
        self.payload: bytes = fields[_PAYLOAD]
        self.delay_ms = 0
        self.is_past_caps = False
        self.run_at_wall_ms: int | None = None
        task.payload_size = len(self.payload)
        # Texts can be large, and stay as long as the record.
        task.head_size = RECORD_SIZE + len(task.queue) + len(task.name.encode())
        if len(fields) > _SHORT_COUNT:
            self._take_options(fields)

    def _take_options(self, fields: list[Any]) -> None:
        task = self.task
        self.delay_ms, self.run_at_wall_ms = fields[_DELAY], fields[_RUN_AT]
        task.priority, task.max_retries = fields[_PRIORITY], fields[_RETRIES]
        task.backoff_ms, task.backoff_max_ms = fields[_BACKOFF], fields[_BACKOFF_MAX]
        task.keep_result = fields[_KEEP_RESULT]
        task.ttl_left = NO_TTL if fields[_TTL] is None else fields[_TTL]
        task.timeout_ms = 0 if fields[_TIMEOUT] is None else fields[_TIMEOUT]
        if fields[_HEADERS]:
            task.headers = fields[_HEADERS]
            for key, value in task.headers.items():
                task.head_size += len(key.encode()) + len(value.encode())
