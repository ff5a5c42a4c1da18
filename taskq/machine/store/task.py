"""Defines `Task`, and the format of its stored record, which is called its *head*.

The head contains everything except a large payload, a large result and the history of attempts. It
is written when the task is submitted, waits again or ends. Claiming a task does not write it. The
head of a running task therefore still says READY, and the changes are stored in the lease.
`TaskStore` in `tasks.py` combines the two.

A `Draft` is a submitted task that has not been accepted yet.
"""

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
from taskq.messages.terms import Terms, stored_terms
from taskq.primitives.hints import mypyc_attr
from taskq.primitives.packing import pack_array, unpack_array
from taskq.primitives.shaped import shaped
from taskq.results import TaskState
from taskq.text.refusal_text import no_task_text

# The values of `TaskState` as plain integers. States from COMPLETED on are final. A DEAD task has
# failed permanently, but is kept so that an operator can run it again (a "redrive").
SCHEDULED: Final = 1
READY: Final = 2
LEASED: Final = 3
RETRYING: Final = 4
COMPLETED: Final = 5
DEAD: Final = 6
CANCELLED: Final = 7
EXPIRED: Final = 8
assert [state.value for state in TaskState] == list(range(SCHEDULED, EXPIRED + 1))
NEW: Final = 0  # the state of a task while it is being submitted

WAITING_STATES: Final = frozenset({SCHEDULED, READY, RETRYING})
ENDED_STATES: Final = frozenset({COMPLETED, CANCELLED, EXPIRED})

# The fixed overhead in bytes that size limits charge for a task's head, keys and index entries.
RECORD_SIZE: Final = 300

# The number of heads to read in one batch. With their headers, they take a few MiB at most.
HEADS_AT_ONCE: Final = 128

# The values of `Task.outcome`, which is used to recognize a worker's duplicate report.
RUNNING: Final = 0
DID_COMPLETE: Final = 1
DID_FAIL: Final = 2
DID_RELEASE: Final = 3
WAS_TAKEN: Final = 4  # the cluster revoked the lease
DID_WAIT: Final = 5  # the workflow ended its run in order to wait

# The flags in `Task.steps`, which describe a workflow. An "undo" is a compensation task.
HAS_STEPS: Final = 1  # it has workflow records, possibly only received signals
BEGUN: Final = 2  # it has stored a step or waited
SUSPENDED: Final = 4  # it waits for a step, without a lease
CANCEL_STORED: Final = 8  # a cancellation request is stored with its steps
ENDED_WITH_SIGNALS: Final = 16  # it may have ended with unread signals
OWES_UNDOS: Final = 32  # it has declared undos that have neither run nor been dropped
NEEDS_NEW_WORKER: Final = 64  # workers before version 0.5.0 would misread its steps
REPEATS_NAMES: Final = 128  # it may use a step name more than once (from feature level 5 on)
ROLLS_BACK: Final = 256  # its function has ended without success, and its undos run or have run
HAS_KEPT_KEYS: Final = 512  # a redrive has kept its keys, which workers of 0.5.0 would misassign
EXACT_VALUES: Final = 1024  # all its steps have run under the conversions of values of 0.7.0
HAS_NOTED_VALUES: Final = 2048  # its steps depend on notes of values, which workers of 0.6.0 ignore

# A task's "phase" selects the size limit that its steps and output count against.
OPEN: Final = 0  # the task has not ended
FINISHED: Final = 1  # the task is completed, cancelled or expired
DEAD_LETTER: Final = 2  # the task is dead
# Phase 3 is `ERASED` in `steps/records.py`. From feature level 4 on, EARLY replaces OPEN for a
# workflow that has received signals but has not started.
EARLY: Final = 4

# The values of `Task.due_clock`.
NO_DUE: Final = 0  # the task has no due time
BY_ELAPSED: Final = 1  # `due_ms` is a cluster time
BY_WALL: Final = 2  # `due_ms` is a wall time

