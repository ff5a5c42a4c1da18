"""Converts the outcome of a step's function into a stored result, and back into a value or error.

Every run of a workflow must get the same value. So even the run that has called the function reads
the stored result.

A *converting* annotation, such as a dataclass, rebuilds an object from stored data. A *plain*
annotation, such as `int`, only describes that data. A value that does not fit its annotation is
stored nevertheless, because its work has been done. These are the cases:

- The value fits. Runs get a copy.
- The value is plain data, but does not match its plain annotation. It is stored as an "untyped
  step", and runs get a copy.
- A converting annotation would change the value. The data is stored, and marked as mismatched.
  Reading it fails the task until the annotation is corrected.
- The value needs a converting annotation, and has none. It is stored in a failed step. Runs get a
  TypeError until the annotation is corrected.
- The value has no form as data. The failed step records that the work was done. Runs get a
  TypeError until the function is annotated with `-> None`.
- The function raises an exception, and no retry is left. Runs get StepFailed.

Data from another program, or from an older version of a class, may lack a field with a *generated
default*, such as a random id. The first run that reads the data stores such defaults in a note. The
same is done for signals, children and the workflow's arguments.
"""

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
from taskq.typed.shape import Changed, Mismatch, old_conversions, using_old_conversions, whole
from taskq.warning import warn_once
from taskq.workflows.runs.errors import StepFailed
from taskq.workflows.runs.persistence.exchange import out_of_space_result
from taskq.workflows.runs.persistence.size_limits import clear_size_max, step_size_max
from taskq.workflows.runs.records.history import NOTE, OK, STEP, UNTYPED_STEP, note_of
from taskq.workflows.runs.records.values import (
    UNSET,
    Schema,
    problem_of,
    schema_of_result,
    schema_of_type,
)

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# Replaces the step name in notes about the workflow's arguments.
ARGUMENTS = "(arguments)"

# Separates the message from the traceback in the stored text of an error.
_DETAILS = f"\n{STEP_RAISED}"
_MESSAGE_SIZE_MAX = ERROR_SIZE_MAX // 4
# A workflow that reaches the limits on its steps gets a reserve of extra space for compensation,
# and stores the note `RESERVE_NOTE`. From then on, a result may have at most this size.
_RESERVE_VALUE_SIZE_MAX = ERROR_SIZE_MAX
_TYPE_NAME_SIZE_MAX = 200
# Replaces the middle of a traceback that is too long.
_OMISSION = b"\n[...]\n"
# The bytes that are set aside for that marker.
_OMISSION_SIZE = 8

# Stored in place of an annotation's name if the value could not be stored.
_LOST = "(lost)"

# The error for an annotation that was corrected too late. The workflow caught the TypeError and ran
# more steps, and those steps may have reversed the work of the failed step.
_TOO_LATE = (
    "step %r: its annotation fits now, but the workflow has made further steps after the error, "
    "which may have undone it. Redrive the task from this step, which then runs again"
)

_log = logging.getLogger("taskq.worker")


def schema_of_step(run: Run, function: object, returns: object) -> Schema:
    """Returns the schema of a step's result, from `returns` or else from the annotation."""
    if not callable(function):
        text = f"function: must be a function, not {type(function).__name__}; do not call it"
        raise run.final(TypeError(text))
    if returns is UNSET:
        return schema_of_result(run.codec.plain, function)
    return schema_of_type(run.codec.plain, returns)


# --- writing --------------------------------------------------------------------------------------


def success_of(
    run: Run, name: str, value: object, schema: Schema, *, is_strict: bool
) -> StepResult:
    """Returns the result to store for a step that has returned `value`."""
    if inspect.iscoroutine(value):
        value.close()
        text = f"step {name!r}: a coroutine needs step_async in an async workflow"
        raise run.final(TypeError(text))
    try:
        kind, packed = _serialize(value, schema, is_strict)
        result = run.codec.result(name, kind, packed)
    except (Mismatch, ValueError, TypeError) as error:
        result = _misfit_result(run, name, value, schema, error)
    size = len(result.value or b"")
    size_max = step_size_max(run, size)
    if size > size_max:
        text = f"the result has {size:,} bytes, and a step may have {size_max:,}"
        return StepResult(name, STEP, error_type="ValueError", error=text)
    if size > _RESERVE_VALUE_SIZE_MAX and run.exchange.has_note(RESERVE_NOTE):
        return out_of_space_result(name)
    return result


