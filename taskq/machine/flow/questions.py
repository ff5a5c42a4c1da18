"""Questions about flow control: what holds a task back, and whether it does so for ever; the lists
of limits, lanes and blocks.
"""

from __future__ import annotations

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

# Lines of a queue that are looked at for its oldest task.
_LINES_SEEN = 200
_STEPS_FULL = Cause(WaitCode.STEPS_FULL.value)

# Tasks that one question looks at. A greater deadlock is not found.
_DEADLOCK_SIZE_MAX = 2_000


def what_holds(state: State, task: Task) -> Cause | None:
    """Why a ready task could not start even if a worker asked for it, or why a task has no time."""
    if task.state != READY:
        holder = holder_before(state, task)
        return Cause(WaitCode.KEY_HELD.value, task.queue, held_by=shown(holder)) if holder else None
    if task.line:
        line = state.memory(Flow).lines[task.line]
        cause = _of_line(state, line)
        if cause is not None and (ahead := _tasks_ahead(state, line, cause)):
            cause = cause._replace(tasks_ahead=[shown(one) for one in ahead])
    else:
        cause = _of_block(state, task.name, "")
    if cause is None and is_held(state, task):
        cause = _STEPS_FULL
    return cause and cause._replace(queue=task.queue)


def tasks_ahead(state: State, task: Task) -> list[bytes]:
    """Some of the tasks with `until_end` for whose end a ready task of a line waits."""
    line = state.memory(Flow).lines[task.line]
    cause = _of_line(state, line)
    return [] if cause is None else _tasks_ahead(state, line, cause)


def _tasks_ahead(state: State, line: Line, cause: Cause) -> list[bytes]:
    """Some of the tasks with `until_end` for whose end a line waits."""
    flow = state.memory(Flow)
    if cause.code == WaitCode.LANE_FULL:
        return slot_owners(state, line.lane.lines, TASKS_AHEAD_MAX)
    if cause.code == WaitCode.LIMIT_FULL:
        lines = map(flow.lines.__getitem__, flow.limits[cause.held_by].slot_lines)
        return slot_owners(state, lines, TASKS_AHEAD_MAX)
    return _first_in_order(line) if cause.code == WaitCode.LANE_ORDER else []


def _first_in_order(line: Line) -> list[bytes]:
    """The task of another line that must start before those of this one, if there is one."""
    first = line.lane.first
    return [first.front[0][PLACE_SIZE:]] if first is not None and line.is_out_of_turn else []


def room_of(state: State, name: str) -> int:
    """How many runs a limit lets start now."""
    limit = state.memory(Flow).limits.get(name)
    return PLENTY if limit is None else limit.room()


def fronts_of(state: State, queue: str) -> list[bytes]:
    """Place and id of the first task of each line of a queue; of very many lines, of some."""
    bands = state.memory(Flow).bands.get(queue, {}).values()
    lines = (line for band in bands for line in band.waiting)
    return [line.front[0] for line in islice(lines, _LINES_SEEN)]


def _of_line(state: State, line: Line) -> Cause | None:
    cause = _of_block(state, line.name.name, line.name.lane)
    if line.name.is_held and state.memory(Flow).holds(line.name.queue, line.name.name):
        return cause or _STEPS_FULL
    for limit in line.kind.limits:
        if line.kind.room_of(limit) <= 0:
            cause = cause or _of_limit(state, limit)
    if line.keeps_slots:
        return cause
    if cause is None and 0 < line.concurrency <= line.lane.running:
        used, allowed = line.lane.running, line.concurrency
        return Cause(WaitCode.LANE_FULL.value, held_by=line.name.lane, used=used, allowed=allowed)
    if cause is None and line.rate is not None and line.is_throttled:
        return _used_up(state, line.rate, WaitCode.LANE_RATE_USED, line.name.lane)
    if cause is None and line.is_out_of_turn:
        return Cause(WaitCode.LANE_ORDER.value, held_by=line.name.lane)
    return cause or _of_reservation(state, line)


def _used_up(state: State, rate: Rate, code: WaitCode, held_by: str) -> Cause:
    return Cause(
        code.value,
        until_wall_ms=_wall_at(state, rate.due()),
        held_by=held_by,
        used=rate.started,
        allowed=rate.rate,
        period_ms=rate.period_ms,
    )


