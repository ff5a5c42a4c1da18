"""Named values of a task. Like its progress, each keeps only the latest that a run has written.

A workflow sets its values again in each run, so a value has an `order`: how far the run had come.
A later run cannot replace it with one from an earlier place.
"""

from __future__ import annotations

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import HIDE_ARGS_HEADER
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.output.memory import HEAD, VALUE, KeptValue, OutputHead, Outputs
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.task import COMPLETED, no_task
from taskq.messages.output import (
    PIECE_SIZE_MAX,
    VALUE_COUNT_MAX,
    NamedValue,
    NewValue,
    ReadValues,
    ValuePage,
)
from taskq.text.refusal_text import RAISE_LEVEL_ADVICE


def set_value(state: State, task_id: bytes, head: OutputHead, new: NewValue) -> None:
    """Stores a value of the run `head.token`. The caller saves the head."""
    old = head.values.get(new.name) or KeptValue(0, 0, 0, [])
    if new.order and new.order < old.order and old.token != head.token:
        return
    key, record, version = _key(head, new.name), pack(new.data), old.version
    if state.view.get(key) != record:
        state.view.put(key, record)
        state.written.add(_changes(task_id))
        version = _version(head, "") + 1
    head.values[new.name] = KeptValue(version, len(new.data), head.token, max(old.order, new.order))
    if len(head.values) > VALUE_COUNT_MAX:  # each run keeps the bound, but their names may differ
        _delete(state.view, head, min(head.values, key=lambda name: _age(head.values[name])))


def _age(value: KeptValue) -> tuple[int, int]:
    return value.token, value.version


def delete_values(view: View, head: OutputHead) -> int:
    """Deletes all values of a task that is gone. Returns how many it were."""
    names = sorted(head.values)
    for name in names:
        _delete(view, head, name)
    return len(names)


def _delete(view: View, head: OutputHead, name: str) -> None:
    view.delete(_key(head, name))
    del head.values[name]


def read_values(state: State, question: ReadValues, scope: KeyScope | None) -> ValuePage | Refusal:
    """Refused: NOT_FOUND, UNKNOWN_MESSAGE."""
    if state.lacks(levels.VALUES):  # an empty page would hide that no value can be stored
        text = f"values need feature level {levels.VALUES}: {RAISE_LEVEL_ADVICE}"
        return refuse(ErrorCode.UNKNOWN_MESSAGE, text)
    task = state.tasks.load(question.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(question.task_id)
    head = state.memory(Outputs).head_of(task)
    hidden = HIDE_ARGS_HEADER in task.headers and not question.reveal
    omitted = [] if hidden or question.name else _large_names(head)
    values = [
        NamedValue(name, kept.version, None if hidden else _data(state.view, head, name))
        for name, kept in sorted(head.values.items())
        if question.name in ("", name) and name not in omitted
    ]
    return ValuePage(values, _version(head, question.name), task.state, hidden, omitted)


def _large_names(head: OutputHead) -> list[str]:
    """Returns the names of the values that are only read singly. Together they might not fit into
    a frame, and version 0.4.0 cannot decode an answer that has one."""
    return sorted([name for name, kept in head.values.items() if kept.size > PIECE_SIZE_MAX])


def awaited(state: State, question: ReadValues) -> list[bytes]:
    """What must be written or end before a reader has something new; empty if it has now."""
    task = state.tasks.load(question.task_id)
    if task is None or task.state >= COMPLETED or state.lacks(levels.VALUES):
        return []
    version = _version(state.memory(Outputs).head_of(task), question.name)
    return [task.id, _changes(task.id)] if version == question.version else []


def _version(head: OutputHead, name: str) -> int:
    """That of a value, or without a name the highest; 0 if there is none."""
    return max([one.version for key, one in head.values.items() if name in ("", key)], default=0)


def _data(view: View, head: OutputHead, name: str) -> bytes:
    record = view.get(_key(head, name))
    assert record is not None, "a value without its record"
    return bytes(unpack(record)[0])


def _key(head: OutputHead, name: str) -> bytes:
    return head.prefix + VALUE + name.encode()


def _changes(task_id: bytes) -> bytes:
    return HEAD + task_id + VALUE
