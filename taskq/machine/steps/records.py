"""The records of steps. A start reads only `X`, and the first deadlines of C, D, V, W, 1 and 2.

H <id>                     head of a task's steps
H <id> n <name>            position of a step       H <id> s <name/key>   position of a signal
                                                    and then that of the wait which has read it
H <id> c <child's id>      position of the step of an open child
H <id> k <hash>            key of a dropped signal  H <id> o <number 8>   such a hash, by age
Y <id> <position 8>        step; its position is the number of its result, or else `made`
V <due 8> <id> <made 8>    open timer in cluster time        W ...        in wall time
C <since 8> <id>           the task has children to cancel, or steps to drop
D <since 8> <id>           the task is gone, and its steps are to be deleted
X                          counts (`StepCounts`)
X <queue> 00 <name>        a name of workflows, and the bytes of its open ones
0 <bound>                  a line of parents that wait for room    1 <due 8> <bound>   its next look
0 <bound> <since 8> <id>   a parent in that line
2 <due 8> <id>             the next check whether a suspended workflow is in a deadlock
"""

from __future__ import annotations

import json
import re
from typing import Any, Final, NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.store.task import BY_ELAPSED, BY_WALL, NO_DUE, OPEN
from taskq.messages.steps import StepKind, StepOutcome
from taskq.primitives.hints import mypyc_attr

HEAD: Final = b"H"
STEP: Final = b"Y"
CHORE: Final = b"C"
ERASURE: Final = b"D"
ROOM: Final = b"0"
LOOK: Final = b"1"
CHECK: Final = b"2"
TIMERS: Final = {BY_ELAPSED: b"V", BY_WALL: b"W"}

CHILD: Final[str] = StepKind.CHILD.value
TIMER: Final[str] = StepKind.TIMER.value
SIGNAL: Final[str] = StepKind.SIGNAL.value
CANCEL: Final[str] = StepKind.CANCEL.value
OK: Final[str] = StepOutcome.OK.value

# What a step costs beside its texts and its value. For limits in bytes.
STEP_SIZE: Final = 100
# The same for the key of a dropped signal, with its two records.
KEY_SIZE: Final = 80

# `StepsHead.reads`: whether all signals that waits have read are marked. They are not if the task
# had signals below feature level 4. Then its steps are searched when it ends.
UNKNOWN: Final = 0
SEARCHING: Final = 1
KNOWN: Final = 2

_WAITS: Final = (StepKind.WAIT.value, StepKind.FIRST.value)
# Any worker may have written the value, and the parser's limits depend on the version of Python.
# So only its string is parsed. A character of a name takes at most 12 bytes.
_READ: Final = re.compile(rb'\{ ?"signal" ?: ?("(?:[^"\\]|\\.){1,5000}") ?\}')

# `StepsHead.phase` is that of its task (`phase_of`), or this if the task is gone.
ERASED: Final = 3

# `StepsHead.sweep`: which open children are to be cancelled. SPARING: neither shielded ones, nor
# those after the cancel point.
NO_SWEEP: Final = 0
SPARING: Final = 1
ALL: Final = 2
BY_FORCE: Final = 3


class StoredStep(NamedTuple):
    """The record of a step."""

    name: str
    kind: str
    made: int
    made_wall: int
    outcome: str = ""  # empty: it is open
    ended_wall: int = 0
    value: bytes | None = None
    error_type: str = ""
    error: str = ""
    child_id: bytes | None = None
    child_name: str = ""
    due_clock: int = NO_DUE
    due_ms: int = 0
    marked_by: int = 0  # the token of a run that wants it dropped if the task dies
    # Of a signal, from feature level 4 on.
    asked: bool = False  # its sender waits for an answer
    start: bytes = b""  # until it is read, the packed task that its sender would have started
    askers: Any = ()  # the timers that wait for its answer: task id, origin and position of each
    # From feature level 5 on.
    digest: int = 0  # see `Step.digest`
    key_expires: bool = False  # of a signal: its key was generated, and has not been repeated
    receiver: bytes = b""  # of the open timer of an ask: the task that has its signal now


_LEVEL_3_FIELD_COUNT: Final[int] = StoredStep._fields.index("asked")
_LEVEL_4_FIELD_COUNT: Final[int] = StoredStep._fields.index("digest")


def encode_step(step: StoredStep) -> bytes:
    """The record. It has the bytes of the lowest feature level that has all its fields."""
    if step.digest or step.key_expires or step.receiver:
        return pack(*step)
    if step.asked or step.start or step.askers:
        return pack(*step[:_LEVEL_4_FIELD_COUNT])
    return pack(*step[:_LEVEL_3_FIELD_COUNT])


def size_of(step: StoredStep) -> int:
    """The bytes that a step is counted with."""
    texts = step.name + step.error_type + step.error + step.child_name
    return STEP_SIZE + len(texts.encode()) + len(step.value or b"") + len(step.start)


