"""The time that lanes have worked in one priority of one queue: start-time fair queueing.

The lane with the lowest sum goes next. A lane earns nothing while it cannot be served: it starts no
lower than the lane that was served last (`Clock.served`). Otherwise a tenant that was quiet for an
hour would have all workers for an hour.

Example, with one worker and tasks of 100 ms. Only `acme` has tasks at first.

    what happens                       acme   globex   served
    acme has run three tasks            300        -      200
    globex submits, and is next         300      200      200
    its task has run                    300      300      200

From here on they take turns. With the weight 2, a task would add only 50 to the sum of `globex`.

That alone is unfair to lanes that come and go. Feature level 3 adds three rules:

- A lane that runs out of tasks keeps its sum for a while, and goes on from there if it comes back.
- An unknown lane starts where the last short-lived lane has ended, if that was a moment ago. So a
  row of lanes with one task each counts like one lane. Many rows at once count like eight.
- If others were served because a lane's only task was running, the lane may catch up with them, by
  at most the length of one long run.

A worker that claims ahead has many leases for each slot. From feature level 4 on, the time of the
band then passes more slowly by that factor, so that lanes are not charged for waiting tasks.
"""

from __future__ import annotations

from typing import Any, Final

from taskq.machine.flow.lines.records import BAND, SHARE, key_of
from taskq.machine.records.record import pack

# Units of `Share.worked` in a millisecond: fine enough to be divided by the highest weight.
UNITS: Final = 10_000
# What a start is charged by itself: lanes take turns inside one claim, where no time passes.
START_UNITS: Final = UNITS // 10
_WORKED_MAX: Final = (1 << 62) - 1  # 14,000 years; compiled code is slow with greater numbers

# An idle lane keeps its sum for as long as it is ahead of the others, within these bounds. The
# times are multiples of the lower bound, so that one entry forgets many lanes.
KEPT_MS_MIN: Final = 10_000
KEPT_MS_MAX: Final = 3_600_000
# A short-lived lane moves the start of unknown lanes by at most so many times the usual step. So
# one long task does not make the next tenant wait.
_STEP_GROWTH: Final = 4
_STEP_MIN: Final = 25 * UNITS
# New lanes that keep coming count together like at most so many lanes.
_CROWD_COUNT: Final = 8
# That start holds for twice as long as a step is, and at least for this time.
_ENTRY_MS_MIN: Final = 1_000
# A long run is forgotten when all lanes have worked so many times as long.
_STRIDE_DECAY: Final = 8
# Time passes more slowly by a factor within these bounds. Any worker may have two leases for a
# slot, because its next claim can overtake an outcome.
_SLOWER_MIN: Final = 3
_SLOWER_MAX: Final = 128
# It does so for this long after a claim: until the worker has run or returned those tasks.
_SLOWER_MS: Final = 400


