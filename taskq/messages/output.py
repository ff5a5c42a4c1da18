"""Messages of what a run tells while it runs: its output, progress, values and log.

Output and log are two rings of a task, each numbered from 1. The cluster does not read their bytes.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Any, Final, NamedTuple

from taskq import levels, limits
from taskq.commands import Number, Stale, Wait
from taskq.errors import ErrorCode, refuse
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

# The feature level of everything in this module.
LEVEL: Final = 3
# From this level on, a value may be as large as a step's result. Below it, as large as a piece.
LARGE_VALUES: Final = 5
# Bytes that a task keeps of its latest output, and of its latest lines.
OUTPUT_SIZE_MAX: Final = limits.MIB
LOG_SIZE_MAX: Final = 256 * limits.KIB
# Bytes of one piece or line.
PIECE_SIZE_MAX: Final = 64 * limits.KIB
# Named values of one task.
VALUE_COUNT_MAX: Final = 32
# In the place of a piece or line: one or more were lost here.
LOST: Final = b""

# The work of a command is bounded by its weight (`weight_of`). A write is much smaller than the
# ring, so that a reader can fetch it before it is dropped.
WRITE_WEIGHT_MAX: Final = 256 * limits.KIB
COMMAND_WEIGHT_MAX: Final = limits.MIB
# Whatever `result_size_max` allows, a named value must share its frame with a full command.
NAMED_VALUE_SIZE_MAX: Final = limits.CONTENT_SIZE_MAX - COMMAND_WEIGHT_MAX
PIECE_WEIGHT: Final = 32
PART_WEIGHT: Final = limits.KIB
# Entries or lines in one answer.
PAGE_COUNT_MAX: Final = 4_000

_PIECE = Content(PIECE_SIZE_MAX)
_VALUE = Content(limits.FRAME_SIZE_MAX)
Pieces = Annotated[list[bytes], ListOf(_PIECE, WRITE_WEIGHT_MAX // PIECE_WEIGHT)]
ValueName = Annotated[str, Text(NAME_SIZE_MAX, 1), "name of the value"]
ContentType = Annotated[Words, "the task's header `content-type`; empty: it has none"]


class Part(NamedTuple):
    """Pieces that one step has written in a row."""

    step: Annotated[MaybeName, "name of the step; empty: the task itself"]
    pieces: Annotated[Pieces, "the pieces; an empty one says that some were lost here"]
    again: Annotated[Flag, "true: the step began anew before these, within the same run"] = False


Sequence = Annotated[Number, "1 for the first write of the run, and one more for each further"]
Parts = Annotated[list[Part], ListOf(Record(Part), WRITE_WEIGHT_MAX // PART_WEIGHT), "its output"]
Lines = Annotated[Pieces, "lines of its log; an empty one says that some were lost here"]
NewProgress = Annotated[ProgressDone, "how much is done; nil: as before"]


class Write(NamedTuple):
    """What a run has told since its last write."""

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
    order: Annotated[
        list[int],
        ListOf(Int(0, U63), 8),
        "it is ignored if an earlier run's value has a greater order; empty: it always counts",
    ] = []


class ValueWrite(NamedTuple):
    """A write of WriteValues: the fields of Write, and values."""

    task_id: TaskId
    token: Token
    sequence: Sequence
    parts: Parts = []
    lines: Lines = []
    progress: NewProgress = None
    progress_of: ProgressOf = None
    values: Annotated[list[NewValue], ListOf(Record(NewValue), VALUE_COUNT_MAX), "its values"] = []


def weight_of(write: Write | ValueWrite) -> int:
    """The bytes of a write, with `PIECE_WEIGHT` for each piece and line, and `PART_WEIGHT` for each
    part and value, and for the write itself."""
    parts: Any = write.parts  # they may be lists, as they came
    weight = PART_WEIGHT * (1 + len(parts))
    for pieces in (write.lines, *[part[1] for part in parts]):
        weight += PIECE_WEIGHT * len(pieces) + sum(map(len, pieces))
    return weight + sum([PART_WEIGHT + len(one[1]) for one in getattr(write, "values", ())])


def large_value_size(write: ValueWrite) -> int:
    """Returns the size of a write's largest value if that is larger than a piece, and otherwise 0.
    The write and its command may exceed their weights by one such value."""
    size = max([len(NewValue(*fields).data) for fields in write.values], default=0)
    return size if size > PIECE_SIZE_MAX else 0


def _weight_of_all(command: Any) -> int:
    return sum([weight_of(ValueWrite(*one)) for one in command.writes]) // PART_WEIGHT


class EntryKind(StrEnum):
    """What an entry of a task's output tells a reader."""

    PIECE = "piece"
    AGAIN = "again"  # discard the pieces of this step that came before
    GAP = "gap"  # pieces are missing here


