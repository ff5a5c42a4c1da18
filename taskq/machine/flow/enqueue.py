"""Handles `Enqueue`, the command that submits tasks with *terms*.

Terms are a task's additional options, such as a unique key, a lane (tenant), limits or a webhook.
They arrive as a dictionary of strings.

If the unique key is taken, the submit may *join* the existing task: it returns that task's id and
creates nothing. It may also be refused, replace the task, or create a *successor* that waits for
the task to end. `unique.py` has the full table, and defines `Hold`, the record of a key.

Clients may repeat a submit safely. The ids of submits that joined a task are remembered for that
purpose (`repeats.py`).

Functions whose names begin with `why_` return a refusal, or None if there is no objection.
"""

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
from taskq.machine.flow.room import may_exceed_caps, why_no_room, why_no_room_for_all
from taskq.machine.flow.unique import (
    Hold,
    extend_ttl,
    find_hold,
    is_unjoinable,
    key_in,
    key_is_taken,
    newest_waiting,
    save_hold,
    take_key,
    unexpired_hold,
)
from taskq.machine.flow.webhooks import keep_webhook_queue
from taskq.machine.live.queue import Queue, ensure_queue
from taskq.machine.live.state import State
from taskq.machine.rules.cancel import cancel
from taskq.machine.rules.capacity import RETRY_AFTER_MS
from taskq.machine.rules.ending import REPLACED_BY, cancel_waiting
from taskq.machine.rules.schedule import wait_until
from taskq.machine.rules.submit import (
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

_TERMS_INDEX: Final[int] = NewTask._fields.index("terms")


def enqueue(state: State, command: Enqueue) -> BatchReply | Refusal:
    """Submits a batch of tasks, and returns an answer for each.

    If the command is `atomic` and any task would be refused, the whole command is refused.
    """
    members: list[list[Any]] = cast(Any, command.tasks)  # Each task arrives as a list of fields.
    tasks: list[tuple[Draft, Any]] = []
    fingerprints: list[bytes] = []
    for fields in members:
        draft = Draft(fields)
        raw_terms = fields[_TERMS_INDEX] if len(fields) > _TERMS_INDEX else {}
        # Only a submit with an idempotency key has a fingerprint, which is a hash of its content.
        fingerprint = b""
        if FINGERPRINT in raw_terms:
            fingerprint = repeats.take_fingerprint(state, draft, raw_terms)
        tasks.append((draft, raw_terms))
        fingerprints.append(fingerprint)

    # An atomic batch is checked before any of its tasks is submitted. A single task needs no such
    # check: if the task is refused, that refusal becomes the reply to the whole command.
    is_batch = len(tasks) > 1
    if command.atomic and is_batch:
        refusal = _why_not_all(state, tasks, fingerprints)
        if refusal is not None:
            return refusal

    answers: list[Enqueued | Refusal] = []
    for position, (draft, raw_terms) in enumerate(tasks):
        if fingerprints[position]:
            answers.append(_enqueue_once(state, draft, raw_terms, fingerprints[position]))
        else:
            answers.append(enqueue_one(state, draft, raw_terms))
    if command.atomic and not is_batch:
        only_answer = answers[0]
        if isinstance(only_answer, Refusal):
            return only_answer
    # Each item of the reply is the pair [succeeded, answer].
    return BatchReply([[type(answer) is Enqueued, answer] for answer in answers])


def _enqueue_once(
    state: State, draft: Draft, raw_terms: dict[str, str], fingerprint: bytes
) -> Enqueued | Refusal:
    """Submits a task with an idempotency key. `fingerprint` identifies the request's content."""
    if state.tasks.knows(draft.task.id):
        refusal = repeats.why_no_repeat(state, draft, fingerprint)
        return refusal or enqueue_one(state, draft, raw_terms)
    answer = enqueue_one(state, draft, raw_terms)
    if isinstance(answer, Enqueued):
        repeats.keep_fingerprint(state, draft.task.id, answer.task_id, fingerprint)
    return answer


def enqueue_one(
    state: State,
    draft: Draft,
    raw_terms: dict[str, str],
    *,
    may_join: bool = True,
    needs_room: bool = True,
) -> Enqueued | Refusal:
    """Submits one task with its terms.

    - `raw_terms`: the terms as the client sent them.
    - `may_join`: if false, the submit creates a task even if its unique key is taken.
    - `needs_room`: if false, the capacity of the queue is not checked.

    Besides the refusals of a plain submit, this returns `NOT_FOUND` for an unknown limit, and
    `ALREADY_EXISTS` for a unique key that is taken.
    """
    new = draft.task
    task_id = new.id
    if task_id and state.tasks.knows(task_id):
        # This is a repeated submit, so give the same answer as the first time.
        joined_id = repeats.joined_by(state, task_id)
        return Enqueued(joined_id or task_id, joined=bool(joined_id))
    terms = attach_terms(state, draft, raw_terms)
    if isinstance(terms, Refusal):
        return terms
    key = key_in(new.queue, terms.unique) if terms.unique else b""
    hold: Hold | None = None
    if key:
        # The rules of older versions let a submit join a task whose TTL has passed.
        is_legacy = state.lacks(levels.JOIN_ONLY_LIVING)
        hold = find_hold(state, key) if is_legacy else unexpired_hold(state, key)
    if hold is not None and new.parent:
        return _refuse_child(terms, hold)
    if hold is not None and may_join:
        answer = _resolve_conflict(state, draft, raw_terms, key, hold)
        if answer is not None:
            return answer

    refusal = None
    # A workflow has already checked the capacity for the child tasks that it submits.
    if needs_room and not new.parent:
        replaced: Task | None = None
        if hold and terms.on_conflict == REPLACE:
            replaced = newest_waiting(state, hold)
        refusal = why_no_room(state, draft, replaced) or why_held_back(state, new)
    refusal = refusal or _why_no_lines(state, _new_lines(state, new, terms))
    if terms.notify:
        refusal = refusal or keep_webhook_queue(state)
    queue_or_refusal = refusal or ensure_queue(state, new.queue)
    if not isinstance(queue_or_refusal, Queue):
        return queue_or_refusal

    if terms.debounce_ms:
        draft.delay_ms = terms.debounce_ms
    if hold is None:
        if key:
            take_key(state, key, task_id)
        add_task(state, draft, queue_or_refusal)
    else:
        replaces = may_join and terms.on_conflict == REPLACE
        _add_with_taken_key(state, draft, queue_or_refusal, key, hold, replaces=replaces)
    # This is `Enqueued(task_id, joined=False)`, but twice as fast.
    return tuple.__new__(Enqueued, (task_id, False))


def _add_with_taken_key(
    state: State, draft: Draft, queue: Queue, key: bytes, hold: Hold, *, replaces: bool
) -> None:
    """Adds a task in place of its key's waiting tasks, or as the successor of the key's holder."""
    remaining = _displace(state, draft, key, hold)
    # `kept_until` is set only if the holder has completed. There is then no task to wait for.
    if remaining is not None and not remaining.kept_until:
        _add_successor(state, draft, key, remaining)
        if replaces:
            _roll_back_holder(state, remaining)
    else:
        take_key(state, key, draft.task.id)
        add_task(state, draft, queue)


def attach_terms(state: State, draft: Draft, raw_terms: dict[str, str]) -> Terms | Refusal:
    """Parses the terms, and attaches them to the draft's task.

    Returns the parsed terms, or a refusal if the terms or the task are invalid.
    """
    try:
        # SUBMITTER identifies the running task that sends the submit. PAST_CAPS asks to exceed the
        # queue's cap on waiting tasks. Both concern only the submit, and are not stored with the
        # task.
        if SUBMITTER in raw_terms and state.runs(levels.JOIN_ONLY_LIVING):
            raw_terms = dict(raw_terms)
            read_tokens(raw_terms.pop(SUBMITTER))  # Raises ValueError if the term is malformed.
        if PAST_CAPS in raw_terms and state.runs(levels.CAPS):
            raw_terms = dict(raw_terms)
            wants_exemption = raw_terms.pop(PAST_CAPS) == "1"
            draft.is_past_caps = wants_exemption and may_exceed_caps(state, draft.task.queue)
            draft.is_past_depth = wants_exemption
        terms = read_terms(raw_terms, state.level)
    except ValueError as error:
        return refuse(ErrorCode.INVALID_REQUEST, f"terms: {error}")
    if terms.debounce_ms and (draft.delay_ms or draft.run_at_wall_ms is not None):
        return refuse(ErrorCode.INVALID_REQUEST, "debounce: not allowed with a delay or a date")
    for name in limit_names(terms.limits):
        if state.memory(Flow).find_limit(name) is None:
            text = f"there is no limit {name}; make it first: taskq limits put {name} --rate 10/s"
            return refuse(ErrorCode.NOT_FOUND, text)
    task = draft.task
    if task.parent:
        refusal = why_no_slot(state, task.parent, task.queue, terms)
        if refusal is not None:
            return refusal
    # The check of an atomic batch may have attached the terms already.
    if task.terms is None and terms != NO_TERMS:
        task.terms = terms
        task.head_size += terms_size(terms)
    return why_invalid(state, draft) or terms


def _new_lines(state: State, new: Task, terms: Terms) -> list[LineName]:
    """Returns a list with the line that must be created for a task, or an empty list.

    A line is a group of waiting tasks with the same queue, priority, lane, name and limits.
    """
    if not (terms.lane or terms.limits):
        return []
    name = line_name(new)
    if name in state.memory(Flow).line_by_name:
        return []
    return [LineName(*name)]


def _why_no_lines(state: State, names: list[LineName]) -> Refusal | None:
    """Returns a refusal if these new lines would be too many for the cluster or for a lane."""
    if not names:
        return None
    if len(state.memory(Flow).lines) + len(names) > LINE_COUNT_MAX:
        text = f"tasks of {LINE_COUNT_MAX} different lanes, names and limits have not ended"
        return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    new_counts = Counter([(line.queue, line.lane) for line in names])
    for (queue, name), new_count in new_counts.items():
        lane = state.memory(Flow).find_lane(queue, name)
        existing_count = len(lane.lines) if lane else 0
        # Tasks without a lane have an empty lane name, and this bound does not apply to them.
        if name and existing_count + new_count > LINES_PER_LANE_MAX:
            text = f"lane {name} has {LINES_PER_LANE_MAX} different names, priorities and limits"
            return refuse(ErrorCode.QUEUE_FULL, text, RETRY_AFTER_MS)
    return None


def _why_not_all(
    state: State, tasks: list[tuple[Draft, Any]], fingerprints: list[bytes]
) -> Refusal | None:
    """Returns a refusal if any task of an atomic batch might be refused.

    The check is conservative. It counts each submit as a new task, although some may join others.
    """
    holders: dict[bytes, bytes] = {}
    lines: list[LineName] = []
    queues: set[str] = set()
    drafts: list[Draft] = []
    for position, (draft, raw_terms) in enumerate(tasks):
        new = draft.task
        if new.id and state.tasks.knows(new.id):
            if fingerprints[position]:
                refusal = repeats.why_no_repeat(state, draft, fingerprints[position])
                if refusal is not None:
                    return _with_position(refusal, position)
            continue
        terms = attach_terms(state, draft, raw_terms)
        if isinstance(terms, Refusal):
            return _with_position(terms, position)
        if terms.unique:
            refusal = _why_key_conflicts(state, new, terms, raw_terms, holders)
            if refusal is not None:
                return _with_position(refusal, position)
        refusal = why_held_back(state, new)
        if refusal is not None:
            return refusal
        lines += _new_lines(state, new, terms)
        queues.add(new.queue)
        if terms.notify:
            queues.add(WEBHOOK_QUEUE)
        drafts.append(draft)
    existing = state.queues.by_name
    new_queues = [name for name in queues if name not in existing]
    if len(existing) + len(new_queues) > QUEUE_COUNT_MAX:
        # Spare (unused) queues do not count, because they are deleted to make space for new ones.
        in_use = {name for name, queue in existing.items() if not queue.is_spare}
        if len(in_use | queues) > QUEUE_COUNT_MAX:
            return refuse(ErrorCode.TOO_MANY_QUEUES, f"the limit is {QUEUE_COUNT_MAX} queues")
    return why_no_room_for_all(state, drafts) or _why_no_lines(state, sorted(set(lines)))


def _why_key_conflicts(
    state: State, new: Task, terms: Terms, raw_terms: dict[str, str], holders: dict[bytes, bytes]
) -> Refusal | None:
    """Returns a refusal if a task of an atomic batch would be refused because of its unique key.

    `holders` maps each key seen so far in the batch to the id of its task, and is updated.
    """
    key = key_in(new.queue, terms.unique)
    hold = find_hold(state, key)
    if hold and state.runs(levels.JOIN_ONLY_LIVING) and is_unjoinable(state, hold, raw_terms):
        hold = None
    # If no existing task has the key, it goes to the first task of the batch that asks for it.
    holder = holders.setdefault(key, hold.newest if hold else new.id)
    if terms.on_conflict == REFUSE and holder != new.id:
        return key_is_taken(holder)
    if terms.debounce_ms and hold is not None:
        return debounce.why_no_successor(state, hold, new)
    return None


def _with_position(refusal: Refusal, position: int) -> Refusal:
    return refusal._replace(message=f"tasks[{position}]: {refusal.message}")


def _refuse_child(terms: Terms, hold: Hold) -> Refusal:
    """Returns the refusal for a workflow's child whose unique key is taken.

    `ALREADY_EXISTS` tells the workflow that another task does the work. That would be wrong for a
    debouncing or replacing child, whose newer arguments are lost. Such a child gets `WRONG_STATE`.
    """
    taken = key_is_taken(hold.newest)
    if not terms.debounce_ms and terms.on_conflict != REPLACE:
        return taken
    text = f"{taken.message}; a child cannot replace or debounce it, so submit it inside a step"
    return refuse(ErrorCode.WRONG_STATE, text)


def _resolve_conflict(
    state: State, draft: Draft, raw_terms: dict[str, str], key: bytes, hold: Hold
) -> Enqueued | Refusal | None:
    """Joins or refuses a submit whose key is taken. Returns None if it needs its own task."""
    if state.lacks(levels.JOIN_ONLY_LIVING):
        return legacy.meet(state, draft, key, hold)
    new = draft.task
    terms = new.terms or NO_TERMS
    if terms.on_conflict == REPLACE or is_unjoinable(state, hold, raw_terms):
        return None
    if terms.on_conflict == REFUSE:
        return key_is_taken(hold.newest)
    if terms.debounce_ms:
        refusal = debounce.why_no_successor(state, hold, new)
        if refusal is not None:
            return refusal
        task = newest_waiting(state, hold)
        if task is None or not debounce.can_merge(state, task, new):
            return None
        refusal = keep_webhook_queue(state) if terms.notify else None
        refusal = refusal or debounce.renew(state, key, hold, task, draft)
        if refusal is not None:
            return refusal
    else:
        extend_ttl(state, key, hold, draft)
    # `DUE_HEADER` marks a submit from a schedule. Its id is remembered only briefly. Otherwise, a
    # later backfill of the same due time would be taken for a repeat, and create no task.
    repeats.keep_joined(state, new.id, hold.newest, briefly=DUE_HEADER in new.headers)
    return Enqueued(hold.newest, joined=True)


def _displace(state: State, draft: Draft, key: bytes, hold: Hold | None) -> Hold | None:
    """Cancels the key's waiting tasks that the submit replaces. Returns the remaining hold."""
    new = draft.task
    is_debounced = new.terms is not None and bool(new.terms.debounce_ms)
    while hold is not None:
        old = newest_waiting(state, hold)
        if old is None:
            break
        if is_debounced and state.runs(levels.DEBOUNCE_TAKES_OVER):
            if debounce.must_stay(state, old, new):
                break
            debounce.take_over(state, hold, old, draft)
        cancel_waiting(state, old, REPLACED_BY + shown(new.id))
        hold = find_hold(state, key)
    return hold


def _roll_back_holder(state: State, hold: Hold) -> None:
    """Cancels the key's holder if it is a workflow with pending compensations.

    The cancellation makes the workflow run those compensations.
    """
    if not state.step_counts.is_used:
        return  # The cluster has no workflows.
    holder = state.tasks.load(hold.holder)
    if holder is not None and holder.steps & OWES_UNDOS:
        cancel(state, holder, force=False)


def was_displaced(task: Task) -> bool:
    """Returns whether a task was cancelled in favour of a later submit with its unique key."""
    return task.state == CANCELLED and task.reason.startswith(REPLACED_BY)


def _add_successor(state: State, draft: Draft, key: bytes, hold: Hold) -> None:
    """Adds a task that waits for the key's holder to end. Its due time is kept in the hold."""
    task = draft.task
    terms = task.terms or NO_TERMS
    count_submitted(state, task)
    wait_until(state, task, SCHEDULED, NO_DUE, 0)
    state.tasks.add(task, draft.payload)
    clock = BY_ELAPSED
    due = state.elapsed + draft.delay_ms
    if draft.run_at_wall_ms is not None:
        clock = BY_WALL
        due = draft.run_at_wall_ms
    new_hold = Hold(hold.holder, state.elapsed, successor=task.id, due_clock=clock, due_ms=due)
    if state.runs(levels.SUCCESSOR_REPLACES_RETRY):
        replaces = terms.on_conflict == REPLACE or bool(terms.debounce_ms)
        holder_is_running = hold.holder in state.leases.by_task
        # `keeps_holder` says whether a failed holder is still retried before its successor runs.
        new_hold = new_hold._replace(
            keeps_holder=not (replaces and holder_is_running),
            holder_since_ms=hold.since_ms,
            wanted_until=hold.wanted_until,
        )
    save_hold(state, key, new_hold)
