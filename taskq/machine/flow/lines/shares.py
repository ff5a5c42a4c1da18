"""Shares workers fairly between lanes, using start-time fair queueing.

Each lane in a band has a *sum*: the time that its tasks have run, divided by its weight. The lane
with the lowest sum starts the next task.

A lane cannot save up credit while it has nothing to start. Its sum is raised to `Clock.served`,
the highest sum at which any task has started. Otherwise, a tenant that was quiet for an hour would
get all workers for an hour.

This example has one worker and tasks of 100 ms. Only `acme` has tasks at first.

    what happens                       acme   globex   served
    acme has run three tasks            300        -      200
    globex submits, and is next         300      200      200
    its task has run                    300      300      200

From here on, the lanes take turns. If `globex` had weight 2, each task would add 50 to its sum.

This basic algorithm is unfair when lanes come and go. Feature level 3 adds three rules:

- A lane that runs out of tasks keeps its sum for a while, and continues from it if it returns.
- If a short-lived lane has just ended, the next new lane starts at that lane's final sum. A
  sequence of one-task lanes thus gets as much time as one lane. Any number of such sequences in
  parallel get at most as much time as eight lanes.
- A lane may fall behind because its only task is running while other lanes are served. It may then
  catch up, by at most the duration of one long run.

A worker that prefetches may hold, say, ten tasks for each task that it can run. All ten count as
running. From feature level 4 on, the band's clock then runs ten times slower, so that lanes are not
charged for tasks that only wait in the worker.
"""

from typing import Any, Final

from taskq.machine.flow.lines.records import BAND, SHARE, key_of
from taskq.machine.records.record import pack

# Sums have this many units per millisecond. That is fine enough to divide by the highest weight.
UNITS: Final = 10_000
# The fixed charge for a start. It makes lanes take turns within one claim, where no time passes.
START_UNITS: Final = UNITS // 10
_WORKED_MAX: Final = (1 << 62) - 1  # 14,000 years. Compiled code is slow with larger numbers.

# The bounds on how long an idle lane keeps its sum. Within them, the time equals the lane's lead:
# a sum that is 30 s above `Clock.served` is kept for 30 s. The expiry time is rounded up to a
# multiple of `KEPT_MS_MIN`, so that one log entry deletes many sums.
KEPT_MS_MIN: Final = 10_000
KEPT_MS_MAX: Final = 3_600_000
# A *step* is the amount by which a short-lived lane raises the initial sum of new lanes. A step is
# at most this multiple of the average step, so that one long task does not delay the next tenant.
_STEP_GROWTH: Final = 4
# The lowest value that is assumed for the average step in that calculation.
_STEP_MIN: Final = 25 * UNITS
# A steady stream of new lanes gets the share of at most this many lanes.
_NEW_LANE_SHARES_MAX: Final = 8
# A raised initial sum applies for twice the duration of a step, and at least for this time.
_INITIAL_SUM_MS_MIN: Final = 1_000
# The *stride* estimates the duration of one long run, and limits how far a lane may catch up. It
# shrinks by one unit whenever `Clock.served` advances by this many units.
_STRIDE_DECAY: Final = 8
# The bounds of the factor by which the clock slows down. A factor of 2 is normal even without
# prefetching, because a worker's next claim can arrive before its last result.
_SLOWDOWN_MIN: Final = 3
_SLOWDOWN_MAX: Final = 128
# How long the clock stays slow after a claim. By then, the worker has run or returned the tasks.
_SLOWDOWN_MS: Final = 400


