"""A debounced submit meets a waiting task of its key, from feature level 3 on.

The task takes over the arguments and options of the submit, as if it were new: it has all retries,
a whole TTL and no backoff. It passes nothing that holds either of them back: it starts at the later
of both times, and counts against the limits of both. It is found by the tags of both.

If one task cannot stand for both, the submit makes its own. That waits behind the other if the
other is blocked, and else replaces it.
"""

from __future__ import annotations

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import LIMITS_PER_TASK_MAX
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.traffic import is_blocked, join_line, line_name, quit_line
from taskq.machine.flow.unique import (
    Hold,
    delay_ms_of,
    is_waiting,
    newest_waiting,
    save_hold,
    set_ttl,
)
from taskq.machine.live.state import State
from taskq.machine.rules.ending import cancel_waiting, leave_waiting
from taskq.machine.rules.schedule import set_due, wait_until
from taskq.machine.rules.submit import why_full
from taskq.machine.store.task import (
    BY_ELAPSED,
    BY_WALL,
    NO_DUE,
    READY,
    SCHEDULED,
    Draft,
    Task,
    shown,
)
from taskq.messages.terms import NO_TERMS, Terms, add_tags, limit_names, terms_size
from taskq.text.rate import parse_rate, rate_order

# A clock, and a time of it.
Due = tuple[int, int]


def must_stay(state: State, task: Task, new: Task) -> bool:
    """Whether something holds back a waiting task that would not hold back `new` in its place."""
    old, own = task.terms or NO_TERMS, new.terms or NO_TERMS
    if len(_both_limits(old, own)) > LIMITS_PER_TASK_MAX:
        return True
    is_moved = task.name != new.name or own.lane not in ("", old.lane)
    return is_moved and (
        is_blocked(state, task) or state.memory(Flow).blocks_lane(task.name, old.lane)
    )


def why_no_place(state: State, hold: Hold, new: Task) -> Refusal | None:
    """Refuses a submit that would have to wait behind a successor: a key has only one."""
    if not hold.successor or state.lacks(levels.DEBOUNCE_TAKES_OVER):
        return None
    task = newest_waiting(state, hold)
    if task is None or not must_stay(state, task, new):
        return None
    text = (
        f"task {shown(task.id)} has the same unique key, but is blocked or has too many other"
        " limits, and waits for an earlier task itself"
    )
    return refuse(ErrorCode.ALREADY_EXISTS, text)


def can_stand_for(state: State, task: Task, new: Task) -> bool:
    """Whether a task can become the one that a submit asks for. It has one name and one webhook,
    and a parent must get the result of the arguments that it gave."""
    if task.parent or task.name != new.name or must_stay(state, task, new):
        return False
    old, own = task.terms or NO_TERMS, new.terms or NO_TERMS
    return not old.notify or own.notify in ("", old.notify)


def _both_limits(old: Terms, own: Terms) -> list[str]:
    return sorted({*limit_names(old.limits), *limit_names(own.limits)})


def take_over(state: State, hold: Hold, task: Task, draft: Draft) -> None:
    """A submit replaces a waiting task. It starts no earlier, and counts against the same."""
    new = draft.task
    assert new.terms is not None
    clock, due = _due_of_both(state, hold, task, new.terms)
    if clock == BY_WALL and due - state.wall > delay_ms_of(state, draft):
        draft.delay_ms, draft.run_at_wall_ms = 0, due
    elif clock == BY_ELAPSED and due - state.elapsed > delay_ms_of(state, draft):
        draft.delay_ms, draft.run_at_wall_ms = due - state.elapsed, None
    _take_on_terms(state, new, task, new.terms.notify)


def _take_on_terms(state: State, new: Task, task: Task, notify: str) -> None:
    """Adds the limits and lane of a waiting task to those of a submit."""
    old, own = task.terms or NO_TERMS, new.terms or NO_TERMS
    names = [name for name in _both_limits(old, own) if state.memory(Flow).find_limit(name)]
    terms = own._replace(limits=",".join(names)) if len(names) <= LIMITS_PER_TASK_MAX else own
    if own.lane in ("", old.lane):
        concurrency = min(filter(None, (old.lane_concurrency, own.lane_concurrency)), default=0)
        rates = filter(None, (old.lane_rate, own.lane_rate))
        rate = min(rates, key=lambda text: rate_order(*parse_rate(text)), default="")
        terms = terms._replace(lane=old.lane, lane_concurrency=concurrency, lane_rate=rate)
    _set_terms(new, terms._replace(notify=notify))


