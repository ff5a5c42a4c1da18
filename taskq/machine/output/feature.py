"""What output, progress and logs add to the machine: what happens to them when their task runs
again, ends or is deleted, and the check of their records.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from taskq import levels
from taskq.limits import KIB
from taskq.machine.live.feature import Feature, OutputHooks
from taskq.machine.live.state import State
from taskq.machine.output import questions, values
from taskq.machine.output.marks import begin_again, forget_oldest, label_of, size_of
from taskq.machine.output.memory import ERASURE, HEAD, MARK, NAME, PART, VALUE, OutputHead, Outputs
from taskq.machine.output.writing import set_progress, write_output
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER
from taskq.machine.records.record import unpack
from taskq.machine.store.counters import OutputCounts
from taskq.machine.store.task import BEGUN, Task, phase_of
from taskq.messages import output
from taskq.messages.output import ReadLog, ReadOutput, ReadValues, WriteOutput, WriteValues
from taskq.messages.steps import INTERRUPTED_SUFFIX

# A block that is deleted counts once more for each so many bytes.
_WORK_SIZE: Final = 16 * KIB

_HEADS = "the heads of output do not match their tasks"
_BLOCKS = "the blocks of output do not match their heads"
_MARKS = "the steps that have written output do not match their heads"
_VALUES = "the values of tasks do not match their heads"
# The family and the origin.
_PREFIX_SIZE = 9


def _started(state: State, task: Task) -> None:
    """A workflow goes on after its stored steps, so it keeps their pieces and
    its progress."""
    head = state.memory(Outputs).head_of(task)
    is_reset = not task.steps & BEGUN and set_progress(head, None, None)
    steps, head.unfinished = head.unfinished, []
    for step in steps:
        begin_again(state.view, head, step, task.token)
    if begin_again(state.view, head, "", task.token) or is_reset or steps:
        _publish(state, task, head)


def _step_ended(state: State, task: Task, step: str) -> None:
    """The step may have run again without writing anything."""
    head = state.memory(Outputs).head_of(task)
    if state.runs(levels.INTERRUPTED_OUTPUT):
        step = step.removesuffix(INTERRUPTED_SUFFIX)
    step = label_of(state.view, head, step)
    if step in head.unfinished:  # its pieces are of this run
        head.unfinished.remove(step)
        state.memory(Outputs).save(state, task, head)
    elif begin_again(state.view, head, step, task.token):
        _publish(state, task, head)


def _rewound(state: State, task: Task) -> None:
    """A workflow that runs again from an earlier step loses its progress."""
    head = state.memory(Outputs).head_of(task)
    if set_progress(head, None, None):
        _publish(state, task, head)


def _restarted(state: State, task: Task) -> None:
    """No step runs again: those that follow are others, whatever their names."""
    if state.runs(levels.OUTPUT_OUTLASTS_RESTART):
        head = state.memory(Outputs).head_of(task)
        head.restart_count += 1
        head.restart_token, head.unfinished = task.token, []
        state.memory(Outputs).save(state, task, head)


def _publish(state: State, task: Task, head: OutputHead) -> None:
    head.output.trim(state.view, output.OUTPUT_SIZE_MAX)
    state.memory(Outputs).save(state, task, head)
    state.written.add(HEAD + task.id)


def _moved(state: State, task: Task, to: int) -> None:
    """The bytes of the output count towards the limit of the task's next state."""
    if phase_of(to) != phase_of(task.state):
        memory = state.memory(Outputs)
        memory.save(state, task, memory.head_of(task), phase_of(to))


def _removed(state: State, task: Task) -> None:
    """The head of the output goes with its task. `_erase` deletes the rest later."""
    state.memory(Outputs).delete(state, task)


def _settle(state: State) -> None:
    if state.output_counts.is_changed:
        state.output_counts.low = state.memory(Outputs).erasures.low
        state.output_counts.save(state.view)


def _erase(state: State, limit: int) -> int:
    """Deletes about `limit` blocks and marks of tasks that are gone. Returns the work done."""
    erasures, view, left = state.memory(Outputs).erasures, state.view, limit
    while left > 0 and erasures.next() <= state.elapsed:
        (due,) = erasures.take(state.elapsed, 1)
        state.output_counts.is_changed = True
        head = OutputHead.decode(due.value)
        for ring in (head.output, head.log):
            while left > 0 and ring.has_blocks:
                left -= 1 + ring.drop_block(view) // _WORK_SIZE
        if (count := min(left, head.mark_count)) > 0:
            forget_oldest(view, head, count)
            left -= count
        left -= values.delete_values(view, head)
        if head.has_parts:
            erasures.add(due.when, due.rest, head.encode())
    return limit - max(left, 0)


