"""`DeclareSchedules`: how workers of version 0.2.0 declare their schedules, and how all workers do
at feature level 2. The others use `DeclareRelease` (`release.py`).

Here an app has one declaration that counts: that with the highest version, or the newest files.
"""

from __future__ import annotations

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.state import State
from taskq.machine.schedules.changes import changed, store, why_not
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.programs import (
    AppRecord,
    is_another_program,
    is_taken,
    load_app,
    puts_of,
    save_app,
    schedules_of,
    warnings_of,
    why_no_app,
)
from taskq.machine.schedules.versions import compare, plain_rank
from taskq.messages.schedules import Declared, DeclareSchedules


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


def _is_older(state: State, record: AppRecord, known: AppRecord) -> bool:
    """A date in the future is from clocks that were corrected since, and says nothing."""
    written = record.written_wall_ms
    known_written = known.written_wall_ms if known.written_wall_ms <= state.wall else 0
    if state.lacks(levels.PEP_440_VERSIONS):
        return (plain_rank(record.version), written) < (plain_rank(known.version), known_written)
    order = compare(record.version, known.version) or bool(record.version) - bool(known.version)
    if order:
        return order < 0
    # With equal dates, the code that has the newer version of taskq is the newer.
    return written < known_written or (
        written == known_written and bool(known.programs and known.queues)
    )
