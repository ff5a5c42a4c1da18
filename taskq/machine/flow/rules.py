"""Commands that change limits, weights and blocks; and what time does to these."""

from __future__ import annotations

from bisect import bisect_left, insort
from functools import partial

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import RULE_COUNT_MAX, WAIT_COUNT_MAX
from taskq.machine.flow.lines.blocks import Block
from taskq.machine.flow.lines.gates import OUT
from taskq.machine.flow.lines.line import Line
from taskq.machine.flow.lines.memory import NUMBER_BITS, Flow
from taskq.machine.flow.lines.rates import LaneRate, Rate, RunLimit
from taskq.machine.flow.lines.records import BLOCK, HOLDS, WEIGHT, key_of
from taskq.machine.flow.lines.reservations import ask_in_rate, start_anew
from taskq.machine.flow.lines.traffic import let_go
from taskq.machine.live.state import State
from taskq.machine.records.due import NEVER
from taskq.machine.records.record import pack, unpack
from taskq.machine.rules.outcome import repeated, reply_for
from taskq.machine.rules.release import release_run
from taskq.machine.store.task import COMPLETED, DID_RELEASE, shown
from taskq.messages.flow import (
    BlockTasks,
    CloseLimit,
    DeleteLimit,
    NoteWait,
    PauseRun,
    PutLimit,
    ReturnTasks,
    UnblockTasks,
    WeighLane,
)
from taskq.results import Done, OutcomeReply
from taskq.text.waiting_text import block_words

# The shares of all names of workflows add up to this part of `steps_max_bytes`.
_SHARES_DIVISOR = 4


def put_limit(state: State, command: PutLimit) -> Done | Refusal:
    """Makes or changes a limit. The starts that it has counted go on counting."""
    flow = state.memory(Flow)
    limit = flow.find_limit(command.name)
    if limit is None:
        if len(flow.limits) >= RULE_COUNT_MAX:
            return _too_many("limits")
        limit = flow.limit(command.name)
        limit.number = flow.records.next_number()
        flow.records.add(limit.key, limit.encode)
        insort(flow.limit_names, limit.name)
    has_same_period = limit.rate and command.rate and limit.period_ms == command.period_ms
    if not has_same_period and state.runs(levels.CLAIMS_AHEAD):
        limit.since_token = state.token
    limit.rate, limit.period_ms = command.rate, command.period_ms
    limit.concurrency = command.concurrency
    _changed(state, limit)
    return Done()


def delete_limit(state: State, command: DeleteLimit) -> Done | Refusal:
    """Tasks that name the limit are no longer held back. Refused: NOT_FOUND."""
    flow = state.memory(Flow)
    limit = flow.find_limit(command.name)
    if limit is None:
        return _no_limit(command.name)
    limit.decode(unpack(RunLimit(command.name).encode()))  # as a restart would find it
    flow.review(limit)
    del flow.limit_names[bisect_left(flow.limit_names, limit.name)]
    flow.records.remove(limit.key)
    flow.forget_if_unused(limit)
    return Done()


def close_limit(state: State, command: CloseLimit) -> Done | Refusal:
    """Closes a limit from now on, or opens it. Refused: NOT_FOUND."""
    limit = state.memory(Flow).find_limit(command.name)
    if limit is None:
        return _no_limit(command.name)
    limit.closed_until, limit.note = state.elapsed + command.pause_ms, command.note
    _changed(state, limit)
    return Done()


def pause_run(state: State, command: PauseRun) -> OutcomeReply | Refusal:
    """Gives a task back and closes a limit; a longer pause stays. Refused: as a Nack is."""
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return repeated(state, command.task_id, command.token, DID_RELEASE)
    task = state.leases.task_of(lease)
    limit, until = state.memory(Flow).find_limit(command.limit), state.elapsed + command.pause_ms
    if limit is not None and until > limit.closed_until:
        limit.closed_until, limit.note = until, f"paused by task {shown(task.id)}"
        _changed(state, limit)
    is_held = bool(task.line) and limit in state.memory(Flow).lines[task.line].kind.limits
    release_run(state, task, lease, 0 if is_held else command.pause_ms)
    return reply_for(state, task)


def return_tasks(state: State, command: ReturnTasks) -> Done:
    """Releases tasks that never started, and takes their starts back."""
    for token in command.tokens:
        lease = state.leases.by_token.get(token)
        if lease is None or lease.worker_id != command.worker_id:
            continue
        task = state.leases.task_of(lease)
        if task.line:
            _take_back(state, state.memory(Flow).lines[task.line], token, lease.claim.started_ms)
        state.memory(Flow).returned_token = token
        release_run(state, task, lease, 0)  # saves and reranks the lane
    return Done()


def _take_back(state: State, line: Line, token: int, started: int) -> None:
    line.band.clock.take_back(line.share, line.lane.weight, started, state.elapsed)
    for rate in line.rates():
        if rate.rate and not (isinstance(rate, RunLimit) and token <= rate.since_token):
            rate.take_back(started, state.elapsed)
            _changed(state, rate)


def note_wait(state: State, command: NoteWait) -> Done | Refusal:
    """Runs and tasks that have ended are left out. Refused: WRONG_STATE."""
    waits, task_id = state.memory(Flow).waits, command.task_id
    if command.waits and waits.count + len(command.tokens) > WAIT_COUNT_MAX:
        return refuse(ErrorCode.WRONG_STATE, f"at most {WAIT_COUNT_MAX} waits can be recorded")
    awaited = state.tasks.load(task_id)
    for token in command.tokens:
        lease = state.leases.by_token.get(token)
        if task_id in waits.of_run.get(token, ()):
            if not command.waits:
                waits.remove(token, task_id)
        elif command.waits and lease and awaited and awaited.state < COMPLETED:
            let_go(state, awaited)
            own = state.leases.task_of(lease).line
            waits.add(token, task_id, own, awaited.line if own else 0)
    return Done()


