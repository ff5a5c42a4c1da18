"""Defines the messages for a running task's output, progress, named values and log.

Each time a run writes output, it adds one *piece*. A task's pieces and its log lines are kept in
two ring buffers, each numbered from 1. The cluster does not interpret their content. A worker
buffers pieces and lines, and sends them in batches called *writes*.

An *origin* is a number that identifies one task's output. If a later task reuses the task id, its
output has a different origin. A reader sends the origin back with each request, so that the cluster
can detect such a change.

`@message` registers a request under its wire code, and `@route` adds a REST endpoint
(`taskq/registry.py`). The string in an annotation describes the field in the generated references.
"""

from enum import StrEnum
from typing import Annotated, Any, Final, NamedTuple

from taskq import limits
from taskq.commands import Number, Stale, Wait
from taskq.fields import Content, Int, ListOf, Maybe, Record, Text
from taskq.messages.steps import NAME_SIZE_MAX, MaybeName
from taskq.registry import By, Role, Sort, Way, message, route
from taskq.results import (
    U63,
    BatchReply,
    Count,
    Done,
    Flag,
    MaybeCount,
    ProgressDone,
    ProgressOf,
    State,
    TaskId,
    Token,
    Words,
)

# The feature level (version of the cluster's rules) that introduced output and logs.
LEVEL: Final = 3
# The sizes of a task's two ring buffers, in bytes.
OUTPUT_SIZE_MAX: Final = limits.MIB
LOG_SIZE_MAX: Final = 256 * limits.KIB
# The maximum bytes of one piece or log line.
PIECE_SIZE_MAX: Final = 64 * limits.KIB
# The maximum number of named values per task.
VALUE_COUNT_MAX: Final = 32
# The placeholder for one or more lost pieces or lines.
LOST: Final = b""

# A write's *weight* is its size plus an overhead for each item (`weight_of`). Limiting the weight
# limits the work of a command. One write can fill only a quarter of the output buffer, so that
# readers have time to fetch its pieces before later writes evict them.
WRITE_WEIGHT_MAX: Final = 256 * limits.KIB
COMMAND_WEIGHT_MAX: Final = limits.MIB
# The hard limit on a named value, however high `result_size_max` is. One network frame must hold
# the value together with the rest of its command.
NAMED_VALUE_SIZE_MAX: Final = limits.CONTENT_SIZE_MAX - COMMAND_WEIGHT_MAX
# The overhead of each piece and log line.
PIECE_WEIGHT: Final = 32
# The overhead of each write, `Part` and named value.
PART_WEIGHT: Final = limits.KIB
# The maximum number of output entries or log lines in one reply.
PAGE_COUNT_MAX: Final = 4_000

