"""Messages of workflows: a task has steps, and a step is a name that gets one result, once.

The result comes from the task's run, the end of a child, a timer or a signal. One counter of the
task numbers all that happens to its steps, in the order of the log.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Any, Final, NamedTuple

from taskq import limits
from taskq.commands import Error, ListLimit, NewPayload, RepeatId, Stale
from taskq.commands import Wait as WaitMs
from taskq.fields import Id, Int, JsonName, ListOf, MapOf, Maybe, Record, Text, Time
from taskq.messages.flow import NewTask
from taskq.registry import By, Role, Sort, message, route
from taskq.results import (
    NAME,
    STATE,
    U63,
    Count,
    CycleIds,
    Data,
    Done,
    DurationMs,
    Flag,
    MaybeData,
    OutcomeReply,
    QueueName,
    State,
    TaskId,
    TaskName,
    Token,
    WallMs,
    Word,
    Words,
)

# Most queues in `LoadSteps.yields_to`. A longer list would need a new message.
YIELD_QUEUE_COUNT_MAX: Final = 32
# The feature level of everything in this module.
LEVEL: Final = 3
# Keys of dropped signals that a task keeps. An older one stays known for the repeat window.
SIGNAL_KEY_COUNT_MAX: Final = 10_000
# Names in `StepPage.read_to`. After more, workers read all signals once again.
READ_NAME_COUNT_MAX: Final = 32
# Signals that one result may close, and the newer steps that it looks at before it gives up.
CLOSE_COUNT_MAX: Final = 32
# Follows the name of a step in the note that the workflow's own code has cancelled it.
INTERRUPTED_SUFFIX: Final = "/(interrupted)"
# Claims add this to the name of a task that has put a step or waited.
STEPS_SUFFIX: Final = "+steps"
# They add this instead if the task has undos or repeated names, so that older workers give it back.
NEW_STEPS_SUFFIX: Final = "+v5"
WORKFLOW_NAME_SIZE_MAX: Final = limits.TASK_NAME_SIZE_MAX - len(STEPS_SUFFIX)
# Characters in the name of a step or signal, and in the key of a signal.
NAME_SIZE_MAX: Final = 200
# The steps that belong to a step are called `name/part`, and a signal is the step `name/key`.
SEPARATOR: Final = "/"
STEP_NAME_SIZE_MAX: Final = 2 * NAME_SIZE_MAX + 1
# The size of a step's or signal's value that every cluster takes. From feature level 5 on, a higher
# `result_size_max` replaces it.
VALUE_SIZE_MAX: Final = limits.MIB
# From that level on, notes and entries of the undo log may exceed the limit by this many bytes,
# because they wrap a whole result or payload in further fields.
WRAPPING_SIZE_MAX: Final = 32 * limits.KIB
# Of the error of a step, so many bytes at its end are kept.
ERROR_SIZE_MAX: Final = 8 * limits.KIB
# Results, children, timers and drops of one command together.
COMMAND_COUNT_MAX: Final = limits.BATCH_COUNT_MAX
# Steps of one task, with its children and signals. Signals may take half of each.
STEP_COUNT_MAX: Final = 20_000
STEPS_SIZE_MAX: Final = 32 * limits.MIB
# Generations of children below a task that has no parent.
DEPTH_MAX: Final = 32
# What a task waits for whose children found no room.
ROOM_NOTE: Final = "room for its children"
# The built-in workflow whose payload is a plan of other tasks.
GRAPH_NAME: Final = "taskq.graph"
# A node sets this header on a graph from a limited key. Its children must match that pattern.
SCOPE_HEADER: Final = "taskq-scope"
# A cancel of the parent does not reach a child with this header, unless the cancel is forced.
SHIELDED_HEADER: Final = "taskq-shielded"
# Begins the last part of the name of a note by which a replay repeats the turns of a coroutine.
TURN_NOTE_PREFIX: Final = "(turn "
# The `idempotency_key` of a child is its id XOR this header, which is in hex. So a task to which
# the child passes its own headers still has another key.
KEY_HEADER: Final = "taskq-key"
# Follows the name of a child in `PutSteps.drops` if it is to be dropped only if it fails.
IF_FAILED_SUFFIX: Final = "/(if failed)"
# The bytes in the digest of a step's arguments.
DIGEST_SIZE: Final = 4
# Notes that the machine reads from feature level 5 on.
REPEATS_NOTE: Final = "(repeated names)"  # the workflow has repeated the name of a step
RESERVE_NOTE: Final = "(reserve)"  # its steps have filled their space
SWALLOWED_NOTE: Final = "(cancellation swallowed)"  # it has caught its cancellation, and continued
# Follows the name of a refused send in the note that the workflow did not catch its error.
UNCAUGHT_SUFFIX: Final = "/(uncaught)"
# A worker tells a run by it that its task has steps. The value is the cluster's id, for the cache.
RESUMED_HEADER = "taskq-resumed"


def is_name(text: str) -> bool:
    """Whether clients take a text as the name of a step or signal, or as the key of a signal."""
    return 0 < len(text) <= NAME_SIZE_MAX and text.isprintable()


def is_turn_note(kind: str, name: str) -> bool:
    """Whether a step is a note about turns. From feature level 5 on, `STEP_COUNT_MAX` leaves those
    out."""
    return kind == "note" and name.rpartition(SEPARATOR)[2].startswith(TURN_NOTE_PREFIX)


def answer_name(signal: str, number: int) -> str:
    """The name of the step that answers the signal `name/key` with this number."""
    return f"{signal.partition(SEPARATOR)[0]}{SEPARATOR}(answer {number})"


def read_name(signal: str, number: int) -> str:
    """The name of the step by which a loop has read the signal `name/key` with this number."""
    return f"{signal.partition(SEPARATOR)[0]}{SEPARATOR}(read {number})"


def dead_end_name(token: int) -> str:
    """The name of the note by which the run with this token says that a plain redrive would only
    raise a stored error again. Its value is the name of the step that has failed."""
    return f"(dead end {token})"


def close_name(signal: str) -> str:
    """The name of the step that closes the signals of this name."""
    return f"{signal}{SEPARATOR}(closed)"


class StepKind(StrEnum):
    """The kinds that the machine knows. A run may give its results any other, such as `step`."""

    CHILD = "child"  # its result is the end of a task
    TIMER = "timer"  # its result is that its time has come
    SIGNAL = "signal"  # has a name of its own: another step may have the same
    CANCEL = "cancel"  # the request to cancel the task; its name is empty
    # A result by which a run says where it has noticed that request. Open children that were made
    # before it are cancelled, later ones are not.
    CANCEL_POINT = "cancel_point"
    # In a `Wait`, no step, but the news that a step awaits its retry.
    BACKOFF = "backoff"
    # In a `Wait`, no step, but how far the run has come; see `StepPage.passed`.
    PASSED = "(passed)"
    # Alone in a `PutSteps`, no step, but the news that tasks of this name are workflows.
    WORKFLOW = "(workflow)"
    # Results of waits. With the value {"signal": "name/key"}, they have read that signal.
    WAIT = "wait"
    FIRST = "first"
    # What a run notes for later runs. From level 4 on, it gives the task no retries back.
    NOTE = "note"
    # From level 4 on: the answer to a signal, or with an error why it gets none (`answer_name`).
    ANSWER = "answer"
    # From level 4 on: the task takes no more signals of a name (`close_name`).
    CLOSE = "(close)"
    # From level 5 on: no step, but the digests of the arguments of a command's other steps.
    DIGESTS = "(digests)"
    # From level 5 on, in a `Wait`: no step, but what the task waits for (`awaited.py`).
    AWAITED = "(awaited)"


class StepOutcome(StrEnum):
    """What kind of result a step has."""

    OPEN = ""  # none yet
    OK = "ok"
    FAILED = "failed"  # the run has stored an error, or the child is dead
    CANCELLED = "cancelled"  # the child was cancelled, or the timer stopped
    EXPIRED = "expired"  # the TTL of the child ended
    REFUSED = "refused"  # the child could not be submitted; `error_type` is the error code
    TOO_LARGE = "too_large"  # the child has completed, but its result does not fit


_NAME = Text(STEP_NAME_SIZE_MAX, 1)
StepName = Annotated[str, _NAME, "name of the step"]
MaybeName = Annotated[str, Text(_NAME.size_max)]
MaybeId = Annotated[bytes | None, Maybe(Id())]
ErrorType = Annotated[str, Text(200), "name of the error's type; empty: none"]
Ended = Annotated[Count, "how many children have got their result so far; it never falls"]
Told = Annotated[Count, "how many signals, timers and cancels have come so far; it never falls"]
Generation = Annotated[Count, "grows whenever steps are dropped"]
Origin = Annotated[Count, "tells the steps from those of an earlier task with this id; 0: none"]
Last = Annotated[Count, "the greatest number that the task has given out"]
CancelNumber = Annotated[Count, "number of the cancellation request, or 0 without one"]
RetriesLeft = Annotated[Count, "how often the task would be retried if its run failed now"]
After = Annotated[Count, "only steps that were made, ended or dropped after this number"]
SignalName = Annotated[str, Text(NAME_SIZE_MAX, 1), "name of the signal, without `/`"]
SignalValue = Annotated[Data, "JSON of at most `result_size_max` bytes; empty: null"]
UniqueKey = Annotated[str, Text(limits.UNIQUE_SIZE_MAX, 1), "the unique key"]


class StepResult(NamedTuple):
    """A result that a run stores: a value, or with `error_type` an error."""

    name: StepName
    kind: Annotated[str, Text(40, 1), "any word but child, timer, signal and cancel"] = "step"
    value: Annotated[MaybeData, "at most `result_size_max` bytes; nil: none"] = None
    error_type: ErrorType = ""
    error: Annotated[Error, "error text; its last 8 KiB are kept"] = ""
    duration_ms: Annotated[DurationMs, "how long the step took; it is only shown"] = 0
    timer: Annotated[MaybeName, "an open timer to stop; that does not count as `told`"] = ""


class Child(NamedTuple):
    """A step whose result is the end of a new task. If that task is refused, if its id is known or
    if its unique key is taken, the step gets the outcome `refused` at once.

    If the step was dropped, and its child is dead and has the same queue, name and payload, that
    task is redriven instead, and the step keeps its id."""

    name: StepName
    task: Annotated[NewTask, Record(NewTask), "the child"]
    invalid: Annotated[Error, "set by nodes: why their configuration forbids this child"] = ""
    denied: Annotated[Error, "set by nodes: why a graph from a limited key may not have it"] = ""


class Timer(NamedTuple):
    """A step that gets its result at a time. If that has passed, it gets it at once."""

    name: StepName
    delay_ms: Annotated[DurationMs, "cluster time from now"] = 0
    at_wall_ms: Annotated[
        int | None, Maybe(Time(0, limits.WALL_MS_MAX)), "a date, instead of `delay_ms`"
    ] = None


Results = Annotated[list[StepResult], ListOf(Record(StepResult), COMMAND_COUNT_MAX)]
Children = Annotated[list[Child], ListOf(Record(Child), COMMAND_COUNT_MAX)]
Timers = Annotated[list[Timer], ListOf(Record(Timer), COMMAND_COUNT_MAX)]
Numbers = Annotated[list[int], ListOf(Int(0, U63), STEP_COUNT_MAX // 2)]


def _weight_of(command: PutSteps | Wait) -> int:
    """A child is a step and a task. An answer has a receipt, and may wake its asker."""
    lists: Any = command.results  # as they came, perhaps without a kind
    results: int = sum([_WEIGHTS.get(one[1], 1) if len(one) > 1 else 1 for one in lists])
    return results + 2 * len(command.children) + len(command.timers) or 1


_WEIGHTS: Final = {StepKind.ANSWER.value: 3, StepKind.CLOSE.value: CLOSE_COUNT_MAX}


class StepsStored(NamedTuple):
    """The steps are stored. The counts are those after the command."""

    ended: Ended
    told: Told
    last: Last
    generation: Generation
    cancel: CancelNumber
    retries_left: RetriesLeft
    numbers: Annotated[Numbers, "the number of each of `results`, in order; 0: the step is open"]


class Step(NamedTuple):
    """A step of a task. Of several results, the one with the lowest `number` came first."""

    name: Annotated[MaybeName, "name of the step; `name/key` for a signal"]
    kind: Annotated[Word, "child, timer, signal, cancel, or the kind that the run gave it"]
    made: Annotated[Count, "the number at which it was made"]
    number: Annotated[Count, "the number of its result; 0: it has none yet"]
    outcome: Annotated[Word, "ok, failed, cancelled, expired, refused, too_large; empty: open"]
    made_wall_ms: Annotated[WallMs, JsonName("made_at"), "when it began"]
    ended_wall_ms: Annotated[WallMs, "when it got its result; 0: it has none yet"] = 0
    value: Annotated[MaybeData, "its value, or the beginning of it; nil: none, or hidden"] = None
    size: Annotated[Count, "bytes of the whole value"] = 0
    error_type: ErrorType = ""
    error: Annotated[Words, "error text, or why the child has ended without a result"] = ""
    child_id: Annotated[MaybeId, "id of the child; nil for other kinds, and if refused"] = None
    child_name: Annotated[TaskName, "task name of the child"] = ""
    due_wall_ms: Annotated[WallMs, "when an open timer gets its result"] = 0
    dropped: Annotated[Flag, "true: it is only shown; a run must take it for missing"] = False
    child_state: Annotated[
        int | None, Maybe(STATE), "in ReadSteps, the child's state now; nil: it is not kept"
    ] = None
    child_has_steps: Annotated[Flag, "in ReadSteps, true: the child has steps itself"] = False
    child_suspended: Annotated[Flag, "in ReadSteps, true: the child is suspended"] = False
    content_type: Annotated[Words, "in ReadSteps, the encoding of `value`; empty: JSON"] = ""
    asked: Annotated[Flag, "true: a signal whose sender waits for an answer"] = False
    digest: Annotated[Count, "a checksum of its arguments; 0: none"] = 0


class StepPage(NamedTuple):
    """Steps in the order of their latest change, and what is known of the task now. A step that
    changes between two pages comes again in a later one, and the later form counts."""

    steps: Annotated[list[Step], ListOf(Record(Step), limits.LIST_LIMIT_MAX)]
    after: Annotated[int | None, Maybe(Int(0, U63)), "`after` for the next page; nil: no more"]
    ended: Ended
    told: Told
    last: Last
    generation: Generation
    cancel: CancelNumber
    retries_left: RetriesLeft
    state: State
    parent: Annotated[MaybeId, "id of the task's parent; nil: it has none"]
    count: Annotated[Count, "how many steps the task has"]  # type: ignore[assignment]
    size: Annotated[Count, "bytes of these, as they count against the limit"]
    hidden: Annotated[Flag, "true: values are left out, because of `taskq-hide-args`"]
    wall_ms: Annotated[WallMs, JsonName("time"), "the cluster's current wall time"]
    origin: Origin = 0
    waited_for: Annotated[Words, "in LoadSteps of the first run after a wait, its note"] = ""
    waited_wall_ms: Annotated[WallMs, "when that wait began; 0: there was none"] = 0
    unknown_releases: Annotated[Count, "in LoadSteps, releases for an unknown name or key"] = 0
    signal_count: Annotated[Count, "in LoadSteps from feature level 4 on, the task's signals"] = 0
    read_to: Annotated[
        dict[str, int],
        MapOf(Text(NAME_SIZE_MAX), Int(0, U63), READ_NAME_COUNT_MAX),
        "in LoadSteps with `keeps_signals`, the number of the last dropped signal of each name",
    ] = {}
    kept: Annotated[Flag, "true: the page begins at `after` because of `keeps_signals`"] = False
    max_retries: Annotated[Count, "in LoadSteps, the task's `max_retries`"] = 0
    backoff_ms: Annotated[DurationMs, "in LoadSteps, the task's delay before its first retry"] = 0
    backoff_max_ms: Annotated[
        DurationMs, "in LoadSteps, the task's longest delay before a retry"
    ] = 0
    level: Annotated[Count, "in LoadSteps, the cluster's feature level; 0: the node is older"] = 0
    lost_runs: Annotated[Count, "in LoadSteps, leases lost since the task's last progress"] = 0
    stopping: Annotated[
        Count,
        "in LoadSteps between a cancel and its cancel point, how many children were asked to stop"
        " and still run, except begun workflows; at least 1 until all have been asked",
    ] = 0
    passed: Annotated[
        Count, "in LoadSteps, a run has done all that follows from the results below this number"
    ] = 0
    unread: Annotated[
        Numbers, "in ReadSteps from feature level 4 on, the numbers of this page's unread signals"
    ] = []
    repeats_names: Annotated[Flag, "true: the workflow may repeat the names of steps"] = False
    life: Annotated[
        Count, "1, and 1 more for each restart or redrive from a step; 0: the node is older"
    ] = 0
    fatal_error: Annotated[
        Words, "in LoadSteps, the error that would have killed the task, had it no undos pending"
    ] = ""
    fatal_cycle: Annotated[
        CycleIds, "in LoadSteps, the deadlock for which the task must fail if it cannot continue"
    ] = []
    result_size_max: Annotated[
        Count, "in LoadSteps, most bytes of a step's or signal's value; 0: the node is older"
    ] = 0
    payload_size_max: Annotated[
        Count, "in LoadSteps, most bytes of a payload; 0: the node is older"
    ] = 0
    may_linger: Annotated[
        Flag, "in LoadSteps, true: the run may wait for its next signal with `wait_ms`"
    ] = False


class Signalled(NamedTuple):
    """The task has the signal."""

    task_id: TaskId
    known: Annotated[Flag, "true: it had one with this name and key, and nothing was changed"]


class KeyHolder(NamedTuple):
    """The task that has a unique key."""

    task_id: TaskId


@message(
    0x04,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=StepsStored,
    since=LEVEL,
    scope=By.FEATURE,
    weight=lambda command: _weight_of(command) + len(command.drops),
)
class PutSteps(NamedTuple):
    """Stores steps of a running task, all or none: results first, then children, then timers. A
    name that the task has already changes nothing, so the command can be repeated.

    A new result sets the task's counts of retries, lost leases and releases to 0. `drops` names
    steps with a result. They are dropped if this run kills the task, so a redrive makes them again.

    From feature level 4 on, a single result of the kind `(workflow)` is not stored, and does not
    begin the task. The cluster only learns its name, so that a cancel lets a first step be undone.

    From that level on, a result of the kind `(close)` with the value `17/a/b` closes the signals
    `a` and `b`, unless one has come after the number 17. Either way, it counts as `told`. A result
    `a/(answer 9)` of the kind `answer` is what ReadAnswer tells of the signal `a` with number 9.

    From feature level 5 on, a last result of the kind `(digests)` is not stored. Its value has the
    `digest` of each other result and then of each child, in 4 bytes each. The drop
    `child/(if failed)` also applies to an open child, if that fails before the task's next run.

    It is refused with `RESULT_TOO_LARGE` if a value or all steps of the task would be too large,
    and with `QUEUE_FULL` if it has new children while more tasks wait than may.
    """

    task_id: TaskId
    token: Token
    results: Results = []
    children: Children = []
    timers: Timers = []
    drops: Annotated[list[str], ListOf(_NAME, COMMAND_COUNT_MAX), "names of steps"] = []


@message(
    0x05,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=OutcomeReply,
    since=LEVEL,
    scope=By.FEATURE,
    weight=_weight_of,
)
class Wait(NamedTuple):
    """Stores steps as PutSteps does, and ends the run. The task is suspended until one of its two
    counts has reached the number given here; if one has already, it is ready at once.

    Count from the answer to the run's last LoadSteps, and always ask for one more `told`.

    If its children find no room, it is refused with `QUEUE_FULL`. From feature level 4 on, only its
    results are stored instead, and the task is ready when there is room or `told` is reached.

    From feature level 4 on, a result of the kind `backoff` is not stored. It says that a step is
    retried at the timer `until`, so the task is `retrying` instead of suspended; the same things
    wake it. If it has an `error`, that is recorded as a failed attempt, which uses no retry.
    Nor is a result of the kind `(passed)`. Its value, 8 bytes in big-endian order, is the `passed`
    that LoadSteps tells until a restart or a redrive from a step.

    From feature level 5 on, a result of the kind `(awaited)` is not stored either. It lists all
    that can let the task continue, one line each: `c` and the name of a child, `g` and that of a
    gather, `a` and that of an ask's timer, `o` for any open child, or `t` for a timer. Only tasks
    that have sent it can be found in a deadlock.
    """

    task_id: TaskId
    token: Token
    ended: Annotated[Count, "ready when `ended` has reached this; 0: children do not wake it"]
    told: Annotated[int, Int(1, U63), "ready when `told` has reached this"]
    cancelled: Annotated[Flag, "true: the task does not wait, but ends as cancelled"] = False
    note: Annotated[
        str, Text(limits.NOTE_SIZE_MAX), 'what it waits for, to follow "It is waiting for"'
    ] = ""
    results: Results = []
    children: Children = []
    timers: Timers = []
    until: Annotated[MaybeName, "the timer that ends this wait at the latest; it is shown"] = ""
    pause_ms: Annotated[DurationMs, "also ready after this long, without a step; 0: never"] = 0


def without_children(wait: Wait, pause_ms: int = 1_000) -> Wait:
    """The wait of a task whose children found no room. Its next run makes them again."""
    return wait._replace(
        ended=0, children=[], timers=[], until="", note=ROOM_NOTE, pause_ms=pause_ms
    )


@route("POST /v1/tasks/{task_id}/signals/{name}", "Send a signal to a workflow")
@message(
    0x06, Sort.COMMAND, role=Role.PRODUCER, reply=Signalled, since=LEVEL, scope=By.TASK, weight=1
)
class Signal(NamedTuple):
    """Gives a task a signal, which is kept with its steps. A new signal to a task that has ended or
    is dead, or has closed the signal, is refused with `WRONG_STATE`, and one to a task that has as
    many as it may with `QUEUE_FULL`.

    The same name and key count once. If a restart has dropped the signal, that holds for the repeat
    window, and from feature level 4 on until 10,000 later signals have been dropped. From level 5
    on, a key that taskq has generated counts that long only if its signal was repeated."""

    task_id: TaskId
    name: SignalName
    key: Annotated[
        str, Text(NAME_SIZE_MAX), "tells a repeat from a further signal; REST and gRPC can make one"
    ] = ""
    value: SignalValue = b""


@route("GET /v1/tasks/{task_id}/steps", "List the steps of a workflow")
@message(0x07, Sort.READ, role=Role.PRODUCER, reply=StepPage, scope=By.TASK, listing=True)
class ReadSteps(NamedTuple):
    """The steps of a task, to be shown. A task without steps has an empty page."""

    task_id: TaskId
    after: After = 0
    limit: ListLimit = 200
    value_size_max: Annotated[
        int,
        Int(0, limits.FRAME_SIZE_MAX),
        "most bytes of each value; version 0.4.0 refuses more than 1 MiB",
    ] = limits.KIB
    stale: Stale = False


@message(0x08, Sort.READ, role=Role.WORKER, reply=StepPage, field_count=6, scope=By.TASK)
class LoadSteps(NamedTuple):
    """The steps of a task for its run, with whole values, also hidden ones. If the task has another
    `generation` or `origin`, the answer begins with its first step, whatever `after` says.

    With `keeps_signals`, the answer in another generation may have `kept`. Then forget all steps
    except the signals after `read_to`. If these and the new ones are not `signal_count` in all,
    read again from the beginning.

    After an answer with `may_linger`, a run can wait for its next signal with `wait_ms`, and keep
    its lease. If the answer to that lacks `may_linger`, ignore it, and end the run with Wait.
    """

    task_id: TaskId
    token: Token
    after: After = 0
    generation: Annotated[Generation, "the generation in which `after` was read"] = 0
    origin: Annotated[Origin, "the origin with which `after` was read"] = 0
    stale: Stale = False
    keeps_signals: Annotated[
        Flag, "true: the reader still has the signals up to `after`; version 0.3.0 refuses it"
    ] = False
    wait_ms: Annotated[WaitMs, "how long to wait for a result; version 0.4.0 refuses it"] = 0
    known_count: Annotated[Count, "with `wait_ms`, `ended` plus `told` of the last answer"] = 0
    yields_to: Annotated[
        list[str],
        ListOf(NAME, YIELD_QUEUE_COUNT_MAX),
        "the run may not linger while a task of these queues could start",
    ] = []


@message(
    0x09,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=OutcomeReply,
    since=LEVEL,
    scope=By.TASK,
    weight=lambda command: 1 + len(command.read) // 8,
)
class Restart(NamedTuple):
    """Ends the run, and starts the task anew with another payload. Its steps are dropped; open
    children go on. It keeps the signals that it has not read, and a request to cancel that
    it has not noticed. From feature level 4 on, an encrypted payload puts its key's id into the
    task's header `content-type`."""

    task_id: TaskId
    token: Token
    payload: NewPayload = b""
    read: Annotated[Numbers, "the numbers of the signals that the task has read"] = []


