"""Prevents starvation of tasks that need free capacity in several places at once.

Example: the limits `db` and `api` each allow one running task. A report needs both limits, and
other tasks need only one. Whenever one limit is free, the other is taken, so the report would never
start. After it has been overtaken in both limits, it gets a *reservation*. No other task may then
start in either limit, and the report starts when both running tasks have ended.

Reservations belong to lines. A line asks for a reservation in these cases:

- It was overtaken in two places. A line is overtaken when a later task takes capacity in its lane
  or in one of its limits, while the line waits for capacity elsewhere.
- Its `lane_concurrency` is lower than that of later tasks, which keep the lane too busy for it.
- Other lines keep taking the last free capacity of a limit. Lanes normally take turns, which
  prevents this, with two exceptions. Lines of different queues do not take turns. And a lane may
  spend all its turns on tasks that do not need the limit.
- A later task took the last start of its `lane_rate` while the line had no capacity elsewhere. The
  line asks only when the rate reopens, so that it does not hold up other lanes meanwhile.

The next claim on the line's queue grants the reservation, if it is the line's turn. A queue without
workers therefore reserves nothing. The reservation keeps capacity for one task free in the line's
lane and limits (`Flow.withhold`). Each lane and limit can have only one reservation.

An unused reservation expires, and the line's next reservation lasts twice as long. The number of
tries therefore grows only logarithmically with the duration of the longest task.

Reservations exist from feature level 3 on.
"""

from bisect import bisect_left, insort
from typing import Final
from zlib import crc32

from taskq.limits import LIMITS_PER_TASK_MAX
from taskq.machine.flow.lines.gates import OUT
from taskq.machine.flow.lines.line import Line, first_line, ready_since
from taskq.machine.flow.lines.memory import NUMBER_BITS, Flow, wants_reservation
from taskq.machine.flow.lines.rates import PLENTY, LaneRate, RunLimit
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER
from taskq.machine.store.task import Task

# The duration of a line's first reservation.
FIRST_MS: Final = 30_000
# How often that duration may double. The longest reservation lasts 34 hours.
_DOUBLINGS_MAX: Final = 12
# Each start examines a sample of this many of the lines that wait for a limit.
_SAMPLE_SIZE: Final = 4
# A line asks for a reservation after losing the last capacity of a limit this many times.
MISSED_COUNT: Final = 4
# The number of requests for a reservation that a claim decides before it takes its next task.
_ASKING_COUNT: Final = 8

# The bits of `Line.overtaken`, which record where a line was overtaken. A line with two bits set
# asks for a reservation. Each bit below `_IN_LANE` stands for one of the line's limits.
_IN_LANE: Final = 1 << LIMITS_PER_TASK_MAX  # The line was overtaken in its lane.
_EVERYWHERE: Final = _IN_LANE | (_IN_LANE << 1)  # Two bits, so the line asks at once.
_IN_RATE: Final = _IN_LANE << 2  # The line was overtaken in its `lane_rate`.


def note_overtakes(state: State, line: Line, task: Task) -> None:
    """Marks the lines that `task` overtakes. The task belongs to `line`, and is about to start."""
    if len(line.lane.lines) > 1:
        _note_in_lane(state, line, task)
    for limit in line.kind.limits:
        # `contenders` are the waiting lines that need capacity elsewhere, too.
        for number in sample(limit.contenders, _SAMPLE_SIZE, task.token):
            other = state.memory(Flow).lines[number]
            if _is_before(other, line, task) and _waits_elsewhere(other, line):
                _mark(state, other, 1 << other.kind.limits.index(limit))
        if limit.room() == 1:  # The task takes the limit's last capacity.
            for number in sample(limit.waiting, _SAMPLE_SIZE, task.token):
                _note_missed(state, state.memory(Flow).lines[number], line, limit)
    rate = line.rate
    if rate is not None and rate.line_count > 1 and rate.room() == 1:
        # The task takes the last start of a `lane_rate` that other lines also use.
        _note_in_rate(state, line, task)


def _note_in_rate(state: State, line: Line, task: Task) -> None:
    """Marks the lines that `task` overtakes by taking the last start of its `lane_rate`."""
    for other in line.lane.lines:
        is_rival = other.rate is line.rate and other.ready > 0 and not other.reserved_until
        if not is_rival or not _is_before(other, line, task):
            continue
        could_start = other.free > 0 and _is_open(other)
        if not could_start:
            # Leave only one bit set, so that the line does not ask before the rate reopens.
            _unmark(state.memory(Flow), other)
            other.overtaken = _IN_RATE


def request_rate_reservations(state: State, rate: LaneRate) -> None:
    """Requests reservations for the lines that were overtaken in a lane rate that has reopened."""
    for line in state.memory(Flow).lane_of(rate).lines:
        if line.rate is rate and line.overtaken & _IN_RATE:
            _mark(state, line, _EVERYWHERE)


