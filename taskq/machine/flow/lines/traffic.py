"""Keeps lines, lanes and limits true while tasks come, start and end; and says whose turn it is.

    the task is              its line
    submitted or resumed     `join_line`    counts it in `tasks`, and so goes on existing
    ready                    `line_up`      has its place, and may get a rank
    claimed                  `step_out`     loses its place
                             `count_run`    counts the run against its lane and limits
    no longer running        `count_run`    gives that room back
                             `keep_slot`    with `until_end`, is replaced by one that keeps it
    ended or suspended       `quit_line`    is removed if this was its last task

Inside a priority the lane that has worked least goes next (`next_in_turn`). A run is charged while
it lasts, so a lane with long tasks cannot take all workers before the first of them ends. To charge
all lanes at each claim would cost too much. But sums only grow, so it is enough to charge the lane
at the front, and to look again, until the one at the front is up to date.
"""

from __future__ import annotations

from typing import Any, Final

from taskq import levels
from taskq.machine.flow.lines.line import KEEPS, WILL_KEEP, Band, Kind, Line, LineName, first_line
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.reservations import note_overtakes, reserve_for, sample, start_anew
from taskq.machine.flow.lines.shares import START_UNITS, Share
from taskq.machine.flow.lines.slots import keeps_slot, note_slot
from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.store.task import BEGUN, DID_COMPLETE, READY, Task
from taskq.messages.terms import NO_TERMS

# Kinds of a ranking that `startable_count` looks at.
_KINDS_SEEN = 16

# The number of rivals that a start examines. The selection changes with each start.
_RIVALS_SEEN: Final = 16


def line_name(task: Task, is_held: bool = False) -> Any:
    """The line in which a task waits, as a plain tuple. That finds a `LineName` in a dictionary,
    and is made in a fraction of the time."""
    terms = task.terms or NO_TERMS
    lane, concurrency, rate = terms.lane, terms.lane_concurrency, terms.lane_rate
    limits, until_end = terms.limits, WILL_KEEP if terms.until_end else 0
    return task.queue, task.priority, lane, concurrency, task.name, limits, rate, is_held, until_end


def join_line(state: State, task: Task, is_held: bool = False) -> None:
    """The task belongs to a line from now on, in place of any other. The caller saves it."""
    _join(state, task, line_name(task, is_held))


def keep_slot(state: State, task: Task) -> None:
    """A run of a task with `until_end` has stopped. The caller saves the task."""
    flow = state.memory(Flow)
    line = flow.lines[task.line]
    if not (line.keeps_slots or task.outcome == DID_COMPLETE or task.token == flow.returned_token):
        _join(state, task, line.name._replace(rate="", is_held=False, until_end=KEEPS))
        _count_slot(state, flow.lines[task.line], task, 1)


def _join(state: State, task: Task, name: Any) -> None:
    flow = state.memory(Flow)
    line = flow.line_by_name.get(name)
    if line is None:
        keeps_sums = state.runs(levels.FAIR_SHORT_LANES)
        line = flow.add_line(LineName(*name), state.token, state.elapsed, keeps_sums=keeps_sums)
    line.tasks += 1
    if task.line:
        quit_line(state, task)
    task.line = line.number
    flow.records.changed[line.key] = line.encode


def quit_line(state: State, task: Task) -> None:
    """The task no longer belongs to its line. The caller saves it."""
    line = state.memory(Flow).lines[task.line]
    task.line = 0
    line.tasks -= 1
    if line.keeps_slots:
        _count_slot(state, line, task, -1)
    if line.tasks:
        state.memory(Flow).records.changed[line.key] = line.encode
    else:
        keeps_sums = state.runs(levels.FAIR_SHORT_LANES)
        state.memory(Flow).remove_line(line, state.elapsed, keeps_sums=keeps_sums)


def is_blocked(state: State, task: Task) -> bool:
    """Whether a task is blocked by its name."""
    return (task.name, "") in state.memory(Flow).blocks


def must_step_aside(state: State, task: Task) -> bool:
    """Whether a ready task must wait in a line, because its name is blocked or it is held."""
    return is_blocked(state, task) or is_held(state, task)


