"""Submitting with terms. `unique.py` says what happens if the unique key is taken.

The id of a submit that joined a task is remembered (`repeats.py`), so a repeat changes nothing.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final, cast

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import LINE_COUNT_MAX, LINES_PER_LANE_MAX, QUEUE_COUNT_MAX, WEBHOOK_QUEUE
from taskq.machine.flow import debounce, legacy, repeats
from taskq.machine.flow.lines.line import LineName
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.slots import why_no_slot
from taskq.machine.flow.lines.traffic import line_name
from taskq.machine.flow.room import may_pass_caps, why_no_room, why_no_room_for_all
from taskq.machine.flow.unique import (
    Hold,
    find_hold,
    is_passed,
    key_in,
    key_is_taken,
    living_hold,
    newest_waiting,
    outlast,
    save_hold,
    take_key,
)
from taskq.machine.flow.webhooks import keep_webhook_queue
from taskq.machine.live.queue import Queue, ensure_queue
from taskq.machine.live.state import State
from taskq.machine.rules.cancel import cancel
from taskq.machine.rules.ending import cancel_waiting
from taskq.machine.rules.schedule import wait_until
from taskq.machine.rules.submit import (
    RETRY_AFTER_MS,
    add_task,
    count_submitted,
    why_held_back,
    why_invalid,
)
from taskq.machine.store.task import (
    BY_ELAPSED,
    BY_WALL,
    CANCELLED,
    NO_DUE,
    OWES_UNDOS,
    SCHEDULED,
    Draft,
    Task,
    shown,
)
from taskq.messages.flow import Enqueue, Enqueued, NewTask
from taskq.messages.keyed_ids import FINGERPRINT
from taskq.messages.schedules import DUE_HEADER
from taskq.messages.terms import (
    NO_TERMS,
    PAST_CAPS,
    REFUSE,
    REPLACE,
    SUBMITTER,
    Terms,
    limit_names,
    read_terms,
    read_tokens,
    terms_size,
)
from taskq.results import BatchReply

_TERMS_AT: Final[int] = NewTask._fields.index("terms")
_REPLACED_BY: Final = "replaced by "


def enqueue(state: State, command: Enqueue) -> BatchReply | Refusal:
    """Many submits. With `atomic` the first that would be refused refuses the command."""
    members: list[list[Any]] = cast(Any, command.tasks)  # lists, as they came
    tasks = [(Draft(one), one[_TERMS_AT] if len(one) > _TERMS_AT else {}) for one in members]
    fingerprints = [
        repeats.take_fingerprint(state, draft, terms) if FINGERPRINT in terms else b""
        for draft, terms in tasks
    ]
    is_atomic = command.atomic and len(tasks) > 1
    if is_atomic and (refusal := _why_not_all(state, tasks, fingerprints)) is not None:
        return refusal
    answers = [
        _enqueue_once(state, draft, terms, fingerprints[at])
        if fingerprints[at]
        else enqueue_one(state, draft, terms)
        for at, (draft, terms) in enumerate(tasks)
    ]
    if command.atomic and not is_atomic and isinstance(only := answers[0], Refusal):
        return only
    return BatchReply([[type(answer) is Enqueued, answer] for answer in answers])


def _enqueue_once(
    state: State, draft: Draft, written: dict[str, str], fingerprint: bytes
) -> Enqueued | Refusal:
    if state.tasks.knows(draft.task.id):
        refusal = repeats.why_no_repeat(state, draft, fingerprint)
        return refusal or enqueue_one(state, draft, written)
    answer = enqueue_one(state, draft, written)
    if isinstance(answer, Enqueued):
        repeats.keep_fingerprint(state, draft.task.id, answer.task_id, fingerprint)
    return answer


def enqueue_one(
    state: State,
    draft: Draft,
    written: dict[str, str],
    *,
    may_join: bool = True,
    needs_room: bool = True,
) -> Enqueued | Refusal:
    """Submits a task with its terms, which are as on the wire. Without `may_join`, a task whose
    unique key is taken becomes the successor.

    Refused: as a submit is; NOT_FOUND for a limit; ALREADY_EXISTS for a key."""
    new = draft.task
    task_id = new.id
    if task_id and state.tasks.knows(task_id):
        joined = repeats.joined_by(state, task_id)
        return Enqueued(joined or task_id, bool(joined))
    terms = _checked(state, draft, written)
    if isinstance(terms, Refusal):
        return terms
    key = key_in(new.queue, terms.unique) if terms.unique else b""
    hold: Hold | None = None
    if key:
        is_legacy = state.lacks(levels.JOIN_ONLY_LIVING)
        hold = find_hold(state, key) if is_legacy else living_hold(state, key)
    if hold is not None and new.parent:
        return _child_meets(terms, hold)
    if (
        hold is not None
        and may_join
        and (answer := _meet(state, draft, written, key, hold)) is not None
    ):
        return answer
    refusal = None
    if needs_room and not new.parent:  # the parent of a child has asked for room
        replaced = newest_waiting(state, hold) if hold and terms.on_conflict == REPLACE else None
        refusal = why_no_room(state, draft, replaced) or why_held_back(state, new)
    refusal = refusal or _why_no_lines(state, _new_lines(state, new, terms))
    refusal = refusal or (keep_webhook_queue(state) if terms.notify else None)
    queue = refusal or ensure_queue(state, new.queue)
    if not isinstance(queue, Queue):
        return queue
    if terms.debounce_ms:
        draft.delay_ms = terms.debounce_ms
    if hold is not None:
        hold = _displace(state, draft, key, hold)
    if hold is not None and not hold.kept_until:
        _add_successor(state, draft, key, hold)
        if may_join and terms.on_conflict == REPLACE:
            _roll_back_holder(state, hold)
    else:
        if key:
            take_key(state, key, task_id)
        add_task(state, draft, queue)
    return tuple.__new__(Enqueued, (task_id, False))  # the call takes twice as long


def _checked(state: State, draft: Draft, written: dict[str, str]) -> Terms | Refusal:
    """Gives the task its terms, and returns them if it is valid."""
    try:
        if SUBMITTER in written and state.runs(levels.JOIN_ONLY_LIVING):
            written = dict(written)
            read_tokens(written.pop(SUBMITTER))
        if PAST_CAPS in written and state.runs(levels.CAPS):
            written = dict(written)
            is_asked = written.pop(PAST_CAPS) == "1"
            draft.is_past_caps = is_asked and may_pass_caps(state, draft.task.queue)
        terms = read_terms(written, state.level)
    except ValueError as error:
        return refuse(ErrorCode.INVALID_REQUEST, f"terms: {error}")
    if terms.debounce_ms and (draft.delay_ms or draft.run_at_wall_ms is not None):
        return refuse(ErrorCode.INVALID_REQUEST, "debounce: not allowed with a delay or a date")
    for name in limit_names(terms.limits):
        if state.memory(Flow).find_limit(name) is None:
            text = f"there is no limit {name}; make it first: taskq limits put {name} --rate 10/s"
            return refuse(ErrorCode.NOT_FOUND, text)
    task = draft.task
    if task.parent and (refusal := why_no_slot(state, task.parent, task.queue, terms)) is not None:
        return refusal
    if task.terms is None and terms != NO_TERMS:
        task.terms = terms
        task.head_size += terms_size(terms)
    return why_invalid(state, draft) or terms


def _new_lines(state: State, new: Task, terms: Terms) -> list[LineName]:
    if not (terms.lane or terms.limits):
        return []
    name = line_name(new)
    return [] if name in state.memory(Flow).line_by_name else [LineName(*name)]


def _why_no_lines(state: State, names: list[LineName]) -> Refusal | None:
    if not names:
        return None
    if len(state.memory(Flow).lines) + len(names) > LINE_COUNT_MAX:
        text = f"tasks of {LINE_COUNT_MAX} different lanes, names and limits have not ended"
        return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    for (queue, name), count in Counter([(one.queue, one.lane) for one in names]).items():
        lane = state.memory(Flow).find_lane(queue, name)
        if name and count + (len(lane.lines) if lane else 0) > LINES_PER_LANE_MAX:
            text = f"lane {name} has {LINES_PER_LANE_MAX} different names, priorities and limits"
            return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    return None


def _why_not_all(
    state: State, tasks: list[tuple[Draft, Any]], fingerprints: list[bytes]
) -> Refusal | None:
    """Why one of the tasks might be refused. Each counts as a new one, though it may join."""
    taken: dict[bytes, bytes] = {}
    lines: list[LineName] = []
    queues: set[str] = set()
    drafts: list[Draft] = []
    for position, (draft, written) in enumerate(tasks):
        new = draft.task
        if new.id and state.tasks.knows(new.id):
            fingerprint = fingerprints[position]
            if fingerprint and (other := repeats.why_no_repeat(state, draft, fingerprint)):
                return other._replace(message=f"tasks[{position}]: {other.message}")
            continue
        terms = _checked(state, draft, written)
        if isinstance(terms, Terms) and terms.unique:
            key = key_in(new.queue, terms.unique)
            hold = find_hold(state, key)
            if hold and state.runs(levels.JOIN_ONLY_LIVING) and is_passed(state, hold, written):
                hold = None
            holder = taken.setdefault(key, hold.newest if hold else new.id)
            if terms.on_conflict == REFUSE and holder != new.id:
                terms = key_is_taken(holder)
            elif terms.debounce_ms and hold is not None:
                terms = debounce.why_no_place(state, hold, new) or terms
        if isinstance(terms, Refusal):
            return terms._replace(message=f"tasks[{position}]: {terms.message}")
        if (refusal := why_held_back(state, new)) is not None:
            return refusal
        lines += _new_lines(state, new, terms)
        queues.update((new.queue, WEBHOOK_QUEUE) if terms.notify else (new.queue,))
        drafts.append(draft)
    known = state.queues.by_name
    if len(known) + sum(name not in known for name in queues) > QUEUE_COUNT_MAX:
        lasting = {name for name, queue in known.items() if not queue.is_spare}
        if len(lasting | queues) > QUEUE_COUNT_MAX:
            return refuse(ErrorCode.TOO_MANY_QUEUES, f"the limit is {QUEUE_COUNT_MAX} queues")
    return why_no_room_for_all(state, drafts) or _why_no_lines(state, sorted(set(lines)))


def _child_meets(terms: Terms, hold: Hold) -> Refusal:
    """`ALREADY_EXISTS` tells a workflow that no work is lost. Newer arguments would be."""
    taken = key_is_taken(hold.newest)
    if not terms.debounce_ms and terms.on_conflict != REPLACE:
        return taken
    text = f"{taken.message}; a child cannot replace or debounce it, so submit it inside a step"
    return refuse(ErrorCode.WRONG_STATE, text)


def _meet(
    state: State, draft: Draft, written: dict[str, str], key: bytes, hold: Hold
) -> Enqueued | Refusal | None:
    """The answer to a submit whose key is taken; None if it makes a task all the same."""
    if state.lacks(levels.JOIN_ONLY_LIVING):
        return legacy.meet(state, draft, key, hold)
    new = draft.task
    terms = new.terms or NO_TERMS
    if terms.on_conflict == REPLACE or is_passed(state, hold, written):
        return None
    if terms.on_conflict == REFUSE:
        return key_is_taken(hold.newest)
    if terms.debounce_ms:
        if (refusal := debounce.why_no_place(state, hold, new)) is not None:
            return refusal
        task = newest_waiting(state, hold)
        if task is None or not debounce.can_stand_for(state, task, new):
            return None
        refusal = keep_webhook_queue(state) if terms.notify else None
        refusal = refusal or debounce.renew(state, key, hold, task, draft)
        if refusal is not None:
            return refusal
    else:
        outlast(state, key, hold, draft)
    # A due time that has no task of its own can get one in a later backfill.
    repeats.keep_joined(state, new.id, hold.newest, briefly=DUE_HEADER in new.headers)
    return Enqueued(hold.newest, joined=True)


def _displace(state: State, draft: Draft, key: bytes, hold: Hold | None) -> Hold | None:
    """Cancels the waiting tasks of a key that a submit replaces. Returns who has the key then."""
    new = draft.task
    is_debounced = new.terms is not None and bool(new.terms.debounce_ms)
    while hold is not None and (old := newest_waiting(state, hold)) is not None:
        if is_debounced and state.runs(levels.DEBOUNCE_TAKES_OVER):
            if debounce.must_stay(state, old, new):
                break
            debounce.take_over(state, hold, old, draft)
        cancel_waiting(state, old, _REPLACED_BY + shown(new.id))
        hold = find_hold(state, key)
    return hold


def _roll_back_holder(state: State, hold: Hold) -> None:
    """Cancels a replaced workflow if it has undos pending, and so leaves nothing half done."""
    holder = state.tasks.load(hold.holder) if state.step_counts.is_used else None
    if holder is not None and holder.steps & OWES_UNDOS:
        cancel(state, holder, force=False)


def was_displaced(task: Task) -> bool:
    """Whether a task was cancelled for a later submit of its unique key."""
    return task.state == CANCELLED and task.reason.startswith(_REPLACED_BY)


def _add_successor(state: State, draft: Draft, key: bytes, hold: Hold) -> None:
    task = draft.task
    terms = task.terms or NO_TERMS
    count_submitted(state, task)
    wait_until(state, task, SCHEDULED, NO_DUE, 0)
    state.tasks.add(task, draft.payload)
    clock, due = BY_ELAPSED, state.elapsed + draft.delay_ms
    if draft.run_at_wall_ms is not None:
        clock, due = BY_WALL, draft.run_at_wall_ms
    new = Hold(hold.holder, state.elapsed, successor=task.id, due_clock=clock, due_ms=due)
    if state.runs(levels.SUCCESSOR_REPLACES_RETRY):
        replaces = terms.on_conflict == REPLACE or bool(terms.debounce_ms)
        keeps_holder = not (replaces and hold.holder in state.leases.by_task)
        new = new._replace(keeps_holder=keeps_holder, holder_since_ms=hold.since_ms)
        new = new._replace(wanted_until=hold.wanted_until)
    save_hold(state, key, new)
