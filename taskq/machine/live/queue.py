"""Queues: settings, counts, and the place from which ready tasks are read.

At most 10,000, all in memory; the record of a queue that changed is written once per entry. From
feature level 2 on a queue that nobody needs gives way to a new one (`SpareQueues`).
`low` is a place below which no task is ready: after a restart in mid-drain the deleted keys in
front of it are not walked. It depends only on what was applied: a claim takes the smallest place,
so nothing is left below it.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import TYPE_CHECKING

from taskq import levels
from taskq.commands import CreateQueue, DeleteQueue, PauseQueue, PutQueue, ResumeQueue
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import QUEUE_COUNT_MAX, TIER_HIGH_MIN, TIER_NORMAL_MIN, WEBHOOK_QUEUE
from taskq.machine.live.ready import ReadyWindow, WindowBudget
from taskq.machine.live.ready_times import ReadyTimes
from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.counters import StateCounts
from taskq.machine.store.task import READY, Task
from taskq.results import Done
from taskq.text.refusal_text import non_empty_queue_text

if TYPE_CHECKING:
    from taskq.machine.live.state import State

# What a queue's tasks are called that keep it from being deleted.
_COUNTED = ("ready", "scheduled", "retrying", "leased", "dead")


class Queue:
    """One queue. `by_state`: its tasks; new and ended ones only since this node started, as
    `failed`, the runs that failed. `is_listed`: whether `SpareQueues` has it in its list."""

    __slots__ = (
        *("_changed", "_spare", "ageing_ms", "by_state", "failed", "is_listed", "lease_ms", "low"),
        *("is_changed", "name", "paused", "suspended", "window", "_ready_high", "_ready_low"),
        *("lane_max_waiting", "max_waiting", "woken", "times"),
    )

    def __init__(
        self,
        view: View,
        budget: WindowBudget,
        name: str,
        record: bytes | None,
        changed: dict[str, Queue],
        spare: SpareQueues,
    ) -> None:
        self.name = name
        self.is_listed = False
        self.is_changed = False  # in this entry
        self._spare = spare
        self.ageing_ms = 0
        self.lease_ms = 0  # 0: the broker's
        self.max_waiting = self.lane_max_waiting = 0  # 0: no cap
        self.paused = False
        self.by_state = tasks = StateCounts()
        self._ready_high = self._ready_low = 0  # ready tasks of these tiers
        self.failed = 0
        self.suspended = 0  # of the scheduled tasks
        # Ready workflows that have begun. It may lack those that were ready before feature level 4.
        self.woken = 0
        self.times = times = ReadyTimes(view, name)
        self.low = keys.FIRST_PLACE
        edge = None
        if record is not None:
            self.ageing_ms, self.lease_ms, self.paused, counts, self.low, *later = unpack(record)
            later += [0] * (7 - len(later))
            self.suspended, self.woken, self.max_waiting, self.lane_max_waiting = later[:4]
            times.stored, times.count, times.wall = later[4:]
            self._ready_high, _, self._ready_low = counts[:3]
            tasks.ready = sum(counts[:3])
            tasks.scheduled, tasks.retrying, tasks.leased, tasks.dead = counts[3:]
            edge = keys.before(self.low)  # `low` itself is read
        self.window = ReadyWindow(view, budget, name, edge)
        self._changed = changed
        if record is None:
            self.touch()

    def touch(self) -> None:
        """The record has to be written at the end of this entry."""
        if not self.is_changed:
            self.is_changed = True
            self._changed[self.name] = self

    def encode(self) -> bytes:
        """The queue's record."""
        later = [self.suspended, self.woken, self.max_waiting, self.lane_max_waiting]
        times = self.times
        if times.count or times.stored:
            later += [times.stored, times.count, times.wall]
        while later and not later[-1]:
            later.pop()
        return pack(self.ageing_ms, self.lease_ms, self.paused, self.counts, self.low, *later)

    @property
    def counts(self) -> list[int]:
        """As in the record: ready high, normal, low, scheduled, retrying, leased, dead."""
        tasks, high, low = self.by_state, self._ready_high, self._ready_low
        normal = tasks.ready - high - low
        return [high, normal, low, tasks.scheduled, tasks.retrying, tasks.leased, tasks.dead]

    @property
    def ready(self) -> int:
        """Ready tasks of all tiers."""
        return self.by_state.ready

    @property
    def waiting(self) -> int:
        """Tasks that count against its cap. Workflows that are suspended or woken do not, or they
        could take the room that their own children need."""
        return self.by_state.waiting - self.suspended - self.woken

    @property
    def is_spare(self) -> bool:
        """Whether it may give way to a new one; see `SpareQueues`."""
        tasks = self.by_state
        if tasks.waiting or tasks.leased or tasks.dead:
            return False
        has_cap = self.max_waiting or self.lane_max_waiting
        return not (has_cap or self.paused or self.ageing_ms or self.lease_ms)

    @property
    def leased(self) -> int:
        """Running tasks."""
        return self.by_state.leased

    def moved(self, priority: int, origin: int, to: int) -> None:
        """Counts a task out of a state and into another."""
        self.by_state.shift(origin, to)
        change = 1 if to == READY else -1 if origin == READY else 0
        if priority >= TIER_HIGH_MIN:
            self._ready_high += change
        elif priority < TIER_NORMAL_MIN:
            self._ready_low += change
        if not self.is_changed:
            self.touch()
        if not self.is_listed and self.is_spare:
            self._spare.add(self)

    def took(self, place: bytes) -> None:
        """The task at this place, the smallest of all, was claimed or looked at. Recorded even if
        nothing else changes: `low` is part of the state, the same on a node that restarted."""
        self.low = place
        self.touch()


