"""Cancels a task whose option `total_timeout` has run out.

The countdown begins when the task first becomes ready, and never pauses (`live/moves.py`). It stops
when the task ends or dies. A redrive removes the option.

The cancellation is an ordinary one without force, so a running task or a workflow ends only later.
Until then, `Task.reason` holds the reason with which it will end.
"""

from taskq.machine.live.state import State
from taskq.machine.rules.cancel import cancel
from taskq.machine.rules.ending import attempt_summary
from taskq.machine.store.task import CANCEL_STORED, LEASED, ROLLS_BACK, Task
from taskq.text.error_text import REASON_SIZE_MAX


def cancel_overdue(state: State, task: Task) -> None:
    """Cancels a task at the end of its total timeout, and saves it.

    A task that is already being cancelled or is rolling back keeps its own outcome and reason.
    """
    is_ending = task.cancel_requested or bool(task.steps & (CANCEL_STORED | ROLLS_BACK))
    if not is_ending:
        task.reason = _reason(state, task)
    if task.state == LEASED:
        state.tasks.save_progress(task)
    else:
        state.tasks.save(task)
    if not is_ending:
        cancel(state, task, force=False)


def _reason(state: State, task: Task) -> str:
    """Returns a text that names the total timeout, and the last unsuccessful attempt if any."""
    assert task.terms is not None, "a total timeout without its option"
    reason = f"total_timeout of {task.terms.total_timeout_ms} ms ran out"
    # The attempt that is running has no record yet.
    number = task.attempt - 1 if task.state == LEASED else task.attempt
    attempt = attempt_summary(state, task, number)
    if attempt:
        reason += f"; {attempt}"
    return reason[:REASON_SIZE_MAX]
