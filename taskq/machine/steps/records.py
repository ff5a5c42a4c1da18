"""Defines the records and keys under which the state machine stores workflows.

A workflow has one `StoredStep` for each step, and one head (`StepsHead`).

A counter in the head numbers the changes to the steps. A step is stored under the number of its
latest change, its position.

A signal is stored as a step named `name/key`, where the key identifies duplicates.

In this table, `<id>` is the workflow's task id, and "8" marks an integer of 8 bytes.

    key                         value or meaning
    H <id>                      the head
    H <id> n <name>             the position of the step with this name
    H <id> s <name/key>         a signal's position, and the position of any step that has read it
    H <id> c <child's id>       the position of an open child's step
    H <id> k <hash>             a signal with this hash was received and later dropped
    H <id> o <number 8>         the hash of a dropped signal; the oldest has the lowest number
    Y <id> <position 8>         a step
    V <due 8> <id> <made 8>     an open timer that is due at a cluster time
    W <due 8> <id> <made 8>     an open timer that is due at a wall-clock time
    C <since 8> <id>            the workflow has background work pending (`chores.py`)
    D <since 8> <id>            the task was deleted, and its steps still have to be deleted
    X                           the totals of all workflows (`StepCounts`)
    X <queue> 00 <name>         the bytes used by the unfinished workflows of this queue and name
    0 <bound>                   a waiting list of parents whose children exceed a limit (`room.py`)
    0 <bound> <since 8> <id>    a parent in that list
    1 <due 8> <bound>           the next poll of that list
    2 <due 8> <id>              the next deadlock check of a suspended workflow
    3 ...                       the owners of descendants that have no step (`owners.py`)

At startup, a node reads only `X` and the earliest keys that begin with C, D, V, W, 1, 2 and 3.

Records omit the unused fields of later feature levels, so that old and new nodes write the same
bytes during an upgrade.
"""

import json
import re
from typing import Any, Final, NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.store.task import BY_ELAPSED, BY_WALL, NO_DUE, OPEN
from taskq.messages.steps import StepKind, StepOutcome
from taskq.primitives.hints import mypyc_attr

# The first byte of each kind of key in the table above.
HEAD: Final = b"H"
STEP: Final = b"Y"
CHORE: Final = b"C"
ERASURE: Final = b"D"
ROOM: Final = b"0"
LOOK: Final = b"1"
CHECK: Final = b"2"
TIMERS: Final = {BY_ELAPSED: b"V", BY_WALL: b"W"}

FUNCTION: Final = "step"  # the kind that workers give to a function's result, a time or a UUID
NOTE: Final[str] = StepKind.NOTE.value
CHILD: Final[str] = StepKind.CHILD.value
TIMER: Final[str] = StepKind.TIMER.value
SIGNAL: Final[str] = StepKind.SIGNAL.value
CANCEL: Final[str] = StepKind.CANCEL.value
OK: Final[str] = StepOutcome.OK.value

# The bytes that size limits charge for a step, in addition to its texts and its value.
STEP_SIZE: Final = 100
# The bytes that size limits charge for the two records that remember a dropped signal.
KEY_SIZE: Final = 80
# The bytes of an encoded position.
POSITION_SIZE: Final = 8

# When a step reads a signal, the signal's `H <id> s` record gets a *read mark*: the position of
# that step. The values of `StepsHead.reads` say whether a workflow's read marks are complete.
UNKNOWN: Final = 0  # Marks may be missing, because feature levels below 4 did not write them.
SEARCHING: Final = 1  # The task has ended, and its steps are being scanned to add the marks.
KNOWN: Final = 2  # All marks are present.

# The maximum length of `StepsHead.fatal_runs`, which has the tokens of the runs in which a task
# died. The steps that caused those deaths count as invalid, so a redrive repeats them. If a token
# is evicted from the list, its run's remaining steps become valid again.
FATAL_RUNS_MAX: Final = 100

# The kinds of steps that can read a signal.
_WAIT_KINDS: Final = (StepKind.WAIT.value, StepKind.FIRST.value)
# Matches the value {"signal": "name/key"}. Only the inner string goes to the JSON parser, because
# the value is untrusted and the parser's limits differ between Python versions. The bound of 5,000
# fits the longest `name/key`, even if JSON escapes every character to 12 bytes.
_READ_SIGNAL: Final = re.compile(rb'\{ ?"signal" ?: ?("(?:[^"\\]|\\.){1,5000}") ?\}')

