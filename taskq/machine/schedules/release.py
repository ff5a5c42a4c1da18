"""`DeclareRelease`: the schedules that one process found in one release of an app's code.

The release that was deployed last counts (`programs.py`). A schedule is deleted only by a later
release of its own program, and only if the declaring process has imported the schedule's module or
that module is gone. Any other schedule that a declaration lacks is kept, with a warning.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import BATCH_COUNT_MAX, CLAIM_QUEUE_COUNT_MAX
from taskq.machine.live.state import State
from taskq.machine.live.worker import note_release
from taskq.machine.schedules.changes import changed, store, why_not
from taskq.machine.schedules.memory import Schedule, Schedules
from taskq.machine.schedules.programs import (
    APP_COUNT_MAX,
    AppRecord,
    Owner,
    Process,
    Program,
    Standing,
    is_another_program,
    is_taken,
    load_app,
    mark,
    merged,
    puts_of,
    release_id,
    save_app,
    schedules_of,
    warnings_of,
    why_no_app,
)
from taskq.messages.schedules import WARNING_COUNT_MAX, Declared, DeclareRelease, PutSchedule

# Unrelated apps that share one name.
PROGRAM_COUNT_MAX = 8
# Schedules that a warning names.
_NAMED_COUNT = 10


class Fate(Enum):
    """What becomes of a schedule that a declaration lacks. The value is the warning."""

    DELETED = "deleted"
    ELSEWHERE = "another worker of this release has declared it"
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


def declare_release(state: State, command: DeclareRelease) -> Declared | Refusal:
    """Refused as a put, and with WRONG_STATE if there are too many apps or schedules."""
    if command.probe:
        return Declared(False, command.version, [], [], [])
    note_release(state, command.worker_id, command.version or command.fingerprint[:4].hex())
    known = load_app(state, command.app)
    if len(command.modules) != len(command.schedules):
        return refuse(ErrorCode.INVALID_REQUEST, "modules: give one for each schedule")
    # An app without schedules is remembered, too: its next release may have some. Such apps leave
    # room for the others.
    if (
        known is None
        and not command.schedules
        and 2 * state.memory(Schedules).app_count >= APP_COUNT_MAX
    ):
        return Declared(False, command.version, [], [], [])
    return why_no_app(state, known, command) or _Declaration(state, command, known).carry_out()


class _Declaration:
    """One command, and the program that it is about."""

    def __init__(self, state: State, command: DeclareRelease, known: AppRecord | None) -> None:
        self._state, self._command, self._known = state, command, known
        self._release = release_id(command)
        self._puts = puts_of(command)
        self._modules = dict(zip((one.name for one in self._puts), command.modules, strict=True))
        self._process = Process(command)
        self._marks = sorted({*map(mark, command.tasks), *_marks_of(self._puts)})
        self._program, self._others = self._choose(_programs(state, command, known))
        self._standing = self._program.standing(state, command)

    def _choose(self, programs: list[Program]) -> tuple[Program, list[Program]]:
        """The program that declares, and the other programs of its name."""
        own: list[Program] = []
        others: list[Program] = []
        for one in programs:
            is_own = self._command.force or one.release(self._release) or one.resembles(self._marks)
            is_own = is_own or one.is_continued_by(self._command.version, self._modules.keys())
            (own if is_own else others).append(one)
        if len(others) >= PROGRAM_COUNT_MAX:
            others = [one for one in others if one.owners]
        return merged(own), others

    def carry_out(self) -> Declared | Refusal:
        state, command, program = self._state, self._command, self._program
        taken = [one.name for one in self._puts if self._is_taken(one)]
        puts = [one for one in self._puts if one.name not in taken]
        fates = {name: self._fate(name) for name in sorted(program.owners.keys() - self._modules)}
        if self._standing in (Standing.OLD, Standing.EARLIER):
            return self._set_aside(puts, fates)
        fates |= {name: Fate.FOREIGN for one in self._others for name in sorted(one.owners)}
        dropped = [name for name, fate in fates.items() if fate is Fate.DELETED]
        if refusal := self._why_not(puts, len(fates) - len(dropped)):
            return refusal
        before = {name for name, owner in program.owners.items() if owner.release == self._release}
        went_back = self._standing is Standing.UNCERTAIN and bool(program.current)
        for name in dropped:
            state.memory(Schedules).remove(name)
            del program.owners[name]
        stored = [one.name for one in puts if store(state, one, command.app)]
        program.owners |= {one.name: Owner(self._modules[one.name], self._release) for one in puts}
        program.add_marks(self._marks)
        self._save(has_schedules=bool(program.owners or dropped))
        kept = {name: fate for name, fate in fates.items() if fate is not Fate.DELETED}
        warnings = self._kept_warnings(kept)
        if went_back and stored:
            warnings.append(_ROLLED_BACK.format(app=command.app))
        elif self._standing is Standing.CURRENT and any(command.worker_id):
            warnings += self._warning(_SAME_CODE, [name for name in stored if name in before])
        warnings = [*warnings, *warnings_of(state, puts)][:WARNING_COUNT_MAX]
        return Declared(False, command.version, stored, dropped, taken, list(kept), warnings)

    def _set_aside(self, puts: list[PutSchedule], fates: dict[str, Fate]) -> Declared:
        """The answer to a release that does not count."""
        state, command, program = self._state, self._command, self._program
        differs = any(changed(state, one, command.app) for one in puts) or any(
            fate in (Fate.DELETED, Fate.UNCERTAIN) for fate in fates.values()
        )
        self._save(has_schedules=False)
        answer = Declared(differs, program.version, [], [], [])
        return answer._replace(repeat=differs and self._standing is Standing.EARLIER)

    def _is_taken(self, put: PutSchedule) -> bool:
        if any(put.name in one.owners for one in self._others):
            return True
        owner = self._program.owners.get(put.name)
        if owner is None:
            return is_taken(self._state, put.name, self._command)
        # Two modules of one release that no process imports together.
        twice = owner.release == self._release and self._process.is_unloaded(owner.module)
        stored = self._state.memory(Schedules).by_name[put.name]
        return twice and stored.task != put.task and not self._command.force

    def _fate(self, name: str) -> Fate:
        command, program = self._command, self._program
        owner, schedule = program.owners[name], self._state.memory(Schedules).by_name[name]
        if command.force:
            return Fate.DELETED
        if self._process.is_unloaded(owner.module):
            return Fate.ELSEWHERE if owner.release == self._release else Fate.NOT_IMPORTED
        if self._standing is Standing.CURRENT and owner.release == self._release:
            # Settings decide about it, and those of another worker may differ.
            on_purpose = not any(command.worker_id) and mark(_task_of(schedule)) in self._marks
            return Fate.DELETED if on_purpose and program.certain else Fate.UNCERTAIN
        certain = self._standing is Standing.NEW or (
            self._standing is Standing.CURRENT and program.certain
        )
        known = self._known.queues if self._known else []
        release = program.release(owner.release)
        is_part = self._process.is_part(owner.module, schedule.queue, release, known)
        return Fate.DELETED if certain and not is_part else Fate.UNCERTAIN

    def _why_not(self, puts: list[PutSchedule], kept_count: int) -> Refusal | None:
        app = self._command.app
        if len(self._others) >= PROGRAM_COUNT_MAX:
            text = f"{PROGRAM_COUNT_MAX} other apps have the name {app}: use another name"
            return refuse(ErrorCode.ALREADY_EXISTS, text)
        if len(puts) + kept_count > BATCH_COUNT_MAX:
            text = f"an app has at most {BATCH_COUNT_MAX} schedules, and {kept_count} are kept"
            return refuse(ErrorCode.WRONG_STATE, f"{text}: delete some")
        return why_not(self._state, puts)

    def _save(self, *, has_schedules: bool) -> None:
        """The first fields of the record are for `DeclareSchedules`, and for limited keys."""
        state, command = self._state, self._command
        self._program.note(state, command, self._standing)
        programs = [*self._others, self._program]
        record = (self._known or AppRecord("", 0, [], []))._replace(
            names=sorted(name for one in programs for name in one.owners),
            programs=[one.encode() for one in programs],
        )
        if has_schedules:
            written, queues = command.written_wall_ms, command.queues
            if not command.force:
                written = max(written, record.written_wall_ms)
                queues = list(dict.fromkeys([*queues, *record.queues]))[:CLAIM_QUEUE_COUNT_MAX]
            record = record._replace(
                version=command.version, written_wall_ms=min(written, state.wall), queues=queues
            )
        save_app(state, command.app, record, is_new=self._known is None)

    def _kept_warnings(self, kept: Mapping[str, Fate]) -> list[str]:
        return [
            warning
            for fate in (Fate.NOT_IMPORTED, Fate.UNCERTAIN, Fate.FOREIGN)
            for warning in self._warning(fate.value, [name for name in kept if kept[name] is fate])
        ]

    def _warning(self, text: str, names: list[str]) -> list[str]:
        more = f" and {len(names) - _NAMED_COUNT} more" if len(names) > _NAMED_COUNT else ""
        listed = ", ".join(names[:_NAMED_COUNT]) + more
        return [text.format(names=listed, app=self._command.app)] if names else []


def _programs(state: State, command: DeclareRelease, known: AppRecord | None) -> list[Program]:
    """The programs of an app's name, with the schedules that they still have."""
    if known is None:
        return []
    schedules = {one.name: one for one in schedules_of(state, command.app)}
    programs = [Program.decode(fields) for fields in known.programs]
    for program in programs:
        program.owners = {name: one for name, one in program.owners.items() if name in schedules}
    if programs or (not schedules and is_another_program(known, command)):
        return programs
    # A `DeclareSchedules` names no modules. That of the task is the most likely.
    owners = {name: Owner(one.task.rpartition(".")[0], b"") for name, one in schedules.items()}
    return [Program(known.version, _marks_of(schedules.values()), owners=owners)]


def _marks_of(schedules: Iterable[Schedule | PutSchedule]) -> list[int]:
    names = (name for one in schedules for name in (_task_of(one), f"{one.queue}/{one.name}"))
    return sorted(set(map(mark, names)))


def _task_of(schedule: Schedule | PutSchedule) -> str:
    """As in `DeclareRelease.tasks`."""
    return f"{schedule.queue} {schedule.task}"
