"""Counts over the whole cluster: of tasks, of workflows and of output.

Part of the replicated state, so that they survive restarts and failover; written once per entry.
`submitted` = sum of `states` + `removed`, always (`check`).
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any

from taskq.limits import DURATION_BUCKETS_MS
from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.task import (
    CANCELLED,
    COMPLETED,
    DEAD,
    DEAD_LETTER,
    EARLY,
    FINISHED,
    LEASED,
    NEW,
    OPEN,
    READY,
    RETRYING,
    SCHEDULED,
)

# Cumulative counts, in the order of the record; append only.
TOTALS = (
    *("submitted", "completed", "failed", "retried", "dead", "cancelled", "expired", "released"),
    *("lease_expiries", "worker_deaths", "timeouts", "redriven", "removed", "claimed"),
)


class Counters:
    """Tasks by state, their sizes and run times, and an attribute for each of `TOTALS`."""

    __slots__ = (
        *("by_state", "durations", "duration_sum_ms", "waiting_size", "finished_size"),
        *("dead_size", "waiting_size_max", "delayed", "delayed_size", "_bucket", "_last_ms"),
        *TOTALS,
    )

    by_state: StateCounts
    durations: list[int]
    duration_sum_ms: int
    waiting_size: int
    # Waiting tasks that count as delayed (`rules/schedule.py`), and their part of `waiting_size`.
    delayed: int
    delayed_size: int
    # No waiting task is larger. Not part of the state: `apply` never depends on it.
    waiting_size_max: int
    finished_size: int
    dead_size: int
    submitted: int
    completed: int
    failed: int
    retried: int
    dead: int
    cancelled: int
    expired: int
    released: int
    lease_expiries: int
    worker_deaths: int
    timeouts: int
    redriven: int
    removed: int
    claimed: int

    def __init__(self, record: bytes | None) -> None:
        self.by_state = StateCounts()
        self._last_ms = self._bucket = self.delayed = self.delayed_size = 0
        if record is None:
            self.durations = [0] * (len(DURATION_BUCKETS_MS) + 1)
            self.duration_sum_ms = self.waiting_size = self.finished_size = self.dead_size = 0
            totals: list[int] = []
        else:
            fields = unpack(record)
            states, self.durations, self.duration_sum_ms = fields[:3]
            for state, count in enumerate(states):
                self.by_state.add(state, count)
            self.waiting_size, self.finished_size, self.dead_size, totals = fields[3:7]
            self.delayed, self.delayed_size = fields[7:] or [0, 0]
        self.waiting_size_max = self.waiting_size  # their heads are not read
        for position, name in enumerate(TOTALS):
            setattr(self, name, totals[position] if position < len(totals) else 0)

    @property
    def states(self) -> list[int]:
        """How many tasks are in each state, at its number."""
        return self.by_state.as_list()

    def save(self, view: View) -> None:
        """Writes the record."""
        totals = [getattr(self, name) for name in TOTALS]
        sizes = (self.waiting_size, self.finished_size, self.dead_size)
        delayed = [self.delayed, self.delayed_size] if self.delayed else []
        record = pack(self.states, self.durations, self.duration_sum_ms, *sizes, totals, *delayed)
        view.put(keys.COUNTERS, record)

    def add_waiting(self, growth: int, size: int) -> None:
        """A task of `size` bytes waits, of which `growth` were not counted before."""
        self.waiting_size += growth
        self.waiting_size_max = min(max(self.waiting_size_max, size), self.waiting_size)

    def observe(self, duration_ms: int) -> int:
        """Counts the run time of a completed task. Returns the number of its bucket."""
        if duration_ms != self._last_ms:  # tasks of one claim mostly end together
            self._last_ms, self._bucket = duration_ms, bisect_left(DURATION_BUCKETS_MS, duration_ms)
        self.durations[self._bucket] += 1
        self.duration_sum_ms += duration_ms
        return self._bucket

    def totals(self) -> dict[str, int]:
        """Name -> cumulative count."""
        return {name: getattr(self, name) for name in TOTALS}

    def check(self) -> None:
        """The account of P2. A failure is a bug."""
        assert self.submitted == sum(self.states) + self.removed
        assert min(self.states) >= 0, self.states
        assert min(self.waiting_size, self.finished_size, self.dead_size) >= 0


class StateCounts:
    """How many tasks are in each state: of one queue, or of the whole cluster.

    Each state is an attribute, because in a list compiled code would make an object of each count.
    `new` counts down by one for each task that was submitted.
    """

    __slots__ = (
        *("new", "scheduled", "ready", "leased", "retrying", "completed", "dead", "cancelled"),
        "expired",
    )

    def __init__(self) -> None:
        self.new = self.scheduled = self.ready = self.leased = self.retrying = 0
        self.completed = self.dead = self.cancelled = self.expired = 0

    def add(self, state: int, count: int) -> None:
        """`count` may be negative."""
        if state == READY:
            self.ready += count
        elif state == LEASED:
            self.leased += count
        elif state == NEW:
            self.new += count
        elif state == COMPLETED:
            self.completed += count
        elif state == SCHEDULED:
            self.scheduled += count
        elif state == RETRYING:
            self.retrying += count
        elif state == DEAD:
            self.dead += count
        elif state == CANCELLED:
            self.cancelled += count
        else:
            self.expired += count

    def shift(self, origin: int, to: int) -> None:
        """Counts a task out of a state and into another. The moves of every task come first."""
        if to == READY and origin == NEW:
            self.new -= 1
            self.ready += 1
        elif to == LEASED and origin == READY:
            self.ready -= 1
            self.leased += 1
        elif to == COMPLETED and origin == LEASED:
            self.leased -= 1
            self.completed += 1
        else:
            self.add(origin, -1)
            self.add(to, 1)

    @property
    def waiting(self) -> int:
        """Tasks that wait for a worker or for their time."""
        return self.scheduled + self.ready + self.retrying

    def as_list(self) -> list[int]:
        """The counts at the numbers of their states; 0 for NEW."""
        open_ones = [0, self.scheduled, self.ready, self.leased, self.retrying]
        return [*open_ones, self.completed, self.dead, self.cancelled, self.expired]


def workflow_key(queue: str, name: str) -> bytes:
    """The key that says that tasks of this name have had steps in this queue."""
    return keys.STEP_COUNTS + queue.encode() + b"\0" + name.encode()


def name_size(view: View, queue: str, name: str) -> int:
    """The bytes of the open workflows of a name, each as of its last step or wait at feature
    level 4."""
    record = view.get(workflow_key(queue, name))
    return 0 if record is None else sum(unpack(record))


class StepCounts:
    """Counts of workflows. `steps/` keeps and saves them; limits and retention read them.

    `begun`: waiting tasks that have put a step or waited, `suspended` ones among them. The last
    three sizes are bytes of steps, by the state of their task. `names`: names of workflows.
    `early_size`: the part of `open_size` that is `EARLY`.
    """

    __slots__ = (
        *("begun", "begun_size", "suspended", "names", "open_size", "finished_size", "dead_size"),
        *("steps", "suspensions", "signals", "lows", "early_size", "is_used", "is_changed"),
        "unread_signals",
    )

    def __init__(self, record: bytes | None) -> None:
        fields: list[list[int]] = [[0] * 7, [0] * 3, [0] * 4] if record is None else unpack(record)
        present, totals, lows = fields
        self.begun: int = present[0]
        self.begun_size: int = present[1]
        self.suspended: int = present[2]
        self.names: int = present[3]
        self.open_size: int = present[4]
        self.finished_size: int = present[5]
        self.dead_size: int = present[6]
        self.early_size: int = present[7] if len(present) > 7 else 0
        self.steps: int = totals[0]
        self.suspensions: int = totals[1]
        self.signals: int = totals[2]
        self.unread_signals: int = totals[3] if len(totals) > 3 else 0
        self.lows: list[int] = lows  # of the feature's deadlines
        self.is_used = record is not None
        self.is_changed = False  # whether the present entry concerns steps

    @property
    def present(self) -> list[int]:
        """The counts of what the state has now."""
        sizes = [self.open_size, self.finished_size, self.dead_size]
        sizes += [self.early_size] if self.early_size else []
        return [self.begun, self.begun_size, self.suspended, self.names, *sizes]

    @property
    def live_size(self) -> int:
        """Bytes of the steps of tasks that have not ended, and of the `begun` tasks themselves."""
        return self.open_size + self.begun_size

    def add_size(self, phase: int, size: int) -> None:
        """Counts bytes of steps. Those of a task that was deleted count nowhere."""
        if phase == EARLY:
            self.early_size += size
        if phase in (OPEN, EARLY):
            self.open_size += size
        elif phase == FINISHED:
            self.finished_size += size
        elif phase == DEAD_LETTER:
            self.dead_size += size

    def totals(self) -> dict[str, int]:
        """Name -> cumulative count."""
        totals = {"steps": self.steps, "suspensions": self.suspensions, "signals": self.signals}
        return totals | {"unread_signals": self.unread_signals} if self.unread_signals else totals

    def save(self, view: View) -> None:
        """Writes the record."""
        totals = [self.steps, self.suspensions, self.signals]
        totals += [self.unread_signals] if self.unread_signals else []
        view.put(keys.STEP_COUNTS, pack(self.present, totals, self.lows))
        self.is_used, self.is_changed = True, False


class OutputCounts:
    """Counts of output. `output/` keeps and saves them; retention and metrics read them.

    `sizes`: bytes of output and logs, by the phase of their task. The totals are of `pieces` and
    `lines` that were written, and of `losses`: places at which pieces could not be stored.
    """

    __slots__ = ("is_changed", "lines", "losses", "low", "pieces", "sizes")

    def __init__(self, record: bytes | None) -> None:
        fields: list[Any] = [[0, 0, 0], 0, 0, 0, 0] if record is None else unpack(record)
        self.sizes: list[int] = fields[0]
        self.pieces: int = fields[1]
        self.lines: int = fields[2]
        self.losses: int = fields[3]
        self.low: int = fields[4]  # of the feature's deadlines
        self.is_changed = False

    def save(self, view: View) -> None:
        """Writes the record."""
        record = pack(self.sizes, self.pieces, self.lines, self.losses, self.low)
        view.put(keys.OUTPUT_COUNTS, record)
        self.is_changed = False