def _note_missed(state: State, other: Line, line: Line, limit: RunLimit) -> None:
    """Records that `other` loses the last capacity of `limit` to `line`, if that is unfair."""
    # A line is not starved if it could not start anyway, or if it has a running task.
    if other is line or not other.free or other.running or _is_blocked(other):
        return
    # Skip a line that has a lower priority, or that has already got or requested a reservation.
    if other.name.priority < line.name.priority or other.reserved_until or wants_reservation(other):
        return
    # Within one queue, fair queueing normally gives the line its turn.
    if other.name.queue == line.name.queue and not _works_elsewhere(state, other, line, limit):
        return
    other.missed += 1
    state.memory(Flow).records.changed[other.key] = other.encode
    if other.missed >= MISSED_COUNT:
        _mark(state, other, _EVERYWHERE)


def _works_elsewhere(state: State, other: Line, line: Line, limit: RunLimit) -> bool:
    """Returns whether the lane of `other` spends its turns on tasks that do not need `limit`.

    This matters only if that lane has worked more than the lane of `line`, and so is served later.
    """
    if other.band is not line.band or other.share.worked <= line.share.worked:
        return False
    if not other.has_lane:
        # All tasks without a lane act as one lane. That lane has other work if one of its tasks is
        # running, or if the queue has more ready tasks than the lines of this band have.
        ready: int = state.queues.by_name[other.name.queue].ready
        return other.share.running > 0 or ready > other.band.ready
    limited = [sibling for sibling in other.lane.lines if limit in sibling.kind.limits]
    has_other_work = len(limited) < len(other.lane.lines)
    return has_other_work and not any(sibling.running for sibling in limited)


def _note_in_lane(state: State, line: Line, task: Task) -> None:
    """Marks the lines that `task` overtakes in its own lane."""
    lane = line.lane
    # Find the lowest `lane_concurrency` among the running tasks. If that is 5, the lane may always
    # have 4 or 5 runs, and a line with a `lane_concurrency` of 2 would wait forever.
    strictest = PLENTY
    for other in lane.lines:
        if other.slots and other.concurrency:
            strictest = min(strictest, other.concurrency)
    for other in lane.lines:
        # `lane.kept` is the capacity that tasks occupy between their runs. If `other` has no higher
        # concurrency than that, it is waiting for those tasks, and not because of `task`.
        if other.concurrency > lane.kept and other.ready and _is_before(other, line, task):
            lane_is_too_busy = other.concurrency <= lane.running
            if lane_is_too_busy and other.concurrency < strictest:
                _mark(state, other, _EVERYWHERE)
            elif _waits_elsewhere(other, line):
                _mark(state, other, _IN_LANE)


def sample[Item](items: list[Item], count: int, token: int) -> list[Item]:
    """Returns up to `count` items. A lease token seeds the choice, so all nodes choose alike."""
    if len(items) <= count:
        return items
    first: int = crc32(keys.u64(token))
    return [items[(first + step) % len(items)] for step in range(count)]


def _is_before(other: Line, line: Line, task: Task) -> bool:
    """Returns whether `other` deserves to start no later than `task`, which belongs to `line`."""
    if other is line or _is_blocked(other) or other.is_throttled or other.keeps_slots:
        return False
    if other.lane is line.lane and other.is_ordered and line.is_ordered:
        return False  # These lines start their tasks strictly in order, so neither overtakes.
    if other.band is not line.band:
        return other.name.priority >= line.name.priority
    if other.share is not line.share:
        # When `task` starts, its lane's working time is raised to at least `clock.served`.
        return other.share.worked <= max(line.share.worked, line.band.clock.served)
    return other.front[0] < task.place  # Compare the two tasks' positions in the queue.


def _is_blocked(line: Line) -> bool:
    """Returns whether a line cannot start a task for a reason other than capacity."""
    return line.is_blocked or line.is_out_of_turn or not line.kind.barrier.is_open


def _waits_elsewhere(other: Line, line: Line) -> bool:
    """Returns whether `other` lacks capacity in a lane or limit that `line` does not need.

    If `other` has a running task, its lane is ignored. The end of that task will free capacity in
    the lane and in all limits of `other` at once.
    """
    if other.lane is not line.lane and not other.running and other.lane_room() == 0:
        return True
    limits = line.kind.limits
    return any(not limit.for_all.is_open and limit not in limits for limit in other.kind.limits)


def _mark(state: State, line: Line, bits: int) -> None:
    """Sets bits in `line.overtaken`, and requests a reservation once two bits are set."""
    already_set = (line.overtaken & bits) == bits
    if line.reserved_until or wants_reservation(line) or already_set:
        return
    flow = state.memory(Flow)
    line.overtaken |= bits
    flow.records.changed[line.key] = line.encode
    if wants_reservation(line):
        insort(flow.asking.setdefault(line.name.queue, []), line.number)
        state.readied.add(line.name.queue)