def signal_read_by(step: StoredStep) -> str:
    """The `name/key` of the signal that a step has read; empty if it has read none."""
    found = _READ.fullmatch(step.value) if step.value and step.kind in _WAITS else None
    try:
        name: str = "" if found is None else json.loads(found[1].decode())
        name.encode()  # JSON can spell half of a surrogate pair
    except ValueError:
        return ""
    return name


@mypyc_attr(acyclic=True)
class StepsHead:
    """What a task has beside its steps."""

    def __init__(self, task_id: bytes, origin: int = 0, depth: int = 0) -> None:
        self.id = task_id
        self.is_stored = False
        self.origin = origin  # tells it from the head of an earlier task with the same id
        self.depth = depth
        self.phase = OPEN
        self.last = 0
        self.low = 0  # no step has a position up to here
        self.ended = self.told = self.generation = 0
        self.count = self.size = self.signal_count = self.signal_size = self.open_children = 0
        # The last wait. `wanted_told` is 0 once a count has been reached.
        self.wanted_ended = self.wanted_told = 0
        self.note = ""
        self.until = 0  # the position of a timer
        # The numbers of the request to cancel, and of the step at which a run has noticed it.
        self.cancel = self.cancel_point = 0
        # The token of the last run that marked steps, and those of such runs in which it died.
        self.marked_by = 0
        self.fatal_runs: list[int] = []
        # What `chores.py` has yet to do: first the sweep, then the drop.
        self.has_chore = False
        self.cursor = 0
        self.sweep = NO_SWEEP
        self.drop_from = 0
        self.read_signals: list[int] | None = None  # not None: the drop is that of a restart
        self.change_id: bytes | None = None  # of the last `RedriveFrom`
        # For traces: when the last wait began, or 0 if it was over at once; and `attempt` then.
        self.waited_wall = self.waited_attempt = 0
        # The backlog of signals that the last drop has left, from feature level 4 on. Up to the
        # position `kept_to` there are only signals and the cancel; 0: there is no backlog.
        self.kept_to = 0
        # By name, the number of the last signal that was dropped after the generation `read_since`.
        self.read_to: dict[str, int] = {}
        self.read_since = 0
        self.counted = 0  # its part of `name_size`
        self.passed = 0  # see `StepPage.passed`
        # From feature level 4 on, how many of the signals are marked as read (`signals.py`).
        self.read_count = 0
        self.reads = UNKNOWN
        # The keys of dropped signals have the numbers from `key_low` up to before `key_high`.
        self.key_low = self.key_high = 0
        # Whether a workflow may wait for the answer to one of its signals.
        self.has_askers = False
        # How many signals have a `start`, and whether `chores.py` is handing them on.
        self.start_count = 0
        self.hands_on = False
        # Whether `chores.py` is telling its children that a redrive has replaced an ancestor.
        self.is_replaced = False
        # Whether it has got a signal with `start`, or read one in a loop, since it last closed one.
        self.has_mailbox = False
        # From feature level 4 on: its arguments are no longer those that its parent gave.
        self.has_restarted = False
        self._init_level_5()

    def _init_level_5(self) -> None:
        """Sets the fields that are stored from feature level 5 on."""
        # How many of `count` are notes about turns.
        self.turn_note_count = 0
        # The length of its undo log.
        self.undo_entry_count = 0
        # Whether `chores.py` is telling its dead children that it has run its undos.
        self.marks_children = False
        # How many of its deaths no longer fit into `fatal_runs`.
        self.forgotten_deaths = 0
        # By name, how many signals have a `start`. Those from before level 5 may be missing, and
        # so may further names if there are very many. The counts then add up to less.
        self.start_counts: dict[str, int] = {}
        # The bytes of the signals in `start_counts`.
        self.start_size = 0
        # The unique key whose signals it hands on; empty if that began below feature level 5.
        self.handing_key = b""
        # The position up to which it has handed them on.
        self.handed_to = 0
        # The workflow whose backlog they are (`backlog.py`); empty if there is none yet.
        self.stores_for = b""
        # The tasks that store its own backlog. The last one has the oldest signals.
        self.backlog: list[bytes] = []
        # How many unread signals of each name it is to get from there.
        self.backlog_wanted = 0
        # What it has awaited since its last `Wait` (`taskq/messages/awaited.py`); empty if unknown.
        self.awaited = b""
        # `ended` at that wait.
        self.ended_at_wait = 0
        # The cluster time of its next check for a deadlock; 0 if there is none.
        self.check_due = 0
        # Whether it was woken to fail, because it is the youngest in a deadlock.
        self.is_deadlock_victim = False

    @property
    def life(self) -> int:
        """See `StepPage.life`. Deaths raise the generation, too, and are left out."""
        return 1 + self.generation - len(self.fatal_runs) - self.forgotten_deaths

    @property
    def step_count(self) -> int:
        """How many steps count towards the limit of a task."""
        return self.count - self.turn_note_count

    @property
    def whole_size(self) -> int:
        """The bytes of its steps and of the keys of dropped signals, for the cluster's limits."""
        return self.size + KEY_SIZE * (self.key_high - self.key_low)

    def encode(self) -> bytes:
        """The record; must list the fields in the order of `decode`. New ones go at the end."""
        later: list[Any] = [self.counted, self.kept_to, self.read_to, self.read_since, self.passed]
        latest: list[Any] = [self.has_askers, self.start_count, self.is_replaced, self.hands_on]
        latest += [self.has_mailbox, self.has_restarted]
        level_5: list[Any] = [self.turn_note_count, self.undo_entry_count]
        level_5 += [self.marks_children, self.forgotten_deaths]
        level_5 += [self.start_counts, self.start_size, self.handing_key, self.handed_to]
        level_5 += [self.stores_for, self.backlog, self.backlog_wanted]
        level_5 += [self.awaited, self.ended_at_wait, self.check_due, self.is_deadlock_victim]
        if any(level_5):
            latest += level_5
        if self.reads or self.read_count or self.key_high or any(latest):
            later += [self.read_count, self.reads, self.key_low, self.key_high]
            later += latest if any(latest) else []
        else:
            del later[5 if self.passed else 4 if self.kept_to else 1 if self.counted else 0 :]
        # fmt: off
        return pack(
            self.origin, self.depth, self.phase, self.last, self.low, self.ended, self.told,
            self.generation, self.count, self.size, self.signal_count, self.signal_size,
            self.open_children, self.wanted_ended, self.wanted_told, self.note, self.until,
            self.cancel, self.cancel_point, self.marked_by, self.fatal_runs, self.has_chore,
            self.cursor, self.sweep, self.drop_from, self.read_signals, self.change_id,
            self.waited_wall, self.waited_attempt, *later,
        )
        # fmt: on

    @staticmethod
    def decode(task_id: bytes, record: bytes) -> StepsHead:
        """The head of a record."""
        head = StepsHead(task_id)
        head.is_stored = True
        # fmt: off
        (
            head.origin, head.depth, head.phase, head.last, head.low, head.ended, head.told,
            head.generation, head.count, head.size, head.signal_count, head.signal_size,
            head.open_children, head.wanted_ended, head.wanted_told, head.note, head.until,
            head.cancel, head.cancel_point, head.marked_by, head.fatal_runs, head.has_chore,
            head.cursor, head.sweep, head.drop_from, head.read_signals, head.change_id,
            head.waited_wall, head.waited_attempt, *later,
        ) = unpack(record)
        # fmt: on
        if later:
            head.counted = later[0]
        if len(later) > 1:
            head.kept_to, head.read_to, head.read_since = later[1:4]
        if len(later) > 4:
            head.passed = later[4]
        if len(later) > 5:
            head.read_count, head.reads, head.key_low, head.key_high = later[5:9]
        if len(later) > 9:
            head.has_askers, head.start_count, head.is_replaced, head.hands_on = later[9:13]
            head.has_mailbox, head.has_restarted = later[13:15]
        if len(later) > 15:
            head.turn_note_count, head.undo_entry_count = later[15:17]
            head.marks_children, head.forgotten_deaths = later[17:19]
            head.start_counts, head.start_size, head.handing_key, head.handed_to = later[19:23]
            head.stores_for, head.backlog, head.backlog_wanted = later[23:26]
            head.awaited, head.ended_at_wait, head.check_due, head.is_deadlock_victim = later[26:30]
        return head

    def is_dropped(self, step: StoredStep) -> bool:
        """Whether a step is only kept to be shown."""
        return step.marked_by in self.fatal_runs and bool(step.outcome)


def step_key(task_id: bytes, position: int) -> bytes:
    """The key of a step's record."""
    return STEP + task_id + keys.u64(position)


def name_key(task_id: bytes, name: str, kind: str = "") -> bytes:
    """The key that finds a step by its name. Only signals and the cancel need their kind."""
    return HEAD + task_id + (b"s" if kind in (SIGNAL, CANCEL) else b"n") + name.encode()


def child_key(task_id: bytes, child_id: bytes) -> bytes:
    """The key that finds the step of an open child."""
    return HEAD + task_id + b"c" + child_id


def dropped_key(task_id: bytes, digest: bytes) -> bytes:
    """The key that says that the task has had a signal whose name and key have this hash."""
    return HEAD + task_id + b"k" + digest


def age_key(task_id: bytes, number: int) -> bytes:
    """The key that finds such a hash by its number."""
    return HEAD + task_id + b"o" + keys.u64(number)


def timer_rest(task_id: bytes, step: StoredStep) -> bytes:
    """What follows the time in the key of a timer."""
    return task_id + keys.u64(step.made)