NO_TTL: Final = -1
# The value of `Task.total_deadline` after the total timeout has run out. It does not start again.
RAN_OUT: Final = -1
# Headers are never changed, so tasks may share them.
_NO_HEADERS: Final[dict[str, str]] = {}

# The number of fields in a head at feature level 1. If a task uses any newer attribute, its head
# has one more field, the "extension", which is a list of the newer attributes.
_FIELD_COUNT: Final = 37
# The msgpack array header of a head that has an extension.
_LONG_HEAD: bytes = msgpack.Packer().pack_array_header(_FIELD_COUNT + 1)
_DEFAULT_TERMS: Final[list[Any]] = list(Terms())


@mypyc_attr(acyclic=True)
class Task:
    """One task, as a plain record.

    Times are in milliseconds. Names that end in `_wall` are wall times. Other times are on the
    cluster's monotonic clock (cluster time).
    """

    __slots__ = (
        "attempt",
        "backoff_max_ms",
        "backoff_ms",
        "cancel_requested",
        "content",
        "delayed_size",
        "due_clock",
        "due_ms",
        "due_sequence",
        "ended_ms",
        "ended_wall",
        "expiries",
        "has_output",
        "head_size",
        "headers",
        "history_size",
        "id",
        "keep_result",
        "line",
        "max_retries",
        "moved_wall",
        "name",
        "outcome",
        "outcome_state",
        "parent",
        "payload_size",
        "place",
        "priority",
        "queue",
        "reason",
        "renewed_wall",
        "result_size",
        "retries",
        "row",
        "started_ms",
        "started_wall",
        "state",
        "steps",
        "submitted_wall",
        "terms",
        "timeout_ms",
        "token",
        "total_deadline",
        "ttl_deadline",
        "ttl_left",
        "unknown_releases",
        "worker",
    )

    state: int
    queue: str
    name: str
    priority: int
    headers: dict[str, str]
    payload_size: int
    result_size: int  # -1 if the task has no result
    # The payload, or the result once the task has ended. Empty if the data has a record of its own.
    content: bytes
    keep_result: bool
    submitted_wall: int

    # Waiting.
    due_clock: int  # NO_DUE, BY_ELAPSED or BY_WALL
    due_ms: int  # when the task becomes ready, on that clock
    due_sequence: int  # orders the tasks that are due at the same time
    place: bytes  # the sort key in the queue (`live/ready.py`), or empty if none is assigned
    ttl_left: int  # the remaining TTL when its countdown was last paused, or NO_TTL
    ttl_deadline: int  # when the TTL runs out, or 0 while the countdown is paused

    # Timeouts and retries.
    timeout_ms: int  # 0 means no timeout
    max_retries: int
    retries: int  # the number of retries used
    backoff_ms: int
    backoff_max_ms: int
    expiries: int  # the number of leases that ended without an outcome

    # The current or latest run.
    attempt: int  # the run's number, counted from 1
    token: int  # the token of the run's lease
    worker: bytes
    outcome: int  # RUNNING, or how the run ended
    outcome_state: int  # the task's state just after the run ended
    cancel_requested: bool
    started_wall: int
    started_ms: int

    # The end of the task.
    ended_wall: int
    ended_ms: int
    # Why the task ended without success. Before its end, it is empty unless the task is being
    # cancelled because of its total timeout.
    reason: str

    # Accounting.
    head_size: int  # the task's size without its payload, result and attempts
    history_size: int  # the size of the stored attempts
    unknown_releases: int  # how often a worker gave the task back for lack of a matching function

    # The attributes that are stored in the extension.
    terms: Terms | None  # further options, such as a unique key, a lane or limits
    line: int  # the number of its flow control sub-queue, or 0 if it waits in the queue itself
    # When the task entered its current waiting state. It is 0 if the state has not changed since
    # the submission. Changes below feature level 3 were not recorded.
    moved_wall: int
    renewed_wall: int  # when a debounced submit last updated the ready task, or 0
    steps: int  # workflow flags such as HAS_STEPS, or 0 if it has no workflow records
    parent: bytes  # the id of the workflow that submitted it, or empty
    has_output: bool  # whether it has records in `output/`
    delayed_size: int  # its size if it is scheduled far ahead (`rules/schedule.py`), or 0
    # When its total timeout runs out, or RAN_OUT. It is 0 if the task has no total timeout, has not
    # been ready yet, or has ended or died, except for `died_after_total_timeout`. The index of TTLs
    # has a key for it if it is positive. A child can get RAN_OUT from the timeout of its parent.
    total_deadline: int

    # The task's address if it is stored in a page (`pages/`), or else 0. A head does not store it.
    row: int

    def __init__(self, task_id: bytes) -> None:
        """Creates a task in the state NEW, with default options.

        Every attribute is set here, so that compiled code can omit its checks for unset attributes.
        """
        self.id = task_id
        self.state = NEW
        self.terms = None
        self.line = 0
        self.headers = _NO_HEADERS
        self.queue = ""
        self.name = ""
        self.reason = ""
        self.content = b""
        self.place = b""
        self.worker = b""
        self.parent = b""
        self.keep_result = True
        self.cancel_requested = False
        self.has_output = False
        self.result_size = -1
        self.ttl_left = NO_TTL
        self.due_clock = NO_DUE
        self.outcome = RUNNING
        self.priority = PRIORITY_DEFAULT
        self.max_retries = MAX_RETRIES_DEFAULT
        self.backoff_ms = BACKOFF_MS_DEFAULT
        self.backoff_max_ms = BACKOFF_MAX_MS_DEFAULT
        self.timeout_ms = 0
        self.payload_size = 0
        self.head_size = 0
        self.history_size = 0
        self.due_ms = 0
        self.due_sequence = 0
        self.ttl_deadline = 0
        self.retries = 0
        self.expiries = 0
        self.attempt = 0
        self.token = 0
        self.outcome_state = 0
        self.unknown_releases = 0
        self.submitted_wall = 0
        self.started_wall = 0
        self.started_ms = 0
        self.renewed_wall = 0
        self.ended_wall = 0
        self.ended_ms = 0
        self.moved_wall = 0
        self.steps = 0
        self.delayed_size = 0
        self.total_deadline = 0
        self.row = 0

    @property
    def size(self) -> int:
        """The size in bytes that limits charge for the task while it is waiting or dead."""
        return self.payload_size + self.head_size + self.history_size

    @property
    def is_dead_with_undos(self) -> bool:
        """Whether the task died with pending undos. Such a task waits for an operator."""
        return self.state == DEAD and bool(self.steps & OWES_UNDOS)

    @property
    def is_ending(self) -> bool:
        """Whether the task is being cancelled, or is rolling back."""
        return self.cancel_requested or bool(self.steps & (CANCEL_STORED | ROLLS_BACK))

    @property
    def is_timing_out(self) -> bool:
        """Whether a total timeout is stopping the task, or has stopped the dead workflow."""
        return self.total_deadline == RAN_OUT and bool(self.reason)

    @property
    def died_after_total_timeout(self) -> bool:
        """Whether the task is a dead workflow whose stored cancellation is due to its timeout."""
        return self.state == DEAD and self.total_deadline == RAN_OUT

    @property
    def has_timed_out(self) -> bool:
        """Whether the task is a dead workflow that has fully handled such a cancellation.

        A workflow reports that with `Wait`. Any other death has interrupted the handling.
        """
        is_handled = self.outcome == DID_WAIT and not self.steps & OWES_UNDOS
        return self.died_after_total_timeout and is_handled

    @property
    def runs_at_most_once(self) -> bool:
        """Whether the task has the option `at_most_once`."""
        return self.terms is not None and self.terms.at_most_once

    @property
    def keeps_payload(self) -> bool:
        """Whether the payload is kept after the task ends. A hidden payload is never kept."""
        terms = self.terms
        return terms is not None and terms.keep_args and HIDE_ARGS_HEADER not in self.headers

    @property
    def size_ended(self) -> int:
        """The size in bytes that limits charge for a completed, cancelled or expired task."""
        size = max(self.result_size, 0) + self.head_size + self.history_size
        # Only a task with options (`terms`) can keep its payload.
        if self.terms is not None and self.keeps_payload:
            size += self.payload_size
        return size

    def hold_ttl(self, elapsed: int) -> None:
        """Pauses the TTL countdown at the cluster time `elapsed`."""
        if self.ttl_deadline:
            self.ttl_left = max(self.ttl_deadline - elapsed, 0)
            self.ttl_deadline = 0

    def give_up_place(self) -> None:
        """Clears `place`, so that the task rejoins its queue behind the tasks of its priority.

        A task with the options `until_end` and `lane_concurrency=1` keeps its place. Those options
        make one tenant's tasks run strictly in order, even across retries.
        """
        terms = self.terms
        if terms is None or not terms.until_end or terms.lane_concurrency != 1:
            self.place = b""

    def encode(self) -> bytes:
        """Returns the task's head. The order of the fields must match `decode`."""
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
        # The extension omits unused trailing fields. These lengths are part of the disk format.
        if self.total_deadline:
            length = 9
        elif self.renewed_wall:
            length = 8
        elif self.delayed_size:
            length = 7
        elif self.has_output:
            length = 6
        elif self.steps or self.parent:
            length = 5
        elif self.moved_wall:
            length = 3
        elif self.terms is not None or self.line:
            length = 2
        else:
            return record
        extension = [
            self.line,
            stored_terms(self.terms),
            self.moved_wall,
            self.steps,
            self.parent,
            self.has_output,
            self.delayed_size,
            self.renewed_wall,
            self.total_deadline,
        ]
        # Replace the array header by one that counts the extra field, and append that field.
        # Both array headers have the same size.
        return _LONG_HEAD + record[len(_LONG_HEAD) :] + pack_array(extension[:length])

    @staticmethod
    def decode(task_id: bytes, record: bytes) -> Task:
        """Decodes a task from its head."""
        task = Task(task_id)
        fields: list[Any] = unpack_array(record)
        if len(fields) > _FIELD_COUNT:
            extension = fields.pop()
            length = len(extension)
            task.line = extension[0]
            if extension[1] is not None:
                task.terms = _terms_of(extension[1])
            if length > 2:
                task.moved_wall = extension[2]
            if length > 3:
                task.steps = extension[3]
                task.parent = extension[4]
            if length > 5:
                task.has_output = extension[5]
            if length > 6:
                task.delayed_size = extension[6]
            if length > 7:
                task.renewed_wall = extension[7]
            if length > 8:
                task.total_deadline = extension[8]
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


