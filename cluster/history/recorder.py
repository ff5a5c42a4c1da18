"""Records what goes on in the queues, minute by minute, from this node's applied state.

    every 10 s    notes whether the node is catching up
    every minute  looks at all queues, some in each round of the loop, then how old the busiest are

Leader or not, each node records for itself: the next leader knows the past as well. A minute in
which the node caught up with others, or was given another state, is left out.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from heapq import nlargest
from typing import Protocol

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

TICK_SECS = 10
# While the state cannot be read, as when a node starts.
RETRY_SECS = 1
# What one round of the loop looks at: some 0.5 ms. Then others come.
QUEUES_PER_ROUND = 250
AGES_PER_ROUND = 10
PAUSE_SECS = 0.01
# A state whose last entry is so old, and which moves on, catches up with others.
_BEHIND_MS = 30_000

_NOTHING = Activity(0, 0, 0, 0, 0)


class Replicated(Protocol):
    """What a recorder needs of the replica."""

    @property
    def machine(self) -> Machine: ...
    @property
    def applied_index(self) -> int: ...
    def unavailable(self) -> Refusal | None: ...


class Recorder:
    """Adds a slot to the series every minute.

    `wall` is the clock in seconds; `save` is called with all slots after each new one. An error
    goes to `on_failure`, and nothing is recorded any more.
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
        self._machine: Machine | None = None  # whose counts `_before` has
        self._before: dict[str, Activity] = {}
        self._applied_index = 0
        self._caught_up = False  # since the last slot: its counts are of other minutes
        self._ticks = 0
        self._rounds: Iterator[None] | None = None

    def start(self) -> None:
        """Begins."""
        self._tick()

    def stop(self) -> None:
        """No timer is left behind."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # --- when -------------------------------------------------------------------------------------

    def _tick(self) -> None:
        closed = self._replica.unavailable() is not None
        self._timer = self._loop.call_later(RETRY_SECS if closed else TICK_SECS, self._tick)
        if closed:
            return
        machine = self._replica.machine
        wall_ms = int(self._wall() * 1000)
        before, self._applied_index = self._applied_index, self._replica.applied_index
        if before != self._applied_index and machine.wall_ms < wall_ms - _BEHIND_MS:
            self._caught_up = True
        if machine is not self._machine:
            self._begin_anew(machine)
            return
        self._ticks += 1
        if self._ticks >= SLOT_SECS // TICK_SECS:
            self._ticks = 0
            self._rounds = self._record(machine)
            self._go_on()

    def _begin_anew(self, machine: Machine) -> None:
        """The first look, or another state: its counts say nothing of the minute before."""
        self._machine, self._before, self._ticks, self._caught_up = machine, {}, 0, False
        self._rounds = self._look(machine, [])
        self._go_on()

    def _go_on(self) -> None:
        """A round of what is under way."""
        if self._timer is None or self._rounds is None:
            return
        if self._replica.unavailable() is not None or self._replica.machine is not self._machine:
            self._rounds = None
            return
        try:
            next(self._rounds)
        except StopIteration:
            self._rounds = None
        except Exception as error:  # noqa: BLE001  # handed on: the state cannot be read
            self._rounds = None
            self._on_failure(error)
        else:
            self._loop.call_later(PAUSE_SECS, self._go_on)

    # --- what -------------------------------------------------------------------------------------

    def _look(self, machine: Machine, found: list[tuple[int, str, Point]]) -> Iterator[None]:
        """Looks at all queues, and puts into `found` what went on since the last look: (how much,
        queue, point). Leaves the loop to others again and again."""
        now: dict[str, Activity] = {}
        for count, name in enumerate(list(machine.queue_names()), 1):
            activity = machine.activity_of(name)
            if activity is not None:
                now[name] = activity
                before = self._before.get(name, _NOTHING)
                point = _point_between(before, activity)
                if any(point):
                    found.append((sum(point), name, point))
            if count % QUEUES_PER_ROUND == 0:
                yield
        self._before = now

    def _record(self, machine: Machine) -> Iterator[None]:
        """Looks, and makes a slot of what was found."""
        found: list[tuple[int, str, Point]] = []
        yield from self._look(machine, found)
        caught_up, self._caught_up = self._caught_up, False
        if caught_up:
            return
        busiest = nlargest(QUEUE_COUNT_MAX, found)
        points: dict[str, bytes] = {}
        oldest_secs = 0
        for count, (_, name, point) in enumerate(busiest, 1):
            secs = machine.oldest_ready_ms(name, int(self._wall() * 1000)) // 1000
            oldest_secs = max(secs, oldest_secs)
            points[name] = point._replace(oldest_secs=secs).pack()
            if count % AGES_PER_ROUND == 0:
                yield
        total = [sum(column) for column in zip(*(point for _, _, point in found), strict=True)]
        whole = Point(*total) if total else Point(0, 0, 0, 0, 0, 0)
        points[TOTAL] = whole._replace(oldest_secs=oldest_secs).pack()
        self._series.add(Slot(int(self._wall() * 1000), machine.sequence, points))
        self._save(list(self._series.slots))


def _point_between(before: Activity, now: Activity) -> Point:
    """What went on between two looks. Counts that are smaller than before began anew: the queue was
    deleted and made again."""
    if now.submitted < before.submitted or now.completed < before.completed:
        before = _NOTHING
    return Point(
        waiting=now.waiting,
        running=now.running,
        oldest_secs=0,
        submitted=now.submitted - before.submitted,
        completed=now.completed - before.completed,
        failed=max(now.failed - before.failed, 0),
    )


class Saver:
    """Keeps the slots in a file. A thread writes it, so a slow disk holds up nobody.

    It writes the slots that came last, one write at a time. `write` replaces the file's content; it
    may raise anything, which is logged once until a write works again.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, write: Callable[[bytes], None]) -> None:
        self._loop = loop
        self._write = write
        self._next: Sequence[Slot] | None = None
        self._writing: asyncio.Future[None] | None = None
        self._failed = False

    def save(self, slots: Sequence[Slot]) -> None:
        """These are to be in the file soon."""
        self._next = slots
        if self._writing is None:
            self._begin()

    async def stop(self) -> None:
        """Waits for the write that is under way; no other begins."""
        self._next = None
        if self._writing is not None:
            await asyncio.wait([self._writing])

    def _begin(self) -> None:
        slots, self._next = self._next, None
        if slots is not None:
            self._writing = self._loop.run_in_executor(None, self._put, slots)
            self._writing.add_done_callback(self._done)

    def _put(self, slots: Sequence[Slot]) -> None:
        self._write(pack_slots(slots))

    def _done(self, writing: asyncio.Future[None]) -> None:
        self._writing = None
        error = writing.exception()
        if error is not None and not self._failed:
            log.warning("the queue history could not be saved", why=str(error))
        self._failed = error is not None
        self._begin()
