"""What a feature adds to the machine: flow control, schedules, maps, steps and output each have a
folder, whose `feature.py` fills in this form. `features.py` lists them; the core imports none."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol

from taskq.errors import Refusal
from taskq.machine.records.view import View
from taskq.machine.store.task import Task
from taskq.results import Cause

if TYPE_CHECKING:
    from taskq.machine.live.queue import Queue
    from taskq.machine.live.state import State

# The fields of `Feature` that `State.tell` calls, and those that `State.ask` calls.
Move = Literal[
    "submitted",
    "readied",
    "started",
    "stopped",
    "suspended",
    "resumed",
    "ended",
    "erased",
    "removed",
]
Asked = Literal["redrive", "replaced_by", "paused", "keeps_id", "cause", "deadlocked"]


class Limit(Protocol):
    """What the asker may know of. `only`: the queue if it is a single one, else None."""

    @property
    def only(self) -> str | None: ...

    @property
    def pattern(self) -> str: ...

    @property
    def mark(self) -> bytes:
        """What the ids of its workers begin with."""

    def covers(self, queue: str, /) -> bool:
        """Whether of this queue and its tasks."""

    def holds(self, worker_id: bytes, /) -> bool:
        """Whether of this worker."""


class Tally(Protocol):
    """Finds out whether the records of a feature are all there; see `account.py`."""

    def take(self, key: bytes, record: bytes) -> None:
        """The next record of one of the feature's families; keys ascend."""

    def take_task(self, task: Task) -> None:
        """A task that has terms, a line, steps or output."""

    def mistakes(self) -> Iterator[str]:
        """What does not add up, when all records were taken."""


class Lines(NamedTuple):
    """Keeps ready tasks in lines beside their queue (`Task.line`). One feature fills it in."""

    # Whether a ready task must go into a line that claims pass.
    wants: Callable[[State, Task], bool]
    # A ready task takes its place in its line, is taken from it by a claim, or leaves it otherwise.
    enter: Callable[[State, Task], None]
    take: Callable[[State, Task], object]
    leave: Callable[[State, Task], None]
    # Before a claim: lets time count for at most so many limits.
    open_due: Callable[[State, int], int]
    # Whether a claim from a queue has to call `wants` and `next_in_turn`.
    concerns: Callable[[State, str], bool]
    # The id of the task of a line that is next in a queue. Empty if the given one is next, the
    # first outside of lines, or if none may start.
    next_in_turn: Callable[[State, str, Task | None], bytes]
    # Ids of at most so many tasks in the lines of a queue, alike on every node.
    ready_ids: Callable[[State, str, int], list[bytes]]
    # For questions: place and id of the first task of a line, and of the lines of a queue.
    front: Callable[[State, int], bytes]
    fronts: Callable[[State, str], list[bytes]]
    # About how many ready tasks of a queue could start, and whether a claim is useful without any.
    startable_count: Callable[[State, Queue], int]
    awaits_claim: Callable[[State, str], bool]
    # How many runs a limit lets start.
    room_of: Callable[[State, str], int]
    # How many workflows of a queue are held, and the bytes of all held ones. "" is every queue.
    held: Callable[[State, str], tuple[int, int]]


class Steps(NamedTuple):
    """Keeps the steps of tasks (`Task.steps`, `Task.parent`). One feature fills it in."""

    # A task with steps moves from one state to another.
    moved: Callable[[State, Task, int, int], None]
    # A task with steps or a parent is in a final state; with its result, if that is kept.
    ended: Callable[[State, Task, bytes | None], None]
    # A task with steps is deleted. The feature keeps its id known, at least until that time.
    removed: Callable[[State, Task, int], None]
    # A task that has begun its steps and not ended is to be cancelled. It saves the task.
    cancel: Callable[[State, Task], None]
    # A task that has not ended counts as begun from now on. `cancel` must follow, unless the task
    # runs and has `cancel_requested`.
    begin: Callable[[State, Task], None]
    # How many signals a task with `ENDED_WITH_SIGNALS` has not read; 0 if it has not ended.
    unread: Callable[[State, Task], int]
    # A task with steps is about to be made ready before its time, by an operator.
    run_now: Callable[[State, Task], None]
    # Whether tasks with the name and queue of a new task have had steps.
    is_workflow: Callable[[State, Task], bool]
    # Whether a task has not begun its steps, and no other workflow needs it.
    can_wait: Callable[[State, Task], bool]


