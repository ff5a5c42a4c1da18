"""Everything the handlers work on: the view, the clocks, and caches rebuilt from the heads alone.

Loading reads queues, workers, claims and leases, never the backlog, so that it costs the same
with ten tasks waiting and with ten million.

Two commands change the state as a whole: `Configure` and `RaiseLevel`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields, replace
from typing import Any, NamedTuple, TypeVar

from taskq import levels
from taskq.commands import Configure, RaiseLevel
from taskq.limits import ADVANCE_LIMIT
from taskq.machine.live.feature import Asked, Feature, FlowHooks, OutputHooks, StepHooks
from taskq.machine.live.large_tasks import LargeTasks
from taskq.machine.live.names import TaskNames
from taskq.machine.live.queue import Queues
from taskq.machine.live.wait_index import WaitIndex
from taskq.machine.live.worker import Workers
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER, DueIndex
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.settings import Settings, load_settings
from taskq.machine.store.counters import Counters, OutputCounts, StepCounts
from taskq.machine.store.finished import Finished
from taskq.machine.store.leases import Lease
from taskq.machine.store.task import Task
from taskq.machine.store.tasks import TaskStore
from taskq.messages.terms import controls_flow
from taskq.results import Done

# The due indices whose `low` is stored, in the order of the record; append only.
_INDEXED = (keys.DUE_ELAPSED, keys.DUE_WALL, keys.TTL, keys.DEAD, keys.FORGET_DUE)
_NO_CLOCKS = [0, 0, 0, 0, [], keys.FIRST_PLACE, 0]
# Settings that came with a later feature level. Below it they keep their defaults.
_SINCE = {
    "suspended_max": levels.WORKFLOW_SETTINGS,
    "steps_size_max": levels.WORKFLOW_SETTINGS,
    "output_size_max": levels.WORKFLOW_SETTINGS,
    "delayed_max": levels.DELAYED_BOUND,
}

# From here on a move of the log's wall time is noted. A leader makes up for less by itself.
MOVED_BACK_MS, MOVED_FORWARD_MS = -5_000, 60_000

_Memory = TypeVar("_Memory")


class LeaseLost(NamedTuple):
    """A lease ended without an outcome: something for the log."""

    task_id: bytes
    queue: str
    worker_id: bytes
    why: str
    expiries: int


class CancelWanted(NamedTuple):
    """A running task should stop: to be pushed to its worker."""

    task_id: bytes
    token: int
    worker_id: bytes


class State:
    """The first argument of every handler and question. An entry runs between `begin` and `save`.

    `elapsed` and `wall` are the stamps of the entry being applied. `sequence` and `token` are the
    last that were given out. `age_offset` is added to cluster time for `age_time`, and is None at
    feature level 1. `wall_moved`: the wall time after its last move, and by how many ms.
    """

    __slots__ = (
        *("view", "elapsed", "wall", "sequence", "token", "level", "age_offset"),
        *("wall_moved", "settings", "counters", "step_counts", "output_counts"),
        *("queues", "leases", "workers", "indices", "finished", "tasks", "names", "waits"),
        *("large", "removed_ended_wall"),
        *("_memories", "hooks", "flow", "steps", "output", "watches_all"),
        *("readied", "ended", "cancels", "lost", "written", "opened", "spare_work"),
    )

    def __init__(self, view: View, features: Sequence[Feature]) -> None:
        self.view = view
        record = view.get(keys.CLOCKS)
        clocks: list[Any] = _NO_CLOCKS if record is None else unpack(record)
        self.elapsed: int = clocks[0]
        self.wall: int = clocks[1]
        self.sequence: int = clocks[2]
        self.token: int = clocks[3]
        self.finished = Finished(view, clocks[5], clocks[6])
        self.large = LargeTasks(view)
        lows: list[int] = clocks[4] + [0] * (len(_INDEXED) - len(clocks[4]))
        self.indices = {f: DueIndex(view, f, low) for f, low in zip(_INDEXED, lows, strict=True)}
        level, age_offset = load_level(view.get(keys.LEVEL))
        self.level: int = level
        self.age_offset: int | None = age_offset
        moved = view.get(keys.WALL_MOVED)
        self.wall_moved: tuple[int, int] | None = None if moved is None else tuple(unpack(moved))
        self.settings = load_settings(view.get(keys.SETTINGS))
        self.counters = Counters(view.get(keys.COUNTERS))
        self.step_counts = StepCounts(view.get(keys.STEP_COUNTS))
        self.output_counts = OutputCounts(view.get(keys.OUTPUT_COUNTS))
        self.queues = Queues(view)
        self.workers = Workers(view)
        self.tasks = TaskStore(view, self.workers.by_id, self.indices[keys.FORGET_DUE])
        self.leases = self.tasks.leases
        self.waits = WaitIndex(view)
        # The latest end of a task that was removed since the state was opened. It is not stored,
        # so `apply` must never depend on it.
        self.removed_ended_wall = 0
        self._memories: dict[object, Any] = {one.memory: one.memory(view) for one in features}
        # A field of `Feature` -> what the features have filled in there, in their order.
        self.hooks: dict[str, list[Any]] = {
            name: list(filter(None, [getattr(one, name) for one in features]))
            for name in Feature._fields
        }
        self.flow: FlowHooks = self.hooks["flow"][0]
        self.steps: StepHooks = self.hooks["steps"][0]
        self.output: OutputHooks = self.hooks["output"][0]
        self.watches_all: bool = self.flow.watches_all(self)  # see `watch`
        self.names: TaskNames | None = None
        self.follow_level()
        self.begin(self.elapsed, self.wall)

    def follow_level(self) -> None:
        """Begins what the feature level brings."""
        self.tasks.follow_level(self.level)
        if self.names is None and self.runs(levels.NAME_COUNTS):
            self.names = TaskNames(self.view)

    def runs(self, change: int) -> bool:
        """The gate of every change of what an entry does (A14): whether the cluster has reached the
        feature level of a change in `taskq/levels.py`. All nodes answer alike at the same entry."""
        return self.level >= change

    def lacks(self, change: int) -> bool:
        """Whether the rule from before a change still applies."""
        return not self.runs(change)

    @property
    def knows_waits(self) -> bool:
        """Whether `waits` has all suspended workflows."""
        return self.runs(levels.WAIT_INDEX) and self.waits.built_to is None

    def note_of(self, task: Task) -> str:
        """What a suspended workflow waits for, in words."""
        return self.steps.note(self, task)

    def memory(self, kind: type[_Memory]) -> _Memory:
        """What a feature keeps in memory."""
        found: _Memory = self._memories[kind]
        return found

    def watch(self, task: Task) -> bool:
        """A task moves. Returns whether flow control has to hear of it, which for most it has not.

        If the task's own terms control the flow, its move may make a line. Other tasks take turns
        with that, so all are watched for the rest of the entry.
        """
        if not self.watches_all and task.terms is not None and controls_flow(task.terms):
            self.watches_all = True
        return self.watches_all

    def ask(self, what: Asked, about: object) -> Any:
        """The first answer of a feature that is not empty, or None."""
        for hook in self.hooks[what]:
            if answer := hook(self, about):
                return answer
        return None

    def age_time(self, elapsed: int, wall: int) -> int:
        """The time by which finished and dead tasks grow old, at a moment that both clocks tell. It
        orders their keys, and retention goes by it.

            feature level 1   the log's wall time
            from level 2 on   cluster time, counted on from the wall time at which it was raised

        So nothing is dropped because clocks were wrong, and a time in which no node ran makes
        nothing older. Both are of one scale and never go back, so keys of level 1 keep their place.
        """
        return wall if self.age_offset is None else elapsed + self.age_offset

    def age_now(self) -> int:
        """The `age_time` of the entry that is being applied."""
        return self.age_time(self.elapsed, self.wall)

    def window_end(self, since_ms: int) -> int:
        """When the repeat window ends that begins at a cluster time."""
        return min(since_ms + self.settings.dedup_window_ms, NEVER - 1)

    def begin(self, elapsed: int, wall: int) -> None:
        """An entry with these stamps is about to be applied. Cluster time never goes back; wall
        time does when the clocks of most members were wrong and have been corrected."""
        assert elapsed >= self.elapsed, "cluster time went back"
        if self.lacks(levels.WALL_GOES_BACK):
            assert wall >= self.wall, "the log's wall time went back"
        elif self.wall:
            self._note_move(wall - self.wall - (elapsed - self.elapsed), wall)
        self.elapsed, self.wall = elapsed, wall
        self.readied: set[str] = set()
        self.ended: list[bytes] = []
        self.cancels: list[CancelWanted] = []
        self.lost: list[LeaseLost] = []
        self.written: set[bytes] = set()
        self.opened: dict[str, list[str]] = {}
        # Tasks and keys that the entry's commands may still clear out of their way, beyond their
        # weights. Below feature level 4, each command has only its own bound.
        self.spare_work: int = ADVANCE_LIMIT if self.runs(levels.SHARED_SPARE_WORK) else NEVER

    def _note_move(self, by_ms: int, wall: int) -> None:
        """Wall time has moved by so much more than cluster time: clocks were set, or all nodes were
        down. People want to know."""
        if not MOVED_BACK_MS < by_ms < MOVED_FORWARD_MS:
            self.wall_moved = wall, by_ms
            self.view.put(keys.WALL_MOVED, pack(*self.wall_moved))

    def save(self) -> None:
        """Writes what changes with every entry: clocks, counters, and all that is changed often."""
        for settle in self.hooks["settle"]:
            settle(self)
        if self.watches_all or self.runs(levels.WATCH_AS_AFTER_START):
            self.watches_all = self.flow.watches_all(self)
        lows = [index.low for index in self.indices.values()]
        self.finished.save(self.age_now())
        ended = (self.finished.low, self.finished.count)
        clocks = pack(self.elapsed, self.wall, self.sequence, self.token, lows, *ended)
        self.view.put(keys.CLOCKS, clocks)
        self.counters.save(self.view)
        self.queues.save()
        self.workers.save()
        if self.names is not None:
            self.names.save()
        self.tasks.end_entry()

    def lost_lease(self, task: Task, lease: Lease, why: str) -> None:
        """Notes a lease that ended without an outcome."""
        self.lost.append(LeaseLost(task.id, task.queue, lease.worker_id, why, task.expiries))


def configure(state: State, command: Configure) -> Done:
    """Takes over the leader's settings. Names that this version does not know are left alone."""
    names = [one.name for one in fields(Settings)]
    known = [name for name in names if name not in _SINCE or state.runs(_SINCE[name])]
    changed = {name: value for name, value in command.settings.items() if name in known}
    state.settings = replace(state.settings, **changed)
    values = state.settings.as_map()
    state.view.put(keys.SETTINGS, pack([(name, values[name]) for name in sorted(known)]))
    return Done()


def raise_level(state: State, command: RaiseLevel) -> Done:
    """Raises the cluster's feature level (A14). The commands behind this one are carried out at the
    new level. A lower one, or the same again, changes nothing.

    The leader finds out whether all members can run the level before it proposes the entry. A state
    whose level was never raised has no record of it.
    """
    if command.level > state.level:
        if state.lacks(levels.AGE_BY_CLUSTER_TIME):
            state.age_offset = state.wall - state.elapsed
        if state.level < levels.WAIT_INDEX <= command.level and state.step_counts.suspended:
            state.waits.build_from(keys.WAITING)
        state.level = command.level
        state.view.put(keys.LEVEL, pack(command.level, state.age_offset))
        state.follow_level()
        if state.names is not None and not any(state.counters.states):
            state.names.begin_empty()
    return Done()


def load_level(record: bytes | None) -> tuple[int, int | None]:
    """The level of a state with this record, or none, and since level 2 the `age_offset`."""
    if record is None:
        return levels.LEVEL_FIRST, None
    level, *more = unpack(record)
    return level, more[0] if more else None