def is_held(state: State, task: Task) -> bool:
    """Whether a task is a new workflow that has to wait for room under `steps_max_bytes`."""
    flow = state.memory(Flow)
    if not flow.holds(task.queue, task.name) or task.id in flow.waits.for_task:
        return False
    terms = task.terms or NO_TERMS
    if terms.until_end and (terms.lane_concurrency == 1 or keeps_slot(state, task)):
        return False  # work that has begun may need a task that waits behind it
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


def held_totals(state: State, queue: str) -> tuple[int, int]:
    """How many workflows of a queue are held, and the bytes of all held ones. Once new workflows
    are accepted again, those that were held count as waiting.
    """
    flow = state.memory(Flow)
    return (flow.held_counts.get(queue, 0), flow.held_size) if flow.name_share else (0, 0)


def line_up(state: State, task: Task) -> None:
    """A ready task takes its place in its line."""
    _line_up(state, task, is_held(state, task))


def _line_up(state: State, task: Task, held: bool) -> None:
    flow = state.memory(Flow)
    if not task.line or flow.lines[task.line].name.is_held != held:
        join_line(state, task, held)
    line = flow.lines[task.line]
    if task.steps & BEGUN and state.runs(levels.CAPS):
        line.woken += 1
    state.tasks.add_place(task, line.prefix, line.ready)
    line.push(task.place, task.id, flow.front_max)
    if held:
        flow.count_held(line, 1, task.size)
    if line.is_ordered:
        _follow_order(state, line)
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
    if line.is_ordered:
        _follow_order(state, line)
    flow.records.changed[line.key] = line.encode
    if not line.ready:
        start_anew(flow, line)
        if line.share.rival_at:
            line.band.drop_rival(line.name.lane)
            flow.records.changed[line.share.key] = line.share.encode
    return line


def _follow_order(state: State, line: Line) -> None:
    """The first task of an ordered line may have changed."""
    lane, before = line.lane, line.lane.first
    lane.find_first()
    if lane.first is not before:
        lane.rerank()
        state.readied.add(line.name.queue)
        if before is not None:
            start_anew(state.memory(Flow), before)  # its reservation would hold up the first


def leave_line(state: State, task: Task) -> None:
    """A task of a line is no longer ready, and not because of a claim."""
    step_out(state, task).rerank()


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
    if step > 0 and not line.keeps_slots and state.runs(levels.RESERVATIONS):
        start_anew(flow, line)
        note_overtakes(state, line, task)
        if line.share.rival_at or (line.has_lane and line.kind.limits):
            line.share.charge(line.band.clock.time(now), line.lane.weight)
            _note_start(state, line)
    _charge(state, line.band, line.share, line.lane.weight, step)
    line.running += step
    changed[line.key] = line.encode
    if line.keeps_slots:
        line.lane.rerank()
    else:
        _count_slot(state, line, task, step)


def _count_slot(state: State, line: Line, task: Task, step: int) -> None:
    """A task has taken (`step` 1) or freed (-1) room in the lane and limits of its line."""
    flow, now = state.memory(Flow), state.elapsed
    changed = flow.records.changed
    line.count_slots(step)
    if line.name.until_end:
        note_slot(state, line, task, step)
    rate = line.rate
    if step > 0 and rate is not None:
        rate.count_start(now)
        changed[rate.key] = rate.encode
        flow.review(rate)  # reranks the lane
    else:
        line.lane.rerank()
    for limit in line.kind.limits:
        if step > 0 and limit.rate and not line.keeps_slots:
            limit.count_start(now)
            changed[limit.key] = limit.encode
        flow.review(limit)
    state.readied.add(task.queue)  # claims that wait should look again


