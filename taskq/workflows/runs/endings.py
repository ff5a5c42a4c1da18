"""How a workflow's function has ended, which is stored while its undos run."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import msgpack

from taskq.functions.failure import describe
from taskq.messages.steps import WRAPPING_SIZE_MAX, Restart, StepResult
from taskq.typed.misfits import Anything
from taskq.typed.shape import Mismatch, whole
from taskq.workflows.runs.history import NOTE
from taskq.workflows.runs.size_limits import clear_size_max
from taskq.workflows.runs.undo_log import Happened
from taskq.workflows.runs.values import Schema, problem_of, schema_of_task

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

_OUTCOME_NOTE = "(outcome)"
# How a result is written: as it is, by the workflow's return annotation, or as plain data.
_BYTES = "bytes"
_TYPED = "typed"
_PLAIN = "plain"


class Ending(NamedTuple):
    """The end of a function."""

    how: Happened
    # Its result, its exception, or the command that restarts it. A stored exception is a text.
    outcome: Any = None


def outcome_note(run: Run, ending: Ending) -> StepResult:
    """Returns the note that stores an outcome. Raises TypeError or ValueError if none can."""
    fields: list[Any]
    content = b""
    if ending.how is Happened.RESTARTED:
        content = ending.outcome.payload
        fields = [content, ending.outcome.read]
    elif ending.how is Happened.FAILED:
        fields = [describe(ending.outcome)]
    elif ending.how is Happened.CANCELLED:
        fields = []
    else:
        form, content = _write_result(run, ending.outcome)
        fields = [form, content]
    packed = msgpack.packb(fields)
    size = max(len(content), len(packed) - WRAPPING_SIZE_MAX)
    size_max = clear_size_max(run, size)
    if size > size_max:
        limit = f"a workflow can keep {size_max:,} while its undos run"
        raise ValueError(f"the outcome has {size:,} bytes, and {limit}")
    return run.codec.result(_OUTCOME_NOTE, NOTE, packed)


def stored_ending(run: Run, how: Happened) -> Ending:
    """Reads what `outcome_note` has stored in an earlier run."""
    if how is Happened.CANCELLED:
        return Ending(how)
    fields = msgpack.unpackb(run.steps.value(run.history.steps[_OUTCOME_NOTE], Schema(None)))
    if how is Happened.RESTARTED:
        return Ending(how, Restart(run.state.task_id, run.context.token, *fields))
    if how is Happened.FAILED:
        return Ending(how, *fields)
    return Ending(how, _read_result(run, *fields))


def _write_result(run: Run, value: Any) -> tuple[str, bytes]:
    """Like that of any task, a result that does not fit its annotation is kept as plain data."""
    if isinstance(value, bytes):
        return _BYTES, value
    codec = run.codec.plain
    try:
        return _TYPED, _schema(run).write(value, is_exact=False)
    except (Mismatch, TypeError, ValueError):
        pass
    try:
        data = whole("", Anything(codec.key_types).write, value)
        return _PLAIN, Schema(codec).write(data, is_exact=False)
    except Mismatch as mismatch:
        raise TypeError(f"the result{problem_of(mismatch)}") from None


def _read_result(run: Run, form: str, packed: bytes) -> Any:
    if form == _BYTES:
        return packed
    schema = _schema(run) if form == _TYPED else Schema(run.codec.plain)
    return schema.read(packed, None, {})


def _schema(run: Run) -> Schema:
    return schema_of_task(run.codec.plain, run.definition.rules.types)