def reserve_for(state: State, queue: str, plain: Task | None) -> None:
    """Grants or denies the pending requests for reservations in a queue. Called during a claim.

    `plain` is the queue's first ready task that is in no line.
    """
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
            # The duration counts from the time at which all paused or used-up limits reopen.
            opens_at = max([state.elapsed, *[limit.due() for limit in line.kind.limits]])
            duration_ms = FIRST_MS << min(line.lapses, _DOUBLINGS_MAX)
            flow.set_reservation(line, opens_at + duration_ms)


def _waits_for_keepers(line: Line) -> bool:
    """Returns whether a line is waiting for keepers to end, rather than being starved.

    Keepers are tasks with `until_end`, which occupy capacity between their runs. A reservation
    would do harm here: the keepers may sleep for weeks, or wait for children that need the reserved
    capacity.
    """
    # Find the places that keepers fill completely, using the same bits as `line.overtaken`.
    filled_bits = _IN_LANE if 0 < line.concurrency <= line.lane.kept else 0
    for index, limit in enumerate(line.kind.limits):
        if 0 < limit.concurrency <= limit.kept:
            filled_bits |= 1 << index
    # The line is starved after all if later tasks keep taking those places.
    was_overtaken_there = bool(line.overtaken & filled_bits)
    return filled_bits > 0 and not was_overtaken_there and line.missed < MISSED_COUNT


def _is_behind(flow: Flow, line: Line, plain: Task | None) -> bool:
    """Returns whether a task that could start now comes before the line's first task.

    Other lanes of the same priority do not count, because they take turns with the line's lane.
    """
    first = line.front[0]
    band = line.band
    # `plain` is in no lane, so it takes turns with the lanes of its own priority.
    takes_turns = line.has_lane and plain is not None and plain.priority == band.priority
    if plain is not None and plain.place < first and not takes_turns:
        return True
    # Collect the lines that could start now: in the same lane, and at the front of other bands.
    startable = [
        other for other in line.lane.lines if other.band is band and other.free and _is_open(other)
    ]
    for other_band in flow.bands[band.queue].values():
        if other_band is not band:
            roots = [other_band.with_lane, other_band.without_lane]
        elif not line.has_lane:
            roots = [band.without_lane]
        else:
            continue
        for root in roots:
            candidate = first_line(root)
            if candidate is not None:
                startable.append(candidate)
    return any(other.front[0] < first for other in startable)


def _is_open(line: Line) -> bool:
    """Returns whether the line's task name is not blocked, and all its limits have capacity."""
    kind = line.kind
    return kind.barrier.is_open and all(kind.room_of(limit) > 0 for limit in kind.limits)


def _rivals(flow: Flow, line: Line) -> list[Line]:
    """Returns the lines that have reserved a limit, rate or lane that `line` needs."""
    numbers = {rate.reserved_by for rate in line.rates() if rate.reserved_by}
    lane_reserver = line.lane.reserved_by
    if line.concurrency and lane_reserver is not None:
        numbers.add(lane_reserver.number)
    return [flow.lines[number] for number in sorted(numbers)]


def _order(line: Line) -> tuple[int, int]:
    """Returns the sort key for competing reservations: highest priority, then longest wait."""
    return -line.name.priority, ready_since(line)


def _unmark(flow: Flow, line: Line) -> None:
    """Forgets that a line was overtaken, and withdraws its request for a reservation."""
    if wants_reservation(line):
        numbers = flow.asking[line.name.queue]
        del numbers[bisect_left(numbers, line.number)]
        if not numbers:
            del flow.asking[line.name.queue]
    line.overtaken = 0
    line.missed = 0
    flow.records.changed[line.key] = line.encode


def clear_starvation(flow: Flow, line: Line) -> None:
    """Ends the line's reservation, and clears all signs of starvation.

    Called when the line starts a task, is blocked, or has no ready task left.
    """
    if line.is_marked:
        flow.end_reservation(line)
        _unmark(flow, line)
        line.lapses = 0


def reservations_due(flow: Flow) -> int:
    """Returns the cluster time at which the next reservation expires, or `NEVER`."""
    rank = flow.reservations.first()
    return NEVER if rank == OUT else rank >> NUMBER_BITS


def end_overdue(state: State, count_max: int) -> int:
    """Ends up to `count_max` expired reservations, and returns their number."""
    flow = state.memory(Flow)
    count = 0
    while count < count_max and reservations_due(flow) <= state.elapsed:
        line = flow.reservations.at[flow.reservations.first()]
        line.lapses += 1
        flow.end_reservation(line)
        count += 1
    return count
