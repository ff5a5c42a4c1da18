"""Schedules that stand in code. Each worker declares those of its app; the newest code counts."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.record import pack, unpack
from taskq.machine.schedules.changes import changed, store, why_not
from taskq.machine.schedules.memory import APP, Schedule
from taskq.messages.schedules import Declared, DeclareSchedules, PutSchedule

if TYPE_CHECKING:
    from taskq.machine.state import State

# An app's record stays without schedules, so that older code cannot put them back.
APP_COUNT_MAX = 10_000


class AppRecord(NamedTuple):
    """The declaration that counts; see `DeclareSchedules`."""

    version: str
    written_wall_ms: int
    queues: list[str]
    names: list[str]  # some may have been deleted or taken over since


def declare_schedules(state: State, command: DeclareSchedules) -> Declared | Refusal:
    """Refused as a put, and with ALREADY_EXISTS if another program has the app's name."""
    app, known = command.app, load_app(state, command.app)
    foreign = known is not None and not command.force and _is_another_program(known, command)
    if not command.schedules and (known is None or foreign):
        return Declared(False, command.version, [], [], [])
    if foreign:
        text = f"another app, with other queues, has the name {app}: give this one a name"
        return refuse(ErrorCode.ALREADY_EXISTS, text)
    if known is None and state.schedules.app_count >= APP_COUNT_MAX:
        return refuse(ErrorCode.WRONG_STATE, f"at most {APP_COUNT_MAX} apps can have schedules")
    wanted = {one.name: one for one in puts_of(command)}
    if len(wanted) < len(command.schedules):
        return refuse(ErrorCode.INVALID_REQUEST, "schedules: two of them have the same name")
    taken = [name for name in wanted if _is_taken(state, name, command)]
    puts = [one for one in wanted.values() if one.name not in taken]
    dropped = [one.name for one in schedules_of(state, app) if one.name not in wanted]
    # A file with a date in the future must not keep all later code out.
    written = min(command.written_wall_ms, state.wall)
    record = AppRecord(command.version, written, command.queues, list(wanted))
    if known is not None and not command.force and _rank(record, state) < _rank(known, state):
        differs = bool(dropped) or any(changed(state, one, app) for one in puts)
        return Declared(differs, known.version, [], [], [])
    refusal = why_not(state, puts)
    if refusal is not None:
        return refusal
    for name in dropped:
        state.schedules.remove(name)
    stored = [one.name for one in puts if store(state, one, app)]
    state.view.put(APP + app.encode(), pack(*record))
    state.schedules.app_count += known is None
    state.schedules.save_counts()
    return Declared(False, command.version, stored, dropped, taken)


def puts_of(command: DeclareSchedules) -> list[PutSchedule]:
    """Its schedules. They arrive as lists of fields."""
    return [PutSchedule(*fields) for fields in command.schedules]


def load_app(state: State, app: str) -> AppRecord | None:
    """What an app declared last, or None."""
    record = state.view.get(APP + app.encode())
    return None if record is None else AppRecord(*unpack(record))


def schedules_of(state: State, app: str) -> list[Schedule]:
    """The schedules that belong to an app."""
    known = load_app(state, app)
    found = map(state.schedules.by_name.get, [] if known is None else known.names)
    return [one for one in found if one is not None and one.app == app]


def _is_another_program(known: AppRecord, command: DeclareSchedules) -> bool:
    return bool(known.queues and command.queues) and set(known.queues).isdisjoint(command.queues)


def _is_taken(state: State, name: str, command: DeclareSchedules) -> bool:
    known = state.schedules.by_name.get(name)
    return known is not None and known.app != command.app and not (command.force and known.app)


def _rank(record: AppRecord, state: State) -> tuple[list[tuple[int, str]], int]:
    """Greater for newer code: "" < "1.9" < "1.10rc1" < "1.10" < "1.10.1". A date in the future is
    from clocks that were corrected since, and says nothing."""
    parts = re.findall("([0-9]+)|([A-Za-z]+)", record.version.removeprefix("v"))
    version = [(int(digits), "") if digits else (-2, word) for digits, word in parts]
    written = record.written_wall_ms if record.written_wall_ms <= state.wall else 0
    return [*version, (-1, "")] if version else [], written
