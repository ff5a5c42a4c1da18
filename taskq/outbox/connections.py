"""The table behind a caller's connection, whichever library that is from, and whatever wraps it.
A library is imported only for one of its own connections."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import Any, NamedTuple

from taskq.client import Client
from taskq.outbox.table import POSTGRESQL, SQLITE, Inserted, Table, has_rows

DRIVERS = {
    "sqlite3": SQLITE,
    "aiosqlite": SQLITE,
    "psycopg": POSTGRESQL,
    "psycopg2": POSTGRESQL,
    "asyncpg": POSTGRESQL,
}
_PARAMETER = re.compile(r":(\w+)")


Connect = Callable[[], Any]


class Joined(NamedTuple):
    """A caller's transaction. `on_added` takes a row to send after the commit; it is None if the
    library does not tell of commits."""

    table: Table
    on_added: Callable[[Client, Inserted], None] | None = None


def _classes(given: object) -> set[tuple[str, str]]:
    """The package and the name of a class and its bases. The proxies of tracers report the class
    of what they wrap as `__class__`."""
    kinds = (*type(given).__mro__, *given.__class__.__mro__)
    return {(kind.__module__.partition(".")[0], kind.__name__) for kind in kinds}


def library_of(connection: object) -> str:
    """The supported package that a connection is from, or an empty string."""
    packages = {package for package, _ in _classes(connection)}
    return next((name for name in ("django", "sqlalchemy", *DRIVERS) if name in packages), "")


def unwrapped(given: Any) -> Any:
    """The connection or session behind a cursor, or behind a wrapper that does not pass for one.
    The other functions here take what this returns. Raises TypeError."""
    found = given if library_of(given) else _wrapped_by(given)
    library = library_of(found)
    if library == "sqlalchemy":
        return _unscoped(found)
    if library in DRIVERS and not hasattr(found, "cursor"):
        # The `connection` of an aiosqlite cursor is that of sqlite3, in another thread.
        found = None if library == "aiosqlite" else getattr(found, "connection", None)
    if not library or found is None:
        raise TypeError(
            "connection: must be a connection of Django, SQLAlchemy, psycopg, psycopg2, asyncpg,"
            f" sqlite3 or aiosqlite, or a session of SQLAlchemy, not {type(given).__name__}"
        )
    return found


def _unscoped(given: Any) -> Any:
    """For an object of SQLAlchemy: the current session of a scoped session, the driver's connection
    of `raw_connection()`, or a session or connection itself. Raises TypeError for an engine."""
    driver = getattr(given, "dbapi_connection", None)
    if library_of(driver) in DRIVERS:
        return driver
    given = given() if hasattr(given, "registry") else given
    if not hasattr(given, "in_transaction"):
        raise TypeError(
            f"connection: must be a session or a connection, not {type(given).__name__}"
        )
    return getattr(given.in_transaction, "__self__", given)  # events need the object behind a proxy


def _wrapped_by(given: Any) -> Any:
    """The owner of a method that a wrapper passes on, or else the connection of its cursors."""
    for name in ("cursor", "rollback", "execute", "fetchone"):
        if library_of(owner := getattr(getattr(given, name, None), "__self__", None)):
            return owner
    with suppress(AttributeError, TypeError), closing(given.cursor()) as cursor:
        return cursor.connection
    return None


def is_async(connection: object) -> bool:
    """Whether a connection's methods are coroutines."""
    return any(
        package in ("asyncpg", "aiosqlite")
        or (package in ("psycopg", "sqlalchemy") and name.startswith("Async"))
        for package, name in _classes(connection)
    )


def on_cursor(connection: Any, sql: str, parameters: Mapping[str, Any]) -> list[tuple[Any, ...]]:
    """Runs a statement by DB-API."""
    # In psycopg's pipeline mode, a cursor does not know whether it has rows until they are fetched.
    is_query = has_rows(sql)
    with closing(_tuple_cursor(connection) if is_query else connection.cursor()) as cursor:
        cursor.execute(*_bound(connection, cursor, sql, parameters))
        rows = cursor.fetchall() if is_query else []
    return [tuple(row.values() if isinstance(row, Mapping) else row) for row in rows]


async def on_async_driver(connection: Any, sql: str, parameters: Mapping[str, Any]) -> None:
    """Runs a statement without rows on a connection of asyncpg, aiosqlite or psycopg."""
    if library_of(connection) == "asyncpg":
        await connection.execute(_numbered(sql, parameters), *parameters.values())
        return
    async with connection.cursor() as cursor:
        await cursor.execute(*_bound(connection, cursor, sql, parameters))


def _tuple_cursor(connection: Any) -> Any:
    """A cursor that ignores the application's row factory."""
    library = library_of(connection)
    if library == "psycopg":
        from psycopg.rows import tuple_row

        return connection.cursor(row_factory=tuple_row)
    if library == "psycopg2":
        from psycopg2.extensions import cursor as plain

        with suppress(TypeError):  # a subclass may insist on its own factory
            return connection.cursor(cursor_factory=plain)
    cursor = connection.cursor()
    if library == "sqlite3":
        cursor.row_factory = None
    return cursor


def _bound(
    connection: Any, cursor: Any, sql: str, parameters: Mapping[str, Any]
) -> tuple[Any, ...]:
    """The arguments of `execute`, with the cursor's own placeholders for `:name`."""
    if not parameters:
        return (sql,)
    if DRIVERS.get(library_of(connection)) == SQLITE:
        return sql, parameters
    if _classes(cursor) & {("psycopg", "RawCursor"), ("psycopg", "AsyncRawCursor")}:
        return _numbered(sql, parameters), list(parameters.values())
    return _PARAMETER.sub(r"%(\1)s", sql), parameters


def _numbered(sql: str, parameters: Mapping[str, Any]) -> str:
    return _PARAMETER.sub(lambda found: f"${list(parameters).index(found[1]) + 1}", sql)