def _of_reservation(state: State, line: Line) -> Cause | None:
    """For a line that is not blocked, and whose lane and limits are not full."""
    for limit in line.kind.limits:
        if line.kind.room_of(limit) <= 0:
            return _reserved(
                state, state.memory(Flow).lines[limit.reserved_by], f"limit {limit.name}"
            )
    reserver = line.lane.reserved_by
    if line.rate is not None and line.rate.room_for_all() <= 0:
        reserver = state.memory(Flow).lines[line.rate.reserved_by]
    if reserver is not None and not line.lane_room():
        return _reserved(state, reserver, f"lane {line.name.lane}")
    return None


def _reserved(state: State, reserver: Line, held_by: str) -> Cause:
    until = _wall_at(state, reserver.reserved_until)
    return Cause(WaitCode.RESERVED.value, held_by=held_by, until_wall_ms=until)


def _wall_at(state: State, elapsed: int) -> int:
    return min(state.wall + max(0, elapsed - state.elapsed), WALL_MS_MAX)


def _of_block(state: State, name: str, lane: str) -> Cause | None:
    for key in ((name, ""), ("", lane), (name, lane)):
        if block := state.memory(Flow).blocks.get(key):
            return Cause(
                WaitCode.BLOCKED.value,
                held_by=block_words(*key),
                until_wall_ms=block.until_wall,
                note=block.note,
            )
    return None


def _of_limit(state: State, limit: RunLimit) -> Cause | None:
    if limit.room() > 0:
        return None
    if limit.closed_until:
        code, until = WaitCode.LIMIT_CLOSED.value, _wall_at(state, limit.closed_until)
        return Cause(code, until_wall_ms=until, held_by=limit.name, note=limit.note)
    if 0 < limit.rate <= limit.started:
        return _used_up(state, limit, WaitCode.RATE_USED, limit.name)
    used, allowed = limit.running, limit.concurrency
    return Cause(WaitCode.LIMIT_FULL.value, held_by=limit.name, used=used, allowed=allowed)


def _text(cursor: bytes | None) -> str:
    return (cursor or b"").decode(errors="replace")


def list_limits(state: State, question: ListLimits, scope: KeyScope | None) -> LimitPage:
    """A limited key sees the limits whose names match its pattern."""
    known = state.memory(Flow).limit_names
    rest = _from(known, bisect_right(known, _text(question.after)))
    names = list(islice(rest if scope is None else filter(scope.covers, rest), question.limit + 1))
    views = [
        _limit_view(state, state.memory(Flow).limits[name]) for name in names[: question.limit]
    ]
    return LimitPage(views, views[-1].name.encode() if len(names) > len(views) else None)


def _from(names: list[str], first: int) -> Iterator[str]:
    return map(names.__getitem__, range(first, len(names)))


def _limit_view(state: State, limit: RunLimit) -> LimitView:
    cause = _of_limit(state, limit) or Cause("")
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
    """Lanes by queue and name. Those that only have a weight come first."""
    views = list(islice(_lane_views(state, question, scope), question.limit + 1))
    if len(views) <= question.limit:
        return LanePage(views, None)
    return LanePage(views[:-1], f"{views[-2].queue}/{views[-2].lane}".encode())


def _lane_views(state: State, question: ListLanes, scope: KeyScope | None) -> Iterator[LaneView]:
    flow = state.memory(Flow)
    after_queue, _, after_lane = _text(question.after).partition("/")
    if scope is None and question.queue is None and not after_queue:
        weighted = _from(flow.weighted_names, bisect_right(flow.weighted_names, after_lane))
        for name in filterfalse(flow.lanes.__contains__, weighted):
            yield _lane_view(state, "", name, Lane(flow.weights[name]))
    names = flow.lane_names
    position = bisect_right(names, max((after_queue, after_lane), (question.queue or "", "")))
    while position < len(names) and question.queue in (None, names[position][0]):
        queue, name = names[position]
        if scope is None or scope.covers(queue):
            yield _lane_view(state, queue, name, flow.lanes[name][queue])
            position += 1
        else:
            position = bisect_left(names, (queue + "\0", ""), position)


def _lane_view(state: State, queue: str, name: str, lane: Lane) -> LaneView:
    causes = [
        _of_line(state, line) for line in lane.lines if line.ready and not line.is_out_of_turn
    ]
    rates = [line.rate for line in lane.lines if line.rate is not None]
    slowest = min(rates, key=lambda one: rate_order(one.rate, one.period_ms), default=None)
    return LaneView(
        lane=name,
        queue=queue,
        weight=lane.weight,
        concurrency=min((line.concurrency for line in lane.lines if line.concurrency), default=0),
        running=lane.running,
        waiting=sum(line.ready for line in lane.lines),
        holding=min((cause.code if cause else "" for cause in causes), default=""),
        rate=slowest.rate if slowest else 0,
        period_ms=slowest.period_ms if slowest else 0,
        started=slowest.started_by(state.elapsed) if slowest else 0,
    )


