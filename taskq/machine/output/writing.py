"""Stores what runs write: once, in order, and only under a valid token."""

from __future__ import annotations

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

# While the cluster has as much output as it may, a ring does not grow beyond this.
RING_SIZE_MIN: Final = 16 * KIB


def write_output(state: State, command: WriteOutput | WriteValues) -> BatchReply | Refusal:
    """Refused: INVALID_REQUEST, PAYLOAD_TOO_LARGE. A write: INVALID_REQUEST, NOT_FOUND,
    PAYLOAD_TOO_LARGE, STALE_TOKEN, WRONG_STATE."""
    members: Any = command.writes  # lists, as they came
    writes = [ValueWrite(*fields) for fields in members]
    weights = [weight_of(write) for write in writes]
    large_sizes = [large_value_size(write) for write in writes]
    if any(large_sizes) and state.lacks(output.LARGE_VALUES):
        return output.VALUE_TOO_LARGE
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


def _too_heavy(what: str, weight: int, weight_max: int) -> Refusal:
    text = f"{what} may weigh at most {weight_max} bytes, not {weight}"
    return refuse(ErrorCode.INVALID_REQUEST, text)


def _write(state: State, write: ValueWrite) -> Done | Refusal:
    lease = state.leases.valid(write.task_id, write.token)
    if lease is None:
        return stale(state, write.task_id)
    task, memory, view = state.leases.task_of(lease), state.memory(Outputs), state.view
    head = memory.head_of(task) if task.has_output else OutputHead(write.token)
    expected = head.sequence + 1 if head.token == write.token else 1
    if write.sequence < expected:
        return Done()
    if write.sequence > expected:
        text = f"sequence: the next write of this run is {expected}, not {write.sequence}"
        return refuse(ErrorCode.WRONG_STATE, text)
    if not task.has_output:
        task.has_output = True
        state.tasks.save_progress(task)
    if expected == 1:
        head.token, head.step = write.token, None
    head.sequence = expected
    counts, before = state.output_counts, (head.output.last, head.progress_version)
    is_full = counts.sizes[OPEN] >= state.settings.output_size_max
    sizes = head.output.size, head.log.size
    for fields in write.parts:
        _add_part(state, head, Part(*fields))
    head.log.add(view, task.attempt, write.lines, _overhead(state))
    counts.lines += len(write.lines) - write.lines.count(LOST)
    if is_full:
        head.output.shrink(view, max(sizes[0], RING_SIZE_MIN))
        head.log.shrink(view, max(sizes[1], RING_SIZE_MIN))
    head.output.trim(view, output.OUTPUT_SIZE_MAX)
    head.log.trim(view, output.LOG_SIZE_MAX)
    if write.progress is not None:
        set_progress(head, write.progress, write.progress_of)
    for value in write.values:
        set_value(state, task.id, head, NewValue(*value))
    memory.save(state, task, head)
    if before != (head.output.last, head.progress_version):
        state.written.add(HEAD + task.id)
    return Done()


def _add_part(state: State, head: OutputHead, part: Part) -> None:
    view = state.view
    step = label_of(view, head, part.step)
    if part.again or step != head.step:
        begin_again(view, head, step, 0 if part.again else head.token)
    if part.pieces and step != head.step:
        note_writer(view, head, step, head.token)
    head.output.add(view, step, part.pieces, _overhead(state))
    lost = part.pieces.count(LOST)
    state.output_counts.pieces += len(part.pieces) - lost
    state.output_counts.losses += lost


def _overhead(state: State) -> Overhead | None:
    return sealed.overhead_of if state.runs(levels.OUTPUT_BY_CLEAR_SIZE) else None


def set_progress(head: OutputHead, done: float | None, of: float | None) -> bool:
    """Returns whether that is a change."""
    if (done, of) == (head.progress, head.progress_of):
        return False
    head.progress, head.progress_of = done, of
    head.progress_version += 1
    return True


def without_content(command: WriteOutput | WriteValues) -> WriteOutput | WriteValues:
    """The command for a cluster whose disk is nearly full: its pieces and lines are lost. To refuse
    it would hold up runs, whose ends make room. Progress and values are kept."""
    members: Any = command.writes
    writes: list[Any] = []
    for fields in members:
        write = ValueWrite(*fields)
        parts: Any = [
            [step, [LOST] if pieces else [], *more]
            for step, pieces, *more in [list(part) for part in write.parts]
        ]
        kept = write._replace(parts=parts, lines=[LOST] if write.lines else [])
        writes.append(list(kept[: len(fields)]))
    return command._replace(writes=writes)
