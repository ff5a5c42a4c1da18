"""Everything the handlers work on: the view, the clocks, and caches rebuilt from the heads alone.

Loading reads queues, workers, claims and leases, never the backlog, so that it costs the same
with ten tasks waiting and with ten million.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar

from taskq.limits import ADVANCE_LIMIT
from taskq.machine.live import age
from taskq.machine.live.feature import Asked, Feature, Lines, Move, Output, Steps
from taskq.machine.live.level import load_level
from taskq.machine.live.names import SINCE_LEVEL, TaskNames
from taskq.machine.live.queue import Queues
from taskq.machine.live.worker import Workers
from taskq.machine.records import keys
from taskq.machine.records.due import NEVER, DueIndex
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.settings import load_settings
from taskq.machine.store.counters import Counters, OutputCounts, StepCounts
from taskq.machine.store.finished import Finished
from taskq.machine.store.leases import Lease
from taskq.machine.store.task import Task
from taskq.machine.store.tasks import TaskStore
from taskq.terms import controls_flow

# The due indices whose `low` is stored, in the order of the record; append only.
_INDEXED = (keys.DUE_ELAPSED, keys.DUE_WALL, keys.TTL, keys.DEAD, keys.FORGET_DUE)
_NO_CLOCKS = [0, 0, 0, 0, [], keys.FIRST_PLACE, 0]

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
    """See the module. `elapsed` and `wall` are the stamps of the entry being applied; `age_offset`
    is that of `age.py`, None at feature level 1. `wall_moved`: the wall time after its last move,
    and by how many ms."""

    __slots__ = (
        *("view", "elapsed", "wall", "sequence", "token", "level", "age_offset"),
        *("wall_moved", "settings", "counters", "step_counts", "output_counts"),
        *("queues", "leases", "workers", "indices", "finished", "tasks", "names"),
        *("_memories", "hooks", "lines", "steps", "output", "watches_all"),
        *("readied", "ended", "cancels", "lost", "written", "opened", "spare_work"),
    )

    def __init__(self, view: View, features: Sequence[Feature]) -> None:
        self.view = view
        record = view.get(keys.CLOCKS)
        fields: list[Any] = _NO_CLOCKS if record is None else unpack(record)
        self.elapsed: int = fields[0]
        self.wall: int = fields[1]
        self.sequence: int = fields[2]
        self.token: int = fields[3]
        self.finished = Finished(view, fields[5], fields[6])
        lows: list[int] = fields[4] + [0] * (len(_INDEXED) - len(fields[4]))
        self.indices = {f: DueIndex(view, f, low) for f, low in zip(_INDEXED, lows, strict=True)}
        self.level, self.age_offset = load_level(view.get(keys.LEVEL))
        moved = view.get(keys.WALL_MOVED)
        self.wall_moved: tuple[int, int] | None = None if moved is None else tuple(unpack(moved))
        self.settings = load_settings(view.get(keys.SETTINGS))
        self.counters = Counters(view.get(keys.COUNTERS))
        self.step_counts = StepCounts(view.get(keys.STEP_COUNTS))
        self.output_counts = OutputCounts(view.get(keys.OUTPUT_COUNTS))
        self.queues = Queues(view)
        self.workers = Workers(view)
        self.tasks = TaskStore(view, self.workers, self.indices[keys.FORGET_DUE])
        self.leases = self.tasks.leases
        self._memories: dict[object, Any] = {one.memory: one.memory(view) for one in features}
        # A field of the form -> what the features have filled in there, in their order.
        self.hooks: dict[str, list[Any]] = {
            name: list(filter(None, [getattr(one, name) for one in features]))
            for name in Feature._fields
        }
        self.lines: Lines = self.hooks["lines"][0]
        self.steps: Steps = self.hooks["steps"][0]
        self.output: Output = self.hooks["output"][0]
        self.watches_all = self._is_watched()  # whether the moves of all tasks are told
        self.names: TaskNames | None = None
        self.follow_level()
        self.begin(self.elapsed, self.wall)

    def follow_level(self) -> None:
        """Begins what the feature level brings."""
        self.tasks.follow_level(self.level)
        if self.names is None and self.runs(SINCE_LEVEL):
            self.names = TaskNames(self.view)

    def runs(self, level: int) -> bool:
        """The gate of every change of what an entry does (A14): whether the cluster is at this
        feature level or above it. All nodes answer alike at the same entry."""
        return self.level >= level

    def memory(self, kind: type[_Memory]) -> _Memory:
        """What a feature keeps in memory."""
        found: _Memory = self._memories[kind]
        return found

    def tell(self, move: Move, task: Task) -> None:
        """Tells the features of a task's move. Most tasks concern none of them."""
        if self.watches_all or (task.terms is not None and controls_flow(task.terms)):
            self.watches_all = True  # until the entry ends
            for hook in self.hooks[move]:
                hook(self, task)

    def ask(self, what: Asked, about: object) -> Any:
        """The first answer of a feature that is not empty, or None."""
        for hook in self.hooks[what]:
            if answer := hook(self, about):
                return answer
        return None

    def _is_watched(self) -> bool:
        return any(watches(self) for watches in self.hooks["watches_all"])

    def window_end(self, since_ms: int) -> int:
        """When the repeat window ends that begins at a cluster time."""
        return min(since_ms + self.settings.dedup_window_ms, NEVER - 1)

    def begin(self, elapsed: int, wall: int) -> None:
        """An entry with these stamps is about to be applied. Cluster time never goes back; wall
        time does when the clocks of most members were wrong and have been corrected."""
        assert elapsed >= self.elapsed, "cluster time went back"
        assert wall >= self.wall or self.runs(2), "the log's wall time went back"
        if self.runs(2) and self.wall:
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
        self.spare_work: int = ADVANCE_LIMIT if self.runs(4) else NEVER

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
        self.watches_all = self.watches_all and self._is_watched()
        lows = [index.low for index in self.indices.values()]
        self.finished.save(age.now(self))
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
