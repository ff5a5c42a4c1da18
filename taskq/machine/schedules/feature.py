"""Registers schedules with the state machine, and checks their stored records for consistency.

`live/feature.py` documents the fields of `Feature`. `memory.py` describes the records.
"""

from collections.abc import Iterator

from taskq.machine.live.feature import Feature, Tally
from taskq.machine.records.record import unpack
from taskq.machine.schedules import (
    admission,
    changes,
    firing,
    legacy,
    memory,
    questions,
    release,
    review,
)
from taskq.machine.schedules.memory import APP, COUNTS, TEMPLATE, Schedule
from taskq.machine.schedules.roster import ROSTER
from taskq.messages import schedules

_CHANGES = (schedules.DeleteSchedule, schedules.PauseSchedule, schedules.ResumeSchedule)
_SUBMITS = (schedules.TriggerSchedule, schedules.BackfillSchedule)
_DECLARATIONS = (schedules.DeclareRelease, schedules.DeclareWorker)


class _ScheduleTally(Tally):
    """Checks the counts of schedules and apps, and that each schedule has its task template."""

    def __init__(self) -> None:
        self._stored_counts = [0, 0]  # The expected numbers of schedules and of apps.
        self._schedule_count = 0
        self._app_count = 0
        # Each schedule adds `hash(name) * template size`, and each template subtracts that product.
        # The total is 0 if every schedule has a template of the expected size.
        self._template_checksum = 0

    def take(self, key: bytes, record: bytes) -> None:
        """Counts one stored record."""
        if key.startswith(ROSTER):
            # A roster lists an app's workers. Workers can recreate a roster, so it needs no check.
            return
        name = key[1:]  # The first byte identifies the kind of record.
        if key == COUNTS:
            self._stored_counts = unpack(record)[:2]
        elif key.startswith(APP):
            self._app_count += 1
        elif key.startswith(TEMPLATE):
            self._template_checksum -= hash(name) * len(record)
        else:
            self._schedule_count += 1
            self._template_checksum += hash(name) * Schedule.decode(record).size

    def mistakes(self) -> Iterator[str]:
        """Yields a message for each inconsistency."""
        expected = self._stored_counts
        actual = [self._schedule_count, self._app_count]
        if expected != actual:
            yield f"the state counts {expected} schedules and apps, but contains {actual}"
        if self._template_checksum:
            yield "the tasks to submit do not match its schedules"


SCHEDULES = Feature(
    handlers={
        schedules.PutSchedule: changes.put_schedule,
        schedules.DeleteSchedule: changes.delete_schedule,
        schedules.PauseSchedule: changes.pause_schedule,
        schedules.ResumeSchedule: changes.resume_schedule,
        schedules.TriggerSchedule: firing.trigger_schedule,
        schedules.BackfillSchedule: firing.backfill_schedule,
        schedules.DeclareSchedules: legacy.declare_schedules,
        schedules.DeclareRelease: release.declare_release,
        schedules.DeclareWorker: release.declare_worker,
        schedules.Fire: firing.fire,
    },
    questions={
        schedules.ListSchedules: questions.list_schedules,
        schedules.GetSchedule: questions.get_schedule,
        schedules.ReviewWorker: review.review_worker,
    },
    scope_rules={
        schedules.PutSchedule: admission.by_put,
        schedules.ListSchedules: admission.by_filter,
        **dict.fromkeys(_DECLARATIONS, admission.by_declaration),
        **dict.fromkeys((*_SUBMITS, *_CHANGES, schedules.GetSchedule), admission.by_name),
    },
    memory=memory.Schedules,
    growing=(schedules.PutSchedule, *_SUBMITS, *_DECLARATIONS),
    settle=firing.wake_waiting,
    families=(memory.SCHEDULE, memory.TEMPLATE, memory.APP),
    tally=_ScheduleTally,
)
