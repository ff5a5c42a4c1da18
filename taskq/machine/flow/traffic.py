"""Keeps lines, lanes and limits true while tasks come, start and end; and says whose turn it is.

Inside a priority the lane that has worked least goes next. A run is charged while it lasts, so a
lane with long tasks cannot take all workers before the first of them ends.
"""

from __future__ import annotations

from typing import Any

from taskq.machine.flow.line import Band, Kind, Line, LineName, first_line
from taskq.machine.flow.memory import Flow
from taskq.machine.flow.reservations import note_overtakes, start_anew
from taskq.machine.flow.rivals import by_weight, note_start
from taskq.machine.flow.shares import START_UNITS, Share
from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.store.task import BEGUN, READY, Task
from taskq.terms import NO_TERMS

# Kinds of a ranking that `startable_count` looks at.
_KINDS_SEEN = 16


def line_name(task: Task, is_held: bool = False) -> Any:
    """The line in which a task waits, as a plain tuple. That finds a `LineName` in a dictionary,
    and is made in a fraction of the time."""
    terms = task.terms or NO_TERMS
    lane, concurrency, rate = terms.lane, terms.lane_concurrency, terms.lane_rate
    return task.queue, task.priority, lane, concurrency, task.name, terms.limits, rate, is_held


def join_line(state: State, task: Task, is_held: bool = False) -> None:
    """The task belongs to a line from now on, in place of any other. The caller saves it."""
    flow = state.memory(Flow)
    name = line_name(task, is_held)
    line = flow.named.get(name)
    if line is None:
        line = flow.add_line(LineName(*name), state.token, state.elapsed, keeps_sums=state.runs(3))
    line.tasks += 1
    if task.line:
        quit_line(state, task)
    task.line = line.number
    flow.records.changed[line.key] = line.encode


def quit_line(state: State, task: Task) -> None:
    """A task of a line has ended."""
    line = state.memory(Flow).lines[task.line]
    task.line = 0
    line.tasks -= 1
    if line.tasks:
        state.memory(Flow).records.changed[line.key] = line.encode
    else:
        state.memory(Flow).remove_line(line, state.elapsed, keeps_sums=state.runs(3))


def is_blocked(state: State, task: Task) -> bool:
    """Whether a task is blocked by its name."""
    return (task.name, "") in state.memory(Flow).blocks


def must_step_aside(state: State, task: Task) -> bool:
    """See `Lines.wants`."""
    return is_blocked(state, task) or is_held(state, task)


def is_held(state: State, task: Task) -> bool:
    """Whether a task is a new workflow that has to wait for room under `steps_max_bytes`."""
    flow = state.memory(Flow)
    if not flow.holds(task.queue, task.name) or task.id in flow.waits.for_task:
        return False
    return state.steps.can_wait(state, task)


def is_kept_back(state: State, task: Task) -> bool:
    """Whether a pause, a block, its lane or a limit keeps a ready task from starting now."""
    if state.queues.of(task).paused:
        return True
    line = state.memory(Flow).lines[task.line] if task.line else None
    if line is None:
        return False
    kind = line.kind
    has_room = line.lane_room() > 0 and all(kind.room_of(one) > 0 for one in kind.limits)
    return line.is_blocked or is_blocked(state, task) or not has_room


def let_go(state: State, task: Task) -> None:
    """Work that has begun needs a task, so that is no longer held. Saves it."""
    if task.line and state.memory(Flow).lines[task.line].name.is_held and task.state == READY:
        step_out(state, task).rerank()
        _line_up(state, task, False)
        state.tasks.save(task)
        state.readied.add(task.queue)


def line_up(state: State, task: Task) -> None:
    """A ready task takes its place in its line."""
    _line_up(state, task, is_held(state, task))


def _line_up(state: State, task: Task, held: bool) -> None:
    flow = state.memory(Flow)
    if not task.line or flow.lines[task.line].name.is_held != held:
        join_line(state, task, held)
    line = flow.lines[task.line]
    if task.steps & BEGUN and state.runs(4):
        line.woken += 1
    state.tasks.add_place(task, line.prefix, line.ready)
    line.push(task.place, task.id, flow.front_max)
    if held:
        flow.count_held(line, 1, task.size)
    line.rerank()
    flow.records.changed[line.key] = line.encode


def step_out(state: State, task: Task) -> Line:
    """A task of a line is no longer ready. The caller reranks the line."""
    flow = state.memory(Flow)
    line = flow.lines[task.line]
    if line.woken and task.steps & BEGUN:
        line.woken -= 1
    state.tasks.delete_place(task, line.prefix)
    line.remove(state.view, task.place, flow.front_max)
    if line.name.is_held:
        flow.count_held(line, -1, task.size)
    flow.records.changed[line.key] = line.encode
    if not line.ready:
        start_anew(flow, line)
        if line.share.rival_at:
            line.band.drop_rival(line.name.lane)
            flow.records.changed[line.share.key] = line.share.encode
    return line


