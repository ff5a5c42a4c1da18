"""Answers queries about flow control.

The queries explain why a task is waiting, list limits, lanes and blocks, and detect deadlocks.

The tasks of one line all wait for the same reason.

A task with the option `until_end` *keeps its slot*: it counts against its lane and limits even
between its runs. A new workflow is *held* if it must wait because workflow storage is full.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Hashable, Iterator
from itertools import filterfalse, islice
from typing import NamedTuple

from taskq.limits import WALL_MS_MAX
from taskq.machine.flow.lines.line import Lane, Line
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.rates import PLENTY, Rate, RunLimit
from taskq.machine.flow.lines.slots import keeps_slot, slot_owners
from taskq.machine.flow.lines.traffic import is_held
from taskq.machine.flow.unique import holder_before
from taskq.machine.live.scope import KeyScope
from taskq.machine.live.state import State
from taskq.machine.records.keys import PLACE_SIZE
from taskq.machine.store.task import COMPLETED, LEASED, READY, Task, shown
from taskq.messages.flow import (
    BlockPage,
    BlockView,
    LanePage,
    LaneView,
    LimitPage,
    LimitView,
    ListBlocks,
    ListLanes,
    ListLimits,
)
from taskq.results import TASKS_AHEAD_MAX, Cause, WaitCode
from taskq.text.rate import rate_order
from taskq.text.waiting_text import block_words

# The maximum number of lines that are examined to find a queue's oldest task.
_LINES_SEEN = 200
_STEPS_FULL = Cause(WaitCode.STEPS_FULL.value)

# The number of tasks that one search for deadlocks examines. Larger deadlocks are not detected.
_DEADLOCK_SIZE_MAX = 2_000


def why_waiting(state: State, task: Task) -> Cause | None:
    """Returns why flow control prevents a task from starting, or None if it does not."""
    if task.state != READY:
        # The task may be waiting for an earlier task that has the same unique key.
        holder = holder_before(state, task)
        if not holder:
            return None
        return Cause(WaitCode.KEY_HELD.value, task.queue, held_by=shown(holder))
    if task.line:
        line = state.memory(Flow).lines[task.line]
        cause = _line_cause(state, line)
        if cause is not None:
            ahead = _tasks_ahead(state, line, cause)
            if ahead:
                cause = cause._replace(tasks_ahead=[shown(task_id) for task_id in ahead])
    else:
        cause = _block_cause(state, task.name, lane="")
    if cause is None and is_held(state, task):
        cause = _STEPS_FULL
    return None if cause is None else cause._replace(queue=task.queue)


def tasks_ahead(state: State, task: Task) -> list[bytes]:
    """Returns the ids of some tasks with `until_end` that hold up a ready task in a line."""
    line = state.memory(Flow).lines[task.line]
    cause = _line_cause(state, line)
    return [] if cause is None else _tasks_ahead(state, line, cause)


def _tasks_ahead(state: State, line: Line, cause: Cause) -> list[bytes]:
    flow = state.memory(Flow)
    if cause.code == WaitCode.LANE_FULL:
        return slot_owners(state, line.lane.lines, TASKS_AHEAD_MAX)
    if cause.code == WaitCode.LIMIT_FULL:
        lines = (flow.lines[number] for number in flow.limits[cause.held_by].slot_lines)
        return slot_owners(state, lines, TASKS_AHEAD_MAX)
    if cause.code == WaitCode.LANE_ORDER:
        return _first_in_order(line)
    return []


def _first_in_order(line: Line) -> list[bytes]:
    """Returns a list with the id of the task that must start before this line's tasks, if any."""
    first = line.lane.first
    if first is None or not line.is_out_of_turn:
        return []
    # Each item of `front` is a ready task's sort key, followed by its id.
    task_id = first.front[0][PLACE_SIZE:]
    return [task_id]


def room_of(state: State, name: str) -> int:
    """Returns how many tasks the limit `name` allows to start now."""
    limit = state.memory(Flow).limits.get(name)
    return PLENTY if limit is None else limit.room()


def fronts_of(state: State, queue: str) -> list[bytes]:
    """Returns the first ready task of up to `_LINES_SEEN` lines of a queue.

    Each item is the task's sort key followed by its id.
    """
    # A band contains the lines of one priority.
    bands = state.memory(Flow).bands.get(queue, {}).values()
    lines = (line for band in bands for line in band.waiting)
    return [line.front[0] for line in islice(lines, _LINES_SEEN)]


