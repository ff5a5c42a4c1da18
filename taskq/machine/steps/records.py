"""The records of steps. A start reads only `X`, and the first deadlines of C, D, V and W.

H <id>                     head of a task's steps
H <id> n <name>            position of a step       H <id> s <name/key>   position of a signal
H <id> c <child's id>      position of the step of an open child
Y <id> <position 8>        step; its position is the number of its result, or else `made`
V <due 8> <id> <made 8>    open timer in cluster time        W ...        in wall time
C <since 8> <id>           the task has children to cancel, or steps to drop
D <since 8> <id>           the task is gone, and its steps are to be deleted
X                          counts (`StepCounts`)    X <queue> 00 <name>   a name of workflows
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from operator import attrgetter
from typing import Final, NamedTuple

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.store.task import BY_ELAPSED, BY_WALL, COMPLETED, DEAD, NO_DUE
from taskq.messages.steps import StepKind, StepOutcome

HEAD: Final = b"H"
STEP: Final = b"Y"
CHORE: Final = b"C"
ERASURE: Final = b"D"
TIMERS: Final = {BY_ELAPSED: b"V", BY_WALL: b"W"}

CHILD: Final[str] = StepKind.CHILD.value
TIMER: Final[str] = StepKind.TIMER.value
SIGNAL: Final[str] = StepKind.SIGNAL.value
CANCEL: Final[str] = StepKind.CANCEL.value
OK: Final[str] = StepOutcome.OK.value

# What a step costs beside its texts and its value. For limits in bytes.
STEP_SIZE: Final = 100

# `Head.phase`, as `StepCounts.add_size` takes it. ERASED: the task is gone.
OPEN: Final = 0
FINISHED: Final = 1
BURIED: Final = 2
ERASED: Final = 3

# `Head.sweep`: which open children are to be cancelled. SPARING: not those after the cancel point.
NO_SWEEP: Final = 0
SPARING: Final = 1
ALL: Final = 2
BY_FORCE: Final = 3


class Stored(NamedTuple):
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

    @property
    def size(self) -> int:
        """The bytes that it is counted with."""
        texts = self.name + self.error_type + self.error + self.child_name
        return STEP_SIZE + len(texts.encode()) + len(self.value or b"")


@dataclass(slots=True)
class Head:
    """What a task has beside its steps. Stored by position: add new fields at the end."""

    id: bytes
    is_stored: bool
    origin: int  # tells it from the head of an earlier task with the same id
    depth: int
    phase: int = OPEN
    last: int = 0
    low: int = 0  # no step has a position up to here
    ended: int = 0
    told: int = 0
    generation: int = 0
    count: int = 0
    size: int = 0
    signal_count: int = 0
    signal_size: int = 0
    open_children: int = 0
    # The last wait. `wanted_told` is 0 once a count has been reached.
    wanted_ended: int = 0
    wanted_told: int = 0
    note: str = ""
    until: int = 0  # the position of a timer
    # The numbers of the request to cancel, and of the step at which a run has noticed it.
    cancel: int = 0
    cancel_point: int = 0
    # The token of the last run that marked steps, and those of such runs in which the task died.
    marked_by: int = 0
    fatal_runs: list[int] = field(default_factory=list)
    # What `chores.py` has yet to do: first the sweep, then the drop.
    has_chore: bool = False
    cursor: int = 0
    sweep: int = NO_SWEEP
    drop_from: int = 0
    read_signals: list[int] | None = None  # not None: the drop is that of a restart
    change_id: bytes | None = None  # of the last `RedriveFrom`
    # For traces: when the last wait began, or 0 if it was over at once; and `attempt` then.
    waited_wall: int = 0
    waited_attempt: int = 0

    def encode(self) -> bytes:
        """The record."""
        return pack(*_stored_fields(self))

    @staticmethod
    def decode(task_id: bytes, record: bytes) -> Head:
        """The head of a record."""
        return Head(task_id, True, *unpack(record))

    def is_dropped(self, step: Stored) -> bool:
        """Whether a step is only kept to be shown."""
        return step.marked_by in self.fatal_runs


_stored_fields: Final = attrgetter(*[one.name for one in fields(Head)[2:]])


def phase_of(task_state: int) -> int:
    """The phase of the steps of a task in this state."""
    return OPEN if task_state < COMPLETED else BURIED if task_state == DEAD else FINISHED


def step_key(task_id: bytes, position: int) -> bytes:
    """The key of a step's record."""
    return STEP + task_id + keys.u64(position)


def name_key(task_id: bytes, name: str, kind: str = "") -> bytes:
    """The key that finds a step by its name. Only signals and the cancel need their kind."""
    return HEAD + task_id + (b"s" if kind in (SIGNAL, CANCEL) else b"n") + name.encode()


def child_key(task_id: bytes, child_id: bytes) -> bytes:
    """The key that finds the step of an open child."""
    return HEAD + task_id + b"c" + child_id


def timer_rest(task_id: bytes, step: Stored) -> bytes:
    """What follows the time in the key of a timer."""
    return task_id + keys.u64(step.made)


def workflow_key(queue: str, name: str) -> bytes:
    """The key that says that tasks of this name have had steps in this queue."""
    return keys.STEP_COUNTS + queue.encode() + b"\0" + name.encode()
