"""Computes the due times of schedules on the leader, and builds the `Fire` commands to propose.

A `Fire` contains one `Firing` for each schedule that needs attention. A firing names the due time
to run now, if any, and the next due time. This module only reads the state. `firing.py` applies the
command on every node.

A stored due time can become wrong if a time zone's rules change, or if the clock is set back. The
planner therefore *reviews* all schedules when its node becomes the leader, and after each
adjustment of the clock.

All times are wall-clock milliseconds, and `wall` is the current time.
"""

from bisect import bisect_right
from itertools import islice, takewhile

from taskq.cron.due_times import Timing
from taskq.cron.expression import Effort
from taskq.limits import BATCH_COUNT_MAX, ENTRY_SIZE_MAX
from taskq.machine.live.state import State
from taskq.machine.records.due import NEVER
from taskq.machine.schedules.firing import RETRY_MS, run_id
from taskq.machine.schedules.memory import Schedule, Schedules
from taskq.messages.schedules import Fire, Firing

# A larger change of the clock is a jump. If the clock goes back by less, schedules simply wait.
JUMP_MS = 60_000
# The leader polls the planner at least this often while any schedule exists.
LOOK_MS = 1_000
# A longer gap between two polls is taken to mean that the clock was set forward.
POLL_GAP_MS = 5 * LOOK_MS
# The missed due times of a cron expression are counted one by one. Counting stops at this number.
MISSED_COUNT_MAX = 1_000
# The maximum number of schedules that one call of `plan` reviews.
REVIEW_COUNT = 200
# Bounds the search for due times in one call of `plan`, in the steps that `Effort` counts. It is
# enough for a full batch of typical cron expressions.
STEPS_MAX = 32_000


class Planner:
    """Decides when the leader proposes a `Fire`, and what the command contains."""

    def __init__(self) -> None:
        # The name of the last reviewed schedule. "" starts a review, and None means it is finished.
        self._reviewed: str | None = ""
        # The highest revision of any schedule when this node became the leader. A schedule with a
        # higher revision was created or edited under this leader.
        self._inherited_revision = 0
        # The time of the last poll.
        self._wall = 0
        # The latest clock adjustment that the state had recorded at the last poll.
        self._wall_moved: tuple[int, int] | None = None
        # A lower bound for the size of the clock's latest forward jump.
        self._jump_ms = 0

    def begin(self, state: State) -> None:
        """Starts a review of all schedules. Called when this node becomes the leader."""
        self._reviewed = ""
        self._inherited_revision = state.memory(Schedules).revision

    def next_wake(self, state: State, wall: int) -> int:
        """Checks for changes of the clock, and returns when `plan` next has work, or `NEVER`."""
        if wall < self._wall or state.wall_moved != self._wall_moved:
            self._reviewed = ""
        if wall - self._wall > POLL_GAP_MS:
            # Up to `LOOK_MS` of the gap may be the normal time between two polls.
            self._jump_ms = wall - self._wall - LOOK_MS
        self._wall = wall
        self._wall_moved = state.wall_moved
        if not state.memory(Schedules).names:
            self._reviewed = None
        if self._reviewed is not None:
            return wall
        return state.memory(Schedules).next_wake()

    def plan(self, state: State, wall: int) -> Fire | None:
        """Returns the command to propose now, or None. The command is sized for one log entry."""
        if self.next_wake(state, wall) > wall:
            return None
        batch = _Batch(wall, self._inherited_revision, self._jump_ms)
        if self._reviewed is not None:
            self._review_some(state, self._reviewed, batch)
        for schedule in state.memory(Schedules).awake(wall):
            if batch.is_full:
                break
            batch.add(schedule)
        return Fire(batch.firings) if batch.firings else None

    def _review_some(self, state: State, after: str, batch: _Batch) -> None:
        """Continues the review with the schedules whose names follow `after`."""
        first = bisect_right(state.memory(Schedules).names, after)
        names = state.memory(Schedules).names[first : first + REVIEW_COUNT]
        for name in names:
            schedule = state.memory(Schedules).by_name[name]
            # Skip the schedules that are due now, because `plan` adds those itself.
            if not schedule.paused and schedule.wake > batch.wall:
                batch.add(schedule)
            if 2 * batch.effort.steps >= STEPS_MAX:  # Leave half for the schedules that are due.
                self._reviewed = name
                return
        self._reviewed = names[-1] if len(names) == REVIEW_COUNT else None