_PIECE = Content(PIECE_SIZE_MAX)
_VALUE = Content(limits.FRAME_SIZE_MAX)
Pieces = Annotated[list[bytes], ListOf(_PIECE, WRITE_WEIGHT_MAX // PIECE_WEIGHT)]
ValueName = Annotated[str, Text(NAME_SIZE_MAX, 1), "name of the value"]
ContentType = Annotated[Words, "the task's header `content-type`; empty: it has none"]


class Part(NamedTuple):
    """Consecutive pieces of output from one workflow step, or from the task itself."""

    step: Annotated[MaybeName, "name of the step; empty: the task itself"]
    pieces: Annotated[Pieces, "the pieces; an empty piece marks lost output"]
    again: Annotated[Flag, "true: the step started again before these pieces, in the same run"] = (
        False
    )


Sequence = Annotated[Number, "the number of this write within the run, starting at 1"]
Parts = Annotated[list[Part], ListOf(Record(Part), WRITE_WEIGHT_MAX // PART_WEIGHT), "its output"]
Lines = Annotated[Pieces, "log lines; an empty line marks lost lines"]
NewProgress = Annotated[ProgressDone, "how much is done; nil: unchanged"]


class Write(NamedTuple):
    """The output, log lines and progress that a run has produced since its last write."""

    task_id: TaskId
    token: Token
    sequence: Sequence
    parts: Parts = []
    lines: Lines = []
    progress: NewProgress = None
    progress_of: ProgressOf = None


class NewValue(NamedTuple):
    """A value that a run has set."""

    name: ValueName
    data: Annotated[bytes, _VALUE, "JSON, unless the app encrypts it"]
    # `order` says how far a workflow had got when it set the value. A resumed workflow replays its
    # code and sets old values again. Their lower order keeps them from replacing newer values.
    order: Annotated[
        list[int],
        ListOf(Int(0, U63), 8),
        "the value is ignored if an earlier run stored a greater order; empty: never ignored",
    ] = []


class ValueWrite(NamedTuple):
    """A write in WriteValues. It has the fields of Write, followed by named values."""

    task_id: TaskId
    token: Token
    sequence: Sequence
    parts: Parts = []
    lines: Lines = []
    progress: NewProgress = None
    progress_of: ProgressOf = None
    values: Annotated[list[NewValue], ListOf(Record(NewValue), VALUE_COUNT_MAX), "its values"] = []


def weight_of(write: Write | ValueWrite) -> int:
    """Returns the bytes in a write, plus the overhead of the write and of each item in it."""
    # Nested records may be plain lists, so their fields are accessed by index.
    parts: Any = write.parts
    piece_lists = [part[1] for part in parts]  # `Part.pieces`
    weight = PART_WEIGHT * (1 + len(parts))  # once for the write itself, and once for each part
    for pieces in (write.lines, *piece_lists):
        weight += PIECE_WEIGHT * len(pieces) + sum(map(len, pieces))
    for value in getattr(write, "values", ()):
        weight += PART_WEIGHT + len(value[1])  # `NewValue.data`
    return weight


def large_value_size(write: ValueWrite) -> int:
    """Returns the size of a write's largest value if it exceeds `PIECE_SIZE_MAX`, or else 0.

    The write may exceed its weight limit by this many bytes. A command with several writes may
    exceed its own limit by the largest of these sizes.
    """
    size = max([len(NewValue(*fields).data) for fields in write.values], default=0)
    return size if size > PIECE_SIZE_MAX else 0


def _weight_of_all(command: WriteOutput | WriteValues) -> int:
    """Returns the total weight of a command's writes, in units of `PART_WEIGHT`."""
    return sum([weight_of(ValueWrite(*fields)) for fields in command.writes]) // PART_WEIGHT


class EntryKind(StrEnum):
    """The kinds of entries in a task's output."""

    PIECE = "piece"
    AGAIN = "again"  # the step has started again, so readers should discard its earlier pieces
    GAP = "gap"  # pieces are missing here


class Entry(NamedTuple):
    """A piece of output, or a notice between pieces."""

    number: Annotated[Count, "pass this as `after` to read the following entries"]
    kind: Annotated[
        str,
        Text(40),
        "piece: output; again: discard the step's earlier pieces; gap: pieces are missing",
    ]
    step: Annotated[
        MaybeName, "the step, as `name #2` after a restart; empty outside steps and for a gap"
    ]
    data: Annotated[bytes, _PIECE, "the piece; UTF-8, unless the app encrypts it"]
    step_name: Annotated[MaybeName, "name of the step, without the number of a restart"] = ""


class OutputPage(NamedTuple):
    """A page of output, oldest first, with the task's current state and progress."""

    # The wire format allows two more entries than a node puts into a page.
    entries: Annotated[list[Entry], ListOf(Record(Entry), PAGE_COUNT_MAX + 2)]
    after: Annotated[Count, "`after` for the next request"]
    # `origin` distinguishes this output from that of another task with the same id.
    origin: Annotated[Count, "`origin` for the next request"]
    more: Annotated[Flag, "true: further entries are already available"]
    state: Annotated[State, "state of the task; an ended task writes no new entries"]
    progress: ProgressDone = None
    progress_of: ProgressOf = None
    progress_version: Annotated[Count, "grows with each change of the progress"] = 0
    content_type: ContentType = ""


class LogLine(NamedTuple):
    """A line that a run has logged."""

    number: Annotated[Count, "pass this as `after` to read the following lines"]
    attempt: Annotated[Count, "number of the run"]
    data: Annotated[bytes, _PIECE, "UTF-8, unless the app encrypts it; empty: lines were lost"]


class LogPage(NamedTuple):
    """Lines of a task's log, the oldest first."""

    lines: Annotated[list[LogLine], ListOf(Record(LogLine), PAGE_COUNT_MAX)]
    after: Annotated[int | None, Maybe(Int(0, U63)), "`after` for the next page; nil: no more"]
    dropped: Annotated[Count, "how many of the task's oldest lines are no longer kept"]
    hidden: Annotated[Flag, "true: the lines are left out, because of `taskq-hide-args`"]
    content_type: ContentType = ""


@route("POST /v1/claims/{claim}/write", "Write output, progress, values and log lines", Way.WRITE)
@message(
    0x3F,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=BatchReply,
    member=Done,
    since=LEVEL,
    scope=By.TASK,
    weight=_weight_of_all,
)
class WriteOutput(NamedTuple):
    """Stores writes of running tasks, and returns one result for each write, in order.

    Repeating a write has no effect. A write that skips a `sequence` number is refused with
    `WRONG_STATE`.

    Each write is limited to 256 KiB, and the command to 1 MiB. In addition to the content, each
    piece and line counts as 32 bytes, and each write and part as 1 KiB.
    """

    writes: Annotated[
        list[Write], ListOf(Record(Write), limits.BATCH_COUNT_MAX, 1), "the writes, in order"
    ]


@route("GET /v1/tasks/{task_id}/output", "Read a page of a task's output")
@route(
    "GET /v1/tasks/{task_id}/stream", "Follow a task's output, as server-sent events", Way.STREAM
)
@message(0x4E, Sort.READ, role=Role.PRODUCER, reply=OutputPage, scope=By.TASK)
class ReadOutput(NamedTuple):
    """Returns a page of a task's output, and the task's progress.

    The reply waits up to `wait_ms` until there is an entry or the task has ended. The request is
    refused with `WRONG_STATE` if `after` is beyond the end of the output, or if `origin` belongs to
    an earlier task with the same id.
    """

    task_id: TaskId
    after: Annotated[Count, "only entries after this number"] = 0
    origin: Annotated[Count, "`origin` from the same reply as `after`; 0: do not check"] = 0
    wait_ms: Annotated[Wait, "how long to wait for something new"] = 0
    progress_version: Annotated[
        MaybeCount, "also stop waiting if the progress version differs; nil: ignore progress"
    ] = None
    stale: Stale = False


@route("GET /v1/tasks/{task_id}/log", "Read the kept log of a task")
@message(0x4F, Sort.READ, role=Role.PRODUCER, reply=LogPage, scope=By.TASK, listing=True)
class ReadLog(NamedTuple):
    """Returns a page of a task's stored log lines."""

    task_id: TaskId
    attempt: Annotated[MaybeCount, "only lines of this run; nil: all runs"] = None
    after: Annotated[Count, "only lines after this number"] = 0
    stale: Stale = False


@message(
    0x5F,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=BatchReply,
    member=Done,
    since=4,
    scope=By.TASK,
    weight=_weight_of_all,
)
class WriteValues(NamedTuple):
    """Stores writes as WriteOutput does, and also sets named values.

    The two commands share their `sequence` numbers. For the size limits, a value counts as its
    bytes plus 1 KiB. A task keeps the 32 most recently set names.

    A value may have up to `result_size_max` bytes. The largest value above 64 KiB in a write does
    not count towards the write's limit. Likewise, the largest in the command does not count towards
    the command's limit.
    """

    writes: Annotated[
        list[ValueWrite],
        ListOf(Record(ValueWrite), limits.BATCH_COUNT_MAX, 1),
        "the writes, in order",
    ]


class NamedValue(NamedTuple):
    """The latest value that a task has set under a name."""

    name: ValueName
    version: Annotated[Count, "grows with each change"]
    value: Annotated[bytes | None, Maybe(_VALUE), "JSON, unless the app encrypts it; nil: hidden"]


class ValuePage(NamedTuple):
    """Values of a task, in the order of their names."""

    values: Annotated[list[NamedValue], ListOf(Record(NamedValue), VALUE_COUNT_MAX)]
    version: Annotated[Count, "`version` for the next request"]
    state: Annotated[State, "state of the task"]
    hidden: Annotated[Flag, "true: only the names are shown, because of `taskq-hide-args`"]
    omitted: Annotated[
        list[str],
        ListOf(Text(NAME_SIZE_MAX, 1), VALUE_COUNT_MAX),
        "names of the values above 64 KiB, which are returned only if `name` asks for them",
    ] = []


@route("GET /v1/tasks/{task_id}/values", "Read the values of a task")
@message(0x66, Sort.READ, role=Role.PRODUCER, reply=ValuePage, scope=By.TASK)
class ReadValues(NamedTuple):
    """Returns the named values of a task.

    The reply waits up to `wait_ms` until the values differ from `version` or the task has ended.
    """

    task_id: TaskId
    name: Annotated[str, Text(NAME_SIZE_MAX), "only the value of this name; empty: all"] = ""
    version: Annotated[Count, "`version` of the last reply; 0: there was no value"] = 0
    wait_ms: Annotated[Wait, "how long to wait for a change"] = 0
    reveal: Annotated[
        Flag, "true: include hidden values, unless the API key has the role viewer"
    ] = False
    stale: Stale = False
