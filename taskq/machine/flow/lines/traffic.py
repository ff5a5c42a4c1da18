"""Updates flow control as tasks change state, and chooses the next task for a claim.

A new workflow is *held* if it must wait because workflow storage (`steps_max_bytes`) is full. Held
workflows have separate lines. A task with the option `until_end` keeps its slot between its runs.

    when a task is           this function
    submitted or resumed     `join_line` makes it a member of its line
    ready                    `line_up` adds it to the line's ready tasks
    claimed                  `step_out` removes it from the ready tasks, and
                             `count_run` counts it against its lane and limits
    no longer running        `count_run` frees that capacity, and
                             `keep_slot` takes it again if the task has `until_end`
    ended or suspended       `quit_line` ends its membership

Within a band, `next_in_turn` chooses the lane with the lowest *sum* of working time (`shares.py`).
To *charge* a lane is to add the time that its tasks have run to that sum. This happens while the
tasks are still running. Otherwise, a lane with long tasks could take all workers before its first
task ends.

Charging every lane at each claim would be too slow. Charging only raises a sum, so it is enough to
charge the first lane, sort again, and repeat until the first lane is up to date.
"""

from typing import Any, Final

from taskq import levels
from taskq.machine.flow.lines.line import KEEPS, WILL_KEEP, Band, Kind, Line, LineName, first_line
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.reservations import (
    clear_starvation,
    note_overtakes,
    reserve_for,
    sample,
)
from taskq.machine.flow.lines.shares import START_UNITS, Share
from taskq.machine.flow.lines.slots import keeps_slot, note_slot
from taskq.machine.live.queue import Queue
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.store.task import BEGUN, DID_COMPLETE, READY, Task
from taskq.messages.terms import NO_TERMS

# The number of nodes that `startable_count` examines in each search tree (`gates.py`).
_NODES_MAX = 16

# The size of the sample of lanes that `_by_weight` examines. The sample changes with each start.
_RIVAL_SAMPLE_SIZE: Final = 16


def line_name(task: Task, is_held: bool = False) -> Any:
    """Returns the fields of the `LineName` for a task, as a plain tuple.

    A plain tuple works equally well as a dictionary key, and is much faster to create.
    """
    terms = task.terms or NO_TERMS
    until_end = WILL_KEEP if terms.until_end else 0
    return (
        task.queue,
        task.priority,
        terms.lane,
        terms.lane_concurrency,
        task.name,
        terms.limits,
        terms.lane_rate,
        is_held,
        until_end,
    )


def join_line(state: State, task: Task, is_held: bool = False) -> None:
    """Makes a task a member of the line for its options. The caller must save the task."""
    _join(state, task, line_name(task, is_held))


def keep_slot(state: State, task: Task) -> None:
    """Moves a task with `until_end` to a line in which it occupies capacity between runs.

    Called when a run stops. A task that has completed or was returned unstarted does not move. The
    caller must save the task.
    """
    flow = state.memory(Flow)
    line = flow.lines[task.line]
    if line.keeps_slots or task.outcome == DID_COMPLETE or task.token == flow.returned_token:
        return
    # Later runs do not count against the lane's rate, so the new line has no rate.
    _join(state, task, line.name._replace(rate="", is_held=False, until_end=KEEPS))
    _count_slot(state, flow.lines[task.line], task, step=1)


def follow_priority(state: State, task: Task) -> None:
    """Moves a task to the line for its new priority, together with any slot that it keeps.

    The task must be neither ready nor running. The caller must save it.
    """
    flow = state.memory(Flow)
    line = flow.lines[task.line]
    _join(state, task, line.name._replace(priority=task.priority))
    if line.keeps_slots:
        _count_slot(state, flow.lines[task.line], task, step=1)


