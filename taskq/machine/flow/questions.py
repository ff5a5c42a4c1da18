"""Questions about flow control: what holds a task back; the lists of limits, lanes and blocks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from heapq import nsmallest
from itertools import islice
from typing import TYPE_CHECKING

from taskq.limits import WALL_MS_MAX
from taskq.machine.flow.limit import RunLimit
from taskq.machine.flow.line import Lane, Line
from taskq.machine.flow.unique import find_hold, key_in
from taskq.machine.task import Task, shown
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
from taskq.results import Cause, WaitCode
from taskq.waiting_text import block_words

if TYPE_CHECKING:
    from taskq.machine.queries import Limit
    from taskq.machine.state import State

# Lines of a queue that are looked at for its oldest task.
_LINES_SEEN = 200


def what_holds(state: State, task: Task) -> Cause | None:
    """Why a ready task could not start even if a worker asked for it, or None."""
    if task.line:
        cause = _of_line(state, state.flow.lines[task.line])
    else:
        cause = _of_block(state, task.name, "")
    return cause and cause._replace(queue=task.queue)


def successor_cause(state: State, task: Task) -> Cause:
    """Why a task waits that is scheduled without a time."""
    assert task.terms is not None
    hold = find_hold(state, key_in(task.queue, task.terms.unique))
    assert hold is not None, "a successor without its key"
    return Cause(WaitCode.KEY_HELD.value, task.queue, held_by=shown(hold.holder))


def fronts_of(state: State, queue: str) -> list[bytes]:
    """Place and id of the first task of each line of a queue; of very many lines, of some."""
    bands = state.flow.bands.get(queue, {}).values()
    lines = (line for band in bands for line in band.waiting)
    return [line.front[0] for line in islice(lines, _LINES_SEEN)]


def _of_line(state: State, line: Line) -> Cause | None:
    cause = _of_block(state, line.name.name, line.name.lane)
    for limit in line.kind.limits:
        cause = cause or _of_limit(state, limit)
    if cause is None and 0 < line.concurrency <= line.lane.running:
        used, allowed = line.lane.running, line.concurrency
        return Cause(WaitCode.LANE_FULL.value, held_by=line.name.lane, used=used, allowed=allowed)
    return cause


def _of_block(state: State, name: str, lane: str) -> Cause | None:
    for key in ((name, ""), ("", lane), (name, lane)):
        if block := state.flow.blocks.get(key):
            return Cause(
                WaitCode.BLOCKED.value,
                held_by=block_words(*key),
                until_wall_ms=block.until_wall,
                note=block.note,
            )
    return None


def _of_limit(state: State, limit: RunLimit) -> Cause | None:
    if limit.is_open:
        return None
    cause = Cause(WaitCode.LIMIT_FULL.value, held_by=limit.name)
    if not limit.due():
        return cause._replace(used=limit.running, allowed=limit.concurrency)
    until = min(state.wall + max(0, limit.due() - state.elapsed), WALL_MS_MAX)
    cause = cause._replace(until_wall_ms=until)
    if limit.closed_until:
        return cause._replace(code=WaitCode.LIMIT_CLOSED.value, note=limit.note)
    return cause._replace(
        code=WaitCode.RATE_USED.value,
        used=limit.started,
        allowed=limit.rate,
        period_ms=limit.period_ms,
    )


def _text(cursor: bytes | None) -> str:
    return (cursor or b"").decode(errors="replace")


def list_limits(state: State, question: ListLimits, scope: Limit | None) -> LimitPage:
    """A limited key sees the limits whose names match its pattern."""
    limits, after = state.flow.limits, _text(question.after)
    names = [name for name, limit in limits.items() if limit.number and name > after]
    names = sorted(names if scope is None else filter(scope.covers, names))
    views = [_limit_view(state, limits[name]) for name in names[: question.limit]]
    return LimitPage(views, views[-1].name.encode() if len(names) > len(views) else None)


def _limit_view(state: State, limit: RunLimit) -> LimitView:
    cause = _of_limit(state, limit) or Cause("")
    slots = zip(limit.times, limit.counts, strict=True)
    return LimitView(
        name=limit.name,
        rate=limit.rate,
        period_ms=limit.period_ms,
        concurrency=limit.concurrency,
        running=limit.running,
        started=sum(count for time, count in slots if time + limit.period_ms >= state.elapsed),
        waiting=sum(kind.ready for kind in limit.kinds),
        holding=cause.code,
        until_wall_ms=cause.until_wall_ms,
        note=limit.note,
    )


def list_lanes(state: State, question: ListLanes, scope: Limit | None) -> LanePage:
    """Lanes by queue and name. Those that only have a weight come first."""
    views = list(islice(_lane_views(state, question, scope), question.limit + 1))
    if len(views) <= question.limit:
        return LanePage(views, None)
    return LanePage(views[:-1], f"{views[-2].queue}/{views[-2].lane}".encode())


def _lane_views(state: State, question: ListLanes, scope: Limit | None) -> Iterator[LaneView]:
    flow = state.flow
    after_queue, _, after_lane = _text(question.after).partition("/")
    queues = dict(flow.lanes)
    if scope is None and question.queue is None and not after_queue:
        used = {name for lanes in queues.values() for name in lanes.keys() & flow.weights.keys()}
        queues[""] = {name: Lane(flow.weights[name]) for name in flow.weights.keys() - used}
    for queue in sorted(queues):
        is_wanted = queue >= after_queue and question.queue in (None, queue)
        if is_wanted and (scope is None or scope.covers(queue)):
            names = [name for name in queues[queue] if queue > after_queue or name > after_lane]
            for name in nsmallest(question.limit + 1, names):
                yield _lane_view(state, queue, name, queues[queue][name])


def _lane_view(state: State, queue: str, name: str, lane: Lane) -> LaneView:
    causes = [_of_line(state, line) for line in lane.lines if line.ready]
    return LaneView(
        lane=name,
        queue=queue,
        weight=lane.weight,
        concurrency=min((line.concurrency for line in lane.lines if line.concurrency), default=0),
        running=lane.running,
        waiting=sum(line.ready for line in lane.lines),
        holding=min((cause.code if cause else "" for cause in causes), default=""),
    )


def list_blocks(state: State, question: ListBlocks, scope: Limit | None) -> BlockPage:
    """Blocks concern all queues: a limited key sees none."""
    blocks = state.flow.blocks if scope is None else {}
    after = question.after or b""
    # No UTF-8 text has the byte FF.
    places = sorted((key[0].encode() + b"\0\xff" + key[1].encode(), key) for key in blocks)
    rest = [(place, key) for place, key in places if place > after]
    page = rest[: question.limit]
    held = _blocked_counts(state) if page else Counter()
    views = [BlockView(key[0], key[1], *blocks[key], held[key]) for _, key in page]
    return BlockPage(views, page[-1][0] if len(rest) > len(page) else None)


def _blocked_counts(state: State) -> Counter[tuple[str, str]]:
    flow = state.flow
    held: Counter[tuple[str, str]] = Counter()
    for bands in flow.bands.values():
        for band in bands.values():
            for kind in band.kinds.values():
                held[kind.name, ""] += kind.ready
    blocked = {lane for _, lane in flow.blocks}
    for lanes in flow.lanes.values():
        for lane in lanes.keys() & blocked:
            for line in lanes[lane].lines:
                for name in {"", line.name.name}:
                    held[name, lane] += line.ready
    return held