def _line_cause(state: State, line: Line) -> Cause | None:
    """Returns the first reason why a line's tasks cannot start, or None if they can."""
    cause = _block_cause(state, line.name.name, line.name.lane)
    if line.name.is_held and state.memory(Flow).holds(line.name.queue, line.name.name):
        return cause or _STEPS_FULL
    for limit in line.kind.limits:
        if line.kind.room_of(limit) <= 0:
            cause = cause or _limit_cause(state, limit)
    # Tasks that already have their slots are not subject to the lane's bounds below.
    if cause is not None or line.keeps_slots:
        return cause
    if 0 < line.concurrency <= line.lane.running:
        return Cause(
            WaitCode.LANE_FULL.value,
            held_by=line.name.lane,
            used=line.lane.running,
            allowed=line.concurrency,
        )
    if line.rate is not None and line.is_throttled:
        return _used_up(state, line.rate, WaitCode.LANE_RATE_USED, line.name.lane)
    if line.is_out_of_turn:
        return Cause(WaitCode.LANE_ORDER.value, held_by=line.name.lane)
    return _reservation_cause(state, line)


def _used_up(state: State, rate: Rate, code: WaitCode, held_by: str) -> Cause:
    """Returns the cause for a rate that allows no further start in its current period."""
    return Cause(
        code.value,
        until_wall_ms=_wall_at(state, rate.due()),
        held_by=held_by,
        used=rate.started,
        allowed=rate.rate,
        period_ms=rate.period_ms,
    )


def _reservation_cause(state: State, line: Line) -> Cause | None:
    """Returns a cause if the capacity that a line needs is reserved for another line.

    Capacity is reserved for lines that would otherwise starve. The caller has ruled out all other
    causes, so any remaining lack of capacity is due to a reservation.
    """
    for limit in line.kind.limits:
        if line.kind.room_of(limit) <= 0:
            limit_reserver = state.memory(Flow).lines[limit.reserved_by]
            return _reserved(state, limit_reserver, f"limit {limit.name}")
    reserver = line.lane.reserved_by
    if line.rate is not None and line.rate.room_for_all() <= 0:
        reserver = state.memory(Flow).lines[line.rate.reserved_by]
    if reserver is not None and not line.lane_room():
        return _reserved(state, reserver, f"lane {line.name.lane}")
    return None


def _reserved(state: State, reserver: Line, held_by: str) -> Cause:
    """Returns the cause for capacity that is being kept free for the line `reserver`."""
    until = _wall_at(state, reserver.reserved_until)
    return Cause(WaitCode.RESERVED.value, held_by=held_by, until_wall_ms=until)


def _wall_at(state: State, elapsed: int) -> int:
    """Converts a deadline in cluster time to wall-clock time. A past deadline becomes now."""
    return min(state.wall + max(0, elapsed - state.elapsed), WALL_MS_MAX)


def _block_cause(state: State, name: str, lane: str) -> Cause | None:
    """Returns a cause if the task name, the lane or their combination is blocked."""
    for key in ((name, ""), ("", lane), (name, lane)):
        block = state.memory(Flow).blocks.get(key)
        if block:
            return Cause(
                WaitCode.BLOCKED.value,
                held_by=block_words(*key),
                until_wall_ms=block.until_wall,
                note=block.note,
            )
    return None


def _limit_cause(state: State, limit: RunLimit) -> Cause | None:
    """Returns why a limit allows no task to start, or None if it has capacity."""
    if limit.room() > 0:
        return None
    if limit.closed_until:
        code = WaitCode.LIMIT_CLOSED.value
        until = _wall_at(state, limit.closed_until)
        return Cause(code, until_wall_ms=until, held_by=limit.name, note=limit.note)
    if 0 < limit.rate <= limit.started:
        return _used_up(state, limit, WaitCode.RATE_USED, limit.name)
    used = limit.running
    allowed = limit.concurrency
    return Cause(WaitCode.LIMIT_FULL.value, held_by=limit.name, used=used, allowed=allowed)


def _cursor_text(cursor: bytes | None) -> str:
    return (cursor or b"").decode(errors="replace")


def list_limits(state: State, question: ListLimits, scope: KeyScope | None) -> LimitPage:
    """Returns a page of the limits whose names the scope covers, sorted by name."""
    flow = state.memory(Flow)
    candidates = _names_after(flow.limit_names, _cursor_text(question.after))
    if scope is not None:
        candidates = filter(scope.covers, candidates)
    # Fetch one extra item to find out whether there is another page.
    names = list(islice(candidates, question.limit + 1))
    views = [_limit_view(state, flow.limits[name]) for name in names[: question.limit]]
    if len(names) <= question.limit:
        return LimitPage(views, None)
    return LimitPage(views, views[-1].name.encode())


