"""What a program calls with its own connection."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, NamedTuple, TypeVar, overload
from uuid import UUID, uuid4

from taskq.app.application import App
from taskq.app.apps import APPS, app_for
from taskq.app.handle import AsyncHandle, Handle
from taskq.app.sending import SignalSpec
from taskq.app.task import origin_of
from taskq.client import Client
from taskq.client.runtime.current_run import current_run, refuse_in_workflow, runs_of
from taskq.client.submission import TaskSpec
from taskq.messages.flow import NewTask
from taskq.messages.terms import SUBMITTER, write_tokens
from taskq.outbox.awaiting import must_be_awaited
from taskq.outbox.connections import (
    DRIVERS,
    Joined,
    is_async,
    library_of,
    on_async_driver,
    on_cursor,
    unwrapped,
)
from taskq.outbox.entries import Entry, SignalEntry, StartEntry, encode, subject_of
from taskq.outbox.handle import InOutbox
from taskq.outbox.rounds import flush_table
from taskq.outbox.table import Table, insertion, schema
from taskq.telemetry.points import sending

R = TypeVar("R")


class _NewRow(NamedTuple):
    subject: str
    body: bytes
    client: Client | None
    handle: Any


@overload
def add(
    connection: Any, spec_or_signal: TaskSpec[R], *, app: App | None = None, wake: bool = False
) -> Handle[R]: ...
@overload
def add(
    connection: Any, spec_or_signal: SignalSpec, *, app: App | None = None, wake: bool = False
) -> None: ...


def add(connection: Any, spec_or_signal: Any, *, app: App | None = None, wake: bool = False) -> Any:
    """Writes `task.spec(...)` or `signal.spec(...)` to the outbox, in the connection's transaction.
    It reaches the cluster if that commits. Returns the task's handle, or None for a signal.

    `connection` is a connection of Django, SQLAlchemy, psycopg, psycopg2, asyncpg, sqlite3 or
    aiosqlite, or a session of SQLAlchemy. If it is async, await the call. `app` is for a spec that
    no task has made. With `wake=True`, PostgreSQL notifies the relay, but commits such transactions
    one at a time.

    Raises TypeError or ValueError as a submit does, and the errors of the database.
    """
    connection = unwrapped(connection)
    if is_async(connection):
        return add_async(connection, spec_or_signal, app=app, wake=wake)
    with _new_row(spec_or_signal, app, Handle) as row:
        _insert(connection, row, wake)
    return row.handle


@overload
async def add_async(
    connection: Any, spec_or_signal: TaskSpec[R], *, app: App | None = None, wake: bool = False
) -> AsyncHandle[R]: ...
@overload
async def add_async(
    connection: Any, spec_or_signal: SignalSpec, *, app: App | None = None, wake: bool = False
) -> None: ...


@must_be_awaited
async def add_async(
    connection: Any, spec_or_signal: Any, *, app: App | None = None, wake: bool = False
) -> Any:
    """`add` for an async session or connection of SQLAlchemy, psycopg, asyncpg or aiosqlite.

    A call that is not awaited at once is logged.
    """
    connection = unwrapped(connection)
    if not is_async(connection):
        raise TypeError(f"connection: {type(connection).__name__} is not async; use outbox.add")
    with _new_row(spec_or_signal, app, AsyncHandle) as row:
        if dialect := DRIVERS.get(library_of(connection)):
            values = {"subject": row.subject, "body": row.body}
            await on_async_driver(connection, insertion(dialect, wake=wake), values)
        else:
            await connection.run_sync(_insert, row, wake)
    return row.handle


def _join(connection: Any) -> Joined:
    """The transaction of a blocking connection or session. Raises TypeError.
    A framework is imported only for one of its own connections."""
    library = library_of(connection)
    if is_async(connection):
        raise TypeError("connection: must not be async here; with SQLAlchemy, use run_sync")
    if library == "django":
        from taskq.outbox.in_django import join as join_django

        return join_django(connection)
    if library == "sqlalchemy":
        from taskq.outbox.in_sqlalchemy import join as join_sqlalchemy

        return join_sqlalchemy(connection)
    return Joined(Table(DRIVERS[library], partial(on_cursor, connection)))


def _insert(connection: Any, row: _NewRow, wake: bool) -> None:
    table, on_added = _join(connection)
    if on_added is None or row.client is None:  # no answer is needed, so a pipeline does not wait
        table.run(insertion(table.dialect, wake=wake), subject=row.subject, body=row.body)
    elif inserted := table.insert(row.subject, row.body, wake=wake):
        on_added(row.client, inserted)


@contextmanager
def _new_row(given: object, app: App | None, kind: type[Handle | AsyncHandle]) -> Iterator[_NewRow]:
    """The row of a spec. The block inserts it, inside the span of a submit."""
    refuse_in_workflow("outbox.add")
    if isinstance(given, SignalSpec):
        client = given.client if isinstance(given.client, Client) else None
        if given.start is not None:
            with sending(
                [given.start.command()], given.addressee.async_core().channel.name
            ) as sent:
                key = given.key or uuid4().hex
                start = StartEntry(given.name, key, given.sealed(), NewTask(*sent.commands[0]))
                yield _NewRow(subject_of(start), encode(start), client, None)
            return
        entry, subject = _signal_entry(given)
        yield _NewRow(subject, encode(entry), client, None)
        return
    if not isinstance(given, TaskSpec):
        kinds = "task.spec(...), graph.spec(...) or signal.spec(...)"
        raise TypeError(f"spec_or_signal: must be {kinds}, not {type(given).__name__}")
    origin, decode = origin_of(given) or (None, None)
    app = _app(app or origin)
    task = given.command()
    if isinstance(task, NewTask) and "unique" in task.terms and (run := current_run.get(None)):
        tokens = write_tokens(one.token for one in runs_of(run))
        task = task._replace(terms=task.terms | {SUBMITTER: tokens})
    handle = kind(app.client, InOutbox(task), decode, app)
    with sending([task], app.client.core.channel.name) as sent:
        yield _NewRow(subject_of(task), encode(sent.commands[0]), app.client, handle)


def _signal_entry(signal: SignalSpec) -> tuple[Entry, str]:
    to, address, key = signal.source, signal.to, signal.key or uuid4().hex
    if isinstance(to, InOutbox):
        # An encrypted value cannot be bound to the id of a submit that may join another task.
        value = signal.sealed(b"" if to.may_join else to.submit_id)
        return SignalEntry(to.submit_id, to.queue, "", signal.name, key, value), to.subject
    place = (address.bytes, "default", "") if isinstance(address, UUID) else (b"", *address)
    entry = SignalEntry(*place, signal.name, key, signal.sealed(place[0]))
    return entry, subject_of(entry)


def _app(given: App | None) -> App:
    return app_for(given) if given is not None or APPS else _default_app()


@cache
def _default_app() -> App:
    """For programs without an app. It uses `TASKQ_URL`."""
    return App()


def create_table(connection: Any) -> None:
    """Creates the table and its indexes, unless they exist. Does not commit."""
    table = _join(unwrapped(connection)).table
    for statement in schema(table.dialect):
        table.run(statement)


def flush(connection: Any, *, app: App | None = None) -> int:
    """For tests: does the work of a relay on this connection, and returns how many rows were sent.
    It also sends what the connection has not committed, and does not commit.

    Raises the errors of the client if the cluster cannot be reached.
    """
    return flush_table(_join(unwrapped(connection)).table, _app(app).client)
