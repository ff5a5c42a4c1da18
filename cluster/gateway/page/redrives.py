"""Tells the web UI what redrives of a workflow from a step would repeat."""

from functools import partial

from cluster.gateway.page.asking import Asker, Params, id_of
from taskq.client.views import task_details
from taskq.commands import DescribeTask
from taskq.results import TaskDetails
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
    return {"consequences": work.consequences(params.get("step", ""))}
