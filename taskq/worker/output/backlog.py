"""Buffers the data that one running task has written, until the cluster has stored it.

There are four kinds of data: pieces of output text, log lines, progress and named values. Pieces
and lines have separate queues, so that a flood of one kind cannot delay or displace the other.
Sizes are measured as weights: an item's size in bytes, plus a fixed overhead.

`OutputSender` calls `add` for each item, `take` to build the next write, and `answered` when the
cluster has replied to that write. This module reads no clock and does no I/O.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from taskq.functions.output import LINE, PROGRESS, VALUE
from taskq.limits import MIB
from taskq.messages import sealed
from taskq.messages.output import (
    LOG_SIZE_MAX,
    LOST,
    PART_WEIGHT,
    PIECE_SIZE_MAX,
    PIECE_WEIGHT,
    WRITE_WEIGHT_MAX,
    NewValue,
    Part,
    ValueWrite,
    large_value_size,
)

# The minimum interval between two writes for one task.
INTERVAL_SECS = 0.05
# Above these weights, the oldest pieces or lines are dropped. The cluster keeps only a task's
# latest output, so it would drop them anyway. Only writers that cannot wait for the backlog to
# shrink, such as coroutines and loggers, reach these limits.
PIECES_WEIGHT_MAX = 16 * MIB
LINES_WEIGHT_MAX = 4 * LOG_SIZE_MAX

Done = Callable[[], None]
# A piece or line, as (name of the workflow step, data). If the data is None, the item marks a
# restart of that step.
Item = tuple[str, bytes | None]


def _weight(item: Item) -> int:
    _, data = item
    return PIECE_WEIGHT + len(data or b"")


def _plaintext_weight(item: Item) -> int:
    """Returns an item's weight without the overhead of encryption, as the cluster counts it."""
    _, data = item
    return _weight(item) - sealed.overhead_of(data)


class _ItemQueue(deque[Item]):
    """A queue that drops its oldest items when their total weight exceeds `weight_max`."""

    def __init__(self, weight_max: int) -> None:
        self.weight = 0
        self.count_added = 0  # includes the items that have since been removed
        self.has_dropped = False
        self._weight_max = weight_max

    def add(self, item: Item) -> None:
        self.append(item)
        self.count_added += 1
        self.weight += _plaintext_weight(item)
        if self.weight > self._weight_max:
            self._drop_oldest()

    def take(self) -> Item:
        item = self.popleft()
        self.weight -= _plaintext_weight(item)
        return item

    def _drop_oldest(self) -> None:
        """Shrinks the queue to three quarters of its limit.

        Restart markers are kept, and a `LOST` marker shows readers that data is missing.
        """
        self.has_dropped = True
        markers: dict[Item, None] = {}  # used as an ordered set
        step = ""
        while self.weight > self._weight_max * 3 // 4:
            step, data = self.take()
            if data is None:
                markers[step, None] = None
        markers[step, LOST] = None
        self.extendleft(reversed(markers))
        self.weight += PIECE_WEIGHT * len(markers)

    def has_passed(self, count: int) -> bool:
        """Returns whether the first `count` items ever added have been removed."""
        return self.count_added - len(self) >= count