class _Batch:
    """Collects the firings of one command. `Planner.__init__` explains the arguments."""

    def __init__(self, wall: int, inherited_revision: int, jump_ms: int) -> None:
        self.wall = wall
        self._inherited_revision = inherited_revision
        self._jump_ms = jump_ms
        self.firings: list[Firing] = []
        self._size = 0  # The bytes of the tasks to submit.
        self.effort = Effort()
        # The cached results of `_overdue_times`, by its arguments.
        self._overdue_cache: dict[tuple[Timing, int, int], tuple[int, int]] = {}

    @property
    def is_full(self) -> bool:
        return (
            len(self.firings) >= BATCH_COUNT_MAX
            or self.effort.steps >= STEPS_MAX
            or self._size >= ENTRY_SIZE_MAX
        )

    def add(self, schedule: Schedule) -> None:
        """Adds a firing if the schedule needs its first due time, a correction, or a run."""
        try:
            if schedule.planned:
                firing = _correction(schedule, self.effort, self.wall)
            else:
                firing = _firing(schedule, self.effort, since=self._created_at(schedule))
            if firing is None and schedule.wake <= self.wall:
                firing = self._next_run(schedule)
        except ValueError as error:
            problem = f"the leader cannot compute its due times: {error}"
            firing = Firing(schedule.name, schedule.revision, schedule.due, problem=problem)
        if firing is not None:
            self.firings.append(firing)
            self._size += schedule.size

    def _created_at(self, schedule: Schedule) -> int:
        """Returns when a schedule was created or resumed, corrected for jumps of the clock.

        A leader plans a new schedule at once. If a schedule was created under this leader and still
        seems old, the cluster's clock must have jumped forward, as it can after a restart. The due
        times within that jump must not count as overdue.
        """
        age_ms = self.wall - schedule.since
        jumped_forward = age_ms > JUMP_MS and schedule.revision > self._inherited_revision
        jumped_back = age_ms < -JUMP_MS
        if jumped_forward and 0 <= age_ms - self._jump_ms <= JUMP_MS:
            # Without the observed jump (`self._jump_ms`), the schedule would have a plausible age.
            # So move its creation time forward by that jump.
            return schedule.since + self._jump_ms
        if jumped_forward or jumped_back:
            return self.wall
        return schedule.since

    def _next_run(self, schedule: Schedule) -> Firing:
        """Returns the firing for a due schedule. If it is late, its `catch_up` policy applies."""
        due = schedule.due
        wall = self.wall
        effort = self.effort
        if schedule.catch_up == "all" or schedule.late_ms(wall) <= schedule.grace_ms:
            return _firing(schedule, effort, since=due, run=due)
        if schedule.catch_up == "last":
            last, count = self._overdue_times(schedule.timing, due, wall)
            # Only the last overdue time runs. The others count as missed.
            return _firing(schedule, effort, since=last, run=last, missed=count - 1)
        # Otherwise, drop all due times that are late by more than `grace_ms`. The `- 1` spares a
        # due time that is late by exactly `grace_ms`.
        last, count = self._overdue_times(schedule.timing, due, wall - schedule.grace_ms - 1)
        return _firing(schedule, effort, since=last, missed=count)

    def _overdue_times(self, timing: Timing, first: int, until: int) -> tuple[int, int]:
        """Returns the last due time between `first` and `until`, and the number of due times."""
        if timing.every_ms is not None:
            end = min(until, timing.end or until)
            intervals = (end - first) // timing.every_ms
            return first + intervals * timing.every_ms, intervals + 1  # `first` counts too.
        key = timing, first, until
        if key not in self._overdue_cache:
            passed = takewhile(lambda due: due <= until, timing.times(first, self.effort))
            times = list(islice(passed, MISSED_COUNT_MAX))
            last = times[-1]
            if len(times) == MISSED_COUNT_MAX:
                # Counting has stopped early, so the real last due time needs a separate search.
                last = timing.latest(last, until, self.effort)
            self._overdue_cache[key] = last, len(times)
        return self._overdue_cache[key]


def _correction(schedule: Schedule, effort: Effort, wall: int) -> Firing | None:
    """Returns a firing that corrects a wrong due time, or None. The firing submits no task."""
    if schedule.since > wall + JUMP_MS:  # The clock was set back.
        return _firing(schedule, effort, since=wall)
    timing = schedule.timing
    since = schedule.since
    # All due times up to `since` have been handled. If the zone's UTC offset for that moment has
    # changed, shift `since` so that it keeps its local time. Otherwise, a task that has run at
    # 02:30 under the old offset would run again at 02:30 under the new offset.
    shifted_since = since + schedule.offset_ms - timing.offset_ms(since)
    following = timing.following(shifted_since, effort)  # 0 if no due time is left.
    if 0 < following <= since:
        # The shift has moved the next due time into the period that is already handled. Use the
        # first moment after that period, because each run needs a distinct due time.
        following = since + 1
    # `rests_until` is the time of a retry, and is normally at most `RETRY_MS` ahead. If it is much
    # further ahead, the clock was set back.
    rests_too_long = wall + RETRY_MS + JUMP_MS < schedule.rests_until < NEVER
    # A run is due now if it would be late in one millisecond.
    is_due = schedule.late_ms(wall + 1) > 0
    # If a schedule awaits a retry without being due, a leader has failed to compute its due times.
    # The computation above has now succeeded, so the retry can be cleared.
    computable_again = schedule.rests_until != 0 and not is_due
    if following == schedule.due and not rests_too_long and not computable_again:
        return None
    return _firing(schedule, effort, since=since)._replace(
        offset_ms=schedule.offset_ms,
        following_wall_ms=following,
        jitter_ms=_jitter_ms(schedule, following, effort),
    )


def _firing(
    schedule: Schedule, effort: Effort, *, since: int, run: int = 0, missed: int = 0
) -> Firing:
    """Returns a firing that runs the due time `run`, if given, and advances past `since`."""
    following = schedule.timing.following(since, effort)
    return Firing(
        name=schedule.name,
        revision=schedule.revision,
        due_wall_ms=schedule.due,
        run_wall_ms=run,
        since_wall_ms=since,
        offset_ms=schedule.timing.offset_ms(since),
        following_wall_ms=following,
        jitter_ms=_jitter_ms(schedule, following, effort),
        missed=missed,
    )


def _jitter_ms(schedule: Schedule, due: int, effort: Effort) -> int:
    """Returns a pseudo-random delay for a due time, which is the same on every leader.

    The delay always ends before the following due time.
    """
    if not (due and schedule.jitter_max_ms):
        return 0
    following = schedule.timing.following(due, effort) or NEVER
    span = min(schedule.jitter_max_ms, following - due)
    # The last 7 bytes of the run's task id come from a hash of the name and the due time.
    hash_bytes = run_id(schedule.name, due)[-7:]
    return int.from_bytes(hash_bytes) % span
