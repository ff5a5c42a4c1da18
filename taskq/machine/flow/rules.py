"""Handles the commands and deadlines that change limits, lane weights and blocks.

A *closed* limit is paused. A lane's *weight* sets its share of the workers.

The handlers update the affected lines, so that the next claim sees the change.
"""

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
from taskq.machine.flow.lines.reservations import clear_starvation, request_rate_reservations
from taskq.machine.flow.lines.traffic import release_held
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

# The setting `steps_max_bytes` limits the storage of workflows. While it is exceeded, each workflow
# name gets an equal share of `steps_max_bytes / _SHARES_DIVISOR` bytes.
_SHARES_DIVISOR = 4


def put_limit(state: State, command: PutLimit) -> Done | Refusal:
    """Creates or changes a limit. Starts that were already counted continue to count."""
    flow = state.memory(Flow)
    limit = flow.find_limit(command.name)
    if limit is None:
        if len(flow.limits) >= RULE_COUNT_MAX:
            return _too_many("limits")
        limit = flow.limit(command.name)
        limit.number = flow.records.next_number()
        flow.records.add(limit.key, limit.encode)
        insort(flow.limit_names, limit.name)
    stays_rate_limited = limit.rate and command.rate
    has_same_period = stays_rate_limited and limit.period_ms == command.period_ms
    if not has_same_period and state.runs(levels.CLAIMS_AHEAD):
        # Runs up to the latest lease token may not have been counted against the new rate. If a
        # worker returns such a task unstarted, its start must not be refunded.
        limit.since_token = state.token
    limit.rate = command.rate
    limit.period_ms = command.period_ms
    limit.concurrency = command.concurrency
    _refresh(state, limit)
    return Done()


def delete_limit(state: State, command: DeleteLimit) -> Done | Refusal:
    """Deletes a limit, which then no longer holds back any task. May refuse with `NOT_FOUND`."""
    flow = state.memory(Flow)
    limit = flow.find_limit(command.name)
    if limit is None:
        return _no_limit(command.name)
    # The object stays in memory while tasks name the limit. Reset it to a limit without bounds,
    # which is also what a restarted node would create for those tasks.
    empty_record = RunLimit(command.name).encode()
    limit.decode(unpack(empty_record))
    flow.review(limit)
    del flow.limit_names[bisect_left(flow.limit_names, limit.name)]
    flow.records.remove(limit.key)
    flow.forget_if_unused(limit)
    return Done()


def close_limit(state: State, command: CloseLimit) -> Done | Refusal:
    """Closes a limit for `pause_ms`, or opens it if that is 0. May refuse with `NOT_FOUND`."""
    limit = state.memory(Flow).find_limit(command.name)
    if limit is None:
        return _no_limit(command.name)
    limit.closed_until = state.elapsed + command.pause_ms
    limit.note = command.note
    _refresh(state, limit)
    return Done()


def pause_run(state: State, command: PauseRun) -> OutcomeReply | Refusal:
    """Releases a running task, and closes a limit for at least `pause_ms`.

    An invalid lease is refused in the same way as in a `Nack`.
    """
    lease = state.leases.valid(command.task_id, command.token)
    if lease is None:
        return repeated(state, command.task_id, command.token, DID_RELEASE)
    task = state.leases.task_of(lease)
    limit = state.memory(Flow).find_limit(command.limit)
    until = state.elapsed + command.pause_ms
    if limit is not None and until > limit.closed_until:
        limit.closed_until = until
        limit.note = f"paused by task {shown(task.id)}"
        _refresh(state, limit)
    # A task that needs the limit waits until the limit reopens. Any other task gets a delay.
    needs_limit = bool(task.line) and limit in state.memory(Flow).lines[task.line].kind.limits
    delay_ms = 0 if needs_limit else command.pause_ms
    release_run(state, task, lease, delay_ms)
    return reply_for(state, task)


