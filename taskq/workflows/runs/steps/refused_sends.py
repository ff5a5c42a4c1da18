"""Keeps a workflow waiting while the cluster temporarily refuses a signal that it sends.

A *send* is a step that sends a signal. A send can be refused because a limit is reached, the store
is full, or the receiver has failed and waits for an operator to redrive it. After a refusal:

- The step is retried, but those retries are not reported as failed attempts.
- After the last retry, the step raises StepFailed, because the code may want to handle that.
- If the code does not catch the error, the workflow records that, and does not fail. Its later runs
  skip the failed step, and make the step `name/(again)`, which tries until it is accepted.
"""

from typing import TYPE_CHECKING

from taskq.errors import QueueFull, RequestRefused
from taskq.messages.steps import SEPARATOR, UNCAUGHT_SUFFIX, Timer, Wait
from taskq.workflows.runs.errors import StepFailed, leaves
from taskq.workflows.runs.records.history import STEP, note_of

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

AGAIN = f"{SEPARATOR}(again)"
_REFUSAL_TYPES = frozenset({QueueFull.__name__, RequestRefused.__name__})


def step_of_send(run: Run, name: str) -> str:
    """Returns the name of the step that makes the send `name` in this run."""
    # `wait_instead_of_failing` stores this marker if the code has not caught the refusal.
    if name + UNCAUGHT_SUFFIX in run.history.steps:
        return name + AGAIN
    return name


def skip_failed_send(run: Run, name: str) -> str:
    """Returns the name of the step that makes the send `name` in this run.

    Unlike `step_of_send`, this also marks a failed original step as reached by the replay.
    """
    current = step_of_send(run, name)
    if current != name:
        run.steps.use(name, STEP, is_checked=True)
    return current


def is_sent_again(step: str) -> bool:
    """Returns whether a step replaces a send whose refusal the workflow did not catch."""
    return step.endswith(AGAIN)


def has_ask_timed_out(run: Run, step: str, ask: Timer) -> bool:
    """Returns whether an ask has timed out while it was waiting to be accepted."""
    timer = run.history.steps.get(ask.name)
    # A timer's `number` is 0 until the timer has ended.
    return is_sent_again(step) and timer is not None and timer.number > 0


def wait_instead_of_failing(run: Run, error: BaseException) -> Wait | None:
    """Returns a command that suspends the workflow instead of failing it, or else None.

    This applies if `error` consists only of refused sends, and the code has made no further steps
    after them.
    """
    names = []
    for leaf in leaves(error):
        if not isinstance(leaf, StepFailed) or not _can_send_again(run, leaf):
            return None
        names.append(leaf.name)
    for name in names:
        run.exchange.note_once(name + UNCAUGHT_SUFFIX)
    note = wait_note(names[0], reason_of(run, names[0]))
    # Resume almost at once, so that the next run makes the step `name/(again)`.
    return run.exchange.wait(note=note, pause_ms=1)


def _can_send_again(run: Run, error: StepFailed) -> bool:
    if error.type not in _REFUSAL_TYPES or is_sent_again(error.name):
        return False
    return bool(reason_of(run, error.name)) and not run.redrive.is_acted_on(error.name)


def reason_of(run: Run, name: str) -> str:
    """Returns why the cluster has temporarily refused a send, or "" if it has not."""
    latest_reason = run.exchange.refusals.get(name)
    if latest_reason:
        return latest_reason
    stored = run.history.steps.get(note_of(name, "refused"))
    return stored.error if stored else ""


def wait_note(name: str, reason: str) -> str:
    """Returns the status text of a workflow that is waiting to repeat a refused send."""
    return f'another try of "{name}", which was refused: {reason}'
