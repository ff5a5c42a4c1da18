"""Connects the outbox to Django's databases.

`join` lets `outbox.add` insert a row within a Django transaction. `connector` opens separate
connections for the relay, which sends committed rows to the cluster.
"""

from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from django.conf import settings
from django.db import Error, connections
from django.utils.connection import ConnectionProxy

from taskq.client import Client
from taskq.client.runtime import eager
from taskq.functions.django_setup import prepare_django
from taskq.outbox.after_commit import AddedRows, leave_to_relay
from taskq.outbox.connections import Connect, Joined, on_cursor
from taskq.outbox.rounds import flush_table
from taskq.outbox.table import DIALECTS, Inserted, Table

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper


def join(connection: Any) -> Joined:
    """Returns access to the outbox table within a Django connection's transaction.

    `connection` is `django.db.connection`, an item of `django.db.connections`, or a cursor.
    """
    if isinstance(connection, ConnectionProxy):
        connection = connections[connection.alias]
    connection = getattr(connection, "db", connection)  # A cursor has its connection in `db`.
    if not hasattr(connection, "vendor"):
        kind = type(connection).__name__
        raise TypeError(
            f"connection: must be django.db.connection or connections[ALIAS], not {kind}"
        )
    table = Table(connection.vendor, partial(on_cursor, connection))
    return Joined(table, partial(_send_on_commit, connection, table))


def _send_on_commit(
    connection: BaseDatabaseWrapper, table: Table, client: Client, row: Inserted
) -> None:
    """Arranges for a new row to be sent right after the commit."""
    # Django offers `on_commit` only in these two modes. Otherwise the row is left to the relay.
    if connection.in_atomic_block or connection.get_autocommit():
        # A commit sends only through the clients that have added its rows. The callbacks hold the
        # only strong references to those rows, so a rollback discards both.
        by_client = vars(connection).setdefault("taskq_outbox_added", WeakValueDictionary())
        added = by_client.setdefault(client, AddedRows())
        added.note(client, row)
        connection.on_commit(partial(_committed, connection, table, added, client))


def _committed(
    connection: BaseDatabaseWrapper, table: Table, added: AddedRows, client: Client
) -> None:
    """Sends the rows that a transaction has added. Django calls this after the commit."""
    with eager.running_afterwards(client.core.channel):
        _send(connection, table, added)


def _send(connection: BaseDatabaseWrapper, table: Table, added: AddedRows) -> None:
    if any(block._from_testcase for block in connection.atomic_blocks):
        # In a `TestCase`, `captureOnCommitCallbacks` only simulates the commit. No relay can see
        # the uncommitted rows, so send and delete them here.
        for client in added.take():
            flush_table(table, client)
    elif added and connection.get_autocommit():
        try:
            added.send_in_autocommit(table)
        except Error as error:
            leave_to_relay(error)


def check_database(alias: str, name: str) -> None:
    """Raises ValueError unless the database `alias` exists and supports an outbox.

    `name` is the setting or argument that the error message refers to.
    """
    aliases = list(connections)
    if alias not in aliases:
        raise ValueError(f"{name}: DATABASES has no {alias!r}; it has {', '.join(aliases)}")
    connection = connections[alias]
    if connection.vendor not in DIALECTS:
        engine = connection.settings_dict["ENGINE"]
        raise ValueError(f"{name}: DATABASES[{alias!r}] must be PostgreSQL or SQLite, not {engine}")


def connector(alias: str) -> Connect:
    """Returns a function that opens a new driver-level connection to the database `alias`.

    Raises ValueError if Django is not configured, or if the database is unsuitable.
    """
    prepare_django()
    if not settings.configured:
        raise ValueError(f"database: django:{alias} needs DJANGO_SETTINGS_MODULE")
    check_database(alias, "database")

    def connect() -> Any:
        connection = connections.create_connection(alias)
        # Bypass Django's pool, because the relay keeps the connection and changes its settings.
        options = dict(connection.settings_dict["OPTIONS"])
        options.pop("pool", None)
        connection.settings_dict = connection.settings_dict | {"OPTIONS": options}
        connection.connect()
        return connection.connection  # the driver's connection inside Django's wrapper

    return connect
