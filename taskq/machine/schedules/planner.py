"""The leader's part: computes the `Fire` that moves schedules on. It only reads the state.

A next due time can become wrong while it waits: a zone gets other rules, or wall time is set back.
So all schedules are reviewed when a node begins to lead, and whenever wall time has moved.
"""

from __future__ import annotations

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

# A greater move of wall time is a jump. If it goes back by less, schedules wait for it.
JUMP_MS = 60_000
# The longest time between two looks of a leader while there are schedules.
LOOK_MS = 1_000
# A greater step between two looks is taken for a move of wall time.
LOOK_GAP_MS = 5 * LOOK_MS
# Missed due times of a cron expression are counted one by one: at most this many of one outage.
MISSED_COUNT_MAX = 1_000
# Schedules that are reviewed at once, at most.
REVIEW_COUNT = 200
# A plan ends after this many steps of an `Effort`: enough for a full entry of usual expressions.
STEPS_MAX = 32_000


class Planner:
    """Plans for one leader."""

    def __init__(self) -> None:
        # The name up to which the review has come; None: it is done.
        self._reviewed: str | None = ""
        # The last revision that was made under another leader.
        self._inherited = 0
        # Wall time at the last look, and its last move that the log knows.
        self._wall = 0
        self._wall_moved: tuple[int, int] | None = None
        # How far wall time has at least moved, when it last moved forward.
        self._jump_ms = 0

    def begin(self, state: State) -> None:
        """This node leads from now on."""
        self._reviewed, self._inherited = "", state.memory(Schedules).revision

    def next_wake(self, state: State, wall: int) -> int:
        """The wall time at which `plan` has something to do, or NEVER."""
        if wall < self._wall or state.wall_moved != self._wall_moved:
            self._reviewed = ""
        if wall - self._wall > LOOK_GAP_MS:
            self._jump_ms = wall - self._wall - LOOK_MS
        self._wall, self._wall_moved = wall, state.wall_moved
        if not state.memory(Schedules).names:
            self._reviewed = None
        return state.memory(Schedules).next_wake() if self._reviewed is None else wall

    def plan(self, state: State, wall: int) -> Fire | None:
        """What has to be proposed now, at most as much as one entry should do."""
        if self.next_wake(state, wall) > wall:
            return None
        batch = _Batch(wall, self._inherited, self._jump_ms)
        if self._reviewed is not None:
            self._review_some(state, self._reviewed, batch)
        for schedule in state.memory(Schedules).awake(wall):
            if batch.is_full:
                break
            batch.add(schedule)
        return Fire(batch.firings) if batch.firings else None

    def _review_some(self, state: State, after: str, batch: _Batch) -> None:
        first = bisect_right(state.memory(Schedules).names, after)
        names = state.memory(Schedules).names[first : first + REVIEW_COUNT]
        for name in names:
            schedule = state.memory(Schedules).by_name[name]
            if not schedule.paused and schedule.wake > batch.wall:
                batch.add(schedule)
            if 2 * batch.effort.steps >= STEPS_MAX:  # the other half is for those that are due
                self._reviewed = name
                return
        self._reviewed = names[-1] if len(names) == REVIEW_COUNT else None


class _Batch:
    """The firings of one entry."""

    def __init__(self, wall: int, inherited: int, jump_ms: int) -> None:
        self.wall = wall
        self._inherited = inherited
        self._jump_ms = jump_ms
        self.firings: list[Firing] = []
        self._size = 0  # bytes of the tasks
        self.effort = Effort()
        self._outages: dict[tuple[Timing, int, int], tuple[int, int]] = {}

    @property
    def is_full(self) -> bool:
        return len(self.firings) >= BATCH_COUNT_MAX or (
            self.effort.steps >= STEPS_MAX or self._size >= ENTRY_SIZE_MAX
        )

    def add(self, schedule: Schedule) -> None:
        """Adds the next step of a schedule, if it needs one."""
        try:
            if schedule.planned:
                firing = _correction(schedule, self.effort, self.wall)
            else:
                firing = _firing(schedule, self.effort, since=self._made_at(schedule))
            if firing is None and schedule.wake <= self.wall:
                firing = self._next_run(schedule)
        except ValueError as error:
            problem = f"the leader cannot compute its due times: {error}"
            firing = Firing(schedule.name, schedule.revision, schedule.due, problem=problem)
        if firing is not None:
            self.firings.append(firing)
            self._size += schedule.size

    def _made_at(self, schedule: Schedule) -> int:
        """When a schedule was put or resumed. If that was under this leader and seems long ago,
        wall time had yet to follow the clocks, as after a restart. Then the time is corrected by
        that jump: only the due times of the wait for the clocks have passed."""
        ago = self.wall - schedule.since
        jumped = ago > JUMP_MS and schedule.revision > self._inherited
        if jumped and 0 <= ago - self._jump_ms <= JUMP_MS:
            return schedule.since + self._jump_ms
        return self.wall if jumped or ago < -JUMP_MS else schedule.since

    def _next_run(self, schedule: Schedule) -> Firing:
        due, wall, effort = schedule.due, self.wall, self.effort
        if schedule.catch_up == "all" or schedule.late_ms(wall) <= schedule.grace_ms:
            return _firing(schedule, effort, since=due, run=due)
        if schedule.catch_up == "last":
            last, count = self._outage(schedule.timing, due, wall)
            return _firing(schedule, effort, since=last, run=last, missed=count - 1)
        last, count = self._outage(schedule.timing, due, wall - schedule.grace_ms - 1)
        return _firing(schedule, effort, since=last, missed=count)

    def _outage(self, timing: Timing, first: int, until: int) -> tuple[int, int]:
        """The last of the due times from `first` to `until`, and how many they are."""
        if timing.every_ms is not None:
            steps = (min(until, timing.end or until) - first) // timing.every_ms
            return first + steps * timing.every_ms, steps + 1
        key = timing, first, until
        if key not in self._outages:
            passed = takewhile(lambda due: due <= until, timing.times(first, self.effort))
            times = list(islice(passed, MISSED_COUNT_MAX))
            last = times[-1]
            if len(times) == MISSED_COUNT_MAX:
                last = timing.latest(last, until, self.effort)
            self._outages[key] = last, len(times)
        return self._outages[key]


def _correction(schedule: Schedule, effort: Effort, wall: int) -> Firing | None:
    """A step without a run, if the next due time is wrong."""
    if schedule.since > wall + JUMP_MS:
        return _firing(schedule, effort, since=wall)
    timing, since = schedule.timing, schedule.since
    # If the zone's rules have changed, `since` stays the same time of day. Otherwise the 02:30 that
    # ran by the old rules would run again by the new.
    following = timing.following(since + schedule.offset_ms - timing.offset_ms(since), effort)
    if 0 < following <= since:
        following = since + 1  # each run needs a due time of its own
    rests_too_long = wall + RETRY_MS + JUMP_MS < schedule.rests_until < NEVER
    # A schedule has a reason to wait before its due time only if a leader could not compute it.
    computable_again = schedule.rests_until and not schedule.late_ms(wall + 1)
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
    """The same on every leader. It ends before the due time after this one."""
    if not (due and schedule.jitter_max_ms):
        return 0
    span = min(schedule.jitter_max_ms, (schedule.timing.following(due, effort) or NEVER) - due)
    return int.from_bytes(run_id(schedule.name, due)[-7:]) % span
