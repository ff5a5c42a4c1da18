"""Checks that the stored records of workflows are consistent with each other and with their tasks.

`account.py` passes every record to a `StepTally`. `records.py` describes the records.

To use little memory, the check keeps only one balance for each kind of inconsistency. A record that
requires another record adds a hash to the balance. The required record subtracts the same hash. If
the state is consistent, all balances end at zero.
"""

from collections import Counter
from collections.abc import Iterator

from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import unpack
from taskq.machine.steps.owners import DELETED, OWNED_BY, OWNER_OF, owned_key
from taskq.machine.steps.records import (
    CHECK,
    CHORE,
    ERASED,
    ERASURE,
    HEAD,
    LOOK,
    POSITION_SIZE,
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
    timer_key_suffix,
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

# Each balance is named by the message that is reported if it does not end at zero.
_POLLS = "the parents that wait for room do not match their deadlines"
_CHECKS = "the checks for deadlocks do not match their heads"
_OWNERS = "the owners of descendants do not match their lists"
_READ_MARKS = "the marks of read signals do not match their heads"
_DROPPED_KEYS = "the keys of dropped signals do not match their heads"
_PENDING_WORK = "the pending work on steps does not match its tasks"
_OPEN_TIMERS = "the timers do not match their steps"
_NAMES = "the names of steps do not match the steps"
_STEPS = "the steps do not match their heads"
_HEADS = "the heads of steps do not match their tasks"

# The bytes of a time or a sequence number in a key.
_NUMBER_SIZE = 8
# The first byte of a key is its family, the kind of record. An id or a time follows.
# These are the offsets at which the id and the time end.
_ID_END = 1 + ID_SIZE
_TIME_END = 1 + _NUMBER_SIZE


class StepTally:
    """Accumulates the balances of one consistency check."""

    def __init__(self) -> None:
        self._stored_counts = StepCounts(None)
        self._actual_counts = StepCounts(None)
        self._balances: Counter[str] = Counter()
        # The key of the last waiting list seen (`room.py`). Before the first list, `LOOK` serves as
        # a placeholder, because it is not a prefix of any list's key.
        self._list_key = LOOK

    def take(self, key: bytes, record: bytes) -> None:
        """Accounts for one record. Records must arrive in the order of their keys."""
        family = key[:1]
        balances = self._balances
        if family == STEP:
            self._take_step(key[1:_ID_END], key[_ID_END:], StoredStep(*unpack(record)))
        elif family == HEAD and len(key) == _ID_END:
            self._take_head(StepsHead.decode(key[1:], record))
        elif family == HEAD:
            self._take_index_record(key[1:_ID_END], key, record)
        elif family in (CHORE, ERASURE):
            balances[_PENDING_WORK] -= hash(family + key[_TIME_END:])
        elif family in TIMERS.values():
            balances[_OPEN_TIMERS] -= hash(key)
        elif family == CHECK:
            balances[_CHECKS] -= hash(key)
        elif family == LOOK:  # the scheduled poll of a waiting list
            balances[_POLLS] -= hash(ROOM + key[_TIME_END:])
        elif family == ROOM:
            # Each list requires one poll. Skip its members, whose keys begin with the list's key.
            if not key.startswith(self._list_key):
                self._list_key = key
                balances[_POLLS] += hash(key)
        elif key.startswith(OWNED_BY):
            balances[_OWNERS] -= hash(key)
        elif key.startswith(OWNER_OF):
            if record != DELETED:
                balances[_OWNERS] += hash(owned_key(record, key[-ID_SIZE:]))
        elif key == keys.STEP_COUNTS:
            self._stored_counts = StepCounts(record)
        else:  # Each remaining record registers one workflow name.
            self._actual_counts.names += 1

    def _take_index_record(self, task_id: bytes, key: bytes, record: bytes) -> None:
        """Accounts for a record that remembers a dropped signal, or that points to a step.

        A signal that a restart has dropped leaves two records. `dropped_key` contains the signal's
        hash, and `age_key` maps a sequence number to that hash.
        """
        balances = self._balances
        if key.startswith(dropped_key(task_id, b"")):
            balances[_DROPPED_KEYS] -= hash(key)
        elif key[:-_NUMBER_SIZE] == age_key(task_id, 0)[:-_NUMBER_SIZE]:
            # This is an `age_key`, which ends in the sequence number.
            number = keys.from_u64(key[-_NUMBER_SIZE:])
            balances[_DROPPED_KEYS] += hash(dropped_key(task_id, record))
            # The head adds the count and the sum of these numbers. Subtract this record's share.
            balances[_DROPPED_KEYS] -= _checksum(task_id, (1, number))
        else:
            balances[_NAMES] -= hash(key + record[:POSITION_SIZE])
            # The record of a signal that was read has a second position, that of the reading step.
            read_count = 1 if len(record) > POSITION_SIZE else 0
            balances[_READ_MARKS] -= _checksum(task_id, (read_count,))

    def _take_head(self, head: StepsHead) -> None:
        """Accounts for a head, whose counters must match the workflow's other records."""
        balances = self._balances
        counters = (
            head.count,
            head.size,
            head.signal_count,
            head.signal_size,
            head.open_children,
            head.start_count,
        )
        balances[_STEPS] += _checksum(head.id, counters)
        balances[_READ_MARKS] += _checksum(head.id, (head.read_count,))
        numbers = range(head.key_low, head.key_high)
        balances[_DROPPED_KEYS] += _checksum(head.id, (len(numbers), sum(numbers)))
        self._actual_counts.add_size(head.phase, head.whole_size)
        if head.check_due:
            balances[_CHECKS] += hash(CHECK + keys.u64(head.check_due) + head.id)
        if head.has_chore or head.phase == ERASED:
            family = CHORE if head.has_chore else ERASURE
            balances[_PENDING_WORK] += hash(family + head.id)
        if head.phase != ERASED:
            # `take_task` cannot tell the phases EARLY and OPEN apart, so count both as OPEN.
            phase = OPEN if head.phase == EARLY else head.phase
            has_cancellation = head.cancel > 0
            balances[_HEADS] -= hash((head.id, phase, has_cancellation))

    def _take_step(self, task_id: bytes, position: bytes, step: StoredStep) -> None:
        """Accounts for a step, which requires index records and is counted in its head."""
        balances = self._balances
        index_hash = hash(name_key(task_id, step.name, step.kind) + position)
        open_children = 0
        if not step.outcome and step.kind == TIMER:
            key = TIMERS[step.due_clock] + keys.u64(step.due_ms) + timer_key_suffix(task_id, step)
            balances[_OPEN_TIMERS] += hash(key)
        elif not step.outcome and step.child_id is not None:
            index_hash += hash(child_key(task_id, step.child_id) + position)
            open_children = 1
        balances[_NAMES] += index_hash
        size = size_of(step)
        signal_count = 1 if step.kind == SIGNAL else 0
        signal_size = size if step.kind == SIGNAL else 0
        start_count = 1 if step.start else 0
        # This step's share of each counter in `_take_head`, in the same order.
        counters = (1, size, signal_count, signal_size, open_children, start_count)
        balances[_STEPS] -= _checksum(task_id, counters)

    def take_task(self, task: Task) -> None:
        """Accounts for a task. A task with steps requires a matching head."""
        if not task.steps:
            return
        phase = steps_phase_of(task, task.state)
        has_cancellation = bool(task.steps & CANCEL_STORED)
        self._balances[_HEADS] += hash((task.id, phase, has_cancellation))
        if task.steps & BEGUN and task.state in WAITING_STATES:
            self._actual_counts.begun += 1
            self._actual_counts.begun_size += task.size
        if task.steps & SUSPENDED:
            self._actual_counts.suspended += 1

    @property
    def is_balanced(self) -> bool:
        """Whether the records match each other and their tasks, whatever the stored totals are."""
        return not any(self._balances.values())

    def mistakes(self) -> Iterator[str]:
        """Yields a message for each kind of inconsistency that was found."""
        yield from (message for message, balance in self._balances.items() if balance)
        stored = self._stored_counts.present
        actual = self._actual_counts.present
        if stored != actual:
            yield f"the counts of workflows are {stored}, not {actual}"


def _checksum(task_id: bytes, counters: tuple[int, ...]) -> int:
    """Combines a task's counters into one number, using a different weight for each counter.

    The checksums of individual records therefore add up to the checksum of their totals.
    """
    return sum(hash((task_id, index)) * value for index, value in enumerate(counters))