def _charge(state: State, band: Band, share: Share, weight: int, step: int) -> None:
    """Brings the sum of a lane up to date. `step`: 1 if a run starts, -1 if one ends, else 0."""
    changed = state.memory(Flow).records.changed
    time = band.clock.time(state.elapsed)
    share.charge(time, weight)
    if step > 0:
        claim = state.leases.by_token[state.token].claim
        if claim.worker.registered and state.runs(levels.CLAIMS_AHEAD):
            leased = claim.worker.leased + len(claim.leases)
            band.clock.slow_down(state.elapsed, leased // claim.worker.concurrency)
        band.clock.start(share)
        share.charge(time, weight, START_UNITS)
        changed[band.clock.key] = band.clock.encode
    elif step < 0 and state.runs(levels.FAIR_SHORT_LANES):
        band.clock.end(share)
        changed[band.clock.key] = band.clock.encode
    share.running += step
    changed[share.key] = share.encode


def concerns(state: State, queue: str) -> bool:
    """Whether a claim from a queue may meet lines, or tasks that must step aside into one."""
    flow = state.memory(Flow)
    return bool(flow.blocks or flow.name_share) or queue in flow.bands


def next_in_turn(state: State, queue: str, plain: Task | None) -> bytes:
    """The id of the next task of a queue, if that is in a line; else empty. `plain`: the first
    ready task outside of lines. First makes the reservations that lines ask for.
    """
    flow = state.memory(Flow)
    if queue in flow.asking:
        reserve_for(state, queue, plain)
    line = _next_line(state, flow.bands[queue], plain) if queue in flow.bands else None
    return b"" if line is None else line.front[0][keys.PLACE_SIZE :]


def _next_line(state: State, bands: dict[int, Band], plain: Task | None) -> Line | None:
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
        return _by_weight(state, best)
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
    bare_share = band.shares[""]
    _charge(state, band, bare_share, 1, 0)
    return line if line.share.worked <= bare_share.worked else bare


def _by_weight(state: State, first: Line) -> Line:
    """The line that starts when it is the turn of `first`, whose lane is a rival.

    Lanes that wait for a full limit fall behind those that run without it, and each start lifts
    their sums (`shares.py`). By those sums alone they would take equal turns, whatever their
    weights. So they are *rivals* with a second sum, `Share.rival_worked`, which is not lifted. When
    it is the turn of a rival, the one with the lowest second sum starts instead.

    A lane is a rival from a start for which it was held back, for as long as it has ready tasks,
    all of its tasks have these limits, and it is held back at each start.
    """
    band, own = first.band, first.share
    if first.keeps_slots or first.kind.name.is_privileged or own.worked > band.clock.served:
        return first
    best, unable = first, []
    for lane in _some_rivals(state, band, own.rival_at):
        share = band.shares[lane]
        if share.rival_worked >= best.share.rival_worked:
            continue
        line = _startable(state, band, lane)
        if line is None:
            unable.append(share)
        elif share.rival_worked < best.share.rival_worked and _is_due(band, share):
            best = line
    for share in unable:  # a lane earns nothing while it cannot be served
        share.rival_worked = max(share.rival_worked, best.share.rival_worked)
        _save_share(state, share)
    if best is not first:
        band.clock.catch_up(own)  # it has had its turn, and must not hold up new lanes
        _save_share(state, own)
        first.lane.rerank()
    return best


def _note_start(state: State, line: Line) -> None:
    """A task of a line with a lane starts. Its lane is charged, but not lifted yet."""
    band, share, limits = line.band, line.share, line.name.limits
    if share.rival_at:
        if share.rival_at != limits or not _is_due(band, share):
            band.drop_rival(line.name.lane)
    elif line.ready and share.worked + START_UNITS < band.clock.served and _has_only(line, limits):
        turns = [band.shares[lane].rival_worked for lane in _some_rivals(state, band, limits)]
        share.rival_worked, share.rival_at = min(turns, default=0), limits
        band.add_rival(line.name.lane)


def _has_only(line: Line, limits: str) -> bool:
    return all(one.name.limits == limits for one in line.lane.lines)


def _is_due(band: Band, share: Share) -> bool:
    """Whether a lane is not ahead of the others, but for a start in this very moment."""
    return share.worked <= band.clock.served + START_UNITS


def _some_rivals(state: State, band: Band, limits: str) -> list[str]:
    return sample(band.rivals.get(limits, []), _RIVALS_SEEN, state.token)


def _startable(state: State, band: Band, name: str) -> Line | None:
    """The first line of a rival that may start, if its limits have room. Charges its lane."""
    lane, share = state.memory(Flow).lanes[name][band.queue], band.shares[name]
    time = band.clock.time(state.elapsed)
    if share.running and share.charged < time:
        share.charge(time, lane.weight)
        _save_share(state, share)
        lane.rerank()
    best: Line | None = None
    for line in lane.lines:
        is_open = line.free > 0 and line.kind.barrier.is_open
        is_rival = line.band is band and line.name.limits == share.rival_at
        if is_open and is_rival and (best is None or line.rank < best.rank):
            best = line
    return best


def _save_share(state: State, share: Share) -> None:
    state.memory(Flow).records.changed[share.key] = share.encode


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
