"""Recognises repeated submits in the cases where the task's own record is not enough.

A client repeats a submit with the same id if the answer was lost. The store `forgotten_ids`
remembers ids that have no task, for the length of the repeat window. It can keep a few bytes with
each id, called a *note*. This module stores two kinds of notes:

- A submit may *join* an existing task that has the same unique key. The note of the submit's id is
  then the id of that task.
- A submit with an idempotency key has a *fingerprint*, which is a hash of the request. It leaves a
  *receipt*, whose note is the task's id followed by the fingerprint. A different request with the
  same idempotency key is then refused. Tasks from before feature level 3 have no receipt.

From feature level 3 on, a note lasts as long as its task is known. When the repeat window ends,
`keep_longer` appends the current time to the note, and then checks the task at growing intervals.
"""

from typing import Final

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.store.task import COMPLETED, ENDED_STATES, RECORD_SIZE, Draft, Task
from taskq.messages.keyed_ids import ANOTHER_BODY, FINGERPRINT, FINGERPRINT_SIZE, keyed_id

# `keyed_id` derives a new id from a queue name and an id. Receipts use this invalid queue name, so
# that their ids never collide with the ids of tasks.
_RECEIPTS: Final = "/receipts"

# The longest interval between two checks, six hours. A note may outlive its task by this much.
_CHECK_INTERVAL_MS_MAX: Final = 21_600_000
# Marks a note whose lifetime is never extended. The marker follows the task's id.
_BRIEF: Final = b"-"
_RECEIPT_SIZE: Final[int] = ID_SIZE + FINGERPRINT_SIZE


def keep_joined(state: State, task_id: bytes, joined_id: bytes, *, briefly: bool) -> None:
    """Remembers that the submit `task_id` has joined the task `joined_id`.

    If `briefly` is true, this is remembered only for the repeat window.
    """
    note = joined_id
    if briefly:
        note += _BRIEF
    state.tasks.forgotten_ids.add(task_id, state.window_end(state.elapsed), note)


def joined_by(state: State, task_id: bytes) -> bytes:
    """Returns the id of the task that the submit `task_id` has joined, or empty bytes."""
    return state.tasks.forgotten_ids.note_of(task_id)[:ID_SIZE]


def task_of_submit(state: State, task_id: bytes) -> Task | None:
    """Returns the task that the submit `task_id` has created or joined, or None."""
    return state.tasks.load(joined_by(state, task_id) or task_id)


def take_fingerprint(state: State, draft: Draft, raw_terms: dict[str, str]) -> bytes:
    """Removes the fingerprint from a submit's options, and returns it.

    This also gives the task a new id, which is derived from the submitted id and the queue. Before
    feature level 3, tasks were stored under the submitted id itself. If the queue still has a task
    under that id, the id is left unchanged, so that the repeat is recognised.

    If the fingerprint is invalid, this returns empty bytes and leaves the options unchanged. The
    submit is then refused for having an unknown option.
    """
    new = draft.task
    try:
        fingerprint = bytes.fromhex(raw_terms[FINGERPRINT])
    except ValueError:
        return b""
    if len(fingerprint) != FINGERPRINT_SIZE or not new.id or state.lacks(levels.KEYED_IDS):
        return b""
    del raw_terms[FINGERPRINT]
    derived_id = keyed_id(new.queue, new.id)
    # Unless the derived id is already known, look for an older task under the submitted id.
    earlier = None if state.tasks.knows(derived_id) else task_of_submit(state, new.id)
    if earlier is None or earlier.queue != new.queue:
        new.id = derived_id
    return fingerprint


def why_no_repeat(state: State, draft: Draft, fingerprint: bytes) -> Refusal | None:
    """Returns a refusal if the submit's id, which is known, was used for a different request."""
    note = state.tasks.forgotten_ids.note_of(keyed_id(_RECEIPTS, draft.task.id))
    stored_fingerprint = note[ID_SIZE : _timestamp_offset(note)]
    if stored_fingerprint:
        if stored_fingerprint == fingerprint:
            return None
    elif _may_be_the_same(state, draft):  # There is no receipt, so compare with the task itself.
        return None
    return refuse(ErrorCode.ALREADY_EXISTS, ANOTHER_BODY)


