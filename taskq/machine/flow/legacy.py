"""What a submit does at feature level 2 if its unique key is taken.

It joins any task of its key: also one whose TTL has passed, that is being cancelled, or that makes
this submit itself. A debounce changes only the payload, headers and time of the waiting task.
"""

from __future__ import annotations

from taskq.errors import Refusal
from taskq.machine.flow.debounce import take_content
from taskq.machine.flow.repeats import keep_joined
from taskq.machine.flow.unique import Hold, key_is_taken, newest_waiting, save_hold
from taskq.machine.live.state import State
from taskq.machine.rules.schedule import set_due
from taskq.machine.rules.submit import why_full
from taskq.machine.store.task import BY_ELAPSED, SCHEDULED, Draft, Task
from taskq.messages.flow import Enqueued
from taskq.messages.terms import NO_TERMS, REFUSE, REPLACE, terms_size


def meet(state: State, draft: Draft, key: bytes, hold: Hold) -> Enqueued | Refusal | None:
    """The answer to the submit; None if it makes a task all the same."""
    new = draft.task
    terms = new.terms or NO_TERMS
    if terms.on_conflict == REPLACE:
        return None
    if terms.on_conflict == REFUSE:
        return key_is_taken(hold.newest)
    if terms.debounce_ms:
        task = newest_waiting(state, hold)
        if task is None or task.name != new.name:
            return None
        if (refusal := _renew(state, key, hold, task, draft)) is not None:
            return refusal
    keep_joined(state, new.id, hold.newest, briefly=False)
    return Enqueued(hold.newest, joined=True)


def _renew(state: State, key: bytes, hold: Hold, task: Task, draft: Draft) -> Refusal | None:
    new, terms = draft.task, draft.task.terms or NO_TERMS
    head_size = new.head_size - terms_size(terms) + terms_size(task.terms or NO_TERMS)
    growth = new.payload_size + head_size - task.payload_size - task.head_size
    if growth > 0 and (refusal := why_full(state, 0, growth)) is not None:
        return refusal
    take_content(state, task, draft, head_size)
    due = state.elapsed + terms.debounce_ms
    if terms.debounce_max_ms:
        due = min(due, hold.since_ms + terms.debounce_max_ms)
    if hold.successor:
        save_hold(state, key, hold._replace(due_clock=BY_ELAPSED, due_ms=due))
    elif task.state == SCHEDULED and not task.token:
        set_due(state, task, BY_ELAPSED, due)
    state.tasks.save(task)
    return None
