"""Reads and writes the records of workflows, and keeps their indexes and counters consistent.

A workflow has one record per step, and a head. `records.py` defines the formats.

Heads are cached only while one log entry is being applied, so a suspended workflow uses no memory.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from taskq import levels
from taskq.limits import ADVANCE_LIMIT
from taskq.machine.live.state import State
from taskq.machine.records import keys
from taskq.machine.records.due import DueIndex
from taskq.machine.records.record import unpack
from taskq.machine.records.view import View, pairs_of
from taskq.machine.steps.owners import Owners
from taskq.machine.steps.records import (
    CHECK,
    CHILD,
    CHORE,
    ERASURE,
    FATAL_RUNS_MAX,
    FUNCTION,
    HEAD,
    LOOK,
    OK,
    POSITION_SIZE,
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
    timer_key_suffix,
)
from taskq.machine.store.counters import StepCounts
from taskq.machine.store.task import BY_ELAPSED, BY_WALL, DEAD_LETTER, HAS_STEPS, Task
from taskq.messages.steps import READ_NAME_COUNT_MAX, SEPARATOR, is_key_note, is_turn_note
from taskq.messages.undos import serial_of

# The number of steps that a scan fetches at a time.
READ_COUNT = 128
# The number of steps that background work may examine in one log entry.
WORK_MAX = ADVANCE_LIMIT
# The number of deadline indexes at feature level 3. Indexes that were added later appear in
# `StepCounts.lows` only after their first use, so that the record keeps its old format until then.
_LEVEL_3_INDEX_COUNT = 4


class ChildEnd(NamedTuple):
    """A copy of a child's outcome. The child may be deleted before its parent receives this."""

    parent_id: bytes
    child_id: bytes
    outcome: str
    value: bytes | None
    error: str
    # Whether a child that replaces this one needs a new idempotency key (`kept_keys.py`).
    has_spent_keys: bool