def _may_be_the_same(state: State, draft: Draft) -> bool:
    """Returns whether a submit without a receipt matches whatever is still stored of its task."""
    new = draft.task
    task = state.tasks.load(draft.task.id)
    if task is None:
        return True
    if task.terms is not None and task.terms.debounce_ms:
        return True  # A later submit may have replaced the payload.
    if (task.name, task.payload_size) != (new.name, new.payload_size):
        return False
    # An ended task may no longer have its payload, so the name and size must suffice.
    return task.state in ENDED_STATES or state.tasks.payload_of(task) == draft.payload


def keep_fingerprint(state: State, submit_id: bytes, task_id: bytes, fingerprint: bytes) -> None:
    """Stores the receipt for the submit `submit_id`, which created or joined the task `task_id`."""
    receipt_id = keyed_id(_RECEIPTS, submit_id)
    ids = state.tasks.forgotten_ids
    old_note = ids.note_of(receipt_id)
    if old_note:
        # An earlier receipt has outlived its task. Reuse it, and keep its timestamp.
        ids.change_note(receipt_id, task_id + fingerprint + old_note[_RECEIPT_SIZE:])
    elif not state.tasks.knows(receipt_id):
        ids.add(receipt_id, state.window_end(state.elapsed), task_id + fingerprint)


def _timestamp_offset(note: bytes) -> int:
    """Returns the offset in a note at which `keep_longer` appends its timestamp."""
    return _RECEIPT_SIZE if len(note) >= _RECEIPT_SIZE else ID_SIZE


def keep_longer(state: State, task_id: bytes) -> bool:
    """Extends the expiring note of `task_id` if it is still needed. Returns whether it did."""
    if not state.runs(levels.JOINED_IDS_LAST):
        return False
    note = state.tasks.forgotten_ids.note_of(task_id)
    if not note or note[ID_SIZE:] == _BRIEF:
        return False
    # Skip the notes that workflow signals leave in the same store. They begin with the id under
    # which they are stored.
    if note.startswith(task_id):
        return False
    records = state.memory(Flow).records
    joined = note[:ID_SIZE]
    # `since` is empty until the note's first extension. `joined_count` counts the extended notes.
    since = note[_timestamp_offset(note) :]
    if not _is_needed(state, joined):
        if since:
            records.joined_count -= 1
        return False
    if not since:
        since = keys.u64(state.elapsed)
        state.tasks.forgotten_ids.change_note(task_id, note + since)
        records.joined_count += 1
    schedule_check(state, task_id, keys.from_u64(since))
    return True


def schedule_check(state: State, task_id: bytes, since_ms: int) -> None:
    """Schedules the next check of an id. The interval grows with the time since `since_ms`."""
    interval_ms = min(state.elapsed - since_ms, _CHECK_INTERVAL_MS_MAX)
    # The extra millisecond ensures that the next check is always in the future.
    state.tasks.forgotten_ids.due.add(state.window_end(state.elapsed + interval_ms + 1), task_id)


def _is_needed(state: State, joined: bytes) -> bool:
    """Returns whether the notes that refer to the task `joined` should be kept.

    The notes are always kept until one repeat window after the task has ended. After that, they are
    kept only while all extended notes together are smaller than `retention_size_max`.
    """
    task = state.tasks.load(joined)
    if task is None:
        return state.tasks.knows(joined)
    if task.state < COMPLETED or state.window_end(task.ended_ms) > state.elapsed:
        return True  # The task has not ended, or ended less than one repeat window ago.
    size: int = state.memory(Flow).records.joined_count * RECORD_SIZE
    return size < state.settings.retention_size_max
