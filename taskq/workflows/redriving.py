"""Redrives a workflow from a step, for the command line and the web UI.

Such a redrive may withdraw a cancellation, which the cluster allows without comment.
"""

from taskq.client.core import Send
from taskq.client.views import task_details
from taskq.commands import DescribeTask
from taskq.errors import ErrorCode, NotFound, RequestRefused
from taskq.messages.steps import RedriveFrom, RedriveKeepingKeys
from taskq.results import TaskState
from taskq.workflows.shown.redrives import WITHDRAWS_CANCEL, has_timed_out, read_work


async def redrive_from(send: Send, command: RedriveFrom | RedriveKeepingKeys) -> bool:
    """Sends a redrive, and returns whether it has withdrawn a dead workflow's cancellation.

    Raises RequestRefused if the cluster or `check_cancellation` refuses it.
    """
    withdraws_cancel = await check_cancellation(send, command.task_id, command.step)
    await send(command)
    return withdraws_cancel


async def check_cancellation(send: Send, task_id: bytes, step: str) -> bool:
    """Returns whether a redrive from a step would withdraw a dead workflow's cancellation.

    Raises RequestRefused instead if the workflow has an open handler. The advice for that names a
    step, and may be older than the cancellation.
    """
    try:
        status = task_details(await send(DescribeTask(task_id)))
        # Each redrive of a cancelled or timed-out workflow is meant to continue it.
        if not status.has_steps or status.state is not TaskState.DEAD or has_timed_out(status):
            return False
        work = await read_work(send, status.id)
    except NotFound:
        return False  # The redrive itself is refused then, and so appears in the audit log.
    withdraws_cancel = work.withdraws_cancel(step)
    if withdraws_cancel and work.open_handlers and work.position_of(step):
        text = f"task {status.id} needs a plain redrive: one from this step {WITHDRAWS_CANCEL}"
        raise RequestRefused(ErrorCode.WRONG_STATE.value, text)
    return withdraws_cancel
