"""Makes every run of a workflow read the same value from the same data.

Data from another program, or from an earlier version of a class, may lack a field whose default is
generated, such as a random id. The first run that reads it stores these defaults in a note. Data
that has all its fields needs none.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from taskq import sealed
from taskq.messages.steps import STEP_COUNT_MAX, VALUE_SIZE_MAX, Step, StepResult
from taskq.typed.codec import Codec
from taskq.typed.reading import Reading
from taskq.warning import warn_once
from taskq.workflows.history import NOTE, note_of
from taskq.workflows.values import Form

if TYPE_CHECKING:
    from taskq.workflows.run import Run

# Stands in the place of a step's name for the workflow's arguments.
ARGUMENTS = "(arguments)"

_TOO_LATE = (
    "step %r: its annotation fits now, but the workflow has made further steps after the error, "
    "which may have undone it. Redrive the task from this step, which then runs again"
)

_log = logging.getLogger("taskq.worker")


def signal_value(run: Run, wait: str, signal: Step, form: Form) -> Any:
    """The value of the signal that has ended the wait of this name."""
    return _settled(run, wait, form, run.steps.value, signal, form)


def result_value(run: Run, stored: Step, form: Form) -> Any:
    """The result of a step or child."""
    if not form.shape.converts:
        return run.steps.value(stored, form)
    return _settled(run, stored.name, form, run.steps.value, stored, form)


def corrected_value(run: Run, stored: Step, form: Form) -> Any:
    """The result of a step that did not fit a plain annotation, or lacked one. Raises the stored
    TypeError until that is corrected, and for good if the workflow has acted on that error."""
    title, data = run.steps.value(stored, Form(form.codec))
    if not form.is_correction(title, data):
        raise run.final(TypeError(stored.error))
    if (note := note_of(stored.name, "corrected")) not in run.history.steps:
        if any(one.made > stored.number for one in run.steps.unreached()):
            raise run.final(TypeError(_TOO_LATE % stored.name))
        run.exchange.store(StepResult(note, NOTE))
    return _settled(run, stored.name, form, form.shape.read, data)


def _settled(run: Run, owner: str, form: Form, read: Callable[..., Any], *args: Any) -> Any:
    """What `read` returns for the step `owner`, with the defaults of its first read. The value has
    been accepted, so its dates need not lie in the future any more."""
    if form.codec is None or not form.shape.converts:
        return read(*args)
    name, defaults = stored_defaults(run, owner, form.codec)
    reading = Reading(checks_time=False, defaults=dict(defaults))
    value = reading(read, *args)
    store_defaults(run, name, form.codec, reading, defaults)
    return value


def stored_defaults(run: Run, owner: str, codec: Codec) -> tuple[str, dict[str, Any]]:
    """The name for the step's next note, and the defaults in its latest one. A step gets a further
    note if a deploy has added a field."""
    name, count = note_of(owner, "defaults"), 1
    defaults: dict[str, Any] = {}
    while (note := run.history.steps.get(name)) is not None:
        count += 1
        name, defaults = note_of(owner, f"defaults {count}"), run.steps.value(note, Form(codec))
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
        elif 0 < len(packed) <= VALUE_SIZE_MAX - sealed.OVERHEAD:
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
