"""Stores schedules, and keeps them in memory, sorted by when the leader must next act on them.

These keys are used:

    S            the numbers of schedules and apps, the latest revision, and totals for metrics
    S <name>     a `Schedule`
    T <name>     the schedule's template, which has the payload and options of its task
    U <app>      the releases of an app that declares schedules in its code (`programs.py`)
    U ff <app>   the app's running workers (`roster.py`)

A new or resumed schedule is *unplanned* until the leader has computed its first due time. Each
`Fire` command then advances it to its next due time, until none is left. A schedule that cannot
submit its task *rests* until the previous task has ended, or until it is time to retry.
"""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass, fields
from operator import attrgetter
from typing import NamedTuple

from taskq.cron.due_times import Timing
from taskq.machine.records.due import NEVER
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of
from taskq.machine.schedules.roster import Rosters

SCHEDULE = b"S"
TEMPLATE = b"T"
APP = b"U"
# The key of the counters. It cannot collide with a schedule, because names are never empty.
COUNTS = SCHEDULE
# The size of a run in `Schedule.recent`: a task id of 16 bytes, and a due time of 8 bytes.
RUN_SIZE = 24
# Metrics count a schedule as late after this delay. Shorter delays are normal: a change of leader
# takes about a second.
LATE_MS = 5_000
# The number of records that are read at a time during startup.
_SCAN_COUNT = 1_000
# Templates up to this size are cached. They take less memory than the `Schedule` itself.
_CACHED_SIZE_MAX = 256


@dataclass(slots=True)
class Schedule:
    """A stored schedule. The record has the fields in this order. Times are wall-clock time."""

    # The definition. `PutSchedule` documents the options.
    timing: Timing
    name: str
    queue: str = ""
    task: str = ""
    jitter_max_ms: int = 0
    overlap: str = ""
    catch_up: str = ""
    grace_ms: int = 0
    app: str = ""  # The app that declares the schedule. Empty if a client created it directly.
    size: int = 0  # The size of the template.
    revision: int = 0  # Increases whenever a client edits the schedule. Never reused.
    paused: bool = False
    note: str = ""  # The reason for the pause.

    # The progress through the due times.
    since: int = 0  # All due times up to this time have been handled.
    offset_ms: int = 0  # The UTC offset at `since`, according to the leader that planned `due`.
    planned: bool = False  # Whether a leader has computed `due`.
    due: int = 0  # The first due time after `since`, or 0 if there is none.
    jitter_ms: int = 0  # The task is submitted this long after `due`.
    # The time of the next retry, or 0. With `NEVER`, the schedule rests until `previous` has ended.
    rests_until: int = 0
    waits: str = ""  # Explains to users why the last due time has no task.
    previous: bytes = b""  # The id of the previous task, to which `overlap` applies.

    # The history.
    runs: int = 0  # The number of tasks created.
    skipped: int = 0  # Due times without a task because of an overlap, duplicate or refusal.
    missed: int = 0  # Due times without a task because they were too long overdue.
    recent: bytes = b""  # The latest runs, newest first (see `RUN_SIZE`).

    @property
    def wake(self) -> int:
        """The time at which the leader must next act on this schedule, or `NEVER`."""
        if self.paused or (self.planned and not self.due):
            return NEVER
        # An unplanned schedule has a `due` of 0, so it needs attention at once.
        return max(self.due + self.jitter_ms, self.rests_until)

    def late_ms(self, wall: int) -> int:
        """Returns how long the next run is overdue at the time `wall`."""
        if not self.due:
            return 0
        return max(wall - self.due - self.jitter_ms, 0)

    def reset_plan(self, wall: int) -> None:
        """Makes the schedule unplanned. The leader will compute the first due time after `wall`."""
        self.since = max(self.since, wall)
        self.planned = False
        self.waits = ""
        self.due = 0
        self.jitter_ms = 0
        self.rests_until = 0

    @classmethod
    def decode(cls, record: bytes) -> Schedule:
        """Returns the schedule that a record contains."""
        timing, *rest = unpack(record)
        return cls(Timing(*timing), *rest)


# Returns the values of all fields of a `Schedule`, in order.
_values = attrgetter(*(field.name for field in fields(Schedule)))


class Figures(NamedTuple):
    """The metrics of all schedules."""

    schedules: int
    paused: int
    late: int  # The number of schedules whose next run is overdue by more than `LATE_MS`.
    late_ms_max: int
    # These are totals since the cluster was created.
    runs: int
    skipped: int
    missed: int


