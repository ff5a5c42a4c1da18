"""Rates: how many runs may start in any period. A limit has one, and a lane may have several.

Starts are counted in 64 slots a period. A slot counts whole until its last start has left the
period. So no window ever has a start too many, and at most 1/64 of the rate is lost.

`room` never looks at the time. Only `catch_up`, in an entry, lets time count: so a node that has
restarted finds a rate as open or closed as the others do.

The tasks of a lane that have the same `lane_rate` share a `LaneRate`:

    unknown --a task comes--> in memory --its last task ends--> on disk only --a period--> unknown
                                  ^                                  |
                                  +----------- a task comes ---------+
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Any, Final

from taskq.machine.flow.ranking import OUT
from taskq.machine.flow.records import KEY, RATE, Records, key_of
from taskq.machine.records.due import DueIndex
from taskq.machine.records.record import pack, unpack
from taskq.text.rate import parse_rate

SLOT_COUNT: Final = 64
# More room than any claim can use.
PLENTY: Final = 1 << 40
# The starts of idle lanes are deleted at multiples of this time, so that one entry deletes many.
_FORGET_MS: Final = 1_000

# Queue, lane and `lane_rate`.
RateName = tuple[str, str, str]


class Rate:
    """See the module. Times are cluster time."""

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.number = 0
        self.rate = 0  # 0: any number of starts
        self.period_ms = 1_000
        self.times: list[int] = []  # of each slot its last start, oldest first
        self.counts: list[int] = []  # and how many starts it has
        # The rest is not stored.
        self.started = 0  # the sum of `counts`
        self.reserved_by = 0  # the number of a line
        self.is_withheld = False  # room for a run of that line is kept free
        self.rank = OUT  # among those that wait for a time

    def encode(self) -> bytes:
        """Its record."""
        return pack(self.number, self.times, self.counts)

    def decode(self, fields: list[Any]) -> None:
        """Takes over the fields of its record."""
        self.number, self.times, self.counts = fields
        self.started = sum(self.counts)

    def room(self) -> int:
        """How many runs may start; below 0 if the rate was lowered below what it counts."""
        return self.rate - self.started if self.rate else PLENTY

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

    def take_back(self, started: int, now: int) -> None:
        """A start that was counted at the time `started` has not happened."""
        slot = bisect_left(self.times, started)
        if started + self.period_ms >= now and slot < len(self.times):
            self.started -= 1
            self.counts[slot] -= 1
            if not self.counts[slot]:
                del self.times[slot], self.counts[slot]

    def catch_up(self, now: int) -> None:
        """Forgets starts that have left the period."""
        while self.times and self.times[0] + self.period_ms < now:
            del self.times[0]
            self.started -= self.counts.pop(0)

    def due(self) -> int:
        """When `catch_up` may open it; 0 if it waits for no time."""
        if self.times and 0 < self.rate <= self.started + int(self.is_withheld):
            return self.times[0] + self.period_ms + 1
        return 0

    def started_by(self, now: int) -> int:
        """The starts of the period that ends now. For questions."""
        slots = zip(self.times, self.counts, strict=True)
        return sum([count for time, count in slots if time + self.period_ms >= now])


class LaneRate(Rate):
    """The starts of those tasks of a lane that have the same `lane_rate`."""

    def __init__(self, name: RateName) -> None:
        super().__init__(key_of(RATE, *name))
        self.name = name
        self.rate, self.period_ms = parse_rate(name[2])
        self.line_count = 0

    def recovered_at(self) -> int:
        """A time at which its last start has left the period."""
        until = self.times[-1] + self.period_ms + 1
        return until + -until % _FORGET_MS


class LaneRates:
    """The rates of lanes. `held`: those that have lines.

    The others are kept as the unique keys of completed tasks are: in a record that is read only if
    a task needs it, and that `drop_kept_keys` deletes when its deadline in `kept` has come."""

    def __init__(self, records: Records, kept: DueIndex) -> None:
        self._records = records
        self._kept = kept
        self.held: dict[RateName, LaneRate] = {}
        for (queue, lane, text), fields in records.load(RATE):
            rate = self.held[queue, lane, text] = LaneRate((queue, lane, text))
            rate.decode(fields)

    def take_up(self, name: RateName, now: int) -> None:
        """Holds a rate that is not held, with the starts that were kept of it."""
        records, idle = self._records, _idle_name(name)
        rate = self.held[name] = LaneRate(name)
        record = records.view.get(KEY + idle)
        if record is not None:
            rate.decode(unpack(record))
            records.view.delete(KEY + idle)
            self._kept.remove(rate.recovered_at(), idle)
            records.count -= 2
            rate.catch_up(now)
        rate.number = records.next_number()
        records.add(rate.key, rate.encode)

    def put_away(self, rate: LaneRate, now: int) -> None:
        """A rate has no line any more. Its starts are kept while they count."""
        records, idle = self._records, _idle_name(rate.name)
        del self.held[rate.name]
        records.remove(rate.key)
        rate.catch_up(now)
        if rate.times:
            records.view.create(KEY + idle, rate.encode())
            self._kept.add(rate.recovered_at(), idle)
            records.count += 2


def _idle_name(name: RateName) -> bytes:
    """Unlike that of a unique key, it does not begin with the name of a queue."""
    return key_of(b"\0", *name)
