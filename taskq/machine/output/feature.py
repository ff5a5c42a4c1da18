"""Registers task output with the state machine, and updates it when a task changes state.

A task that has written anything has these records:

- The *head* is the main record (`memory.py`). It has two *rings*, one for streamed output and one
  for the log. A ring is a bounded sequence of numbered items (`ring.py`).
- *Blocks* store the older items of a ring.
- A *mark* records where the output of one workflow step begins (`marks.py`).
- A *name record* points from a step's name to the step's mark.

When a task or step runs again, `begin_again` adds a notice that tells readers to discard its
earlier output. This module also deletes the output of deleted tasks, and checks the stored records
for consistency.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final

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

# Deleting a block counts as one unit of work, plus one unit for each `_WORK_SIZE` bytes.
_WORK_SIZE: Final = 16 * KIB

# The messages of the consistency check.
_HEADS = "the heads of output do not match their tasks"
_BLOCKS = "the blocks of output do not match their heads"
_MARKS = "the steps that have written output do not match their heads"
_VALUES = "the values of tasks do not match their heads"
# The length of `OutputHead.prefix`.
_PREFIX_SIZE = 9


def _started(state: State, task: Task) -> None:
    """Tells readers to discard the output that a new run will write again.

    A resumed workflow keeps its reported progress, and the output of its finished steps.
    """
    head = state.memory(Outputs).head_of(task)
    progress_changed = False
    is_resumed_workflow = task.steps & BEGUN
    if not is_resumed_workflow:
        progress_changed = set_progress(head, done=None, total=None)
    # These steps have written output but have no result, so they will run again.
    unfinished_steps = head.unfinished
    head.unfinished = []
    for step in unfinished_steps:
        begin_again(state.view, head, step, task.token)
    # The empty step name stands for the output that the task writes outside any step.
    added_notice = begin_again(state.view, head, "", task.token)
    if added_notice or progress_changed or unfinished_steps:
        _publish(state, task, head)


def _step_ended(state: State, task: Task, step: str) -> None:
    """Records that a step has stored its result.

    If the step ran again without writing anything, readers are told to discard its old output.
    """
    head = state.memory(Outputs).head_of(task)
    if state.runs(levels.INTERRUPTED_OUTPUT):
        # An interrupted step stores its result under a suffixed name, but has written its output
        # under the plain name.
        step = step.removesuffix(INTERRUPTED_SUFFIX)
    # After a workflow has restarted, output may be stored under a label such as "answer #2".
    label = label_of(state.view, head, step)
    if label in head.unfinished:  # The step's output comes from the current run.
        head.unfinished.remove(label)
        state.memory(Outputs).save(state, task, head)
    elif begin_again(state.view, head, label, task.token):
        _publish(state, task, head)


def _rewound(state: State, task: Task) -> None:
    """Clears the progress of a workflow that will run again from an earlier step."""
    head = state.memory(Outputs).head_of(task)
    if set_progress(head, done=None, total=None):
        _publish(state, task, head)


def _restarted(state: State, task: Task) -> None:
    """Records that a workflow has restarted itself.

    All later steps count as new, even if they reuse a name. The earlier output stays valid.
    """
    if state.runs(levels.OUTPUT_OUTLASTS_RESTART):
        head = state.memory(Outputs).head_of(task)
        head.restart_count += 1
        head.restart_token = task.token
        head.unfinished = []
        state.memory(Outputs).save(state, task, head)


def _publish(state: State, task: Task, head: OutputHead) -> None:
    """Saves a changed head, and wakes the readers that wait for the task's output."""
    head.output.trim(state.view, output.OUTPUT_SIZE_MAX)
    state.memory(Outputs).save(state, task, head)
    state.written.add(HEAD + task.id)


def _moved(state: State, task: Task, new_state: int) -> None:
    """Moves the output's bytes to the size limit that applies in the task's new state."""
    if phase_of(new_state) != phase_of(task.state):
        memory = state.memory(Outputs)
        memory.save(state, task, memory.head_of(task), phase_of(new_state))


def _removed(state: State, task: Task) -> None:
    """Deletes the head of a deleted task. `_erase` deletes the other records later."""
    state.memory(Outputs).delete(state, task)


def _settle(state: State) -> None:
    """Saves the cluster-wide counters at the end of a log entry."""
    if state.output_counts.is_changed:
        state.output_counts.low = state.memory(Outputs).erasures.low
        state.output_counts.save(state.view)


def _erase(state: State, limit: int) -> int:
    """Deletes output of deleted tasks, for about `limit` units of work. Returns the work done."""
    # This queue has the heads of deleted tasks whose other records still exist.
    erasures = state.memory(Outputs).erasures
    view = state.view
    work_left = limit
    while work_left > 0 and erasures.next() <= state.elapsed:
        (due,) = erasures.take(state.elapsed, 1)
        state.output_counts.is_changed = True
        head = OutputHead.decode(due.value)
        for ring in (head.output, head.log):
            while work_left > 0 and ring.has_blocks:
                block_size = ring.drop_block(view)
                work_left -= 1 + block_size // _WORK_SIZE
        count = min(work_left, head.mark_count)
        if count > 0:
            forget_oldest(view, head, count)
            work_left -= count
        work_left -= values.delete_values(view, head)
        if head.has_parts:  # Continue in a later call.
            erasures.add(due.when, due.rest, head.encode())
    return limit - max(work_left, 0)


