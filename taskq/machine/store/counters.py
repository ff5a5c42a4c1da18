"""Keeps the cluster-wide counts of tasks, workflows and task output.

The counts are replicated, so they survive restarts and failovers. They are written at most once per
log entry. All sizes are in bytes.
"""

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

# The names of the cumulative counts, in their stored order. Only append to this.
TOTALS = (
    "submitted",
    "completed",
    "failed",
    "retried",
    "dead",
    "cancelled",
    "expired",
    "released",
    "lease_expiries",
    "worker_deaths",
    "timeouts",
    "redriven",
    "removed",
    "claimed",
)


class Counters:
    """The cluster's task counts, task sizes and run times."""

    __slots__ = (
        "by_state",
        "durations",
        "duration_sum_ms",
        "waiting_size",
        "finished_size",
        "dead_size",
        "waiting_size_max",
        "delayed",
        "delayed_size",
        "_bucket",
        "_last_ms",
        *TOTALS,
    )

    by_state: StateCounts
    durations: list[int]  # a histogram of completed runs, over `DURATION_BUCKETS_MS`
    duration_sum_ms: int
    waiting_size: int  # the size of all scheduled, ready and retrying tasks
    delayed: int  # the number of tasks that are scheduled far ahead (`rules/schedule.py`)
    delayed_size: int  # their share of `waiting_size`
    # An upper bound on the size of one waiting task. It is not replicated, so command handlers
    # must never depend on it.
    waiting_size_max: int
    finished_size: int  # the size of all completed, cancelled and expired tasks
    dead_size: int  # the size of all dead tasks

    # The cumulative counts that `TOTALS` lists.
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
        self._last_ms = 0  # the last duration passed to `observe`
        self._bucket = 0  # the histogram bucket of that duration
        self.delayed = 0
        self.delayed_size = 0
        if record is None:
            # The extra bucket is for durations above the highest bound.
            self.durations = [0] * (len(DURATION_BUCKETS_MS) + 1)
            self.duration_sum_ms = 0
            self.waiting_size = 0
            self.finished_size = 0
            self.dead_size = 0
            totals: list[int] = []
        else:
            fields = unpack(record)
            states, self.durations, self.duration_sum_ms = fields[:3]
            for state, count in enumerate(states):
                self.by_state.add(state, count)
            self.waiting_size, self.finished_size, self.dead_size, totals = fields[3:7]
            if len(fields) > 7:  # stored only while there are delayed tasks
                self.delayed, self.delayed_size = fields[7:]
        self.waiting_size_max = self.waiting_size  # a safe bound that needs no reads of tasks
        # An older record may lack the newest totals.
        for position, name in enumerate(TOTALS):
            setattr(self, name, totals[position] if position < len(totals) else 0)

    @property
    def states(self) -> list[int]:
        """The task counts, indexed by state."""
        return self.by_state.as_list()

    def save(self, view: View) -> None:
        """Writes the record."""
        totals = [getattr(self, name) for name in TOTALS]
        sizes = (self.waiting_size, self.finished_size, self.dead_size)
        delayed = [self.delayed, self.delayed_size] if self.delayed else []
        record = pack(self.states, self.durations, self.duration_sum_ms, *sizes, totals, *delayed)
        view.put(keys.COUNTERS, record)

    def add_waiting(self, growth: int, size: int) -> None:
        """Adds `growth` to `waiting_size`, for a waiting task whose total size is now `size`."""
        self.waiting_size += growth
        # The bound must cover this task, but no task can be larger than the total.
        self.waiting_size_max = min(max(self.waiting_size_max, size), self.waiting_size)

    def observe(self, duration_ms: int) -> int:
        """Records the duration of a completed run. Returns the index of its histogram bucket."""
        if duration_ms != self._last_ms:  # tasks of one claim mostly end together
            self._last_ms = duration_ms
            self._bucket = bisect_left(DURATION_BUCKETS_MS, duration_ms)
        self.durations[self._bucket] += 1
        self.duration_sum_ms += duration_ms
        return self._bucket

    def totals(self) -> dict[str, int]:
        """Returns the cumulative counts by name."""
        return {name: getattr(self, name) for name in TOTALS}

    def check(self) -> None:
        """Asserts that every task is stored or removed (P2 in `docs/reference/promises.md`)."""
        assert self.submitted == sum(self.states) + self.removed
        assert min(self.states) >= 0, self.states
        assert min(self.waiting_size, self.finished_size, self.dead_size) >= 0


class StateCounts:
    """The number of tasks in each state, for one queue or for the whole cluster.

    The counts are attributes, because updating a list makes compiled code allocate an object.

    `new` is not a real count. Each submit decrements it, because the task leaves the state NEW.
    """

    __slots__ = (
        "cancelled",
        "completed",
        "dead",
        "expired",
        "leased",
        "new",
        "ready",
        "retrying",
        "scheduled",
    )

    def __init__(self) -> None:
        self.new = 0
        self.scheduled = 0
        self.ready = 0
        self.leased = 0
        self.retrying = 0
        self.completed = 0
        self.dead = 0
        self.cancelled = 0
        self.expired = 0

    def add(self, state: int, count: int) -> None:
        """Adds `count`, which may be negative, to the count of a state."""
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
        """Counts one task's move from `origin` to `to`. The most common moves have fast paths."""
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
        """The number of tasks that wait for a worker or for their due time."""
        return self.scheduled + self.ready + self.retrying

    def as_list(self) -> list[int]:
        """Returns the counts indexed by state, with 0 for NEW."""
        unfinished = [0, self.scheduled, self.ready, self.leased, self.retrying]
        return [*unfinished, self.completed, self.dead, self.cancelled, self.expired]


