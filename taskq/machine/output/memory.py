"""The records of output, and the heads of the tasks that have written lately.

E                            counts (`OutputCounts`)
E <id>                       head: progress, the last write, the tails of both rings
Q <origin 8> o <number 8>    the block of output that follows this number     l ...  of the log
Q <origin 8> n <step>        who has written the step's pieces (`marks.py`)
Q <origin 8> m <number 8>    where a step first wrote, or last began again
Q <origin 8> v <name>        a value (`values.py`)
R <since 8> <origin 8>       head of a task that is gone, until its other records are deleted

`origin` is the token of the task's first write. So a later task with the same id has other keys.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from taskq.machine.live.state import State
from taskq.machine.output.ring import Ring
from taskq.machine.records import keys
from taskq.machine.records.due import DueIndex
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.counters import OutputCounts
from taskq.machine.store.task import OPEN, Task

HEAD: Final = keys.OUTPUT_COUNTS
PART: Final = b"Q"
ERASURE: Final = b"R"
OUTPUT, LOG, NAME, MARK, VALUE = b"o", b"l", b"n", b"m", b"v"

# What a head costs beside its rings. For limits in bytes.
_HEAD_SIZE: Final = 100
# Heads that stay decoded. Each takes 64 KiB at most.
_KEPT_COUNT: Final = 512


class KeptValue(NamedTuple):
    """What the head knows of a value. `token` is that of the run that has set it last."""

    version: int
    size: int
    token: int
    order: list[int]


class OutputHead:
    """What a task has beside the blocks of its rings and the marks of its steps."""

    def __init__(self, origin: int) -> None:
        self.origin = origin
        self.prefix = PART + keys.u64(origin)
        self.output, self.log = Ring(self.prefix + OUTPUT), Ring(self.prefix + LOG)
        self.phase = OPEN
        # The last write, and the step whose pieces its run has written last.
        self.token = self.sequence = 0
        self.step: str | None = None
        self.progress: float | None = None
        self.progress_of: float | None = None
        self.progress_version = 0
        self.mark_count = self.mark_size = 0
        self.mark_low = 0  # no mark has a number up to here
        # Steps that have pieces of the latest run, and no result; see `marks.py`.
        self.unfinished: list[str] = []
        # The restarts since the first write, and the token of the run that made the last one.
        self.restart_count = self.restart_token = 0
        self.values: dict[str, KeptValue] = {}
        self.counted = 0  # its bytes in the counts; 0: it has no record yet

    @property
    def size(self) -> int:
        """The bytes that all records of the task's output are counted with."""
        values = sum([_HEAD_SIZE + one.size for one in self.values.values()])
        return _HEAD_SIZE + self.output.stored_size + self.log.stored_size + self.mark_size + values

    @property
    def has_parts(self) -> bool:
        """Whether the task has further records beside this one."""
        return bool(self.mark_count or self.log.has_blocks or self.values)

    def encode(self) -> bytes:
        """The record; must list the fields in the order of `decode`. New ones go at the end."""
        values = [[name, *one] for name, one in sorted(self.values.items())]
        has_later = self.restart_count or values
        later = (self.restart_count, self.restart_token, *values) if has_later else ()
        # fmt: off
        return pack(
            self.origin, self.output.fields, self.log.fields, self.phase, self.token,
            self.sequence, self.step, self.progress, self.progress_of, self.progress_version,
            self.mark_count, self.mark_size, self.mark_low, self.unfinished, *later,
        )
        # fmt: on

    @staticmethod
    def decode(record: bytes) -> OutputHead:
        """The head of a record."""
        origin, output, log, *rest = unpack(record)
        head = OutputHead(origin)
        head.output, head.log = Ring(head.output.prefix, output), Ring(head.log.prefix, log)
        # fmt: off
        (
            head.phase, head.token, head.sequence, head.step, head.progress, head.progress_of,
            head.progress_version, head.mark_count, head.mark_size, head.mark_low, head.unfinished,
            *later,
        ) = rest
        # fmt: on
        head.restart_count, head.restart_token = later[:2] or (0, 0)
        head.values = {name: KeptValue(*fields) for name, *fields in later[2:]}
        head.counted = head.size
        return head


class Outputs:
    """Reads and writes heads, and keeps the counts true."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.erasures = DueIndex(view, ERASURE, OutputCounts(view.get(keys.OUTPUT_COUNTS)).low)
        # By task id, the latest write last. Only of tasks that have not ended.
        self.recent: dict[bytes, OutputHead] = {}

    def head_of(self, task: Task) -> OutputHead:
        """The head of a task; an empty one if it has none. Callers that change it must save it."""
        if not task.has_output:
            return OutputHead(0)
        head = self.recent.get(task.id)
        if head is not None:
            return head
        record = self._view.get(HEAD + task.id)
        assert record is not None, "a task without the head of its output"
        return OutputHead.decode(record)

    def save(self, state: State, task: Task, head: OutputHead, phase: int = OPEN) -> None:
        """Writes a head. `phase`: where its bytes count from now on."""
        write = self._view.put if head.counted else self._view.create
        self._count_out(state, task, head)
        head.phase, head.counted = phase, head.size
        state.output_counts.sizes[phase] += head.counted
        write(HEAD + task.id, head.encode())
        if phase == OPEN:
            self.recent[task.id] = head
            if len(self.recent) > _KEPT_COUNT:
                del self.recent[next(iter(self.recent))]

    def delete(self, state: State, task: Task) -> None:
        """Deletes the head of a task. Its other records follow later."""
        head = self.head_of(task)
        self._count_out(state, task, head)
        self._view.delete(HEAD + task.id)
        if head.has_parts:
            head.output.tail, head.log.tail = [], []
            self.erasures.add(state.elapsed, keys.u64(head.origin), head.encode())

    def _count_out(self, state: State, task: Task, head: OutputHead) -> None:
        self.recent.pop(task.id, None)
        state.output_counts.sizes[head.phase] -= head.counted
        state.output_counts.is_changed = True
