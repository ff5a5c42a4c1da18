"""Defines `State`, the object through which command handlers and queries reach all data.

Loading a state reads the queues, workers and leases, but not the backlog. It therefore costs the
same with ten waiting tasks as with ten million.

This module also handles the two commands that affect the whole state. `Configure` changes the
settings. `RaiseLevel` raises the feature level.
"""

from collections.abc import Sequence
from dataclasses import fields, replace
from typing import Any, NamedTuple

from taskq import levels
from taskq.commands import Configure, RaiseLevel
from taskq.limits import ADVANCE_LIMIT
from taskq.machine.live.feature import Asked, Feature, FlowHooks, OutputHooks, StepHooks
from taskq.machine.live.large_tasks import LargeTasks
from taskq.machine.live.names import TaskNames
from taskq.machine.live.queue import Queues
from taskq.machine.live.returned import ReturnedTasks
from taskq.machine.live.usage import Usage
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

# The key prefixes of the deadline indexes. Each index has a `low`: the time at which its scans
# begin. The lows are stored in the order of this tuple, so add new indexes only at the end.
_INDEXED = (keys.DUE_ELAPSED, keys.DUE_WALL, keys.TTL, keys.DEAD, keys.FORGET_DUE)
# The content of the `keys.CLOCKS` record in a new state. `State.__init__` names the fields.
_NO_CLOCKS = [0, 0, 0, 0, [], keys.FIRST_PLACE, 0]
# The feature level that introduced each newer setting. Below that level, it keeps its default.
_SINCE = {
    "suspended_max": levels.WORKFLOW_SETTINGS,
    "steps_size_max": levels.WORKFLOW_SETTINGS,
    "output_size_max": levels.WORKFLOW_SETTINGS,
    "delayed_max": levels.DELAYED_BOUND,
}

# A jump of the wall clock is recorded for operators, unless its size is between these bounds.
MOVED_BACK_MS = -5_000
MOVED_FORWARD_MS = 60_000


class LeaseLost(NamedTuple):
    """Describes a lease that ended without an outcome, so that the node can log it."""

    task_id: bytes
    queue: str
    worker_id: bytes
    why: str  # "timeout", "lease_expired" or "worker_dead"
    expiries: int  # the number of leases that the task has lost so far


class CancelWanted(NamedTuple):
    """A cancellation request that the node must push to the worker of a running task."""

    task_id: bytes
    token: int
    worker_id: bytes


