"""Handles the commands with which workers store output, log lines, progress and named values.

A command contains *writes* from several running tasks. Each write needs a valid lease token, and
the next sequence number of its run. Writes are therefore applied in order, and only once.

A write's output is divided into *parts*, each with the *pieces* of data that one workflow step
wrote. The *weight* of a write is its size plus fixed charges for its items.

A task's output and log are stored in *rings*, which drop their oldest items when they are full.
Both belong to the head of the task's output (`memory.py`).
"""

from typing import Any, Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import KIB
from taskq.machine.live.state import State
from taskq.machine.live.value_limit import value_size_max
from taskq.machine.output.marks import begin_again, label_of, note_writer
from taskq.machine.output.memory import HEAD, OutputHead, Outputs
from taskq.machine.output.ring import Overhead
from taskq.machine.output.values import set_value
from taskq.machine.rules.outcome import stale
from taskq.machine.store.task import OPEN
from taskq.messages import output, sealed
from taskq.messages.output import (
    LOST,
    NewValue,
    Part,
    ValueWrite,
    WriteOutput,
    WriteValues,
    large_value_size,
    weight_of,
)
from taskq.results import BatchReply, Done

# While the cluster's total output is at its limit, a ring may grow only up to this size.
RING_SIZE_MIN: Final = 16 * KIB


def write_output(state: State, command: WriteOutput | WriteValues) -> BatchReply | Refusal:
    """Applies a batch of writes, and returns an answer for each.

    An oversized command or write is refused with `INVALID_REQUEST` or `PAYLOAD_TOO_LARGE`. A write
    is also refused if its lease is invalid (`NOT_FOUND`, `STALE_TOKEN`), or if it skips a sequence
    number (`WRONG_STATE`).
    """
    members: Any = command.writes  # Each write arrives as a list of fields.
    writes = [ValueWrite(*fields) for fields in members]
    weights = [weight_of(write) for write in writes]
    large_sizes = [large_value_size(write) for write in writes]
    # A command, and each of its writes, may exceed its maximum weight by one large value.
    command_weight_max = output.COMMAND_WEIGHT_MAX + max(large_sizes, default=0)
    if sum(weights) > command_weight_max:
        return _too_heavy("writes", sum(weights), command_weight_max)
    answers: list[Done | Refusal] = []
    for write, weight, large_size in zip(writes, weights, large_sizes, strict=True):
        weight_max = output.WRITE_WEIGHT_MAX + large_size
        if large_size > value_size_max(state):
            text = f"value: {large_size} bytes; a value may have at most {value_size_max(state)}"
            answers.append(refuse(ErrorCode.PAYLOAD_TOO_LARGE, text))
        elif weight <= weight_max:
            answers.append(_write(state, write))
        else:
            answers.append(_too_heavy("a write", weight, weight_max))
    return BatchReply([[type(answer) is Done, answer] for answer in answers])


def _too_heavy(subject: str, weight: int, weight_max: int) -> Refusal:
    text = f"{subject} may weigh at most {weight_max} bytes, not {weight}"
    return refuse(ErrorCode.INVALID_REQUEST, text)


def _write(state: State, write: ValueWrite) -> Done | Refusal:
    """Applies one write, and wakes the readers that wait for it."""
    lease = state.leases.valid(write.task_id, write.token)
    if lease is None:
        return stale(state, write.task_id)
    task = state.leases.task_of(lease)
    memory = state.memory(Outputs)
    view = state.view
    head = memory.head_of(task) if task.has_output else OutputHead(write.token)
    expected = 1  # Each run numbers its writes from 1.
    if head.token == write.token:
        expected = head.sequence + 1
    if write.sequence < expected:
        return Done()  # This write has already been applied.
    if write.sequence > expected:
        text = f"sequence: the next write of this run is {expected}, not {write.sequence}"
        return refuse(ErrorCode.WRONG_STATE, text)
    if not task.has_output:
        task.has_output = True
        state.tasks.save_progress(task)
    if expected == 1:
        # This is the first write of a new run, which has not written for any step yet.
        head.token = write.token
        head.step = None
    head.sequence = expected

    counts = state.output_counts
    # `OPEN` selects the output of all tasks that have not ended.
    is_full = counts.sizes[OPEN] >= state.settings.output_size_max
    last_before = head.output.last
    progress_version_before = head.progress_version
    output_size_before = head.output.size
    log_size_before = head.log.size
    for fields in write.parts:
        _add_part(state, head, Part(*fields))
    head.log.add(view, task.attempt, write.lines, _overhead(state))
    # `LOST` is a placeholder for content that could not be stored.
    counts.lines += len(write.lines) - write.lines.count(LOST)
    if is_full:
        # Drop old items to undo each ring's growth. A small ring may still grow to `RING_SIZE_MIN`.
        head.output.shrink(view, max(output_size_before, RING_SIZE_MIN))
        head.log.shrink(view, max(log_size_before, RING_SIZE_MIN))
    head.output.trim(view, output.OUTPUT_SIZE_MAX)
    head.log.trim(view, output.LOG_SIZE_MAX)
    if write.progress is not None:
        set_progress(head, write.progress, write.progress_of)
    for value in write.values:
        set_value(state, task.id, head, NewValue(*value))
    memory.save(state, task, head)
    if head.output.last != last_before or head.progress_version != progress_version_before:
        state.written.add(HEAD + task.id)
    return Done()


def _add_part(state: State, head: OutputHead, part: Part) -> None:
    """Appends a step's pieces. If the step is running again, first tells readers about that."""
    view = state.view
    # After a workflow has restarted, output may be stored under a label such as "answer #2".
    step = label_of(view, head, part.step)
    if part.again:
        # The step was retried within this run, so readers must discard even this run's output for
        # the step. `begin_again` spares the run with the given token, and 0 matches no run.
        begin_again(view, head, step, token=0)
    elif step != head.step:
        begin_again(view, head, step, head.token)
    if part.pieces and step != head.step:
        note_writer(view, head, step, head.token)
    head.output.add(view, step, part.pieces, _overhead(state))
    lost = part.pieces.count(LOST)
    state.output_counts.pieces += len(part.pieces) - lost
    state.output_counts.losses += lost


def _overhead(state: State) -> Overhead | None:
    """Returns the function that measures encryption overhead, or None below feature level 4."""
    return sealed.overhead_of if state.runs(levels.OUTPUT_BY_CLEAR_SIZE) else None


def set_progress(head: OutputHead, done: float | None, total: float | None) -> bool:
    """Sets a task's progress, and returns whether it has changed."""
    if (done, total) == (head.progress, head.progress_of):
        return False
    head.progress = done
    head.progress_of = total
    head.progress_version += 1
    return True


def without_content(command: WriteOutput | WriteValues) -> WriteOutput | WriteValues:
    """Returns a copy of a command in which all pieces and log lines are replaced by `LOST`.

    The leader uses this while a disk is nearly full. Refusing the command would keep tasks from
    finishing, and only finished tasks free space. Progress and named values are kept.
    """
    members: Any = command.writes
    writes: list[Any] = []
    for fields in members:
        write = ValueWrite(*fields)
        parts: list[Any] = []
        for part in write.parts:
            step, pieces, *other_fields = part
            parts.append([step, [LOST] if pieces else [], *other_fields])
        stripped = write._replace(parts=parts, lines=[LOST] if write.lines else [])
        writes.append(list(stripped[: len(fields)]))  # Keep the original number of fields.
    return command._replace(writes=writes)
