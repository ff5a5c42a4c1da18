"""Answers read-only queries about workflows.

`load_steps` returns the steps that a worker needs to replay a workflow. `read_steps` returns steps
for display. Other functions find the holder of a unique key, or explain why a workflow is
suspended.

Steps are ordered by their position. Received signals are steps, too. A restart drops a workflow's
steps, except for its unread signals.
"""

from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import LIST_LIMIT_MAX, MIB, WALL_MS_MAX
from taskq.machine.flow.room import Bound, unpack_bound, why_exceeded
from taskq.machine.flow.unique import find_hold, key_in
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.live.value_limit import value_size_max
from taskq.machine.reads.causes import due_wall_ms
from taskq.machine.reads.hiding import is_hidden
from taskq.machine.reads.queries import has_given_up
from taskq.machine.records import keys
from taskq.machine.records.record import unpack
from taskq.machine.rules.outcome import stale
from taskq.machine.steps.answers import dead_holder
from taskq.machine.steps.deadlocks import fatal_cycle
from taskq.machine.steps.lingering import may_linger
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import LOOK, ROOM, SIGNAL, TIMER, StepsHead, StoredStep, child_key
from taskq.machine.steps.runs import retries_left
from taskq.machine.steps.signals import awaits_redrive, is_in_doubt, is_unread
from taskq.machine.store.task import (
    BEGUN,
    BY_WALL,
    EXACT_VALUES,
    OWES_UNDOS,
    REPEATS_NAMES,
    SUSPENDED,
    Task,
    no_task,
    shown,
)
from taskq.messages.steps import (
    ROOM_NOTE,
    FindKey,
    FindReceiver,
    KeyHolder,
    LoadSteps,
    ReadSteps,
    Step,
    StepPage,
)
from taskq.messages.undos import decode_entry, serial_of
from taskq.results import Cause, WaitCode
from taskq.text.error_text import summary

# The maximum number of steps in a page for a worker.
LOAD_COUNT = LIST_LIMIT_MAX
# The maximum number of steps in a page for display. Each step may require loading a child.
_SHOWN_COUNT: Final = 200
# The maximum bytes of values and errors in a page. The first step is included even if it is larger.
_PAGE_SIZE: Final = 2 * MIB
# Steps of these kinds encode their values like the task's payload. All other values are JSON.
_FUNCTION_KINDS: Final = ("step", "child")
# The maximum number of waiting lists that are searched for a parent that waits for room.
_WAITING_LISTS_SEEN_MAX: Final = 50
# The maximum number of open children that are searched for a dead letter.
_CHILDREN_SEEN_MAX: Final = 20


def load_steps(state: State, query: LoadSteps, scope: KeyScope | None) -> StepPage | Refusal:
    """Returns a page of the steps that a worker has not cached, with the settings for its run.

    The possible refusals are NOT_FOUND and STALE_TOKEN.
    """
    lease = state.leases.valid(query.task_id, query.token)
    if lease is None:
        return stale(state, query.task_id)
    task = state.leases.task_of(lease)
    if not covers(scope, task.queue):
        return no_task(task.id)
    head = _head_of(state, task)
    # `origin` differs between tasks that reuse an id, and `generation` rises with each drop.
    is_cache_valid = (query.origin, query.generation) == (head.origin, head.generation)
    keeps_signals = not is_cache_valid and query.keeps_signals and _can_keep_signals(query, head)
    after = query.after if is_cache_valid or keeps_signals else 0
    page = _page(state, task, head, after, LOAD_COUNT)
    if head.signal_count and state.runs(levels.SIGNAL_BACKLOG):
        read_to = head.read_to if keeps_signals else {}
        page = page._replace(signal_count=head.signal_count, read_to=read_to, kept=keeps_signals)
    # `cancel_point` is set once the workflow's code has received the cancellation.
    is_cancellation_pending = head.cancel > 0 and not head.cancel_point
    page = page._replace(
        unknown_releases=task.unknown_releases,
        max_retries=task.max_retries,
        backoff_ms=task.backoff_ms,
        backoff_max_ms=task.backoff_max_ms,
        level=state.level,
        result_size_max=value_size_max(state),
        payload_size_max=state.settings.payload_size_max,
        passed=head.passed,
        lost_runs=task.expiries,
        fatal_error=_fatal_error(state, task),
        fatal_cycle=fatal_cycle(state, head, scope),
        stopping=count_stopping(state, head) if is_cancellation_pending else 0,
        may_linger=may_linger(state, lease, head, query.yields_to),
    )
    # `head.note` describes the latest wait, which followed the attempt `head.waited_attempt`. Only
    # the next attempt receives that description.
    if head.note and task.attempt == head.waited_attempt + 1:
        return page._replace(waited_for=head.note, waited_wall_ms=head.waited_wall)
    return page


