"""The record of an app that has schedules in its code, and `DeclareSchedules`: the declaration of
workers of version 0.2.0, and of all workers at feature level 2. See `release.py` for the others."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, NamedTuple

from taskq.cron.schedules import timing_of, timing_warnings
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.records.record import pack, unpack
from taskq.machine.schedules.changes import changed, store, why_not
from taskq.machine.schedules.memory import APP, Schedule, Schedules
from taskq.machine.schedules.versions import compare, plain_rank
from taskq.messages.schedules import (
    WARNING_COUNT_MAX,
    Declared,
    DeclareRelease,
    DeclareSchedules,
    PutSchedule,
)

# An app's record stays without schedules, so that older code cannot put them back.
APP_COUNT_MAX = 10_000

Declaration = DeclareSchedules | DeclareRelease


class AppRecord(NamedTuple):
    """The declaration that counts; see `DeclareSchedules`."""

    version: str
    written_wall_ms: int
    queues: list[str]
    names: list[str]  # some may have been deleted or taken over since
    programs: list[Any] = []  # noqa: RUF012  # of `DeclareRelease`; see `programs.py`


def declare_schedules(state: State, command: DeclareSchedules) -> Declared | Refusal:
    """Refused as a put, and with ALREADY_EXISTS if another program has the app's name."""
    app, known = command.app, load_app(state, command.app)
    foreign = known is not None and not command.force and is_another_program(known, command)
    had_none = known is None or bool(known.programs and not known.queues)
    if not command.schedules and (had_none or foreign):
        return Declared(False, command.version, [], [], [])
    if foreign:
        text = f"another app, with other queues, has the name {app}: use another name"
        return refuse(ErrorCode.ALREADY_EXISTS, text)
    if refusal := why_no_app(state, known, command):
        return refusal
    wanted = {one.name: one for one in puts_of(command)}
    taken = [name for name in wanted if is_taken(state, name, command)]
    puts = [one for one in wanted.values() if one.name not in taken]
    dropped = [one.name for one in schedules_of(state, app) if one.name not in wanted]
    # A file with a date in the future must not keep all later code out.
    written = min(command.written_wall_ms, state.wall)
    record = AppRecord(command.version, written, command.queues, list(wanted))
    if known is not None and not command.force and _is_older(state, record, known):
        differs = bool(dropped) or any(changed(state, one, app) for one in puts)
        return Declared(differs, known.version, [], [], [])
    refusal = why_not(state, puts)
    if refusal is not None:
        return refusal
    for name in dropped:
        state.memory(Schedules).remove(name)
    stored = [one.name for one in puts if store(state, one, app)]
    if known is not None and not (stored or dropped or command.force):
        record = record._replace(programs=known.programs)
    save_app(state, app, record, is_new=known is None)
    return Declared(False, command.version, stored, dropped, taken, [], warnings_of(state, puts))


def why_no_app(state: State, known: AppRecord | None, command: Declaration) -> Refusal | None:
    """Refuses an app for which there is no room, or that has a schedule's name twice."""
    if known is None and state.memory(Schedules).app_count >= APP_COUNT_MAX:
        return refuse(ErrorCode.WRONG_STATE, f"at most {APP_COUNT_MAX} apps can have schedules")
    if len({one.name for one in puts_of(command)}) < len(command.schedules):
        return refuse(ErrorCode.INVALID_REQUEST, "schedules: two of them have the same name")
    return None


def warnings_of(state: State, puts: Iterable[PutSchedule]) -> list[str]:
    """The warnings about the timings of declared schedules."""

    def warnings(put: PutSchedule) -> Iterator[str]:
        yield from timing_warnings(timing_of(put, 0))
        if (put.end_wall_ms or state.wall) < state.wall:
            yield "Its end has passed, so it is not due again. Remove it from the code."

    found = (f"Schedule {put.name}: {text}" for put in puts for text in warnings(put))
    return list(islice(found, WARNING_COUNT_MAX))


def save_app(state: State, app: str, record: AppRecord, *, is_new: bool) -> None:
    """Writes an app's record. Without programs it has the bytes of feature level 2."""
    state.view.put(APP + app.encode(), pack(*(record if record.programs else record[:-1])))
    state.memory(Schedules).app_count += is_new
    state.memory(Schedules).save_counts()


def puts_of(command: Declaration) -> list[PutSchedule]:
    """Its schedules. They arrive as lists of fields."""
    return [PutSchedule(*fields) for fields in command.schedules]


def load_app(state: State, app: str) -> AppRecord | None:
    """What an app declared last, or None."""
    record = state.view.get(APP + app.encode())
    return None if record is None else AppRecord(*unpack(record))


def schedules_of(state: State, app: str) -> list[Schedule]:
    """The schedules that belong to an app."""
    known = load_app(state, app)
    found = map(state.memory(Schedules).by_name.get, [] if known is None else known.names)
    return [one for one in found if one is not None and one.app == app]


def is_another_program(known: AppRecord, command: Declaration) -> bool:
    """Whether the two have no queue in common."""
    return bool(known.queues and command.queues) and set(known.queues).isdisjoint(command.queues)


def is_taken(state: State, name: str, command: Declaration) -> bool:
    """Whether a schedule of this name belongs to another app, or was made at run time."""
    known = state.memory(Schedules).by_name.get(name)
    return known is not None and known.app != command.app and not (command.force and known.app)


def _is_older(state: State, record: AppRecord, known: AppRecord) -> bool:
    """A date in the future is from clocks that were corrected since, and says nothing."""
    written = record.written_wall_ms
    known_written = known.written_wall_ms if known.written_wall_ms <= state.wall else 0
    if not state.runs(3):
        return (plain_rank(record.version), written) < (plain_rank(known.version), known_written)
    order = compare(record.version, known.version) or bool(record.version) - bool(known.version)
    if order:
        return order < 0
    # With equal dates, the code that has the newer version of taskq is the newer.
    return written < known_written or (
        written == known_written and bool(known.programs and known.queues)
    )