def workflow_key(queue: str, name: str) -> bytes:
    """Returns the key that marks a task name in a queue as the name of a workflow."""
    return keys.STEP_COUNTS + queue.encode() + b"\0" + name.encode()


def name_size(view: View, queue: str, name: str) -> int:
    """Returns the total size of the unfinished workflows with this name in a queue.

    From feature level 4 on, a workflow's size is updated whenever it stores a step or waits.
    """
    record = view.get(workflow_key(queue, name))
    # The record holds one number, or none if no size has been stored yet.
    return 0 if record is None else sum(unpack(record))


class StepCounts:
    """The counts of workflows. `steps/` updates them, and limits and retention read them."""

    __slots__ = (
        "begun",
        "begun_size",
        "dead_size",
        "early_size",
        "finished_size",
        "is_changed",
        "is_used",
        "lows",
        "names",
        "open_size",
        "signals",
        "steps",
        "suspended",
        "suspensions",
        "unread_signals",
    )

    def __init__(self, record: bytes | None) -> None:
        # The record has three lists, whose items are explained below.
        fields: list[list[int]] = [[0] * 7, [0] * 3, [0] * 4] if record is None else unpack(record)
        present, totals, lows = fields
        self.begun: int = present[0]  # waiting workflows that have already stored a step or waited
        self.begun_size: int = present[1]  # the size of these tasks
        self.suspended: int = present[2]  # how many of these tasks are suspended
        self.names: int = present[3]  # the number of known workflow names
        # The sizes of the steps of unfinished, finished and dead tasks.
        self.open_size: int = present[4]
        self.finished_size: int = present[5]
        self.dead_size: int = present[6]
        # The part of `open_size` taken by signals that were sent to workflows before their start.
        # It is stored only if it is not 0.
        self.early_size: int = present[7] if len(present) > 7 else 0

        # Cumulative counts. The last is stored only if it is not 0.
        self.steps: int = totals[0]
        self.suspensions: int = totals[1]
        self.signals: int = totals[2]
        self.unread_signals: int = totals[3] if len(totals) > 3 else 0

        # `steps/` has several indexes of deadlines, such as timers. Each has a lower bound here.
        self.lows: list[int] = lows
        self.is_used = record is not None  # whether the cluster has ever used workflows
        self.is_changed = False  # whether the current log entry involves workflows

    @property
    def present(self) -> list[int]:
        """The counts that are not cumulative, in their stored order."""
        sizes = [self.open_size, self.finished_size, self.dead_size]
        if self.early_size:
            sizes.append(self.early_size)
        return [self.begun, self.begun_size, self.suspended, self.names, *sizes]

    @property
    def live_size(self) -> int:
        """The size of the steps of unfinished tasks, plus the size of the `begun` tasks."""
        return self.open_size + self.begun_size

    def add_size(self, phase: int, size: int) -> None:
        """Adds `size` to the total for unfinished, finished or dead tasks, as `phase` selects.

        Nothing is added if `phase` says that the task was deleted.
        """
        if phase == EARLY:
            self.early_size += size
        if phase in (OPEN, EARLY):
            self.open_size += size
        elif phase == FINISHED:
            self.finished_size += size
        elif phase == DEAD_LETTER:
            self.dead_size += size

    def totals(self) -> dict[str, int]:
        """Returns the cumulative counts by name."""
        totals = {"steps": self.steps, "suspensions": self.suspensions, "signals": self.signals}
        if self.unread_signals:
            totals["unread_signals"] = self.unread_signals
        return totals

    def save(self, view: View) -> None:
        """Writes the record."""
        totals = [self.steps, self.suspensions, self.signals]
        if self.unread_signals:
            totals.append(self.unread_signals)
        view.put(keys.STEP_COUNTS, pack(self.present, totals, self.lows))
        self.is_used = True
        self.is_changed = False


class OutputCounts:
    """The counts of task output. `output/` updates them, and retention and metrics read them."""

    __slots__ = ("is_changed", "lines", "losses", "low", "pieces", "sizes")

    def __init__(self, record: bytes | None) -> None:
        fields: list[Any] = [[0, 0, 0], 0, 0, 0, 0] if record is None else unpack(record)
        self.sizes: list[int] = fields[0]  # the size of output and logs, indexed by `phase_of`
        self.pieces: int = fields[1]  # the cumulative number of writes to output
        self.lines: int = fields[2]  # the cumulative number of log lines
        self.losses: int = fields[3]  # the cumulative number of gaps where output was not stored
        self.low: int = fields[4]  # a lower bound on the deadlines in the index of `output/`
        self.is_changed = False

    def save(self, view: View) -> None:
        """Writes the record."""
        record = pack(self.sizes, self.pieces, self.lines, self.losses, self.low)
        view.put(keys.OUTPUT_COUNTS, record)
        self.is_changed = False