class _OutputTally:
    """Checks that the stored records of output agree with each other, and with their tasks.

    When record A refers to record B, A adds a checksum to a balance, and B subtracts the same
    checksum. All balances end at 0 if the state is consistent.
    """

    def __init__(self) -> None:
        self._counts = OutputCounts(None)  # The stored totals.
        self._sizes = [0, 0, 0]  # The actual totals, indexed by `OutputHead.phase`.
        self._balances: Counter[str] = Counter()  # Keyed by the message to report.

    def take(self, key: bytes, record: bytes) -> None:
        """Adds one stored record to the balances."""
        if key == keys.OUTPUT_COUNTS:
            self._counts = OutputCounts(record)
        elif key[:1] == HEAD:
            head = OutputHead.decode(record)
            self._sizes[head.phase] += head.size
            task_id = key.removeprefix(HEAD)
            self._balances[_HEADS] -= hash((task_id, head.phase))
            self._expect_parts(head)
        elif key[:1] == ERASURE:
            self._expect_parts(OutputHead.decode(record))
        else:
            self._take_part(key, record)

    def _expect_parts(self, head: OutputHead) -> None:
        """Adds the checksums of the blocks, marks and values that a head refers to."""
        for ring in (head.output, head.log):
            # A ring's newest items, its tail, are stored in the head instead of a block.
            self._balances[_BLOCKS] += _block_checksum(
                ring.prefix,
                last=ring.last - ring.tail_count,
                before=ring.dropped,
                size=ring.size - ring.tail_size,
                overhead=ring.overhead - ring.tail_overhead,
            )
        self._balances[_MARKS] += _mark_checksum(head.prefix, head.mark_size, head.mark_count)
        for name, value in head.values.items():
            self._balances[_VALUES] += hash((head.prefix, name, value.size))

    def _take_part(self, key: bytes, record: bytes) -> None:
        """Counts the record of a step name, value, mark or block."""
        prefix = key[:_PREFIX_SIZE]
        kind = key[_PREFIX_SIZE : _PREFIX_SIZE + 1]
        suffix = key[_PREFIX_SIZE + 1 :]
        fields = unpack(record)
        if kind == NAME:
            mark_number = fields[1]
            self._balances[_MARKS] += hash((prefix, suffix.decode(), mark_number))
        elif kind == VALUE:
            data = fields[0]
            self._balances[_VALUES] -= hash((prefix, suffix.decode(), len(data)))
        elif kind == MARK:
            step = fields[0]
            self._balances[_MARKS] -= hash((prefix, step, keys.from_u64(suffix)))
            self._balances[_MARKS] -= _mark_checksum(prefix, size_of(step), count=1)
        else:
            # This is a block. Its key ends in the number of the item before its first item.
            before = keys.from_u64(suffix)
            # The last field, the bytes added by encryption, is optional.
            count, size, _, *overhead = fields
            last = before + count
            self._balances[_BLOCKS] -= _block_checksum(prefix + kind, last, before, size, *overhead)

    def take_task(self, task: Task) -> None:
        """Adds the checksum of the head that a task with output must have."""
        if task.has_output:
            self._balances[_HEADS] += hash((task.id, phase_of(task.state)))

    def mistakes(self) -> Iterator[str]:
        """Yields a message for each inconsistency."""
        for message, balance in self._balances.items():
            if balance:
                yield message
        if self._counts.sizes != self._sizes:
            yield f"output takes {self._sizes} bytes, but the state counts {self._counts.sizes}"


def _mark_checksum(prefix: bytes, size: int, count: int) -> int:
    """Returns a checksum for `count` marks that total `size` bytes."""
    size_and_count = (size << 32) | count  # Packs both numbers into one integer.
    return hash(prefix) * size_and_count


def _block_checksum(prefix: bytes, last: int, before: int, size: int, overhead: int = 0) -> int:
    """Returns a checksum for a ring's items after number `before`, up to number `last`.

    The checksums of adjacent blocks add up to the checksum of their whole range, because the hashes
    of the inner boundaries cancel out.
    """
    boundaries = hash((prefix, last)) - hash((prefix, before))
    sizes = hash(prefix) * ((overhead << 32) + size)
    return boundaries + sizes


_AWAITED: dict[type, Callable[[State, Any], list[bytes]]] = {
    ReadOutput: questions.awaited,
    ReadValues: values.awaited,
}

OUTPUT = Feature(
    handlers={WriteOutput: write_output, WriteValues: write_output},
    questions={
        ReadOutput: questions.read_output,
        ReadLog: questions.read_log,
        ReadValues: values.read_values,
    },
    scope_rules={},
    memory=Outputs,
    awaited=_AWAITED,
    # The result is (cluster time, wall time). Output has no deadlines in wall time.
    next_due=lambda state: (state.memory(Outputs).erasures.next(), NEVER),
    # Use at most half of the allowed work, rounded up, so that deletions cannot delay due tasks.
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
