"""The cluster's size limits, as a run needs them before it stores or sends a value.

Every read of steps tells them to the process (`Host.learn`). They are asked for again only before a
value is rejected, so a limit that an operator has raised counts at once, without a new worker.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskq.functions.context import TaskContext, state_of
from taskq.functions.rules import NoRetry
from taskq.limits import KIB
from taskq.messages import sealed
from taskq.messages.steps import STEPS_SIZE_MAX, LoadSteps, StepPage
from taskq.results import U63
from taskq.workflows.runs.host import Host, ask

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# For a smaller value, it is not worth a request to learn whether the workflow has space for it.
_SPACE_CHECK_SIZE_MIN = 64 * KIB


def too_large(text: str) -> ValueError:
    """Returns the error for a value that does not fit. By its cause, it counts as a failure of the
    workflow and not as a bug, so the undos run."""
    error = ValueError(text)
    error.__cause__ = NoRetry("A value exceeds a size limit of the cluster.")
    return error


def check_space(run: Run, title: str, size: int) -> None:
    """Raises ValueError if the workflow's steps have no space left for `size` more bytes.

    This is for values that the code does not wait for, such as answers. A refusal of those would
    come too late for the code to catch it."""
    if size < _SPACE_CHECK_SIZE_MIN or run.is_direct:
        return
    history = run.history
    no_steps = LoadSteps(
        run.state.task_id, run.context.token, U63, history.generation, history.origin
    )
    reply = ask(run.host, no_steps)
    if not isinstance(reply, StepPage):
        return  # the run's next request meets the same problem
    pending_size = sum(batch.size for batch in run.exchange.pending)
    if reply.size + pending_size + size > STEPS_SIZE_MAX:
        raise too_large(
            f"{title} has {size:,} bytes, and the steps of a task may have {STEPS_SIZE_MAX:,} in "
            "all. Restart the workflow, or split it into children"
        )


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
