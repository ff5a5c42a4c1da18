"""What a feature adds to the machine. The core imports no feature, and calls only this.

Flow control, schedules, maps, steps, output and the catalogue each have a folder, whose
`feature.py` fills in a `Feature`. `features.py` lists them. Three of them have fields in the head
of a task, so the core must call them in the middle of its rules, by hooks of their own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol

from taskq.errors import Refusal
from taskq.machine.live.scope import KeyScope
from taskq.machine.records.view import View
from taskq.machine.store.task import Task
from taskq.results import Cause

if TYPE_CHECKING:
    from taskq.machine.live.queue import Queue
    from taskq.machine.live.state import State

# The fields of `Feature` that `State.ask` calls.
Asked = Literal["redrive", "keeps_id", "cause"]


class Feature(NamedTuple):
    """A feature writes nothing until one of its commands was applied: at feature level 1 the state
    must stay as older nodes make it.

    No entry may keep a node busy for long, and no state may grow without a bound. For that, a
    feature has duties that are no fields here:

    - The leader packs commands into entries by their `weight` in the registry. It must cover all
      tasks, steps and keys that the handler touches (`growth/test_weights.py` in the unit tests).
    - A question that reads many records has `listing=True` there, so that a round of the node's
      loop answers only one.
    - Work that grows with the state is done in pieces. The leader proposes an `Advance` only when
      `next_due` says so, so what is left over must be due again at once.
    - If records stay with an ended task, `finished_size` and `dead_size` in `rules/removal.py` must
      count their bytes. Otherwise retention by bytes does not see them.
    - The upkeep of the disk needs no list of keys. It compacts all of them, and finds long runs of
      deleted ones after a scan was slow. A family that is taken from the front avoids such scans by
      storing where it begins, as `DueIndex.low` does.
    """

    # Command -> the function that carries it out.
    handlers: dict[type, Callable[[State, Any], Any]]
    # Question -> the function that answers it.
    questions: dict[type, Callable[[State, Any, KeyScope | None], Any]]
    # Message -> why a key that is limited to some queues may not send it, or None. Such keys may
    # not send messages that are missing here.
    scope_rules: dict[type, Callable[[State, Any, KeyScope], Refusal | None]]
    # The class of what it keeps in memory, made at a start. `state.memory(that class)` returns it.
    memory: Callable[[View], object]
    # The first byte of each kind of key that it writes. No two features share one.
    families: tuple[bytes, ...]
    # What checks the records of these families.
    tally: Callable[[], Tally]

    # Question with `wait_ms` -> what must come up in `State.written` or `State.ended` before it has
    # an answer. Empty if it has one now.
    awaited: Mapping[type, Callable[[State, Any], list[bytes]]] = {}
    # Commands that are refused while the disk is nearly full.
    growing: tuple[type, ...] = ()

    # When `advance` is due next: (cluster time, wall time), `NEVER` if it is not.
    next_due: Callable[[State], tuple[int, int]] | None = None
    # Acts on at most so many deadlines, in an `Advance`; returns how many it were.
    advance: Callable[[State, int], int] | None = None
    # Called after the commands of each entry. `state.ended` has the tasks that ended in it.
    settle: Callable[[State], None] | None = None

    # Prepares a dead task for its redrive, or refuses that.
    redrive: Callable[[State, Task], Refusal | None] | None = None
    # The time of an id without a task is over; whether the feature has given it more.
    keeps_id: Callable[[State, bytes], bool] | None = None
    # Why it holds back a task that is ready, suspended, or scheduled without a time.
    cause: Callable[[State, Task], Cause | None] | None = None

    # Each of these is filled in by one feature, and is `state.flow` and so on.
    flow: FlowHooks | None = None
    steps: StepHooks | None = None
    output: OutputHooks | None = None


class Tally(Protocol):
    """Finds out whether the records of a feature are all there; see `account.py`."""

    def take(self, key: bytes, record: bytes) -> None:
        """The next record of one of the feature's families; keys ascend."""

    def take_task(self, task: Task) -> None:
        """A task that has terms, a line, steps or output."""

    def mistakes(self) -> Iterator[str]:
        """What does not add up, when all records were taken."""


