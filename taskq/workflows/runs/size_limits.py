"""The cluster's size limits, as a run needs them before it stores or sends a value.

Every read of steps tells them to the process (`Host.learn`). They are asked for again only before a
value is rejected, so a limit that an operator has raised counts at once, without a new worker.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskq import sealed
from taskq.functions.context import TaskContext, state_of
from taskq.messages.steps import LoadSteps, StepPage
from taskq.workflows.runs.host import Host, ask

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run


def step_size_max(run: Run, size: int) -> int:
    """Returns the limit for a step or signal of `size` bytes, including its encryption."""
    if size > run.host.result_size_max:
        read_limits(run.host, run.context)
    return run.host.result_size_max


def clear_size_max(run: Run, size: int) -> int:
    """Returns the limit for a value of `size` bytes that the run has yet to encrypt."""
    overhead = 0 if run.codec.key is None else sealed.OVERHEAD
    return step_size_max(run, size + overhead) - overhead


def payload_size_max(run: Run, size: int) -> int:
    """Returns the limit for a payload of `size` bytes."""
    if size > run.host.payload_size_max:
        read_limits(run.host, run.context)
    return run.host.payload_size_max


def read_limits(host: Host, task: TaskContext) -> object:
    """Asks the cluster for its limits and its feature level. Blocks until it can return the reply,
    which may be an exception."""
    reply = ask(host, LoadSteps(state_of(task).task_id, task.token))
    if isinstance(reply, StepPage):
        host.learn(reply)
    return reply
