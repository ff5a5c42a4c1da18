"""Ids without a task that stay known for the repeat window, so that a repeated submit makes none.

`forgotten_ids.py` has the ids. A record `y <due> <id>` says when one goes. From feature level 2 on
its value may hold further ids that go at the same time: a busy cluster removes a task for each new
one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from taskq.machine.due import NEVER
from taskq.machine.id_records import split_ids
from taskq.machine.task import Task

if TYPE_CHECKING:
    from taskq.machine.state import State

_TOGETHER_LEVEL: Final = 2
# Ids of one record. Some thousand records may be in memory.
TOGETHER_COUNT: Final = 32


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


def keep_joined(state: State, task_id: bytes, joined_id: bytes) -> None:
    """Keeps the id of a submit known that joined an earlier task by its unique key."""
    state.forgotten_ids.add(task_id, joined_id)
    state.forgotten.add(_window_end(state, state.elapsed), task_id)


def _window_end(state: State, since_ms: int) -> int:
    return min(since_ms + state.settings.dedup_window_ms, NEVER - 1)


def forget_due(state: State, limit: int) -> None:
    """Forgets ids whose window has ended: at most `limit`, and the rest of the last record."""
    ids: list[bytes] = []
    while len(ids) < limit and (due := state.forgotten.take(state.elapsed, 1)):
        ids += split_ids(due[0].rest + due[0].value)
    state.forgotten_ids.remove(ids, may_share=state.runs(_TOGETHER_LEVEL))
