"""Sends and asks that are refused for now: at a cap, by a full store, or by a dead receiver.

    refused --retries, which are no attempts--> StepFailed --not caught--> sent again until accepted

No run knows in advance whether the code catches the error. So the send fails as any step does. If
that error then leaves the function, the run stores a note instead of failing. Later runs pass over
the failed step, and make the step `name/(again)`, which no such refusal ends.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskq.errors import QueueFull, RequestRefused
from taskq.messages.steps import SEPARATOR, UNCAUGHT_SUFFIX, Timer, Wait
from taskq.workflows.runs.errors import StepFailed, leaves
from taskq.workflows.runs.history import STEP, note_of

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

AGAIN = f"{SEPARATOR}(again)"
_REFUSAL_TYPES = frozenset({QueueFull.__name__, RequestRefused.__name__})


def step_of_send(run: Run, name: str) -> str:
    """Returns the name of the step that makes the send `name` in this run."""
    return name + AGAIN if name + UNCAUGHT_SUFFIX in run.history.steps else name


def pass_failed_send(run: Run, name: str) -> str:
    """The same when the code comes to the send."""
    current = step_of_send(run, name)
    if current != name:
        run.steps.use(name, STEP, True)
    return current


def is_sent_again(step: str) -> bool:
    """Whether a step stands in for a send whose refusal the workflow has not caught."""
    return step.endswith(AGAIN)


def is_given_up(run: Run, step: str, ask: Timer) -> bool:
    """Whether an ask has reached its timeout while it was waiting to be accepted."""
    timer = run.history.steps.get(ask.name)
    return is_sent_again(step) and timer is not None and timer.number > 0


def wait_instead(run: Run, error: BaseException) -> Wait | None:
    """If the function has ended with nothing but the errors of refused sends, and has not acted on
    them, returns the command that makes the workflow wait."""
    names = []
    for leaf in leaves(error):
        if not isinstance(leaf, StepFailed) or not _can_send_again(run, leaf):
            return None
        names.append(leaf.name)
    for name in names:
        run.exchange.note_once(name + UNCAUGHT_SUFFIX)
    return run.exchange.wait(note=wait_note(names[0], reason_of(run, names[0])), pause_ms=1)


def _can_send_again(run: Run, error: StepFailed) -> bool:
    if error.type not in _REFUSAL_TYPES or is_sent_again(error.name):
        return False
    return bool(reason_of(run, error.name)) and not run.redrive.is_acted_on(error.name)


def reason_of(run: Run, name: str) -> str:
    """Returns why the cluster has refused a send for now; empty if it has not."""
    stored = run.history.steps.get(note_of(name, "refused"))
    return run.exchange.refusals.get(name) or (stored.error if stored else "")


def wait_note(name: str, reason: str) -> str:
    """Returns what a workflow waits for whose send was refused."""
    return f'another try of "{name}", which was refused: {reason}'