class Workflows:
    """Provides access to the heads and steps of all workflows.

    Heads that a log entry modifies are cached, and are written once at the end of the entry.
    """

    def __init__(self, view: View) -> None:
        self.view = view
        families = (TIMERS[BY_ELAPSED], TIMERS[BY_WALL], CHORE, ERASURE, LOOK, CHECK)
        # Each key family is an index of deadlines, and its "low" is a lower bound on them. The lows
        # of the last two indexes may not be stored yet, and default to 0.
        stored_lows = StepCounts(view.get(keys.STEP_COUNTS)).lows
        lows = [*stored_lows, 0, 0][: len(families)]
        self._indices = [
            DueIndex(view, family, low) for family, low in zip(families, lows, strict=True)
        ]
        self.timers = {BY_ELAPSED: self._indices[0], BY_WALL: self._indices[1]}
        self.chores = self._indices[2]  # tasks with pending background work (`chores.py`)
        self.erasures = self._indices[3]  # deleted tasks whose steps still exist
        self.polls = self._indices[4]  # polls for parents that wait for capacity (`room.py`)
        self.checks = self._indices[5]  # deadlock checks (`deadlocks.py`)
        self.owners = Owners(view)
        # The keys of the workflow names that this process has seen.
        self.names: set[bytes] = set()

        # The remaining attributes apply only to the current log entry.
        self.ends: list[ChildEnd] = []  # outcomes that have to be delivered to parents
        # Senders that may have an answer: (receiver's id, signal, element of `StoredStep.askers`).
        self.asks: list[tuple[bytes, str, Any]] = []
        self.wanted_child = b""  # the child that is being redriven by its parent
        self.rewound_task = b""  # the task that is being redriven from a step
        self.marked_ends: list[bytes] = []  # ended children of deleted workflows
        self.has_new_chores = False
        self.has_new_deletions = False
        self.work_left = WORK_MAX  # the remaining budget for background work
        self._heads: dict[bytes, StepsHead] = {}  # the heads to save, by task id

    # --- heads ---

    def read_head(self, task_id: bytes) -> StepsHead | None:
        """Returns a task's head for reading only, or None."""
        head = self._heads.get(task_id)
        if head is not None:
            return head
        record = self.view.get(HEAD + task_id)
        return None if record is None else StepsHead.decode(task_id, record)

    def find_head(self, state: State, task_id: bytes) -> StepsHead | None:
        """Returns a task's head for modification, or None. It is saved at the end of the entry."""
        head = self.read_head(task_id)
        if head is not None:
            self.make_writable(state, head)
        return head

    def make_writable(self, state: State, head: StepsHead) -> None:
        """Allows changes to a head from `read_head`. It is saved at the end of the entry."""
        self._heads.setdefault(head.id, head)
        state.step_counts.is_changed = True

    def head_of(self, state: State, task: Task) -> StepsHead:
        """Returns a task's head for modification, creating the head if necessary.

        Creating a head changes `task.steps`, so the caller must then save the task.
        """
        if task.steps:
            head = self.find_head(state, task.id)
            assert head is not None, "a task without the head of its steps"
            return head
        parent = self.read_head(task.parent) if task.parent else None
        depth = 0 if parent is None else parent.depth + 1
        # `origin` is the next lease token. Tokens only grow, so `origin` distinguishes this task
        # from earlier tasks with the same id.
        head = StepsHead(task.id, origin=state.token + 1, depth=depth)
        self._heads[task.id] = head
        task.steps = HAS_STEPS
        state.step_counts.is_changed = True
        return head

    def delete_head(self, head: StepsHead) -> None:
        """Deletes the head of a deleted task that has no steps left."""
        del self._heads[head.id]
        self.view.delete(HEAD + head.id)

    def set_phase(self, state: State, task: Task, head: StepsHead, phase: int) -> None:
        """Changes the phase, which selects the size limit that a task's steps count towards."""
        state.step_counts.add_size(head.phase, -head.whole_size)
        state.step_counts.add_size(phase, head.whole_size)
        if head.phase == DEAD_LETTER:
            state.usage.add_dead_size(task, -head.whole_size)
        if phase == DEAD_LETTER:
            state.usage.add_dead_size(task, head.whole_size)
        head.phase = phase

    def save(self, state: State) -> None:
        """Writes the modified heads and the cluster's totals at the end of a log entry."""
        for head in self._heads.values():
            write = self.view.put if head.is_stored else self.view.create
            write(HEAD + head.id, head.encode())
        self._heads.clear()
        self.has_new_chores = False
        self.has_new_deletions = False
        self.work_left = WORK_MAX
        lows = [index.low for index in self._indices]
        while len(lows) > _LEVEL_3_INDEX_COUNT and not lows[-1]:
            lows.pop()
        state.step_counts.lows = lows
        state.step_counts.save(self.view)

    # --- steps ---

    def position_at(self, key: bytes) -> int:
        """Returns the position stored under a `name_key` or `child_key`, or 0 if there is none."""
        record = self.view.get(key)
        return 0 if record is None else keys.from_u64(record[:POSITION_SIZE])

    def step_at(self, task_id: bytes, position: int) -> StoredStep | None:
        """Returns the step at a position, or None."""
        record = self.view.get(step_key(task_id, position))
        return None if record is None else StoredStep(*unpack(record))

    def find(self, task_id: bytes, key: bytes) -> tuple[int, StoredStep] | None:
        """Returns the position and the step for a `name_key` or `child_key`, or None."""
        position = self.position_at(key)
        if not position:
            return None
        step = self.step_at(task_id, position)
        assert step is not None, "a name without its step"
        return position, step

    def find_step(self, task_id: bytes, key: bytes) -> StoredStep | None:
        """Returns the step for a `name_key` or `child_key`, or None."""
        found = self.find(task_id, key)
        if found is None:
            return None
        _, step = found
        return step

    def steps_after(self, head: StepsHead, after: int) -> Iterator[tuple[int, StoredStep]]:
        """Yields the positions and steps that follow the position `after`, in order."""
        after = max(after, head.low)
        if after < head.last:
            # `pairs_of` stops after a batch that is not full. Asking for one step more than can
            # exist therefore saves a final, empty scan.
            count = min(READ_COUNT, head.last - after + 1)
            for key, record in pairs_of(self.view, STEP + head.id, step_key(head.id, after), count):
                yield keys.from_u64(key[-POSITION_SIZE:]), StoredStep(*unpack(record))

    def add(self, state: State, head: StepsHead, step: StoredStep) -> None:
        """Stores a new step. Its name must be unused, and `step.made` must be the next position."""
        head.last += 1
        assert step.made == head.last
        view = self.view
        position = keys.u64(head.last)
        view.create(STEP + head.id + position, encode_step(step))
        view.create(name_key(head.id, step.name, step.kind), position)
        if not step.outcome and step.kind == TIMER:
            self.timers[step.due_clock].add(step.due_ms, timer_key_suffix(head.id, step))
        elif not step.outcome and step.child_id is not None:
            view.create(child_key(head.id, step.child_id), position)
            head.open_children += 1
        _count_step(state, head, step, sign=1)
        _note_failure(state, head, step)

    def resolve(
        self, state: State, head: StepsHead, step: StoredStep, resolved: StoredStep
    ) -> None:
        """Replaces an open step with `resolved`, which is stored at the next position.

        If the step is a timer, the caller must already have removed it from `timers`.
        """
        head.last += 1
        view = self.view
        position = keys.u64(head.last)
        view.delete(step_key(head.id, step.made))
        view.create(STEP + head.id + position, encode_step(resolved))
        view.put(name_key(head.id, step.name), position)
        self._close_child(head, step)
        _note_failure(state, head, resolved)
        growth = size_of(resolved) - size_of(step)
        head.size += growth
        count_step_bytes(state, head, growth)

    def change(self, state: State, head: StepsHead, step: StoredStep, **fields: Any) -> None:
        """Updates a signal or an open step without changing its position.

        Workers do not reload the step, so use this only for fields that they do not read.
        """
        changed = step._replace(**fields)
        _count_step(state, head, step, sign=-1)
        _count_step(state, head, changed, sign=1)
        self.view.put(step_key(head.id, step.made), encode_step(changed))

    def remove(self, state: State, head: StepsHead, position: int, step: StoredStep) -> None:
        """Deletes a step with all its keys."""
        if head.read_count:
            self._unmark(head, position, step)
        self.view.delete(step_key(head.id, position))
        self.view.delete(name_key(head.id, step.name, step.kind))
        if not step.outcome and step.kind == TIMER:
            self.timers[step.due_clock].remove(step.due_ms, timer_key_suffix(head.id, step))
        self._close_child(head, step)
        _count_step(state, head, step, sign=-1)
        # Turn notes and key notes are exempt from the step limit, and have their own counter.
        if head.turn_note_count and is_exempt(state, step.kind, step.name):
            head.turn_note_count -= 1
        if position == head.first_failure:
            head.first_failure = 0
        if head.undo_entry_count:
            # If the step is entry N of the compensation log, that log now ends at entry N - 1.
            serial = serial_of(step.kind, step.name)
            if serial:
                head.undo_entry_count = min(head.undo_entry_count, serial - 1)

    def _unmark(self, head: StepsHead, position: int, step: StoredStep) -> None:
        """Updates the count of read signals before a step is deleted.

        A signal's `name_key` record holds the signal's position. Reading the signal appends the
        position of the reading step as a mark. Deleting either of the two steps lowers the count.
        """
        if step.kind == SIGNAL:
            record = self.view.get(name_key(head.id, step.name, SIGNAL)) or b""
            if len(record) > POSITION_SIZE:
                head.read_count -= 1
            return
        name = signal_read_by(step)
        if name:
            key = name_key(head.id, name, SIGNAL)
            record = self.view.get(key) or b""
            if record[POSITION_SIZE:] == keys.u64(position):
                self.view.put(key, record[:POSITION_SIZE])
                head.read_count -= 1

    def _close_child(self, head: StepsHead, step: StoredStep) -> None:
        """Removes a step from the index of open children, if it is listed there."""
        if not step.outcome and step.child_id is not None:
            self.view.delete(child_key(head.id, step.child_id))
            head.open_children -= 1

    # --- work for later ---

    def add_chore(self, state: State, head: StepsHead) -> None:
        """Schedules the background work that is noted in a head, and restarts its scan."""
        head.cursor = 0
        self.has_new_chores = True
        if not head.has_chore:
            head.has_chore = True
            self.chores.add(state.elapsed, head.id)

    def add_sweep(self, state: State, head: StepsHead, sweep: int) -> None:
        """Schedules the cancellation of a task's open children."""
        if head.open_children:
            head.sweep = max(head.sweep, sweep)  # A higher value is a stricter cancellation.
            self.add_chore(state, head)