def _fatal_error(state: State, task: Task) -> str:
    """Returns the error that would have killed the task, or an empty string.

    A task with pending compensation gets one extra run instead of dying (`rules/ending.py`).
    """
    if not task.steps & OWES_UNDOS:
        return ""
    if task.expiries > state.settings.max_lease_expiries:
        return f"{task.expiries} leases ended without an outcome"
    if task.retries <= task.max_retries:
        return ""
    record = state.view.get(keys.attempt_key(task.id, task.attempt - 1))
    # The error is the last field of an attempt's record.
    error: str = "" if record is None else unpack(record)[-1]
    return summary(error) or "no retry is left"


def count_stopping(state: State, head: StepsHead) -> int:
    """Returns the number of children that were asked to stop and are still running.

    The count is based on a flag in the children's leases. It omits children that are started
    workflows, because they receive their cancellation as a step instead.

    While children are still being cancelled in the background (`head.sweep`), the result is at
    least 1.
    """
    leases = state.leases.by_task
    prefix = child_key(head.id, b"")
    count = 0
    # Iterate over the leases or over the children, whichever are fewer.
    if len(leases) < head.open_children:
        for lease in leases.values():
            if lease.cancel_requested and state.view.get(prefix + lease.task_id) is not None:
                count += 1
    elif head.open_children:
        for key, _ in state.view.scan(prefix, None, head.open_children):
            child_lease = leases.get(key[len(prefix) :])
            if child_lease is not None and child_lease.cancel_requested:
                count += 1
    return max(count, 1) if head.sweep else count


def _can_keep_signals(query: LoadSteps, head: StepsHead) -> bool:
    """Returns whether a worker can keep its cached signals although steps have been dropped.

    The worker needs `head.read_to` to remove the dropped signals from its cache. That record goes
    back to the generation `head.read_since`, so the cache must be at least that recent.

    In addition, the last cached position (`query.after`) must not exceed `head.kept_to`, where the
    latest drop ended.
    """
    is_recent = query.origin == head.origin and query.generation >= head.read_since
    return is_recent and query.after <= head.kept_to and head.signal_count > 0


