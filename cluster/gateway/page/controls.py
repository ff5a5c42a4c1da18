"""Carries out the web UI's actions on queues, schedules, limits and workers."""

from cluster.gateway.page.acting import Action, Params, audited, command_action, text_of
from cluster.gateway.page.asking import Asker, command_of, id_of
from taskq.commands import (
    PauseQueue,
    ResumeQueue,
)
from taskq.messages.actions import StopWorker
from taskq.messages.flow import BlockTasks, CloseLimit, PutLimit, UnblockTasks, WeighLane
from taskq.messages.schedules import PauseSchedule, ResumeSchedule, TriggerSchedule


async def stop_worker(asker: Asker, params: Params) -> dict[str, object]:
    """Asks the worker `worker_id` to finish its tasks and to exit."""
    await asker.act(StopWorker(id_of(text_of(params, "worker_id"), "worker")))
    return {}


async def trigger_schedule(asker: Asker, params: Params) -> dict[str, object]:
    """Submits the task of the schedule `name` now.

    In the result, `made` is false if an existing task already holds the task's unique key.
    """
    command = command_of(TriggerSchedule, params)
    reply = await audited(asker, command, params)
    return {"made": reply.task_id == command.id}


CONTROL_ACTIONS: dict[str, Action] = {
    "stop_worker": stop_worker,
    "pause": command_action(PauseQueue),
    "resume": command_action(ResumeQueue),
    "pause_schedule": command_action(PauseSchedule),
    "resume_schedule": command_action(ResumeSchedule),
    "trigger_schedule": trigger_schedule,
    "put_limit": command_action(PutLimit),
    "close_limit": command_action(CloseLimit),
    "weigh_lane": command_action(WeighLane),
    "block": command_action(BlockTasks),
    "unblock": command_action(UnblockTasks),
}