# The value of `StepsHead.phase` after the task was deleted. `store/task.py` has the other phases.
ERASED: Final = 3

# The values of `StepsHead.sweep`, which says which open children have to be cancelled.
NO_SWEEP: Final = 0
SPARING: Final = 1  # all except shielded children and those created in response to a cancellation
ALL: Final = 2
BY_FORCE: Final = 3  # all, with a forced cancellation


class StoredStep(NamedTuple):
    """The record of a step. Fields are stored in this order, so add new fields at the end."""

    name: str  # for a signal, `name/key`
    kind: str  # a `StepKind`, or any other word that the worker has chosen
    made: int  # the position at which the step was created
    made_wall: int  # the wall-clock time at which the step began
    outcome: str = ""  # a `StepOutcome`; empty while the step is open
    ended_wall: int = 0  # the wall-clock time at which the result arrived
    value: bytes | None = None
    error_type: str = ""
    error: str = ""
    # The id and task name of a child. A workflow waits for the answer to a signal with a timer, and
    # such a timer uses these two fields to identify the answer (`answers.py`).
    child_id: bytes | None = None
    child_name: str = ""
    due_clock: int = NO_DUE  # for a timer, the clock that `due_ms` refers to
    due_ms: int = 0
    # A lease token. If the task dies under that lease, a redrive executes this step again. It is
    # negative for a child that a total timeout has stopped (`timeouts.py`).
    marked_by: int = 0

    # Feature level 4 added three fields for signals.
    asked: bool = False  # whether the sender waits for an answer
    # The packed task to submit if the signal needs a new receiver. Reading the signal clears it.
    start: bytes = b""
    # The workflows that wait for the answer, each as [task id, `StepsHead.origin`, timer position].
    askers: Any = ()

    # Feature level 5 added the remaining fields.
    digest: int = 0  # a checksum of the step's arguments, or 0
    # Whether duplicates of a signal need to be recognized only briefly after it is dropped. That
    # applies if taskq generated the signal's key, and the signal was sent only once.
    key_expires: bool = False
    receiver: bytes = b""  # for a timer that awaits an answer, the task that now stores the signal


_OUTCOME_INDEX: Final[int] = StoredStep._fields.index("outcome")
_CHILD_ID_INDEX: Final[int] = StoredStep._fields.index("child_id")
_LEVEL_3_FIELD_COUNT: Final[int] = StoredStep._fields.index("asked")
_LEVEL_4_FIELD_COUNT: Final[int] = StoredStep._fields.index("digest")


def with_outcome(
    step: StoredStep, outcome: str, ended_wall: int, value: bytes | None, error: str
) -> StoredStep:
    """Returns a copy of a step with these fields replaced. This is faster than `_replace`."""
    fields: list[Any] = list(step)
    fields[_OUTCOME_INDEX:_CHILD_ID_INDEX] = [outcome, ended_wall, value, step.error_type, error]
    return StoredStep._make(fields)


def encode_step(step: StoredStep) -> bytes:
    """Encodes a step in the format of the lowest feature level that can represent it."""
    if step.digest or step.key_expires or step.receiver:
        return pack(*step)
    if step.asked or step.start or step.askers:
        return pack(*step[:_LEVEL_4_FIELD_COUNT])
    return pack(*step[:_LEVEL_3_FIELD_COUNT])


def size_of(step: StoredStep) -> int:
    """Returns the bytes that size limits charge for a step."""
    texts = step.name + step.error_type + step.error + step.child_name
    return STEP_SIZE + len(texts.encode()) + len(step.value or b"") + len(step.start)


def signal_read_by(step: StoredStep) -> str:
    """Returns the `name/key` of the signal that a step has read, or an empty string."""
    if not step.value or step.kind not in _WAIT_KINDS:
        return ""
    match = _READ_SIGNAL.fullmatch(step.value)
    if match is None:
        return ""
    try:
        name: str = json.loads(match[1].decode())
        name.encode()  # This rejects unpaired surrogates, which JSON allows.
    except ValueError:
        return ""
    return name


