"""Preserves an operator's pause when a deploy deletes or renames a schedule.

Workers *declare* the schedules in their app's code, and the cluster deletes those that are no
longer declared (`release.py`). A deleted schedule may return after a rollback, or under a new name.
If it was paused, it must then still be paused. The pauses are stored in the app's `Roster`.
"""

from typing import NamedTuple

from taskq.limits import BATCH_COUNT_MAX
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.roster import Roster

# The number of pauses that are remembered for one app. An app cannot have more schedules than this.
PAUSE_COUNT_MAX = BATCH_COUNT_MAX


class _Work(NamedTuple):
    """The task that a schedule submits, by which a renamed schedule is recognised."""

    queue: str
    task: str
    template: bytes  # The task's encoded payload and options.


class Pauses:
    """Transfers pauses from deleted schedules to new schedules during one declaration."""

    def __init__(self, schedules: Schedules, roster: Roster) -> None:
        self._schedules = schedules
        # Schedule name -> the operator's reason for the pause. The oldest pause comes first.
        self._notes = roster.pauses
        # Submitted task -> schedule name, for each paused schedule that this declaration deletes.
        self._deleted: dict[_Work, str] = {}

    def keep(self, names: list[str]) -> None:
        """Remembers the pauses of schedules that are about to be deleted."""
        for name in names:
            schedule = self._schedules.by_name[name]
            # Forget any earlier pause of this name. A new pause is then added as the newest.
            self._notes.pop(name, None)
            if schedule.paused:
                self._notes[name] = schedule.note
                self._deleted[self._work_of(name)] = name
        # Forget all pauses except the newest `PAUSE_COUNT_MAX`.
        for name in list(self._notes)[:-PAUSE_COUNT_MAX]:
            del self._notes[name]

    def restore(self, names: list[str]) -> list[str]:
        """Pauses each new schedule in `names` that was paused before. Returns the paused names."""
        paused = []
        for name in names:
            note = self._notes.pop(name, None)
            if self._deleted and self._work_of(name) in self._deleted:
                # A deleted schedule submitted the same task, so this is that schedule renamed.
                former_name = self._deleted.pop(self._work_of(name))
                note = self._notes.pop(former_name, "")
            if note is not None:
                schedule = self._schedules.by_name[name]
                schedule.paused = True
                schedule.note = note
                self._schedules.save(schedule)
                paused.append(name)
        return paused

    def left_behind(self) -> list[str]:
        """Returns the names of the deleted schedules whose pauses were not transferred."""
        return list(self._deleted.values())

    def _work_of(self, name: str) -> _Work:
        schedule = self._schedules.by_name[name]
        return _Work(schedule.queue, schedule.task, self._schedules.template(name))