class Told(NamedTuple):
    """What the status of a task says about its output."""

    progress: float | None = None
    progress_of: float | None = None
    has_output: bool = False
    has_log: bool = False


class Output(NamedTuple):
    """Keeps the output of tasks. One feature fills it in, and is called only if
    `Task.has_output`."""

    # A run begins, which has the task's token.
    started: Callable[[State, Task], None]
    # The run has stored the result of a step.
    step_ended: Callable[[State, Task, str], None]
    # A workflow is to run again from the top or from a step.
    rewound: Callable[[State, Task], None]
    # The run with the task's token has restarted its workflow. `rewound` follows.
    restarted: Callable[[State, Task], None]
    # The task is about to be in this state.
    moved: Callable[[State, Task, int], None]
    removed: Callable[[State, Task], None]
    told: Callable[[State, Task], Told]


class Feature(NamedTuple):
    """A feature writes nothing until one of its commands was applied: at feature level 1 the state
    must stay as older nodes make it."""

    # Command -> the function that carries it out.
    handlers: dict[type, Callable[[State, Any], Any]]
    # Question -> the function that answers it.
    questions: dict[type, Callable[[State, Any, Limit | None], Any]]
    # Message -> why a key that is limited to some queues may not send it, or None. Such keys may
    # not send messages that are missing here.
    scope_rules: dict[type, Callable[[State, Any, Limit], Refusal | None]]
    # The class of what it keeps in memory, made at a start. `state.memory(that class)` returns it.
    memory: Callable[[View], object]
    # The first byte of each kind of key that it writes. No two features share one.
    families: tuple[bytes, ...]
    # Question with `wait_ms` -> what must come up in `State.written` or `State.ended` before it has
    # an answer. Empty if it has one now.
    awaited: Mapping[type, Callable[[State, Any], list[bytes]]] = {}
    # Commands that are refused while the disk is nearly full.
    growing: tuple[type, ...] = ()
    # Questions that read many records: a round of the loop answers one.
    listings: tuple[type, ...] = ()
    # When `advance` is due next: (cluster time, wall time), `NEVER` if it is not.
    next_due: Callable[[State], tuple[int, int]] | None = None
    # Acts on at most so many deadlines, in an `Advance`; returns how many it were.
    advance: Callable[[State, int], int] | None = None
    # Called after the commands of each entry. `state.ended` has the tasks that ended in it.
    settle: Callable[[State], None] | None = None
    # What checks the records of its families.
    tally: Callable[[], Tally] | None = None

    # It hears of the moves of tasks whose terms control the flow. While this is true it hears of
    # all tasks, and at other times it may. Only its commands and moves may make it true.
    watches_all: Callable[[State], bool] | None = None
    # Moves, told before the task is saved. `submitted`: it has no state yet. `started`, `stopped`:
    # a run, which has the task's token. `ended`: it is in a final state. `removed`: it is deleted.
    # `erased`: before that, if an operator deletes it and it is not dead. `suspended`: it is about
    # to wait for its steps. `resumed`: that wait is over, and it is about to be ready.
    submitted: Callable[[State, Task], None] | None = None
    readied: Callable[[State, Task], None] | None = None
    started: Callable[[State, Task], None] | None = None
    stopped: Callable[[State, Task], None] | None = None
    suspended: Callable[[State, Task], None] | None = None
    resumed: Callable[[State, Task], None] | None = None
    ended: Callable[[State, Task], None] | None = None
    erased: Callable[[State, Task], None] | None = None
    removed: Callable[[State, Task], None] | None = None
    # Prepares a dead task for its redrive, or refuses that.
    redrive: Callable[[State, Task], Refusal | None] | None = None
    # Before a task with terms is tried again: the id of one that runs instead, or empty.
    replaced_by: Callable[[State, Task], bytes] | None = None
    # A queue was paused.
    paused: Callable[[State, str], None] | None = None
    # The time of an id without a task is over; whether the feature has given it more.
    keeps_id: Callable[[State, bytes], bool] | None = None
    # Why it holds back a task that is ready, suspended, or scheduled without a time.
    cause: Callable[[State, Task], Cause | None] | None = None
    # The ids of those tasks that a run waits for in vain.
    deadlocked: Callable[[State, list[Task]], set[bytes]] | None = None
    lines: Lines | None = None
    steps: Steps | None = None
    output: Output | None = None