def _take_on_tags(new: Task, task: Task) -> None:
    """Adds the tags of a waiting task to those of a submit, and its wish to keep the arguments."""
    old, own = task.terms or NO_TERMS, new.terms or NO_TERMS
    if old.tags or old.keep_args:
        tags = add_tags(own.tags, old.tags)
        _set_terms(new, own._replace(tags=tags, keep_args=own.keep_args or old.keep_args))


def _set_terms(new: Task, terms: Terms) -> None:
    new.head_size += terms_size(terms) - terms_size(new.terms or NO_TERMS)
    new.terms = terms


def _due_of_both(state: State, hold: Hold, task: Task, terms: Terms) -> Due:
    """When the work of a waiting task and of a debounced submit may start."""
    due = state.elapsed + terms.debounce_ms
    if terms.debounce_max_ms:
        due = min(due, _since_ms(state, hold, task) + terms.debounce_max_ms)
    clock, other = (
        (hold.due_clock, hold.due_ms) if hold.successor else (task.due_clock, task.due_ms)
    )
    if task.token or clock == NO_DUE:  # it waits after a run, or has become ready
        return BY_ELAPSED, due
    is_later = other - state.wall > due - state.elapsed if clock == BY_WALL else other > due
    return (clock, other) if is_later else (BY_ELAPSED, due)


def _since_ms(state: State, hold: Hold, task: Task) -> int:
    """When the first submit came that no run has started for."""
    return hold.since_ms if hold.token == task.token else state.elapsed


def renew(state: State, key: bytes, hold: Hold, task: Task, draft: Draft) -> Refusal | None:
    """Turns the waiting task of a key into the one that a submit asks for. Refused: QUEUE_FULL."""
    new = draft.task
    assert new.terms is not None
    growth = new.payload_size + new.head_size - task.payload_size - task.head_size
    if growth > 0 and (refusal := why_full(state, 0, growth, task.delayed_size > 0)) is not None:
        return refusal
    clock, due = _due_of_both(state, hold, task, new.terms)
    _take_on_terms(state, new, task, new.terms.notify or (task.terms or NO_TERMS).notify)
    _take_on_tags(new, task)
    has_other_line = line_name(new) != line_name(task)
    state.tasks.replace_terms(task, new.terms)
    if has_other_line:
        _change_line(state, task, new)
    take_content(state, task, draft, new.head_size)
    task.timeout_ms, task.max_retries = new.timeout_ms, new.max_retries
    task.backoff_ms, task.backoff_max_ms = new.backoff_ms, new.backoff_max_ms
    task.keep_result = task.keep_result or new.keep_result
    task.retries = task.expiries = task.unknown_releases = 0
    if task.state == READY and state.runs(levels.READY_TIMES):
        task.renewed_wall = state.wall  # its queue is as far behind as before
    else:
        task.moved_wall = state.wall
    set_ttl(state, task, new.ttl_left, is_running=task.state == READY)
    hold = hold._replace(since_ms=_since_ms(state, hold, task), token=task.token, wanted_until=0)
    if hold.successor:
        hold = hold._replace(due_clock=clock, due_ms=due, keeps_holder=False)
    elif task.state != READY:  # once it is due, it keeps its turn
        set_due(state, task, clock, due)
    save_hold(state, key, hold)
    state.tasks.save(task)
    if hold.successor:
        _drop_outdated(state, hold, task)
    return None


def _change_line(state: State, task: Task, new: Task) -> None:
    """A waiting task has got another lane or limits, or gets another priority. A ready one is
    scheduled again."""
    if task.state == READY:
        leave_waiting(state, task)
        wait_until(state, task, SCHEDULED, NO_DUE, 0)
    if task.line:
        quit_line(state, task)
    if task.priority != new.priority:
        task.priority, task.place = new.priority, b""
    if task.terms is not None and (task.terms.lane or task.terms.limits):
        join_line(state, task)


def _drop_outdated(state: State, hold: Hold, successor: Task) -> None:
    """Cancels the holder of a key if it waits for a retry: its successor has newer arguments."""
    holder = state.tasks.load(hold.holder)
    assert holder is not None, "a key without its task"
    if is_waiting(holder) and holder.token and not must_stay(state, holder, successor):
        cancel_waiting(state, holder, f"replaced by {shown(successor.id)}")


def take_content(state: State, task: Task, draft: Draft, head_size: int) -> None:
    """Gives a waiting task the payload and headers of a later submit."""
    new = draft.task
    growth = new.payload_size + head_size - task.payload_size - task.head_size
    state.tasks.replace_payload(task, draft.payload)
    task.headers, task.head_size = new.headers, head_size
    state.counters.add_waiting(growth, task.size)