def _serialize(value: object, schema: Schema, is_strict: bool) -> tuple[str, bytes]:
    """Serializes a value, and returns the kind of its step and its bytes.

    Python does not enforce annotations. So a plain annotation that does not fit is ignored, unless
    `is_strict` is set.
    """
    try:
        return STEP, schema.write(value)
    except Mismatch as mismatch:
        is_plain = not (schema.shape.converts or schema.is_untyped)
        if is_strict or not is_plain:
            raise
        if isinstance(mismatch, Changed):  # Reading the value back would change it.
            raise
    return UNTYPED_STEP, Schema(schema.codec).write(value)


def _misfit_result(
    run: Run, name: str, value: object, schema: Schema, error: Exception
) -> StepResult:
    """Returns the result to store for a value that does not fit its annotation.

    Without a converting annotation, that is a failed step which still holds the value.
    """
    text = (
        f"step {name!r}: its result{problem_of(error)}. Annotate what the function "
        "returns, or pass the type as returns=..."
    )
    with using_old_conversions():
        packed = _serialize_misfit(value, schema)
    if packed is None:
        text += ", or return plain data such as an id"
        if old_conversions.get():
            raise run.final(TypeError(text)) from None
        text += (
            ". The step has run. To continue without its result, annotate it with `-> None` and "
            "redrive. To run it again, redrive from this step"
        )
        lost = run.codec.result(name, STEP, run.codec.plain.encode([_LOST, None]))
        return lost._replace(error_type=TypeError.__name__, error=text)
    result = run.codec.result(name, STEP, packed)
    if schema.shape.converts:
        return result
    text += ", and redrive: the result is stored"
    return result._replace(error_type=TypeError.__name__, error=text)


def _serialize_misfit(value: object, schema: Schema) -> bytes | None:
    """Serializes a value that does not fit, so that only a corrected annotation can read it.

    Returns None if the value cannot be serialized.
    """
    codec = schema.codec
    shape = schema.shape
    assert codec is not None, "only children return bytes as they are"
    with suppress(Mismatch, TypeError, ValueError):
        # Convert the value to plain data, regardless of its annotation.
        data = whole("", Anything(codec.key_types).write, value)
        if shape.converts:
            data = marked(shape, value, data, is_exact=True)
        elif MASK in repr(data):  # The conversion has hidden a secret, so its value is lost.
            return None
        else:
            # `_corrected_value` must tell when the annotation has been corrected. Normally, the
            # sign is that the annotation accepts the data. If the wrong annotation accepts the data
            # too, store its name (`title`), so that a different name is the sign.
            title = shape.title if takes(shape, data) else ""
            data = [title, data]
        if not codec.flaw(data, ""):  # A flaw is a part that the codec cannot encode.
            return codec.encode(data)
    return None


def failure_of(name: str, error: BaseException) -> StepResult:
    """Returns the result to store for a step that has failed and will not be retried."""
    # A private subclass of SoftTimeout is stored under the public name.
    kind = SoftTimeout if isinstance(error, SoftTimeout) else type(error)
    type_name = kind.__name__[:_TYPE_NAME_SIZE_MAX]
    return StepResult(name, STEP, error_type=type_name, error=_stored_text(error))


