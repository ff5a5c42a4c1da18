"""Manages the database connection of a relay, which sends the outbox table's rows to the cluster.

This module opens the connection, runs transactions and waits for new rows. Several relays may serve
one table. On PostgreSQL they take *turns*: a relay works on the table only while its transaction
holds an advisory lock.
"""

import logging
import re
import selectors
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from taskq.client.runtime.real_sleep import real_sleep
from taskq.outbox.connections import DRIVERS, Connect, is_async, library_of, on_cursor, unwrapped
from taskq.outbox.delivery import REQUEST_SECS
from taskq.outbox.table import NAME, SQLITE, Table, has_rows

_log = logging.getLogger("taskq.outbox")

# How often SQLite is polled for commits or for a free lock. Polling does not read the table.
_SQLITE_POLL_SECS = 0.005
# How long a relay polls for SQLite to become idle. After that, it blocks on the lock like any other
# writer.
_YIELD_SECS = 2.0
# The value of `sqlite3.LEGACY_TRANSACTION_CONTROL`. In this mode, reads begin no transaction.
_LEGACY_TRANSACTION_CONTROL = -1
# Makes PostgreSQL use index scans. Its statistics are unreliable for a table that constantly fills
# and empties.
_PLANNER_SETTINGS = "; ".join(
    f"SET LOCAL {name} = off"
    for name in ("enable_seqscan", "enable_bitmapscan", "enable_sort", "jit")
)
# The advisory lock's key has "tqob" in ASCII in its upper 32 bits. `turn` adds the table's OID.
_LOCK_KEY = 0x74716F62 << 32
# If a relay hangs in a transaction for this long, PostgreSQL ends its session, which frees the
# turn.
_TURN_MS = int(3 * REQUEST_SECS * 1000)
# Default connection options. Without them, an unreachable server is noticed only after minutes.
_TIME_LIMITS = {
    "connect_timeout": 10,
    "keepalives_idle": 10,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 30_000,
}
_FORMS = "postgresql://USER@HOST/NAME, sqlite:///PATH or django:ALIAS"
# One host in a URL, such as "db.example.com" or "[::1]:5432".
_HOST = (
    r"(?:\[[^\]@/]*\]"  # either an IPv6 address in brackets
    r"|[^\[:,/?@]*)"  # or a name or IPv4 address, up to the next delimiter
    r"(?::\d*)?"  # an optional colon and port
)
# The part of a URL after "postgresql:". It is validated here to protect the password. If the
# password contains an unencoded @, / or %, libpq misparses it, and quotes parts of it in errors.
_POSTGRESQL_URL = re.compile(
    r"(?!.*%(?![0-9a-fA-F]{2}))"  # every % is followed by two hex digits
    r"//(?:[^@/]*@)?"  # user and password
    rf"(?P<place>{_HOST}(?:,{_HOST})*(?:/[^?@]*)?)"  # hosts and database name
    r"(?:\?.*)?",  # options
    re.DOTALL,
)


def connector(url: str) -> tuple[Connect, str]:
    """Parses a database URL. Returns a function that connects, and a URL that is safe to log.

    A driver in the scheme, as in SQLAlchemy's `postgresql+psycopg://`, is ignored. Raises
    ValueError if the URL is invalid.
    """
    scheme, _, rest = url.partition(":")
    scheme = scheme.partition("+")[0]
    if scheme == "django":
        from taskq.outbox.in_django import connector as django_connector

        return django_connector(rest or "default"), url
    if scheme == "sqlite" and rest.startswith("///"):
        location = rest.removeprefix("///")
        if location not in ("", ":memory:"):
            path = Path(location.partition("?")[0]).absolute()
            return partial(_connect_sqlite, path), url
    if scheme in ("postgresql", "postgres") and rest.startswith("//"):
        parts = _POSTGRESQL_URL.fullmatch(rest)
        if not parts:
            raise ValueError(
                "database: must be postgresql://USER:PASSWORD@HOST:PORT/NAME; within these, write"
                " %40 for @, %2F for / and %25 for %"
            )
        safe_url = f"postgresql://{parts['place']}"
        limits = {key: value for key, value in _TIME_LIMITS.items() if f"{key}=" not in rest}
        return partial(_driver().connect, f"postgresql:{rest}", **limits), safe_url
    # Quote only the first word, because the rest may contain a password.
    first_word = re.sub(r"(?s)[^\w+].*", "", url)
    raise ValueError(f"database: must be {_FORMS}, not a URL that begins with {first_word!r}")


