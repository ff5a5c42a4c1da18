"""The outbox functions that an application calls with its own database connection.

`add` inserts a row into the outbox table, within the application's transaction. After the commit, a
relay sends the row to the cluster.

A task may have a unique key. If another task already holds that key, the cluster normally treats
the new task as a duplicate, and merges the two.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, NamedTuple, overload
from uuid import UUID, uuid4

from taskq.app.application import App
from taskq.app.apps import APPS, app_for
from taskq.app.handle import AsyncHandle, Handle
from taskq.app.sending import SignalSpec
from taskq.app.task import origin_of
from taskq.client import Client
from taskq.client.runtime import eager
from taskq.client.runtime.current_run import current_run, refuse_in_workflow, runs_of
from taskq.client.submission import TaskSpec, passed_of
from taskq.client.submitting.marks import marked, may_have_key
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


class _NewRow(NamedTuple):
    """A row that is about to be inserted."""

    # Identifies the task or unique key. Rows with the same subject are sent in order.
    subject: str
    body: bytes
    # The client that can send the row right after the commit. With None, only a relay sends it.
    client: Client | None
    # The handle to return to the caller. A signal has none.
    handle: Handle | AsyncHandle | None


@overload
def add[R](
    connection: Any, spec_or_signal: TaskSpec[R], *, app: App | None = None, wake: bool = False
) -> Handle[R]: ...
@overload
def add(
    connection: Any, spec_or_signal: SignalSpec, *, app: App | None = None, wake: bool = False
) -> None: ...


def add(connection: Any, spec_or_signal: Any, *, app: App | None = None, wake: bool = False) -> Any:
    """Adds a task or a signal to the outbox, within the connection's current transaction.

    The task or signal reaches the cluster only if the transaction commits.

        handle = outbox.add(connection, ship.spec(order.id))

    - `connection`: a connection of Django, SQLAlchemy, psycopg, psycopg2, asyncpg, sqlite3 or
      aiosqlite, or a session of SQLAlchemy. If it is async, await the call.
    - `spec_or_signal`: the result of `task.spec(...)`, `graph.spec(...)` or `signal.spec(...)`.
    - `app`: the app to use for a `TaskSpec` that was constructed directly.
    - `wake`: make PostgreSQL notify the relay on commit. This can limit throughput, because
      PostgreSQL commits notifying transactions one at a time.

    Returns the task's handle, or None for a signal. Raises TypeError or ValueError for an invalid
    task, as a submit does. Database errors are passed on.
    """
    connection = unwrapped(connection)
    if is_async(connection):
        return add_async(connection, spec_or_signal, app=app, wake=wake)
    with _new_row(spec_or_signal, app, Handle) as row:
        _insert(connection, row, wake)
    return row.handle


@overload
async def add_async[R](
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
    """Like `add`, for an async session or connection of SQLAlchemy, psycopg, asyncpg or aiosqlite.

        handle = await outbox.add_async(session, ship.spec(order.id))

    If the call is not awaited immediately, that mistake is reported in the log.
    """
    connection = unwrapped(connection)
    if not is_async(connection):
        raise TypeError(f"connection: {type(connection).__name__} is not async; use outbox.add")
    with _new_row(spec_or_signal, app, AsyncHandle) as row:
        dialect = DRIVERS.get(library_of(connection))
        if dialect:
            values = {"subject": row.subject, "body": row.body}
            await on_async_driver(connection, insertion(dialect, wake=wake), values)
        else:  # SQLAlchemy
            await connection.run_sync(_insert, row, wake)
    return row.handle


def _join(connection: Any) -> Joined:
    """Returns access to the outbox table through a blocking connection or session.

    Django and SQLAlchemy are imported only if the connection belongs to them. Raises TypeError for
    an unsupported connection.
    """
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
    """Inserts a row. If possible, arranges for it to be sent right after the commit."""
    table, on_added = _join(connection)
    if on_added is None or row.client is None:
        # Only the relay will send the row, so its id is not needed. Unlike `table.insert`, this
        # statement does not fetch the id, which saves a wait in psycopg's pipeline mode.
        table.run(insertion(table.dialect, wake=wake), subject=row.subject, body=row.body)
        return
    inserted = table.insert(row.subject, row.body, wake=wake)
    if inserted:  # None if the driver could not return the row's id.
        on_added(row.client, inserted)


@contextmanager
def _new_row(
    spec: object, app: App | None, handle_class: type[Handle | AsyncHandle]
) -> Iterator[_NewRow]:
    """Yields the row for a task or signal. The caller inserts it inside the `with` block.

    If the row submits a task, the block runs within a tracing span. `sending` opens that span, and
    its `commands` are the submit commands with the trace context added.
    """
    refuse_in_workflow("outbox.add")
    if isinstance(spec, SignalSpec):
        client = spec.client if isinstance(spec.client, Client) else None
        if spec.start is None:
            entry, subject = _signal_entry(spec)
            yield _NewRow(subject, encode(entry), client, handle=None)
            return
        # The signal starts its workflow if necessary, so the row also holds that workflow.
        command = marked(spec.start.command(), passed_of(spec.start))
        client_name = spec.addressee.async_core().channel.name
        with sending([command], client_name) as sent:
            key = spec.key or uuid4().hex
            start = StartEntry(spec.name, key, spec.sealed(), NewTask(*sent.commands[0]))
            yield _NewRow(subject_of(start), encode(start), client, handle=None)
        return
    if not isinstance(spec, TaskSpec):
        kinds = "task.spec(...), graph.spec(...) or signal.spec(...)"
        raise TypeError(f"spec_or_signal: must be {kinds}, not {type(spec).__name__}")
    # A spec from `task.spec(...)` knows its app, and the function that decodes its result.
    task_app, decode = origin_of(spec) or (None, None)
    app = _app(app or task_app)
    task = marked(spec.command(), passed_of(spec))  # The relay completes a task that is marked.
    run = current_run.get(None)
    if run and may_have_key(task):
        # The caller is a running task, and may hold the same unique key. Identify the caller, so
        # that the cluster does not treat the new task as its duplicate.
        tokens = write_tokens(context.token for context in runs_of(run))
        task = NewTask(*task)
        task = task._replace(terms=task.terms | {SUBMITTER: tokens})
    handle = handle_class(app.client, InOutbox(task), decode, app)
    with sending([task], app.client.core.channel.name) as sent:
        yield _NewRow(subject_of(task), encode(sent.commands[0]), app.client, handle)


def _signal_entry(signal: SignalSpec) -> tuple[Entry, str]:
    """Returns the content and the subject of the row for a signal that starts no workflow."""
    key = signal.key or uuid4().hex
    # If the signal is addressed to a task's handle, `source` tracks that task's way to the cluster.
    source = signal.source
    if isinstance(source, InOutbox):
        # The receiver was added to the outbox, too. `sealed` ties an encrypted value to the
        # receiver's id. If the receiver may be merged with another task (`may_join`), its final id
        # is unknown, so an empty id is passed.
        value = signal.sealed(b"" if source.may_join else source.submit_id)
        entry = SignalEntry(
            to=source.submit_id,
            queue=source.queue,
            unique="",
            name=signal.name,
            key=key,
            value=value,
        )
        return entry, source.subject
    if isinstance(signal.to, UUID):
        task_id = signal.to.bytes
        queue = "default"  # a placeholder, because the receiver's queue is unknown
        unique = ""
    else:
        task_id = b""
        queue, unique = signal.to
    entry = SignalEntry(task_id, queue, unique, signal.name, key, signal.sealed(task_id))
    return entry, subject_of(entry)


def _app(app: App | None) -> App:
    """Returns `app`, or else an existing app of the program, or else a default app."""
    if app is None and not APPS:
        return _default_app()
    return app_for(app)


@cache
def _default_app() -> App:
    """Returns an app that connects to `TASKQ_URL`, for programs that have no app."""
    return App()


def create_table(connection: Any) -> None:
    """Creates the outbox table and its indexes, unless they exist. Does not commit.

        outbox.create_table(connection)
        connection.commit()

    - `connection`: a blocking connection or session, as for `add`.
    """
    table = _join(unwrapped(connection)).table
    for statement in schema(table.dialect):
        table.run(statement)


def flush(connection: Any, *, app: App | None = None) -> int:
    """Sends the outbox's rows to the cluster now, as a relay would. This is meant for tests.

        outbox.add(connection, ship.spec(order.id))
        assert outbox.flush(connection) == 1

    - `connection`: a blocking connection or session, as for `add`. Its uncommitted rows are sent,
      too. The transaction is not committed.
    - `app`: the app whose cluster receives the rows.

    Returns the number of rows sent. Raises the client's errors if the cluster cannot be reached.
    """
    table = _join(unwrapped(connection)).table
    client = _app(app).client
    with eager.running_afterwards(client.core.channel):
        return flush_table(table, client)
