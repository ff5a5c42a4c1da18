"""The keys of signals that restarts have dropped, so that a repeat of such a signal counts once.

    dropped --> kept with the task, up to a number --> known for the repeat window --> forgotten

Below feature level 4, a task keeps none. Only hashes are stored, which have the form of an id.
"""

from __future__ import annotations

from taskq.keyed_ids import keyed_id
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.steps.records import KEY_SIZE, Head, age_key, dropped_key
from taskq.messages import steps


def was_dropped(state: State, head: Head, name: str) -> bool:
    """Whether the task is known to have had the signal `name/key`."""
    if not head.generation:
        return False
    digest = _digest(head, name)
    if head.key_high and state.view.get(dropped_key(head.id, digest)) is not None:
        return True
    return state.tasks.forgotten_ids.has(digest)


def remember(state: State, head: Head, name: str) -> None:
    """The signal `name/key` is dropped."""
    digest = _digest(head, name)
    if state.runs(steps.UNREAD_LEVEL):
        state.view.create(dropped_key(head.id, digest), b"")
        state.view.create(age_key(head.id, head.key_high), digest)
        head.key_high += 1
        state.step_counts.add_size(head.phase, KEY_SIZE)
        if head.key_high - head.key_low <= steps.SIGNAL_KEY_COUNT_MAX:
            return
        digest = delete_oldest(state, head)
    if not state.tasks.knows(digest):
        state.tasks.forgotten_ids.add(digest, state.window_end(state.elapsed), b"")


def delete_oldest(state: State, head: Head) -> bytes:
    """Deletes the oldest key that a task keeps. Returns its hash."""
    digest = state.view.get(age_key(head.id, head.key_low))
    assert digest is not None, "a head without the keys of its signals"
    state.view.delete(age_key(head.id, head.key_low))
    state.view.delete(dropped_key(head.id, digest))
    head.key_low += 1
    state.step_counts.add_size(head.phase, -KEY_SIZE)
    return digest


def _digest(head: Head, name: str) -> bytes:
    return keyed_id(name, head.id + keys.u64(head.origin))
