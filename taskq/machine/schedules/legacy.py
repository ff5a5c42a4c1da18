"""Handles `DeclareSchedules`, the older command with which a worker reports its app's schedules.

Workers of taskq 0.2.0 send this command, and so do all workers while the cluster is at feature
level 2. `release.py` handles the newer commands.

Under the older rules, one declaration defines all schedules of an app. The declaration with the
highest app version wins. If the versions are equal, the one with the newest source files wins.
"""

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
    no_changes,
    puts_of,
    save_app,
    schedules_of,
    warnings_of,
    why_no_app,
)
from taskq.machine.schedules.versions import compare, plain_rank
from taskq.messages.schedules import Declared, DeclareSchedules


def declare_schedules(state: State, command: DeclareSchedules) -> Declared | Refusal:
    """Replaces an app's schedules with the declared ones, unless the declaration is outdated.

    Refuses with `ALREADY_EXISTS` if an unrelated app has the same name. The refusals of
    `PutSchedule` also apply.
    """
    app = command.app
    existing = load_app(state, app)
    is_foreign = False  # Whether the name belongs to an unrelated app.
    had_no_schedules = True
    if existing is not None:
        if not command.force:
            is_foreign = is_another_program(existing, command)
        # Only the newer commands write `programs`, the app's release history. They leave `queues`
        # empty if the app has no schedules.
        has_used_newer_commands = bool(existing.programs)
        had_no_schedules = has_used_newer_commands and not existing.queues
    if not command.schedules and (had_no_schedules or is_foreign):
        return no_changes(command.version)
    if is_foreign:
        text = f"another app, with other queues, has the name {app}: use another name"
        return refuse(ErrorCode.ALREADY_EXISTS, text)
    refusal = why_no_app(state, existing, command)
    if refusal:
        return refusal

    declared = {put.name: put for put in puts_of(command)}
    # Skip the names that belong to another app, or to a schedule that a client created directly.
    taken = [name for name in declared if is_taken(state, name, command)]
    puts = [put for put in declared.values() if put.name not in taken]
    dropped = [old.name for old in schedules_of(state, app) if old.name not in declared]
    # A source file that is dated in the future must not make all later code look outdated.
    file_time = min(command.written_wall_ms, state.wall)
    record = AppRecord(command.version, file_time, command.queues, list(declared))
    if existing is not None and not command.force and _is_older(state, record, existing):
        differs = bool(dropped) or any(changed(state, put, app) for put in puts)
        return no_changes(existing.version, outdated=differs)
    refusal = why_not(state, puts)
    if refusal is not None:
        return refusal

    for name in dropped:
        state.memory(Schedules).remove(name)
    stored = []
    for put in puts:
        if store(state, put, app):
            stored.append(put.name)
    if existing is not None and not (stored or dropped or command.force):
        # Nothing has changed, so keep the release history that the newer commands have recorded.
        record = record._replace(programs=existing.programs)
    save_app(state, app, record, is_new=existing is None)
    return Declared(
        outdated=False,
        version=command.version,
        changed=stored,
        dropped=dropped,
        taken=taken,
        warnings=warnings_of(state, puts),
    )


def _is_older(state: State, record: AppRecord, existing: AppRecord) -> bool:
    """Returns whether `record` comes from older code than `existing`."""
    file_time = record.written_wall_ms
    existing_time = existing.written_wall_ms
    if existing_time > state.wall:
        existing_time = 0  # The time came from a wrong clock, so ignore it.
    if state.lacks(levels.PEP_440_VERSIONS):
        rank = (plain_rank(record.version), file_time)
        existing_rank = (plain_rank(existing.version), existing_time)
        return rank < existing_rank
    order = compare(record.version, existing.version)
    if order:
        return order < 0
    if bool(record.version) != bool(existing.version):
        return not record.version  # Code without a version is older than code with a version.
    if file_time != existing_time:
        return file_time < existing_time
    # In a tie, the existing schedules win if a newer command has declared them. Only then does the
    # record have both `programs` and `queues`.
    return bool(existing.programs and existing.queues)