@route("POST /v1/tasks/{task_id}/redrive-from", "Run a dead workflow again from a step")
@message(
    0x0D,
    Sort.COMMAND,
    role=Role.ADMIN,
    reply=Done,
    since=LEVEL,
    scope=By.TASK,
    weight=100,  # it reads up to 100 parts of the step
)
class RedriveFrom(NamedTuple):
    """Runs a dead task again, or a cancelled one that has kept its arguments. First it drops
    `step`, the steps called `step/...`, and all that were made later, and cancels their open
    children. Signals are kept."""

    task_id: TaskId
    step: Annotated[MaybeName, "name of the first step to run again; empty: all steps"] = ""
    change_id: Annotated[RepeatId, "random; a repeat gets the same answer, and no effect"] = None


@route("GET /v1/queues/{queue}/holder", "Find the task that has a unique key")
@message(0x0E, Sort.READ, role=Role.PRODUCER, reply=KeyHolder, scope=By.QUEUE)
class FindKey(NamedTuple):
    """Finds the unfinished task with a unique key, or is refused with `NOT_FOUND`. If it is
    being cancelled and has a successor, the answer is the successor. From level 4 on, a free key
    finds the workflow that has died with an open mailbox."""

    queue: QueueName
    unique: UniqueKey
    stale: Stale = False


@message(
    0x0F, Sort.COMMAND, role=Role.WORKER, reply=Signalled, since=LEVEL, scope=By.FEATURE, weight=1
)
class SendSignal(NamedTuple):
    """Signal, for a running task. Its token must be valid, and the key must cover both tasks."""

    task_id: TaskId
    token: Token
    to: Annotated[bytes, Id(), "id of the task that gets the signal"]
    name: SignalName
    key: Annotated[str, Text(NAME_SIZE_MAX, 1), "tells a repeat from a further signal"]
    value: SignalValue = b""


@message(0x2F, Sort.READ, role=Role.WORKER, reply=KeyHolder, scope=By.FEATURE)
class FindReceiver(NamedTuple):
    """FindKey, for a running task. Its token must be valid, and the key must cover both tasks."""

    task_id: TaskId
    token: Token
    queue: QueueName
    unique: UniqueKey
    stale: Stale = False