class Backlog:
    """The unstored data of one running task. Times are seconds of any monotonic clock."""

    def __init__(self, task_id: bytes, token: int) -> None:
        self.task_id = task_id
        self.token = token
        self.pieces = _ItemQueue(PIECES_WEIGHT_MAX)
        self.lines = _ItemQueue(LINES_WEIGHT_MAX)
        # The write that has been taken, but not yet answered.
        self.write: ValueWrite | None = None
        # Whether the cluster refuses all further writes.
        self.is_refused = False
        # The latest unsent progress, as (completed, total).
        self._progress: tuple[float, float | None] | None = None
        self._values: dict[str, NewValue] = {}
        # The sequence number of the latest write.
        self._sequence = 0
        self._next_write_at = 0.0
        # Whether some data did not fit in the latest write.
        self._was_full = False
        # The `when_stored` callbacks whose data is still queued, as (pieces, lines, callback). The
        # two numbers are the queues' `count_added` at the time of the call.
        self._waiters: deque[tuple[int, int, Done]] = deque()
        # The callbacks that are waiting only for the answer to `write`.
        self._after_write: list[Done] = []
        # The latest callback in `_waiters` that was registered with `is_urgent`.
        self._urgent: Done | None = None

    @property
    def has_waiting(self) -> bool:
        """Whether any data is waiting to be sent."""
        return bool(self.pieces or self.lines or self._progress or self._values)

    @property
    def weight(self) -> int:
        """The total weight of the data that is waiting to be sent."""
        value_size = sum(len(value.data) for value in self._values.values())
        return self.pieces.weight + self.lines.weight + value_size

    @property
    def due_at(self) -> float:
        """The earliest time for the next write.

        A write is due immediately (time 0) if an urgent callback is waiting. But if the previous
        write was full, `INTERVAL_SECS` still applies, so that readers of the output can keep up.
        """
        if self._urgent and not self._was_full:
            return 0.0
        return self._next_write_at

    def add(self, kind: int, step: str, value: Any, now: float) -> None:
        """Buffers an item. `kind` determines the type of `value` (`taskq/functions/output.py`)."""
        if self.is_refused:
            return
        if not self.has_waiting:
            self._next_write_at = max(self._next_write_at, now)
        if kind == PROGRESS:
            self._progress = value
        elif kind == VALUE:
            # For a named value, `step` holds the value's name.
            self._values[step] = NewValue(step, *value)
        elif kind == LINE:
            self.lines.add((step, value))
        else:
            self.pieces.add((step, value))

    def when_stored(self, done: Done, *, is_urgent: bool) -> None:
        """Calls `done` once all data added so far has been stored or dropped.

        `is_urgent` means that the task cannot continue or finish until then.
        """
        if self.has_waiting:
            self._waiters.append((self.pieces.count_added, self.lines.count_added, done))
            if is_urgent:
                self._urgent = done
        elif self.write is not None:
            self._after_write.append(done)
        else:
            done()

    def take(self, now: float) -> ValueWrite:
        """Removes as much data as fits in one write, and returns that write."""
        # The write itself has a fixed overhead of `PART_WEIGHT`.
        capacity = WRITE_WEIGHT_MAX - PART_WEIGHT
        values, capacity = self._take_values(capacity)
        lines, capacity = self._take_lines(capacity)
        parts = self._take_parts(capacity)
        completed, total = self._progress or (None, None)
        self._progress = None
        self._sequence += 1
        self.write = ValueWrite(
            self.task_id, self.token, self._sequence, parts, lines, completed, total, values
        )
        # If this write is only slightly late, count the next interval from the time when the write
        # was due. Small delays then do not add up.
        earliest_on_time = now - INTERVAL_SECS / 2
        is_on_time = earliest_on_time < self._next_write_at <= now
        interval_start = self._next_write_at if is_on_time else now
        self._next_write_at = interval_start + INTERVAL_SECS
        if not self._urgent:
            # Wait longer after a large value, so that values get no more bandwidth than output.
            extra_intervals = large_value_size(self.write) // WRITE_WEIGHT_MAX
            self._next_write_at += INTERVAL_SECS * extra_intervals
        self._was_full = self.has_waiting
        self._advance_waiters()
        return self.write

    def _take_values(self, capacity: int) -> tuple[list[NewValue], int]:
        """Removes the values that fit, and returns them with the remaining capacity."""
        # Leave half of the capacity for any waiting pieces and lines.
        reserved = capacity // 2 if self.pieces or self.lines else 0
        values = []
        has_large_value = False
        for name, value in list(self._values.items()):
            # Each write may contain one large value whose size is not counted.
            is_exempt = len(value.data) > PIECE_SIZE_MAX and not has_large_value
            weight = PART_WEIGHT if is_exempt else PART_WEIGHT + len(value.data)
            if weight <= capacity - reserved:
                values.append(self._values.pop(name))
                capacity -= weight
                has_large_value = has_large_value or is_exempt
        return values, capacity

    def _take_lines(self, capacity: int) -> tuple[list[bytes], int]:
        """Removes the log lines that fit, and returns them with the remaining capacity."""
        line_capacity = capacity // 2 if self.pieces else capacity
        lines = []
        used = 0
        while self.lines:
            weight = _weight(self.lines[0])
            if used + weight > line_capacity:
                break
            _, line = self.lines.take()
            lines.append(line or LOST)  # an item without data marks a gap in the log
            used += weight
        return lines, capacity - used

    def _take_parts(self, capacity: int) -> list[Part]:
        """Removes the pieces that fit, and groups consecutive pieces of a step into one part."""
        parts: list[Part] = []
        while self.pieces:
            item = self.pieces[0]
            step, data = item
            starts_part = data is None or not parts or parts[-1].step != step
            capacity -= _weight(item)
            if starts_part:
                capacity -= PART_WEIGHT
            if capacity < 0:
                break
            self.pieces.take()
            if starts_part:
                parts.append(Part(step, [], again=data is None))
            if data is not None:
                parts[-1].pieces.append(data)
        return parts

    def _advance_waiters(self) -> None:
        """Moves each callback to `_after_write` once all its data has been taken."""
        # Callbacks do not track individual values, so every callback waits for all queued values.
        while self._waiters and not self._values:
            piece_count, line_count, done = self._waiters[0]
            if not (self.pieces.has_passed(piece_count) and self.lines.has_passed(line_count)):
                break
            self._waiters.popleft()
            self._after_write.append(done)
            if done is self._urgent:
                self._urgent = None

    def answered(self, *, is_refused: bool) -> None:
        """Handles the answer to `write`. A refusal discards all remaining and future data."""
        self.write = None
        if is_refused:
            self.is_refused = True
            self._progress = None
            self._values = {}
            self.pieces = _ItemQueue(weight_max=0)
            self.lines = _ItemQueue(weight_max=0)
            self._after_write += [done for _, _, done in self._waiters]
            self._waiters.clear()
        callbacks = self._after_write
        self._after_write = []
        for done in callbacks:
            done()
