"""The outbox in Django's databases: the transaction of a connection, and one for a relay."""

from __future__ import annotations

from functools import partial
from typing import Any

from django.conf import settings
from django.db import Error, connections
from django.utils.connection import ConnectionProxy

from taskq.client import Client
from taskq.functions.django_setup import prepare_django
from taskq.outbox.after_commit import AddedRows, leave_to_relay
from taskq.outbox.connections import Connect, Joined, on_cursor
from taskq.outbox.rounds import flush_table
from taskq.outbox.table import DIALECTS, Inserted, Table


def join(connection: Any) -> Joined:
    """The transaction of `django.db.connection`, of one of `connections`, or of a cursor."""
    if isinstance(connection, ConnectionProxy):
        connection = connections[connection.alias]
    connection = getattr(connection, "db", connection)
    if not hasattr(connection, "vendor"):
        kind = type(connection).__name__
        raise TypeError(
            f"connection: must be django.db.connection or connections[ALIAS], not {kind}"
        )
    table = Table(connection.vendor, partial(on_cursor, connection))
    return Joined(table, partial(_note, connection, table))


def _note(connection: Any, table: Table, client: Client, row: Inserted) -> None:
    if connection.in_atomic_block or connection.get_autocommit():
        added = vars(connection).setdefault("taskq_outbox_added", AddedRows())
        added.note(client, row)
        connection.on_commit(partial(_committed, connection, table, added))


def _committed(connection: Any, table: Table, added: AddedRows) -> None:
    if any(block._from_testcase for block in connection.atomic_blocks):
        for client in added.take():  # `captureOnCommitCallbacks` stands in for the commit
            flush_table(table, client)
    elif added and connection.get_autocommit():
        try:
            added.send_in_autocommit(table)
        except Error as error:
            leave_to_relay(error)


def check_database(alias: str, name: str) -> None:
    """Raises ValueError, which begins with `name`, unless this database can have an outbox."""
    aliases = list(connections)
    if alias not in aliases:
        raise ValueError(f"{name}: DATABASES has no {alias!r}; it has {', '.join(aliases)}")
    if (own := connections[alias]).vendor not in DIALECTS:
        engine = own.settings_dict["ENGINE"]
        raise ValueError(f"{name}: DATABASES[{alias!r}] must be PostgreSQL or SQLite, not {engine}")


def connector(alias: str) -> Connect:
    """What makes a connection of the driver to one of `DATABASES`. Raises ValueError."""
    prepare_django()
    if not settings.configured:
        raise ValueError(f"database: django:{alias} needs DJANGO_SETTINGS_MODULE")
    check_database(alias, "database")

    def connect() -> Any:
        own = connections.create_connection(alias)
        options = {
            name: one for name, one in own.settings_dict["OPTIONS"].items() if name != "pool"
        }
        own.settings_dict = own.settings_dict | {"OPTIONS": options}
        own.connect()
        return own.connection

    return connect
