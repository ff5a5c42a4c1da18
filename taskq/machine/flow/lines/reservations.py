"""A task that needs several limits, or more of its lane than others do, is not overtaken for ever.

    waits --overtaken in two places--> asks --a claim of its queue--> reserved --starts--> done
      ^                                                                  |
      +------------------------------ its time is over -----------------+

Example: the limits `db` and `api` each allow one run. A report needs both, and other tasks need
only one. Whenever `db` is free, `api` is taken, so a later task gets `db`; and the other way round.
The report would never start. But after it was overtaken once in each limit, it gets a reservation.
Now no other task starts in either limit, and the report starts when both runs have ended.

A line is overtaken if a task that is not before it takes room in one of its limits or in its lane,
while it waits for room elsewhere. A reservation keeps room for one run free in all of them
(`Flow.withhold`). Each limit and lane has at most one; the line that is first in order gets it.

A line with one limit asks, too, if it keeps missing room that it cannot win by its rank: because
the others are of another queue, or because its lane is ahead through work outside of that limit.

A line also asks if a later task with the same `lane_rate` took the last start of that rate while
the line had no room elsewhere. It asks when the rate opens again: while its rate is used up, a line
is neither marked nor given a reservation, so it keeps no room from other lanes.

Only a claim makes a reservation, and only for a line whose turn it is. So a queue without workers
holds nothing up. One that is not used in time ends, and the next lasts twice as long: the overtakes
grow with the logarithm of the longest run. All this came with feature level 3.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import Final, TypeVar
from zlib import crc32

from taskq.limits import LIMITS_PER_TASK_MAX
from taskq.machine.flow.lines.gates import OUT
from taskq.machine.flow.lines.line import Line, first_line, ready_since
from taskq.machine.flow.lines.memory import NUMBER_BITS, Flow, asks
from taskq.machine.flow.lines.rates import PLENTY, LaneRate, RunLimit
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER
from taskq.machine.store.task import Task

Item = TypeVar("Item")

# How long a first reservation lasts, and how often that time doubles: up to 34 hours.
FIRST_MS: Final = 30_000
_DOUBLINGS_MAX: Final = 12
# Of the lines that wait for a limit, a start looks at so many. Which ones changes with each start.
_SEEN_COUNT: Final = 4
# So many times a line misses the last room of a limit before it asks.
MISSED_COUNT: Final = 4
# Lines that get or are refused a reservation before a claim takes its next task.
_ASKING_COUNT: Final = 8
# In `Line.overtaken`. The bits below stand for its limits.
_IN_LANE: Final = 1 << LIMITS_PER_TASK_MAX
_EVERYWHERE: Final = _IN_LANE | _IN_LANE << 1
_IN_RATE: Final = _IN_LANE << 2


def note_overtakes(state: State, line: Line, task: Task) -> None:
    """A task of `line` is about to start. Marks the lines that it overtakes."""
    if len(line.lane.lines) > 1:
        _note_in_lane(state, line, task)
    for limit in line.kind.limits:
        for number in sample(limit.contenders, _SEEN_COUNT, task.token):
            other = state.memory(Flow).lines[number]
            if _is_before(other, line, task) and _waits_elsewhere(other, line):
                _mark(state, other, 1 << other.kind.limits.index(limit))
        if limit.room() == 1:
            for number in sample(limit.waiting, _SEEN_COUNT, task.token):
                _note_missed(state, state.memory(Flow).lines[number], line, limit)
    rate = line.rate
    if rate is not None and rate.line_count > 1 and rate.room() == 1:
        _note_in_rate(state, line, task)


def _note_in_rate(state: State, line: Line, task: Task) -> None:
    """A task of `line` takes the last start of its `lane_rate`."""
    for other in line.lane.lines:
        is_rival = other.rate is line.rate and other.ready > 0 and not other.reserved_until
        if is_rival and _is_before(other, line, task) and not (other.free and _is_open(other)):
            _unmark(state.memory(Flow), other)
            other.overtaken = _IN_RATE


def ask_in_rate(state: State, rate: LaneRate) -> None:
    """The rate of a lane has opened. Lines that were overtaken in it ask for a reservation."""
    for line in state.memory(Flow).lane_of(rate).lines:
        if line.rate is rate and line.overtaken & _IN_RATE:
            _mark(state, line, _EVERYWHERE)


def _note_missed(state: State, other: Line, line: Line, limit: RunLimit) -> None:
    """A task of `line` takes the last room of a limit that `other` waits for."""
    if other is line or not other.free or other.running or _is_blocked(other):
        return
    if other.name.priority < line.name.priority or other.reserved_until or asks(other):
        return
    if other.name.queue == line.name.queue and not _works_elsewhere(state, other, line, limit):
        return
    other.missed += 1
    state.memory(Flow).records.changed[other.key] = other.encode
    if other.missed >= MISSED_COUNT:
        _mark(state, other, _EVERYWHERE)


def _works_elsewhere(state: State, other: Line, line: Line, limit: RunLimit) -> bool:
    """Whether the lane of `other` is ahead of that of `line`, with work outside of a limit."""
    if other.band is not line.band or other.share.worked <= line.share.worked:
        return False
    if not other.has_lane:
        ready: int = state.queues.by_name[other.name.queue].ready
        return other.share.running > 0 or ready > other.band.ready
    inside = [one for one in other.lane.lines if limit in one.kind.limits]
    return len(inside) < len(other.lane.lines) and not any(one.running for one in inside)


def _note_in_lane(state: State, line: Line, task: Task) -> None:
    lane = line.lane
    # A task that waits for a run with its own `lane_concurrency` is not delayed by others yet.
    narrowest = min(
        [PLENTY, *[one.concurrency for one in lane.lines if one.slots * one.concurrency]]
    )
    for other in lane.lines:
        if other.concurrency > lane.kept and other.ready and _is_before(other, line, task):
            if other.concurrency <= lane.running and other.concurrency < narrowest:
                _mark(state, other, _EVERYWHERE)
            elif _waits_elsewhere(other, line):
                _mark(state, other, _IN_LANE)


def sample(items: list[Item], count: int, token: int) -> list[Item]:
    """At most `count` of the items. The token of a run selects them, alike on every node."""
    if len(items) <= count:
        return items
    first: int = crc32(keys.u64(token))
    return [items[(first + step) % len(items)] for step in range(count)]


def _is_before(other: Line, line: Line, task: Task) -> bool:
    """Whether the first task of `other` has at least the right of `task`, which is of `line`."""
    if other is line or _is_blocked(other) or other.is_throttled or other.keeps_slots:
        return False
    if other.lane is line.lane and other.is_ordered and line.is_ordered:
        return False
    if other.band is not line.band:
        return other.name.priority >= line.name.priority
    if other.share is not line.share:
        return other.share.worked <= max(line.share.worked, line.band.clock.served)
    return other.front[0] < task.place


def _is_blocked(line: Line) -> bool:
    return line.is_blocked or line.is_out_of_turn or not line.kind.barrier.is_open


def _waits_elsewhere(other: Line, line: Line) -> bool:
    """Whether `other` lacks room in a lane or limit that `line` does not need. The end of one
    of its own runs gives it room everywhere."""
    if other.lane is not line.lane and not (other.running or other.lane_room()):
        return True
    limits = line.kind.limits
    return any(not one.for_all.is_open and one not in limits for one in other.kind.limits)


def _mark(state: State, line: Line, bits: int) -> None:
    if line.reserved_until or asks(line) or line.overtaken & bits == bits:
        return
    flow = state.memory(Flow)
    line.overtaken |= bits
    flow.records.changed[line.key] = line.encode
    if asks(line):
        insort(flow.asking.setdefault(line.name.queue, []), line.number)
        state.readied.add(line.name.queue)


def reserve_for(state: State, queue: str, plain: Task | None) -> None:
    """A worker claims from a queue in which lines ask for a reservation. `plain`: the first ready
    task outside of lines."""
    flow = state.memory(Flow)
    for number in flow.asking[queue][:_ASKING_COUNT]:
        line = flow.lines[number]
        is_futile = _is_blocked(line) or line.is_throttled or _waits_for_keepers(line)
        _unmark(flow, line)
        rivals = _rivals(flow, line)
        if is_futile or _is_behind(flow, line, plain):
            continue
        if all(_order(line) < _order(rival) for rival in rivals):
            for rival in rivals:
                flow.end_reservation(rival)
            opens = max([state.elapsed, *[limit.due() for limit in line.kind.limits]])
            flow.set_reservation(line, opens + (FIRST_MS << min(line.lapses, _DOUBLINGS_MAX)))


def _waits_for_keepers(line: Line) -> bool:
    """Whether kept slots fill its lane or some limits, and it was overtaken in none of these. The
    keepers may sleep for weeks, or wait for children that need what it would reserve."""
    filled = _IN_LANE if 0 < line.concurrency <= line.lane.kept else 0
    for at, limit in enumerate(line.kind.limits):
        if 0 < limit.concurrency <= limit.kept:
            filled |= 1 << at
    return filled > 0 and not line.overtaken & filled and line.missed < MISSED_COUNT


def _is_behind(flow: Flow, line: Line, plain: Task | None) -> bool:
    """Whether a task that could start is before the line's first: by priority, or in its lane."""
    first, band = line.front[0], line.band
    takes_turns = line.has_lane and plain is not None and plain.priority == band.priority
    if plain is not None and plain.place < first and not takes_turns:
        return True
    before = [one for one in line.lane.lines if one.band is band and one.free and _is_open(one)]
    for other in flow.bands[band.queue].values():
        roots = [other.with_lane, other.without_lane]
        if other is band:
            roots = [] if line.has_lane else [band.without_lane]
        before += filter(None, map(first_line, roots))
    return any(one.front[0] < first for one in before)


