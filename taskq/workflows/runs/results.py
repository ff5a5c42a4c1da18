"""The result of a step: what is stored when its function ends, and what each run makes of that.

Even the run that has called the function reads the stored result, so that all runs get the same.
The work is done by then, so a value that does not fit its annotation is stored all the same:

    the function                               is stored as                and read as
    returns a value that fits                  a step with that value      a copy of it
    returns another than a plain annotation    an "untyped step"           plain data
    returns what its annotation would change   a step with marked data     an error that kills the
                                                                           task, until corrected
    returns what needs an annotation           a failed step with a value  TypeError, until then
    raises, and has no retry left              a failed step with a text   StepFailed

Data from another program, or from an earlier version of a class, may lack a field whose default is
generated, such as a random id. The first run that reads it stores these defaults in a note. Data
that has all its fields needs none. The same holds for signals, children and arguments.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from taskq.functions.failure import describe
from taskq.functions.interruption import SoftTimeout
from taskq.messages.steps import (
    ERROR_SIZE_MAX,
    RESERVE_NOTE,
    STEP_COUNT_MAX,
    Step,
    StepResult,
)
from taskq.text.error_text import STEP_RAISED
from taskq.typed.codec import Codec
from taskq.typed.difference import MASK
from taskq.typed.misfits import Anything, marked, takes
from taskq.typed.reading import Reading
from taskq.typed.shape import Changed, Mismatch, whole
from taskq.typed.untyped import UNTYPED
from taskq.warning import warn_once
from taskq.workflows.runs.errors import StepFailed
from taskq.workflows.runs.exchange import without_space
from taskq.workflows.runs.history import NOTE, OK, STEP, UNTYPED_STEP, note_of
from taskq.workflows.runs.size_limits import clear_size_max, step_size_max
from taskq.workflows.runs.values import (
    UNSET,
    Schema,
    problem_of,
    schema_of_result,
    schema_of_type,
)

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# Stands in the place of a step's name for the workflow's arguments.
ARGUMENTS = "(arguments)"

# In the stored text of an error, what stands between its message and its traceback.
_DETAILS = f"\n{STEP_RAISED}"
_MESSAGE_SIZE_MAX = ERROR_SIZE_MAX // 4
# The reserve of a full workflow is for compensation, and takes only results of this size.
_RESERVE_VALUE_SIZE_MAX = ERROR_SIZE_MAX

_TOO_LATE = (
    "step %r: its annotation fits now, but the workflow has made further steps after the error, "
    "which may have undone it. Redrive the task from this step, which then runs again"
)

_log = logging.getLogger("taskq.worker")


def schema_of_step(run: Run, function: object, returns: Any) -> Schema:
    """How the result of a step's function is written and read. `returns` may be UNSET."""
    if not callable(function):
        text = f"function: must be a function, not {type(function).__name__}; do not call it"
        raise run.final(TypeError(text))
    if returns is UNSET:
        return schema_of_result(run.codec.plain, function)
    return schema_of_type(run.codec.plain, returns)


# --- writing --------------------------------------------------------------------------------------


def success_of(run: Run, name: str, value: Any, schema: Schema, *, is_strict: bool) -> StepResult:
    """What is stored for a step whose function has returned `value`. Raises TypeError if nothing
    can be."""
    if inspect.iscoroutine(value):
        value.close()
        text = f"step {name!r}: a coroutine needs step_async in an async workflow"
        raise run.final(TypeError(text))
    try:
        result = run.codec.result(name, *_written(value, schema, is_strict))
    except (Mismatch, ValueError, TypeError) as error:
        result = _misfit(run, name, value, schema, error)
    size = len(result.value or b"")
    size_max = step_size_max(run, size)
    if size > size_max:
        text = f"the result has {size:,} bytes, and a step may have {size_max:,}"
        return StepResult(name, STEP, None, "ValueError", text)
    if size > _RESERVE_VALUE_SIZE_MAX and run.exchange.has_note(RESERVE_NOTE):
        return without_space(name)
    return result


def _written(value: Any, schema: Schema, is_strict: bool) -> tuple[str, bytes]:
    """The kind of the step, and its bytes. Python does not enforce a plain annotation, so a value
    that only differs from that is written as if it had none."""
    try:
        return STEP, schema.write(value)
    except Mismatch as mismatch:
        is_plain = not (schema.shape.converts or schema.shape is UNTYPED)
        if is_strict or not is_plain or isinstance(mismatch, Changed):
            raise
    return UNTYPED_STEP, Schema(schema.codec).write(value)


def _misfit(run: Run, name: str, value: Any, schema: Schema, error: Exception) -> StepResult:
    """A result that does not fit is stored all the same, so that its work is not repeated. If no
    annotation converts it, the step has failed, but with a value."""
    text = (
        f"step {name!r}: its result{problem_of(error)}. Annotate what the function "
        "returns, or pass the type as returns=..."
    )
    packed = _written_misfit(value, schema)
    if packed is None:
        raise run.final(TypeError(f"{text}, or return plain data such as an id")) from None
    result = run.codec.result(name, STEP, packed)
    if schema.shape.converts:
        return result
    text += ", and redrive: the result is stored"
    return result._replace(error_type=TypeError.__name__, error=text)


def _written_misfit(value: Any, schema: Schema) -> bytes | None:
    """The bytes of such a value; None if it has none. They are refused until the annotation is
    corrected."""
    codec, shape = schema.codec, schema.shape
    assert codec is not None, "only children return bytes as they are"
    with suppress(Mismatch, TypeError, ValueError):
        data = whole("", Anything(codec.key_types).write, value)
        if shape.converts:
            data = marked(shape, value, data, is_exact=True)
        elif MASK in repr(data):  # no annotation would bring the secret back
            return None
        else:  # a plain annotation may take the data, although it does not name the value
            data = [shape.title if takes(shape, data) else "", data]
        if not codec.flaw(data, ""):
            return codec.encode(data)
    return None


