"""Submitting with terms. What happens if the unique key is taken:

    the task of the key    join      refuse     replace                 debounce
    waits                  joined    refused    cancelled; a new task   joined: new payload and time
    runs                   joined    refused    a successor             a successor
    has completed (kept)   joined    refused    a new task              a new task

The id of a submit that joined is remembered for the repeat window, so a repeat changes nothing.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, Final, cast

from taskq.commands import SubmitTask
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import LINE_COUNT_MAX, LINES_PER_LANE_MAX, QUEUE_COUNT_MAX, WEBHOOK_QUEUE
from taskq.machine import keys
from taskq.machine.draft import Draft
from taskq.machine.ending import end_waiting
from taskq.machine.flow.line import LineName
from taskq.machine.flow.traffic import line_name
from taskq.machine.flow.unique import Hold, find_hold, key_in, key_is_taken, save_hold, take_key
from taskq.machine.flow.webhooks import keep_webhook_queue
from taskq.machine.forgetting import keep_joined
from taskq.machine.queue import Queue, ensure_queue
from taskq.machine.record import pack_raw
from taskq.machine.schedule import set_due, wait_until
from taskq.machine.submit import (
    RETRY_AFTER_MS,
    add_task,
    count_submitted,
    is_known,
    store_task,
    why_full,
    why_invalid,
)
from taskq.machine.task import (
    BY_ELAPSED,
    BY_WALL,
    CANCELLED,
    CONTENT_SIZE_IN_HEAD,
    NO_DUE,
    SCHEDULED,
    WAITING_STATES,
    Task,
    load_task,
    save_task,
    shown,
)
from taskq.messages.flow import Enqueue, Enqueued
from taskq.results import BatchReply
from taskq.terms import NO_TERMS, REFUSE, REPLACE, Terms, limit_names, read_terms

if TYPE_CHECKING:
    from taskq.machine.state import State

_TERMS_AT: Final = len(SubmitTask._fields)
# What terms cost beside their texts. For limits in bytes.
_TERMS_SIZE: Final = 64


def enqueue(state: State, command: Enqueue) -> BatchReply | Refusal:
    """Many submits. With `atomic` the first that would be refused refuses the command."""
    members: list[list[Any]] = cast(Any, command.tasks)  # lists, as they came
    tasks = [(Draft(one), one[_TERMS_AT] if len(one) > _TERMS_AT else {}) for one in members]
    if command.atomic and len(tasks) == 1:
        only = enqueue_one(state, *tasks[0])
        return only if isinstance(only, Refusal) else BatchReply([[True, only]])
    if command.atomic and (refusal := _why_not_all(state, tasks)) is not None:
        return refusal
    answers = [enqueue_one(state, draft, terms) for draft, terms in tasks]
    return BatchReply([[type(answer) is Enqueued, answer] for answer in answers])


def enqueue_one(state: State, draft: Draft, written: dict[str, str]) -> Enqueued | Refusal:
    """Submits a task with its terms, which are as on the wire.

    Refused: as a submit is; NOT_FOUND for a limit; ALREADY_EXISTS for a key."""
    new = draft.task
    task_id = new.id
    if task_id and is_known(state, task_id):
        joined = state.view.get(keys.FORGOTTEN + task_id)
        return Enqueued(joined or task_id, bool(joined))
    terms = _checked(state, draft, written)
    if isinstance(terms, Refusal):
        return terms
    key = key_in(new.queue, terms.unique) if terms.unique else b""
    hold = find_hold(state, key) if key else None
    if hold is not None and (answer := _meet(state, draft, terms, key, hold)) is not None:
        return answer
    refusal = why_full(state, 1, new.size)
    refusal = refusal or _why_no_lines(state, _new_lines(state, new, terms))
    refusal = refusal or (keep_webhook_queue(state) if terms.notify else None)
    queue = refusal or ensure_queue(state, new.queue)
    if not isinstance(queue, Queue):
        return queue
    if terms.debounce_ms:
        draft.delay_ms = terms.debounce_ms
    while hold is not None and (old := _waiting(state, hold)) is not None:
        end_waiting(state, old, CANCELLED, f"replaced by {shown(task_id)}")
        hold = find_hold(state, key)
    if hold is not None and not hold.kept_until:
        _add_successor(state, draft, key, hold)
    else:
        if key:
            take_key(state, key, task_id)
        add_task(state, draft, queue)
    return tuple.__new__(Enqueued, (task_id, False))  # the call takes twice as long


def _terms_size(terms: Terms) -> int:
    texts: str = terms.lane + terms.limits + terms.unique + terms.notify
    return len(texts.encode()) + _TERMS_SIZE if texts else 0


def _checked(state: State, draft: Draft, written: dict[str, str]) -> Terms | Refusal:
    """Gives the task its terms, and returns them if it is valid."""
    try:
        terms = read_terms(written)
    except ValueError as error:
        return refuse(ErrorCode.INVALID_REQUEST, f"terms: {error}")
    if terms.debounce_ms and (draft.delay_ms or draft.run_at_wall_ms is not None):
        return refuse(ErrorCode.INVALID_REQUEST, "debounce: cannot go with a delay or a date")
    for name in limit_names(terms.limits):
        if state.flow.find_limit(name) is None:
            text = f"there is no limit {name}; make it first: taskq limits put {name} --rate 10/s"
            return refuse(ErrorCode.NOT_FOUND, text)
    task = draft.task
    if task.terms is None and terms != NO_TERMS:
        task.terms = terms
        task.head_size += _terms_size(terms)
    return why_invalid(state, draft) or terms


def _new_lines(state: State, new: Task, terms: Terms) -> list[LineName]:
    if not (terms.lane or terms.limits):
        return []
    name = line_name(new)
    return [] if name in state.flow.named else [LineName(*name)]


def _why_no_lines(state: State, names: list[LineName]) -> Refusal | None:
    if not names:
        return None
    if len(state.flow.lines) + len(names) > LINE_COUNT_MAX:
        text = f"tasks of {LINE_COUNT_MAX} different lanes, names and limits have not ended"
        return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    for (queue, name), count in Counter([(one.queue, one.lane) for one in names]).items():
        lane = state.flow.lanes.get(queue, {}).get(name)
        if name and count + (len(lane.lines) if lane else 0) > LINES_PER_LANE_MAX:
            text = f"lane {name} has {LINES_PER_LANE_MAX} different names, priorities and limits"
            return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    return None


def _why_not_all(state: State, tasks: list[tuple[Draft, Any]]) -> Refusal | None:
    """Why one of the tasks might be refused. Each counts as a new one, though it may join."""
    taken: dict[bytes, bytes] = {}
    lines: list[LineName] = []
    queues: set[str] = set()
    count = size = 0
    for position, (draft, written) in enumerate(tasks):
        new = draft.task
        if new.id and is_known(state, new.id):
            continue
        terms = _checked(state, draft, written)
        if isinstance(terms, Terms) and terms.unique:
            key = key_in(new.queue, terms.unique)
            hold = find_hold(state, key)
            holder = taken.setdefault(key, hold.newest if hold else new.id)
            if terms.on_conflict == REFUSE and holder != new.id:
                terms = key_is_taken(holder)
        if isinstance(terms, Refusal):
            return terms._replace(message=f"tasks[{position}]: {terms.message}")
        lines += _new_lines(state, new, terms)
        queues.update((new.queue, WEBHOOK_QUEUE) if terms.notify else (new.queue,))
        count, size = count + 1, size + new.size
    known = state.queues.by_name
    if len(known) + sum(name not in known for name in queues) > QUEUE_COUNT_MAX:
        lasting = {name for name, queue in known.items() if not queue.is_spare}
        if len(lasting | queues) > QUEUE_COUNT_MAX:
            return refuse(ErrorCode.TOO_MANY_QUEUES, f"there may be {QUEUE_COUNT_MAX} queues")
    full = why_full(state, count, size) if count else None
    return full or _why_no_lines(state, sorted(set(lines)))


def _waiting(state: State, hold: Hold) -> Task | None:
    """The newest task of a key, if it waits."""
    task = None if hold.kept_until else load_task(state, hold.newest)
    return task if task is not None and task.state in WAITING_STATES else None


def _meet(
    state: State, draft: Draft, terms: Terms, key: bytes, hold: Hold
) -> Enqueued | Refusal | None:
    """The answer to a submit whose key is taken; None if it makes a task all the same."""
    new = draft.task
    if terms.on_conflict == REFUSE:
        return key_is_taken(hold.newest)
    if terms.on_conflict == REPLACE:
        return None
    if terms.debounce_ms:
        task = _waiting(state, hold)
        if task is None or task.name != new.name:
            return None
        refusal = _rewrite(state, task, draft)
        if refusal is not None:
            return refusal
        due = state.elapsed + terms.debounce_ms
        if terms.debounce_max_ms:
            due = min(due, hold.since_ms + terms.debounce_max_ms)
        if hold.successor:
            save_hold(state, key, hold._replace(due_clock=BY_ELAPSED, due_ms=due))
        elif task.state == SCHEDULED and not task.token:  # once it was due, it keeps its turn
            set_due(state, task, BY_ELAPSED, due)
        save_task(state, task)
    keep_joined(state, new.id, hold.newest)
    return Enqueued(hold.newest, joined=True)


def _rewrite(state: State, task: Task, draft: Draft) -> Refusal | None:
    """Gives a waiting task the payload and headers of a later submit."""
    new = draft.task
    size = new.payload_size
    head_size = new.head_size - _terms_size(new.terms or NO_TERMS)
    head_size += _terms_size(task.terms or NO_TERMS)
    growth = size + head_size - task.payload_size - task.head_size
    if growth > 0 and (refusal := why_full(state, 0, growth)) is not None:
        return refusal
    if size > CONTENT_SIZE_IN_HEAD:
        state.view.put(keys.PAYLOAD + task.id, pack_raw(draft.payload))
    elif task.payload_size > CONTENT_SIZE_IN_HEAD:
        state.view.delete(keys.PAYLOAD + task.id)
    task.content = new.content
    task.headers, task.payload_size, task.head_size = new.headers, size, head_size
    state.counters.add_waiting(growth, task.size)
    return None


def _add_successor(state: State, draft: Draft, key: bytes, hold: Hold) -> None:
    task = draft.task
    count_submitted(state, task)
    wait_until(state, task, SCHEDULED, NO_DUE, 0)
    store_task(state, task, draft.payload)
    clock, due = BY_ELAPSED, state.elapsed + draft.delay_ms
    if draft.run_at_wall_ms is not None:
        clock, due = BY_WALL, draft.run_at_wall_ms
    hold = Hold(hold.holder, state.elapsed, successor=task.id, due_clock=clock, due_ms=due)
    save_hold(state, key, hold)
