"""Counts task starts against rate limits, using a sliding window.

A `Rate` bounds how many tasks may start in any period. It has two subclasses:

- `RunLimit` is a limit that users create by name. It can also bound concurrency, and be paused.
- `LaneRate` implements the option `lane_rate` for one lane, which is a tenant of a queue.

Remembering every start would take memory in proportion to the rate. A period is therefore divided
into 64 slots. All starts of a slot count until the slot's last start has left the window. The rate
is never exceeded, and at most 1/64 of it is lost.

Example: at 3 starts per second, a slot lasts 16 ms. Starts at 0, 10 and 500 ms use up the rate.
The first two share a slot, whose last start is at 10 ms. Both therefore count until 1,010 ms, and
two more tasks may start at 1,011 ms.

Old starts are dropped only by `catch_up`, which is called while a log entry is applied. All nodes
therefore agree on whether a rate is used up, even after a restart.

A *reservation* keeps the capacity for one start free for a starved line (`reservations.py`).
"""

from bisect import bisect_left
from typing import Any, Final

from taskq.machine.flow.lines.gates import OUT, Barrier
from taskq.machine.flow.lines.records import KEY, LIMIT, RATE, Records, key_of
from taskq.machine.records.due import DueIndex
from taskq.machine.records.record import pack, unpack
from taskq.text.rate import parse_rate

SLOT_COUNT: Final = 64
# Stands for unlimited capacity. It is more than any claim can use.
PLENTY: Final = 1 << 40
# The rates of idle lanes expire at multiples of this time, so that one log entry deletes many.
_FORGET_MS: Final = 1_000

# Identifies a lane rate by its queue, its lane and the text of the option `lane_rate`.
RateName = tuple[str, str, str]


class Rate:
    """Allows `rate` starts in any window of `period_ms`. All times are cluster time."""

    def __init__(self, key: bytes) -> None:
        self.key = key  # The key of the rate's record.
        self.number = 0  # A unique number, which orders rates that reopen at the same time.
        self.rate = 0  # 0 means no bound.
        self.period_ms = 1_000
        self.times: list[int] = []  # The time of the last start in each slot, oldest first.
        self.counts: list[int] = []  # The number of starts in each slot.
        # The remaining attributes are not stored.
        self.started = 0  # The sum of `counts`.
        self.reserved_by = 0  # The number of the line that has a reservation here, or 0.
        self.is_withheld = False  # Whether one start is being kept free for that line.
        self.rank = OUT  # The rate's sort key in `Flow.rates_due`.

    def encode(self) -> bytes:
        """Returns the rate's record."""
        return pack(self.number, self.times, self.counts)

    def decode(self, fields: list[Any]) -> None:
        """Restores the rate from the fields that `encode` wrote."""
        self.number, self.times, self.counts = fields
        self.started = sum(self.counts)

    def room(self) -> int:
        """Returns how many tasks may start now. This can be negative after the rate was lowered."""
        return self.rate - self.started if self.rate else PLENTY

    def room_for_all(self) -> int:
        """Returns `room()` minus the capacity that is kept free for a reservation."""
        return self.room() - 1 if self.is_withheld else self.room()

    def count_start(self, now: int) -> None:
        """Counts a start against the rate."""
        slot_ms = (self.period_ms + SLOT_COUNT - 1) // SLOT_COUNT  # Rounded up.
        if self.times and self.times[-1] // slot_ms == now // slot_ms:
            self.times[-1] = now
            self.counts[-1] += 1
        else:
            self.catch_up(now)
            self.times.append(now)
            self.counts.append(1)
        self.started += 1

    def take_back(self, started_at: int, now: int) -> None:
        """Reverses a start that was counted at `started_at`, because the task never ran."""
        slot = bisect_left(self.times, started_at)
        # A start that has already left the window needs no refund.
        if started_at + self.period_ms >= now and slot < len(self.times):
            self.started -= 1
            self.counts[slot] -= 1
            if not self.counts[slot]:
                del self.times[slot]
                del self.counts[slot]

    def catch_up(self, now: int) -> None:
        """Drops the slots that have left the window."""
        while self.times and self.times[0] + self.period_ms < now:
            del self.times[0]
            self.started -= self.counts.pop(0)

    def due(self) -> int:
        """Returns the time at which a used-up rate may reopen, or 0 if it is not used up."""
        used = self.started
        if self.is_withheld:
            used += 1
        if self.times and 0 < self.rate <= used:  # A rate is set, and is used up.
            # This is the first millisecond at which the oldest slot is outside the window.
            return self.times[0] + self.period_ms + 1
        return 0

    def started_by(self, now: int) -> int:
        """Returns the number of starts in the window that ends at `now`, without changing state."""
        slots = zip(self.times, self.counts, strict=True)
        return sum([count for time, count in slots if time + self.period_ms >= now])