def _connect_sqlite(path: Path) -> Any:
    import sqlite3  # some builds of Python lack it

    if not path.exists():
        raise FileNotFoundError(f"there is no file {path}")
    return sqlite3.connect(path)


def _driver() -> Any:
    """Returns the module psycopg, or else psycopg2. Raises ValueError if neither is installed."""
    try:
        import psycopg as driver
    except ImportError:
        try:
            import psycopg2 as driver
        except ImportError:
            text = "database: PostgreSQL needs a driver: pip install 'psycopg[binary]'"
            raise ValueError(text) from None
    return driver


def problem_of(error: BaseException) -> str:
    """Describes a database error in one line. Adds advice if the outbox table is missing."""
    text = (str(error).strip() or type(error).__name__).splitlines()[0]
    if NAME in text and re.search("no such table|does not exist", text):
        return f"{text}; create it by a migration, or with the SQL of `taskq outbox schema`"
    return text


class Database:
    """A relay's connection to the database. Only one thread may use it.

    The constructor takes ownership of a new connection of psycopg, psycopg2 or sqlite3, and changes
    that connection's settings.
    """

    def __init__(self, outer_connection: Any) -> None:
        connection = unwrapped(outer_connection)
        library = library_of(connection)
        if library not in DRIVERS or is_async(connection):
            raise TypeError("database: must return a connection of psycopg, psycopg2 or sqlite3")
        self.table = Table(DRIVERS[library], self._execute)
        # The connection as it was passed in. It may be a pool's wrapper around `_connection`.
        self._outer_connection = outer_connection
        self._connection = connection
        self._is_sqlite = self.table.dialect == SQLITE
        # SQLite's last seen `data_version`, which changes when another connection commits.
        self._version: object = None
        # PostgreSQL notifications that the driver has received since `wait` last cleared the list.
        self._notifications: list[object] = []
        # Watches the PostgreSQL socket for notifications, once `listen` has subscribed to them.
        self._selector: selectors.BaseSelector | None = None
        if self._is_sqlite:
            connection.autocommit = _LEGACY_TRANSACTION_CONTROL
            connection.isolation_level = "IMMEDIATE"
            return
        connection.commit()
        connection.autocommit = True
        if library == "psycopg":
            connection.prepare_threshold = None  # a pooler may not keep prepared statements
            connection.add_notify_handler(self._notifications.append)
        else:
            connection.notifies = self._notifications

    def close(self) -> None:
        """Closes the connection, which rolls back any open transaction."""
        if self._selector is not None:
            self._selector.close()
        # Close the real connection, so that a pool cannot reuse it with the relay's settings.
        self._connection.close()
        if self._outer_connection is not self._connection:
            # Also tell the pool's wrapper that its connection is gone.
            with suppress(self._connection.Error):
                discard = getattr(
                    self._outer_connection, "invalidate", self._outer_connection.close
                )
                discard()

    def _execute(self, sql: str, parameters: Mapping[str, Any]) -> list[tuple[Any, ...]]:
        # A statement that returns no rows is a write, which needs SQLite's lock.
        if self._is_sqlite and not has_rows(sql) and not self._connection.in_transaction:
            self._lock_when_unused()
        return on_cursor(self._connection, sql, parameters)

    def _lock_when_unused(self) -> None:
        """Tries to begin an exclusive SQLite transaction at a moment when the database is idle.

        Waiting for the lock would harm the application. While a writer waits for readers to finish,
        any reader that starts to write fails with "database is locked". So the relay tries without
        waiting, and sleeps between attempts.
        """
        ((timeout_ms,),) = self.table.run("PRAGMA busy_timeout")
        self.table.run("PRAGMA busy_timeout = 0")
        deadline = time.monotonic() + _YIELD_SECS
        while not self._connection.in_transaction and time.monotonic() < deadline:
            try:
                self._connection.execute("BEGIN EXCLUSIVE")
            except self._connection.OperationalError:
                real_sleep(_SQLITE_POLL_SECS)
        self.table.run(f"PRAGMA busy_timeout = {timeout_ms:d}")

    @contextmanager
    def reading(self) -> Iterator[Table]:
        """Yields the table for reads outside a turn.

        On PostgreSQL, the reads in the block share one snapshot. They are never serializable,
        because that could make the application's commits fail.
        """
        if self._is_sqlite:
            yield self.table
            return
        self._begin("REPEATABLE READ")
        yield self.table
        self.table.run("COMMIT")

    def _begin(self, level: str) -> None:
        limit = f"SET LOCAL idle_in_transaction_session_timeout = {_TURN_MS}"
        self.table.run(f"BEGIN ISOLATION LEVEL {level}; {limit}; {_PLANNER_SETTINGS}")

    @contextmanager
    def turn(self, *, wait: bool = False) -> Iterator[bool]:
        """Runs the block in a transaction, and yields whether it is this relay's turn.

        With `wait`, it waits until no other relay has the turn. After an error, the caller must
        close the database.

        Turns only avoid duplicate work, and are not needed for correctness. On SQLite, every relay
        always has the turn. SQLite has only one lock, and holding it would block the application.
        """
        run = self.table.run
        if self._is_sqlite:
            yield True
            self._connection.commit()
            return
        self._begin("READ COMMITTED")
        lock_function = "pg_advisory_xact_lock" if wait else "pg_try_advisory_xact_lock"
        table_oid = f"CAST(CAST('{NAME}' AS regclass) AS bigint)"
        ((has_lock,),) = run(f"SELECT {lock_function}({_LOCK_KEY} + {table_oid})")
        yield wait or has_lock  # The waiting function always gets the lock, but returns no value.
        run("COMMIT")

    def listen(self) -> None:
        """Subscribes to the PostgreSQL notifications that `outbox.add(wake=True)` sends.

        This is skipped behind a connection pooler, because the notifications would go to whichever
        client uses the server connection next.
        """
        if self._is_sqlite:
            return
        ((server_pid,),) = self.table.run("SELECT pg_backend_pid()")
        # A pooler reports an invented process id to the driver, so the two ids then differ.
        if server_pid != self._connection.info.backend_pid:
            _log.info("The outbox is behind a connection pooler, so the relay polls.")
            return
        self.table.run(f"LISTEN {NAME}")
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._connection.fileno(), selectors.EVENT_READ)

    def wait(self, secs: float, poll_secs: float) -> None:
        """Waits until there may be new rows, for at most `secs` seconds.

        PostgreSQL does not report every commit, so there the wait also ends after `poll_secs`.
        """
        if self._is_sqlite:
            self._wait_for_version(time.monotonic() + secs)
        elif self._notifications:
            self._notifications.clear()
        elif self._selector is None:
            real_sleep(min(secs, poll_secs))
        else:
            # The driver reads the notification from the socket during the next statement.
            self._selector.select(min(secs, poll_secs))

    def _wait_for_version(self, deadline: float) -> None:
        """Waits until another connection commits to SQLite, or until the deadline."""
        while True:
            version = self.table.run("PRAGMA data_version")
            if version != self._version:
                self._version = version
                return
            if time.monotonic() >= deadline:
                return
            real_sleep(_SQLITE_POLL_SECS)