class Queues:
    """All queues by name."""

    __slots__ = (
        "_budget",
        "_changed",
        "_last",
        "_names",
        "_view",
        "by_name",
        "cap_refusals",
        "spare",
    )

    def __init__(self, view: View) -> None:
        self._view = view
        self._budget = WindowBudget()
        self._changed: dict[str, Queue] = {}
        self._names: list[str] = []  # sorted
        self.by_name: dict[str, Queue] = {}
        self._last: Queue | None = None  # that `find` returned: mostly it is asked for again
        self.spare = SpareQueues(self.by_name)
        # By queue, the tasks that caps have refused since the node's metrics last emptied this. It
        # is not stored, so `apply` must never depend on it.
        self.cap_refusals: dict[str, int] = {}
        for key, record in view.scan(keys.QUEUE, None, QUEUE_COUNT_MAX):
            self._add(key[1:].decode(), record)

    def __len__(self) -> int:
        return len(self.by_name)

    def _add(self, name: str, record: bytes | None) -> Queue:
        queue = Queue(self._view, self._budget, name, record, self._changed, self.spare)
        self.by_name[name] = queue
        self.spare.add(queue)
        insort(self._names, name)
        return queue

    def count_cap_refusal(self, name: str, count: int) -> None:
        """The cap of a queue, or of one of its lanes, has refused so many tasks."""
        self.cap_refusals[name] = self.cap_refusals.get(name, 0) + count

    def find(self, name: str) -> Queue | None:
        """The queue, or None."""
        queue = self._last
        if queue is None or queue.name != name:
            queue = self._last = self.by_name.get(name)
        return queue

    def of(self, task: Task) -> Queue:
        """The queue of a task that has not ended."""
        queue = self._last
        if queue is None or queue.name != task.queue:
            queue = self._last = self.by_name[task.queue]
        return queue

    def names(self) -> list[str]:
        """All names, sorted. Not to be changed."""
        return self._names

    def make(self, name: str) -> Queue | Refusal:
        """A queue that is not there yet. Refused: TOO_MANY_QUEUES."""
        if len(self.by_name) >= QUEUE_COUNT_MAX:
            text = f"there are {QUEUE_COUNT_MAX} queues; no more can be made"
            return refuse(ErrorCode.TOO_MANY_QUEUES, text)
        return self._add(name, None)

    def remove(self, queue: Queue) -> None:
        """An empty queue leaves."""
        assert not any(queue.counts), "a queue that has tasks"
        queue.times.save()
        del self.by_name[queue.name]
        self._last = None
        self.spare.remove(queue)
        del self._names[bisect_left(self._names, queue.name)]
        self._changed.pop(queue.name, None)
        self._budget.leave(queue.window)
        self._view.delete(keys.QUEUE + queue.name.encode())

    def save(self) -> None:
        """Writes the records of queues that changed."""
        for name, queue in self._changed.items():
            queue.times.save()
            self._view.put(keys.QUEUE + name.encode(), queue.encode())
            queue.is_changed = False
        self._changed.clear()


