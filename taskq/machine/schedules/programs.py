"""Tracks the releases of each app, and decides which release's schedules apply.

Each worker *declares* the schedules in its app's code. During a deploy, old and new workers run
side by side, so the cluster must choose between their declarations. It uses these terms:

- A *program* is one app across all its releases. An app name has several programs if unrelated apps
  happen to share the name.
- A *release* is one state of a program's code, together with its version. The schedules of the
  *current* release apply.
- A *mark* is a four-byte hash that is stored in place of a name.
- The *roster* lists an app's running workers (`roster.py`).

A declaration whose worker id is all zeros comes from the command line, not from a worker.

Programs exist from feature level 3 on. The catalogue, which lists the functions that workers
publish, also uses these classes to decide which release's functions apply.
"""

from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field
from enum import Enum, auto
from hashlib import sha256
from itertools import accumulate, islice
from typing import Any, NamedTuple
from zlib import crc32

from taskq import levels
from taskq.cron.schedules import timing_of, timing_warnings
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.records.record import pack, unpack
from taskq.machine.schedules.memory import APP, Schedule, Schedules
from taskq.machine.schedules.roster import Roster
from taskq.machine.schedules.versions import compare
from taskq.messages.catalogue import PublishFunctions
from taskq.messages.schedules import (
    WARNING_COUNT_MAX,
    Declared,
    DeclareRelease,
    DeclareSchedules,
    DeclareWorker,
    PutSchedule,
)

# The maximum number of app records. A record stays after the app's last schedule is deleted, so
# that older code cannot bring the schedules back.
APP_COUNT_MAX = 10_000

Declaration = DeclareSchedules | DeclareRelease | DeclareWorker
# A command in which a process describes the release that it runs.
Deploy = DeclareWorker | PublishFunctions

# The number of releases that a program remembers. A forgotten release is treated as new.
RELEASE_COUNT_MAX = 50
# The number of workers that are remembered for the current release. The latest are kept.
WORKER_COUNT_MAX = 100
# The number of marks that a program remembers. It is enough for two declarations of maximum size.
MARK_COUNT_MAX = 6_000
# The number of queues, and also of modules, that are remembered for each release.
PART_COUNT_MAX = 200
# A return to an earlier release is a rollback once it has lasted this long. Until then, the workers
# of the later release may only be restarting.
ROLLBACK_MS = 300_000
# The maximum nesting of packages that is examined. No real project is this deep.
_DEPTH_MAX = 20


class AppRecord(NamedTuple):
    """The stored record of an app name."""

    version: str  # The app version whose schedules apply.
    written_wall_ms: int  # When the app's source files were last modified.
    queues: list[str]  # The queues that the app has declared.
    names: list[str]  # The app's schedules. Some may since have been deleted, or changed owner.
    programs: list[Any] = []  # noqa: RUF012  # The results of `Program.encode`.


def no_changes(version: str, *, outdated: bool = False) -> Declared:
    """Returns the answer to a declaration that has changed no schedule."""
    return Declared(outdated, version, changed=[], dropped=[], taken=[])


def why_no_app(state: State, known: AppRecord | None, command: Declaration) -> Refusal | None:
    """Returns a refusal if there are too many apps, or if two declared schedules share a name."""
    if known is None and state.memory(Schedules).app_count >= APP_COUNT_MAX:
        return refuse(ErrorCode.WRONG_STATE, f"at most {APP_COUNT_MAX} apps can have schedules")
    if len({put.name for put in puts_of(command)}) < len(command.schedules):
        return refuse(ErrorCode.INVALID_REQUEST, "schedules: two of them have the same name")
    return None


def remembers_empty_apps(state: State) -> bool:
    """Returns whether a new app without schedules gets a record.

    The record is useful because the app's next release may have schedules. Such records are created
    only up to half of `APP_COUNT_MAX`, to leave space for apps that do have schedules.
    """
    return 2 * state.memory(Schedules).app_count < APP_COUNT_MAX


def warnings_of(state: State, puts: Iterable[PutSchedule]) -> list[str]:
    """Returns up to `WARNING_COUNT_MAX` warnings about the timings of declared schedules."""

    def warnings(put: PutSchedule) -> Iterator[str]:
        yield from timing_warnings(timing_of(put, 0))
        if put.end_wall_ms and put.end_wall_ms < state.wall:
            yield "Its end has passed, so it is not due again. Remove it from the code."

    messages = (f"Schedule {put.name}: {text}" for put in puts for text in warnings(put))
    return list(islice(messages, WARNING_COUNT_MAX))