class State:
    """Ties together all parts of the state. It is the first argument of every handler.

    Each log entry is applied between a call of `begin` and a call of `save`.
    """

    __slots__ = (
        "_memories",
        "age_offset",
        "cancels",
        "counters",
        "deletion_count",
        "elapsed",
        "ended",
        "finished",
        "flow",
        "hooks",
        "indices",
        "large",
        "leases",
        "level",
        "lost",
        "names",
        "opened",
        "output",
        "output_counts",
        "queues",
        "readied",
        "removed_ended_wall",
        "returned",
        "sequence",
        "settings",
        "spare_work",
        "step_counts",
        "steps",
        "tasks",
        "token",
        "usage",
        "view",
        "waits",
        "wall",
        "wall_moved",
        "watches_all",
        "workers",
        "written",
    )

    def __init__(self, view: View, features: Sequence[Feature]) -> None:
        self.view = view

        # Clocks and sequence numbers.
        record = view.get(keys.CLOCKS)
        clocks: list[Any] = _NO_CLOCKS if record is None else unpack(record)
        elapsed, wall, sequence, token, stored_lows, finished_low, finished_count = clocks[:7]
        self.elapsed: int = elapsed  # the current entry's cluster time, which is monotonic
        self.wall: int = wall  # the current entry's wall time
        self.sequence: int = sequence  # the last number given to a ready or scheduled task
        self.token: int = token  # the last token given to a lease

        # Indexes for retention and deadlines.
        self.finished = Finished(view, finished_low, finished_count)
        self.large = LargeTasks(view)
        # A new or older state may have fewer lows than indexes. The missing lows are 0.
        lows: list[int] = stored_lows + [0] * (len(_INDEXED) - len(stored_lows))
        self.indices = {
            family: DueIndex(view, family, low) for family, low in zip(_INDEXED, lows, strict=True)
        }

        # Values that concern the whole cluster.
        level, age_offset = load_level(view.get(keys.LEVEL))
        self.level: int = level
        self.age_offset: int | None = age_offset  # see `age_time`; None at feature level 1
        moved = view.get(keys.WALL_MOVED)
        # The last jump of the wall clock: (time after the jump, size in ms).
        self.wall_moved: tuple[int, int] | None = None if moved is None else tuple(unpack(moved))
        self.settings = load_settings(view.get(keys.SETTINGS))
        self.counters = Counters(view.get(keys.COUNTERS))
        self.deletion_count = load_deletion_count(view.get(keys.DELETIONS))
        self.step_counts = StepCounts(view.get(keys.STEP_COUNTS))
        self.output_counts = OutputCounts(view.get(keys.OUTPUT_COUNTS))

        # Queues, workers and tasks.
        self.queues = Queues(view)
        self.usage = Usage(view)
        self.workers = Workers(view)
        self.tasks = TaskStore(
            view,
            self.workers.by_id,
            self.indices[keys.FORGET_DUE],
            self.counters.by_state,
            self.queues.note_place,
        )
        self.leases = self.tasks.leases
        self.waits = WaitIndex(view)
        # The latest end time of any task that was removed since the state was loaded.
        # It is not replicated, so command handlers must never depend on it.
        self.removed_ended_wall = 0
        self.returned = ReturnedTasks()

        # The features that plug into the core.
        self._memories: dict[object, Any] = {
            feature.memory: feature.memory(view) for feature in features
        }
        # The features' hooks by name. For example, `hooks["settle"]` lists all `settle` functions.
        self.hooks: dict[str, list[Any]] = {
            name: list(filter(None, [getattr(feature, name) for feature in features]))
            for name in Feature._fields
        }
        # Exactly one feature provides each of these three sets of hooks.
        self.flow: FlowHooks = self.hooks["flow"][0]
        self.steps: StepHooks = self.hooks["steps"][0]
        self.output: OutputHooks = self.hooks["output"][0]
        self.watches_all: bool = self.flow.watches_all(self)  # see `watch`
        self.names: TaskNames | None = None
        self.follow_level()
        self.begin(self.elapsed, self.wall)

    def follow_level(self) -> None:
        """Activates the components that the current feature level requires."""
        self.tasks.follow_level(self.level)
        if self.names is None and self.runs(levels.NAME_COUNTS):
            self.names = TaskNames(self.view)

    def runs(self, change: int) -> bool:
        """Returns whether a change to the rules is in force.

        `change` is a constant from `levels.py`: the feature level that introduced the change.

        Every change to the effect of an entry must be guarded by the level. Nodes of different
        versions then compute the same state (rule A14 in `cluster/DESIGN.md`).
        """
        return self.level >= change

    def lacks(self, change: int) -> bool:
        """Returns whether the cluster is still below the feature level of a change."""
        return not self.runs(change)

    @property
    def knows_waits(self) -> bool:
        """Whether the index `waits` contains all suspended workflows."""
        # `built_to` tracks the progress of building the index, and is None once that is complete.
        return self.runs(levels.WAIT_INDEX) and self.waits.built_to is None

    def note_of(self, task: Task) -> str:
        """Describes what a suspended workflow is waiting for."""
        return self.steps.note(self, task)

    def memory[Memory](self, kind: type[Memory]) -> Memory:
        """Returns the in-memory state of a feature, given its class."""
        found: Memory = self._memories[kind]
        return found

    def watch(self, task: Task) -> bool:
        """Returns whether flow control must be notified when this task changes state.

        Flow control enforces limits and fairness. It is notified only while `watches_all` is true.

        This method turns `watches_all` on if the task has flow control options. Such a task may get
        a sub-queue that takes turns with the ordinary tasks, so flow control must track those too.
        """
        if not self.watches_all and task.terms is not None and controls_flow(task.terms):
            self.watches_all = True
        return self.watches_all

    def ask(self, hook_name: Asked, argument: object) -> Any:
        """Calls a hook of each feature in turn. Returns the first truthy result, or None."""
        for hook in self.hooks[hook_name]:
            answer = hook(self, argument)
            if answer:
                return answer
        return None

    def age_time(self, elapsed: int, wall: int) -> int:
        """Converts a moment, given on both clocks, to the clock that retention uses.

        At feature level 1, this is the wall time. From level 2 on, it is the cluster time plus a
        fixed offset. Tasks then do not age because of a wrong clock, or while the cluster is down.

        The offset makes both definitions agree at the moment of the upgrade, so the times stored
        before and after the upgrade remain comparable.
        """
        return wall if self.age_offset is None else elapsed + self.age_offset

    def age_now(self) -> int:
        """Returns the `age_time` of the current entry."""
        return self.age_time(self.elapsed, self.wall)

    def window_end(self, since_ms: int) -> int:
        """Returns the end of a deduplication window that starts at cluster time `since_ms`."""
        # Even a very long window must end before `NEVER`, which means "no deadline".
        return min(since_ms + self.settings.dedup_window_ms, NEVER - 1)

    def begin(self, elapsed: int, wall: int) -> None:
        """Prepares to apply a log entry with these timestamps.

        Cluster time never goes back. Wall time can go back if the clocks of most nodes were ahead,
        and are then corrected.
        """
        assert elapsed >= self.elapsed, "cluster time went back"
        if self.lacks(levels.WALL_GOES_BACK):
            assert wall >= self.wall, "the log's wall time went back"
        elif self.wall:  # This is 0 before the first entry.
            wall_change = wall - self.wall
            elapsed_change = elapsed - self.elapsed
            self._note_move(wall_change - elapsed_change, wall)
        self.elapsed = elapsed
        self.wall = wall
        # The effects of the entry. `Applied` in `machine.py` describes them.
        self.readied: set[str] = set()
        self.ended: list[bytes] = []
        self.cancels: list[CancelWanted] = []
        self.lost: list[LeaseLost] = []
        self.written: set[bytes] = set()
        self.opened: dict[str, list[str]] = {}
        # The entry's budget for incidental clean-up, such as expired tasks that a claim finds.
        # Below feature level 4, the budget is unlimited. `NEVER` serves as a very large number.
        self.spare_work: int = ADVANCE_LIMIT if self.runs(levels.SHARED_SPARE_WORK) else NEVER

    def _note_move(self, by_ms: int, wall: int) -> None:
        """Records a large jump of the wall clock, so that operators can see it.

        `by_ms` is the change in wall time minus the change in cluster time. A jump means that the
        clocks were set, or that all nodes were down.
        """
        if not MOVED_BACK_MS < by_ms < MOVED_FORWARD_MS:
            self.wall_moved = wall, by_ms
            self.view.put(keys.WALL_MOVED, pack(*self.wall_moved))

    def save(self) -> None:
        """Finishes the current entry, and writes the records that are batched per entry."""
        for settle in self.hooks["settle"]:
            settle(self)
        # Recompute `watches_all` as a restarted node would. At older feature levels, it is
        # recomputed only if it is true.
        if self.watches_all or self.runs(levels.WATCH_AS_AFTER_START):
            self.watches_all = self.flow.watches_all(self)
        lows = [index.low for index in self.indices.values()]
        self.finished.save(self.age_now())
        finished_fields = (self.finished.low, self.finished.count)
        clocks = pack(self.elapsed, self.wall, self.sequence, self.token, lows, *finished_fields)
        self.view.put(keys.CLOCKS, clocks)
        self.counters.save(self.view)
        self.queues.save()
        self.workers.save()
        if self.names is not None:
            self.names.save()
        self.tasks.end_entry()

    def note_deletion(self) -> None:
        """Records that a user has deleted data. Each node then erases that data from its files."""
        if self.runs(levels.ERASURE):
            self.deletion_count += 1
            self.view.put(keys.DELETIONS, pack(self.deletion_count))

    def lost_lease(self, task: Task, lease: Lease, why: str) -> None:
        """Reports a lease that ended without an outcome."""
        self.lost.append(LeaseLost(task.id, task.queue, lease.worker_id, why, task.expiries))