def _join(state: State, task: Task, name: Any) -> None:
    """Moves a task to the line with this name, creating the line if necessary."""
    flow = state.memory(Flow)
    line = flow.line_by_name.get(name)
    if line is None:
        keeps_idle_shares = state.runs(levels.FAIR_SHORT_LANES)
        line = flow.add_line(
            LineName(*name), state.token, state.elapsed, keeps_idle_shares=keeps_idle_shares
        )
    line.tasks += 1
    if task.line:
        quit_line(state, task)
    task.line = line.number
    flow.records.changed[line.key] = line.encode


def quit_line(state: State, task: Task) -> None:
    """Removes a task from its line, and deletes the line if empty. The caller saves the task."""
    line = state.memory(Flow).lines[task.line]
    task.line = 0
    line.tasks -= 1
    if line.keeps_slots:
        _count_slot(state, line, task, step=-1)
    if line.tasks:
        state.memory(Flow).records.changed[line.key] = line.encode
    else:
        keeps_idle_shares = state.runs(levels.FAIR_SHORT_LANES)
        state.memory(Flow).remove_line(line, state.elapsed, keeps_idle_shares=keeps_idle_shares)


def is_blocked(state: State, task: Task) -> bool:
    """Returns whether an operator has blocked the task's name in all lanes."""
    return (task.name, "") in state.memory(Flow).blocks


def is_blocked_or_held(state: State, task: Task) -> bool:
    """Returns whether a ready task must wait in a line, because it is blocked or held."""
    return is_blocked(state, task) or is_held(state, task)


def is_held(state: State, task: Task) -> bool:
    """Returns whether a task is a new workflow that must wait because of `steps_max_bytes`."""
    flow = state.memory(Flow)
    # A task is never held while a running task waits for it.
    if not flow.holds(task.queue, task.name) or task.id in flow.waits.for_task:
        return False
    terms = task.terms or NO_TERMS
    if terms.until_end and (terms.lane_concurrency == 1 or keeps_slot(state, task)):
        # The task's lane runs strictly in order, or the task already occupies a slot. Holding the
        # task would then also stop the tasks behind it, which a workflow in progress may need.
        return False
    return state.steps.can_wait(state, task)


def is_kept_back(state: State, task: Task) -> bool:
    """Returns whether a pause, block, lane or limit prevents a ready task from starting now."""
    if state.queues.of(task).paused:
        return True
    if not task.line:
        return False
    line = state.memory(Flow).lines[task.line]
    kind = line.kind
    has_room = line.lane_room() > 0 and all(kind.room_of(limit) > 0 for limit in kind.limits)
    return line.is_blocked or is_blocked(state, task) or not has_room


def release_held(state: State, task: Task) -> None:
    """Releases and saves a held workflow (see `is_held`), because work in progress needs it."""
    if task.line and state.memory(Flow).lines[task.line].name.is_held and task.state == READY:
        step_out(state, task).rerank()
        _line_up(state, task, held=False)
        state.tasks.save(task)
        state.readied.add(task.queue)


def held_totals(state: State, queue: str) -> tuple[int, int]:
    """Returns the number and the bytes of the held workflows in a queue, or in all queues for "".

    Both are 0 while workflow storage has space. Any workflows that remain in held lines then count
    as ordinary waiting tasks.
    """
    flow = state.memory(Flow)
    if not flow.name_share:
        return 0, 0
    return flow.held_counts.get(queue, 0), flow.held_sizes.get(queue, 0)


def line_up(state: State, task: Task) -> None:
    """Adds a task to the ready tasks of its line."""
    _line_up(state, task, is_held(state, task))


def _line_up(state: State, task: Task, held: bool) -> None:
    """Implements `line_up`. If `held` is true, the task joins a line of held workflows."""
    flow = state.memory(Flow)
    if not task.line or flow.lines[task.line].name.is_held != held:
        join_line(state, task, held)
    line = flow.lines[task.line]
    if task.steps & BEGUN and state.runs(levels.CAPS):
        line.woken += 1  # The task is a resumed workflow.
    state.tasks.add_place(task, line.prefix, line.ready)
    line.push(task.place, task.id, flow.front_max)
    if held:
        flow.count_held(line, sign=1, size=task.size)
    if line.is_ordered:
        _update_lane_order(state, line)
    line.rerank()
    flow.records.changed[line.key] = line.encode