@mypyc_attr(acyclic=True)
class StepsHead:
    """The summary record of a workflow: its counters, its current wait and its pending work.

    All attributes except `id` and `is_stored` are stored together in one record.
    """

    def __init__(self, task_id: bytes, origin: int = 0, depth: int = 0) -> None:
        self.id = task_id
        self.is_stored = False  # whether this head was read from an existing record
        self.origin = origin  # distinguishes this task from earlier tasks with the same id
        self.depth = depth  # the number of ancestors
        # Whether the task is unfinished, finished or dead. Each phase has its own size limit.
        self.phase = OPEN

        # Positions and counters.
        self.last = 0  # the highest position assigned so far
        self.low = 0  # all steps have positions above this number
        self.ended = 0  # children that have ended
        self.told = 0  # other events that have arrived: signals, timers and cancellations
        self.generation = 0  # rises when steps are dropped, which invalidates workers' caches
        self.count = 0  # stored steps, including signals
        self.size = 0  # the bytes of the stored steps
        self.signal_count = 0
        self.signal_size = 0
        self.open_children = 0

        # The latest wait. The workflow resumes when `ended` or `told` reaches its target.
        self.wanted_ended = 0  # the target for `ended`; 0 if no child is awaited
        self.wanted_told = 0  # the target for `told`; 0 once the wait is over
        self.note = ""  # describes the wait in the task's status
        self.until = 0  # the position of the timer that limits the wait, or 0
        self.waited_wall = 0  # when the wait began; 0 if it ended immediately
        self.waited_attempt = 0  # the task's attempt number when the wait began

        # Cancellation.
        self.cancel = 0  # the position of the cancellation request, or 0
        self.cancel_point = 0  # the position at which the workflow's code received it, or 0

        # Redrives. A failing run marks the steps that a redrive must execute again, by storing its
        # lease token in `StoredStep.marked_by`.
        self.marked_by = 0  # the lease token of the latest run that marked steps
        self.fatal_runs: list[int] = []  # the tokens of runs that marked steps and killed the task
        self.change_id: bytes | None = None  # identifies the latest `RedriveFrom` command

        # Background work, which `chores.py` performs.
        self.has_chore = False  # whether any such work is scheduled
        self.cursor = 0  # the last position that the current scan has visited
        self.sweep = NO_SWEEP  # which children have to be cancelled
        self.drop_from = 0  # steps created from this position on have to be dropped; 0 for none
        # During a restart, the positions of the signals to drop. Otherwise None.
        self.read_signals: list[int] | None = None

        self._init_level_4()
        self._init_level_5()

        # Stored from feature level 6 on. The steps that were created from this position on can be
        # repeated with their idempotency keys (`kept_keys.py`). 0 if nothing was recorded.
        self.keys_from = 0
        # Whether the latest drop has kept the keys. Only then can the workflow have key notes.
        self.keeps_keys = False
        # The position of the first stored failure of a step or child, or 0.
        self.first_failure = 0

    def _init_level_4(self) -> None:
        """Sets the fields that are stored from feature level 4 on."""
        # The bytes that this workflow adds to the total of its queue and name.
        self.counted = 0
        # The value of `last` after a drop that kept unread signals, or 0. Scans skip the steps up
        # to this position, which are only signals and the cancellation request.
        self.kept_to = 0
        # For each signal name, the position of the latest dropped signal.
        self.read_to: dict[str, int] = {}
        # The generation in which `read_to` was last cleared.
        self.read_since = 0
        # The workflow's code has fully processed all results below this position.
        self.passed = 0
        # The number of signals that are marked as read (`signals.py`).
        self.read_count = 0
        # Whether those marks are complete: `UNKNOWN`, `SEARCHING` or `KNOWN`.
        self.reads = UNKNOWN
        # The hashes of dropped signals have the numbers in `range(key_low, key_high)`.
        self.key_low = 0
        self.key_high = 0
        # Whether another workflow may be waiting for an answer from this workflow.
        self.has_askers = False
        # The number of signals that have `StoredStep.start`.
        self.start_count = 0
        # Whether those signals are being moved to the next task with the same unique key.
        self.hands_on = False
        # Whether the children still have to be stopped because an ancestor was redriven.
        self.is_replaced = False
        # Whether the workflow expects further signals. This is set when it receives a signal with
        # `start`, or reads signals in a loop. It is cleared when it stops accepting a signal name.
        self.has_mailbox = False
        # Whether this is a child whose original arguments were replaced by a restart.
        self.has_restarted = False

    def _init_level_5(self) -> None:
        """Sets the fields that are stored from feature level 5 on."""
        # The number of notes that are exempt from the step limit (`is_turn_note`, `is_key_note`).
        self.turn_note_count = 0
        # The number of steps that record the workflow's compensation (`undo_log.py`).
        self.undo_entry_count = 0
        # Whether dead children still need a note that this workflow has rolled back.
        self.marks_children = False
        # How many generations have kept the idempotency keys, apart from those in `fatal_runs`:
        # the tokens that were removed to keep that list short, and each `RedriveKeepingKeys`.
        self.same_key_drops = 0
        # `start_count`, split by signal name. The sum can be too low, because the number of names
        # is limited and signals from before level 5 were not counted.
        self.start_counts: dict[str, int] = {}
        # The bytes of the signals in `start_counts`.
        self.start_size = 0
        # While `hands_on` is set, the unique key. Empty if the move began below feature level 5.
        self.handing_key = b""
        # The position up to which the signals have been handed on.
        self.handed_to = 0
        # The workflow that will receive the remaining signals, if it is known (`backlog.py`).
        self.stores_for = b""
        # The ended tasks that still store signals for this workflow, newest signals first.
        self.backlog: list[bytes] = []
        # The target number of unread signals per name. Signals move in from the backlog to meet it.
        self.backlog_wanted = 0
        # The events that can end the latest wait (`taskq/messages/awaited.py`); empty if unknown.
        self.awaited = b""
        # The value of `ended` when that wait began.
        self.ended_at_wait = 0
        # The cluster time of the next deadlock check, or 0.
        self.check_due = 0
        # Whether the workflow was chosen to fail in order to end a deadlock.
        self.is_deadlock_victim = False

    @property
    def life(self) -> int:
        """Returns 1 plus the number of restarts and of redrives that have changed the keys.

        `generation` counts those events, but also the drops that keep the idempotency keys.
        """
        return 1 + self.generation - len(self.fatal_runs) - self.same_key_drops

    @property
    def step_count(self) -> int:
        """Returns the number of steps that count towards the task's step limit."""
        return self.count - self.turn_note_count

    @property
    def whole_size(self) -> int:
        """Returns the bytes of the steps plus those of the hashes of dropped signals."""
        return self.size + KEY_SIZE * (self.key_high - self.key_low)

    def encode(self) -> bytes:
        """Returns the record. The order of the fields must match `decode`."""
        optional = self._optional_fields()
        # fmt: off
        return pack(
            self.origin, self.depth, self.phase, self.last, self.low, self.ended, self.told,
            self.generation, self.count, self.size, self.signal_count, self.signal_size,
            self.open_children, self.wanted_ended, self.wanted_told, self.note, self.until,
            self.cancel, self.cancel_point, self.marked_by, self.fatal_runs, self.has_chore,
            self.cursor, self.sweep, self.drop_from, self.read_signals, self.change_id,
            self.waited_wall, self.waited_attempt, *optional,
        )
        # fmt: on

    def _optional_fields(self) -> list[Any]:
        """Returns the fields that were added to the record after feature level 3.

        They form seven groups, and the record ends after the last group that is in use. Released
        versions write the same lengths, so add new fields only at the end.
        """
        counted: list[Any] = [self.counted]
        kept_signals: list[Any] = [self.kept_to, self.read_to, self.read_since]
        passed: list[Any] = [self.passed]
        read_marks: list[Any] = [self.read_count, self.reads, self.key_low, self.key_high]
        # fmt: off
        mailbox: list[Any] = [
            self.has_askers, self.start_count, self.is_replaced, self.hands_on,
            self.has_mailbox, self.has_restarted,
        ]
        level_5: list[Any] = [
            self.turn_note_count, self.undo_entry_count, self.marks_children, self.same_key_drops,
            self.start_counts, self.start_size, self.handing_key, self.handed_to,
            self.stores_for, self.backlog, self.backlog_wanted,
            self.awaited, self.ended_at_wait, self.check_due, self.is_deadlock_victim,
        ]
        # fmt: on
        level_6: list[Any] = [self.keys_from, self.keeps_keys, self.first_failure]
        if any(level_6):
            return [*counted, *kept_signals, *passed, *read_marks, *mailbox, *level_5, *level_6]
        if any(level_5):
            return [*counted, *kept_signals, *passed, *read_marks, *mailbox, *level_5]
        if any(mailbox):
            return [*counted, *kept_signals, *passed, *read_marks, *mailbox]
        if self.reads or self.read_count or self.key_high:
            return [*counted, *kept_signals, *passed, *read_marks]
        if self.passed:
            return [*counted, *kept_signals, *passed]
        if self.kept_to:
            return [*counted, *kept_signals]
        if self.counted:
            return counted
        return []

    @staticmethod
    def decode(task_id: bytes, record: bytes) -> StepsHead:
        """Decodes a record. Optional fields that the record lacks keep their defaults."""
        head = StepsHead(task_id)
        head.is_stored = True
        # fmt: off
        (
            head.origin, head.depth, head.phase, head.last, head.low, head.ended, head.told,
            head.generation, head.count, head.size, head.signal_count, head.signal_size,
            head.open_children, head.wanted_ended, head.wanted_told, head.note, head.until,
            head.cancel, head.cancel_point, head.marked_by, head.fatal_runs, head.has_chore,
            head.cursor, head.sweep, head.drop_from, head.read_signals, head.change_id,
            head.waited_wall, head.waited_attempt, *rest,
        ) = unpack(record)
        # fmt: on
        # Each block reads one of the groups of `_optional_fields`.
        if rest:
            head.counted = rest[0]
        if len(rest) > 1:
            head.kept_to, head.read_to, head.read_since = rest[1:4]
        if len(rest) > 4:
            head.passed = rest[4]
        if len(rest) > 5:
            head.read_count, head.reads, head.key_low, head.key_high = rest[5:9]
        if len(rest) > 9:
            head.has_askers, head.start_count, head.is_replaced, head.hands_on = rest[9:13]
            head.has_mailbox, head.has_restarted = rest[13:15]
        if len(rest) > 15:
            head.turn_note_count, head.undo_entry_count = rest[15:17]
            head.marks_children, head.same_key_drops = rest[17:19]
            head.start_counts, head.start_size, head.handing_key, head.handed_to = rest[19:23]
            head.stores_for, head.backlog, head.backlog_wanted = rest[23:26]
            head.awaited, head.ended_at_wait, head.check_due, head.is_deadlock_victim = rest[26:30]
        if len(rest) > 30:
            head.keys_from, head.keeps_keys, head.first_failure = rest[30:33]
        return head

    def is_dropped(self, step: StoredStep) -> bool:
        """Returns whether a step's result was discarded when the task died.

        The record remains for display, but the next run executes the step again.
        """
        return step.marked_by in self.fatal_runs and bool(step.outcome)


def step_key(task_id: bytes, position: int) -> bytes:
    """Returns the key of a step's record."""
    return STEP + task_id + keys.u64(position)


def name_key(task_id: bytes, name: str, kind: str = "") -> bytes:
    """Returns the key that maps a step's name to its position.

    Signals and the cancellation request have their own namespace, so they require `kind`.
    """
    namespace = b"s" if kind in (SIGNAL, CANCEL) else b"n"
    return HEAD + task_id + namespace + name.encode()


def child_key(task_id: bytes, child_id: bytes) -> bytes:
    """Returns the key that maps an open child's id to the position of its step."""
    return HEAD + task_id + b"c" + child_id


def dropped_key(task_id: bytes, digest: bytes) -> bytes:
    """Returns the key that remembers a dropped signal by the hash of its `name/key`."""
    return HEAD + task_id + b"k" + digest


def age_key(task_id: bytes, number: int) -> bytes:
    """Returns the key that maps a sequence number to the hash of a dropped signal."""
    return HEAD + task_id + b"o" + keys.u64(number)


def timer_key_suffix(task_id: bytes, step: StoredStep) -> bytes:
    """Returns the part of a timer's key that follows the due time."""
    return task_id + keys.u64(step.made)
