"""Samples the queues' counters every minute, and saves the resulting history.

The counters come from this node's state machine. The activity of one queue in one minute is a
`Point`, and all points of a minute form a `Slot`.

Followers also record, so that a new leader already has a history. A minute is skipped in two cases,
because the change in the counters would include activity from other minutes:

- The node was catching up with the cluster.
- The state machine was replaced, for example by a snapshot from the leader.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from heapq import nlargest
from typing import NamedTuple, Protocol

import structlog

from cluster.history.series import (
    QUEUE_COUNT_MAX,
    SLOT_SECS,
    TOTAL,
    Point,
    Series,
    Slot,
    pack_slots,
)
from taskq.errors import Refusal
from taskq.machine.machine import Machine
from taskq.machine.reads.activity import Activity

log = structlog.get_logger("cluster.history.saver")

TICK_SECS = 10  # how often the recorder checks whether the node is catching up
RETRY_SECS = 1  # replaces `TICK_SECS` while the state is unreadable, such as during the start
# Sampling is split into rounds of about 0.5 ms, so that it does not block the event loop.
QUEUES_PER_ROUND = 250  # queues whose counters are read in one round
AGES_PER_ROUND = 10  # queues whose oldest task is looked up in one round
PAUSE_SECS = 0.01  # the time between rounds
# A node is catching up if it is applying entries that are older than this.
_BEHIND_MS = 30_000

_NO_ACTIVITY = Activity(0, 0, 0, 0, 0)


class _QueueSample(NamedTuple):
    """A queue's activity since the previous sample. Samples sort by how busy the queue was."""

    busyness: int  # the sum of the point's numbers
    queue: str
    point: Point


class Replicated(Protocol):
    """The part of a replica's interface that the recorder uses."""

    @property
    def machine(self) -> Machine: ...
    @property
    def applied_index(self) -> int: ...
    def unavailable(self) -> Refusal | None: ...


