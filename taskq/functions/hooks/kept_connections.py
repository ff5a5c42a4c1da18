"""Keeps the Django database connections that are open when the start hooks have run.

A start hook may change a connection's session, for example to make it read-only. Django's default
`CONN_MAX_AGE` of 0 would close that connection before the first task. A *kept* connection stays
open instead, for as long as it works. A positive `CONN_MAX_AGE` still applies.

The arguments called `connection` are Django's wrappers, which outlive their database sessions.
"""

import logging
import time
from collections.abc import Iterable
from typing import Any
from weakref import WeakKeyDictionary

_log = logging.getLogger("taskq.worker")

ADVICE = (
    "If the hook changes settings of the session, make them in a receiver of Django's signal"
    " connection_created instead. Otherwise, close the connection at the end of the hook."
)

# For each kept wrapper, the database driver's connection that it had after the start hooks.
_sessions: WeakKeyDictionary[Any, object] = WeakKeyDictionary()


def keep(connections: Iterable[Any]) -> None:
    """Marks the present sessions of these open connections as kept."""
    for connection in connections:
        _sessions[connection] = connection.connection


def forget_all() -> None:
    """Turns all kept connections into ordinary ones."""
    _sessions.clear()


def is_kept(connection: Any) -> bool:
    """Returns whether a connection still has the session that the start hooks left."""
    return connection in _sessions and _sessions[connection] is connection.connection


def must_close(connection: Any) -> bool:
    """Tests a kept connection. Returns whether it is too old, broken, or left in a transaction."""
    settings = connection.settings_dict
    if settings["CONN_MAX_AGE"] and time.monotonic() >= connection.close_at:
        return True
    if connection.get_autocommit() != settings["AUTOCOMMIT"]:
        return True
    return not connection.is_usable()


def warn_if_lost(connection: Any) -> None:
    """Logs one warning if a kept connection has been closed, whether by taskq or by Django."""
    if connection in _sessions and not is_kept(connection):
        del _sessions[connection]
        _log.warning(
            "The connection to the database %r that an on_process_start hook had opened was closed."
            " Tasks now use a new connection. %s",
            connection.alias,
            ADVICE,
        )
