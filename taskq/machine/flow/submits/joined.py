"""The ids of submits that joined an earlier task by its unique key. They stay known without a task.

The note with such an id is that task's id. From feature level 3 on, it is known for as long as the
id of that task: after the first window the note also has the time at which that ended, and the id
is looked at again in growing steps. A receipt (`repeats.py`) is such an id, with a fingerprint
after the task's id.
"""

from __future__ import annotations

from typing import Final

from taskq.keyed_ids import FINGERPRINT_SIZE
from taskq.machine.flow.memory import Flow
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.store.task import COMPLETED, RECORD_SIZE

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


def keep_receipt(state: State, receipt_id: bytes, task_id: bytes, fingerprint: bytes) -> None:
    """Keeps a fingerprint while a task is known. The receipt of an earlier task may linger."""
    ids = state.tasks.forgotten_ids
    if old := ids.note_of(receipt_id):
        ids.change_note(receipt_id, task_id + fingerprint + old[_RECEIPT_SIZE:])
    elif not state.tasks.knows(receipt_id):
        ids.add(receipt_id, state.window_end(state.elapsed), task_id + fingerprint)


def fingerprint_of(state: State, receipt_id: bytes) -> bytes:
    """What `keep_receipt` has kept; empty if it is gone."""
    note = state.tasks.forgotten_ids.note_of(receipt_id)
    return note[ID_SIZE : _since_at(note)]


def _since_at(note: bytes) -> int:
    return _RECEIPT_SIZE if len(note) >= _RECEIPT_SIZE else ID_SIZE


def keep_longer(state: State, task_id: bytes) -> bool:
    """The time of an id is over. Gives it more if it has joined a task that is still known."""
    note = state.tasks.forgotten_ids.note_of(task_id) if state.runs(3) else b""
    if not note or note[ID_SIZE:] == _BRIEF:
        return False
    records, joined, since = state.memory(Flow).records, note[:ID_SIZE], note[_since_at(note) :]
    if not _is_needed(state, joined):
        records.joined_count -= bool(since)
        return False
    if not since:
        since = keys.u64(state.elapsed)
        state.tasks.forgotten_ids.change_note(task_id, note + since)
        records.joined_count += 1
    step_ms = min(state.elapsed - keys.from_u64(since), _STEP_MS_MAX)
    state.tasks.forgotten_ids.due.add(state.window_end(state.elapsed + step_ms + 1), task_id)
    return True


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
