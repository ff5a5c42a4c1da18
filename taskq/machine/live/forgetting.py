"""Ids without a task that stay known for the repeat window, so that a repeated submit makes none.

`forgotten_ids.py` has the ids. A record `y <due> <id>` says when one goes. From feature level 2 on
its value may hold further ids that go at the same time: a busy cluster removes a task for each new
one.

From feature level 3 on, the id of a submit that joined a task is known for as long as the id of
that task. Its record is `z <id>` -> the task's id, and after the first window the time at which
that ended. It is looked at again in growing steps.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from taskq.machine.records import keys
from taskq.machine.records.due import NEVER
from taskq.machine.records.id_records import ID_SIZE, split_ids
from taskq.machine.rules.submit import is_known
from taskq.machine.store.task import COMPLETED, RECORD_SIZE, Task, load_task

if TYPE_CHECKING:
    from taskq.machine.live.state import State

_TOGETHER_LEVEL: Final = 2
# Ids of one record. Some thousand records may be in memory.
TOGETHER_COUNT: Final = 32
# The longest step: a joined id is known for at most this much longer than its task. Six hours.
_STEP_MS_MAX: Final = 21_600_000
# Follows the task's id in the record of a joined id that is known for one window only.
_BRIEF: Final = b"-"


class RemovedIds:
    """The ids that one command removes. `save` must follow the last `add`."""

    __slots__ = ("_bundled", "_count_max", "_ids", "_state", "_until")

    def __init__(self, state: State) -> None:
        self._state = state
        self._count_max = TOGETHER_COUNT if state.runs(_TOGETHER_LEVEL) else 1
        self._ids: list[bytes] = []
        self._until = 0
        self._bundled: list[bytes] = []

    def add(self, task: Task) -> None:
        """Keeps the id known, unless its task ended before the window."""
        state = self._state
        until = _window_end(state, task.ended_ms)
        if until <= state.elapsed:
            return
        if until != self._until:
            self._save_due()
            self._until = until
        if task.is_bundled:
            self._bundled.append(task.id)
        else:
            state.forgotten_ids.add(task.id)
        self._ids.append(task.id)
        if len(self._ids) == self._count_max:
            self._save_due()

    def save(self) -> None:
        """Writes what is left."""
        self._save_due()
        self._state.forgotten_ids.add_together(self._bundled)

    def _save_due(self) -> None:
        """Writes when the ids since the last call are forgotten."""
        if self._ids:
            self._state.forgotten.add(self._until, self._ids[0], b"".join(self._ids[1:]))
            self._ids = []


def keep_joined(state: State, task_id: bytes, joined_id: bytes, *, briefly: bool) -> None:
    """Keeps the id of a submit known that joined an earlier task by its unique key. `briefly`: only
    for the repeat window."""
    state.forgotten_ids.add(task_id, joined_id + _BRIEF if briefly else joined_id)
    state.forgotten.add(_window_end(state, state.elapsed), task_id)


def joined_by(state: State, task_id: bytes) -> bytes:
    """The task that the submit with this id has joined; empty if it has joined none."""
    return (state.view.get(keys.FORGOTTEN + task_id) or b"")[:ID_SIZE]


def _keep_longer(state: State, task_id: bytes) -> bool:
    """The time of an id is over. Gives it more if it has joined a task that is still known."""
    record = state.view.get(keys.FORGOTTEN + task_id)
    if not record or record[ID_SIZE:] == _BRIEF:
        return False
    records, joined, since = state.flow.records, record[:ID_SIZE], record[ID_SIZE:]
    if not _is_needed(state, joined):
        records.joined_count -= bool(since)
        return False
    if not since:
        since = keys.u64(state.elapsed)
        state.view.put(keys.FORGOTTEN + task_id, joined + since)
        records.joined_count += 1
    step_ms = min(state.elapsed - keys.from_u64(since), _STEP_MS_MAX)
    state.forgotten.add(_window_end(state, state.elapsed + step_ms + 1), task_id)
    return True


def _is_needed(state: State, joined: bytes) -> bool:
    """Whether ids that joined a task stay. After the window that follows its end, they may take as
    many bytes as ended tasks."""
    task = load_task(state, joined)
    if task is None:
        return is_known(state, joined)
    if task.state < COMPLETED or _window_end(state, task.ended_ms) > state.elapsed:
        return True
    size: int = state.flow.records.joined_count * RECORD_SIZE
    return size < state.settings.retention_size_max


def _window_end(state: State, since_ms: int) -> int:
    return min(since_ms + state.settings.dedup_window_ms, NEVER - 1)


def forget_due(state: State, limit: int) -> None:
    """Forgets ids whose window has ended: at most `limit`, and the rest of the last record."""
    ids: list[bytes] = []
    while len(ids) < limit and (due := state.forgotten.take(state.elapsed, 1)):
        if not due[0].value and state.runs(3) and _keep_longer(state, due[0].rest):
            limit -= 1
        else:
            ids += split_ids(due[0].rest + due[0].value)
    state.forgotten_ids.remove(ids, may_share=state.runs(_TOGETHER_LEVEL))
