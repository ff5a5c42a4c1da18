"""Updates an app's schedules when a process *declares* the schedules that it found in the code.

A *program* is one app across all its releases. Its schedules are those of the latest release that
has running workers (`programs.py`). The roster lists the running workers, in groups with identical
declarations (`roster.py`). Both store names as *marks*, which are short hashes.

When a worker of that latest release declares, the worker's schedules are stored. A stored schedule
that is missing from the declaration is deleted. It is kept, however, if another worker of the
release declares it, or if this worker has not imported the schedule's module. Workers declare again
whenever a group appears or disappears. The final result therefore does not depend on the order in
which workers start and stop.

Two kinds of senders do not declare again when groups change: workers below feature level 5, and the
command `taskq schedules sync`. For these senders, a schedule is kept whenever there is doubt.
"""

from collections.abc import Iterable, Mapping
from enum import Enum
from functools import cached_property
from hashlib import sha256

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import BATCH_COUNT_MAX, CLAIM_QUEUE_COUNT_MAX
from taskq.machine.live.state import State
from taskq.machine.live.worker import note_release
from taskq.machine.records.record import pack
from taskq.machine.schedules.changes import changed, store, why_not
from taskq.machine.schedules.memory import Schedule, Schedules
from taskq.machine.schedules.pauses import Pauses
from taskq.machine.schedules.programs import (
    AppRecord,
    Owner,
    Process,
    Program,
    Standing,
    is_another_program,
    is_from_worker,
    is_taken,
    load_app,
    mark,
    merged,
    no_changes,
    puts_of,
    release_id,
    remembers_empty_apps,
    save_app,
    schedules_of,
    warnings_of,
    why_no_app,
)
from taskq.machine.schedules.roster import Group, LocalWorker, Roster
from taskq.messages.schedules import (
    WARNING_COUNT_MAX,
    Declared,
    DeclareRelease,
    DeclareWorker,
    PutSchedule,
)

# The maximum number of unrelated apps that may share one name.
PROGRAM_COUNT_MAX = 8
# The maximum number of schedule names in one warning.
_NAMED_COUNT = 10


class Fate(Enum):
    """What happens to a stored schedule that a declaration lacks.

    All fates except `DELETED` keep the schedule. Values that begin with "Kept" are warnings for the
    user.
    """

    DELETED = "deleted"
    ELSEWHERE = "another worker of this release has declared it"
    STILL_DECLARED = (
        "Kept, because a worker with the same code but other settings still declares them: {names}."
        " They are deleted when no such worker is left."
    )
    NOT_IMPORTED = (
        "Kept, because this process does not import their modules: {names}. If no worker of this"
        " release does, delete them: taskq schedules delete NAME."
    )
    UNCERTAIN = (
        "Kept, because the cluster cannot tell whether they were removed from the code: {names}. If"
        " they were, delete them: taskq schedules delete NAME."
    )
    FOREIGN = (
        "Kept, because they belong to another app named {app}, which has other tasks: {names}. Give"
        " each app its own App(name=...). If they are obsolete: taskq schedules delete NAME."
    )


_ROLLED_BACK = (
    "The schedules of {app} are those of an earlier release again, because no worker of the later"
    " one is left."
)
_SAME_CODE = (
    "Changed, although code and version are the same: {names}. If they depend on settings, change"
    " App(version=...) with these, or a worker with the old settings changes them back."
)
_STILL_PAUSED = (
    "Still paused, as before a deploy removed or renamed them: {names}. To run them again: taskq"
    " schedules resume NAME."
)
_PAUSE_NOT_MOVED = (
    "Deleted while paused: {names}. A new schedule has another task or other options, so it is not"
    " paused. If it replaces one of these: taskq schedules pause NAME."
)


def declare_release(state: State, command: DeclareRelease) -> Declared | Refusal:
    """Handles `DeclareRelease`, which is an older form of `DeclareWorker` with fewer fields."""
    return declare_worker(state, DeclareWorker(*command))