def step_out(state: State, task: Task) -> Line:
    """Removes a task from its line's ready tasks. Returns the line, which the caller reranks."""
    flow = state.memory(Flow)
    line = flow.lines[task.line]
    if line.woken and task.steps & BEGUN:
        line.woken -= 1
    state.tasks.delete_place(task, line.prefix)
    line.remove(state.view, task.place, flow.front_max)
    if line.name.is_held:
        flow.count_held(line, sign=-1, size=task.size)
    if line.is_ordered:
        _update_lane_order(state, line)
    flow.records.changed[line.key] = line.encode
    if not line.ready:
        clear_starvation(flow, line)
        # The lane stops competing with other lanes for this line's limits (see `_by_weight`).
        if line.share.rival_at:
            line.band.drop_rival(line.name.lane)
            flow.records.changed[line.share.key] = line.share.encode
    return line


def _update_lane_order(state: State, line: Line) -> None:
    """Updates which line goes next in a lane whose tasks must start strictly in order."""
    lane = line.lane
    previous = line.lane.first
    lane.find_first()
    if lane.first is not previous:
        lane.rerank()
        state.readied.add(line.name.queue)
        if previous is not None:
            # A reservation of the previous line would hold up the line that is now first.
            clear_starvation(state.memory(Flow), previous)


def leave_line(state: State, task: Task) -> None:
    """Removes a task from its line's ready tasks for a reason other than a claim."""
    step_out(state, task).rerank()


def count_run(state: State, task: Task, step: int) -> None:
    """Counts the start (`step` 1) or end (`step` -1) of the run with the lease `task.token`."""
    flow = state.memory(Flow)
    now = state.elapsed
    changed = flow.records.changed
    if not task.line:
        # Plain tasks are charged to the lane "", unless the run began before the band existed.
        bands = flow.bands.get(task.queue)
        band = None if bands is None else bands.get(task.priority)
        if band is not None and task.token > band.clock.since_token:
            _charge(state, band, band.shares[""], weight=1, step=step)
        return
    line = flow.lines[task.line]
    if step > 0 and not line.keeps_slots and state.runs(levels.RESERVATIONS):
        clear_starvation(flow, line)
        note_overtakes(state, line, task)
        # A lane with limits may become a rival, and a rival may stop being one (see `_by_weight`).
        if line.share.rival_at or (line.has_lane and line.kind.limits):
            line.share.charge(line.band.clock.time(now), line.lane.weight)
            _update_rivalry(state, line)
    _charge(state, line.band, line.share, line.lane.weight, step)
    line.running += step
    changed[line.key] = line.encode
    if line.keeps_slots:
        line.lane.rerank()
    else:
        _count_slot(state, line, task, step)


def _count_slot(state: State, line: Line, task: Task, step: int) -> None:
    """Takes (`step` 1) or frees (`step` -1) one task's capacity in the line's lane and limits."""
    flow = state.memory(Flow)
    now = state.elapsed
    changed = flow.records.changed
    line.count_slots(step)
    if line.name.until_end:
        note_slot(state, line, task, step)
    rate = line.rate
    if step > 0 and rate is not None:
        rate.count_start(now)
        changed[rate.key] = rate.encode
        flow.review(rate)  # This also reranks the lane.
    else:
        line.lane.rerank()
    for limit in line.kind.limits:
        if step > 0 and limit.rate and not line.keeps_slots:
            limit.count_start(now)
            changed[limit.key] = limit.encode
        flow.review(limit)
    state.readied.add(task.queue)  # Makes the leader retry the claims that wait on this queue.


