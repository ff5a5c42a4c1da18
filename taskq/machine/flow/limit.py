"""A limit: how many runs may start in any period, how many may run, and until when none may.

Starts are counted in 64 slots a period. A slot counts whole until its last start has left the
period. So no window ever has a start too many, and at most 1/64 of the rate is lost.

`room` never looks at the time. Only `catch_up`, in an entry, lets time count: so a node that has
restarted finds a limit as open or closed as the others do.
"""

from __future__ import annotations

from typing import Any, Final

from taskq.machine.flow.gates import Barrier
from taskq.machine.flow.ranking import OUT
from taskq.machine.flow.records import LIMIT, key_of
from taskq.machine.records.record import pack

SLOT_COUNT: Final = 64
# More room than any claim can use.
PLENTY: Final = 1 << 40


class RunLimit:
    """See the module. Times are cluster time."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.key = key_of(LIMIT, name)
        self.number = 0  # 0: it was deleted, and is only known because tasks name it
        self.rate = 0
        self.period_ms = 1_000
        self.concurrency = 0
        self.closed_until = 0
        self.note = ""
        self.times: list[int] = []  # of each slot its last start, oldest first
        self.counts: list[int] = []  # and how many starts it has
        # The rest is not stored.
        self.started = 0  # the sum of `counts`
        self.running = 0
        self.ready = 0
        self.kind_count = 0
        self.for_all = Barrier()
        self.for_privileged = Barrier()  # for lines that may use what a reservation withholds
        # The numbers of its lines with ready tasks, sorted; and of those that need more than it.
        self.waiting: list[int] = []
        self.contenders: list[int] = []
        self.reserved_by = 0  # the number of a line
        self.is_withheld = False  # room for a run of that line is kept free
        self.waiting_runs: set[int] = set()  # tokens; see `waits.py`
        self.rank = OUT  # among the limits that wait for a time

    def encode(self) -> bytes:
        """Its record."""
        rule = (self.number, self.rate, self.period_ms, self.concurrency)
        return pack(*rule, self.closed_until, self.note, self.times, self.counts)

    def decode(self, fields: list[Any]) -> None:
        """Takes over the fields of its record."""
        self.number, self.rate, self.period_ms, self.concurrency = fields[:4]
        self.closed_until, self.note, self.times, self.counts = fields[4:]
        self.started = sum(self.counts)

    def room(self) -> int:
        """How many runs may start; below 0 if the limit was lowered below what it counts."""
        if self.closed_until:
            return 0
        room = self.concurrency - self.running if self.concurrency else PLENTY
        return min(room, self.rate - self.started) if self.rate else room

    def room_for_all(self) -> int:
        """As `room`, without what is kept free for a reservation."""
        return self.room() - 1 if self.is_withheld else self.room()

    def count_start(self, now: int) -> None:
        """Counts a start against the rate."""
        slot_ms = -(-self.period_ms // SLOT_COUNT)
        if self.times and self.times[-1] // slot_ms == now // slot_ms:
            self.times[-1] = now
            self.counts[-1] += 1
        else:
            self.catch_up(now)
            self.times.append(now)
            self.counts.append(1)
        self.started += 1

    def catch_up(self, now: int) -> None:
        """Forgets starts that have left the period, and a pause that is over."""
        while self.times and self.times[0] + self.period_ms < now:
            del self.times[0]
            self.started -= self.counts.pop(0)
        if self.closed_until <= now:
            self.closed_until, self.note = 0, ""

    def due(self) -> int:
        """When `catch_up` may open it; 0 if it waits for no time."""
        if self.closed_until:
            return self.closed_until
        if self.times and 0 < self.rate <= self.started + int(self.is_withheld):
            return self.times[0] + self.period_ms + 1
        return 0
