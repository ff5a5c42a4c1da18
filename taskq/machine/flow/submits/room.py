"""Whether new tasks with terms, or children, fit into their lanes, their queues and the cluster."""

from __future__ import annotations

from collections import Counter

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.memory import Flow
from taskq.machine.live.state import State
from taskq.machine.rules.schedule import is_far
from taskq.machine.rules.submit import CAP_RETRY_AFTER_MS, is_delayed, why_capped, why_full
from taskq.machine.store.draft import Draft
from taskq.machine.store.task import Task
from taskq.messages.flow import NewTask


def why_no_room(state: State, draft: Draft, replaced: Task | None) -> Refusal | None:
    """Why a task does not fit. Under a cap, it may have the place of the task that it replaces."""
    new, lane = draft.task, _lane_of(draft.task)
    refusal = why_capped(state, new.queue, 1) if replaced is None else None
    if lane and (replaced is None or _lane_of(replaced) != lane):
        refusal = refusal or _why_lane_capped(state, new.queue, lane, 1)
    return refusal or why_full(state, 1, new.size, is_delayed(state, draft))


def why_no_room_for_all(state: State, drafts: list[Draft]) -> Refusal | None:
    """Why these tasks do not fit together."""
    refusal = None
    for queue, count in Counter([one.task.queue for one in drafts]).items():
        refusal = refusal or why_capped(state, queue, count)
    lanes = Counter([(one.task.queue, _lane_of(one.task)) for one in drafts])
    for (queue, lane), count in lanes.items():
        refusal = refusal or _why_lane_capped(state, queue, lane, count)
    for delayed in (False, True):
        if sizes := [one.task.size for one in drafts if is_delayed(state, one) == delayed]:
            refusal = refusal or why_full(state, len(sizes), sum(sizes), delayed)
    return refusal


def why_no_children(state: State, children: list[NewTask]) -> Refusal | None:
    """Children fit until a bound is passed. Producers are refused one task earlier, so children get
    the room that becomes free. Held workflows do not count: they wait for the parent's end."""
    if not children:
        return None
    flow, refusal = state.memory(Flow), None
    held: Counter[str] = Counter()
    for named in flow.held_names.values():
        for kind in named.barrier.gates:
            held[kind.queue] += kind.ready
    for queue, name in sorted({(one.queue, one.terms.get("lane", "")) for one in children}):
        lane = flow.find_lane(queue, name)
        in_lane = sum([one.ready for one in lane.lines if one.name.is_held]) if lane else 0
        refusal = refusal or why_capped(state, queue, -held[queue])
        refusal = refusal or _why_lane_capped(state, queue, name, -in_lane)
    for delayed in sorted({is_far(state, one.delay_ms, one.run_at_wall_ms) for one in children}):
        refusal = refusal or why_full(state, 0 if delayed else -held.total(), 0, delayed)
    return refusal


def _lane_of(task: Task) -> str:
    return "" if task.terms is None else task.terms.lane


def _why_lane_capped(state: State, queue: str, name: str, count: int) -> Refusal | None:
    """As `why_capped`. A suspended workflow is in no line."""
    found = state.queues.find(queue)
    cap = found.lane_max_waiting if found is not None and name else 0
    if not cap:
        return None
    if (lane := state.memory(Flow).find_lane(queue, name)) is not None:
        count += sum([line.tasks - line.running - line.woken for line in lane.lines])
    if count <= cap:
        return None
    text = f"lane {name} of queue {queue} may have at most {cap} waiting tasks (lane_max_waiting)"
    return refuse(ErrorCode.QUEUE_FULL, text, CAP_RETRY_AFTER_MS)