def read_steps(state: State, query: ReadSteps, scope: KeyScope | None) -> StepPage | Refusal:
    """Returns a page of steps for display. Refuses an unknown task with NOT_FOUND."""
    task = state.tasks.load(query.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(query.task_id)
    head = _head_of(state, task)
    page = _page(state, task, head, query.after, min(query.limit, _SHOWN_COUNT))
    hidden = is_hidden(state, task)
    shown_steps = []
    for stored in page.steps:
        step = _without_arguments(stored, hidden=hidden)
        # Never truncate an entry of the compensation log, because it could no longer be decoded.
        # `serial_of` is nonzero only for such entries.
        size_max = step.size if serial_of(step.kind, step.name) else query.value_size_max
        value = None if hidden or step.value is None else step.value[:size_max]
        # A timer that has received an answer reuses `child_id` for a task that is not a child.
        child = state.tasks.load(step.child_id) if step.child_id and step.kind != TIMER else None
        if child is None or child.parent != task.id or not covers(scope, child.queue):
            # If the child is unavailable, assume that it used its parent's encoding.
            encoding = _content_type(task) if step.kind.endswith(_FUNCTION_KINDS) else ""
            shown_steps.append(step._replace(value=value, content_type=encoding))
        else:
            shown_steps.append(
                step._replace(
                    value=value,
                    # A checksum would let viewers test guesses of the child's arguments.
                    digest=0 if is_hidden(state, child) else step.digest,
                    child_state=child.state,
                    child_has_steps=bool(child.steps & BEGUN),
                    child_suspended=bool(child.steps & SUSPENDED),
                    content_type=_content_type(child),
                )
            )
    signals = [step for step in shown_steps if step.kind == SIGNAL]
    unread = [step.number for step in signals if is_unread(state, head, step.name)]
    return page._replace(steps=shown_steps, hidden=hidden, unread=unread)


def _without_arguments(step: Step, *, hidden: bool) -> Step:
    """Removes the information about a step's arguments that only workers may see.

    An entry of the compensation log loses its embedded task. If the task's arguments are `hidden`,
    other steps lose `digest`, the checksum of their arguments.
    """
    if serial_of(step.kind, step.name):
        value = decode_entry(step.value)._replace(task=b"").encode()
        return step._replace(value=value, size=len(value))
    return step._replace(digest=0) if hidden else step


def _content_type(task: Task) -> str:
    return task.headers.get("content-type", "")


def _head_of(state: State, task: Task) -> StepsHead:
    """Returns a task's head for reading, or an empty head if the task has no steps."""
    head = state.memory(Workflows).read_head(task.id) if task.steps else None
    return head or StepsHead(task.id)


def _page(state: State, task: Task, head: StepsHead, after: int, count_max: int) -> StepPage:
    """Builds a page of at most `count_max` steps that follow the position `after`."""
    page_steps: list[Step] = []
    size_left = _PAGE_SIZE
    next_after: int | None = None
    previous = after
    for position, step in state.memory(Workflows).steps_after(head, after):
        size_left -= len(step.value or b"") + len(step.error)
        if page_steps and size_left < 0:
            next_after = previous
            break
        page_steps.append(_view(state, head, position, step))
        previous = position
        # If the page is full and more steps may follow, tell the caller where to continue.
        if position < head.last and (len(page_steps) == count_max or size_left < 0):
            next_after = position
            break
    return StepPage(
        steps=page_steps,
        after=next_after,
        ended=head.ended,
        told=head.told,
        last=head.last,
        generation=head.generation,
        cancel=head.cancel,
        retries_left=retries_left(task),
        state=task.state,
        parent=task.parent or None,
        count=head.step_count,
        size=head.size,
        hidden=False,
        wall_ms=state.wall,
        origin=head.origin,
        repeats_names=_repeats_names(state, task),
        life=head.life,
        exact_values=_has_exact_values(state, task),
    )


def _view(state: State, head: StepsHead, position: int, step: StoredStep) -> Step:
    """Converts a stored step to the form that replies use."""
    # Keyword arguments would make building a page a third slower.
    return Step(
        step.name,
        step.kind,
        step.made,
        position if step.outcome else 0,  # the position of the result, or 0 if there is none yet
        step.outcome,
        step.made_wall,
        step.ended_wall,
        step.value,
        len(step.value or b""),
        step.error_type,
        step.error,
        step.child_id,
        step.child_name,
        _due_wall_ms(state, step),
        head.is_dropped(step),
        asked=step.asked,
        digest=step.digest,
    )


def _repeats_names(state: State, task: Task) -> bool:
    """Returns whether the workflow may use a step name more than once."""
    if task.steps & BEGUN:
        return bool(task.steps & REPEATS_NAMES)
    return state.runs(levels.REPEATED_NAMES)


def _has_exact_values(state: State, task: Task) -> bool:
    """Returns whether the workflow uses the present conversions of values."""
    if task.steps & BEGUN:
        return bool(task.steps & EXACT_VALUES)
    return state.runs(levels.EXACT_VALUES)


def _due_wall_ms(state: State, step: StoredStep | None) -> int:
    """Returns the wall-clock time at which a pending timer fires, or 0 for any other step."""
    if step is None or step.outcome or step.kind != TIMER:
        return 0
    if step.due_clock == BY_WALL:
        return step.due_ms
    return min(state.wall + max(step.due_ms - state.elapsed, 0), WALL_MS_MAX)


def find_key(state: State, query: FindKey, scope: KeyScope | None) -> KeyHolder | Refusal:
    """Returns the task that receives the signals for a unique key, or refuses with NOT_FOUND."""
    key = key_in(query.queue, query.unique)
    hold = find_hold(state, key)
    if hold is None and covers(scope, query.queue):
        dead = dead_holder(state, key)
        if dead is not None and awaits_redrive(state, dead):
            return KeyHolder(dead.id)
    # `kept_until` is set if the holder has completed, but still reserves the key.
    if hold is None or hold.kept_until or not covers(scope, query.queue):
        text = f"queue {query.queue} has no unfinished task with this unique key"
        return refuse(ErrorCode.NOT_FOUND, text)
    # If the holder is being cancelled or rolled back, signals go to the task that is next in line.
    holder = state.tasks.load(hold.holder) if hold.successor else None
    if holder is not None and has_given_up(holder):
        return KeyHolder(hold.newest)
    return KeyHolder(hold.holder)


def find_receiver(state: State, query: FindReceiver, scope: KeyScope | None) -> KeyHolder | Refusal:
    """Calls `find_key` for a running task. Refuses an invalid lease with STALE_TOKEN."""
    if state.leases.valid(query.task_id, query.token) is None:
        return stale(state, query.task_id)
    return find_key(state, FindKey(query.queue, query.unique), scope)


def note_of(state: State, task: Task) -> str:
    """Returns the description of a task's latest wait."""
    return _head_of(state, task).note


def why_suspended(state: State, task: Task) -> Cause | None:
    """Returns what a suspended task waits for, or None if the task is not suspended."""
    if not task.steps & SUSPENDED:
        return None
    head = _head_of(state, task)
    timer = state.memory(Workflows).step_at(task.id, head.until) if head.until else None
    # A suspended task may have a due time of its own. That time is shown only if the task waits for
    # capacity (`ROOM_NOTE`). In other waits, it is merely the time of the next poll.
    pause_wall_ms = due_wall_ms(state, task) if head.note == ROOM_NOTE else 0
    cause = Cause(
        WaitCode.SUSPENDED.value,
        task.queue,
        since_wall_ms=task.moved_wall,
        until_wall_ms=pause_wall_ms or _due_wall_ms(state, timer),
        used=head.open_children,
        error=_doubt_of_children(state, head),
        note=head.note,
    )
    bound = _awaited_bound(state, task) if head.note == ROOM_NOTE else None
    refusal = None if bound is None else why_exceeded(state, bound)
    if bound is None or refusal is None:
        return cause
    return cause._replace(held_by=bound.queue, error=refusal.message)


def _doubt_of_children(state: State, head: StepsHead) -> str:
    """Names a child whose outcome an operator must decide after a restore, or returns ""."""
    if not (head.open_children and state.counters.by_state.dead):
        return ""
    prefix = child_key(head.id, b"")
    for key, _ in state.view.scan(prefix, None, min(head.open_children, _CHILDREN_SEEN_MAX)):
        child = state.tasks.load(key[len(prefix) :])
        if child is not None and is_in_doubt(state, child):
            return (
                f"its child {shown(child.id)} may have run before a restore, and is a dead letter."
                " A redrive runs that child, and deleting it fails it"
            )
    return ""


def _awaited_bound(state: State, task: Task) -> Bound | None:
    """Returns the bound in whose waiting list a parent is (`room.py`), if that is found quickly."""
    first_poll = LOOK + keys.u64(state.memory(Workflows).polls.low)
    parent_suffix = keys.u64(task.submitted_wall) + task.id
    # Each list has one poll, whose key ends with the list's packed bound.
    for key, _ in state.view.scan(LOOK, first_poll, _WAITING_LISTS_SEEN_MAX):
        packed_bound = key[len(first_poll) :]
        record = state.view.get(ROOM + packed_bound + parent_suffix)
        # The record begins with the token of the run that has waited. An older one is obsolete.
        if record is not None and unpack(record)[0] == task.token:
            return unpack_bound(packed_bound)
    return None
