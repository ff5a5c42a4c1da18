"""Tracks which workers currently run each app, so that schedules can follow the running code.

When a worker starts, it sends a *declaration* with the schedules in its code. The worker counts as
*declaring* until it begins to stop, or is presumed dead. Workers with identical declarations form a
*group*, and an app's groups make up its *roster*.

A roster does not store the definitions of schedules. When a group appears or disappears, the
cluster instead asks each remaining group to declare again (`Roster.wants`).

A *local* worker is started by the commands `taskq up` and `taskq dev`.

Rosters exist from feature level 5 on.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, fields
from operator import attrgetter
from typing import Any, NamedTuple

from taskq.machine.live.state import State
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of

# The key prefix of rosters, which is followed by the app's name. These keys cannot collide with the
# app records under "U", because the byte FF never occurs in UTF-8.
ROSTER = b"U\xff"
# The number of groups that a roster remembers. Empty groups are dropped first.
GROUP_COUNT_MAX = 32
# The number of workers that a group remembers. The workers that declared last are kept.
WORKER_COUNT_MAX = 100
# The number of stopping workers that a roster remembers. It is enough for two full groups.
WITHDRAWN_COUNT_MAX = 2 * WORKER_COUNT_MAX
# The number of local workers that a roster remembers. A killed local worker must stay listed until
# the cluster presumes it dead. `taskq up` cannot start this many workers in that time.
LOCAL_COUNT_MAX = 32
# The number of records that are read at a time during startup.
_SCAN_COUNT = 100


@dataclass
class Group:
    """Workers that run the same code with the same settings.

    When its last worker has gone, a group stays in the roster with only its id and release. If a
    worker joins it later, the group thus keeps its position instead of becoming the newest group.
    """

    id: bytes  # A hash of the declaration.
    release: bytes  # A hash of the code and its version.
    workers: list[bytes] = field(default_factory=list)
    schedules: list[int] = field(default_factory=list)  # Hashes of the schedule names.
    tasks: list[int] = field(default_factory=list)  # Hashes of the task names.
    queues: list[str] = field(default_factory=list)  # The queues that the workers serve.
    is_settled: bool = False  # Whether the group has declared since the set of groups changed.


# Returns the values of all fields of a `Group`, in order.
_fields_of = attrgetter(*(column.name for column in fields(Group)))


class LocalWorker(NamedTuple):
    """A worker of `taskq up` or `taskq dev`."""

    id: bytes
    release: bytes


class StoredRoster(NamedTuple):
    """The record of a `Roster`."""

    groups: list[Any]  # The fields of each `Group`.
    local_workers: list[Any]  # The fields of each `LocalWorker`.
    withdrawn: list[bytes]
    pauses: list[Any]  # Pairs of a schedule name and a note.


@dataclass
class Roster:
    """The workers that run under one app name."""

    # The groups, in the order in which they first appeared.
    groups: list[Group] = field(default_factory=list)
    # The local workers, in the order in which they started. Each replaces the earlier ones on its
    # machine.
    local_workers: list[LocalWorker] = field(default_factory=list)
    # The workers that have announced that they are stopping, and are only finishing their tasks.
    withdrawn: list[bytes] = field(default_factory=list)
    # The schedules that were paused when a deploy deleted them, oldest first. Each name maps to
    # the reason that the operator gave for the pause.
    pauses: dict[str, str] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Returns the roster's record."""
        return pack(
            *StoredRoster(
                groups=[_fields_of(group) for group in self.groups],
                local_workers=self.local_workers,
                withdrawn=self.withdrawn,
                pauses=list(self.pauses.items()),
            )
        )

    @classmethod
    def decode(cls, record: bytes) -> Roster:
        """Returns the roster that a record contains."""
        stored = StoredRoster(*unpack(record))
        return cls(
            groups=[Group(*values) for values in stored.groups],
            local_workers=[LocalWorker(*values) for values in stored.local_workers],
            withdrawn=stored.withdrawn,
            pauses=dict(stored.pauses),
        )

    def is_declaring(self, state: State, worker_id: bytes) -> bool:
        """Returns whether a worker's declaration is still in effect.

        A killed worker seems alive until its heartbeats are overdue. `taskq up` runs only one
        worker at a time, so a local worker counts as gone as soon as a later one is running on the
        same machine. Below feature level 6, all workers seem to be on one machine.
        """
        if not self._is_running(state, worker_id):
            return False
        local_ids = [worker.id for worker in self.local_workers]
        if worker_id not in local_ids:
            return True
        successors = local_ids[local_ids.index(worker_id) + 1 :]
        workers = state.workers.by_id
        return not any(
            workers[successor].node_id == workers[worker_id].node_id
            for successor in successors
            if self._is_running(state, successor)
        )

    def is_local(self, worker_id: bytes) -> bool:
        """Returns whether this is a `LocalWorker`."""
        return any(worker.id == worker_id for worker in self.local_workers)

    def replaced_releases(self, worker_id: bytes) -> list[bytes]:
        """Returns the releases that `taskq up` has run, if `worker_id` is a local worker.

        `taskq up` keeps reloading the same app. These releases therefore belong to the worker's
        app, even if they have no task in common. For any other worker, the list is empty.
        """
        if not self.is_local(worker_id):
            return []
        return [worker.release for worker in self.local_workers]

    def add_local(self, worker: LocalWorker) -> None:
        """Adds a local worker, unless it is already listed."""
        if not self.is_local(worker.id):
            self.local_workers = [*self.local_workers, worker][-LOCAL_COUNT_MAX:]

    def group_of(self, worker_id: bytes) -> Group | None:
        """Returns the worker's group, or None."""
        return next((group for group in self.groups if worker_id in group.workers), None)

    def live_groups(self, state: State) -> Iterator[Group]:
        """Yields the groups that have at least one declaring worker."""
        for group in self.groups:
            if any(self.is_declaring(state, worker_id) for worker_id in group.workers):
                yield group

    def wants(self, state: State, worker_id: bytes) -> bool:
        """Returns whether the worker should declare again."""
        if not self.is_declaring(state, worker_id):
            return False
        group = self.group_of(worker_id)
        if group is None:
            # An unlisted worker should join, unless that would only push out another worker.
            return not self._is_full()
        return not group.is_settled or self._has_lost_a_group(state)

    def join(self, state: State, group: Group, worker_id: bytes) -> None:
        """Adds a worker to `group`, and removes all workers that are no longer declaring.

        `group` replaces any stored group with the same id. If a group has appeared or disappeared,
        all other groups must declare again.
        """
        has_changed = self._has_lost_a_group(state)
        self.groups = [self._without_gone(state, stored) for stored in self.groups]
        ids = [stored.id for stored in self.groups]
        if group.id in ids:
            position = ids.index(group.id)
            group.workers = self.groups[position].workers
            self.groups[position] = group
        else:
            self._make_space()
            self.groups.append(group)
        # A group that has no workers yet is appearing now.
        if has_changed or not group.workers:
            for stored in self.groups:
                stored.is_settled = False
        others = [other for other in group.workers if other != worker_id]
        group.workers = [*others, worker_id][-WORKER_COUNT_MAX:]
        group.is_settled = True

    def withdraw(self, state: State, worker_id: bytes) -> None:
        """Records that a worker has begun to stop."""
        if not self._is_running(state, worker_id):
            return
        remaining = [other for other in self.withdrawn if state.workers.find(other) is not None]
        self.withdrawn = [*remaining, worker_id][-WITHDRAWN_COUNT_MAX:]

    def _is_running(self, state: State, worker_id: bytes) -> bool:
        worker = state.workers.find(worker_id)
        if worker is None or worker_id in self.withdrawn:
            return False
        return not (worker.stopping or worker.leaving)

    def _has_lost_a_group(self, state: State) -> bool:
        """Returns whether a group has lost its last declaring worker since the last `join`."""
        stored_count = sum(1 for group in self.groups if group.workers)
        return len(list(self.live_groups(state))) < stored_count

    def _is_full(self) -> bool:
        """Returns whether the number of groups, or the size of any group, is at its maximum."""
        sizes = [len(group.workers) for group in self.groups if group.workers]
        return len(sizes) == GROUP_COUNT_MAX or WORKER_COUNT_MAX in sizes

    def _without_gone(self, state: State, group: Group) -> Group:
        """Returns the group without the workers that are no longer declaring."""
        group.workers = [worker for worker in group.workers if self.is_declaring(state, worker)]
        return group if group.workers else Group(group.id, group.release)

    def _make_space(self) -> None:
        """If the roster is full, drops the oldest empty group, or else the oldest group."""
        if len(self.groups) == GROUP_COUNT_MAX:
            empty = [group for group in self.groups if not group.workers]
            candidates = empty or self.groups
            self.groups.remove(candidates[0])


