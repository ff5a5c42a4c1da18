"""Recognises repeats of submits that have no task under their own id.

A submit that joined a task by its unique key leaves its id, with that task's id as a note. From
feature level 3 on, it is known for as long as the id of that task: after the first window the note
also has the time at which that ended, and the id is looked at again in growing steps.

A submit with an idempotency key has a fingerprint, and its task gets a keyed id
(`taskq/messages/keyed_ids.py`).
It leaves a receipt: such an id, with the fingerprint after the task's id.
So another request with that key is refused. A task from before feature level 3 has the id that was
sent, and no receipt.
"""

from __future__ import annotations

from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.store.task import COMPLETED, ENDED_STATES, RECORD_SIZE, Draft, Task
from taskq.messages.keyed_ids import ANOTHER_BODY, FINGERPRINT, FINGERPRINT_SIZE, keyed_id

# No queue has this name.
_RECEIPTS: Final = "/receipts"

# The longest step: a joined id is known for at most this much longer than its task. Six hours.
_STEP_MS_MAX: Final = 21_600_000
# Follows the task's id in the note of a joined id that is known for one window only.
_BRIEF: Final = b"-"
_RECEIPT_SIZE: Final[int] = ID_SIZE + FINGERPRINT_SIZE


def keep_joined(state: State, task_id: bytes, joined_id: bytes, *, briefly: bool) -> None:
    """Keeps the id of a submit that joined a task. `briefly`: only for the repeat window."""
    note = joined_id + _BRIEF if briefly else joined_id
    state.tasks.forgotten_ids.add(task_id, state.window_end(state.elapsed), note)


def joined_by(state: State, task_id: bytes) -> bytes:
    """The task that the submit with this id has joined; empty if it has joined none."""
    return state.tasks.forgotten_ids.note_of(task_id)[:ID_SIZE]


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
    if len(fingerprint) != FINGERPRINT_SIZE or not new.id or state.lacks(levels.KEYED_IDS):
        return b""
    del written[FINGERPRINT]
    own = keyed_id(new.queue, new.id)
    earlier = None if state.tasks.knows(own) else task_behind(state, new.id)
    if earlier is None or earlier.queue != new.queue:
        new.id = own
    return fingerprint


def why_no_repeat(state: State, draft: Draft, fingerprint: bytes) -> Refusal | None:
    """The refusal of a submit whose id is known, if that was used for another request."""
    note = state.tasks.forgotten_ids.note_of(keyed_id(_RECEIPTS, draft.task.id))
    kept = note[ID_SIZE : _since_at(note)]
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
    """The first submit with `submit_id` has made or joined a task. Keeps its fingerprint while that
    task is known. The receipt of an earlier task may linger."""
    receipt_id = keyed_id(_RECEIPTS, submit_id)
    ids = state.tasks.forgotten_ids
    if old := ids.note_of(receipt_id):
        ids.change_note(receipt_id, task_id + fingerprint + old[_RECEIPT_SIZE:])
    elif not state.tasks.knows(receipt_id):
        ids.add(receipt_id, state.window_end(state.elapsed), task_id + fingerprint)


def _since_at(note: bytes) -> int:
    return _RECEIPT_SIZE if len(note) >= _RECEIPT_SIZE else ID_SIZE


def keep_longer(state: State, task_id: bytes) -> bool:
    """The time of an id is over. Gives it more if it has joined a task that is still known."""
    note = state.tasks.forgotten_ids.note_of(task_id) if state.runs(levels.JOINED_IDS_LAST) else b""
    if not note or note[ID_SIZE:] == _BRIEF or note.startswith(task_id):  # a signal's receipt
        return False
    records, joined, since = state.memory(Flow).records, note[:ID_SIZE], note[_since_at(note) :]
    if not _is_needed(state, joined):
        records.joined_count -= bool(since)
        return False
    if not since:
        since = keys.u64(state.elapsed)
        state.tasks.forgotten_ids.change_note(task_id, note + since)
        records.joined_count += 1
    look_again(state, task_id, keys.from_u64(since))
    return True


def look_again(state: State, task_id: bytes, since_ms: int) -> None:
    """Keeps an id for about as long again as it has been kept."""
    step_ms = min(state.elapsed - since_ms, _STEP_MS_MAX)
    state.tasks.forgotten_ids.due.add(state.window_end(state.elapsed + step_ms + 1), task_id)


def _is_needed(state: State, joined: bytes) -> bool:
    """Whether ids that joined a task stay. After the window that follows its end, they may take as
    many bytes as ended tasks."""
    task = state.tasks.load(joined)
    if task is None:
        return state.tasks.knows(joined)
    if task.state < COMPLETED or state.window_end(task.ended_ms) > state.elapsed:
        return True
    size: int = state.memory(Flow).records.joined_count * RECORD_SIZE
    return size < state.settings.retention_size_max
