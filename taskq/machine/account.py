"""Whether a state is whole: its records, taken in the order of their keys, against each other.

A state says a lot about itself. Counts stand in `n` and with each queue, and each task's head says
which other records belong to the task. So records that are missing, or left over, are found without
knowing what was there before.

Only sums are kept, for a state may hold millions of tasks: what the heads ask for is added up as
hashes, and what is there is taken off. Both are the same records if nothing is left in the end. In
memory are the queues, and the ids of the tasks that run.
"""

from __future__ import annotations

from collections.abc import Iterator

from taskq.levels import LEVEL_FIRST
from taskq.limits import TIER_HIGH_MIN, TIER_NORMAL_MIN
from taskq.machine.features import FEATURES
from taskq.machine.live.large_tasks import balance_of_large
from taskq.machine.live.names import counted_to, decode_row
from taskq.machine.live.state import load_level
from taskq.machine.live.wait_index import balance_of
from taskq.machine.records import keys
from taskq.machine.records.id_records import ID_SIZE
from taskq.machine.records.record import format_of, unpack
from taskq.machine.store.bundles import Bundle
from taskq.machine.store.counters import Counters
from taskq.machine.store.tag_index import tag_records
from taskq.machine.store.task import (
    BY_ELAPSED,
    DEAD,
    ENDED_STATES,
    LEASED,
    NO_DUE,
    READY,
    RETRYING,
    SCHEDULED,
    Task,
)
from taskq.machine.store.tasks import CONTENT_SIZE_IN_HEAD, has_payload_record
from taskq.results import TaskState

# Families whose records belong to tasks, and what to call them.
_OWNED = {
    keys.PAYLOAD: "payloads",
    keys.RESULT: "results",
    keys.ATTEMPT: "attempts",
    keys.READY: "places of ready tasks",
    keys.READY_TIMES: "times of ready tasks",
    keys.DUE_ELAPSED: "delays",
    keys.DUE_WALL: "dates",
    keys.WAITING: "waiting tasks of queues",
    keys.TTL: "TTL deadlines",
    keys.FINISHED: "ended tasks",
    keys.DEAD: "dead letters",
    keys.LARGE: "records of large tasks",
    keys.TAGGED: "tags",
    keys.WAITS: "waits of workflows",
    keys.FORGOTTEN: "ids of removed tasks",
}
# State -> position in a queue's counts, where ready tasks stand by tier in the first three.
_POSITION = {SCHEDULED: 3, RETRYING: 4, LEASED: 5, DEAD: 6}


