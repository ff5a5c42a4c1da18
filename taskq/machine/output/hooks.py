"""What happens to the output of a task when it runs again, ends, or is deleted."""

from __future__ import annotations

from typing import Final

from taskq.limits import KIB
from taskq.machine.live.state import State
from taskq.machine.output.marks import begin_again, forget_oldest, label_of
from taskq.machine.output.memory import HEAD, Head, Outputs
from taskq.machine.output.writing import set_progress
from taskq.machine.store.task import BEGUN, Task, phase_of
from taskq.messages import output

# A block that is deleted counts once more for each so many bytes.
_WORK_SIZE: Final = 16 * KIB


def started(state: State, task: Task) -> None:
    """See `Output`. A workflow goes on after its stored steps, so it keeps their pieces and its
    progress."""
    head = state.memory(Outputs).head_of(task)
    is_reset = not task.steps & BEGUN and set_progress(head, None, None)
    steps, head.unfinished = head.unfinished, []
    for step in steps:
        begin_again(state.view, head, step, task.token)
    if begin_again(state.view, head, "", task.token) or is_reset or steps:
        _tell(state, task, head)


def step_ended(state: State, task: Task, step: str) -> None:
    """See `Output`. The step may have run again without writing anything."""
    head = state.memory(Outputs).head_of(task)
    step = label_of(state.view, head, step)
    if step in head.unfinished:  # its pieces are of this run
        head.unfinished.remove(step)
        state.memory(Outputs).save(state, task, head)
    elif begin_again(state.view, head, step, task.token):
        _tell(state, task, head)


def rewound(state: State, task: Task) -> None:
    """See `Output`."""
    head = state.memory(Outputs).head_of(task)
    if set_progress(head, None, None):
        _tell(state, task, head)


def restarted(state: State, task: Task) -> None:
    """See `Output`. No step runs again: those that follow are others, whatever their names."""
    if state.runs(output.KEEPING_LEVEL):
        head = state.memory(Outputs).head_of(task)
        head.restart_count += 1
        head.restart_token, head.unfinished = task.token, []
        state.memory(Outputs).save(state, task, head)


def _tell(state: State, task: Task, head: Head) -> None:
    head.output.trim(state.view, output.OUTPUT_SIZE_MAX)
    state.memory(Outputs).save(state, task, head)
    state.written.add(HEAD + task.id)


def moved(state: State, task: Task, to: int) -> None:
    """See `Output`."""
    if phase_of(to) != phase_of(task.state):
        memory = state.memory(Outputs)
        memory.save(state, task, memory.head_of(task), phase_of(to))


def removed(state: State, task: Task) -> None:
    """See `Output`."""
    state.memory(Outputs).delete(state, task)


def erase(state: State, limit: int) -> int:
    """Deletes about `limit` blocks and marks of tasks that are gone. Returns the work done."""
    erasures, view, left = state.memory(Outputs).erasures, state.view, limit
    while left > 0 and erasures.next() <= state.elapsed:
        (due,) = erasures.take(state.elapsed, 1)
        state.output_counts.is_changed = True
        head = Head.decode(due.value)
        for ring in (head.output, head.log):
            while left > 0 and ring.has_blocks:
                left -= 1 + ring.drop_block(view) // _WORK_SIZE
        if (count := min(left, head.mark_count)) > 0:
            forget_oldest(view, head, count)
            left -= count
        if head.mark_count or head.log.has_blocks:
            erasures.add(due.when, due.rest, head.encode())
    return limit - max(left, 0)
