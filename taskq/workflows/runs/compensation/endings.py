"""Stores and reads the outcome of a workflow's function while its undos run.

Undos run after the function has ended, and the function is not called again. Its outcome is
therefore kept in a note.
"""

from typing import TYPE_CHECKING, Any, NamedTuple

import msgpack

from taskq.functions.failure import describe
from taskq.messages.steps import WRAPPING_SIZE_MAX, Restart, StepResult
from taskq.typed.misfits import MarkedResult, is_marked
from taskq.typed.shape import Mismatch
from taskq.workflows.runs.persistence.size_limits import clear_size_max
from taskq.workflows.runs.records.history import NOTE
from taskq.workflows.runs.records.undo_log import Happened
from taskq.workflows.runs.records.values import Schema, schema_of_task

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

_OUTCOME_NOTE = "(outcome)"
# The forms in which a result is stored.
_BYTES = "bytes"  # Unchanged, because the result already is bytes.
_TYPED = "typed"  # Serialized according to the function's return annotation.
_PLAIN = "plain"  # Serialized without that annotation.


class Ending(NamedTuple):
    """How a workflow's function has ended."""

    how: Happened
    # The result, the exception, or the `Restart` command. An exception is read back as text.
    outcome: Any = None


def outcome_note(run: Run, ending: Ending) -> StepResult:
    """Returns the note for an outcome. Raises ValueError if it is too large."""
    fields: list[object]
    content = b""
    if ending.how is Happened.RESTARTED:
        content = ending.outcome.payload
        # `read` identifies the signals that the workflow has read before its restart.
        fields = [content, ending.outcome.read]
    elif ending.how is Happened.FAILED:
        fields = [describe(ending.outcome)]
    elif ending.how is Happened.CANCELLED:
        fields = []
    else:
        result = ending.outcome if run.state.keeps_result else None
        form, content = _write_result(run, result)
        fields = [form, content]
    packed = msgpack.packb(fields)
    # The content must fit the limit. The whole note may exceed the limit by `WRAPPING_SIZE_MAX`.
    size = max(len(content), len(packed) - WRAPPING_SIZE_MAX)
    # The limit for a value before encryption.
    size_max = clear_size_max(run, size)
    if size > size_max:
        limit = f"a workflow can keep {size_max:,} while its undos run"
        raise ValueError(f"the outcome has {size:,} bytes, and {limit}")
    return run.codec.result(_OUTCOME_NOTE, NOTE, packed)


def stored_ending(run: Run, how: Happened) -> Ending:
    """Reads what `outcome_note` has stored in an earlier run."""
    if how is Happened.CANCELLED:
        return Ending(how)
    packed = run.steps.value(run.history.steps[_OUTCOME_NOTE], Schema(codec=None))
    fields = msgpack.unpackb(packed)
    if how is Happened.RESTARTED:
        return Ending(how, Restart(run.state.task_id, run.context.token, *fields))
    if how is Happened.FAILED:
        return Ending(how, *fields)
    return Ending(how, _read_result(run, *fields))


def _write_result(run: Run, value: object) -> tuple[str, bytes]:
    """Serializes a result, and returns its form and its bytes.

    As for any task, a result that does not fit its annotation is kept as plain data, with its mark.
    """
    if isinstance(value, bytes):
        return _BYTES, value
    codec = run.codec.plain
    try:
        return _TYPED, _schema(run).write(value, is_exact=False)
    except Mismatch, TypeError, ValueError:
        pass
    shape = run.definition.rules.types.shape(codec.key_types)
    return _PLAIN, codec.encode_result(shape.write_result(value, codec.result_flaw))


def _read_result(run: Run, form: str, packed: bytes) -> object:
    if form == _BYTES:
        return packed
    if form == _TYPED:
        return _schema(run).read(packed, name=None, scalars={})
    data = run.codec.plain.decode_result(packed)
    return MarkedResult(data) if is_marked(data) else data


def _schema(run: Run) -> Schema:
    return schema_of_task(run.codec.plain, run.definition.rules.types)