class Entry(NamedTuple):
    """A piece of output, or a notice between pieces."""

    number: Annotated[Count, "`after` for what follows it"]
    kind: Annotated[str, Text(40), "piece; again: discard the step's pieces; gap: some are missing"]
    step: Annotated[MaybeName, "the step, as `name #2` after a restart; empty: the task, or a gap"]
    data: Annotated[bytes, _PIECE, "the piece; UTF-8, unless the app encrypts it"]
    step_name: Annotated[MaybeName, "name of the step, without the number of a restart"] = ""


class OutputPage(NamedTuple):
    """Output in the order in which it was written, and what is known of the task now."""

    entries: Annotated[list[Entry], ListOf(Record(Entry), PAGE_COUNT_MAX + 2)]
    after: Annotated[Count, "`after` for the next request"]
    origin: Annotated[Count, "`origin` for the next request"]
    more: Annotated[Flag, "true: further entries are there already"]
    state: Annotated[State, "state of the task; if it has ended, only `more` entries follow"]
    progress: ProgressDone = None
    progress_of: ProgressOf = None
    progress_version: Annotated[Count, "grows with each change of the progress"] = 0
    content_type: ContentType = ""


class LogLine(NamedTuple):
    """A line that a run has logged."""

    number: Annotated[Count, "`after` for what follows it"]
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
    """Writes of running tasks, answered one by one in order. A repeated write changes nothing. One
    that skips a `sequence` is refused with `WRONG_STATE`.

    A write may weigh 256 KiB, and all together 1 MiB: their bytes, 32 more for each piece and line,
    and 1 KiB for each write and part.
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
    """The output and progress of a task. With `wait_ms` the answer waits until there is an entry,
    or the task has ended. It is refused with `WRONG_STATE` if `after` is beyond the end, or if
    `origin` is that of an earlier task with this id."""

    task_id: TaskId
    after: Annotated[Count, "only entries after this number"] = 0
    origin: Annotated[Count, "`origin` of the answer that had this number; 0: do not check"] = 0
    wait_ms: Annotated[Wait, "how long to wait for something new"] = 0
    progress_version: Annotated[
        MaybeCount, "the wait also ends when the progress has another version; nil: it does not"
    ] = None
    stale: Stale = False


@route("GET /v1/tasks/{task_id}/log", "Read the kept log of a task")
@message(0x4F, Sort.READ, role=Role.PRODUCER, reply=LogPage, scope=By.TASK, listing=True)
class ReadLog(NamedTuple):
    """The lines that are kept of a task's log."""

    task_id: TaskId
    attempt: Annotated[MaybeCount, "only those of this run; nil: of all"] = None
    after: Annotated[Count, "only lines after this number"] = 0
    stale: Stale = False


@message(
    0x5F,
    Sort.COMMAND,
    role=Role.WORKER,
    reply=BatchReply,
    member=Done,
    since=levels.VALUES,
    scope=By.TASK,
    weight=_weight_of_all,
)
class WriteValues(NamedTuple):
    """WriteOutput, with named values. Both commands count in one `sequence`. A value weighs its
    bytes and 1 KiB. A task keeps the 32 names that were set last.

    A value above 64 KiB needs feature level 5, and may have `result_size_max` bytes. The largest
    such value of a write, and of the command, does not count towards its weight limit.
    """

    writes: Annotated[
        list[ValueWrite],
        ListOf(Record(ValueWrite), limits.BATCH_COUNT_MAX, 1),
        "the writes, in order",
    ]


def has_large_value(command: WriteValues) -> bool:
    """Whether a command needs the feature level `LARGE_VALUES`."""
    return any(large_value_size(ValueWrite(*fields)) for fields in command.writes)


# The answer to such a command below that level.
VALUE_TOO_LARGE: Final = refuse(
    ErrorCode.PAYLOAD_TOO_LARGE,
    f"a value may have at most {PIECE_SIZE_MAX} bytes below feature level {LARGE_VALUES}",
)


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
    """The values of a task. With `wait_ms` the answer waits until they have another `version`, or
    the task has ended. It is refused below feature level 4."""

    task_id: TaskId
    name: Annotated[str, Text(NAME_SIZE_MAX), "only the value of this name; empty: all"] = ""
    version: Annotated[Count, "`version` of the last answer; 0: there was no value"] = 0
    wait_ms: Annotated[Wait, "how long to wait for a change"] = 0
    reveal: Annotated[Flag, "true: also hidden values, unless the key is a viewer's"] = False
    stale: Stale = False
