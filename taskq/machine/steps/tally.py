"""Checks the records of steps against each other, and against their tasks; see `account.py`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import unpack
from taskq.machine.steps.records import (
    CHECK,
    CHORE,
    ERASED,
    ERASURE,
    HEAD,
    LOOK,
    ROOM,
    SIGNAL,
    STEP,
    TIMER,
    TIMERS,
    StepsHead,
    StoredStep,
    age_key,
    child_key,
    dropped_key,
    name_key,
    size_of,
    timer_rest,
)
from taskq.machine.store.counters import StepCounts
from taskq.machine.store.task import (
    BEGUN,
    CANCEL_STORED,
    EARLY,
    OPEN,
    SUSPENDED,
    WAITING_STATES,
    Task,
    steps_phase_of,
)

_NO_LOOK = "the parents that wait for room do not match their deadlines"
_NO_CHECK = "the checks for deadlocks do not match their heads"
_NO_READS = "the marks of read signals do not match their heads"
_NO_KEYS = "the keys of dropped signals do not match their heads"


class StepTally:
    """Keeps only sums: of what is asked for, less what is there."""

    def __init__(self) -> None:
        self._counts = StepCounts(None)
        self._found = StepCounts(None)
        self._left: Counter[str] = Counter()
        self._line = LOOK

    def take(self, key: bytes, record: bytes) -> None:
        """The next record."""
        family, left = key[:1], self._left
        if family == STEP:
            self._take_step(key[1 : 1 + ID_SIZE], key[1 + ID_SIZE :], StoredStep(*unpack(record)))
        elif family == HEAD and len(key) == 1 + ID_SIZE:
            self._take_head(StepsHead.decode(key[1:], record))
        elif family == HEAD:
            self._take_name(key[1 : 1 + ID_SIZE], key, record)
        elif family in (CHORE, ERASURE):
            left["the pending work on steps does not match its tasks"] -= hash(family + key[9:])
        elif family in TIMERS.values():
            left["the timers do not match their steps"] -= hash(key)
        elif family == CHECK:
            left[_NO_CHECK] -= hash(key)
        elif family == LOOK:
            left[_NO_LOOK] -= hash(ROOM + key[9:])
        elif family == ROOM:
            if not key.startswith(self._line):  # its parents follow a line's record
                self._line = key
                left[_NO_LOOK] += hash(key)
        elif key == keys.STEP_COUNTS:
            self._counts = StepCounts(record)
        else:
            self._found.names += 1

    def _take_name(self, task_id: bytes, key: bytes, record: bytes) -> None:
        left = self._left
        if key.startswith(dropped_key(task_id, b"")):
            left[_NO_KEYS] -= hash(key)
        elif key[:-8] == age_key(task_id, 0)[:-8]:
            left[_NO_KEYS] += hash(dropped_key(task_id, record))
            left[_NO_KEYS] -= _weighed(task_id, (1, keys.from_u64(key[-8:])))
        else:
            left["the names of steps do not match the steps"] -= hash(key + record[:8])
            left[_NO_READS] -= _weighed(task_id, (len(record) > 8,))

    def _take_head(self, head: StepsHead) -> None:
        left = self._left
        sums = (head.count, head.size, head.signal_count, head.signal_size, head.open_children)
        left["the steps do not match their heads"] += _weighed(head.id, (*sums, head.start_count))
        left[_NO_READS] += _weighed(head.id, (head.read_count,))
        numbers = range(head.key_low, head.key_high)
        left[_NO_KEYS] += _weighed(head.id, (len(numbers), sum(numbers)))
        self._found.add_size(head.phase, head.whole_size)
        if head.check_due:
            left[_NO_CHECK] += hash(CHECK + keys.u64(head.check_due) + head.id)
        if head.has_chore or head.phase == ERASED:
            family = CHORE if head.has_chore else ERASURE
            left["the pending work on steps does not match its tasks"] += hash(family + head.id)
        if head.phase != ERASED:
            told = head.id, OPEN if head.phase == EARLY else head.phase, head.cancel > 0
            left["the heads of steps do not match their tasks"] -= hash(told)

    def _take_step(self, task_id: bytes, position: bytes, step: StoredStep) -> None:
        left, named = self._left, hash(name_key(task_id, step.name, step.kind) + position)
        is_signal, is_open_child = step.kind == SIGNAL, False
        if not step.outcome and step.kind == TIMER:
            key = TIMERS[step.due_clock] + keys.u64(step.due_ms) + timer_rest(task_id, step)
            left["the timers do not match their steps"] += hash(key)
        elif not step.outcome and step.child_id is not None:
            named += hash(child_key(task_id, step.child_id) + position)
            is_open_child = True
        left["the names of steps do not match the steps"] += named
        sums = (1, size_of(step), is_signal, is_signal * size_of(step), is_open_child)
        left["the steps do not match their heads"] -= _weighed(task_id, (*sums, bool(step.start)))

    def take_task(self, task: Task) -> None:
        """A task asks for the head of its steps."""
        if not task.steps:
            return
        told = task.id, steps_phase_of(task, task.state), bool(task.steps & CANCEL_STORED)
        self._left["the heads of steps do not match their tasks"] += hash(told)
        if task.steps & BEGUN and task.state in WAITING_STATES:
            self._found.begun += 1
            self._found.begun_size += task.size
        self._found.suspended += bool(task.steps & SUSPENDED)

    def mistakes(self) -> Iterator[str]:
        """What does not add up."""
        yield from (text for text, left in self._left.items() if left)
        if self._counts.present != self._found.present:
            yield f"the counts of workflows are {self._counts.present}, not {self._found.present}"


def _weighed(task_id: bytes, sums: tuple[int, ...]) -> int:
    return sum(hash((task_id, place)) * one for place, one in enumerate(sums))
