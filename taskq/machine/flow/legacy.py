"""Handles a submit whose unique key is taken, by the older rules of feature level 2.

A cluster follows these rules until an upgrade raises its feature level. They differ from the
current rules in `unique.py` and `debounce.py` in two ways:

- A submit can *join* the existing task, which means returning that task's id and creating nothing.
  The older rules allow this even if the task has outlived its TTL, is being cancelled, or has sent
  the submit itself.
- A debounce changes only the payload, headers and due time of the waiting task.
"""

from taskq.errors import Refusal
from taskq.machine.flow.debounce import take_content
from taskq.machine.flow.repeats import keep_joined
from taskq.machine.flow.unique import Hold, key_is_taken, newest_waiting, save_hold
from taskq.machine.live.state import State
from taskq.machine.rules.capacity import why_full
from taskq.machine.rules.schedule import set_due
from taskq.machine.store.task import BY_ELAPSED, SCHEDULED, Draft, Task
from taskq.messages.flow import Enqueued
from taskq.messages.terms import NO_TERMS, REFUSE, REPLACE, terms_size


def meet(state: State, draft: Draft, key: bytes, hold: Hold) -> Enqueued | Refusal | None:
    """Joins or refuses the submit. Returns None if the submit needs its own task.

    `hold` is the record of the unique key, and `draft` is the submitted task.
    """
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
        refusal = _renew(state, key, hold, task, draft)
        if refusal is not None:
            return refusal
    keep_joined(state, new.id, hold.newest, briefly=False)
    return Enqueued(hold.newest, joined=True)


def _renew(state: State, key: bytes, hold: Hold, task: Task, draft: Draft) -> Refusal | None:
    """Debounces a waiting task: gives it the draft's payload and headers, and postpones it."""
    new = draft.task
    terms = draft.task.terms or NO_TERMS
    # `head_size` is the size of the metadata, including the options (`terms`). The task takes the
    # draft's headers but keeps its own options.
    head_size = new.head_size - terms_size(terms) + terms_size(task.terms or NO_TERMS)
    growth = new.payload_size + head_size - task.payload_size - task.head_size
    if growth > 0:
        refusal = why_full(state, task.queue, task.name, count=0, size=growth, delayed=False)
        if refusal is not None:
            return refusal
    take_content(state, task, draft, head_size)
    due = state.elapsed + terms.debounce_ms
    if terms.debounce_max_ms:
        due = min(due, hold.since_ms + terms.debounce_max_ms)
    if hold.successor:
        # The task waits for an earlier task with the same key, so its due time is in the hold.
        save_hold(state, key, hold._replace(due_clock=BY_ELAPSED, due_ms=due))
    elif task.state == SCHEDULED and not task.token:  # The task has never run.
        set_due(state, task, BY_ELAPSED, due)
    state.tasks.save(task)
    return None
