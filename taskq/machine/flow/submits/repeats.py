"""Submits with an idempotency key, from feature level 3 on.

Such a submit has a fingerprint, and its task gets a keyed id (`taskq/keyed_ids.py`). A receipt
keeps the fingerprint for as long as the task's id is known, so another request with that key is
refused. A task from before that level has the id that was sent, and no receipt.
"""

from __future__ import annotations

from typing import Final

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.keyed_ids import ANOTHER_BODY, FINGERPRINT, FINGERPRINT_SIZE, SINCE_LEVEL, keyed_id
from taskq.machine.flow.submits.joined import fingerprint_of, joined_by, keep_receipt
from taskq.machine.live.state import State
from taskq.machine.store.draft import Draft
from taskq.machine.store.task import ENDED_STATES, Task

# No queue has this name.
_RECEIPTS: Final = "/receipts"


def task_behind(state: State, task_id: bytes) -> Task | None:
    """The task that a submit with this id has made or joined."""
    return state.tasks.load(joined_by(state, task_id) or task_id)


def take_fingerprint(state: State, draft: Draft, written: dict[str, str]) -> bytes:
    """Takes a valid fingerprint out of the terms, and gives the task its id. Empty if there is
    none; an invalid one is refused as an unknown term."""
    new = draft.task
    try:
        fingerprint = bytes.fromhex(written[FINGERPRINT])
    except ValueError:
        return b""
    if len(fingerprint) != FINGERPRINT_SIZE or not new.id or not state.runs(SINCE_LEVEL):
        return b""
    del written[FINGERPRINT]
    own = keyed_id(new.queue, new.id)
    earlier = None if state.tasks.knows(own) else task_behind(state, new.id)
    if earlier is None or earlier.queue != new.queue:
        new.id = own
    return fingerprint


def why_no_repeat(state: State, draft: Draft, fingerprint: bytes) -> Refusal | None:
    """The refusal of a submit whose id is known, if that was used for another request."""
    kept = fingerprint_of(state, keyed_id(_RECEIPTS, draft.task.id))
    is_same = kept == fingerprint if kept else _may_be_the_same(state, draft)
    return None if is_same else refuse(ErrorCode.ALREADY_EXISTS, ANOTHER_BODY)


def _may_be_the_same(state: State, draft: Draft) -> bool:
    """Without a receipt, as far as the task still tells."""
    new, task = draft.task, state.tasks.load(draft.task.id)
    if task is None or (task.terms is not None and task.terms.debounce_ms):
        return True
    if (task.name, task.payload_size) != (new.name, new.payload_size):
        return False
    return task.state in ENDED_STATES or state.tasks.payload_of(task) == draft.payload


def keep_fingerprint(state: State, submit_id: bytes, task_id: bytes, fingerprint: bytes) -> None:
    """The first submit with `submit_id` has made or joined a task."""
    keep_receipt(state, keyed_id(_RECEIPTS, submit_id), task_id, fingerprint)
