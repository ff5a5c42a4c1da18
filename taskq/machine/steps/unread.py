"""Which signals a task has read, so that those it leaves unread can be shown.

A signal is read for as long as the result of a wait names it. That result puts its position behind
the signal's own, in the record of the signal's name. `Workflows.remove` takes the mark away.
"""

from __future__ import annotations

from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import KNOWN, SIGNAL, Head, Stored, name_key, signal_read_by
from taskq.machine.store.task import COMPLETED, Task


def mark_read(state: State, head: Head, result: Stored) -> None:
    """Marks the signal that a result has read, if there is one."""
    if name := signal_read_by(result):
        key = name_key(head.id, name, SIGNAL)
        if (record := state.view.get(key)) is not None:
            state.view.put(key, record[:8] + keys.u64(result.made))
            head.read_count += len(record) == 8


def is_unread(state: State, head: Head, name: str) -> bool:
    """Whether it is known that no wait has read the signal `name/key`."""
    return head.reads == KNOWN and len(state.view.get(name_key(head.id, name, SIGNAL)) or b"") == 8


def count_of(state: State, task: Task) -> int:
    """See `Steps`."""
    head = state.memory(Workflows).read_head(task.id) if task.state >= COMPLETED else None
    return head.signal_count - head.read_count if head is not None and head.reads == KNOWN else 0