class Share:
    """The time that a lane has worked in a band. All tasks without a lane have one together."""

    def __init__(self, queue: str, priority: int, lane: str, worked: int) -> None:
        self.key = key_of(SHARE, queue, priority, lane)
        self.worked = worked  # in `UNITS`, divided by the lane's weight
        self.running = 0  # its runs in this band, each of which adds to `worked` as time passes
        self.charged = 0  # `Clock.time` up to which its runs are in `worked`
        self.first_worked = -1  # `worked` at its first start; -1 if it has been idle since
        self.is_new = False  # it has not been idle yet
        self.kept_until = 0  # cluster time at which an idle lane is forgotten; 0: it has tasks
        self.owed = 0  # how far it may start below the lane that was served last
        self.rival_at = ""  # the limits at which it is a rival; see `traffic._by_weight`
        self.rival_worked = 0  # as `worked`, among these rivals

    def encode(self) -> bytes:
        """Its record."""
        ms, rest = self.charged // UNITS, self.charged % UNITS
        charged = [ms, rest] if rest else ms
        if self.is_new or self.kept_until or self.owed or self.rival_at:
            more = (self.first_worked, self.is_new, self.kept_until, self.owed)
            rival = (self.rival_at, self.rival_worked) if self.rival_at else ()
            return pack(self.worked, self.running, charged, *more, *rival)
        return pack(self.worked, self.running, charged)

    def decode(self, fields: list[Any]) -> None:
        """Takes over the fields of its record."""
        self.worked, self.running, charged = fields[:3]
        ms, rest = (charged, 0) if isinstance(charged, int) else charged
        self.charged = ms * UNITS + rest
        if len(fields) > 3:
            self.first_worked, self.is_new, self.kept_until, self.owed = fields[3:7]
        if len(fields) > 7:
            self.rival_at, self.rival_worked = fields[7:]

    def charge(self, time: int, weight: int, more: int = 0) -> None:
        """Adds what its runs have worked until this `Clock.time`, and `more` units."""
        worked = self.running * (time - self.charged) + more
        self.worked = min(self.worked + worked // weight, _WORKED_MAX)
        if self.rival_at:
            self.rival_worked = min(self.rival_worked + worked // weight, _WORKED_MAX)
        self.charged = time


class Clock:
    """How far the lanes of a band have come, and where new ones start. Sums are in `UNITS`."""

    def __init__(self, queue: str, priority: int, since_token: int) -> None:
        self.key = key_of(BAND, queue, priority)
        self.served = 0  # the highest sum with which a run has started
        # Runs with this token or a lower one began before there was a band, and are not charged.
        self.since_token = since_token
        self._entry = 0  # the sum with which unknown lanes start
        self._entry_until = 0  # cluster time up to which they do
        self._usual_step = 0  # about what short-lived lanes work
        self._crowd = 0  # as `_entry`, but it grows with each unknown lane that comes
        self._stride = 0  # about how far a long run takes its lane ahead of the others
        self._slower = 1  # the factor by which time passes more slowly
        self._slowed_at = 0  # cluster time from which it does
        self._skipped = 0  # the units that it had lost until then

    def encode(self) -> bytes:
        """Its record."""
        if self._entry_until or self._stride or self._slower > 1:
            more = (self._entry, self._entry_until, self._usual_step, self._stride, self._crowd)
            slow = [self._slower, self._slowed_at, self._skipped] if self._slower > 1 else []
            return pack(self.served, self.since_token, *more, *slow)
        return pack(self.served, self.since_token)

    def decode(self, fields: list[Any]) -> None:
        """Takes over the fields of its record."""
        self.served, self.since_token = fields[:2]
        if len(fields) > 2:
            self._entry, self._entry_until, self._usual_step = fields[2:5]
            self._stride, self._crowd = fields[5:7]
        if len(fields) > 7:
            self._slower, self._slowed_at, self._skipped = fields[7:]

    def time(self, now: int) -> int:
        """The time by which runs are charged, in `UNITS`."""
        slow_ms = min(now - self._slowed_at, _SLOWER_MS)
        return now * UNITS - self._skipped - slow_ms * (UNITS - UNITS // self._slower)

    def slow_down(self, now: int, factor: int) -> None:
        """A worker with `factor` leases for each slot claims. A far higher factor stays."""
        if factor >= max(_SLOWER_MIN, self._factor(now) // 2):
            self._skipped = now * UNITS - self.time(now)
            self._slower, self._slowed_at = min(factor, _SLOWER_MAX), now

    def _factor(self, now: int) -> int:
        return self._slower if now < self._slowed_at + _SLOWER_MS else 1

    def take_back(self, share: Share, weight: int, started: int, now: int) -> None:
        """A task that was claimed at the time `started` has not run. Its lane gets back about what
        that has cost it."""
        share.charge(self.time(now), weight)
        cost = START_UNITS + (now - started) * UNITS // self._factor(now)
        share.worked = max(share.worked - cost // weight, min(share.worked, self.served))

    def admit(self, now: int) -> int:
        """An unknown lane comes. Returns the sum with which it starts."""
        if now >= self._entry_until:
            return self.served
        lowest = self.served - self._stride
        self._crowd = max(lowest, self._crowd + self._usual_step // _CROWD_COUNT)
        return max(self._entry, self._crowd)

    def catch_up(self, share: Share) -> None:
        """A lane may be served again after a time in which it could not."""
        share.worked = max(share.worked, self.served - share.owed)

    def end(self, share: Share) -> None:
        """A run of a lane has ended, and is charged. From feature level 3 on."""
        self._stride = max(self._stride, share.worked - self.served)
        share.owed = max(0, min(self.served - share.worked, self._stride))

    def start(self, share: Share) -> None:
        """A run of a lane starts."""
        self.catch_up(share)
        self._stride = max(0, self._stride - max(0, share.worked - self.served) // _STRIDE_DECAY)
        self.served = max(self.served, share.worked)
        if share.is_new and share.first_worked < 0:
            share.first_worked = share.worked

    def go_idle(self, share: Share, now: int) -> None:
        """A lane has no tasks any more. Sets the time until which it is kept, if it is."""
        if share.first_worked >= 0:
            step_max = _STEP_GROWTH * max(self._usual_step, _STEP_MIN)
            step = min(share.worked - share.first_worked, step_max)
            self._usual_step = (self._usual_step + step) // 2
            if now >= self._entry_until:
                self._entry = self._crowd = 0
            self._entry = max(self._entry, share.first_worked + step)
            self._entry_until = now + max(2 * max(step, self._usual_step) // UNITS, _ENTRY_MS_MIN)
        if share.first_worked >= 0 or not share.is_new:
            ahead_ms = (share.worked - self.served) // UNITS
            until = now + min(max(ahead_ms, KEPT_MS_MIN), KEPT_MS_MAX)
            share.kept_until = until + -until % KEPT_MS_MIN
        share.first_worked, share.is_new = -1, False