def rates_due(state: State) -> int:
    """Cluster time at which a limit or the rate of a lane opens next."""
    rank = state.memory(Flow).rates_due.first()
    return NEVER if rank == OUT else rank >> NUMBER_BITS


def open_rates(state: State, count_max: int) -> int:
    """Lets time count for limits and rates of lanes that wait for it. Returns the work done: one
    for each limit, and for each line of a lane."""
    flow, count = state.memory(Flow), 0
    while count < count_max and rates_due(state) <= state.elapsed:
        rate = flow.rates_due.at[flow.rates_due.first()]
        _changed(state, rate)
        if isinstance(rate, LaneRate):
            ask_in_rate(state, rate)
            count += len(flow.lane_of(rate).lines)
        else:
            count += 1
    return min(count, count_max)


def _changed(state: State, rate: Rate) -> None:
    rate.catch_up(state.elapsed)
    state.memory(Flow).records.changed[rate.key] = rate.encode
    state.memory(Flow).review(rate)


def weigh_lane(state: State, command: WeighLane) -> Done | Refusal:
    """Sets a weight. The usual weight, 1, takes no record."""
    flow, name, weight = state.memory(Flow), command.lane, command.weight
    if flow.weights.pop(name, None):
        flow.records.remove(key_of(WEIGHT, name))
        del flow.weighted_names[bisect_left(flow.weighted_names, name)]
    if weight != 1:
        if len(flow.weights) >= RULE_COUNT_MAX:
            return _too_many("lanes with a weight")
        flow.weights[name] = weight
        insort(flow.weighted_names, name)
        flow.records.add(key_of(WEIGHT, name), partial(pack, weight))
    for lane in flow.lanes.get(name, {}).values():
        lane.weight = weight
    return Done()


def block_tasks(state: State, command: BlockTasks) -> Done | Refusal:
    """Sets or changes a block. Refused: INVALID_REQUEST, WRONG_STATE."""
    flow, name, lane = state.memory(Flow), command.name, command.lane
    if not (name or lane):
        return refuse(ErrorCode.INVALID_REQUEST, "name, lane: give at least one of them")
    if 0 < command.until_wall_ms <= state.wall:
        return refuse(ErrorCode.WRONG_STATE, "until: must be in the future")
    old = flow.blocks.get((name, lane))
    if old is not None:
        flow.records.remove(key_of(BLOCK, name, lane))
        flow.block_order.remove((name, lane), old)
    elif len(flow.blocks) >= RULE_COUNT_MAX:
        return _too_many("blocks")
    block = Block(old.since_wall if old else state.wall, command.until_wall_ms, command.note)
    flow.blocks[name, lane] = block
    flow.block_order.add((name, lane), block)
    flow.records.add(key_of(BLOCK, name, lane), partial(pack, *block))
    _follow_block(state, name, lane)
    return Done()


def unblock_tasks(state: State, command: UnblockTasks) -> Done | Refusal:
    """Lifts a block. Refused: NOT_FOUND."""
    if (command.name, command.lane) not in state.memory(Flow).blocks:
        text = f"there is no block of {block_words(command.name, command.lane)}"
        return refuse(ErrorCode.NOT_FOUND, text)
    _lift(state, command.name, command.lane)
    return Done()


def end_blocks(state: State, count_max: int) -> int:
    """Lifts blocks whose time is over; returns how many."""
    over = state.memory(Flow).block_order.over(state.wall)[:count_max]
    for name, lane in over:
        _lift(state, name, lane)
    return len(over)


def _lift(state: State, name: str, lane: str) -> None:
    flow = state.memory(Flow)
    flow.block_order.remove((name, lane), flow.blocks.pop((name, lane)))
    flow.records.remove(key_of(BLOCK, name, lane))
    _follow_block(state, name, lane)


def _follow_block(state: State, name: str, lane: str) -> None:
    """Kinds and lines learn that a block was set or lifted."""
    flow = state.memory(Flow)
    for queue, one in flow.lanes.get(lane, {}).items():
        state.readied.add(queue)
        for line in one.lines:
            line.is_blocked = flow.blocks_lane(line.name.name, lane)
            line.rerank()
            if line.is_blocked:
                start_anew(flow, line)
    if not lane:
        follow_name(flow, name)


def follow_steps(state: State) -> None:
    """After each entry: new workflows are held while those that have begun pass `steps_max_bytes`.
    Signals to the new ones do not count, because only their start can free that room."""
    flow, counts, size_max = state.memory(Flow), state.step_counts, state.settings.steps_size_max
    share = 0
    if counts.live_size - counts.early_size >= size_max and state.runs(levels.HELD_WORKFLOWS):
        share = max(size_max // (_SHARES_DIVISOR * max(counts.names, 1)), 1)
    if share == flow.name_share:
        return
    if flow.name_share:
        flow.records.remove(HOLDS)
    if share:
        flow.records.add(HOLDS, partial(pack, share))
    flow.name_share, state.watches_all = share, True
    for name in sorted(flow.held_names):
        follow_name(flow, name)


def follow_name(flow: Flow, name: str, queue: str = "") -> None:
    """As `Flow.follow_name`. Lines that may not start lose their reservations."""
    for named in flow.follow_name(name, queue):
        for line in [] if named.barrier.is_open else list(named.reserved):
            start_anew(flow, line)


def _no_limit(name: str) -> Refusal:
    return refuse(ErrorCode.NOT_FOUND, f"there is no limit {name}")


def _too_many(what: str) -> Refusal:
    return refuse(ErrorCode.WRONG_STATE, f"at most {RULE_COUNT_MAX} {what} can exist; remove some")
