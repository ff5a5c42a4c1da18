"""Stores and reads the named values that a running task publishes.

Only the latest value of each name is kept, in a separate record. The names and versions are listed
in the head of the task's output.

A resumed workflow replays its code from the top, and so sets its old values again. These must not
overwrite newer values. Each value therefore has an `order`: the point in the workflow at which the
value was set. A replayed value is ignored if the stored value has a higher order.
"""

from taskq.errors import Refusal
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.output.memory import HEAD, VALUE, KeptValue, OutputHead, Outputs
from taskq.machine.reads.hiding import is_hidden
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


def set_value(state: State, task_id: bytes, head: OutputHead, new: NewValue) -> None:
    """Stores a value for the run with the lease `head.token`. The caller must save the head."""
    old = head.values.get(new.name) or KeptValue(version=0, size=0, token=0, order=[])
    is_from_earlier_point = bool(new.order) and new.order < old.order
    if is_from_earlier_point and old.token != head.token:
        return
    key = _key(head, new.name)
    record = pack(new.data)
    version = old.version
    if state.view.get(key) != record:
        state.view.put(key, record)
        state.written.add(_change_event(task_id))
        # The new version is higher than the versions of all the task's values.
        version = _version(head, name="") + 1
    head.values[new.name] = KeptValue(version, len(new.data), head.token, max(old.order, new.order))
    # No single run sets more than `VALUE_COUNT_MAX` names, but several runs together can.
    if len(head.values) > VALUE_COUNT_MAX:
        oldest_name = min(head.values, key=lambda name: _oldest_first(head.values[name]))
        _delete(state.view, head, oldest_name)


def _oldest_first(value: KeptValue) -> tuple[int, int]:
    """Returns a sort key by age. Earlier runs have lower lease tokens."""
    return value.token, value.version


def delete_values(view: View, head: OutputHead) -> int:
    """Deletes all values of a deleted task, and returns their number."""
    names = sorted(head.values)
    for name in names:
        _delete(view, head, name)
    return len(names)


def _delete(view: View, head: OutputHead, name: str) -> None:
    view.delete(_key(head, name))
    del head.values[name]


def read_values(state: State, question: ReadValues, scope: KeyScope | None) -> ValuePage | Refusal:
    """Returns one value of a task, or all its values if the query has no name.

    Refuses with `NOT_FOUND` if the task is unknown.
    """
    task = state.tasks.load(question.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(question.task_id)
    head = state.memory(Outputs).head_of(task)
    hidden = is_hidden(state, task) and not question.reveal
    omitted = []
    if not hidden and not question.name:
        omitted = _large_names(head)
    values = []
    for name, metadata in sorted(head.values.items()):
        if question.name in ("", name) and name not in omitted:
            data = None if hidden else _data(state.view, head, name)
            values.append(NamedValue(name, metadata.version, data))
    return ValuePage(values, _version(head, question.name), task.state, hidden, omitted)


def _large_names(head: OutputHead) -> list[str]:
    """Returns the names of the values that are so large that they must be requested by name.

    Several such values might not fit into one reply. Clients of version 0.4.0 also cannot decode a
    reply that contains even one.
    """
    return sorted([name for name, value in head.values.items() if value.size > PIECE_SIZE_MAX])


def awaited(state: State, question: ReadValues) -> list[bytes]:
    """Returns the events that a long-polling reader waits for, or [] if it can be answered now.

    The events are the end of the task, and a change to any of its values.
    """
    task = state.tasks.load(question.task_id)
    # The states from COMPLETED on are final.
    if task is None or task.state >= COMPLETED:
        return []
    version = _version(state.memory(Outputs).head_of(task), question.name)
    if version != question.version:
        return []
    return [task.id, _change_event(task.id)]


def _version(head: OutputHead, name: str) -> int:
    """Returns the version of the named value, or 0 if there is no such value.

    An empty `name` selects the value with the highest version.
    """
    versions = [value.version for key, value in head.values.items() if name in ("", key)]
    return max(versions, default=0)


def _data(view: View, head: OutputHead, name: str) -> bytes:
    record = view.get(_key(head, name))
    assert record is not None, "a value without its record"
    return bytes(unpack(record)[0])


def _key(head: OutputHead, name: str) -> bytes:
    return head.prefix + VALUE + name.encode()


def _change_event(task_id: bytes) -> bytes:
    """Returns the key in `State.written` that announces a change to a task's values."""
    return HEAD + task_id + VALUE
