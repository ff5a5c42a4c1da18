"""A limit: how many runs may start in any period, how many may run, and until when none may."""

from __future__ import annotations

from typing import Any

from taskq.machine.flow.gates import Barrier
from taskq.machine.flow.rates import PLENTY, Rate
from taskq.machine.flow.records import LIMIT, key_of
from taskq.machine.records.record import pack


class RunLimit(Rate):
    """See the module. Its `number` is 0 if it was deleted, and is only known because tasks name
    it. Times are cluster time."""

    def __init__(self, name: str) -> None:
        super().__init__(key_of(LIMIT, name))
        self.name = name
        self.concurrency = 0
        self.closed_until = 0
        self.note = ""
        # Runs with this token or a lower one may not be among the starts that it has counted.
        self.since_token = 0
        # The rest is not stored.
        self.running = 0
        self.ready = 0
        self.kind_count = 0
        self.for_all = Barrier()
        self.for_privileged = Barrier()  # for lines that may use what a reservation withholds
        # The numbers of its lines with ready tasks, sorted; and of those that need more than it.
        self.waiting: list[int] = []
        self.contenders: list[int] = []
        self.waiting_runs: set[int] = set()  # tokens; see `waits.py`

    def encode(self) -> bytes:
        """Its record."""
        rule = (self.number, self.rate, self.period_ms, self.concurrency)
        since = [self.since_token] if self.since_token else []
        return pack(*rule, self.closed_until, self.note, self.times, self.counts, *since)

    def decode(self, fields: list[Any]) -> None:
        """Takes over the fields of its record."""
        self.number, self.rate, self.period_ms, self.concurrency = fields[:4]
        self.closed_until, self.note, self.times, self.counts = fields[4:8]
        self.since_token = fields[8] if len(fields) > 8 else 0
        self.started = sum(self.counts)

    def room(self) -> int:
        """How many runs may start; below 0 if the limit was lowered below what it counts."""
        if self.closed_until:
            return 0
        room = self.concurrency - self.running if self.concurrency else PLENTY
        return min(room, super().room())

    def catch_up(self, now: int) -> None:
        """Forgets starts that have left the period, and a pause that is over."""
        super().catch_up(now)
        if self.closed_until <= now:
            self.closed_until, self.note = 0, ""

    def due(self) -> int:
        """When `catch_up` may open it; 0 if it waits for no time."""
        return self.closed_until or super().due()