class _OutputTally:
    """Checks the records of output. Each sum is what is asked for, less what is there."""

    def __init__(self) -> None:
        self._counts = OutputCounts(None)
        self._sizes = [0, 0, 0]
        self._left: Counter[str] = Counter()

    def take(self, key: bytes, record: bytes) -> None:
        """The next record."""
        if key == keys.OUTPUT_COUNTS:
            self._counts = OutputCounts(record)
        elif key[:1] == HEAD:
            head = OutputHead.decode(record)
            self._sizes[head.phase] += head.size
            self._left[_HEADS] -= hash((key[1:], head.phase))
            self._ask_for_parts(head)
        elif key[:1] == ERASURE:
            self._ask_for_parts(OutputHead.decode(record))
        else:
            self._take_part(key, record)

    def _ask_for_parts(self, head: OutputHead) -> None:
        for ring in (head.output, head.log):
            # Each block leads from one number to the next, so all that lie between cancel out.
            ends = ring.last - ring.tail_count, ring.dropped
            sizes = ring.size - ring.tail_size, ring.overhead - ring.tail_overhead
            self._left[_BLOCKS] += _span(ring.prefix, *ends, *sizes)
        self._left[_MARKS] += hash(head.prefix) * (head.mark_size << 32 | head.mark_count)
        for name, value in head.values.items():
            self._left[_VALUES] += hash((head.prefix, name, value.size))

    def _take_part(self, key: bytes, record: bytes) -> None:
        prefix, rest = key[:_PREFIX_SIZE], key[_PREFIX_SIZE + 1 :]
        kind, fields = key[_PREFIX_SIZE : _PREFIX_SIZE + 1], unpack(record)
        if kind == NAME:
            self._left[_MARKS] += hash((prefix, rest.decode(), fields[1]))
        elif kind == VALUE:
            self._left[_VALUES] -= hash((prefix, rest.decode(), len(fields[0])))
        elif kind == MARK:
            self._left[_MARKS] -= hash((prefix, fields[0], keys.from_u64(rest)))
            self._left[_MARKS] -= hash(prefix) * (size_of(fields[0]) << 32 | 1)
        else:
            before, (count, size, _, *overhead) = keys.from_u64(rest), fields
            self._left[_BLOCKS] -= _span(prefix + kind, before + count, before, size, *overhead)

    def take_task(self, task: Task) -> None:
        """A task asks for the head of its output."""
        if task.has_output:
            self._left[_HEADS] += hash((task.id, phase_of(task.state)))

    def mistakes(self) -> Iterator[str]:
        """What does not add up."""
        yield from (text for text, left in self._left.items() if left)
        if self._counts.sizes != self._sizes:
            yield f"output takes {self._sizes} bytes, but the state counts {self._counts.sizes}"


def _span(prefix: bytes, last: int, before: int, size: int, overhead: int = 0) -> int:
    return hash((prefix, last)) - hash((prefix, before)) + hash(prefix) * ((overhead << 32) + size)


OUTPUT = Feature(
    handlers={WriteOutput: write_output, WriteValues: write_output},
    questions={
        ReadOutput: questions.read_output,
        ReadLog: questions.read_log,
        ReadValues: values.read_values,
    },
    scope_rules={},
    memory=Outputs,
    awaited={ReadOutput: questions.awaited, ReadValues: values.awaited},
    next_due=lambda state: (state.memory(Outputs).erasures.next(), NEVER),
    # Half of an entry's work at most: tasks are due, too.
    advance=lambda state, limit: _erase(state, (limit + 1) // 2),
    settle=_settle,
    families=(HEAD, PART, ERASURE),
    tally=_OutputTally,
    output=OutputHooks(
        started=_started,
        step_ended=_step_ended,
        rewound=_rewound,
        restarted=_restarted,
        moved=_moved,
        removed=_removed,
        size=lambda state, task: state.memory(Outputs).head_of(task).counted,
        status=questions.status_of,
    ),
)