class RunLimit(Rate):
    """A named limit on the rate and concurrency of tasks, which can also be paused.

    A deleted limit stays in memory while tasks name it, with `number` set to 0. It holds nothing
    back, but continues to count running tasks in case it is created again.
    """

    def __init__(self, name: str) -> None:
        super().__init__(key_of(LIMIT, name))
        self.name = name
        self.concurrency = 0  # 0 means no bound.
        self.closed_until = 0  # The time at which a pause ends, or 0 if the limit is not paused.
        self.note = ""  # The reason for the pause.
        # Runs are numbered by increasing lease tokens. This was the newest token when the rate was
        # turned on or its period changed. Runs up to this token might be missing from `counts`.
        self.since_token = 0

        # The remaining attributes are not stored.
        # The concurrency in use. This includes *keepers*: tasks with the option `until_end`, which
        # continue to count after their first run (`slots.py`).
        self.running = 0
        self.kept = 0  # The number of keepers in `running`.
        self.slot_lines: set[int] = set()  # The lines whose `until_end` tasks count in `running`.
        self.ready = 0  # The number of ready tasks that need this limit.
        self.kind_count = 0  # The number of kinds that need this limit.
        # Each kind depends on one of these barriers, and may start tasks only while it is open.
        self.for_all = Barrier()  # Open while `room_for_all()` is positive.
        self.for_privileged = Barrier()  # Open while `room()` is positive.
        self.for_keepers = Barrier()  # Open unless the limit is paused.
        self.waiting: list[int] = []  # The sorted numbers of the lines that have ready tasks.
        # The lines in `waiting` that also have another limit or a `lane_concurrency`.
        self.contenders: list[int] = []
        self.waiting_runs: set[int] = set()  # The lease tokens of runs that wait for other tasks.

    def encode(self) -> bytes:
        """Returns the limit's record."""
        rule = (self.number, self.rate, self.period_ms, self.concurrency)
        optional = [self.since_token] if self.since_token else []
        return pack(*rule, self.closed_until, self.note, self.times, self.counts, *optional)

    def decode(self, fields: list[Any]) -> None:
        """Restores the limit from the fields that `encode` wrote."""
        self.number, self.rate, self.period_ms, self.concurrency = fields[:4]
        self.closed_until, self.note, self.times, self.counts = fields[4:8]
        self.since_token = fields[8] if len(fields) > 8 else 0
        self.started = sum(self.counts)

    def room(self) -> int:
        """Returns how many tasks may start now. This can be negative after a bound was lowered."""
        if self.closed_until:
            return 0
        room = self.concurrency - self.running if self.concurrency else PLENTY
        return min(room, super().room())

    def catch_up(self, now: int) -> None:
        """Drops the slots that have left the window, and ends the pause if its time is over."""
        super().catch_up(now)
        if self.closed_until <= now:
            self.closed_until = 0
            self.note = ""

    def due(self) -> int:
        """Returns the time at which the pause ends or the used-up rate may reopen, or else 0."""
        return self.closed_until or super().due()


class LaneRate(Rate):
    """Counts the starts of all tasks that have the same queue, lane and `lane_rate`."""

    def __init__(self, name: RateName) -> None:
        super().__init__(key_of(RATE, *name))
        self.name = name
        _, _, rate_text = name
        self.rate, self.period_ms = parse_rate(rate_text)
        self.line_count = 0  # The number of lines that use this rate.

    def recovered_at(self) -> int:
        """Returns when the last start leaves the window, rounded up to `_FORGET_MS`."""
        until = self.times[-1] + self.period_ms + 1  # The first millisecond outside the window.
        return (until + _FORGET_MS - 1) // _FORGET_MS * _FORGET_MS


class LaneRates:
    """Keeps lane rates in memory while they have tasks, and unloads them when they are idle.

    The record of an idle rate is read again when its next task arrives. If no task arrives within
    one period, `unique.drop_kept_keys` deletes the record.
    """

    def __init__(self, records: Records, kept: DueIndex) -> None:
        self._records = records
        self._kept = kept  # The expiry times of the idle rates.
        self.held: dict[RateName, LaneRate] = {}  # The rates that are in memory.
        for (queue, lane, text), fields in records.load(RATE):
            rate = LaneRate((queue, lane, text))
            self.held[rate.name] = rate
            rate.decode(fields)

    def take_up(self, name: RateName, now: int) -> None:
        """Adds a rate to memory, and restores its recent starts if it has an idle record."""
        records = self._records
        idle_name = _idle_name(name)
        rate = LaneRate(name)
        self.held[name] = rate
        record = records.view.get(KEY + idle_name)
        if record is not None:
            rate.decode(unpack(record))
            records.view.delete(KEY + idle_name)
            self._kept.remove(rate.recovered_at(), idle_name)
            records.count -= 2  # The record and its expiry time.
            rate.catch_up(now)
        rate.number = records.next_number()
        records.add(rate.key, rate.encode)

    def put_away(self, rate: LaneRate, now: int) -> None:
        """Removes an unused rate from memory. Its recent starts, if any, move to an idle record."""
        records = self._records
        idle_name = _idle_name(rate.name)
        del self.held[rate.name]
        records.remove(rate.key)
        rate.catch_up(now)
        if rate.times:
            records.view.create(KEY + idle_name, rate.encode())
            self._kept.add(rate.recovered_at(), idle_name)
            records.count += 2  # The record and its expiry time.


def _idle_name(name: RateName) -> bytes:
    """Returns the key of an idle rate's record, without the prefix `KEY`.

    The records of tasks' unique keys also begin with `KEY`, followed by a queue name. No queue name
    begins with a zero byte, so the two kinds of keys cannot collide.
    """
    return key_of(b"\0", *name)
