"""Carries out the web UI's actions on queues, schedules, limits and workers."""

from cluster.gateway.http.problem import Problem
from cluster.gateway.page.acting import (
    Action,
    Params,
    audited,
    command_action,
    repeat_id,
    require_role,
    text_of,
)
from cluster.gateway.page.asking import Asker, command_of, id_of
from taskq.commands import (
    PauseQueue,
    ResumeQueue,
)
from taskq.errors import ErrorCode
from taskq.limits import LIST_LIMIT_MAX
from taskq.messages.actions import StopWorker
from taskq.messages.flow import (
    BlockTasks,
    CloseLimit,
    LimitPage,
    LimitView,
    ListLimits,
    PutLimit,
    UnblockTasks,
    WeighLane,
)
from taskq.messages.schedules import PauseSchedule, ResumeSchedule, TriggerSchedule


async def stop_worker(asker: Asker, params: Params) -> dict[str, object]:
    """Asks the worker `worker_id` to finish its tasks and to exit."""
    await asker.act(StopWorker(id_of(text_of(params, "worker_id"), "worker")))
    return {}


async def trigger_schedule(asker: Asker, params: Params) -> dict[str, object]:
    """Submits the task of the schedule `name` now.

    In the result, `made` is false if an existing task already holds the task's unique key.
    """
    fields = {"name": params.get("name")}
    command = command_of(TriggerSchedule, fields)._replace(id=repeat_id(params))
    reply = await audited(asker, command, fields)
    return {"made": reply.task_id == command.id}


async def change_limit(asker: Asker, params: Params) -> dict[str, object]:
    """Changes the given fields of the limit `name`, which must exist, and keeps the others."""
    fields = {name: value for name, value in params.items() if name != "key"}
    command = command_of(PutLimit, fields)
    await require_role(asker, PutLimit)
    limit = await _limit_named(asker, command.name)
    if "rate" not in fields:
        command = command._replace(rate=limit.rate, period_ms=limit.period_ms)
    if "concurrency" not in fields:
        command = command._replace(concurrency=limit.concurrency)
    await asker.act(command)
    return {}


async def _limit_named(asker: Asker, name: str) -> LimitView:
    query = ListLimits(limit=LIST_LIMIT_MAX)
    while True:
        page: LimitPage = await asker.act(query)
        for limit in page.limits:
            if limit.name == name:
                return limit
        if page.after is None:
            raise Problem(404, ErrorCode.NOT_FOUND, f"the limit {name} has been deleted")
        query = query._replace(after=page.after)


CONTROL_ACTIONS: dict[str, Action] = {
    "stop_worker": stop_worker,
    "pause": command_action(PauseQueue),
    "resume": command_action(ResumeQueue),
    "pause_schedule": command_action(PauseSchedule),
    "resume_schedule": command_action(ResumeSchedule),
    "trigger_schedule": trigger_schedule,
    "change_limit": change_limit,
    "close_limit": command_action(CloseLimit),
    "weigh_lane": command_action(WeighLane),
    "block": command_action(BlockTasks),
    "unblock": command_action(UnblockTasks),
}