class Account:
    """Takes all records of a state, and then tells its `mistakes`.

    It also finds out what the state contains. `states`: tasks by state, counted here; `workers`:
    how many; `elapsed_ms`, `wall_ms`: the state's clocks; `level`: its feature level.
    """

    def __init__(self) -> None:
        self.states = [0] * 9
        self.queues: dict[str, list[int]] = {}  # the counts that each of them tells
        self.workers = 0
        self.elapsed_ms = self.wall_ms = 0
        self.level = LEVEL_FIRST
        self.format = 0  # of the records; 0: no entry has been applied yet
        self._counters = Counters(None)
        self._counted: dict[str, list[int]] = {}
        self._leased: set[bytes] = set()
        self._claimants: set[bytes] = set()
        self._left = dict.fromkeys(_OWNED, 0)  # what is asked for, less what is there
        self._sizes = [0, 0, 0]  # waiting, finished, dead
        self._delayed = [0, 0]  # tasks and bytes
        self._named = [0] * 9  # tasks by state that the rows of names lack
        self._named_to: bytes | None = b""  # see `TaskNames.counted_to`
        self._tallies = [(one.families, one.tally()) for one in FEATURES]

    def take(self, key: bytes, record: bytes) -> None:
        """The next record; keys ascend. Raises ValueError, LookupError, TypeError or AssertionError
        for one that no state holds."""
        family = key[:1]
        if family == keys.TASK:
            self._take_task(Task.decode(key[1:], record))
        elif family == keys.BUNDLE:
            self._take_bundle(key[1:], Bundle(record))
        elif family in (keys.READY, keys.DUE_ELAPSED, keys.DUE_WALL, keys.TAGGED):
            self._left[family] -= hash(key + record)
        elif family in (keys.WAITING, keys.TTL):
            self._left[family] -= hash(key)
        elif family == keys.DEAD:
            self._left[family] -= hash(key[9:])
        elif family in (keys.PAYLOAD, keys.RESULT):
            self._left[family] -= hash(key) * (len(record) - 1)
        elif family == keys.ATTEMPT:
            self._left[family] -= hash(key[1 : 1 + ID_SIZE]) * len(record)
        elif family == keys.FINISHED:
            self._left[family] -= sum(map(hash, _ids_in(record)))
        elif family == keys.FORGET_DUE:
            self._left[keys.FORGOTTEN] += sum(map(hash, _ids_in(key[9:] + record)))
        elif family == keys.FORGOTTEN:
            self._left[family] -= hash(key[1:])
        elif family == keys.FORGOTTEN_TOGETHER:
            self._left[keys.FORGOTTEN] -= sum(map(hash, _ids_in(record)))
        elif family == keys.LARGE:
            self._left[family] += balance_of_large(key, record)
        else:
            self._take_other(family, key, record)

    def _take_other(self, family: bytes, key: bytes, record: bytes) -> None:
        if family == keys.CLAIM:
            ids: bytes = unpack(record)[4]
            self._claimants.add(key[1 : 1 + ID_SIZE])
            self._leased.update(_ids_in(ids))
        elif family == keys.WORKER:
            self.workers += 1
            self._claimants.discard(key[1:])
        elif family == keys.WAITS:
            self._left[family] += balance_of(key, record)
        elif family == keys.READY_TIMES:
            self._left[family] -= hash(key[1:].partition(b"\0")[0]) * unpack(record)[1]
        elif family == keys.QUEUE:
            fields = unpack(record)
            self.queues[key[1:].decode()] = fields[3]
            self._left[keys.READY_TIMES] += hash(key[1:]) * sum(fields[9:10])  # `times.stored`
        elif family == keys.NAME:
            counts = decode_row(record).states
            self._named = [left - count for left, count in zip(self._named, counts, strict=True)]
        elif key == keys.NAMED_TO:
            self._named_to = counted_to(record)
        elif key == keys.COUNTERS:
            self._counters = Counters(record)
        elif key == keys.LEVEL:
            self.level, _ = load_level(record)
        elif key == keys.CLOCKS:
            self.format = format_of(record)
            if self.format == keys.FORMAT:
                self.elapsed_ms, self.wall_ms = unpack(record)[:2]
        else:
            for families, tally in self._tallies:
                if family in families:
                    tally.take(key, record)

    def _take_bundle(self, moment: bytes, bundle: Bundle) -> None:
        for task in bundle.tasks():
            assert task.id.startswith(moment), "a task in the bundle of another millisecond"
            self._take_task(task)

    def _take_task(self, task: Task) -> None:
        """Counts it, and asks for the records that belong to it."""
        left, task_id, state = self._left, task.id, task.state
        if task_id in self._leased:
            assert state == READY, "a leased task whose record is not READY"
            self._leased.remove(task_id)
            state = task.state = LEASED
        self.states[state] += 1
        if self._named_to is None or task_id <= self._named_to:
            self._named[state] += 1
        if task.line or task.terms is not None or task.steps or task.has_output:
            for _, tally in self._tallies:
                tally.take_task(task)
            left[keys.TAGGED] += sum(hash(key + value) for key, value in tag_records(task))
        if state not in ENDED_STATES:
            counts = self._counted.setdefault(task.queue, [0] * 7)
            tier = (task.priority < TIER_HIGH_MIN) + (task.priority < TIER_NORMAL_MIN)
            counts[tier if state == READY else _POSITION[state]] += 1
        if has_payload_record(task):
            left[keys.PAYLOAD] += hash(keys.PAYLOAD + task_id) * task.payload_size
        if task.history_size:
            left[keys.ATTEMPT] += hash(task_id) * task.history_size
        if state in ENDED_STATES:
            self._sizes[1] += task.size_ended
            left[keys.FINISHED] += hash(task_id)
            if task.result_size > CONTENT_SIZE_IN_HEAD:
                left[keys.RESULT] += hash(keys.RESULT + task_id) * task.result_size
        elif state == DEAD:
            self._sizes[2] += task.size
            left[keys.DEAD] += hash(task_id)
        elif state != LEASED:
            self._sizes[0] += task.size
            self._ask_for_places(task)

    def _ask_for_places(self, task: Task) -> None:
        """What a task that waits is found by."""
        left = self._left
        if task.state == READY:
            left[keys.READY] += hash(
                keys.ready_prefix(task.queue, task.line) + task.place + task.id
            )
        else:
            left[keys.WAITING] += hash(keys.waiting_prefix(task.queue) + task.id)
        if task.due_clock != NO_DUE:
            family = keys.DUE_ELAPSED if task.due_clock == BY_ELAPSED else keys.DUE_WALL
            place = keys.u64(task.due_ms) + keys.u64(task.due_sequence)
            left[family] += hash(family + place + task.id)
        if task.delayed_size:
            self._delayed[0] += 1
            self._delayed[1] += task.delayed_size
        if task.ttl_deadline:
            left[keys.TTL] += hash(keys.TTL + keys.u64(task.ttl_deadline) + task.id)

    def mistakes(self) -> Iterator[str]:
        """What does not add up, when all records were taken; nothing for a whole state."""
        counters = self._counters
        if counters.states != self.states:
            yield f"the state counts {_named(counters.states)}, but contains {_named(self.states)}"
        if counters.submitted != sum(counters.states) + counters.removed:
            yield f"some of the {counters.submitted} submitted tasks are neither stored nor removed"
        sizes = [counters.waiting_size, counters.finished_size, counters.dead_size]
        if sizes != self._sizes:
            yield f"waiting, ended and dead tasks take {self._sizes} bytes, but it counts {sizes}"
        if self._delayed != [counters.delayed, counters.delayed_size]:
            yield "the counts of delayed tasks do not match its tasks"
        if any(self._named[SCHEDULED:]):
            yield "the counts by task name do not match its tasks"
        if self._leased:
            yield f"{len(self._leased)} running tasks have no record"
        if self._claimants:
            yield f"{len(self._claimants)} workers that hold tasks have no record"
        told = {name: counts for name, counts in self.queues.items() if any(counts)}
        if told != self._counted:
            wrong = [
                name for name in told | self._counted if told.get(name) != self._counted.get(name)
            ]
            yield f"the task counts of {len(wrong)} queues are wrong, for example of {wrong[0]}"
        for family, left in self._left.items():
            if left:
                yield f"the {_OWNED[family]} do not match its tasks"
        for _, tally in self._tallies:
            yield from tally.mistakes()


def _ids_in(record: bytes) -> list[bytes]:
    """Unlike `split_ids` it takes a record that is cut short: the sums then show that."""
    return [record[at : at + ID_SIZE] for at in range(0, len(record), ID_SIZE)]


def _named(states: list[int]) -> dict[str, int]:
    return {state.name.lower(): states[state] for state in TaskState if states[state]}