class Recorder:
    """Adds a slot to `series` every minute.

    - `wall`: returns the wall-clock time in seconds.
    - `save`: called with all slots whenever a slot was added.
    - `on_failure`: called with the exception if sampling fails.
    """

    def __init__(
        self,
        replica: Replicated,
        series: Series,
        loop: asyncio.AbstractEventLoop,
        wall: Callable[[], float],
        save: Callable[[Sequence[Slot]], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._replica = replica
        self._series = series
        self._loop = loop
        self._wall = wall
        self._save = save
        self._on_failure = on_failure
        self._timer: asyncio.TimerHandle | None = None
        self._machine: Machine | None = None  # the state machine that was last sampled
        self._last_counters: dict[str, Activity] = {}  # each queue's counters at the last sample
        self._applied_index = 0  # the replica's applied index at the last tick
        self._was_catching_up = False  # whether the node was catching up since the last sample
        self._ticks = 0  # ticks since the last sample
        self._rounds: Iterator[None] | None = None  # the sampling that is in progress

    def start(self) -> None:
        """Starts recording."""
        self._tick()

    def stop(self) -> None:
        """Stops recording."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _tick(self) -> None:
        """Checks whether the node is catching up, and starts sampling once a minute."""
        if self._replica.unavailable() is not None:
            self._timer = self._loop.call_later(RETRY_SECS, self._tick)
            return
        self._timer = self._loop.call_later(TICK_SECS, self._tick)
        machine = self._replica.machine
        wall_ms = int(self._wall() * 1000)
        has_applied_entries = self._replica.applied_index != self._applied_index
        self._applied_index = self._replica.applied_index
        # `machine.wall_ms` is the timestamp of the last applied log entry.
        is_applying_old_entries = has_applied_entries and machine.wall_ms < wall_ms - _BEHIND_MS
        if is_applying_old_entries:
            self._was_catching_up = True
        if machine is not self._machine:
            self._take_baseline(machine)
            return
        self._ticks += 1
        if self._ticks >= SLOT_SECS // TICK_SECS:
            self._ticks = 0
            self._rounds = self._record(machine)
            self._run_round()

    def _take_baseline(self, machine: Machine) -> None:
        """Takes the first sample of a new state machine, without adding a slot."""
        self._machine = machine
        self._last_counters = {}
        self._ticks = 0
        self._was_catching_up = False
        # Only the update of `_last_counters` matters here, so the samples are discarded.
        self._rounds = self._sample(machine, [])
        self._run_round()

    def _run_round(self) -> None:
        """Runs one round of the sampling in progress, and schedules the next round."""
        if self._timer is None or self._rounds is None:
            return  # the recorder was stopped, or no sampling is in progress
        if self._replica.unavailable() is not None or self._replica.machine is not self._machine:
            self._rounds = None
            return
        try:
            next(self._rounds)
        except StopIteration:
            self._rounds = None
        except Exception as error:  # noqa: BLE001  # `on_failure` handles it
            self._rounds = None
            self._on_failure(error)
        else:
            self._loop.call_later(PAUSE_SECS, self._run_round)

    def _sample(self, machine: Machine, samples: list[_QueueSample]) -> Iterator[None]:
        """Appends a sample for each active queue to `samples`. Yields after each round."""
        counters: dict[str, Activity] = {}
        for count, name in enumerate(list(machine.queue_names()), 1):
            activity = machine.activity_of(name)
            if activity is not None:
                counters[name] = activity
                before = self._last_counters.get(name, _NO_ACTIVITY)
                point = _point_between(before, activity)
                if any(point):
                    samples.append(_QueueSample(sum(point), name, point))
            if count % QUEUES_PER_ROUND == 0:
                yield
        self._last_counters = counters

    def _record(self, machine: Machine) -> Iterator[None]:
        """Samples the queues, and adds a slot to the series. Yields after each round."""
        samples: list[_QueueSample] = []
        yield from self._sample(machine, samples)
        if self._was_catching_up:
            self._was_catching_up = False
            return
        busiest = nlargest(QUEUE_COUNT_MAX, samples)
        points: dict[str, bytes] = {}
        oldest_secs = 0
        for count, (_, name, point) in enumerate(busiest, 1):
            secs = machine.oldest_ready_ms(name, int(self._wall() * 1000)) // 1000
            oldest_secs = max(secs, oldest_secs)
            points[name] = point._replace(oldest_secs=secs).pack()
            if count % AGES_PER_ROUND == 0:
                yield
        total = Point(0, 0, 0, 0, 0, 0)
        if samples:
            columns = zip(*(sample.point for sample in samples), strict=True)
            total = Point(*map(sum, columns))
        points[TOTAL] = total._replace(oldest_secs=oldest_secs).pack()
        self._series.add(Slot(int(self._wall() * 1000), machine.sequence, points))
        self._save(list(self._series.slots))


def _point_between(before: Activity, now: Activity) -> Point:
    """Returns a queue's activity between two readings of its counters.

    If a counter has decreased, the queue was deleted and recreated, so counting starts from zero.
    """
    if now.submitted < before.submitted or now.completed < before.completed:
        before = _NO_ACTIVITY
    return Point(
        waiting=now.waiting,
        running=now.running,
        oldest_secs=0,  # `_record` fills this in for the busiest queues
        submitted=now.submitted - before.submitted,
        completed=now.completed - before.completed,
        failed=max(now.failed - before.failed, 0),
    )


class Saver:
    """Writes the slots to a file in a thread, so that a slow disk does not block the node.

    Only one write runs at a time, and it uses the newest slots. `write` must replace the file's
    content. If several writes fail in a row, only the first failure is logged.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, write: Callable[[bytes], None]) -> None:
        self._loop = loop
        self._write = write
        self._waiting_slots: Sequence[Slot] | None = None
        self._writing: asyncio.Future[None] | None = None
        self._failed = False

    def save(self, slots: Sequence[Slot]) -> None:
        """Schedules a write of `slots`, which replace any slots that are still waiting."""
        self._waiting_slots = slots
        if self._writing is None:
            self._start_write()

    async def stop(self) -> None:
        """Waits for the write in progress, and discards slots that are still waiting."""
        self._waiting_slots = None
        if self._writing is not None:
            await asyncio.wait([self._writing])

    def _start_write(self) -> None:
        slots = self._waiting_slots
        self._waiting_slots = None
        if slots is not None:
            self._writing = self._loop.run_in_executor(None, self._pack_and_write, slots)
            self._writing.add_done_callback(self._on_written)

    def _pack_and_write(self, slots: Sequence[Slot]) -> None:
        self._write(pack_slots(slots))

    def _on_written(self, writing: asyncio.Future[None]) -> None:
        self._writing = None
        error = writing.exception()
        if error is not None and not self._failed:
            log.warning("the queue history could not be saved", why=str(error))
        self._failed = error is not None
        self._start_write()