def _charge(state: State, band: Band, share: Share, weight: int, step: int) -> None:
    """Brings a lane's sum up to date. `step` is 1 if a run starts, -1 if a run ends, or 0."""
    changed = state.memory(Flow).records.changed
    time = band.clock.time(state.elapsed)
    share.charge(time, weight)
    if step > 0:
        # `state.token` is the newest lease token, which belongs to the run that is starting.
        claim = state.leases.by_token[state.token].claim
        if claim.worker.registered and state.runs(levels.CLAIMS_AHEAD):
            # A worker that prefetches holds more tasks than it can run. Slow the clock by that
            # ratio, so that lanes are not charged for tasks that only wait in the worker.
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
    """Returns whether a claim on this queue has to consult flow control."""
    flow = state.memory(Flow)
    return bool(flow.blocks or flow.name_share) or queue in flow.bands


def next_in_turn(state: State, queue: str, plain: Task | None) -> bytes:
    """Returns the id of the queue's next task if that task is in a line, or else empty bytes.

    `plain` is the queue's first ready plain task. Before choosing, this grants the reservations
    that starved lines have requested (`reservations.py`).
    """
    flow = state.memory(Flow)
    if queue in flow.asking:
        reserve_for(state, queue, plain)
    if queue not in flow.bands:
        return b""
    line = _next_line(state, flow.bands[queue], plain)
    # Each item of `front` is a ready task's place, followed by its id.
    return b"" if line is None else line.front[0][keys.PLACE_SIZE :]


def _next_line(state: State, bands: dict[int, Band], plain: Task | None) -> Line | None:
    """Returns the next line of a queue. None means that `plain`, if it exists, goes next."""
    best: Line | None = None
    best_place = b""
    # The plain task is the first candidate if its priority has no band. Otherwise, it takes turns
    # with the lines of that band in the loop below.
    if plain is not None and plain.priority not in bands:
        best_place = plain.place
    for priority, band in bands.items():
        plain_place = b""
        if plain is not None and plain.priority == priority:
            plain_place = plain.place
        line = _next_in_band(state, band, plain_place)
        place = plain_place if line is None else line.front[0]
        if place and (not best_place or place < best_place):
            best = line
            best_place = place
    # If the chosen lane competes with others for the same limits, their weights decide.
    if best is not None and best.share.rival_at and best.share.rival_at == best.name.limits:
        return _by_weight(state, best)
    return best


def _next_in_band(state: State, band: Band, plain_place: bytes) -> Line | None:
    """Returns the next line of a band. None means that the plain task, if any, goes next.

    All tasks without a lane, plain or not, stay in order and take their turns as a single lane.
    """
    laneless = first_line(band.without_lane)
    if laneless is not None and plain_place and plain_place < laneless.front[0]:
        laneless = None
    laneless_place = plain_place if laneless is None else laneless.front[0]
    line = first_line(band.with_lane)
    time = band.clock.time(state.elapsed)
    # Charge the first lane and sort again, until the first lane's sum is up to date.
    while line is not None and line.share.running and line.share.charged < time:
        _charge(state, band, line.share, line.lane.weight, step=0)
        line.lane.rerank()
        line = first_line(band.with_lane)
    if line is None or not laneless_place:
        return line or laneless
    laneless_share = band.shares[""]
    _charge(state, band, laneless_share, weight=1, step=0)
    return line if line.share.worked <= laneless_share.worked else laneless


def _by_weight(state: State, first: Line) -> Line:
    """Returns the line that takes the turn of `first`, among lanes that wait for the same limits.

    While a lane waits for a full limit, its sum falls behind. Lanes may not save up credit, so the
    lane's next start raises the sum to the band's level, `Clock.served`. All waiting lanes thus end
    up with the same sum, and would take equal turns whatever their weights.

    To prevent that, such lanes become *rivals*. A rival has a second sum, `Share.rival_worked`,
    which a start does not raise in this way. When any rival has its turn, the rival with the lowest
    second sum starts a task.
    """
    band = first.band
    first_share = first.share
    # `first` keeps its turn in three cases: its tasks already have slots, it may use reserved
    # capacity, or its lane's sum is above the band's level.
    if first.keeps_slots or first.kind.name.is_privileged or first_share.worked > band.clock.served:
        return first
    best = first
    stalled_shares = []
    for lane in _some_rivals(state, band, first_share.rival_at):
        share = band.shares[lane]
        if share.rival_worked >= best.share.rival_worked:
            continue
        line = _startable(state, band, lane)
        if line is None:
            stalled_shares.append(share)
        # Compare again, because `_startable` may have charged the lane.
        elif share.rival_worked < best.share.rival_worked and not _is_ahead(band, share):
            best = line
    for share in stalled_shares:  # A lane saves up no credit while it cannot start a task.
        share.rival_worked = max(share.rival_worked, best.share.rival_worked)
        _save_share(state, share)
    if best is not first:
        # The lane of `first` has given its turn away. Raise its sum as a start would, or the lane
        # would stay at the front and hold up new lanes.
        band.clock.catch_up(first_share)
        _save_share(state, first_share)
        first.lane.rerank()
    return best


