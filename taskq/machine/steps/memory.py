"""Reads and writes steps, and keeps their keys and counts true. Nothing of a task stays in memory
after an entry, so a sleeping workflow costs none."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from taskq import levels
from taskq.limits import ADVANCE_LIMIT
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import DueIndex
from taskq.machine.records.record import unpack
from taskq.machine.records.view import View, pairs_of
from taskq.machine.steps.records import (
    CHECK,
    CHORE,
    ERASURE,
    HEAD,
    LOOK,
    SIGNAL,
    STEP,
    TIMER,
    TIMERS,
    StepsHead,
    StoredStep,
    child_key,
    encode_step,
    name_key,
    signal_read_by,
    size_of,
    step_key,
    timer_rest,
)
from taskq.machine.store.counters import StepCounts
from taskq.machine.store.task import BY_ELAPSED, BY_WALL, HAS_STEPS, Task
from taskq.messages.steps import READ_NAME_COUNT_MAX, SEPARATOR, is_turn_note
from taskq.messages.undos import serial_of

# Steps that are read at once.
READ_COUNT = 128
# Steps that one entry looks at to cancel, drop or delete them.
WORK_MAX = ADVANCE_LIMIT
# Later indices of deadlines are in the record of the counts only once they have been used.
_LEVEL_3_INDEX_COUNT = 4


class ChildEnd(NamedTuple):
    """How a child has ended. It has all that the parent gets: the child may be gone by then."""

    parent_id: bytes
    child_id: bytes
    outcome: str
    value: bytes | None
    error: str


class Workflows:
    """The only writer of heads and steps. Heads that an entry touches are cached until it ends, and
    are then written once.
    """

    def __init__(self, view: View) -> None:
        self.view = view
        lows = [*StepCounts(view.get(keys.STEP_COUNTS)).lows, 0, 0][:6]
        families = (TIMERS[BY_ELAPSED], TIMERS[BY_WALL], CHORE, ERASURE, LOOK, CHECK)
        self._indices = [DueIndex(view, *one) for one in zip(families, lows, strict=True)]
        self.timers = {BY_ELAPSED: self._indices[0], BY_WALL: self._indices[1]}
        self.chores, self.erasures, self.looks, self.checks = self._indices[2:]
        # Keys of the names of workflows that were seen since the start.
        self.names: set[bytes] = set()
        # Of the present entry.
        self.ends: list[ChildEnd] = []
        self.asks: list[tuple[bytes, str, Any]] = []  # receiver, signal, and one of its askers
        self.wanted_child = b""  # its parent redrives it just now
        self.rewound_task = b""  # it is redriven from a step just now
        self.has_new_chores = False
        self.work_left = WORK_MAX
        self._heads: dict[bytes, StepsHead] = {}

    # --- heads ---

    def read_head(self, task_id: bytes) -> StepsHead | None:
        """The head of a task's steps, or None. It must not be changed."""
        head = self._heads.get(task_id)
        if head is not None:
            return head
        record = self.view.get(HEAD + task_id)
        return None if record is None else StepsHead.decode(task_id, record)

    def find_head(self, state: State, task_id: bytes) -> StepsHead | None:
        """The head, or None. It is written at the end of the entry."""
        head = self.read_head(task_id)
        if head is not None:
            self._heads[task_id] = head
            state.step_counts.is_changed = True
        return head

    def head_of(self, state: State, task: Task) -> StepsHead:
        """As `find_head`. If the task has none yet it gets one, and the caller must save it."""
        if task.steps:
            head = self.find_head(state, task.id)
            assert head is not None, "a task without the head of its steps"
            return head
        parent = self.read_head(task.parent) if task.parent else None
        depth = 0 if parent is None else parent.depth + 1
        head = self._heads[task.id] = StepsHead(task.id, state.token + 1, depth)
        task.steps = HAS_STEPS
        state.step_counts.is_changed = True
        return head

    def delete_head(self, head: StepsHead) -> None:
        """The last step of a deleted task is gone."""
        del self._heads[head.id]
        self.view.delete(HEAD + head.id)

    def set_phase(self, state: State, head: StepsHead, phase: int) -> None:
        """The bytes of a task's steps count towards another limit from now on."""
        state.step_counts.add_size(head.phase, -head.whole_size)
        state.step_counts.add_size(phase, head.whole_size)
        head.phase = phase

    def save(self, state: State) -> None:
        """An entry that has changed something ends."""
        for head in self._heads.values():
            write = self.view.put if head.is_stored else self.view.create
            write(HEAD + head.id, head.encode())
        self._heads.clear()
        self.has_new_chores, self.work_left = False, WORK_MAX
        lows = [index.low for index in self._indices]
        while len(lows) > _LEVEL_3_INDEX_COUNT and not lows[-1]:
            lows.pop()
        state.step_counts.lows = lows
        state.step_counts.save(self.view)

    # --- steps ---

    def position_at(self, key: bytes) -> int:
        """The position under the key of a name or child; 0 if there is none."""
        found = self.view.get(key)
        return 0 if found is None else keys.from_u64(found[:8])

    def step_at(self, task_id: bytes, position: int) -> StoredStep | None:
        """The step at a position, or None."""
        record = self.view.get(step_key(task_id, position))
        return None if record is None else StoredStep(*unpack(record))

    def find(self, task_id: bytes, key: bytes) -> tuple[int, StoredStep] | None:
        """The position and the step under the key of a name or child, or None."""
        position = self.position_at(key)
        if not position:
            return None
        step = self.step_at(task_id, position)
        assert step is not None, "a name without its step"
        return position, step

    def steps_after(self, head: StepsHead, after: int) -> Iterator[tuple[int, StoredStep]]:
        """Positions and steps, in order."""
        after = max(after, head.low)
        if after < head.last:
            count = min(READ_COUNT, head.last - after + 1)
            for key, record in pairs_of(self.view, STEP + head.id, step_key(head.id, after), count):
                yield keys.from_u64(key[-8:]), StoredStep(*unpack(record))

    def add(self, state: State, head: StepsHead, step: StoredStep) -> None:
        """Stores a step with a new name, which was made at the next number."""
        head.last += 1
        assert step.made == head.last
        view, position = self.view, keys.u64(head.last)
        view.create(STEP + head.id + position, encode_step(step))
        view.create(name_key(head.id, step.name, step.kind), position)
        if not step.outcome and step.kind == TIMER:
            self.timers[step.due_clock].add(step.due_ms, timer_rest(head.id, step))
        elif not step.outcome and step.child_id is not None:
            view.create(child_key(head.id, step.child_id), position)
            head.open_children += 1
        _count_step(state, head, step, 1)

    def resolve(
        self, state: State, head: StepsHead, step: StoredStep, resolved: StoredStep
    ) -> None:
        """Gives an open step its result, at the next number. A timer has left its index."""
        head.last += 1
        view, position = self.view, keys.u64(head.last)
        view.delete(step_key(head.id, step.made))
        view.create(STEP + head.id + position, encode_step(resolved))
        view.put(name_key(head.id, step.name), position)
        self._close_child(head, step)
        growth = size_of(resolved) - size_of(step)
        head.size += growth
        state.step_counts.add_size(head.phase, growth)

    def change(self, state: State, head: StepsHead, step: StoredStep, **fields: Any) -> None:
        """Changes fields that no run reads, of a signal or an open timer."""
        changed = step._replace(**fields)
        _count_step(state, head, step, -1)
        _count_step(state, head, changed, 1)
        self.view.put(step_key(head.id, step.made), encode_step(changed))

    def remove(self, state: State, head: StepsHead, position: int, step: StoredStep) -> None:
        """Deletes a step with all its keys."""
        if head.read_count:
            self._unmark(head, position, step)
        self.view.delete(step_key(head.id, position))
        self.view.delete(name_key(head.id, step.name, step.kind))
        if not step.outcome and step.kind == TIMER:
            self.timers[step.due_clock].remove(step.due_ms, timer_rest(head.id, step))
        self._close_child(head, step)
        _count_step(state, head, step, -1)
        if head.turn_note_count and is_turn_note(step.kind, step.name):
            head.turn_note_count -= 1
        if head.undo_entry_count and (serial := serial_of(step.kind, step.name)):
            head.undo_entry_count = min(head.undo_entry_count, serial - 1)

    def _unmark(self, head: StepsHead, position: int, step: StoredStep) -> None:
        """A signal no longer counts as read if it is deleted, or the wait that has read it."""
        if step.kind == SIGNAL:
            head.read_count -= len(self.view.get(name_key(head.id, step.name, SIGNAL)) or b"") > 8
        elif name := signal_read_by(step):
            key = name_key(head.id, name, SIGNAL)
            record = self.view.get(key) or b""
            if record[8:] == keys.u64(position):
                self.view.put(key, record[:8])
                head.read_count -= 1

    def _close_child(self, head: StepsHead, step: StoredStep) -> None:
        if not step.outcome and step.child_id is not None:
            self.view.delete(child_key(head.id, step.child_id))
            head.open_children -= 1

    # --- work for later ---

    def add_chore(self, state: State, head: StepsHead) -> None:
        """The head has a new sweep or drop, which begins in this entry if there is time."""
        head.cursor = 0
        self.has_new_chores = True
        if not head.has_chore:
            head.has_chore = True
            self.chores.add(state.elapsed, head.id)

    def add_sweep(self, state: State, head: StepsHead, sweep: int) -> None:
        """The open children of a task are to be cancelled."""
        if head.open_children:
            head.sweep = max(head.sweep, sweep)
            self.add_chore(state, head)


def _count_step(state: State, head: StepsHead, step: StoredStep, sign: int) -> None:
    size = sign * size_of(step)
    head.count += sign
    head.size += size
    if step.kind == SIGNAL:
        head.signal_count += sign
        head.signal_size += size
        head.start_count += sign * bool(step.start)
        if step.start and state.runs(levels.BACKLOG_STAYS):
            _count_start(head, step.name.partition(SEPARATOR)[0], sign, size)
    state.step_counts.add_size(head.phase, size)


def _count_start(head: StepsHead, name: str, sign: int, size: int) -> None:
    """No count is ever too high, although some signals are not counted when they arrive."""
    counts = head.start_counts
    if name not in counts and (sign < 0 or len(counts) == READ_NAME_COUNT_MAX):
        return
    counts[name] = counts.get(name, 0) + sign
    if not counts[name]:
        del counts[name]
    head.start_size = max(head.start_size + size, 0) if counts else 0