def return_tasks(state: State, command: ReturnTasks) -> Done:
    """Releases tasks that a worker claimed but never ran, so that they count against no rate."""
    for token in command.tokens:
        lease = state.leases.by_token.get(token)
        if lease is None or lease.worker_id != command.worker_id:
            continue
        task = state.leases.task_of(lease)
        if task.line:
            _take_back(state, state.memory(Flow).lines[task.line], token, lease.claim.started_ms)
        # A task with `until_end` normally keeps its capacity after a run. Exempt this task.
        state.memory(Flow).returned_token = token
        # Release the task with no delay. This also saves the refund, and re-sorts the lane's lines.
        release_run(state, task, lease, 0)
    return Done()


def _take_back(state: State, line: Line, token: int, started: int) -> None:
    """Refunds the lane's working time and the rates for a task that was claimed at `started`."""
    line.band.clock.take_back(line.share, line.lane.weight, started, state.elapsed)
    for rate in line.rates():
        predates_rate = isinstance(rate, RunLimit) and token <= rate.since_token
        if rate.rate and not predates_rate:
            rate.take_back(started, state.elapsed)
            _refresh(state, rate)


def note_wait(state: State, command: NoteWait) -> Done | Refusal:
    """Records that running tasks begin or stop waiting for another task.

    Runs and tasks that have ended are ignored. Refuses with `WRONG_STATE` if there are too many
    waits.
    """
    waits = state.memory(Flow).waits
    task_id = command.task_id
    if command.waits and waits.count + len(command.tokens) > WAIT_COUNT_MAX:
        return refuse(ErrorCode.WRONG_STATE, f"at most {WAIT_COUNT_MAX} waits can be recorded")
    awaited = state.tasks.load(task_id)
    for token in command.tokens:
        lease = state.leases.by_token.get(token)
        is_recorded = task_id in waits.of_run.get(token, ())
        if is_recorded:
            if not command.waits:
                waits.remove(token, task_id)
        elif command.waits and lease and awaited and awaited.state < COMPLETED:
            # A new wait begins, and neither the run nor the awaited task has ended.
            # If the awaited task is a workflow that waits for free storage, let it start anyway.
            release_held(state, awaited)
            run_line = state.leases.task_of(lease).line
            # Let the awaited task's line use capacity that is reserved for other lines. Otherwise,
            # there could be a cycle: this run waits for the task, the task waits for a reserving
            # line, and that line waits for this run's capacity. A run in no line (number 0) uses
            # no such capacity.
            privileged_line = awaited.line if run_line else 0
            waits.add(token, task_id, run_line, privileged_line)
    return Done()


def rates_due(state: State) -> int:
    """Returns the cluster time at which the next limit or lane rate reopens, or `NEVER`."""
    sort_key = state.memory(Flow).rates_due.first()
    if sort_key == OUT:
        return NEVER
    return sort_key >> NUMBER_BITS  # The high bits of the sort key are the time.


def open_rates(state: State, count_max: int) -> int:
    """Reopens the limits and lane rates that are due. Returns the work done, up to `count_max`.

    A limit counts as one unit of work. A lane rate counts as one unit for each line of its lane.
    """
    flow = state.memory(Flow)
    count = 0
    while count < count_max and rates_due(state) <= state.elapsed:
        rate = flow.rates_due.at[flow.rates_due.first()]
        _refresh(state, rate)
        if isinstance(rate, LaneRate):
            request_rate_reservations(state, rate)
            count += len(flow.lane_of(rate).lines)
        else:
            count += 1
    return min(count, count_max)


def _refresh(state: State, rate: Rate) -> None:
    """Brings a limit or lane rate up to date, saves it, and updates the lines that need it."""
    rate.catch_up(state.elapsed)
    state.memory(Flow).records.changed[rate.key] = rate.encode
    state.memory(Flow).review(rate)