class FlowHooks(NamedTuple):
    """What the core calls of flow control, which keeps ready tasks in lines beside their queue
    (`Task.line`), and gives out unique keys."""

    # Whether it has to hear of the moves of all tasks, and not only of those whose terms control
    # the flow. The core asks at a start, and after each entry.
    watches_all: Callable[[State], bool]
    # Moves of a task, if `State.watch` is true for it. They are called in the middle of the move,
    # before the task is saved, so further submits must wait for `Feature.settle`.
    # It is new and has no state yet, or its suspension is over and it is about to be ready.
    admitted: Callable[[State, Task], None]
    # A run begins or ends, which has the task's token.
    started: Callable[[State, Task], None]
    stopped: Callable[[State, Task], None]
    # It is about to wait for its steps.
    suspended: Callable[[State, Task], None]
    # It is in a final state.
    ended: Callable[[State, Task], None]
    # An operator is about to delete it, and it has ended but is not dead.
    erased: Callable[[State, Task], None]

    # Before a task with terms is tried again: the id of one that runs instead, or empty.
    replaced_by: Callable[[State, Task], bytes]
    # A queue was paused.
    paused: Callable[[State, str], None]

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
    # The ids of those tasks that a run waits for in vain.
    deadlocked: Callable[[State, list[Task]], set[bytes]]


class WorkflowStatus(NamedTuple):
    """What the status of a task says about its steps; see `TaskView`."""

    undos: list[str]
    redrive_from: str
    has_run_undos: bool


class StepHooks(NamedTuple):
    """What the core calls of workflows, which keep the steps of tasks (`Task.steps`)."""

    # A task with steps moves from one state to another.
    moved: Callable[[State, Task, int, int], None]
    # A task with steps or a parent is in a final state; with its result, if that is kept.
    ended: Callable[[State, Task, bytes | None], None]
    # A task with steps is deleted. The feature keeps its id known, at least until that time.
    removed: Callable[[State, Task, int], None]
    # The bytes that the steps of a task are counted with.
    size: Callable[[State, Task], int]
    # A task that has begun its steps and not ended is to be cancelled. It saves the task.
    cancel: Callable[[State, Task], None]
    # The same for a dead task with steps, which stays dead unless it has undos pending.
    cancel_dead: Callable[[State, Task], None]
    # Whether a dead task is the child of a workflow that has run its undos.
    has_parent_rolled_back: Callable[[Task], bool]
    # For questions about a task that has begun its steps.
    status: Callable[[State, Task], WorkflowStatus]
    # A task that has not ended counts as begun from now on. `cancel` must follow, unless the task
    # runs and has `cancel_requested`.
    begin: Callable[[State, Task], None]
    # How many signals a task with `ENDED_WITH_SIGNALS` has not read; 0 if it has not ended.
    unread: Callable[[State, Task], int]
    # What a suspended task waits for, in words.
    note: Callable[[State, Task], str]
    # What defers or outlasts the cancellation of a task with `CANCEL_STORED`, in words.
    cancel_note: Callable[[State, Task], str]
    # A task with steps is about to be made ready before its time, by an operator.
    run_now: Callable[[State, Task], None]
    # Whether tasks with the name and queue of a new task have had steps.
    is_workflow: Callable[[State, Task], bool]
    # Whether a task has not begun its steps, and no other workflow needs it.
    can_wait: Callable[[State, Task], bool]
    # For those of these tasks that are in a cycle of waits, the members that a key may see.
    cycles: Callable[[State, list[Task], KeyScope | None], dict[bytes, list[str]]]


class OutputStatus(NamedTuple):
    """What the status of a task says about its output."""

    progress: float | None = None
    progress_of: float | None = None
    has_output: bool = False
    has_log: bool = False


class OutputHooks(NamedTuple):
    """What the core calls of output, and only for a task that `has_output`."""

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
    # The task is deleted.
    removed: Callable[[State, Task], None]
    # The bytes that its output is counted with.
    size: Callable[[State, Task], int]
    # For questions about the task.
    status: Callable[[State, Task], OutputStatus]
