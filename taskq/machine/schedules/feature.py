"""What this folder adds to the machine."""

from taskq.machine.live.feature import Feature
from taskq.machine.schedules import (
    admission,
    changes,
    declaration,
    firing,
    memory,
    questions,
    release,
)
from taskq.machine.schedules.tally import ScheduleTally
from taskq.messages import schedules

_CHANGES = (schedules.DeleteSchedule, schedules.PauseSchedule, schedules.ResumeSchedule)
_SUBMITS = (schedules.TriggerSchedule, schedules.BackfillSchedule)
_DECLARATIONS = (schedules.DeclareSchedules, schedules.DeclareRelease)

SCHEDULES = Feature(
    handlers={
        schedules.PutSchedule: changes.put_schedule,
        schedules.DeleteSchedule: changes.delete_schedule,
        schedules.PauseSchedule: changes.pause_schedule,
        schedules.ResumeSchedule: changes.resume_schedule,
        schedules.TriggerSchedule: firing.trigger_schedule,
        schedules.BackfillSchedule: firing.backfill_schedule,
        schedules.DeclareSchedules: declaration.declare_schedules,
        schedules.DeclareRelease: release.declare_release,
        schedules.Fire: firing.fire,
    },
    questions={
        schedules.ListSchedules: questions.list_schedules,
        schedules.GetSchedule: questions.get_schedule,
    },
    scope_rules={
        schedules.PutSchedule: admission.by_put,
        schedules.ListSchedules: admission.by_filter,
        **dict.fromkeys(_DECLARATIONS, admission.by_declaration),
        **dict.fromkeys((*_SUBMITS, *_CHANGES, schedules.GetSchedule), admission.by_name),
    },
    memory=memory.Schedules,
    growing=(schedules.PutSchedule, *_SUBMITS, *_DECLARATIONS),
    listings=(schedules.ListSchedules, schedules.GetSchedule),
    settle=firing.wake_waiting,
    families=(memory.SCHEDULE, memory.TEMPLATE, memory.APP),
    tally=ScheduleTally,
)