def save_app(state: State, app: str, record: AppRecord, *, is_new: bool) -> None:
    """Writes an app's record. An empty `programs` is omitted, as feature level 2 requires."""
    fields = record if record.programs else record[:-1]  # `programs` is the last field.
    state.view.put(APP + app.encode(), pack(*fields))
    if is_new:
        state.memory(Schedules).app_count += 1
    state.memory(Schedules).save_counts()


def puts_of(command: Declaration) -> list[PutSchedule]:
    """Returns the schedules of a declaration, which arrive as lists of fields."""
    return [PutSchedule(*fields) for fields in command.schedules]


def load_app(state: State, app: str) -> AppRecord | None:
    """Returns an app's record, or None if the app is unknown."""
    record = state.view.get(APP + app.encode())
    return None if record is None else AppRecord(*unpack(record))


def schedules_of(state: State, app: str) -> list[Schedule]:
    """Returns the schedules that currently belong to an app."""
    record = load_app(state, app)
    if record is None:
        return []
    schedules = map(state.memory(Schedules).by_name.get, record.names)
    return [schedule for schedule in schedules if schedule is not None and schedule.app == app]


def is_another_program(known: AppRecord, command: Declaration) -> bool:
    """Returns whether the stored app and the declaring app both have queues, but share none."""
    return bool(known.queues and command.queues) and set(known.queues).isdisjoint(command.queues)


def is_taken(state: State, name: str, command: Declaration) -> bool:
    """Returns whether a schedule name belongs to another app, or to a client's own schedule."""
    schedule = state.memory(Schedules).by_name.get(name)
    if schedule is None or schedule.app == command.app:
        return False
    if not schedule.app:
        return True  # Even `force` does not take over a schedule that a client created directly.
    return not command.force


class Release(NamedTuple):
    """One state of a program's code, together with its version."""

    id: bytes  # See `release_id`.
    version: str
    written_wall_ms: int = 0  # When the source files were last modified.
    queues: list[int] = []  # noqa: RUF012  # Marks of the queues that its workers declared.
    modules: list[int] = []  # noqa: RUF012  # Marks of the modules that contain schedules.


class Owner(NamedTuple):
    """The module and release that last declared a schedule."""

    module: str
    release: bytes  # Empty if the schedule came from the older command `DeclareSchedules`.


class Standing(Enum):
    """How the declared release relates to the current release."""

    # The declared release was deployed later.
    NEW = auto()
    # The declared release was deployed earlier, but applies again because the current release has
    # no workers left.
    RETURNED = auto()
    # The declared release was probably deployed later. Its schedules are stored, but none are
    # deleted. This occurs only below feature level 5.
    UNCERTAIN = auto()
    # The declared release is the current release.
    CURRENT = auto()
    # The declared release was deployed earlier, and will apply only if the workers of the current
    # release stop.
    EARLIER = auto()
    # The declared release has a lower version. Below feature level 5, this also covers a worker
    # that was started before the current release.
    OLD = auto()


# With these standings, the release of the declaration becomes the current release.
TAKING_OVER = (Standing.NEW, Standing.RETURNED, Standing.UNCERTAIN)