def weigh_lane(state: State, command: WeighLane) -> Done | Refusal:
    """Sets a lane's weight in all queues. The default weight of 1 is not stored."""
    flow = state.memory(Flow)
    name = command.lane
    weight = command.weight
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
    """Creates or changes a block. May refuse with `INVALID_REQUEST` or `WRONG_STATE`."""
    flow = state.memory(Flow)
    name = command.name
    lane = command.lane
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
    since_wall = old.since_wall if old else state.wall
    block = Block(since_wall, command.until_wall_ms, command.note)
    flow.blocks[name, lane] = block
    flow.block_order.add((name, lane), block)
    flow.records.add(key_of(BLOCK, name, lane), partial(pack, *block))
    _follow_block(state, name, lane)
    return Done()


def unblock_tasks(state: State, command: UnblockTasks) -> Done | Refusal:
    """Lifts a block. May refuse with `NOT_FOUND`."""
    if (command.name, command.lane) not in state.memory(Flow).blocks:
        text = f"there is no block of {block_words(command.name, command.lane)}"
        return refuse(ErrorCode.NOT_FOUND, text)
    _lift(state, command.name, command.lane)
    return Done()


def end_blocks(state: State, count_max: int) -> int:
    """Lifts up to `count_max` expired blocks, and returns their number."""
    expired = state.memory(Flow).block_order.expired(state.wall)[:count_max]
    for name, lane in expired:
        _lift(state, name, lane)
    return len(expired)


def _lift(state: State, name: str, lane: str) -> None:
    flow = state.memory(Flow)
    flow.block_order.remove((name, lane), flow.blocks.pop((name, lane)))
    flow.records.remove(key_of(BLOCK, name, lane))
    _follow_block(state, name, lane)


def _follow_block(state: State, name: str, lane: str) -> None:
    """Updates the affected lines after a block was set or lifted."""
    flow = state.memory(Flow)
    for queue, queue_lane in flow.lanes.get(lane, {}).items():
        state.readied.add(queue)
        for line in queue_lane.lines:
            line.is_blocked = flow.blocks_lane(line.name.name, lane)
            line.rerank()
            if line.is_blocked:
                clear_starvation(flow, line)
    if not lane:
        follow_name(flow, name)


def update_held_workflows(state: State) -> None:
    """Starts or stops holding back new workflows. Called after each log entry.

    While the workflows in progress exceed `steps_max_bytes`, each workflow name gets a share of the
    bytes. New workflows must wait if their name uses its whole share.

    `early_size` is the size of the signals sent to workflows that have not started. It is left out
    of the total, because holding those workflows back would keep these bytes from being freed.
    """
    flow = state.memory(Flow)
    counts = state.step_counts
    size_max = state.settings.steps_size_max
    share = 0
    if counts.live_size - counts.early_size >= size_max and state.runs(levels.HELD_WORKFLOWS):
        name_count = max(counts.names, 1)
        share = max(size_max // (_SHARES_DIVISOR * name_count), 1)
    if share == flow.name_share:
        return
    if flow.name_share:
        flow.records.remove(HOLDS)
    if share:
        flow.records.add(HOLDS, partial(pack, share))
    flow.name_share = share
    state.watches_all = True  # Any task may be a new workflow, so flow control must see them all.
    for name in sorted(flow.held_names):
        follow_name(flow, name)


def follow_name(flow: Flow, name: str, queue: str = "") -> None:
    """Updates whether tasks with this name may start. If not, frees their reserved capacity."""
    for kinds in flow.follow_name(name, queue):
        if not kinds.barrier.is_open:
            for line in list(kinds.reserved):
                clear_starvation(flow, line)


def _no_limit(name: str) -> Refusal:
    return refuse(ErrorCode.NOT_FOUND, f"there is no limit {name}")


def _too_many(plural_noun: str) -> Refusal:
    return refuse(
        ErrorCode.WRONG_STATE, f"at most {RULE_COUNT_MAX} {plural_noun} can exist; remove some"
    )