def _update_rivalry(state: State, line: Line) -> None:
    """Updates whether a lane is a rival, just before it starts a task of `line`.

    A lane becomes a rival if all of this is true:

    - `line` has more ready tasks.
    - The lane's sum is behind the band's level by more than the charge for one start.
    - All tasks of the lane have the same limits.

    The lane stops being a rival when it gets ahead, or starts a task with other limits. Call this
    after charging the lane, and before `Clock.start` raises the lane's sum.
    """
    band = line.band
    share = line.share
    limits = line.name.limits
    if share.rival_at:
        if share.rival_at != limits or _is_ahead(band, share):
            band.drop_rival(line.name.lane)
    elif line.ready and share.worked + START_UNITS < band.clock.served and _has_only(line, limits):
        sums = [band.shares[lane].rival_worked for lane in _some_rivals(state, band, limits)]
        share.rival_worked = min(sums, default=0)
        share.rival_at = limits
        band.add_rival(line.name.lane)


def _has_only(line: Line, limits: str) -> bool:
    """Returns whether all lines in the lane of `line` have exactly these limits."""
    return all(sibling.name.limits == limits for sibling in line.lane.lines)


def _is_ahead(band: Band, share: Share) -> bool:
    """Returns whether a lane is ahead of its band by more than the charge for one start."""
    return share.worked > band.clock.served + START_UNITS


def _some_rivals(state: State, band: Band, limits: str) -> list[str]:
    return sample(band.rivals.get(limits, []), _RIVAL_SAMPLE_SIZE, state.token)


def _startable(state: State, band: Band, name: str) -> Line | None:
    """Charges the rival lane `name`, and returns its first line that can start a task, or None.

    The caller has already found that the limits have capacity.
    """
    lane = state.memory(Flow).lanes[name][band.queue]
    share = band.shares[name]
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
    """Estimates how many tasks of a queue could start now. Returns 0 only if none could.

    The leader uses this to decide which waiting claims to retry. The estimate may differ between
    nodes, so it must never affect the replicated state.
    """
    startable = queue.ready
    for band in state.memory(Flow).bands.get(queue.name, {}).values():
        # Replace the band's ready tasks by the number of them that can start.
        startable -= band.ready
        kinds: list[Kind] = band.with_lane.some(_NODES_MAX) + band.without_lane.some(_NODES_MAX)
        for kind in kinds:
            startable += min([kind.free, *[kind.room_of(limit) for limit in kind.limits]])
    return startable


def ready_ids_in_lines(state: State, queue: str, count_max: int) -> list[bytes]:
    """Returns the ids of up to `count_max` ready tasks in a queue's lines, deterministically."""
    ids: list[bytes] = []
    for line in state.memory(Flow).lines_of.get(queue, {}).values():
        if len(ids) >= count_max:
            break
        if not line.ready:
            continue
        # A scan excludes its starting key, so begin just before the first task.
        start = line.prefix + keys.before(line.front[0][: keys.PLACE_SIZE])
        found = state.view.scan(line.prefix, start, min(line.ready, count_max - len(ids)))
        ids += [task_id for _, task_id in found]
    return ids