@dataclass
class Program:
    """One app across all its releases."""

    version: str = ""  # The version of the current release.
    marks: list[int] = field(default_factory=list)  # Marks of tasks and schedules, newest first.
    releases: list[Release] = field(default_factory=list)  # In the order of deployment.
    owners: dict[str, Owner] = field(default_factory=dict)  # By schedule name.

    # The remaining fields describe the current release.
    current: bytes = b""  # Its id.
    # The wall-clock time when its first worker started, or when it became current again.
    started: int = 0
    certain: bool = True  # False if it became current with `Standing.UNCERTAIN`.
    workers: list[bytes] = field(default_factory=list)  # Its workers. Some may have stopped.

    def encode(self) -> list[object]:
        """Returns the fields that are stored in `AppRecord.programs`."""
        owners = [[name, *self.owners[name]] for name in sorted(self.owners)]
        current = [self.current, self.started, self.certain, self.workers]
        return [self.version, self.marks, self.releases, owners, *current]

    @classmethod
    def decode(cls, fields: list[Any]) -> Program:
        """Returns the program for the fields that `encode` wrote."""
        version, marks, releases, owners, *current = fields
        by_name = {name: Owner(*owner) for name, *owner in owners}
        return cls(version, marks, [Release(*release) for release in releases], by_name, *current)

    def release(self, release_id: bytes) -> Release | None:
        """Returns the release with this id, or None if it is not remembered."""
        return next((release for release in self.releases if release.id == release_id), None)

    def resembles(self, marks: list[int]) -> bool:
        """Returns whether a declaration's tasks and schedules look like those of this program.

        At least half of the marks in the shorter list must also be in the other list.
        """
        shared_count = len(set(marks).intersection(self.marks))
        if shared_count and not self.current:
            # A program without a current release came from the older command `DeclareSchedules`.
            # That command does not list the app's tasks, so one shared mark is enough.
            return True
        return 2 * shared_count >= min(len(marks), len(self.marks))

    def is_continued_by(self, version: str, names: Set[str]) -> bool:
        """Returns whether `version` is higher, and `names` includes all the program's schedules.

        This recognises a program after its queue was renamed, which changes all its marks.
        """
        is_higher = compare(version, self.version) > 0
        return is_higher and bool(self.owners) and self.owners.keys() <= names

    def absorb(self, other: Program) -> None:
        """Merges in another program that has turned out to be the same app."""
        self.owners |= other.owners
        self.add_marks(other.marks)
        earlier = [release for release in other.releases if self.release(release.id) is None]
        self.releases = [*earlier, *self.releases][-RELEASE_COUNT_MAX:]

    def add_marks(self, marks: list[int]) -> None:
        """Remembers these marks as the newest, and forgets the oldest if there are too many."""
        self.marks = list(dict.fromkeys([*marks, *self.marks]))[:MARK_COUNT_MAX]

    def standing(self, state: State, command: Deploy, roster: Roster) -> Standing:
        """Compares the release of a declaration with the current release.

        The latest release that has a running worker should be current, but a lower version never
        replaces a higher one. If the versions do not decide, unknown code counts as the latest.
        """
        if state.lacks(levels.RUNNING_CODE):
            return self._standing_below_level_5(state, command)
        if command.force:
            return Standing.NEW
        order = compare(command.version, self.version)
        if order < 0:
            return Standing.OLD
        current = self.release(self.current)
        if current is None:
            return Standing.NEW
        known = self.release(release_id(command))
        if known is current:
            return Standing.CURRENT
        has_just_started = not self._was_running_before(state, command)
        is_higher = order > 0
        if has_just_started and (is_higher or _is_new_code(state, command, known, current)):
            return Standing.NEW
        is_later = known is not None and self.releases.index(known) > self.releases.index(current)
        if is_later and state.wall < self.started + ROLLBACK_MS:
            # An earlier release took over only recently, while this release's workers restarted.
            return Standing.NEW
        if not self.workers:
            # The current release was declared by `taskq schedules sync`, and its workers have not
            # started yet. Only a new local worker, one of `taskq up` or `taskq dev`, replaces it.
            is_deploy = has_just_started and roster.is_local(command.worker_id)
            return Standing.NEW if is_deploy else Standing.EARLIER
        is_running = any(roster.is_declaring(state, worker_id) for worker_id in self.workers)
        if is_running or not is_from_worker(command):
            return Standing.EARLIER
        # The current release has lost all its workers, so the declared release takes over.
        return Standing.NEW if is_later else Standing.RETURNED

    def _was_running_before(self, state: State, command: Deploy) -> bool:
        """Returns whether the declaring process started before the current release was deployed."""
        if isinstance(command, PublishFunctions) and command.again:
            # `again` marks a repeated command, so the process has not just started.
            return True
        process_started = state.wall - command.age_ms
        # If `self.started` is in the future, it came from a wrong clock and is ignored.
        return process_started < self.started <= state.wall

    def _standing_below_level_5(self, state: State, command: Deploy) -> Standing:
        """Implements `standing` for the feature levels that have no roster."""
        if command.force:
            return Standing.NEW
        order = compare(command.version, self.version)
        if order:
            return Standing.NEW if order > 0 else Standing.OLD
        known = self.release(release_id(command))
        current = self.release(self.current)
        if current is None:
            # `age_ms` is the uptime of the process if its declaration was delayed, and otherwise 0.
            return Standing.UNCERTAIN if command.age_ms else Standing.NEW
        if known is current:
            return Standing.CURRENT
        process_started = state.wall - command.age_ms
        if process_started < self.started <= state.wall:
            return Standing.OLD
        if known is not None and self.releases.index(known) > self.releases.index(current):
            return Standing.NEW
        if _is_new_code(state, command, known, current):
            return Standing.NEW
        workers_are_gone = bool(self.workers) and not any(map(state.workers.find, self.workers))
        if workers_are_gone and is_from_worker(command):
            return Standing.UNCERTAIN
        return Standing.EARLIER

    def note(self, state: State, command: Deploy, standing: Standing) -> None:
        """Records a declaration's release and worker. The release may become the current one."""
        declared_id = release_id(command)
        known = self.release(declared_id) or Release(declared_id, command.version)
        # A NEW release moves to the end of the list. With any other standing, a known release keeps
        # its position, and an unknown release is inserted as the oldest.
        position = self.releases.index(known) if known in self.releases else 0
        other_releases = [other for other in self.releases if other.id != declared_id]
        # Keep the latest releases, and leave space for the declared release.
        self.releases = other_releases[-(RELEASE_COUNT_MAX - 1) :]
        release = known._replace(
            written_wall_ms=max(known.written_wall_ms, command.written_wall_ms),
            queues=sorted({*known.queues, *map(mark, command.queues)})[:PART_COUNT_MAX],
            modules=sorted({*known.modules, *map(mark, command.modules)})[:PART_COUNT_MAX],
        )
        if standing is Standing.NEW:
            self.releases.append(release)
        else:
            self.releases.insert(position, release)
        if standing in TAKING_OVER:
            if declared_id != self.current:
                self.workers = []
                self.started = state.wall
                if standing is not Standing.RETURNED:
                    # The release was deployed when the declaring process started.
                    self.started -= command.age_ms
            self.current = declared_id
            self.version = command.version
            self.certain = standing is not Standing.UNCERTAIN
        if declared_id == self.current and is_from_worker(command):
            others = [worker_id for worker_id in self.workers if worker_id != command.worker_id]
            alive = [worker_id for worker_id in others if state.workers.find(worker_id)]
            self.workers = [*alive, command.worker_id][-WORKER_COUNT_MAX:]


