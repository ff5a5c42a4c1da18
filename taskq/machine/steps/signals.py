"""What a task remembers of its signals: which it has read or closed, and the keys of dropped ones.

A signal is read for as long as the result of a wait names it. That result puts its position behind
the signal's own, in the record of the signal's name. `Workflows.remove` takes the mark away. So the
signals that a task leaves unread can be shown.

A restart drops the signals that were read. Their keys are kept, so that a repeat counts only once:

    dropped --> kept with the task, up to a number --> known for the repeat window --> forgotten

Below feature level 4, a task keeps none. From level 5 on, a generated key skips that stage, unless
its signal was sent twice (`messages/signal_keys.py`). Only hashes are stored, in the form of ids.
"""

from __future__ import annotations

import re
from typing import Final

from taskq import levels
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.steps import backlog
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import (
    ERASED,
    KEY_SIZE,
    KNOWN,
    OK,
    SIGNAL,
    StepsHead,
    StoredStep,
    age_key,
    dropped_key,
    name_key,
    signal_read_by,
)
from taskq.machine.store.task import COMPLETED, DEAD, Task
from taskq.messages import steps
from taskq.messages.keyed_ids import keyed_id
from taskq.messages.signal_keys import is_generated
from taskq.messages.steps import (
    CLOSE_COUNT_MAX,
    NAME_SIZE_MAX,
    SEPARATOR,
    StepKind,
    close_name,
    read_name,
)

CLOSE: Final[str] = StepKind.CLOSE.value
# The value of such a result: the last number that the run has read, and the names of signals.
_CLOSING: Final = re.compile(rf"[0-9]{{1,18}}(?:/[^/]{{1,{NAME_SIZE_MAX}}}){{1,{CLOSE_COUNT_MAX}}}")


def mark_read(state: State, head: StepsHead, result: StoredStep) -> None:
    """Marks the signal that a result has read, if there is one."""
    if name := signal_read_by(result):
        key = name_key(head.id, name, SIGNAL)
        if (record := state.view.get(key)) is not None:
            state.view.put(key, record[:8] + keys.u64(result.made))
            head.read_count += len(record) == 8
            memory, number = state.memory(Workflows), keys.from_u64(record[:8])
            head.has_mailbox |= len(record) == 8 and result.name == read_name(name, number)
            if head.start_count and (signal := memory.step_at(head.id, number)) and signal.start:
                memory.change(state, head, signal, start=b"")


def is_unread(state: State, head: StepsHead, name: str) -> bool:
    """Whether it is known that no wait has read the signal `name/key`."""
    return head.reads == KNOWN and len(state.view.get(name_key(head.id, name, SIGNAL)) or b"") == 8


def unread_count(state: State, task: Task) -> int:
    """How many signals a task has left unread; 0 if it has not ended, or if that is not known."""
    head = state.memory(Workflows).read_head(task.id) if task.state >= COMPLETED else None
    if head is None or head.reads != KNOWN:
        return 0
    return head.signal_count - head.read_count - head.hands_on * head.start_count


def awaits_redrive(state: State, task: Task) -> bool:
    """Whether a task has died with undos pending, or with a unique key and an open mailbox. It has
    then not ended for its senders, nor for its parent."""
    if task.is_dead_with_undos:
        return True
    if task.state != DEAD or task.terms is None or not task.terms.unique:
        return False
    head = state.memory(Workflows).read_head(task.id)
    return head is not None and head.has_mailbox and not head.cancel


def is_closed(state: State, task_id: bytes, signal: str) -> bool:
    """Whether a task has closed the signals of this name. Dropping that step opens them again."""
    if state.lacks(levels.MAILBOX):
        return False
    found = state.memory(Workflows).find(task_id, name_key(task_id, close_name(signal)))
    return found is not None and found[1].kind == CLOSE


def close(state: State, head: StepsHead, value: bytes | None) -> None:
    """Closes signals, unless one may have come since the run has read its steps. Either way the
    task is told, so that it reads them again."""
    head.told += 1
    memory, text = state.memory(Workflows), (value or b"").decode("utf-8", "replace")
    if not _CLOSING.fullmatch(text):
        return
    seen, *names = text.split(SEPARATOR)
    if head.backlog and backlog.request_names(state, head, names):
        return
    if head.last - int(seen) > CLOSE_COUNT_MAX:
        return
    for _, step in memory.steps_after(head, int(seen)):
        if step.kind == SIGNAL and step.name.partition(SEPARATOR)[0] in names:
            return
    head.has_mailbox = False
    for name in map(close_name, names):
        if not memory.position_at(name_key(head.id, name)):
            step = StoredStep(name, CLOSE, head.last + 1, state.wall, OK, state.wall)
            memory.add(state, head, step)


def was_dropped(state: State, head: StepsHead, name: str) -> bool:
    """Whether the task is known to have had the signal `name/key`."""
    if not head.generation:
        return False
    digest = _digest(head, name)
    if head.key_high and state.view.get(dropped_key(head.id, digest)) is not None:
        return True
    return state.tasks.forgotten_ids.has(digest)


def may_expire(state: State, key: str) -> bool:
    """Whether a signal's key is one that a restart need not keep."""
    return is_generated(key) and state.runs(levels.GENERATED_KEYS_EXPIRE)


def keep_key(state: State, task_id: bytes, name: str) -> None:
    """Keeps the key of a repeated signal `name/key` like a user's, even if it was generated."""
    if not may_expire(state, name.partition(SEPARATOR)[2]):
        return
    memory = state.memory(Workflows)
    head = memory.find_head(state, task_id)
    if head is None or head.phase == ERASED:
        return
    found = memory.find(task_id, name_key(task_id, name, SIGNAL))
    if found is not None:
        memory.change(state, head, found[1], key_expires=False)
    elif state.view.get(dropped_key(task_id, _digest(head, name))) is None:
        remember(state, head, name, expires=False)


def remember(state: State, head: StepsHead, name: str, *, expires: bool) -> None:
    """Notes the key of the dropped signal `name/key`; if it `expires`, for the repeat window."""
    digest = _digest(head, name)
    if state.runs(levels.UNREAD_SIGNALS) and not expires:
        state.view.create(dropped_key(head.id, digest), b"")
        state.view.create(age_key(head.id, head.key_high), digest)
        head.key_high += 1
        state.step_counts.add_size(head.phase, KEY_SIZE)
        if head.key_high - head.key_low <= steps.SIGNAL_KEY_COUNT_MAX:
            return
        digest = delete_oldest(state, head)
    if not state.tasks.knows(digest):
        state.tasks.forgotten_ids.add(digest, state.window_end(state.elapsed), b"")


def delete_oldest(state: State, head: StepsHead) -> bytes:
    """Deletes the oldest key that a task keeps. Returns its hash."""
    digest = state.view.get(age_key(head.id, head.key_low))
    assert digest is not None, "a head without the keys of its signals"
    state.view.delete(age_key(head.id, head.key_low))
    state.view.delete(dropped_key(head.id, digest))
    head.key_low += 1
    state.step_counts.add_size(head.phase, -KEY_SIZE)
    return digest


def _digest(head: StepsHead, name: str) -> bytes:
    return keyed_id(name, head.id + keys.u64(head.origin))