class Share:
    """The account of one lane in one band. All tasks without a lane use one common account."""

    def __init__(self, queue: str, priority: int, lane: str, worked: int) -> None:
        self.key = key_of(SHARE, queue, priority, lane)
        self.worked = worked  # The lane's sum.
        self.running = 0  # The number of running tasks. Each adds to the sum as time passes.
        self.charged = 0  # The `Clock.time` up to which the sum includes the running tasks.
        # The sum at the lane's first start. It is -1 before that, and once the lane has been idle.
        self.first_worked = -1
        self.is_new = False  # Whether the lane has never been idle.
        self.kept_until = 0  # The cluster time at which an idle lane's sum expires. 0 if not idle.
        self.owed = 0  # How far the sum may stay below `Clock.served`, so the lane can catch up.
        # Lanes that compete for the same full limits are *rivals* (see `traffic._by_weight`).
        self.rival_at = ""  # The names of those limits, or "" if the lane is no rival.
        self.rival_worked = 0  # A second sum, which is compared only among rivals.

    def encode(self) -> bytes:
        """Returns the share's record. Unused fields at the end are omitted."""
        # `charged` is stored in milliseconds, or as [milliseconds, remaining units] if necessary.
        ms = self.charged // UNITS
        remainder = self.charged % UNITS
        charged = [ms, remainder] if remainder else ms
        if self.is_new or self.kept_until or self.owed or self.rival_at:
            optional = (self.first_worked, self.is_new, self.kept_until, self.owed)
            rival = (self.rival_at, self.rival_worked) if self.rival_at else ()
            return pack(self.worked, self.running, charged, *optional, *rival)
        return pack(self.worked, self.running, charged)

    def decode(self, fields: list[Any]) -> None:
        """Restores the share from the fields that `encode` wrote."""
        self.worked, self.running, charged = fields[:3]
        if isinstance(charged, int):
            self.charged = charged * UNITS
        else:
            ms, remainder = charged
            self.charged = ms * UNITS + remainder
        if len(fields) > 3:
            self.first_worked, self.is_new, self.kept_until, self.owed = fields[3:7]
        if len(fields) > 7:
            self.rival_at, self.rival_worked = fields[7:]

    def charge(self, time: int, weight: int, extra_units: int = 0) -> None:
        """Charges the lane for its running tasks up to the clock's `time`, plus `extra_units`."""
        units = self.running * (time - self.charged) + extra_units
        self.worked = min(self.worked + units // weight, _WORKED_MAX)
        if self.rival_at:
            self.rival_worked = min(self.rival_worked + units // weight, _WORKED_MAX)
        self.charged = time


class Clock:
    """The virtual clock of a band. It measures running time, and sets the sums of new lanes."""

    def __init__(self, queue: str, priority: int, since_token: int) -> None:
        self.key = key_of(BAND, queue, priority)
        self.served = 0  # The highest sum at which a task has started.
        # Runs up to this lease token began before the band existed, and are not charged.
        self.since_token = since_token
        self._initial_sum = 0  # The initial sum of new lanes, as raised by short-lived lanes.
        self._initial_sum_until = 0  # The cluster time until which `_initial_sum` applies.
        self._usual_step = 0  # A moving average of the work of short-lived lanes.
        self._initial_sum_min = 0  # A lower bound that rises with each new lane.
        self._stride = 0  # An estimate of how far one long run takes a sum beyond `served`.
        self._slowdown = 1  # The factor of the latest slowdown.
        self._slowed_at = 0  # The cluster time at which the latest slowdown began.
        self._skipped = 0  # The units that the clock lost in all earlier slowdowns.

    def encode(self) -> bytes:
        """Returns the clock's record. Unused fields at the end are omitted."""
        if self._initial_sum_until or self._stride or self._slowdown > 1:
            optional = (
                self._initial_sum,
                self._initial_sum_until,
                self._usual_step,
                self._stride,
                self._initial_sum_min,
            )
            slowdown = (
                [self._slowdown, self._slowed_at, self._skipped] if self._slowdown > 1 else []
            )
            return pack(self.served, self.since_token, *optional, *slowdown)
        return pack(self.served, self.since_token)

    def decode(self, fields: list[Any]) -> None:
        """Restores the clock from the fields that `encode` wrote."""
        self.served, self.since_token = fields[:2]
        if len(fields) > 2:
            self._initial_sum, self._initial_sum_until, self._usual_step = fields[2:5]
            self._stride, self._initial_sum_min = fields[5:7]
        if len(fields) > 7:
            self._slowdown, self._slowed_at, self._skipped = fields[7:]

    def time(self, now: int) -> int:
        """Converts the cluster time `now` to units, minus the time lost in slowdowns."""
        slow_ms = min(now - self._slowed_at, _SLOWDOWN_MS)
        lost_per_ms = UNITS - UNITS // self._slowdown
        return now * UNITS - self._skipped - slow_ms * lost_per_ms

    def slow_down(self, now: int, factor: int) -> None:
        """Slows the clock down by `factor`.

        A factor is ignored if it is below `_SLOWDOWN_MIN`, or below half of the current factor.
        """
        if factor >= max(_SLOWDOWN_MIN, self._factor(now) // 2):
            self._skipped = now * UNITS - self.time(now)
            self._slowdown = min(factor, _SLOWDOWN_MAX)
            self._slowed_at = now

    def _factor(self, now: int) -> int:
        """Returns the factor of the current slowdown, or 1 if there is none."""
        return self._slowdown if now < self._slowed_at + _SLOWDOWN_MS else 1

    def take_back(self, share: Share, weight: int, started: int, now: int) -> None:
        """Refunds the estimated charge for a task that was claimed at `started`, but never ran."""
        share.charge(self.time(now), weight)
        cost = START_UNITS + (now - started) * UNITS // self._factor(now)
        # The refund must not push the sum below `served`, which would give the lane credit.
        lowest = min(share.worked, self.served)
        share.worked = max(share.worked - cost // weight, lowest)

    def admit(self, now: int) -> int:
        """Counts the arrival of a new lane, and returns its initial sum."""
        if now >= self._initial_sum_until:
            return self.served
        # Each new lane raises `_initial_sum_min` by a fraction of a step, which limits the combined
        # share of lanes that arrive in parallel. The result is at most one stride below `served`.
        lowest = self.served - self._stride
        self._initial_sum_min = max(
            lowest, self._initial_sum_min + self._usual_step // _NEW_LANE_SHARES_MAX
        )
        return max(self._initial_sum, self._initial_sum_min)

    def catch_up(self, share: Share) -> None:
        """Raises the sum of a lane that has fallen behind, so that it has no saved-up credit."""
        share.worked = max(share.worked, self.served - share.owed)

    def end(self, share: Share) -> None:
        """Updates how far a lane may catch up, after one of its runs has ended and been charged.

        This is called only from feature level 3 on.
        """
        self._stride = max(self._stride, share.worked - self.served)
        share.owed = max(0, min(self.served - share.worked, self._stride))

    def start(self, share: Share) -> None:
        """Advances `served` when a lane starts a task."""
        self.catch_up(share)
        advance = max(0, share.worked - self.served)
        self._stride = max(0, self._stride - advance // _STRIDE_DECAY)
        self.served = max(self.served, share.worked)
        if share.is_new and share.first_worked < 0:
            share.first_worked = share.worked

    def go_idle(self, share: Share, now: int) -> None:
        """Handles a lane that has run out of tasks, and sets the time until which its sum is kept.

        A new lane that has run tasks raises the initial sum of the next new lanes. If a new lane
        has never started a task, its sum is not kept.
        """
        if share.first_worked >= 0:  # The lane is new, and has started a task.
            step_max = _STEP_GROWTH * max(self._usual_step, _STEP_MIN)
            step = min(share.worked - share.first_worked, step_max)
            self._usual_step = (self._usual_step + step) // 2
            if now >= self._initial_sum_until:
                self._initial_sum = 0
                self._initial_sum_min = 0
            self._initial_sum = max(self._initial_sum, share.first_worked + step)
            step_twice_ms = 2 * max(step, self._usual_step) // UNITS
            self._initial_sum_until = now + max(step_twice_ms, _INITIAL_SUM_MS_MIN)
        # Keep the sum of a new lane that has started a task, and of every older lane.
        if share.first_worked >= 0 or not share.is_new:
            ahead_ms = (share.worked - self.served) // UNITS
            until = now + min(max(ahead_ms, KEPT_MS_MIN), KEPT_MS_MAX)
            share.kept_until = (until + KEPT_MS_MIN - 1) // KEPT_MS_MIN * KEPT_MS_MIN  # Rounded up.
        share.first_worked = -1
        share.is_new = False