class Rosters:
    """Reads and writes rosters, and keeps an in-memory index of the apps that serve each queue."""

    def __init__(self, view: View) -> None:
        self._view = view
        # Queue -> an ordered set of app names. The order may differ between nodes, so only queries
        # may depend on it.
        self._apps_by_queue: dict[str, dict[str, None]] = {}
        for key, record in pairs_of(view, ROSTER, None, _SCAN_COUNT):
            self._add_to_index(key.removeprefix(ROSTER).decode(), Roster.decode(record))

    def load(self, app: str) -> Roster:
        """Returns an app's roster, which is empty if none is stored."""
        record = self._view.get(ROSTER + app.encode())
        return Roster() if record is None else Roster.decode(record)

    def save(self, app: str, roster: Roster) -> None:
        """Writes an app's roster."""
        # First remove the previously stored roster from the index.
        for queue in _queues_of(self.load(app)):
            del self._apps_by_queue[queue][app]
            if not self._apps_by_queue[queue]:
                del self._apps_by_queue[queue]
        self._add_to_index(app, roster)
        self._view.put(ROSTER + app.encode(), roster.encode())

    def apps_in(self, queue: str) -> Iterator[str]:
        """Yields the apps that may have workers in a queue, most recently updated first."""
        return reversed(self._apps_by_queue.get(queue, {}))

    def _add_to_index(self, app: str, roster: Roster) -> None:
        for queue in _queues_of(roster):
            self._apps_by_queue.setdefault(queue, {})[app] = None


def _queues_of(roster: Roster) -> set[str]:
    return {queue for group in roster.groups for queue in group.queues}