def declare_worker(state: State, command: DeclareWorker) -> Declared | Refusal:
    """Applies a declaration, or records that its worker is stopping.

    Refuses with `WRONG_STATE` if there are too many apps or schedules. The refusals of
    `PutSchedule` also apply.
    """
    unchanged = no_changes(command.version)
    if command.probe:
        # A probe only tests whether the cluster accepts this command.
        return unchanged
    known = load_app(state, command.app)
    rosters = state.memory(Schedules).rosters
    roster = rosters.load(command.app)
    if is_from_worker(command) and command.worker_id in roster.withdrawn:
        return unchanged  # This delayed command was sent before the worker began to stop.
    if command.stopping:
        if known is not None:
            roster.withdraw(state, command.worker_id)
            rosters.save(command.app, roster)
        return unchanged
    # Listings of workers show the app's version, or else a short hash of its code.
    note_release(state, command.worker_id, command.version or command.fingerprint[:4].hex())
    if len(command.modules) != len(command.schedules):
        return refuse(ErrorCode.INVALID_REQUEST, "modules: give one for each schedule")
    if known is None and not command.schedules and not remembers_empty_apps(state):
        return unchanged
    refusal = why_no_app(state, known, command)
    if refusal:
        return refusal
    return _Declaration(state, command, known, roster).carry_out()


