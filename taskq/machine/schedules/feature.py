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
from taskq.messages.schedules import (
    BackfillSchedule,
    DeclareRelease,
    DeclareSchedules,
    DeleteSchedule,
    Fire,
    GetSchedule,
    ListSchedules,
    PauseSchedule,
    PutSchedule,
    ResumeSchedule,
    TriggerSchedule,
)

SCHEDULES = Feature(
    handlers={
        PutSchedule: changes.put_schedule,
        DeleteSchedule: changes.delete_schedule,
        PauseSchedule: changes.pause_schedule,
        ResumeSchedule: changes.resume_schedule,
        TriggerSchedule: firing.trigger_schedule,
        BackfillSchedule: firing.backfill_schedule,
        DeclareSchedules: declaration.declare_schedules,
        DeclareRelease: release.declare_release,
        Fire: firing.fire,
    },
    questions={ListSchedules: questions.list_schedules, GetSchedule: questions.get_schedule},
    scope_rules={
        PutSchedule: admission.by_put,
        DeleteSchedule: admission.by_name,
        PauseSchedule: admission.by_name,
        ResumeSchedule: admission.by_name,
        TriggerSchedule: admission.by_name,
        BackfillSchedule: admission.by_name,
        DeclareSchedules: admission.by_declaration,
        DeclareRelease: admission.by_declaration,
        ListSchedules: admission.by_filter,
        GetSchedule: admission.by_name,
    },
    growing=(PutSchedule, TriggerSchedule, BackfillSchedule, DeclareSchedules, DeclareRelease),
    listings=(ListSchedules, GetSchedule),
    settle=firing.wake_waiting,
    families=(memory.SCHEDULE, memory.TEMPLATE, memory.APP),
    tally=ScheduleTally,
)
