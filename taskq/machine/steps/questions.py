"""Questions about steps: for a run, for people, and why a suspended task waits."""

from __future__ import annotations

from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import HIDE_ARGS_HEADER, LIST_LIMIT_MAX, MIB, WALL_MS_MAX
from taskq.machine.flow.unique import find_hold, key_in
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.live.value_limit import value_size_max
from taskq.machine.reads.causes import due_wall_ms
from taskq.machine.reads.queries import has_given_up
from taskq.machine.records import keys
from taskq.machine.records.record import unpack
from taskq.machine.rules.outcome import stale
from taskq.machine.steps.answers import dead_holder
from taskq.machine.steps.deadlocks import fatal_cycle
from taskq.machine.steps.lingering import may_linger
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import SIGNAL, TIMER, StepsHead, StoredStep, child_key
from taskq.machine.steps.runs import retries_left
from taskq.machine.steps.signals import awaits_redrive, is_unread
from taskq.machine.store.task import (
    BEGUN,
    BY_WALL,
    OWES_UNDOS,
    REPEATS_NAMES,
    SUSPENDED,
    Task,
    no_task,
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

# Steps in a page for a run.
LOAD_COUNT = LIST_LIMIT_MAX
# Steps in a page for people. Each may cost a read of its child.
_SHOWN_COUNT: Final = 200
# A page ends before the step that would exceed this, unless that is its first.
_PAGE_SIZE: Final = 2 * MIB
# The values of these kinds are encoded as their task's payload is. Those of all others are JSON.
_OF_FUNCTIONS: Final = ("step", "child")


def load_steps(state: State, question: LoadSteps, scope: KeyScope | None) -> StepPage | Refusal:
    """Refused: NOT_FOUND, STALE_TOKEN."""
    lease = state.leases.valid(question.task_id, question.token)
    if lease is None:
        return stale(state, question.task_id)
    task = state.leases.task_of(lease)
    if not covers(scope, task.queue):
        return no_task(task.id)
    head = _head_of(state, task)
    is_same = (question.origin, question.generation) == (head.origin, head.generation)
    is_kept = not is_same and question.keeps_signals and _has_backlog(question, head)
    page = _page(state, task, head, question.after if is_same or is_kept else 0, LOAD_COUNT)
    if head.signal_count and state.runs(levels.SIGNAL_BACKLOG):
        read_to = head.read_to if is_kept else {}
        page = page._replace(signal_count=head.signal_count, read_to=read_to, kept=is_kept)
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
        stopping=count_stopping(state, head) if head.cancel and not head.cancel_point else 0,
        may_linger=may_linger(state, lease, head, question.yields_to),
    )
    if head.note and task.attempt == head.waited_attempt + 1:
        return page._replace(waited_for=head.note, waited_wall_ms=head.waited_wall)
    return page


def _fatal_error(state: State, task: Task) -> str:
    """If a task is in its spare run (`rules/ending.py`), returns how the run before has ended."""
    if not task.steps & OWES_UNDOS:
        return ""
    if task.expiries > state.settings.max_lease_expiries:
        return f"{task.expiries} leases ended without an outcome"
    if task.retries <= task.max_retries:
        return ""
    record = state.view.get(keys.attempt_key(task.id, task.attempt - 1))
    error: str = "" if record is None else unpack(record)[-1]
    return summary(error) or "no retry is left"


def count_stopping(state: State, head: StepsHead) -> int:
    """How many open children were asked to stop and still run. A begun workflow is not among them:
    its cancel is a step, and no longer a mark on its lease.

    It looks at the leases or at the keys of the open children, whichever are fewer."""
    leases, prefix = state.leases.by_task, child_key(head.id, b"")
    if len(leases) < head.open_children:
        asked = [one for one in leases.values() if one.cancel_requested]
        count = sum([state.view.get(prefix + one.task_id) is not None for one in asked])
    else:
        found = state.view.scan(prefix, None, head.open_children) if head.open_children else []
        running = [leases.get(key[len(prefix) :]) for key, _ in found]
        count = sum([one is not None and one.cancel_requested for one in running])
    return max(count, 1) if head.sweep else count


def _has_backlog(question: LoadSteps, head: StepsHead) -> bool:
    """Whether only signals are left of what the reader has, and `read_to` tells which."""
    is_recent = question.origin == head.origin and question.generation >= head.read_since
    return is_recent and question.after <= head.kept_to and head.signal_count > 0