class _Declaration:
    """The working state while one declaration is applied."""

    def __init__(
        self, state: State, command: DeclareWorker, known: AppRecord | None, roster: Roster
    ) -> None:
        self._state = state
        self._command = command
        self._known = known  # The app's stored record, or None for a new app.
        self._schedules = state.memory(Schedules)
        self._release = release_id(command)
        self._puts = puts_of(command)  # The declared schedules.
        # Schedule name -> the module that defines the schedule.
        self._modules = dict(zip((put.name for put in self._puts), command.modules, strict=True))
        self._process = Process(command)
        # These marks of tasks and schedules are used to recognize the sender's program.
        self._marks = sorted({*map(mark, command.tasks), *_marks_of(self._puts)})
        self._roster = roster
        # The worker's group. It is None below feature level 5, and if the sender is not a worker.
        self._group: Group | None = None
        # Marks of the schedules that the other groups of this release declare.
        self._declared: set[int] = set()
        # The marks in `_declared` that come from newer groups, whose definitions take precedence.
        self._overruled: set[int] = set()
        if state.runs(levels.RUNNING_CODE) and is_from_worker(command):
            self._join()
        # `taskq up` replaces its worker when the code changes. For a worker of `taskq up`, these
        # are the releases that have run there so far. They all belong to the sender's program.
        self._replaced_releases = self._roster.replaced_releases(command.worker_id)
        # `_others` are unrelated programs that happen to have the same app name.
        self._program, self._others = self._choose(_programs(state, command, known))
        # Whether the declared release is newer or older than the current release.
        self._standing = self._program.standing(state, command, self._roster)

    def _join(self) -> None:
        """Adds the worker to the roster, and fills `_declared` and `_overruled`."""
        command = self._command
        if command.is_local:
            self._roster.add_local(LocalWorker(command.worker_id, self._release))
        self._group = _group_of(command, self._puts)
        self._roster.join(self._state, self._group, command.worker_id)
        is_newer = False
        for group in self._roster.groups:
            if group is self._group:
                is_newer = True  # All groups that follow have appeared later than this group.
            elif group.release == self._release:
                self._declared.update(group.schedules)
                if is_newer:
                    self._overruled.update(group.schedules)

    def _choose(self, programs: list[Program]) -> tuple[Program, list[Program]]:
        """Returns the program that is declaring, and the other programs with the same app name."""
        own: list[Program] = []
        others: list[Program] = []
        for program in programs:
            if self._is_own(program):
                own.append(program)
            else:
                others.append(program)
        if len(others) >= PROGRAM_COUNT_MAX:
            # Make space by forgetting the programs that have no schedules.
            others = [program for program in others if program.owners]
        return merged(own), others

    def _is_own(self, program: Program) -> bool:
        """Returns whether the declaration comes from this program."""
        return (
            self._command.force
            # The program knows the declared release, or a release that it replaces.
            or any(map(program.release, [self._release, *self._replaced_releases]))
            or program.resembles(self._marks)
            or program.is_continued_by(self._command.version, self._modules.keys())
        )

    def carry_out(self) -> Declared | Refusal:
        """Applies the declaration, saves the app's record, and returns the answer."""
        program = self._program
        taken = [put.name for put in self._puts if self._is_taken(put)]
        puts = [put for put in self._puts if put.name not in taken]
        # Find the schedules that are stored (`owners`), but are not declared now (`_modules`).
        missing = sorted(program.owners.keys() - self._modules.keys())
        fates = {name: self._fate(name) for name in missing}
        if self._standing in (Standing.OLD, Standing.EARLIER):
            return self._set_aside(puts, fates)
        for other in self._others:
            for name in sorted(other.owners):
                fates[name] = Fate.FOREIGN
        dropped = [name for name, fate in fates.items() if fate is Fate.DELETED]
        kept = {name: fate for name, fate in fates.items() if fate is not Fate.DELETED}
        refusal = self._why_not(puts, len(kept))
        if refusal:
            return refusal
        if self._group is not None and self._has_unlisted_workers:
            # Some workers of this release are not in the roster, so nobody is notified when they
            # stop. The sender's group must therefore keep declaring while a schedule is kept for
            # those workers. A group declares again if its `is_settled` is false.
            self._group.is_settled = Fate.STILL_DECLARED not in kept.values()
        applied = [put for put in puts if not self._is_overruled(put)]
        stored, pause_warnings = self._apply(applied, dropped)
        warnings = [
            *self._kept_warnings(kept),
            *self._change_warnings(stored, dropped),
            *pause_warnings,
            *warnings_of(self._state, puts),
        ]
        program.owners |= {put.name: Owner(self._modules[put.name], self._release) for put in puts}
        program.add_marks(self._marks)
        self._save(has_schedules=bool(program.owners or dropped))
        return Declared(
            outdated=False,
            version=self._command.version,
            changed=stored,
            dropped=dropped,
            taken=taken,
            kept=list(kept),
            warnings=warnings[:WARNING_COUNT_MAX],
        )

    def _apply(self, puts: list[PutSchedule], dropped: list[str]) -> tuple[list[str], list[str]]:
        """Deletes the schedules in `dropped`, and stores those in `puts`.

        Returns the names of the created or changed schedules, and any warnings about pauses.
        """
        pauses = Pauses(self._schedules, self._roster)
        if self._state.runs(levels.RUNNING_CODE):
            pauses.keep(dropped)
        for name in dropped:
            self._schedules.remove(name)
            del self._program.owners[name]
        created = [put.name for put in puts if put.name not in self._schedules.by_name]
        stored = []
        for put in puts:
            if store(self._state, put, self._command.app):
                stored.append(put.name)
        paused = pauses.restore(created)
        warnings = self._warning(_STILL_PAUSED, paused)
        if len(paused) < len(created):
            # A new, unpaused schedule may be meant to replace a deleted, paused schedule.
            warnings += self._warning(_PAUSE_NOT_MOVED, pauses.left_behind())
        return stored, warnings

    def _change_warnings(self, stored: list[str], dropped: list[str]) -> list[str]:
        """Returns warnings if schedules have changed although no new release was deployed."""
        rolled_back = [_ROLLED_BACK.format(app=self._command.app)]
        if self._group is not None:
            if self._standing is Standing.RETURNED and (stored or dropped):
                return rolled_back
            return []
        # Without a roster, a rollback shows as an UNCERTAIN release that replaces a current
        # release.
        if self._standing is Standing.UNCERTAIN and self._program.current and stored:
            return rolled_back
        if self._standing is Standing.CURRENT and is_from_worker(self._command):
            return self._warning(_SAME_CODE, list(filter(self._is_of_this_release, stored)))
        return []

    def _is_of_this_release(self, name: str) -> bool:
        """Returns whether a stored schedule was last declared by the sender's release."""
        owner = self._program.owners.get(name)
        return owner is not None and owner.release == self._release

    def _is_overruled(self, put: PutSchedule) -> bool:
        """Returns whether a newer group of the same release has defined this schedule."""
        return mark(put.name) in self._overruled and self._is_of_this_release(put.name)

    @cached_property
    def _has_unlisted_workers(self) -> bool:
        """Whether the release has running workers that are missing from the roster.

        For example, they may have declared before the upgrade to feature level 5. Such workers are
        assumed to have all schedules of the release.
        """
        listed = {worker_id for group in self._roster.groups for worker_id in group.workers}
        return self._standing is Standing.CURRENT and any(
            self._roster.is_declaring(self._state, worker_id)
            for worker_id in self._program.workers
            if worker_id not in listed
        )

    def _set_aside(self, puts: list[PutSchedule], fates: dict[str, Fate]) -> Declared:
        """Records a declaration from an outdated release, without changing any schedule."""
        would_change = any(changed(self._state, put, self._command.app) for put in puts)
        might_delete = any(fate in (Fate.DELETED, Fate.UNCERTAIN) for fate in fates.values())
        differs = would_change or might_delete
        self._save(has_schedules=False)
        answer = no_changes(self._program.version, outdated=differs)
        # An EARLIER release applies once the current workers stop, so the sender should try again.
        return answer._replace(repeat=differs and self._standing is Standing.EARLIER)

    def _is_taken(self, put: PutSchedule) -> bool:
        """Returns whether a declared name already belongs to a different schedule."""
        if any(put.name in program.owners for program in self._others):
            return True
        owner = self._program.owners.get(put.name)
        if owner is None:
            return is_taken(self._state, put.name, self._command)
        # Two modules of one release can each define a schedule with this name, if no process
        # imports both. So the name is taken if the stored schedule meets three conditions:
        # - It comes from this release.
        # - Its module was not imported by this process.
        # - It submits a different task.
        if owner.release != self._release or not self._process.is_unloaded(owner.module):
            return False
        stored = self._schedules.by_name[put.name]
        return stored.task != put.task and not self._command.force

    def _fate(self, name: str) -> Fate:
        """Decides whether to delete a schedule of the program that the declaration lacks."""
        if self._command.force:
            return Fate.DELETED
        if self._process.is_unloaded(self._program.owners[name].module):
            return Fate.ELSEWHERE if self._is_of_this_release(name) else Fate.NOT_IMPORTED
        if self._group is None:
            return self._fate_without_roster(name)
        if mark(name) in self._declared:
            return Fate.STILL_DECLARED
        if self._is_of_this_release(name) and self._has_unlisted_workers:
            return Fate.STILL_DECLARED
        return Fate.UNCERTAIN if self._is_of_another_image(name) else Fate.DELETED

    def _fate_without_roster(self, name: str) -> Fate:
        """Decides more cautiously, because the declarations of other workers are unknown."""
        is_current = self._standing is Standing.CURRENT
        if is_current and self._is_of_this_release(name):
            # The same code has declared the schedule before, so the schedule must depend on
            # settings. Settings may differ between workers, so only `taskq schedules sync` may
            # delete it.
            has_task = mark(_task_of(self._schedules.by_name[name])) in self._marks
            is_sync = not is_from_worker(self._command)
            # `certain` means that the current release is known to be the latest.
            if has_task and is_sync and self._program.certain:
                return Fate.DELETED
            return Fate.UNCERTAIN
        is_latest = self._standing is Standing.NEW or (is_current and self._program.certain)
        if is_latest and not self._is_of_another_image(name):
            return Fate.DELETED
        return Fate.UNCERTAIN

    def _is_of_another_image(self, name: str) -> bool:
        """Returns whether a schedule may belong to a separately deployed part of the app."""
        owner = self._program.owners[name]
        if owner.release in self._replaced_releases:
            # `taskq up` has replaced that release with this one, so it is not a separate part.
            return False
        queue = self._schedules.by_name[name].queue
        known_queues = self._known.queues if self._known else []
        release = self._program.release(owner.release)
        return self._process.is_part(owner.module, queue, release, known_queues)

    def _why_not(self, puts: list[PutSchedule], kept_count: int) -> Refusal | None:
        """Returns a refusal if the schedules cannot be stored alongside the kept schedules."""
        app = self._command.app
        if len(self._others) >= PROGRAM_COUNT_MAX:
            text = f"{PROGRAM_COUNT_MAX} other apps have the name {app}: use another name"
            return refuse(ErrorCode.ALREADY_EXISTS, text)
        if len(puts) + kept_count > BATCH_COUNT_MAX:
            text = f"an app has at most {BATCH_COUNT_MAX} schedules, and {kept_count} are kept"
            return refuse(ErrorCode.WRONG_STATE, f"{text}: delete some")
        return why_not(self._state, puts)

    def _save(self, *, has_schedules: bool) -> None:
        """Writes the app's record and roster.

        `has_schedules` says whether the declaration was applied to a program that has or had
        schedules. Only then are the record's version, file time and queues updated.
        """
        state = self._state
        command = self._command
        self._program.note(state, command, self._standing)
        programs = [*self._others, self._program]
        record = self._known or AppRecord(version="", written_wall_ms=0, queues=[], names=[])
        record = record._replace(
            names=sorted(name for program in programs for name in program.owners),
            programs=[program.encode() for program in programs],
        )
        if has_schedules:
            # The older command `DeclareSchedules` and the checks of API keys read these fields.
            file_time = command.written_wall_ms
            queues = command.queues
            if not command.force:
                file_time = max(file_time, record.written_wall_ms)
                # Keep no more queues than one worker can claim from.
                queues = list(dict.fromkeys([*queues, *record.queues]))[:CLAIM_QUEUE_COUNT_MAX]
            record = record._replace(
                version=command.version, written_wall_ms=min(file_time, state.wall), queues=queues
            )
        save_app(state, command.app, record, is_new=self._known is None)
        if state.runs(levels.RUNNING_CODE):
            self._schedules.rosters.save(command.app, self._roster)

    def _kept_warnings(self, kept: Mapping[str, Fate]) -> list[str]:
        warnings = []
        for fate in (Fate.STILL_DECLARED, Fate.NOT_IMPORTED, Fate.UNCERTAIN, Fate.FOREIGN):
            names = [name for name in kept if kept[name] is fate]
            warnings += self._warning(fate.value, names)
        return warnings

    def _warning(self, template: str, names: list[str]) -> list[str]:
        """Returns a list with one warning about these schedules, or an empty list if none."""
        if not names:
            return []
        listed = ", ".join(names[:_NAMED_COUNT])
        if len(names) > _NAMED_COUNT:
            listed += f" and {len(names) - _NAMED_COUNT} more"
        return [template.format(names=listed, app=self._command.app)]