def _terms_of(stored: list[Any]) -> Terms:
    """Reverses `stored_terms`."""
    terms: Terms = shaped(Terms, len(_DEFAULT_TERMS), stored + _DEFAULT_TERMS[len(stored) :])
    return terms


def phase_of(task_state: int) -> int:
    """Returns the phase that corresponds to a task state."""
    if task_state < COMPLETED:
        return OPEN
    if task_state == DEAD:
        return DEAD_LETTER
    return FINISHED


def steps_phase_of(task: Task, task_state: int) -> int:
    """Returns the phase of a task's steps. They stay OPEN while a dead task has pending undos."""
    if task_state == DEAD and task.steps & OWES_UNDOS:
        return OPEN
    return phase_of(task_state)


def shown(task_id: bytes) -> str:
    """Formats an id as a UUID string."""
    text = task_id.hex()
    return "-".join((text[:8], text[8:12], text[12:16], text[16:20], text[20:]))


def no_task(task_id: bytes) -> Refusal:
    """Returns the refusal for an unknown task."""
    return refuse(ErrorCode.NOT_FOUND, no_task_text(shown(task_id)))


_DEFAULTS: Final[list[Any]] = list(SubmitTask(None, ""))
# The indexes of the fields of `SubmitTask`. The items of a batch arrive as plain lists, and
# converting each to a `SubmitTask` would be slow.
_index_of = SubmitTask._fields.index
_ID: Final[int] = _index_of("id")
_QUEUE: Final[int] = _index_of("queue")
_NAME: Final[int] = _index_of("name")
_PAYLOAD: Final[int] = _index_of("payload")
_PRIORITY: Final[int] = _index_of("priority")
_DELAY: Final[int] = _index_of("delay_ms")
_RUN_AT: Final[int] = _index_of("run_at_wall_ms")
_TTL: Final[int] = _index_of("ttl_ms")
_TIMEOUT: Final[int] = _index_of("timeout_ms")
_RETRIES: Final[int] = _index_of("max_retries")
_BACKOFF: Final[int] = _index_of("backoff_ms")
_BACKOFF_MAX: Final[int] = _index_of("backoff_max_ms")
_HEADERS: Final[int] = _index_of("headers")
_KEEP_RESULT: Final[int] = _index_of("keep_result")
# The number of fields in a submit without options. Compiled code reads a local constant faster.
_SHORT_COUNT: Final[int] = SHORT_COUNT