class SpareQueues:
    """Finds the first queue that may give way to a new one, without looking at all of them.

    A spare queue is empty, is not paused, and has no settings of its own. Nothing is lost with it:
    the next submit to it makes the same one again. The first by name goes, so that every node takes
    the same one, also one that has just restarted.

    This list has every queue that is spare, and maybe others, which are dropped when they are met.
    Whoever makes a queue spare calls `add`.
    """

    __slots__ = ("_names", "_queues")

    def __init__(self, queues: dict[str, Queue]) -> None:
        self._queues = queues
        self._names = sorted(queues)

    def add(self, queue: Queue) -> None:
        """The queue may be spare now."""
        if not queue.is_listed:
            queue.is_listed = True
            insort(self._names, queue.name)

    def remove(self, queue: Queue) -> None:
        """The queue is gone."""
        if queue.is_listed:
            queue.is_listed = False
            del self._names[bisect_left(self._names, queue.name)]

    def first(self) -> Queue | None:
        """The first spare queue by name, or None."""
        for passed, name in enumerate(self._names):
            queue = self._queues[name]
            if queue.is_spare:
                del self._names[:passed]
                return queue
            queue.is_listed = False
        self._names.clear()
        return None


def no_queue(name: str) -> Refusal:
    """The answer for a name without a queue."""
    return refuse(ErrorCode.NOT_FOUND, f"there is no queue {name}")


def ensure_queue(state: State, name: str) -> Queue | Refusal:
    """The queue, made if there is none. Refused: TOO_MANY_QUEUES."""
    queues = state.queues
    queue = queues.find(name)
    if queue is not None:
        return queue
    if len(queues.by_name) >= QUEUE_COUNT_MAX and state.runs(levels.QUEUES_GIVE_WAY):
        spare = queues.spare.first()
        if spare is not None:
            queues.remove(spare)
    return queues.make(name)


def create_queue(state: State, command: CreateQueue | PutQueue) -> Done | Refusal:
    """Makes a queue with its settings; the same again is fine."""
    lease_ms = command.lease_ms or 0
    queue = state.queues.find(command.queue)
    if queue is None:
        made = ensure_queue(state, command.queue)
        if isinstance(made, Refusal):
            return made
        made.ageing_ms, made.lease_ms = command.ageing_ms, lease_ms
        return Done()
    if (queue.ageing_ms, queue.lease_ms) != (command.ageing_ms, lease_ms):
        text = (
            f"queue {command.queue} exists with ageing_ms={queue.ageing_ms} and "
            f"lease_ms={queue.lease_ms or None}, which cannot be changed"
        )
        return refuse(ErrorCode.ALREADY_EXISTS, text)
    return Done()


def put_queue(state: State, command: PutQueue) -> Done | Refusal:
    """Makes a queue, or changes its caps. Tasks that wait beyond a new cap stay."""
    if command.queue == WEBHOOK_QUEUE:
        return refuse(ErrorCode.INVALID_REQUEST, f"queue: {WEBHOOK_QUEUE} is reserved")
    if command.ageing_ms or command.lease_ms or state.queues.find(command.queue) is None:
        made = create_queue(state, command)
        if isinstance(made, Refusal):
            return made
    queue = state.queues.by_name[command.queue]
    if command.max_waiting is not None:
        queue.max_waiting = command.max_waiting
    if command.lane_max_waiting is not None:
        queue.lane_max_waiting = command.lane_max_waiting
    queue.touch()
    state.queues.spare.add(queue)
    return Done()


def delete_queue(state: State, command: DeleteQueue) -> Done | Refusal:
    """Removes a queue without waiting, leased and dead tasks; those that have ended need none."""
    queue = state.queues.find(command.queue)
    if queue is None:
        return no_queue(command.queue)
    counted = (queue.ready, *queue.counts[3:])
    if any(counted):
        text = non_empty_queue_text(command.queue, dict(zip(_COUNTED, counted, strict=True)))
        return refuse(ErrorCode.WRONG_STATE, text)
    state.queues.remove(queue)
    return Done()


def pause_queue(state: State, command: PauseQueue) -> Done | Refusal:
    """Claims pass the queue over."""
    return _set_paused(state, command.queue, paused=True)


def resume_queue(state: State, command: ResumeQueue) -> Done | Refusal:
    """Claims see the queue again."""
    done = _set_paused(state, command.queue, paused=False)
    if isinstance(done, Done):
        state.readied.add(command.queue)
    return done


def _set_paused(state: State, name: str, *, paused: bool) -> Done | Refusal:
    queue = state.queues.find(name)
    if queue is None:
        return no_queue(name)
    queue.paused = paused
    if paused:
        state.flow.paused(state, name)
    queue.touch()
    state.queues.spare.add(queue)
    return Done()
