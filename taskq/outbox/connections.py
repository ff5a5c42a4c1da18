"""Runs the outbox's SQL on the connections of all supported database libraries.

Connections are recognized by the names of their classes, so a library is imported only if the
application uses it. A connection may be wrapped, for example by a pool or a tracing library.
"""

import re
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import Any, NamedTuple

from taskq.client import Client
from taskq.outbox.table import POSTGRESQL, SQLITE, Inserted, Table, has_rows

# The SQL dialect of each supported driver.
DRIVERS = {
    "sqlite3": SQLITE,
    "aiosqlite": SQLITE,
    "psycopg": POSTGRESQL,
    "psycopg2": POSTGRESQL,
    "asyncpg": POSTGRESQL,
}
# A named parameter in the outbox's SQL, such as `:subject`.
_PARAMETER = re.compile(r":(\w+)")

# A function that opens a new database connection.
Connect = Callable[[], Any]


class Joined(NamedTuple):
    """Access to the outbox table within the application's transaction."""

    table: Table
    # Registers a new row to be sent after the commit. None if the library does not report commits.
    on_added: Callable[[Client, Inserted], None] | None = None


def _classes(instance: object) -> set[tuple[str, str]]:
    """Returns `(package, class name)` for an object's class and all its base classes.

    `__class__` is included because the proxies of tracing libraries report the wrapped class there.
    """
    classes = (*type(instance).__mro__, *instance.__class__.__mro__)
    return {(cls.__module__.partition(".")[0], cls.__name__) for cls in classes}


def library_of(connection: object) -> str:
    """Returns the name of a connection's library, or "" if the library is not supported."""
    packages = {package for package, _ in _classes(connection)}
    return next((name for name in ("django", "sqlalchemy", *DRIVERS) if name in packages), "")


def unwrapped(candidate: Any) -> Any:
    """Returns the real connection or session behind a cursor or a wrapper.

    The other functions in this module expect such an unwrapped connection. Raises TypeError if none
    is found.
    """
    connection = candidate if library_of(candidate) else _wrapped_by(candidate)
    library = library_of(connection)
    if library == "sqlalchemy":
        return _unscoped(connection)
    # A driver's connections have a `cursor` method, and its cursors do not.
    is_cursor = library in DRIVERS and not hasattr(connection, "cursor")
    if is_cursor:
        if library == "aiosqlite":
            # Reject this cursor. Its `connection` is a sqlite3 connection of another thread.
            connection = None
        else:
            connection = getattr(connection, "connection", None)
    if not library or connection is None:
        raise TypeError(
            "connection: must be a connection of Django, SQLAlchemy, psycopg, psycopg2, asyncpg,"
            f" sqlite3 or aiosqlite, or a session of SQLAlchemy, not {type(candidate).__name__}"
        )
    return connection


def _unscoped(candidate: Any) -> Any:
    """Unwraps an object of SQLAlchemy.

    A scoped session gives its current session. The result of `raw_connection()` gives the driver's
    connection. A session or a connection is returned unchanged. An engine raises TypeError.
    """
    driver = getattr(candidate, "dbapi_connection", None)
    if library_of(driver) in DRIVERS:
        return driver
    is_scoped_session = hasattr(candidate, "registry")
    if is_scoped_session:
        candidate = candidate()
    if not hasattr(candidate, "in_transaction"):
        raise TypeError(
            f"connection: must be a session or a connection, not {type(candidate).__name__}"
        )
    # `candidate` may be a proxy, but event listeners must be registered on the real object. A
    # forwarded method is still bound to the real object, which is therefore its `__self__`.
    return getattr(candidate.in_transaction, "__self__", candidate)


def _wrapped_by(wrapper: Any) -> Any:
    """Returns the connection or cursor inside an unknown wrapper, or None.

    A method that the wrapper forwards is still bound to the wrapped object. If there is no such
    method, this function opens a cursor and returns that cursor's connection.
    """
    for name in ("cursor", "rollback", "execute", "fetchone"):
        method = getattr(wrapper, name, None)
        owner = getattr(method, "__self__", None)
        if library_of(owner):
            return owner
    with suppress(AttributeError, TypeError), closing(wrapper.cursor()) as cursor:
        return cursor.connection
    return None


def is_async(connection: object) -> bool:
    """Returns whether a connection's methods are coroutines."""
    for package, class_name in _classes(connection):
        if package in ("asyncpg", "aiosqlite"):
            return True
        if package in ("psycopg", "sqlalchemy") and class_name.startswith("Async"):
            return True
    return False


def on_cursor(connection: Any, sql: str, parameters: Mapping[str, Any]) -> list[tuple[Any, ...]]:
    """Executes a statement on a DB-API connection, and returns its rows, if any."""
    # In psycopg's pipeline mode, a cursor cannot tell whether it has rows. So inspect the SQL.
    is_query = has_rows(sql)
    new_cursor = _tuple_cursor(connection) if is_query else connection.cursor()
    with closing(new_cursor) as cursor:
        cursor.execute(*_bound(connection, cursor, sql, parameters))
        rows = cursor.fetchall() if is_query else []
    return [tuple(row.values() if isinstance(row, Mapping) else row) for row in rows]


async def on_async_driver(connection: Any, sql: str, parameters: Mapping[str, Any]) -> None:
    """Executes a statement that returns no rows, with asyncpg, aiosqlite or async psycopg."""
    if library_of(connection) == "asyncpg":
        await connection.execute(_numbered(sql, parameters), *parameters.values())
        return
    async with connection.cursor() as cursor:
        await cursor.execute(*_bound(connection, cursor, sql, parameters))


def _tuple_cursor(connection: Any) -> Any:
    """Returns a cursor that yields tuples, whatever row factory the application has set."""
    library = library_of(connection)
    if library == "psycopg":
        from psycopg.rows import tuple_row

        return connection.cursor(row_factory=tuple_row)
    if library == "psycopg2":
        from psycopg2.extensions import cursor as plain

        with suppress(TypeError):  # A connection subclass may not accept `cursor_factory`.
            return connection.cursor(cursor_factory=plain)
    cursor = connection.cursor()
    if library == "sqlite3":
        cursor.row_factory = None
    return cursor


def _bound(
    connection: Any, cursor: Any, sql: str, parameters: Mapping[str, Any]
) -> tuple[Any, ...]:
    """Returns the arguments for `cursor.execute`, with `:name` converted to the driver's style."""
    if not parameters:
        return (sql,)
    if DRIVERS.get(library_of(connection)) == SQLITE:
        return sql, parameters
    if _classes(cursor) & {("psycopg", "RawCursor"), ("psycopg", "AsyncRawCursor")}:
        return _numbered(sql, parameters), list(parameters.values())
    return _PARAMETER.sub(r"%(\1)s", sql), parameters


def _numbered(sql: str, parameters: Mapping[str, Any]) -> str:
    """Replaces each `:name` by `$1`, `$2` and so on, in the order of `parameters`."""
    placeholders = {name: f"${number}" for number, name in enumerate(parameters, start=1)}
    return _PARAMETER.sub(lambda match: placeholders[match[1]], sql)