def _names_after(names: list[str], after: str) -> Iterator[str]:
    """Iterates over the names that follow `after` in a sorted list, without copying the list."""
    positions = range(bisect_right(names, after), len(names))
    return map(names.__getitem__, positions)


def _limit_view(state: State, limit: RunLimit) -> LimitView:
    cause = _limit_cause(state, limit) or Cause("")
    return LimitView(
        name=limit.name,
        rate=limit.rate,
        period_ms=limit.period_ms,
        concurrency=limit.concurrency,
        running=limit.running,
        started=limit.started_by(state.elapsed),
        waiting=limit.ready,
        holding=cause.code,
        until_wall_ms=cause.until_wall_ms,
        note=limit.note,
    )


def list_lanes(state: State, question: ListLanes, scope: KeyScope | None) -> LanePage:
    """Returns a page of lanes, sorted by queue and name.

    Lanes that have a weight but no tasks belong to no queue, and are listed first.
    """
    # Fetch one extra item to find out whether there is another page.
    views = list(islice(_lane_views(state, question, scope), question.limit + 1))
    if len(views) <= question.limit:
        return LanePage(views, None)
    page = views[: question.limit]
    return LanePage(page, f"{page[-1].queue}/{page[-1].lane}".encode())


def _lane_views(state: State, question: ListLanes, scope: KeyScope | None) -> Iterator[LaneView]:
    """Yields the lanes after the cursor that match the query and the scope."""
    flow = state.memory(Flow)
    after_queue, _, after_lane = _cursor_text(question.after).partition("/")
    # Lanes without a queue appear only in an unfiltered listing, before the first queue.
    if scope is None and question.queue is None and not after_queue:
        weighted = _names_after(flow.weighted_names, after_lane)
        # Skip the lanes that have tasks. They are listed under their queues below.
        for name in filterfalse(flow.lanes.__contains__, weighted):
            yield _lane_view(state, "", name, Lane(flow.weights[name]))
    names = flow.lane_names
    # `names` has sorted (queue, lane) pairs. Skip to the cursor, or on to the requested queue.
    cursor = (after_queue, after_lane)
    queue_start = (question.queue or "", "")
    position = bisect_right(names, max(cursor, queue_start))
    while position < len(names):
        queue, name = names[position]
        if question.queue is not None and queue != question.queue:
            break
        if scope is None or scope.covers(queue):
            yield _lane_view(state, queue, name, flow.lanes[name][queue])
            position += 1
        else:
            # Skip to the next queue. `queue + "\0"` is the smallest string after `queue`.
            position = bisect_left(names, (queue + "\0", ""), position)


def _lane_view(state: State, queue: str, name: str, lane: Lane) -> LaneView:
    # Ignore the lines that only wait for an earlier task in another line of this lane.
    causes = [
        _line_cause(state, line) for line in lane.lines if line.ready and not line.is_out_of_turn
    ]
    rates = [line.rate for line in lane.lines if line.rate is not None]
    slowest = min(rates, key=lambda rate: rate_order(rate.rate, rate.period_ms), default=None)
    return LaneView(
        lane=name,
        queue=queue,
        weight=lane.weight,
        concurrency=min((line.concurrency for line in lane.lines if line.concurrency), default=0),
        running=lane.running,
        waiting=sum(line.ready for line in lane.lines),
        # If any line can start, its "" is the minimum, and the lane reports no cause.
        holding=min((cause.code if cause else "" for cause in causes), default=""),
        rate=slowest.rate if slowest else 0,
        period_ms=slowest.period_ms if slowest else 0,
        started=slowest.started_by(state.elapsed) if slowest else 0,
    )


def list_blocks(state: State, question: ListBlocks, scope: KeyScope | None) -> BlockPage:
    """Returns a page of blocks. Blocks affect all queues, so a limited API key sees none."""
    flow = state.memory(Flow)
    by_cursor = flow.block_order.by_cursor if scope is None else []
    start = bisect_right(by_cursor, question.after or b"", key=lambda pair: pair[0])
    page = by_cursor[start : start + question.limit]
    views = [
        BlockView(name, lane, *flow.blocks[name, lane], _blocked_count(flow, name, lane))
        for _, (name, lane) in page
    ]
    if start + len(page) == len(by_cursor):
        return BlockPage(views, None)
    last_cursor, _ = page[-1]
    return BlockPage(views, last_cursor)


