"""Stores the *head* of each task's output, and caches the recently written heads.

The head is the main record for everything that a task reports. It contains the task's progress, and
the newest items of two *rings*: the task's output and its log. A ring is a bounded sequence of
numbered items, whose older items are stored in blocks (`ring.py`). These keys are used:

    E                        the cluster-wide counters (`OutputCounts`)
    E <task id>              a head
    Q <origin> o <number>    the block of output that begins after this item number
    Q <origin> l <number>    the same for the log
    Q <origin> n <step>      the run that wrote a workflow step's output (`marks.py`)
    Q <origin> m <number>    a *mark*, which says that a step's output begins at this number
    Q <origin> v <name>      a named value (`values.py`)
    R <time> <origin>        the head of a deleted task, until its Q records are deleted too

The *origin* is the lease token of the task's first write. The Q records are keyed by the origin
instead of the task id. A new task can therefore reuse the id of a deleted task whose Q records
still exist.
"""

from typing import Final, NamedTuple

from taskq.machine.live.state import State
from taskq.machine.output.ring import Ring
from taskq.machine.records import keys
from taskq.machine.records.due import DueIndex
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.counters import OutputCounts
from taskq.machine.store.task import DEAD_LETTER, OPEN, Task

HEAD: Final = keys.OUTPUT_COUNTS  # b"E": the heads share this prefix with the counters.
PART: Final = b"Q"
ERASURE: Final = b"R"
OUTPUT = b"o"
LOG = b"l"
NAME = b"n"
MARK = b"m"
VALUE = b"v"

# The estimated size of a head without its rings. Each named value is charged the same overhead.
_HEAD_SIZE: Final = 100
# The number of heads in the cache. Each takes at most 64 KiB.
_CACHED_COUNT_MAX: Final = 512


class KeptValue(NamedTuple):
    """The metadata of a named value. The value itself has a separate record."""

    version: int  # Increases whenever the value changes.
    size: int
    token: int  # The lease token of the run that last set the value.
    order: list[int]  # The furthest point in the workflow at which the value was set.


class OutputHead:
    """The main record of a task's output, log, progress and named values."""

    def __init__(self, origin: int) -> None:
        self.origin = origin
        self.prefix = PART + keys.u64(origin)
        self.output = Ring(self.prefix + OUTPUT)
        self.log = Ring(self.prefix + LOG)
        # Whether the task is open, finished or dead. Each phase has its own size limit.
        self.phase = OPEN

        self.token = 0  # The lease token of the run that made the latest write.
        self.sequence = 0  # The number of that write within its run.
        self.step: str | None = None  # The step for which that run last wrote output.

        self.progress: float | None = None
        self.progress_of: float | None = None  # The total that `progress` counts towards.
        self.progress_version = 0  # Increases whenever the progress changes.

        self.mark_count = 0
        self.mark_size = 0  # The bytes of all marks.
        self.mark_low = 0  # All marks have higher numbers than this.
        self.unfinished: list[str] = []  # Steps with output from the latest run, but no result.

        self.restart_count = 0  # How often the workflow has restarted since its first write.
        self.restart_token = 0  # The lease token of the run that made the latest restart.

        self.values: dict[str, KeptValue] = {}
        # The `size` that the cluster-wide counters include. It is 0 until the head is first saved.
        self.counted = 0

    @property
    def size(self) -> int:
        """The number of bytes that the head and its Q records count against the size limits."""
        values = sum([_HEAD_SIZE + value.size for value in self.values.values()])
        return _HEAD_SIZE + self.output.stored_size + self.log.stored_size + self.mark_size + values

    @property
    def has_parts(self) -> bool:
        """Whether the task has any Q records."""
        # Output blocks need no check of their own, because they never exist without a mark.
        return bool(self.mark_count or self.log.has_blocks or self.values)

    def encode(self) -> bytes:
        """Returns the record. The field order must match `decode`, and new fields go at the end."""
        values = [[name, *value] for name, value in sorted(self.values.items())]
        optional: tuple[object, ...] = ()
        if self.restart_count or values:
            optional = (self.restart_count, self.restart_token, *values)
        # fmt: off
        return pack(
            self.origin, self.output.fields, self.log.fields, self.phase, self.token,
            self.sequence, self.step, self.progress, self.progress_of, self.progress_version,
            self.mark_count, self.mark_size, self.mark_low, self.unfinished, *optional,
        )
        # fmt: on

    @staticmethod
    def decode(record: bytes) -> OutputHead:
        """Returns the head that a record contains."""
        origin, output, log, *rest = unpack(record)
        head = OutputHead(origin)
        head.output = Ring(head.output.prefix, output)
        head.log = Ring(head.log.prefix, log)
        # fmt: off
        (
            head.phase, head.token, head.sequence, head.step, head.progress, head.progress_of,
            head.progress_version, head.mark_count, head.mark_size, head.mark_low, head.unfinished,
            *optional,
        ) = rest
        # fmt: on
        if optional:
            head.restart_count, head.restart_token, *values = optional
            head.values = {name: KeptValue(*fields) for name, *fields in values}
        head.counted = head.size
        return head


class Outputs:
    """Reads and writes heads, and keeps the cluster-wide counters up to date."""

    def __init__(self, view: View) -> None:
        self._view = view
        counts = OutputCounts(view.get(keys.OUTPUT_COUNTS))
        self.erasures = DueIndex(view, ERASURE, counts.low)  # The R records.
        # The cached heads by task id, least recently written first. Ended tasks are not cached.
        self.recent: dict[bytes, OutputHead] = {}

    def head_of(self, task: Task) -> OutputHead:
        """Returns a task's head, or an empty head. A caller that changes it must call `save`."""
        if not task.has_output:
            return OutputHead(origin=0)
        head = self.recent.get(task.id)
        if head is not None:
            return head
        record = self._view.get(HEAD + task.id)
        assert record is not None, "a task without the head of its output"
        return OutputHead.decode(record)

    def save(self, state: State, task: Task, head: OutputHead, phase: int = OPEN) -> None:
        """Writes a head, and counts its bytes against the size limit of `phase`."""
        is_stored = head.counted != 0
        write = self._view.put if is_stored else self._view.create
        self._uncount(state, task, head)
        head.phase = phase
        head.counted = head.size
        state.output_counts.sizes[phase] += head.counted
        if phase == DEAD_LETTER:
            state.usage.add_dead_size(task, head.counted)
        write(HEAD + task.id, head.encode())
        if phase == OPEN:
            self.recent[task.id] = head
            if len(self.recent) > _CACHED_COUNT_MAX:
                oldest_id = next(iter(self.recent))
                del self.recent[oldest_id]

    def delete(self, state: State, task: Task) -> None:
        """Deletes a task's head, and queues its Q records for deletion in the background."""
        head = self.head_of(task)
        self._uncount(state, task, head)
        self._view.delete(HEAD + task.id)
        if head.has_parts:
            # The tails are the items inside the head. The background deletion does not need them.
            head.output.tail = []
            head.log.tail = []
            self.erasures.add(state.elapsed, keys.u64(head.origin), head.encode())

    def _uncount(self, state: State, task: Task, head: OutputHead) -> None:
        """Removes a head from the cache, and its bytes from the counters."""
        self.recent.pop(task.id, None)
        state.output_counts.sizes[head.phase] -= head.counted
        if head.phase == DEAD_LETTER:
            state.usage.add_dead_size(task, -head.counted)
        state.output_counts.is_changed = True