def list_blocks(state: State, question: ListBlocks, scope: KeyScope | None) -> BlockPage:
    """Blocks concern all queues: a limited key sees none."""
    flow = state.memory(Flow)
    places = flow.block_order.places if scope is None else []
    first = bisect_right(places, question.after or b"", key=lambda one: one[0])
    page = places[first : first + question.limit]
    views = [
        BlockView(one[0], one[1], *flow.blocks[one], _held_count(state, *one)) for _, one in page
    ]
    return BlockPage(views, page[-1][0] if first + len(page) < len(places) else None)


def _held_count(state: State, name: str, lane: str) -> int:
    """Ready tasks in the lines that a block holds back."""
    if not lane:
        flow = state.memory(Flow)
        found = [flow.task_names.get(name), *flow.held_names.get(name, {}).values()]
        return sum(named.ready for named in found if named is not None)
    lines = (line for one in state.memory(Flow).lanes.get(lane, {}).values() for line in one.lines)
    return sum(line.ready for line in lines if name in ("", line.name.name))


class _Dependency(NamedTuple):
    """A task or room is stuck if at least `least` of the `others` are."""

    least: int
    others: list[Hashable]


def deadlocked(state: State, tasks: list[Task]) -> set[bytes]:
    """The ids of those tasks that a run waits for, and that can only end after it has given up.

        a run is stuck             if a task that it waits for is
        a waiting task is stuck    if the task before it in its key or lane is, or one of its rooms
        a room (lane or limit)     if stuck runs alone fill it

    Everything counts as stuck at first. What is left after all that can go on was taken away waits
    in a circle, or for one.
    """
    found: dict[Hashable, _Dependency] = {}
    awaited = [task.id for task in tasks if task.id in state.memory(Flow).waits.for_task]
    for task_id in awaited:
        _follow(state, found, task_id)
    stuck = _stuck_among(found)
    return {task_id for task_id in awaited if task_id in stuck}


def _follow(state: State, found: dict[Hashable, _Dependency], first: bytes) -> None:
    """Adds the dependency of a task, and those of all that it depends on."""
    ids = [first]
    while ids and len(found) < _DEADLOCK_SIZE_MAX:
        task_id = ids.pop()
        task = None if task_id in found else state.tasks.load(task_id)
        if task is None or task.state >= COMPLETED:
            continue
        if task.state == LEASED:
            tasks, rooms = list(state.memory(Flow).waits.of_run.get(task.token, ())), {}
        else:
            tasks = list(filter(None, [holder_before(state, task)]))
            if task.line:
                tasks += _first_in_order(state.memory(Flow).lines[task.line])
            rooms = dict(_full_rooms(state, task))
        found[task_id] = _Dependency(1, [*tasks, *rooms])
        ids += tasks
        for (room, size), tokens in rooms.items():
            if (room, size) not in found:
                runs = [state.leases.by_token[token].task_id for token in tokens]
                found[room, size] = _Dependency(size, [*runs])
                ids += runs


def _full_rooms(state: State, task: Task) -> Iterator[tuple[tuple[Hashable, int], set[int]]]:
    """Those of its lane and limits that waiting runs fill: each with its size, and these runs."""
    if task.line and not keeps_slot(state, task):
        line = state.memory(Flow).lines[task.line]
        sizes: list[tuple[Lane | RunLimit, int]] = [(line.lane, line.concurrency)]
        sizes += [(limit, limit.concurrency) for limit in line.kind.limits]
        for room, size in sizes:
            if 0 < size <= len(room.waiting_runs) <= _DEADLOCK_SIZE_MAX:
                yield (room, size), room.waiting_runs


def _stuck_among(found: dict[Hashable, _Dependency]) -> set[Hashable]:
    users: dict[Hashable, list[Hashable]] = defaultdict(list)
    for one, dependency in found.items():
        for other in dependency.others:
            users[other].append(one)
    spare = {one: len(dependency.others) - dependency.least for one, dependency in found.items()}
    free = [one for one in users if spare.get(one, -1) < 0]
    while free:
        for user in users[free.pop()]:
            spare[user] -= 1
            if spare[user] == -1:
                free.append(user)
    return {one for one, count in spare.items() if count >= 0}