def _is_open(line: Line) -> bool:
    kind = line.kind
    return kind.barrier.is_open and all(kind.room_of(limit) > 0 for limit in kind.limits)


def _rivals(flow: Flow, line: Line) -> list[Line]:
    """Lines that have reserved a limit, the rate or the lane of `line`."""
    numbers = {rate.reserved_by for rate in line.rates() if rate.reserved_by}
    in_lane = line.lane.reserved_by
    if line.concurrency and in_lane is not None:
        numbers.add(in_lane.number)
    return [flow.lines[number] for number in sorted(numbers)]


def _order(line: Line) -> tuple[int, int]:
    """Higher priority first, then the line whose first task became ready first."""
    return -line.name.priority, ready_since(line)


def _unmark(flow: Flow, line: Line) -> None:
    if asks(line):
        numbers = flow.asking[line.name.queue]
        del numbers[bisect_left(numbers, line.number)]
        if not numbers:
            del flow.asking[line.name.queue]
    line.overtaken = line.missed = 0
    flow.records.changed[line.key] = line.encode


def start_anew(flow: Flow, line: Line) -> None:
    """A task of the line has started, or none is ready any more."""
    if line.is_marked:
        flow.end_reservation(line)
        _unmark(flow, line)
        line.lapses = 0


def reservations_due(flow: Flow) -> int:
    """Cluster time at which a reservation ends next."""
    rank = flow.reservations.first()
    return NEVER if rank == OUT else rank >> NUMBER_BITS


def end_overdue(state: State, count_max: int) -> int:
    """Ends reservations whose time is over; returns how many."""
    flow, count = state.memory(Flow), 0
    while count < count_max and reservations_due(flow) <= state.elapsed:
        line = flow.reservations.at[flow.reservations.first()]
        line.lapses += 1
        flow.end_reservation(line)
        count += 1
    return count
