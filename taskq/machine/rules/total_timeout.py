"""Stops a task whose option `total_timeout` has run out, and makes it a dead letter.

The countdown begins when the task first becomes ready, and never pauses (`live/moves.py`). It stops
when the task ends or dies. A redrive removes the option.

The task is stopped like a task that is cancelled without force, so a running task or a workflow
ends only later. Until then, `Task.reason` holds the reason with which it will end. That reason also
tells `end_stopped` that nobody has cancelled the task.

Below feature level 7, the task ends as cancelled.
"""

from taskq.machine.live.state import State
from taskq.machine.rules.cancel import request_stop, set_reason
from taskq.machine.rules.ending import timeout_reason
from taskq.machine.store.task import Task


def stop_overdue(state: State, task: Task) -> None:
    """Stops a task at the end of its total timeout, and saves it.

    A task that is already being cancelled or is rolling back keeps its own outcome and reason.
    """
    is_ending = task.is_ending
    set_reason(state, task, task.reason if is_ending else timeout_reason(state, task))
    if not is_ending:
        request_stop(state, task, force=False)
