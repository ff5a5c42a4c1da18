"""What one run has told and the cluster has not stored yet; without a clock or I/O.

    add --> waiting --take--> `write`, repeated until it is answered --> answered

Pieces and lines wait apart, so that a flood of either cannot hold up or push out the other.
"""

from __future__ import annotations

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

# The least time between two writes of a run.
INTERVAL_SECS = 0.05
# Beyond these weights the oldest pieces or lines are dropped, as the cluster would drop them next.
# Only a writer that cannot wait gets that far: a coroutine, or a logger.
PIECES_WEIGHT_MAX = 16 * MIB
LINES_WEIGHT_MAX = 4 * LOG_SIZE_MAX

Done = Callable[[], None]
# A step with its piece or line; None says that the step begins again.
Item = tuple[str, bytes | None]


def _weight(item: Item) -> int:
    return PIECE_WEIGHT + len(item[1] or b"")


def _clear_weight(item: Item) -> int:
    return _weight(item) - sealed.overhead_of(item[1])


class _Waiting(deque[Item]):
    """Items in order. `count_added` less their number is how many have left. As in the cluster's
    rings, `weight` leaves out what encryption adds."""

    def __init__(self, weight_max: int) -> None:
        self.weight = 0
        self.count_added = 0
        self.has_dropped = False
        self._weight_max = weight_max

    def add(self, item: Item) -> None:
        self.append(item)
        self.count_added += 1
        self.weight += _clear_weight(item)
        if self.weight > self._weight_max:
            self._drop_oldest()

    def take(self) -> Item:
        item = self.popleft()
        self.weight -= _clear_weight(item)
        return item

    def _drop_oldest(self) -> None:
        self.has_dropped = True
        notices: dict[Item, None] = {}
        step = ""
        while self.weight > self._weight_max * 3 // 4:
            step, data = self.take()
            if data is None:
                notices[step, None] = None
        notices[step, LOST] = None
        self.extendleft(reversed(notices))
        self.weight += PIECE_WEIGHT * len(notices)

    def has_passed(self, count: int) -> bool:
        """Whether the first `count` items have left."""
        return self.count_added - len(self) >= count


class Backlog:
    """The pieces, log lines, progress and values of one run, from `add` until the cluster has
    stored them. Times are seconds of any monotonic clock."""

    def __init__(self, task_id: bytes, token: int) -> None:
        self.task_id = task_id
        self.token = token
        self.pieces = _Waiting(PIECES_WEIGHT_MAX)
        self.lines = _Waiting(LINES_WEIGHT_MAX)
        # The write that is under way.
        self.write: ValueWrite | None = None
        # Whether the cluster takes nothing more of this run.
        self.is_refused = False
        self._progress: tuple[Any, Any] | None = None
        self._values: dict[str, NewValue] = {}
        self._sequence = 0
        self._next_at = 0.0
        # Whether the last write left something behind.
        self._was_full = False
        # Callbacks that wait for a count of pieces and lines, and those that wait for `write`.
        self._marks: deque[tuple[int, int, Done]] = deque()
        self._after_write: list[Done] = []
        # The last of those marks that holds up the run itself.
        self._urgent: Done | None = None

    @property
    def has_waiting(self) -> bool:
        """Whether there is something to take."""
        return bool(self.pieces or self.lines or self._progress or self._values)

    @property
    def weight(self) -> int:
        """Of all that waits."""
        value_size = sum(len(value.data) for value in self._values.values())
        return self.pieces.weight + self.lines.weight + value_size

    @property
    def due_at(self) -> float:
        """When the next write may leave. The end of a step or run does not wait for the interval,
        but a long backlog keeps to it, so that readers can follow."""
        return 0.0 if self._urgent and not self._was_full else self._next_at

    def add(self, kind: int, step: str, value: Any, now: float) -> None:
        """See `Outlet.put`."""
        if self.is_refused:
            return
        if not self.has_waiting:
            self._next_at = max(self._next_at, now)
        if kind == PROGRESS:
            self._progress = value
        elif kind == VALUE:
            self._values[step] = NewValue(step, *value)
        else:
            (self.lines if kind == LINE else self.pieces).add((step, value))

    def when_stored(self, done: Done, *, is_urgent: bool) -> None:
        """Calls `done` once all that was added so far is stored or given up."""
        if self.has_waiting:
            self._marks.append((self.pieces.count_added, self.lines.count_added, done))
            self._urgent = done if is_urgent else self._urgent
        elif self.write is not None:
            self._after_write.append(done)
        else:
            done()

    def take(self, now: float) -> ValueWrite:
        """Makes the next write."""
        room = WRITE_WEIGHT_MAX - PART_WEIGHT
        spare = room // 2 if self.pieces or self.lines else 0
        values = []
        has_large_value = False
        for name, value in list(self._values.items()):
            is_exempt = len(value.data) > PIECE_SIZE_MAX and not has_large_value
            weight = PART_WEIGHT if is_exempt else PART_WEIGHT + len(value.data)
            if weight <= room - spare:
                values.append(self._values.pop(name))
                room -= weight
                has_large_value = has_large_value or is_exempt
        lines, left = [], room // 2 if self.pieces else room
        while self.lines and (weight := _weight(self.lines[0])) <= left:
            lines.append(self.lines.take()[1] or LOST)
            left, room = left - weight, room - weight
        self._sequence += 1
        (done, of), self._progress = self._progress or (None, None), None
        parts = self._take_parts(room)
        self.write = ValueWrite(
            self.task_id, self.token, self._sequence, parts, lines, done, of, values
        )
        # Counted from when it was due: a delay must not hold up all later writes of a steady run.
        is_on_time = now - INTERVAL_SECS / 2 < self._next_at <= now
        self._next_at = (self._next_at if is_on_time else now) + INTERVAL_SECS
        if not self._urgent:  # a value that is set in a loop gets no more bandwidth than output
            self._next_at += INTERVAL_SECS * (large_value_size(self.write) // WRITE_WEIGHT_MAX)
        self._was_full = self.has_waiting
        self._pass_marks()
        return self.write

    def _take_parts(self, room: int) -> list[Part]:
        parts: list[Part] = []
        while self.pieces:
            step, data = item = self.pieces[0]
            is_new = data is None or not parts or parts[-1].step != step
            room -= _weight(item) + is_new * PART_WEIGHT
            if room < 0:
                break
            self.pieces.take()
            if is_new:
                parts.append(Part(step, [], again=data is None))
            if data is not None:
                parts[-1].pieces.append(data)
        return parts

    def _pass_marks(self) -> None:
        while self._marks and not self._values:
            piece_count, line_count, done = self._marks[0]
            if not (self.pieces.has_passed(piece_count) and self.lines.has_passed(line_count)):
                break
            self._marks.popleft()
            self._after_write.append(done)
            self._urgent = None if done is self._urgent else self._urgent

    def answered(self, *, is_refused: bool) -> None:
        """The cluster has stored `write`, or will never store it or anything later."""
        self.write = None
        if is_refused:
            self.is_refused, self._progress, self._values = True, None, {}
            self.pieces, self.lines = _Waiting(0), _Waiting(0)
            self._after_write += [done for _, _, done in self._marks]
            self._marks.clear()
        waiting, self._after_write = self._after_write, []
        for done in waiting:
            done()
