"""Checks a workflow's values against the cluster's size limits before they are stored or sent.

The process learns the limits with every read of steps (`Host.learn`). If a value exceeds a known
limit, the limits are read again before the value is rejected. So a limit that an operator has
raised takes effect at once, without restarting the worker.
"""

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from taskq.client.submission import TaskSpec, as_bytes
from taskq.functions.context import TaskContext, state_of
from taskq.functions.rules import NoRetry
from taskq.limits import CONTENT_SIZE_MAX, KIB
from taskq.messages import sealed
from taskq.messages.steps import STEPS_SIZE_MAX, LoadSteps, StepPage
from taskq.results import U63
from taskq.workflows.runs.host import Host, ask

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# `check_space` needs a request to the cluster, which is not worthwhile for smaller values.
_SPACE_CHECK_SIZE_MIN = 64 * KIB


def too_large(text: str) -> ValueError:
    """Returns the error for a value that is too large.

    The error's `__cause__` is a NoRetry. If the workflow does not catch the error, that cause makes
    its compensation run. A plain ValueError would count as a bug, which starts no compensation.
    """
    error = ValueError(text)
    error.__cause__ = NoRetry("A value exceeds a size limit of the cluster.")
    return error


def cut_to_frame(spec: TaskSpec[Any]) -> TaskSpec[Any]:
    """Returns `spec`, or a copy with a truncated payload if no cluster could accept the payload.

    The copy fits into a frame, and still exceeds the highest possible limit by one byte. So it is
    valid, but is refused in the same way as any other task that is too large.
    """
    payload = as_bytes(spec.payload, "payload")
    if len(payload) > CONTENT_SIZE_MAX:
        return replace(spec, payload=payload[: CONTENT_SIZE_MAX + 1])
    return spec


def check_space(run: Run, title: str, size: int) -> None:
    """Raises ValueError if the workflow's steps have no space left for `size` more bytes.

    Some values, such as answers to signals, are stored after the code has continued. The cluster's
    refusal would then come too late for the code to catch. `title` names the value in the error.
    """
    if size < _SPACE_CHECK_SIZE_MIN or run.is_direct:  # A direct run has no cluster.
        return
    history = run.history
    # Only the total size is needed. So ask for the steps after `U63`, the highest possible step
    # number, which returns the total without any steps.
    no_steps = LoadSteps(
        run.state.task_id, run.context.token, U63, history.generation, history.origin
    )
    reply = ask(run.host, no_steps)
    if not isinstance(reply, StepPage):
        return  # The run's next request will report the same problem.
    pending_size = sum(batch.size for batch in run.exchange.pending)
    if reply.size + pending_size + size > STEPS_SIZE_MAX:
        raise too_large(
            f"{title} has {size:,} bytes, and the steps of a task may have {STEPS_SIZE_MAX:,} in "
            "all. Restart the workflow, or split it into children"
        )


def step_size_max(run: Run, size: int) -> int:
    """Returns the size limit for a step or signal, refreshed first if `size` exceeds it."""
    if size > run.host.result_size_max:
        read_limits(run.host, run.context)
    return run.host.result_size_max


def clear_size_max(run: Run, size: int) -> int:
    """Returns the size limit for cleartext: `step_size_max` minus any overhead of encryption."""
    overhead = 0 if run.codec.key is None else sealed.OVERHEAD
    return step_size_max(run, size + overhead) - overhead


def payload_size_max(run: Run, size: int) -> int:
    """Returns the size limit for a payload, refreshed first if `size` exceeds it."""
    if size > run.host.payload_size_max:
        read_limits(run.host, run.context)
    return run.host.payload_size_max


def read_limits(host: Host, task: TaskContext) -> object:
    """Asks the cluster for its limits, and updates the host.

    Blocks until the request is answered. Returns the reply or the exception.
    """
    reply = ask(host, LoadSteps(state_of(task).task_id, task.token))
    if isinstance(reply, StepPage):
        host.learn(reply)
    return reply
