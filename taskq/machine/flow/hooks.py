"""What flow control does when a task moves, and how a claim gets the tasks of lines."""

from __future__ import annotations

from taskq.errors import Refusal
from taskq.machine.flow.memory import Flow
from taskq.machine.flow.reservations import reserve_for
from taskq.machine.flow.submits.unique import free_key, retake_key
from taskq.machine.flow.submits.webhooks import note_end
from taskq.machine.flow.traffic import count_run, join_line, next_line, quit_line, step_out
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.store.task import Task


def watches_all(state: State) -> bool:
    """Tasks without terms take turns with lanes, and may be blocked or held, or wait."""
    flow = state.memory(Flow)
    return bool(flow.bands or flow.blocks or flow.waits.count or flow.name_share)


def submitted(state: State, task: Task) -> None:
    """A task with a lane or limits joins its line."""
    terms = task.terms
    if terms is not None and (terms.lane or terms.limits):
        join_line(state, task)


def started(state: State, task: Task) -> None:
    """The run counts against its lane and limits."""
    count_run(state, task, 1)


def stopped(state: State, task: Task) -> None:
    """The run gives its room back, and waits for no task any more."""
    count_run(state, task, -1)
    waits = state.memory(Flow).waits
    if waits.count:
        waits.run_ended(task.token)


def suspended(state: State, task: Task) -> None:
    """The task gives up its line until it is resumed, and keeps its key."""
    if task.line:
        quit_line(state, task)


def ended(state: State, task: Task) -> None:
    """The task gives up its line and its key, and its webhook is due."""
    if task.line:
        quit_line(state, task)
    terms = task.terms
    if terms is not None:
        if terms.unique:
            free_key(state, task, terms)
        if terms.notify:
            note_end(state, task, terms.notify)


def redrive(state: State, task: Task) -> Refusal | None:
    """A dead task needs its key and its line again."""
    terms = task.terms
    if terms is not None and terms.unique and (refusal := retake_key(state, task, terms)):
        return refusal
    submitted(state, task)
    return None


def concerns(state: State, queue: str) -> bool:
    """See `Lines`."""
    flow = state.memory(Flow)
    return bool(flow.blocks or flow.name_share) or queue in flow.bands


def held(state: State, queue: str) -> tuple[int, int]:
    """See `Lines`. Once new workflows are accepted again, those that were held count as waiting."""
    flow = state.memory(Flow)
    return (flow.held_counts.get(queue, 0), flow.held_size) if flow.name_share else (0, 0)


def leave(state: State, task: Task) -> None:
    """See `Lines`."""
    step_out(state, task).rerank()


def next_in_turn(state: State, queue: str, plain: Task | None) -> bytes:
    """See `Lines`."""
    flow = state.memory(Flow)
    if queue in flow.asking:
        reserve_for(state, queue, plain)
    line = next_line(state, flow.bands[queue], plain) if queue in flow.bands else None
    return b"" if line is None else line.front[0][keys.PLACE_SIZE :]