def failure_of(name: str, error: BaseException) -> StepResult:
    """What is stored for a step that has failed for good."""
    kind = SoftTimeout if isinstance(error, SoftTimeout) else type(error)  # not a private subclass
    return StepResult(name, STEP, None, kind.__name__[:200], _stored_text(error))


def _stored_text(error: BaseException) -> str:
    """The message and the traceback of a step's exception, short enough to be stored whole."""
    try:
        message = str(error)
    except Exception:  # noqa: BLE001 - `describe` says so
        message = ""
    head = message.encode("utf-8", "replace")[:_MESSAGE_SIZE_MAX] + _DETAILS.encode()
    details, room = describe(error).encode(), ERROR_SIZE_MAX - len(head)
    if len(details) > room:
        details = details[: room // 2 - 8] + b"\n[...]\n" + details[-room // 2 :]
    return (head + details).decode("utf-8", "ignore")


# --- reading --------------------------------------------------------------------------------------


def step_value(run: Run, stored: Step, schema: Schema, *, is_in_order: bool = True) -> Any:
    """What `taskq.step` returns or raises for a stored step. Without `is_in_order`, as for
    `taskq.now`, its number says nothing about how far the run has come."""
    if is_in_order:
        run.steps.reach(stored.number)
    if stored.outcome != OK:
        if stored.value is not None:
            return _corrected_value(run, stored, schema)
        error = _step_failed(stored.name, stored.error_type, stored.error)
        raise run.final(error, (stored.name,))
    if stored.kind == STEP and schema.shape.converts:
        return result_value(run, stored, schema)
    return run.steps.value(stored, schema if stored.kind == STEP else Schema(schema.codec))


def result_value(run: Run, stored: Step, schema: Schema) -> Any:
    """The result of a step or child."""
    if not schema.shape.converts:
        return run.steps.value(stored, schema)
    return _settled(run, stored.name, schema, run.steps.value, stored, schema)


def signal_value(run: Run, wait: str, signal: Step, schema: Schema) -> Any:
    """The value of the signal that has ended the wait of this name."""
    return _settled(run, wait, schema, run.steps.value, signal, schema)


def _corrected_value(run: Run, stored: Step, schema: Schema) -> Any:
    """The result of a step that did not fit a plain annotation, or lacked one. Raises the stored
    TypeError until that is corrected, and for good if the workflow has acted on that error."""
    title, data = run.steps.value(stored, Schema(schema.codec))
    shape = schema.shape
    if not ((shape.converts or shape.title != title) and takes(shape, data)):
        raise run.final(TypeError(stored.error))
    if (note := note_of(stored.name, "corrected")) not in run.history.steps:
        if any(one.made > stored.number for one in run.steps.unreached()):
            raise run.final(TypeError(_TOO_LATE % stored.name))
        run.exchange.store(StepResult(note, NOTE))
    return _settled(run, stored.name, schema, shape.read, data)


def _step_failed(name: str, type_name: str, stored: str) -> StepFailed:
    """The exception for what `_stored_text` has made."""
    text, mark, details = stored.partition(_DETAILS)
    error = StepFailed(name, type_name, text)
    if details:
        error.add_note(mark[1:] + details)
    return error


# --- generated defaults ---------------------------------------------------------------------------


def _settled(run: Run, owner: str, schema: Schema, read: Callable[..., Any], *args: Any) -> Any:
    """What `read` returns for the step `owner`, with the defaults of its first read. The value has
    been accepted, so its dates need not lie in the future any more."""
    if schema.codec is None or not schema.shape.converts:
        return read(*args)
    name, defaults = stored_defaults(run, owner, schema.codec)
    reading = Reading(checks_time=False, defaults=dict(defaults))
    value = reading(read, *args)
    store_defaults(run, name, schema.codec, reading, defaults)
    return value


def stored_defaults(run: Run, owner: str, codec: Codec) -> tuple[str, dict[str, Any]]:
    """The name for the step's next note, and the defaults in its latest one. A step gets a further
    note if a deploy has added a field."""
    name, count = note_of(owner, "defaults"), 1
    defaults: dict[str, Any] = {}
    while (note := run.history.steps.get(name)) is not None:
        count += 1
        name, defaults = note_of(owner, f"defaults {count}"), run.steps.value(note, Schema(codec))
    return name, run.steps.defaults.get(name, defaults)


def store_defaults(
    run: Run, name: str, codec: Codec, reading: Reading, stored: dict[str, Any]
) -> None:
    """If the reading has further defaults, stores a note before any further step runs. Warns of
    those that cannot be stored."""
    unstable = reading.unstable
    if reading.defaults != stored:
        defaults = run.steps.defaults[name] = reading.defaults
        packed = b"" if codec.flaw(defaults, "") else codec.encode(defaults)
        if _count_steps(run) >= STEP_COUNT_MAX // 2:  # the rest is for the code's own
            unstable = f"a value after {STEP_COUNT_MAX // 2:,} steps"
        elif 0 < len(packed) <= clear_size_max(run, len(packed)):
            run.exchange.store(run.codec.result(name, NOTE, packed))
        else:
            unstable = "a value"
    if unstable:
        text = (
            f"The workflow {run.context.name} cannot store a generated default of {unstable}, so "
            "it will differ in each run. Send the value with all its fields."
        )
        warn_once(_log, text)


def _count_steps(run: Run) -> int:
    """About how many steps the task has. Its history lacks those that the run has not read back."""
    return max(len(run.history.steps), len(run.steps.used)) + len(run.steps.defaults)
