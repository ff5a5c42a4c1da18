"""The transaction of a session or a connection of SQLAlchemy. Imported only for one of these."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.orm import Session

from taskq.client import Client
from taskq.outbox.after_commit import AddedRows, leave_to_relay
from taskq.outbox.connections import Joined, on_cursor
from taskq.outbox.table import Inserted, Table

# For each session, the rows that it has added on each of its connections.
_added: WeakKeyDictionary[Any, WeakKeyDictionary[Any, AddedRows]] = WeakKeyDictionary()


def join(given: Any) -> Joined:
    """The transaction of a session or a connection."""
    if not isinstance(given, Session):
        return Joined(_table(given))
    connection = given.connection()
    # A session on a connection may be part of an outer transaction, which its commit does not end.
    is_own = isinstance(given.get_bind(), sa.Engine)
    return Joined(_table(connection), partial(_note, given, connection) if is_own else None)


def _table(connection: Any) -> Table:
    def execute(sql: str, parameters: Mapping[str, Any]) -> list[tuple[Any, ...]]:
        result = connection.execute(sa.text(sql), parameters)
        return [tuple(row) for row in result] if result.returns_rows else []

    return Table(connection.dialect.name, execute)


def _note(session: Any, connection: Any, client: Client, row: Inserted) -> None:
    if session not in _added:
        _added[session] = WeakKeyDictionary()
        # An event cannot get a listener while it runs. In this one, a session cannot add rows.
        event.listen(session, "after_commit", _after_commit)
    _added[session].setdefault(connection, AddedRows()).note(client, row)


def _after_commit(session: Any) -> None:
    """The session still holds its connections. This also runs for savepoints."""
    for connection, added in list(_added[session].items()):
        if added and not connection.closed and not connection.in_transaction():
            try:
                _send(connection, added)
            except Exception as error:  # noqa: BLE001 - the commit has succeeded
                leave_to_relay(error)
            except BaseException:  # cancelled in the middle of a statement
                connection.invalidate()
                raise


def _send(connection: Any, added: AddedRows) -> None:
    """Reads by DB-API, so that the application's listeners see no second transaction."""
    driver = connection.connection.dbapi_connection
    table = Table(connection.dialect.name, partial(on_cursor, driver))
    if added.is_serializable and driver.autocommit:
        added.send_in_autocommit(table)
        return
    try:
        if added.is_serializable:
            table.run("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        added.send(table)
    finally:
        driver.commit()  # after a rollback, psycopg would drop its prepared statements