def _blocked_count(flow: Flow, task_name: str, lane_name: str) -> int:
    """Returns the number of ready tasks in the lines to which a block applies."""
    if not lane_name:
        groups = [flow.task_names.get(task_name), *flow.held_names.get(task_name, {}).values()]
        return sum(group.ready for group in groups if group is not None)
    count = 0
    for lane in flow.lanes.get(lane_name, {}).values():
        count += sum(line.ready for line in lane.lines if task_name in ("", line.name.name))
    return count


class _Dependency(NamedTuple):
    """Lists what one node of the wait graph waits for. The graph is used to detect deadlocks.

    A node is a task id, or a *resource*: a lane or limit, paired with its concurrency. The node is
    stuck if at least `threshold` of the nodes in `others` are stuck.
    """

    threshold: int
    others: list[Hashable]


def deadlocked(state: State, tasks: list[Task]) -> set[bytes]:
    """Returns the ids of those `tasks` that are both stuck and awaited by a running task.

    - A running task is stuck if it waits for a stuck task.
    - A waiting task is stuck if it needs a stuck lane or limit, or if it must follow a stuck task.
      Unique keys and ordered lanes make one task follow another.
    - A lane or limit is stuck if stuck tasks use all of its concurrency.

    The search assumes that everything is stuck, and then removes all nodes that can make progress.
    The remaining nodes are part of a cycle, or wait for a cycle.
    """
    graph: dict[Hashable, _Dependency] = {}
    awaited = [task.id for task in tasks if task.id in state.memory(Flow).waits.for_task]
    for task_id in awaited:
        _add_to_graph(state, graph, task_id)
    stuck = _stuck_among(graph)
    return {task_id for task_id in awaited if task_id in stuck}


def _add_to_graph(state: State, graph: dict[Hashable, _Dependency], first: bytes) -> None:
    """Adds the task `first` to the wait graph, together with everything that it waits for."""
    pending = [first]
    while pending and len(graph) < _DEADLOCK_SIZE_MAX:
        task_id = pending.pop()
        if task_id in graph:
            continue
        task = state.tasks.load(task_id)
        if task is None or task.state >= COMPLETED:  # The task has ended.
            continue
        if task.state == LEASED:
            awaited = list(state.memory(Flow).waits.of_run.get(task.token, ()))
            resources = {}
        else:
            holder = holder_before(state, task)
            awaited = [holder] if holder else []
            if task.line:
                awaited += _first_in_order(state.memory(Flow).lines[task.line])
            resources = dict(_full_resources(state, task))
        graph[task_id] = _Dependency(threshold=1, others=[*awaited, *resources])
        pending += awaited
        for resource, tokens in resources.items():
            if resource not in graph:
                _, concurrency = resource
                occupants = [state.leases.by_token[token].task_id for token in tokens]
                graph[resource] = _Dependency(threshold=concurrency, others=[*occupants])
                pending += occupants


def _full_resources(state: State, task: Task) -> Iterator[tuple[tuple[Hashable, int], set[int]]]:
    """Yields each resource that `task` needs and that is filled by waiting runs.

    A waiting run is a running task that waits for another task. Each item is the pair (resource,
    lease tokens of the waiting runs).
    """
    if task.line and not keeps_slot(state, task):
        line = state.memory(Flow).lines[task.line]
        resources: list[tuple[Lane | RunLimit, int]] = [(line.lane, line.concurrency)]
        resources += [(limit, limit.concurrency) for limit in line.kind.limits]
        for lane_or_limit, concurrency in resources:
            waiting_count = len(lane_or_limit.waiting_runs)
            is_full = 0 < concurrency <= waiting_count
            if is_full and waiting_count <= _DEADLOCK_SIZE_MAX:
                yield (lane_or_limit, concurrency), lane_or_limit.waiting_runs


def _stuck_among(graph: dict[Hashable, _Dependency]) -> set[Hashable]:
    """Returns the nodes of the wait graph that can never make progress."""
    dependents: dict[Hashable, list[Hashable]] = defaultdict(list)
    # For each node, the number of its stuck dependencies minus its threshold. A node with a
    # negative surplus is free, which means that it can make progress.
    surplus: dict[Hashable, int] = {}
    for node, dependency in graph.items():
        surplus[node] = len(dependency.others) - dependency.threshold
        for other in dependency.others:
            dependents[other].append(node)
    # A node outside the graph has ended or was not examined, and counts as free.
    freed = [node for node in dependents if node not in graph or surplus[node] < 0]
    while freed:
        for dependent in dependents[freed.pop()]:
            surplus[dependent] -= 1
            if surplus[dependent] == -1:  # The node has just become free.
                freed.append(dependent)
    return {node for node, count in surplus.items() if count >= 0}