def configure(state: State, command: Configure) -> Done:
    """Stores the leader's settings. Names unknown at the current feature level are ignored."""
    names = [field.name for field in fields(Settings)]
    known = [name for name in names if name not in _SINCE or state.runs(_SINCE[name])]
    changed = {name: value for name, value in command.settings.items() if name in known}
    state.settings = replace(state.settings, **changed)
    values = state.settings.as_map()
    state.view.put(keys.SETTINGS, pack([(name, values[name]) for name in sorted(known)]))
    return Done()


def raise_level(state: State, command: RaiseLevel) -> Done:
    """Raises the cluster's feature level. An equal or lower level is ignored.

    The new level applies from the next command on. Before the leader proposes this command, it
    checks that all members support the level (rule A14 in `cluster/DESIGN.md`).
    """
    if command.level > state.level:
        if state.lacks(levels.AGE_BY_CLUSTER_TIME):
            state.age_offset = state.wall - state.elapsed
        if state.level < levels.WAIT_INDEX <= command.level and state.step_counts.suspended:
            # This upgrade introduces the index `waits`, and some workflows are already suspended.
            # Start adding them to the index.
            state.waits.build_from(keys.WAITING)
        state.level = command.level
        state.view.put(keys.LEVEL, pack(command.level, state.age_offset))
        state.follow_level()
        if state.names is not None and not any(state.counters.states):
            # There are no existing tasks to add to the counts by task name.
            state.names.begin_empty()
        tasks = state.counters.by_state
        if state.runs(levels.QUEUE_SHARES) and not (tasks.waiting or tasks.dead):
            state.usage.cover_up_to(None)  # There are no existing tasks to count.
    return Done()


def load_deletion_count(record: bytes | None) -> int:
    """Decodes how often `State.note_deletion` was called."""
    count: int = 0 if record is None else unpack(record)[0]
    return count


def load_level(record: bytes | None) -> tuple[int, int | None]:
    """Decodes (feature level, age offset). A state has no record until its level is raised."""
    if record is None:
        return levels.LEVEL_FIRST, None
    level, *optional = unpack(record)
    age_offset = optional[0] if optional else None
    return level, age_offset
