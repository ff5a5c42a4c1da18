"""Tells the web UI what redrives of a workflow from a step would repeat, and carries them out."""

from functools import partial

from cluster.gateway.http.problem import BadRequest, Problem
from cluster.gateway.page import acting
from cluster.gateway.page.asking import Asker, Params, command_of, id_of
from taskq.client.views import task_details
from taskq.commands import DescribeTask
from taskq.errors import ErrorCode
from taskq.messages.steps import RedriveFrom, RedriveKeepingKeys
from taskq.results import TaskDetails, TaskState
from taskq.workflows.redriving import check_cancellation, redrive_from
from taskq.workflows.shown.redrives import has_timed_out, may_need_advice, read_advice, read_work


async def advice(asker: Asker, details: TaskDetails) -> dict[str, object] | None:
    """Returns the choices for a workflow that needs more than a plain redrive, or None."""
    status = task_details(details)
    if not (status.has_steps and may_need_advice(status)):
        return None
    # The token and the time of the end identify one death or release of the task.
    cache_key = "redrives", status.id, status.token, status.ended_at
    found = await asker.cached(cache_key, partial(read_advice, asker.ask, status))
    if found is None:
        return None
    choices = [choice._asdict() | {"task_id": str(choice.task_id)} for choice in found.choices]
    return {"warning": found.warning, "choices": choices, "stop": found.stop}


async def consequences(asker: Asker, params: Params) -> dict[str, object]:
    """Describes a redrive of the workflow `id` from `step`."""
    status = task_details(await asker.ask(DescribeTask(id_of(params.get("id", "")))))
    work = await read_work(asker.ask, status.id, has_timed_out=has_timed_out(status))
    step = params.get("step", "")
    await check_cancellation(asker.ask, status.id.bytes, step)  # refuses before the confirmation
    return {
        "consequences": work.consequences(step) + work.caution_of_undos(step, status.redrive_from)
    }


async def _redrive(shape: type, asker: Asker, params: acting.Params) -> dict[str, object]:
    """Redrives the workflow `task_id` from `step`, unless it has run again since `as_of`."""
    fields = {"task_id": params.get("task_id"), "step": params.get("step")}
    command = command_of(shape, fields)._replace(change_id=acting.repeat_id(params))
    as_of = params.get("as_of")
    if type(as_of) is not int:
        raise BadRequest("as_of must be a time in milliseconds")
    await acting.require_role(asker, shape)
    (task,) = (await asker.act(DescribeTask(command.task_id))).tasks
    # In any other state, the cluster refuses the command, or recognizes it as a repeat.
    if task.state in (TaskState.DEAD, TaskState.CANCELLED) and task.ended_wall_ms > as_of:
        text = "the workflow has run again in the meantime, so look at its steps first"
        raise Problem(409, ErrorCode.WRONG_STATE, text)
    return {"withdrew_cancel": await redrive_from(asker.act, command)}


REDRIVE_ACTIONS: dict[str, acting.Action] = {
    "redrive_from": partial(_redrive, RedriveFrom),
    "redrive_keeping_keys": partial(_redrive, RedriveKeepingKeys),
}