class Schedules:
    """All schedules, with their indexes. Code that changes a schedule must call `save`."""

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(COUNTS)
        self.app_count: int = 0
        self.revision: int = 0  # The latest revision of any schedule.
        # The totals of `runs`, `skipped` and `missed` of all deleted schedules. They are kept
        # because the totals in the metrics must never decrease.
        self._deleted_totals: list[int] = [0, 0, 0]
        schedules: list[Schedule] = []
        if record is not None:
            _, self.app_count, self.revision, self._deleted_totals = unpack(record)[:4]
            # Scan the keys after `COUNTS`, which has the same prefix as the schedules.
            pairs = pairs_of(view, SCHEDULE, COUNTS, _SCAN_COUNT)
            schedules = [Schedule.decode(value) for _, value in pairs]
        self.by_name = {schedule.name: schedule for schedule in schedules}
        # The sorted names. Names are ASCII, so the scan has returned them in this order.
        self.names = list(self.by_name)
        self.by_queue = sorted([(schedule.queue, schedule.name) for schedule in schedules])
        self.size = sum(schedule.size for schedule in schedules)  # The size of all templates.
        # Task id -> the name of the schedule that waits for the task to end. Items may be stale.
        self.awaited = {
            schedule.previous: schedule.name
            for schedule in schedules
            if schedule.rests_until == NEVER
        }
        # The number of firings applied since this node started. It is not replicated.
        self.fired = 0
        # `_order` has the sorted pairs of (`Schedule.wake`, name). `_wakes` has the time under
        # which each name is listed there, so that the pair can be found after the schedule has
        # changed.
        self._wakes = {schedule.name: schedule.wake for schedule in schedules}
        self._order = deque(sorted([(schedule.wake, schedule.name) for schedule in schedules]))
        self._templates: dict[str, bytes] = {}  # The cached templates, by schedule name.
        self.rosters = Rosters(view)

    def template(self, name: str) -> bytes:
        """Returns the encoded template of the schedule `name`."""
        record = self._templates.get(name) or self._view.get(TEMPLATE + name.encode())
        assert record is not None, "a schedule without its task"
        self._cache_template(name, record)
        return record

    def put_template(self, name: str, record: bytes) -> None:
        """Stores the encoded template of the schedule `name`."""
        self._view.put(TEMPLATE + name.encode(), record)
        self._cache_template(name, record)

    def _cache_template(self, name: str, record: bytes) -> None:
        if len(record) <= _CACHED_SIZE_MAX:
            self._templates[name] = record
        else:
            self._templates.pop(name, None)

    def next_wake(self) -> int:
        """Returns the time at which the leader must next act on any schedule, or `NEVER`."""
        if not self._order:
            return NEVER
        wake, _ = self._order[0]
        return wake

    def awake(self, wall: int) -> Iterator[Schedule]:
        """Yields the schedules on which the leader must act by the time `wall`, earliest first."""
        for wake, name in self._order:
            if wake > wall:
                return
            yield self.by_name[name]

    def figures(self, wall: int) -> Figures:
        """Returns the metrics. This visits every schedule, but uses only data in memory."""
        schedules = self.by_name.values()
        delays = [schedule.late_ms(wall) for schedule in schedules if 0 < schedule.due < wall]
        runs, skipped, missed = self._deleted_totals_plus(schedules)
        return Figures(
            schedules=len(schedules),
            paused=sum(1 for schedule in schedules if schedule.paused),
            late=sum(1 for delay in delays if delay > LATE_MS),
            late_ms_max=max(delays, default=0),
            runs=runs,
            skipped=skipped,
            missed=missed,
        )

    def _deleted_totals_plus(self, schedules: Collection[Schedule]) -> list[int]:
        """Returns `_deleted_totals` plus the `runs`, `skipped` and `missed` of these schedules."""
        runs, skipped, missed = self._deleted_totals
        for schedule in schedules:
            runs += schedule.runs
            skipped += schedule.skipped
            missed += schedule.missed
        return [runs, skipped, missed]

    def revise(self, schedule: Schedule) -> None:
        """Saves a schedule under a new revision.

        Any `Fire` command that was planned for the old revision no longer affects the schedule.
        """
        existing = self.by_name.get(schedule.name)
        if existing is None:
            insort(self.names, schedule.name)
        else:
            del self.by_queue[bisect_left(self.by_queue, (existing.queue, existing.name))]
        insort(self.by_queue, (schedule.queue, schedule.name))
        self.by_name[schedule.name] = schedule
        self.revision += 1
        schedule.revision = self.revision
        self.save(schedule)
        self.save_counts()

    def save(self, schedule: Schedule) -> None:
        """Writes a schedule's record, and updates its position in the order of wake times."""
        name = schedule.name
        self._leave_order(name)
        wake = schedule.wake
        self._wakes[name] = wake
        # A schedule that has just fired often belongs at the end, which needs no search.
        if self._order and (wake, name) < self._order[-1]:
            insort(self._order, (wake, name))
        else:
            self._order.append((wake, name))
        self._view.put(SCHEDULE + name.encode(), pack(*_values(schedule)))

    def remove(self, name: str) -> None:
        """Deletes a schedule and its template."""
        schedule = self.by_name.pop(name)
        self._templates.pop(name, None)
        self.size -= schedule.size
        self._deleted_totals = self._deleted_totals_plus([schedule])
        del self.names[bisect_left(self.names, name)]
        del self.by_queue[bisect_left(self.by_queue, (schedule.queue, name))]
        self._leave_order(name)
        self._view.delete(SCHEDULE + name.encode())
        self._view.delete(TEMPLATE + name.encode())
        self.save_counts()

    def save_counts(self) -> None:
        """Writes the record `COUNTS`."""
        self._view.put(
            COUNTS, pack(len(self.by_name), self.app_count, self.revision, self._deleted_totals)
        )

    def _leave_order(self, name: str) -> None:
        if name in self._wakes:
            item = (self._wakes.pop(name), name)
            if item == self._order[0]:
                self._order.popleft()
            else:
                del self._order[bisect_left(self._order, item)]
