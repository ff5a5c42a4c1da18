"""Lets `outbox.add` insert a row within the transaction of a SQLAlchemy session or connection.

A background relay polls the outbox table, and sends all committed rows to the cluster. To reduce
latency, this module also sends a session's rows right after the commit. The module is imported only
if the application uses SQLAlchemy.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util import await_only

from taskq.client import Client
from taskq.client.runtime import eager
from taskq.outbox.after_commit import AddedRows, leave_to_relay
from taskq.outbox.connections import Joined, on_cursor
from taskq.outbox.table import Inserted, Table

# The key in `Session.info` for the client of the current transaction's rows, in an eager test.
_EAGER_CLIENT = "taskq_eager_client"
# For each session, the rows that it has added on each of its connections.
_added: WeakKeyDictionary[Session, WeakKeyDictionary[sa.Connection, AddedRows]] = (
    WeakKeyDictionary()
)


def join(session_or_connection: Session | sa.Connection) -> Joined:
    """Returns access to the outbox table within the current transaction."""
    if not isinstance(session_or_connection, Session):
        return Joined(_table(session_or_connection))
    session = session_or_connection
    connection = session.connection()
    if not isinstance(session.get_bind(), sa.Engine):
        # A session that is bound to a connection may be part of an outer transaction. Committing
        # the session then does not commit the rows, so they are left to the relay.
        return Joined(_table(connection))
    return Joined(_table(connection), partial(_send_on_commit, session, connection))


def _table(connection: sa.Connection) -> Table:
    def execute(sql: str, parameters: Mapping[str, Any]) -> list[tuple[Any, ...]]:
        result = connection.execute(sa.text(sql), parameters)
        return [tuple(row) for row in result] if result.returns_rows else []

    return Table(connection.dialect.name, execute)


def _send_on_commit(
    session: Session, connection: sa.Connection, client: Client, row: Inserted
) -> None:
    """Arranges for a new row to be sent right after the session commits."""
    if session not in _added:
        _added[session] = WeakKeyDictionary()
        # SQLAlchemy forbids adding a listener to an event while that event is firing. That cannot
        # happen here, because a session cannot add rows during "after_commit".
        event.listen(session, "after_commit", _after_commit)
    _added[session].setdefault(connection, AddedRows()).note(client, row)
    if eager.brokers:
        _run_tasks_after_transaction(session, client)


def _run_tasks_after_transaction(session: Session, client: Client) -> None:
    """Lets an eager test broker run tasks once the session can begin a new transaction.

    During "after_commit" it cannot, and a test's tasks often share the test's session.
    """
    session.info[_EAGER_CLIENT] = client
    if not event.contains(session, "after_transaction_end", _run_tasks):
        event.listen(session, "after_transaction_end", _run_tasks)


def _run_tasks(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is not None or _EAGER_CLIENT not in session.info:
        return
    channel = session.info.pop(_EAGER_CLIENT).core.channel
    if session.get_bind().dialect.is_async:
        await_only(eager.run_ready_async(channel))
    else:
        eager.run_ready(channel)


def _after_commit(session: Session) -> None:
    """Sends the rows that a session has committed. The session still holds its connections.

    The event also fires for savepoints, so connections that are still in a transaction are skipped.
    """
    for connection, added in list(_added[session].items()):
        if added and not connection.closed and not connection.in_transaction():
            try:
                _send(connection, added)
            except Exception as error:  # noqa: BLE001 - the commit has succeeded
                leave_to_relay(error)
            except BaseException:
                # A statement may have been interrupted, so the connection must not be reused.
                connection.invalidate()
                raise


def _send(connection: sa.Connection, added: AddedRows) -> None:
    """Reads the committed rows back, and starts sending them.

    It uses the DB-API connection directly, so that the application's event listeners do not see a
    second transaction.
    """
    driver = connection.connection.dbapi_connection
    table = Table(connection.dialect.name, partial(on_cursor, driver))
    # The read must not be serializable, because it would conflict with concurrent inserts. Both
    # paths below lower the isolation level if necessary.
    if added.is_serializable and driver.autocommit:
        added.send_in_autocommit(table)
        return
    try:
        if added.is_serializable:
            table.run("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        added.send(table)
    finally:
        # End the read with a commit, because a rollback makes psycopg drop its prepared statements.
        driver.commit()