def _stored_text(error: BaseException) -> str:
    """Returns the message and the traceback of an exception, shortened to the stored size."""
    try:
        message = str(error)
    except Exception:  # noqa: BLE001 - `describe` reports a broken `__str__`
        message = ""
    head = message.encode("utf-8", "replace")[:_MESSAGE_SIZE_MAX] + _DETAILS.encode()
    details = describe(error).encode()
    size_left = ERROR_SIZE_MAX - len(head)
    if len(details) > size_left:
        beginning = details[: size_left // 2 - _OMISSION_SIZE]
        end = details[-size_left // 2 :]
        details = beginning + _OMISSION + end
    return (head + details).decode("utf-8", "ignore")


# --- reading --------------------------------------------------------------------------------------


def step_value(run: Run, stored: Step, schema: Schema, *, is_in_order: bool = True) -> Any:
    """Returns the value of a stored step, or raises its error, as `taskq.step` does.

    With `is_in_order`, this also records that the run has come as far as that step. Callers pass
    False for steps like `taskq.now`. The order in which such steps were stored does not show the
    run's progress.
    """
    if is_in_order:
        run.steps.reach(stored.number)
    if stored.outcome != OK:
        if stored.value is not None:
            # Only `_misfit_result` stores a failed step together with a value.
            return _corrected_value(run, stored, schema)
        error = _step_failed(stored.name, stored.error_type, stored.error)
        raise run.final(error, (stored.name,))
    if stored.kind != STEP:  # An untyped step ignores its annotation.
        return run.steps.value(stored, Schema(schema.codec))
    if schema.shape.converts:
        return result_value(run, stored, schema)
    return run.steps.value(stored, schema)


def result_value(run: Run, stored: Step, schema: Schema) -> Any:
    """Returns the decoded result of a successful step or child."""
    if not schema.shape.converts:
        return run.steps.value(stored, schema)
    return _read_with_defaults(run, stored.name, schema, run.steps.value, stored, schema)


def signal_value(run: Run, wait: str, signal: Step, schema: Schema) -> Any:
    """Returns the decoded value of the signal that has ended the step `wait`."""
    return _read_with_defaults(run, wait, schema, run.steps.value, signal, schema)


def _corrected_value(run: Run, stored: Step, schema: Schema) -> Any:
    """Returns the value of a step that failed for lack of a fitting annotation.

    Raises the stored TypeError until the annotation is corrected. If the workflow has made further
    steps after that error, even a corrected annotation raises TypeError.
    """
    # `_serialize_misfit` has stored the name of the wrong annotation (or "") with the data.
    old_title, data = run.steps.value(stored, Schema(schema.codec))
    shape = schema.shape
    has_new_annotation = shape.converts or shape.title != old_title
    if old_title == _LOST:
        has_new_annotation = shape.title == "None"
    if not (has_new_annotation and takes(shape, data)):
        raise run.final(TypeError(stored.error))
    # The first run with a corrected annotation checks for later steps. It then stores this note, so
    # that the steps made after the correction do not fail the check.
    note = note_of(stored.name, "corrected")
    if note not in run.history.steps:
        if any(step.made > stored.number for step in run.steps.unreached()):
            raise run.final(TypeError(_TOO_LATE % stored.name))
        run.exchange.store(StepResult(note, NOTE))
    return _read_with_defaults(run, stored.name, schema, shape.read, data)


def _step_failed(name: str, type_name: str, stored: str) -> StepFailed:
    """Returns the StepFailed for an error text that `_stored_text` has produced."""
    text, _, details = stored.partition(_DETAILS)
    error = StepFailed(name, type_name, text)
    if details:
        error.add_note(STEP_RAISED + details)
    return error


# --- generated defaults ---------------------------------------------------------------------------


def _read_with_defaults(
    run: Run, owner: str, schema: Schema, read: Callable[..., Any], *args: object
) -> Any:
    """Returns `read(*args)`, with the generated defaults that the step `owner` first had.

    The value was accepted earlier, so checks such as "must be in the future" are skipped.
    """
    if schema.codec is None or not schema.shape.converts:
        return read(*args)
    name, defaults = stored_defaults(run, owner, schema.codec)
    reading = Reading(checks_time=False, defaults=dict(defaults))
    value = reading(read, *args)
    store_defaults(run, name, schema.codec, reading, defaults)
    return value


def stored_defaults(run: Run, owner: str, codec: Codec) -> tuple[str, dict[str, Any]]:
    """Returns the name for a step's next note of defaults, and the defaults in its latest note.

    A step gets a further note if a deploy has added a field.
    """
    name = note_of(owner, "defaults")
    count = 1
    defaults: dict[str, Any] = {}
    while (note := run.history.steps.get(name)) is not None:
        count += 1
        name = note_of(owner, f"defaults {count}")
        defaults = run.steps.value(note, Schema(codec))
    # If this run has already written the note `name`, the history may not have that note yet.
    return name, run.steps.defaults.get(name, defaults)


def store_defaults(
    run: Run, name: str, codec: Codec, reading: Reading, stored: dict[str, Any]
) -> None:
    """Stores the note `name` if `reading` has generated defaults that are not in `stored`.

    The note is stored before any further step runs. Logs a warning if it cannot be stored.
    """
    # Names the value whose default cannot be stored, for the warning. Empty if there is none.
    warning_subject = reading.unstable
    if reading.defaults != stored:
        defaults = reading.defaults
        run.steps.defaults[name] = defaults
        is_encodable = not codec.flaw(defaults, "")
        packed = codec.encode(defaults) if is_encodable else b""
        # Notes count towards the limit of steps. Leave half of it for the workflow's own steps.
        if _count_steps(run) >= STEP_COUNT_MAX // 2:
            warning_subject = f"a value after {STEP_COUNT_MAX // 2:,} steps"
        elif packed and len(packed) <= clear_size_max(run, len(packed)):
            run.exchange.store(run.codec.result(name, NOTE, packed))
        else:  # The defaults are not encodable, or are too large.
            warning_subject = "a value"
    if warning_subject:
        text = (
            f"The workflow {run.context.name} cannot store a generated default of "
            f"{warning_subject}, so it will differ in each run. Send the value with all its fields."
        )
        warn_once(_log, text)


def _count_steps(run: Run) -> int:
    """Estimates how many steps the task has, including new steps that its history lacks."""
    return max(len(run.history.steps), len(run.steps.used)) + len(run.steps.defaults)
