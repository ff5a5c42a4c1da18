"""Parents whose children found no room. They wait here, because each try would run them again.

Each bound that is passed has a line of parents, the oldest first. The machine looks at a line from
time to time, and wakes as many parents as there is room for. A woken parent stays in the line until
it has stored something, so that the same room is not offered to the next one. No room is kept for a
parent that flow control keeps from starting.

Nothing else changes a line. The record of a parent that went on for another reason, such as a
cancel, is deleted when its turn comes.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from taskq.machine.flow.lines.traffic import is_kept_back
from taskq.machine.flow.room import Bound, why_passed
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import pack, unpack
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import ROOM
from taskq.machine.steps.waking import wake
from taskq.machine.store.task import LEASED, READY, SUSPENDED, Task
from taskq.messages.flow import NewTask

# The pause between two looks at a line. It doubles while no parent is woken.
_PAUSE_MS_MIN: Final = 20
_PAUSE_MS_MAX: Final = 1_000
# Room is kept for a woken parent at most this long: its queue may have no worker.
_KEPT_MS: Final = 10_000
# The parents of a line that are looked at in one go.
_SEEN_MAX: Final = 200


class _Parent(NamedTuple):
    """The record of a parent in a line."""

    token: int  # of the run that found no room
    children: int
    size: int  # of their payloads
    kept_until: int = 0  # cluster time; 0: it has not been woken
    last: int = 0  # `StepsHead.last` when it was woken


def wait_for_room(state: State, task: Task, bound: Bound, children: list[NewTask]) -> None:
    """A task that is being suspended joins the line of a bound."""
    name, since = pack(*bound), task.submitted_wall
    record = state.view.get(ROOM + name)
    low, pause_ms = (since, _PAUSE_MS_MIN) if record is None else unpack(record)
    if record is None:
        state.memory(Workflows).looks.add(state.elapsed + pause_ms, name)
    state.view.put(ROOM + name, pack(min(low, since), pause_ms))
    parent = _Parent(task.token, len(children), sum([len(one.payload) for one in children]))
    state.view.put(ROOM + name + keys.u64(since) + task.id, pack(*parent))


def look_for_room(state: State, limit: int) -> int:
    """Looks at the lines that are due. Returns for how many lines and parents it has done so,
    which is at most `limit` plus one."""
    looks, count = state.memory(Workflows).looks, 0
    while count < limit and looks.next() <= state.elapsed:
        (due,) = looks.take(state.elapsed, 1)
        count += 1 + _look_at(state, due.rest, min(limit - count, _SEEN_MAX))
        state.step_counts.is_changed = True
    return count


def _look_at(state: State, name: bytes, count_max: int) -> int:
    view, line, bound = state.view, ROOM + name, Bound(*unpack(name))
    low, pause_ms = unpack(view.get(line) or b"")
    pause_ms = min(2 * pause_ms, _PAUSE_MS_MAX)
    children = size = seen = 0
    start = line + keys.u64(low)
    for key, record in [] if why_passed(state, bound) else view.scan(line, start, count_max):
        if why_passed(state, bound, children, size):
            break
        seen += 1
        was = _Parent(*unpack(record))
        parent = _with_room(state, key[-ID_SIZE:], was)
        if parent != was:
            pause_ms = _PAUSE_MS_MIN
        if parent is None:
            view.delete(key)
            continue
        if parent != was:
            view.put(key, pack(*parent))
        children, size = children + parent.children, size + parent.size
    if first := view.scan(line, start, 1):
        view.put(line, pack(keys.from_u64(first[0][0][len(line) : -ID_SIZE]), pause_ms))
        state.memory(Workflows).looks.add(state.elapsed + pause_ms, name)
    else:
        view.delete(line)
    return seen


def _with_room(state: State, task_id: bytes, parent: _Parent) -> _Parent | None:
    """Wakes a parent if it still waits. Returns its record, or None if it needs no room."""
    memory, task = state.memory(Workflows), state.tasks.load(task_id)
    head = memory.read_head(task_id)
    if task is None or head is None:
        return None
    if task.steps & SUSPENDED and task.token == parent.token and head.wanted_told:
        wake(state, memory.head_of(state, task))
        parent = parent._replace(kept_until=state.elapsed + _KEPT_MS, last=head.last)
        task = state.tasks.load(task_id) or task
    is_coming = task.state == LEASED or (task.state == READY and not is_kept_back(state, task))
    is_kept = head.last == parent.last and state.elapsed < parent.kept_until
    return parent if is_coming and is_kept else None
