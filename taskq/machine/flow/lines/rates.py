"""Rates and limits. A rate says how many runs may start in any period. A limit is a rate with a
name and a concurrency. A lane may have several rates.

To remember every start would cost as much as the rate is high. So starts are counted in 64 slots a
period, and a slot counts whole until its last start has left the period. No window ever has a start
too many, and at most 1/64 of the rate is lost.

Example: at 3 starts a second, a slot has 16 ms. Starts at 0, 10 and 500 ms give `times` [10, 500]
and `counts` [2, 1], and the rate is used up. It is `due` at 1,011 ms, and then has room for two.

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

from taskq.machine.flow.lines.gates import OUT, Barrier
from taskq.machine.flow.lines.records import KEY, LIMIT, RATE, Records, key_of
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
    """Counts starts against `rate` in each `period_ms`. Times are cluster time."""

    def __init__(self, key: bytes) -> None:
        self.key = key  # of its record
        self.number = 0  # orders rates that are due at the same time
        self.rate = 0  # 0: any number of starts
        self.period_ms = 1_000
        self.times: list[int] = []  # of each slot its last start, oldest first
        self.counts: list[int] = []  # and how many starts it has
        # The rest is not stored.
        self.started = 0  # the sum of `counts`
        self.reserved_by = 0  # the number of the line that has a reservation on it; 0: none
        self.is_withheld = False  # room for a run of that line is kept free
        self.rank = OUT  # in `Flow.rates_due`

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


class RunLimit(Rate):
    """A limit: how many runs may start in any period, how many may run, and until when none may.

    Its `number` is 0 if it was deleted, and is only known because tasks name it. It then holds
    nothing back, but goes on counting runs, in case it is put again.
    """

    def __init__(self, name: str) -> None:
        super().__init__(key_of(LIMIT, name))
        self.name = name
        self.concurrency = 0  # 0: any number of runs
        self.closed_until = 0  # the end of a pause; 0: it has none
        self.note = ""  # why it is paused
        # Runs with this token or a lower one may not be among the starts that it has counted.
        self.since_token = 0
        # The rest is not stored.
        self.running = 0  # runs that need it, in all queues, and slots that are kept between runs
        self.kept = 0  # the part of that which lines of keepers have; see `slots.py`
        self.slot_lines: set[int] = set()  # the numbers of its lines with `until_end` and slots
        self.ready = 0  # ready tasks that need it
        self.kind_count = 0  # kinds that name it
        self.for_all = Barrier()  # open while `room_for_all` is positive
        self.for_privileged = Barrier()  # for lines that may use what a reservation withholds
        self.for_keepers = Barrier()  # closed only by a pause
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


class LaneRate(Rate):
    """The starts of those tasks of a lane that have the same `lane_rate`."""

    def __init__(self, name: RateName) -> None:
        super().__init__(key_of(RATE, *name))
        self.name = name
        self.rate, self.period_ms = parse_rate(name[2])
        self.line_count = 0  # it is put away with its last line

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