def _is_new_code(state: State, command: Deploy, known: Release | None, current: Release) -> bool:
    """Returns whether the code is unknown, or is known code in newer files, as after a revert."""
    if known is None:
        return True
    # A file time in the future must not keep all later code from counting as new.
    current_file_time = min(current.written_wall_ms, state.wall)
    return command.written_wall_ms > max(known.written_wall_ms, current_file_time)


def merged(programs: list[Program]) -> Program:
    """Merges programs into the most recently deployed one. An empty list gives a new program."""
    latest = max(programs, key=lambda program: program.started, default=Program())
    for program in programs:
        if program is not latest:
            latest.absorb(program)
    return latest


class Process:
    """Describes the declaring process, which may have only a part of its release's code.

    A schedule that such a process does not declare has not necessarily been removed from the app.
    """

    def __init__(self, command: Deploy) -> None:
        self._version = command.version
        self._imported = set(command.imported)
        # The modules and packages that exist but were not imported. "*" stands for any module.
        self._unloaded = set(command.unloaded)
        self._queues = set(map(mark, command.queues))
        self._modules = set(map(mark, command.modules))

    def is_unloaded(self, module: str) -> bool:
        """Returns whether a module may exist although the process has not imported it."""
        if module in self._imported:
            return False
        parts = module.split(".", _DEPTH_MAX)
        # For "a.b.c", these are "a", "a.b" and "a.b.c".
        prefixes = accumulate(parts, lambda package, name: f"{package}.{name}")
        return "*" in self._unloaded or not self._unloaded.isdisjoint(prefixes)

    def is_part(
        self, module: str, queue: str, release: Release | None, known_queues: Iterable[str] = ()
    ) -> bool:
        """Returns whether the process may lack `module` only because it is a different service.

        An app may be split into one container image per service. The arguments describe a stored
        schedule: `release` declared it in `module`, and its tasks go to `queue`. The process counts
        as a different service in two cases:

        - The process has the version of `release`, and schedules in a module that `release` lacks.
        - The process does not use `queue`, but uses a queue that `release` lacks.

        If the release is no longer remembered, `known_queues` stands in for its queues.
        """
        if module in self._imported:
            return False
        if release is not None and self._version:
            has_other_modules = not self._modules.issubset(release.modules)
            if release.version == self._version and has_other_modules:
                return True
        queues = release.queues if release else map(mark, known_queues)
        return mark(queue) not in self._queues and not self._queues.issubset(queues)


def is_from_worker(command: Deploy) -> bool:
    """Returns whether a worker sent the command. Other senders use a worker id of all zeros."""
    return any(command.worker_id)


def release_id(command: Deploy) -> bytes:
    """Returns a hash of the code's fingerprint and version, which identifies the release."""
    return sha256(command.fingerprint + b"\0" + command.version.encode()).digest()[:8]


def mark(name: str) -> int:
    """Returns a four-byte hash of a name."""
    return crc32(name.encode())