@mypyc_attr(acyclic=True)
class Draft:
    """A task in the state NEW, with the parts of its submit that `Task` does not hold."""

    __slots__ = ("delay_ms", "is_past_caps", "is_past_depth", "payload", "run_at_wall_ms", "task")

    def __init__(self, fields: list[Any]) -> None:
        """Builds a draft from the fields of a `SubmitTask`.

        Missing trailing fields get their defaults, and extra fields are ignored.
        """
        # Pad an incomplete list with defaults. A list of exactly `_SHORT_COUNT` fields needs no
        # padding: it has no options, so the defaults of `Task` apply.
        if len(fields) != _SHORT_COUNT and len(fields) < len(_DEFAULTS):
            fields = fields + _DEFAULTS[len(fields) :]
        task_id: bytes | None = fields[_ID]
        task = Task(b"" if task_id is None else task_id)
        self.task = task
        task.queue = fields[_QUEUE]
        task.name = fields[_NAME]
        self.payload: bytes = fields[_PAYLOAD]
        self.delay_ms = 0
        self.is_past_caps = False  # whether the task is exempt from the caps on waiting tasks
        self.is_past_depth = False  # whether it is exempt from the number in its queue's share
        self.run_at_wall_ms: int | None = None
        task.payload_size = len(self.payload)
        # Names count against size limits, because they can be large and are kept with the task.
        task.head_size = RECORD_SIZE + len(task.queue) + len(task.name.encode())
        if len(fields) > _SHORT_COUNT:
            self._take_options(fields)

    def _take_options(self, fields: list[Any]) -> None:
        task = self.task
        self.delay_ms = fields[_DELAY]
        self.run_at_wall_ms = fields[_RUN_AT]
        task.priority = fields[_PRIORITY]
        task.max_retries = fields[_RETRIES]
        task.backoff_ms = fields[_BACKOFF]
        task.backoff_max_ms = fields[_BACKOFF_MAX]
        task.keep_result = fields[_KEEP_RESULT]
        task.ttl_left = NO_TTL if fields[_TTL] is None else fields[_TTL]
        task.timeout_ms = 0 if fields[_TIMEOUT] is None else fields[_TIMEOUT]
        if fields[_HEADERS]:
            task.headers = fields[_HEADERS]
            for key, value in task.headers.items():
                task.head_size += len(key.encode()) + len(value.encode())