def _group_of(command: DeclareWorker, puts: list[PutSchedule]) -> Group:
    """Returns a new, empty group for the workers that send this declaration."""
    release = release_id(command)
    content = pack(release, puts, command.tasks, command.imported, command.served)
    task_names = (task.partition(" ")[2] for task in command.tasks)  # Each is "<queue> <name>".
    return Group(
        id=sha256(content).digest()[:8],
        release=release,
        schedules=sorted(mark(put.name) for put in puts),
        tasks=sorted(set(map(mark, task_names))),
        queues=command.served,
    )


def _programs(state: State, command: DeclareWorker, known: AppRecord | None) -> list[Program]:
    """Returns the stored programs of an app name.

    Schedules that were deleted, or now belong to another app, are removed from each program's
    `owners`.
    """
    if known is None:
        return []
    schedules = {schedule.name: schedule for schedule in schedules_of(state, command.app)}
    programs = [Program.decode(fields) for fields in known.programs]
    for program in programs:
        program.owners = {
            name: owner for name, owner in program.owners.items() if name in schedules
        }
    if programs:
        return programs
    if not schedules and is_another_program(known, command):
        return []  # The record is that of an unrelated app, which has no schedules left.
    # A record without programs came from the older command `DeclareSchedules`, so build a program
    # from it. That command names no modules. Assume that each schedule is defined in the module of
    # its task.
    owners = {}
    for name, schedule in schedules.items():
        module, _, _ = schedule.task.rpartition(".")
        owners[name] = Owner(module, release=b"")
    return [Program(known.version, _marks_of(schedules.values()), owners=owners)]


def _marks_of(schedules: Iterable[Schedule | PutSchedule]) -> list[int]:
    """Returns the sorted marks of these schedules and of their tasks."""
    marks = set()
    for schedule in schedules:
        marks.add(mark(_task_of(schedule)))
        marks.add(mark(f"{schedule.queue}/{schedule.name}"))
    return sorted(marks)


def _task_of(schedule: Schedule | PutSchedule) -> str:
    """Returns the schedule's queue and task name in the format of `DeclareRelease.tasks`."""
    return f"{schedule.queue} {schedule.task}"
