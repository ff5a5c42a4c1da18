"""The table behind a caller's connection, whichever library that is from. Imports none of them."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import lru_cache, partial
from typing import Any, NamedTuple

from taskq.client import Client
from taskq.outbox.table import POSTGRESQL, SQLITE, Table

_DRIVERS = {"sqlite3": SQLITE, "psycopg": POSTGRESQL, "psycopg2": POSTGRESQL}


class Joined(NamedTuple):
    """A caller's transaction. `on_added` takes a row to send after the commit; it is None if the
    library does not tell of commits."""

    table: Table
    on_added: Callable[[Client, int], None] | None = None


def library_of(connection: object) -> str:
    """The package that defines a connection's class, or one of its bases. Raises TypeError."""
    packages = {kind.__module__.partition(".")[0] for kind in type(connection).__mro__}
    for name in ("django", "sqlalchemy", *_DRIVERS):
        if name in packages:
            return name
    raise TypeError(
        "connection: must be a connection of Django, SQLAlchemy, psycopg, psycopg2 or sqlite3, or a"
        f" session of SQLAlchemy, not {type(connection).__name__}"
    )


def is_async(connection: object) -> bool:
    """Whether a connection's methods are coroutines."""
    names = (kind.__name__.lower() for kind in type(connection).__mro__)
    return library_of(connection) != "django" and any(one.startswith("async") for one in names)


def join(connection: Any) -> Joined:
    """The transaction of a blocking connection, cursor or session. Raises TypeError."""
    library = library_of(connection)
    if is_async(connection):
        raise TypeError("connection: must not be async here; with SQLAlchemy, use run_sync")
    if library == "django":
        from taskq.contrib.django.outbox import join as join_django

        return join_django(connection)
    if library == "sqlalchemy":
        from taskq.contrib.sqlalchemy import join as join_sqlalchemy

        return join_sqlalchemy(connection)
    if not hasattr(connection, "cursor"):
        connection = connection.connection
    execute = partial(on_cursor, connection, is_named=library == "sqlite3")
    return Joined(Table(_DRIVERS[library], execute))


@lru_cache(maxsize=16)
def with_percents(sql: str) -> str:
    """A statement with `%(name)s` for `:name`."""
    return re.sub(r":(\w+)", r"%(\1)s", sql)


def on_cursor(
    connection: Any, sql: str, parameters: Mapping[str, Any], *, is_named: bool = False
) -> list[tuple[Any, ...]]:
    """Runs a statement by DB-API. `is_named`: the driver takes `:name`."""
    with closing(connection.cursor()) as cursor:
        if parameters:
            cursor.execute(sql if is_named else with_percents(sql), parameters)
        else:
            cursor.execute(sql)
        if not cursor.description:
            return []
        rows = cursor.fetchall()
    return [tuple(row.values() if isinstance(row, Mapping) else row) for row in rows]