def read_steps(state: State, question: ReadSteps, scope: KeyScope | None) -> StepPage | Refusal:
    """Refused: NOT_FOUND."""
    task = state.tasks.load(question.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(question.task_id)
    head = _head_of(state, task)
    page = _page(state, task, head, question.after, min(question.limit, _SHOWN_COUNT))
    hidden = HIDE_ARGS_HEADER in task.headers
    shown = []
    for stored in page.steps:
        step = _without_arguments(stored, hidden=hidden)
        # A part of an entry of the undo log would be unreadable.
        size_max = step.size if serial_of(step.kind, step.name) else question.value_size_max
        value = None if hidden or step.value is None else step.value[:size_max]
        child = state.tasks.load(step.child_id) if step.child_id and step.kind != TIMER else None
        if child is None or child.parent != task.id or not covers(scope, child.queue):
            # Of a child that is gone, the encoding is taken to be its parent's.
            encoding = _content_type(task) if step.kind.endswith(_OF_FUNCTIONS) else ""
            shown.append(step._replace(value=value, content_type=encoding))
        else:
            shown.append(
                step._replace(
                    value=value,
                    child_state=child.state,
                    child_has_steps=bool(child.steps & BEGUN),
                    child_suspended=bool(child.steps & SUSPENDED),
                    content_type=_content_type(child),
                )
            )
    signals = [one for one in shown if one.kind == SIGNAL]
    unread = [one.number for one in signals if is_unread(state, head, one.name)]
    return page._replace(steps=shown, hidden=hidden, unread=unread)


def _without_arguments(step: Step, *, hidden: bool) -> Step:
    """Leaves out what only a run may learn about the arguments of a step."""
    if serial_of(step.kind, step.name):
        value = decode_entry(step.value)._replace(task=b"").encode()
        return step._replace(value=value, size=len(value))
    return step._replace(digest=0) if hidden else step


def _content_type(task: Task) -> str:
    return task.headers.get("content-type", "")


def _head_of(state: State, task: Task) -> StepsHead:
    head = state.memory(Workflows).read_head(task.id) if task.steps else None
    return head or StepsHead(task.id)


def _page(state: State, task: Task, head: StepsHead, after: int, count_max: int) -> StepPage:
    found: list[Step] = []
    room = _PAGE_SIZE
    more: int | None = None
    previous = after
    for position, step in state.memory(Workflows).steps_after(head, after):
        room -= len(step.value or b"") + len(step.error)
        if found and room < 0:
            more = previous
            break
        found.append(_view(state, head, position, step))
        previous = position
        if position < head.last and (len(found) == count_max or room < 0):
            more = position
            break
    return StepPage(
        steps=found,
        after=more,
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
    )


def _view(state: State, head: StepsHead, position: int, step: StoredStep) -> Step:
    # In the order of `Step`: with keywords a page costs a third more.
    return Step(
        step.name,
        step.kind,
        step.made,
        position if step.outcome else 0,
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
    if task.steps & BEGUN:
        return bool(task.steps & REPEATS_NAMES)
    return state.runs(levels.REPEATED_NAMES)


def _due_wall_ms(state: State, step: StoredStep | None) -> int:
    if step is None or step.outcome or step.kind != TIMER:
        return 0
    if step.due_clock == BY_WALL:
        return step.due_ms
    return min(state.wall + max(step.due_ms - state.elapsed, 0), WALL_MS_MAX)


def find_key(state: State, question: FindKey, scope: KeyScope | None) -> KeyHolder | Refusal:
    """Refused: NOT_FOUND."""
    key = key_in(question.queue, question.unique)
    hold = find_hold(state, key)
    dead = dead_holder(state, key) if hold is None and covers(scope, question.queue) else None
    if dead is not None and awaits_redrive(state, dead):
        return KeyHolder(dead.id)
    if hold is None or hold.kept_until or not covers(scope, question.queue):
        text = f"queue {question.queue} has no unfinished task with this unique key"
        return refuse(ErrorCode.NOT_FOUND, text)
    holder = state.tasks.load(hold.holder) if hold.successor else None
    return KeyHolder(hold.newest if holder is not None and has_given_up(holder) else hold.holder)


def find_receiver(
    state: State, question: FindReceiver, scope: KeyScope | None
) -> KeyHolder | Refusal:
    """Refused: STALE_TOKEN, NOT_FOUND."""
    if state.leases.valid(question.task_id, question.token) is None:
        return stale(state, question.task_id)
    return find_key(state, FindKey(question.queue, question.unique), scope)


def note_of(state: State, task: Task) -> str:
    """The note of a task's last wait."""
    return _head_of(state, task).note


def why_suspended(state: State, task: Task) -> Cause | None:
    """What a suspended task waits for; None for any other."""
    if not task.steps & SUSPENDED:
        return None
    head = _head_of(state, task)
    timer = state.memory(Workflows).step_at(task.id, head.until) if head.until else None
    # After any other pause the task only looks whether it can go on.
    pause_wall_ms = due_wall_ms(state, task) if head.note == ROOM_NOTE else 0
    return Cause(
        WaitCode.SUSPENDED.value,
        task.queue,
        since_wall_ms=task.moved_wall,
        until_wall_ms=pause_wall_ms or _due_wall_ms(state, timer),
        used=head.open_children,
        note=head.note,
    )