def count_run(state: State, task: Task, step: int) -> None:
    """A run starts (`step` 1) or ends (-1). The task has the token of that run."""
    flow, now = state.memory(Flow), state.elapsed
    changed = flow.records.changed
    if not task.line:
        bands = flow.bands.get(task.queue)
        band = None if bands is None else bands.get(task.priority)
        if band is not None and task.token > band.clock.since_token:
            _charge(state, band, band.shares[""], 1, step)
        return
    line = flow.lines[task.line]
    if step > 0 and state.runs(3):
        start_anew(flow, line)
        note_overtakes(state, line, task)
        if line.share.rival_at or (line.has_lane and line.kind.limits):
            line.share.charge(line.band.clock.time(now), line.lane.weight)
            note_start(state, line)
    _charge(state, line.band, line.share, line.lane.weight, step)
    line.running += step
    line.lane.running += step
    changed[line.key] = line.encode
    rate = line.rate
    if step > 0 and rate is not None:
        rate.count_start(now)
        changed[rate.key] = rate.encode
        flow.review(rate)  # reranks the lane
    else:
        line.lane.rerank()
    for limit in line.kind.limits:
        limit.running += step
        if step > 0 and limit.rate:
            limit.count_start(now)
            changed[limit.key] = limit.encode
        flow.review(limit)
    state.readied.add(task.queue)  # claims that wait should look again


def _charge(state: State, band: Band, share: Share, weight: int, step: int) -> None:
    changed = state.memory(Flow).records.changed
    time = band.clock.time(state.elapsed)
    share.charge(time, weight)
    if step > 0:
        claim = state.leases.by_token[state.token].claim
        if claim.worker.registered and state.runs(4):
            leased = claim.worker.leased + len(claim.leases)
            band.clock.slow_down(state.elapsed, leased // claim.worker.concurrency)
        band.clock.start(share)
        share.charge(time, weight, START_UNITS)
        changed[band.clock.key] = band.clock.encode
    elif step < 0 and state.runs(3):
        band.clock.end(share)
        changed[band.clock.key] = band.clock.encode
    share.running += step
    changed[share.key] = share.encode


def next_line(state: State, bands: dict[int, Band], plain: Task | None) -> Line | None:
    """The line whose first task is next in a queue. None: `plain` is next, the first ready task
    outside of lines; or, without that, no task may start."""
    best, best_place = None, b""
    if plain is not None and plain.priority not in bands:
        best_place = plain.place
    for priority, band in bands.items():
        own = plain.place if plain is not None and plain.priority == priority else b""
        line = _next_in(state, band, own)
        place = own if line is None else line.front[0]
        if place and (not best_place or place < best_place):
            best, best_place = line, place
    if best is not None and best.share.rival_at and best.share.rival_at == best.name.limits:
        return by_weight(state, best)
    return best


def _next_in(state: State, band: Band, plain_place: bytes) -> Line | None:
    """Tasks without a lane keep their order, and take turns with the lanes as one more lane."""
    bare = first_line(band.without_lane)
    if bare is not None and plain_place and plain_place < bare.front[0]:
        bare = None
    bare_place = plain_place if bare is None else bare.front[0]
    line, time = first_line(band.with_lane), band.clock.time(state.elapsed)
    while line is not None and line.share.running and line.share.charged < time:
        _charge(state, band, line.share, line.lane.weight, 0)
        line.lane.rerank()
        line = first_line(band.with_lane)
    if line is None or not bare_place:
        return line or bare
    rest = band.shares[""]
    _charge(state, band, rest, 1, 0)
    return line if line.share.worked <= rest.worked else bare


def startable_count(state: State, queue: Queue) -> int:
    """About how many of the ready tasks of a queue claims could take; 0 only if none. For waking
    claims, never for an entry: it may differ between nodes."""
    ready = queue.ready
    for band in state.memory(Flow).bands.get(queue.name, {}).values():
        ready -= band.ready
        kinds: list[Kind] = band.with_lane.some(_KINDS_SEEN) + band.without_lane.some(_KINDS_SEEN)
        for kind in kinds:
            ready += min([kind.free, *[kind.room_of(limit) for limit in kind.limits]])
    return ready


def lined_up(state: State, queue: str, count_max: int) -> list[bytes]:
    """Ids of at most so many ready tasks in the lines of a queue, alike on every node."""
    ids: list[bytes] = []
    for line in state.memory(Flow).lines_of.get(queue, {}).values():
        if len(ids) >= count_max:
            break
        if not line.ready:
            continue
        start = line.prefix + keys.before(line.front[0][: keys.PLACE_SIZE])
        found = state.view.scan(line.prefix, start, min(line.ready, count_max - len(ids)))
        ids += [task_id for _, task_id in found]
    return ids
