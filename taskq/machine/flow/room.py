"""Whether new tasks with terms, or children, fit into their lanes, their queues and the cluster."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.live.state import State
from taskq.machine.rules.schedule import is_far
from taskq.machine.rules.submit import (
    CAP_RETRY_AFTER_MS,
    is_delayed,
    refuse_at_cap,
    why_capped,
    why_full,
)
from taskq.machine.store.task import Draft, Task
from taskq.messages.flow import NewTask
from taskq.text.refusal_text import lane_cap_text


def why_no_room(state: State, draft: Draft, replaced: Task | None) -> Refusal | None:
    """Why a task does not fit. Under a cap, it may have the place of the task that it replaces."""
    new, lane = draft.task, _lane_of(draft.task)
    if draft.is_past_caps:
        return why_full(state, 1, new.size, is_delayed(state, draft))
    refusal = refuse_at_cap(state, new.queue, 1) if replaced is None else None
    if lane and (replaced is None or _lane_of(replaced) != lane):
        refusal = refusal or _refuse_at_lane_cap(state, new.queue, lane, 1)
    return refusal or why_full(state, 1, new.size, is_delayed(state, draft))


def why_no_room_for_all(state: State, drafts: list[Draft]) -> Refusal | None:
    """Why these tasks do not fit together."""
    refusal = None
    capped = [one.task for one in drafts if not one.is_past_caps]
    for queue, count in Counter([one.queue for one in capped]).items():
        refusal = refusal or refuse_at_cap(state, queue, count)
    lanes = Counter([(one.queue, _lane_of(one)) for one in capped])
    for (queue, lane), count in lanes.items():
        refusal = refusal or _refuse_at_lane_cap(state, queue, lane, count)
    for delayed in (False, True):
        if sizes := [one.task.size for one in drafts if is_delayed(state, one) == delayed]:
            refusal = refusal or why_full(state, len(sizes), sum(sizes), delayed)
    return refusal


def may_pass_caps(state: State, name: str) -> bool:
    """Whether a queue has less than half of the cluster's room. The rest is kept for others."""
    queue = state.queues.find(name)
    return queue is None or queue.waiting < state.settings.queue_depth_threshold // 2


class Bound(NamedTuple):
    """The cap of a queue or lane. Without a queue it is one of the cluster's two bounds."""

    queue: str = ""
    lane: str = ""
    is_for_delayed: bool = False


def passed_bound(state: State, children: list[NewTask]) -> Bound | None:
    """The bound under which these children do not fit, or None. They fit until it is passed.
    Producers are refused one task earlier, so children get the room that becomes free."""
    bounds = {Bound(one.queue, one.terms.get("lane", "")) for one in children}
    bounds |= {Bound(one.queue) for one in bounds}
    bounds |= {Bound("", "", is_far(state, one.delay_ms, one.run_at_wall_ms)) for one in children}
    return next((one for one in sorted(bounds, reverse=True) if why_passed(state, one)), None)


def why_passed(state: State, bound: Bound, count: int = 0, size: int = 0) -> Refusal | None:
    """Why `count` more tasks, of `size` bytes in all, would pass a bound."""
    if bound.lane:
        return _why_lane_capped(state, bound.queue, bound.lane, count)
    if bound.queue:
        return why_capped(state, bound.queue, count)
    return why_full(state, count, size, bound.is_for_delayed)


def _lane_of(task: Task) -> str:
    return "" if task.terms is None else task.terms.lane


def _refuse_at_lane_cap(state: State, queue: str, name: str, count: int) -> Refusal | None:
    """As `refuse_at_cap`, for the cap of a lane."""
    refusal = _why_lane_capped(state, queue, name, count)
    if refusal is not None:
        state.queues.count_cap_refusal(queue, count)
    return refusal


def _why_lane_capped(state: State, queue: str, name: str, count: int) -> Refusal | None:
    """As `why_capped`. A suspended workflow is in no line, or keeps a slot."""
    found = state.queues.find(queue)
    cap = found.lane_max_waiting if found is not None and name else 0
    if not cap:
        return None
    flow = state.memory(Flow)
    lane = flow.find_lane(queue, name)
    for line in [] if lane is None else lane.lines:
        if line.keeps_slots:
            continue
        count += line.tasks - line.running - line.woken
        count -= line.ready if line.name.is_held and flow.name_share else 0
    if count <= cap:
        return None
    text = lane_cap_text(name, queue, cap)
    return refuse(ErrorCode.QUEUE_FULL, text, CAP_RETRY_AFTER_MS)