def drop_marked(state: State, head: StepsHead, mark: int) -> None:
    """Invalidates the steps whose `marked_by` is `mark`, so that the next run repeats them."""
    if len(head.fatal_runs) == FATAL_RUNS_MAX and state.runs(levels.SAFE_REDRIVES):
        head.same_key_drops += 1
    head.fatal_runs = [*head.fatal_runs, mark][-FATAL_RUNS_MAX:]
    head.generation += 1


def count_step_bytes(state: State, head: StepsHead, growth: int) -> None:
    """Adds a change in the size of a task's steps to the totals that limits apply to."""
    state.step_counts.add_size(head.phase, growth)
    if head.phase == DEAD_LETTER and state.usage.covers(head.id):
        task = state.tasks.load(head.id)
        assert task is not None, "the steps of a dead task without that task"
        state.usage.add_dead_size(task, growth)


def is_exempt(state: State, kind: str, name: str) -> bool:
    """Returns whether a step is a note that does not count towards the step limit."""
    if is_key_note(kind, name) and state.runs(levels.KEPT_KEYS):
        return True
    return is_turn_note(kind, name)


def _note_failure(state: State, head: StepsHead, step: StoredStep) -> None:
    """Updates `first_failure` for the step that was just stored at the last position."""
    if step.outcome == OK or not step.outcome or head.first_failure:
        return
    if step.kind in (FUNCTION, CHILD) and state.runs(levels.KEPT_KEYS):
        head.first_failure = head.last


def _count_step(state: State, head: StepsHead, step: StoredStep, sign: int) -> None:
    """Adds a step to the counters if `sign` is 1, or subtracts it if `sign` is -1."""
    size = sign * size_of(step)
    head.count += sign
    head.size += size
    if step.kind == SIGNAL:
        head.signal_count += sign
        head.signal_size += size
        if step.start:
            head.start_count += sign
            if state.runs(levels.BACKLOG_STAYS):
                _count_start(head, step.name.partition(SEPARATOR)[0], sign, size)
    count_step_bytes(state, head, size)


def _count_start(head: StepsHead, name: str, sign: int, size: int) -> None:
    """Updates the per-name count of the signals that can start a new receiver.

    Only a limited number of names are tracked. A count can therefore be too low, but never too
    high.
    """
    counts = head.start_counts
    # An untracked name is ignored if its signal is being removed, or if `counts` is full.
    if name not in counts and (sign < 0 or len(counts) == READ_NAME_COUNT_MAX):
        return
    counts[name] = counts.get(name, 0) + sign
    if not counts[name]:
        del counts[name]
    head.start_size = max(head.start_size + size, 0) if counts else 0
